"""Autopilot: the leader keeps the expected number of voters while members come and go."""
