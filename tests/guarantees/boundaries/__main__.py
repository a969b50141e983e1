"""Search with new trials of every kind: ``python -m tests.guarantees.boundaries SEED [--scale N]``."""

import argparse

import hypothesis

from tests.guarantees.boundaries.table import TRIALS, make_property

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("seed", type=int)
parser.add_argument("--scale", type=int, default=10, help="how many times as many trials as the gate runs")
arguments = parser.parse_args()
for kind, count in TRIALS.items():
    hypothesis.seed(arguments.seed)(make_property(kind, arguments.scale * count))()
    print(f"{kind.__name__} passed", flush=True)
