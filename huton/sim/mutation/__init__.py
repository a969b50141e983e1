"""Mutation testing: check that the simulator detects deliberate bugs."""
