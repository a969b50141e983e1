"""Measure how many random bugs the gate catches; see "Random mutants" in tools/README.md."""
