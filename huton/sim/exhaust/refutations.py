"""Run the exhaustive search on mutants, and record which search finds which mutant.

A mutant is a deliberate bug, applied to a copy of the package. A scope is the initial state and the bounds of one
search. A scope *refutes* a mutant if the search finds a counterexample. A failure in the fixed steps that build the
initial state does not count, because those steps are not part of the search.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from huton.sim.campaign import reduce_gc_frequency
from huton.sim.exhaust.scopes import SCOPES
from huton.sim.exhaust.search import Search
from huton.sim.interrupts import run_python
from huton.sim.mutation.mutants import MUTANTS_DIR, Mutant, mutated_package

RECORD: Final = MUTANTS_DIR / "exhaust.txt"

HEADER: Final = """\
# Which scope of the exhaustive search refutes which mutant. Written by `python -m huton.sim exhaust-mutants --record`.
# Columns: mutant, scope, the check that fails, the steps of the counterexample, and the states visited until then.
"""


class Refutation(NamedTuple):
    """A record that an exhaustive search found a deliberate bug, ``mutant``.

    The search named ``scope`` reached a violation of ``check`` after ``steps`` steps.
    """

    mutant: str
    scope: str
    check: str
    steps: int
    states: int

    @classmethod
    def parse(cls, line: str) -> Refutation:
        mutant, scope, check, steps, states = line.split()
        return cls(mutant, scope, check, int(steps), int(states))

    def format_line(self) -> str:
        return f"{self.mutant:<56} {self.scope:<22} {self.check:<20} {self.steps:3} {self.states:7}"


def read_record() -> list[Refutation]:
    """Read the checked-in record of which search finds which mutant (deliberate bug)."""
    lines = RECORD.read_text(encoding="utf-8").splitlines()
    return [Refutation.parse(line) for line in lines if line and not line.startswith("#")]


def write_record(refutations: Iterable[Refutation]) -> None:
    """Overwrite the checked-in record of which search finds which mutant (deliberate bug)."""
    RECORD.write_text(HEADER + "".join(f"{item.format_line()}\n" for item in sorted(refutations)), encoding="utf-8")


def run_mutated(
    mutant: Mutant, module: str, arguments: Sequence[str], *, capture: bool
) -> subprocess.CompletedProcess[str]:
    """Run *module* as a program, in a copy of the package that has the bug *mutant*."""
    # Disable coverage: it would measure only the copy, and would double the run time.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("COVERAGE_")}
    with mutated_package(mutant) as directory:
        environment["PYTHONPATH"] = str(directory)
        return run_python(["-m", module, *arguments], directory, environment, capture=capture)


def refute(mutant: Mutant, scopes: Sequence[str], states_max: int) -> list[Refutation]:
    """Search for the deliberate bug *mutant* in each of the *scopes*, and return the searches that find it.

    A scope is the initial state and the bounds of one search. Each search visits at most *states_max* states.
    """
    process = run_mutated(mutant, __name__, [mutant.name, str(states_max), *scopes], capture=True)
    if process.returncode:
        raise RuntimeError(f"cannot search mutant {mutant.name}:\n{process.stderr}")
    return [Refutation.parse(line) for line in process.stdout.splitlines()]


if __name__ == "__main__":
    reduce_gc_frequency()
    _, mutant_name, limit, *scope_names = sys.argv
    for scope_name in scope_names:
        search = Search(SCOPES[scope_name])
        found = search.run(int(limit))
        if found is not None and not found.is_in_setup:
            length = len(found.cluster.steps) - found.setup_steps
            refutation = Refutation(mutant_name, scope_name, found.violation.check, length, search.states)
            sys.stdout.write(refutation.format_line() + "\n")
