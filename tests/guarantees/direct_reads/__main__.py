"""Check direct reads for linearizability with real processes: ``python -m tests.guarantees.direct_reads --help``.

The check runs directed scenarios (``scenarios.py``) and then random rounds. With --broken, it removes
one safeguard at a time from a copy of huton, and expects the scenario for that safeguard to find a violation.
"""

from __future__ import annotations

import argparse
import logging
import os
import subprocess
import sys
import tempfile
import time
import tomllib
from contextlib import closing
from pathlib import Path

import msgspec

from huton.sim.mutation.mutants import Mutant, MutantEdit, mutated_package
from tests.guarantees.direct_reads.oracle import VIOLATION_EXIT_CODE
from tests.guarantees.direct_reads.rounds import run_rounds
from tests.guarantees.direct_reads.scenarios import SCENARIOS
from tests.guarantees.direct_reads.stage import Stage

ROOT = Path(__file__).parents[3]
SAFEGUARDS = Path(__file__).with_name("safeguards.toml")

ROUNDS = "rounds"
"""The name that selects the random rounds, wherever a scenario's name is expected."""


def run_scenario(name: str) -> int:
    """Run one scenario, and return the exit code."""
    with tempfile.TemporaryDirectory() as directory, closing(Stage(Path(directory))) as stage:
        SCENARIOS[name](stage)
        stage.finish()
        violation = next(stage.violations(), None)
    print(f"{name}: {violation or 'ok'}", flush=True)
    return 0 if violation is None else VIOLATION_EXIT_CODE


def read_safeguards() -> list[Mutant]:
    """Return a mutant for each safeguard. Its `checks` are the scenarios that must each find a violation."""
    return [
        Mutant(name, SAFEGUARDS, fields.pop("about"), fields.pop("caught_by"), (msgspec.convert(fields, MutantEdit),))
        for name, fields in tomllib.loads(SAFEGUARDS.read_text()).items()
    ]


def break_safeguard(mutant: Mutant, scenario: str, options: list[str]) -> bool:
    """Run *scenario* on a copy of huton without one safeguard, and return whether it found a violation."""
    started_at = time.monotonic()
    with mutated_package(mutant) as directory:
        command = [sys.executable, "-P", "-m", "tests.guarantees.direct_reads", scenario, *options]
        environment = {**os.environ, "PYTHONPATH": f"{directory}{os.pathsep}{ROOT}"}
        result = subprocess.run(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True)
    is_caught = result.returncode == VIOLATION_EXIT_CODE
    verdict, evidence = "caught" if is_caught else "NOT CAUGHT", " ".join(result.stdout.split())
    print(f"{mutant.name:<24} {time.monotonic() - started_at:4.1f}s {verdict} by {evidence[:160]}", flush=True)
    return is_caught


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.guarantees.direct_reads", description=__doc__.partition("\n\n")[2]
    )
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"run only these scenarios, or '{ROUNDS}'")
    parser.add_argument("--rounds", type=int, default=10, help="the number of random rounds")
    parser.add_argument("--writes", type=int, default=150, help="the length of each phase of a round")
    parser.add_argument("--broken", nargs="*", metavar="NAME", help="break these safeguards, or all, one at a time")
    arguments = parser.parse_args()
    mutants = {mutant.name: mutant for mutant in read_safeguards()}
    for given, known in ((arguments.scenarios, [*SCENARIOS, ROUNDS]), (arguments.broken or (), mutants)):
        if unknown := [name for name in given if name not in known]:
            parser.error(f"unknown name {unknown[0]!r}: choose from {', '.join(known)}")
    scenarios = [name for name in arguments.scenarios or [*SCENARIOS, ROUNDS] if name != ROUNDS or arguments.rounds]

    if arguments.broken is None:
        logging.disable(logging.ERROR)
        return max(
            run_rounds(arguments.rounds, arguments.writes) if name == ROUNDS else run_scenario(name)
            for name in scenarios
        )
    options = [f"--rounds={arguments.rounds}", f"--writes={arguments.writes}"]
    results = [
        break_safeguard(mutants[name], scenario, options)
        for name in arguments.broken or mutants
        for scenario in mutants[name].checks
        if scenario in scenarios
    ]
    return 0 if results and all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
