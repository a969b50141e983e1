"""Break each rule of fencing in a copy of huton, and expect fresh seeds of the model to find a violation."""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from pathlib import Path
from random import SystemRandom

from huton.sim.mutation.mutants import mutated_package, read_mutants

ROOT = Path(__file__).parents[3]
MUTANTS = Path(__file__).with_name("mutants.toml")

SEEDS_MAX = 200

SEARCH = """
import sys
from tests.guarantees.fencing import model
from tests.guarantees.histories import find_failure

first, count = map(int, sys.argv[1:3])
for seed in range(first, first + count):
    if (promise := find_failure(model, *model.draw_history(seed))[0]) in sys.argv[3:]:
        print(f"seed {seed}, history {seed - first + 1}: {promise}")
        break
"""


def is_caught(mutant, first_seed):
    with mutated_package(mutant) as directory:
        command = [sys.executable, "-P", "-c", SEARCH, str(first_seed), str(SEEDS_MAX), *mutant.checks]
        environment = {**os.environ, "PYTHONPATH": f"{directory}{os.pathsep}{ROOT}"}
        found = subprocess.check_output(command, cwd=ROOT, env=environment, text=True).strip()
    print(f"{mutant.name:<16} {found or f'NOT CAUGHT from seed {first_seed}'}", flush=True)
    return bool(found)


if __name__ == "__main__":
    mutants = {each.name: each for each in read_mutants(MUTANTS)}
    parser = argparse.ArgumentParser(prog="python -m tests.guarantees.fencing.broken", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"only these of {', '.join(mutants)}")
    parser.add_argument("--seed", type=int, default=SystemRandom().randrange(10**9), help="the first seed")
    options = parser.parse_args()
    results = [is_caught(mutants[name], options.seed) for name in options.names or mutants]
    sys.exit(not all(results))
