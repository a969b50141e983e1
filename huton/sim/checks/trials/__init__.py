"""Trials: random commands on a scratch state machine, at the times and sizes where a result changes."""
