"""Check failing simulator runs of a mutated huton against the specification. Runs as a separate program.

The simulator's checks can be stricter than safety requires, so the specification may accept some failing runs. It
must reject at least one.

python -m tests.specs.defect PROFILE FIRST_SEED
"""

from __future__ import annotations

import sys

from huton.sim.faults.generator import draw_schedule
from huton.sim.options import SECOND
from specs.traces import check_traces, record_trace

TRIES = 60


def main(profile: str, first_seed: int) -> None:
    for seed in range(first_seed, first_seed + TRIES):
        trace = record_trace(f"seed {seed}", draw_schedule(seed, profile=profile, duration_ns=20 * SECOND))
        if trace.failure is not None:
            ((_, rejection),) = check_traces([trace], 1)
            print(rejection or f"seed {seed} accepted, though the simulator found {trace.failure}")
            if rejection:
                return


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
