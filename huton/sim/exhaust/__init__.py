"""Exhaustive search: visit every state that the production Raft core can reach within small bounds.

docs/internals/verification.md describes the model, the scopes and the checks.
"""
