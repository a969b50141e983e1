"""Runs the production node, with its threads and files, under a seeded scheduler; see docs/internals/simulator.md."""
