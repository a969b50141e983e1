"""Measure how many random bugs the gate catches; see "Random mutants" in CONTRIBUTING.md."""
