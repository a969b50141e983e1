"""Benchmark ``shrink`` on the failures that mutants (deliberately injected bugs) cause.

For each mutant that the simulator catches, the benchmark shrinks and explains the failure in a copy of the package that
contains the mutant. The shrunk schedule must pass on the unmodified code. A schedule that fails there too demonstrates
some other problem than the mutant.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import attrs

from huton.sim.campaign import reduce_gc_frequency
from huton.sim.explain import explain_run, record_run
from huton.sim.interrupts import run_python
from huton.sim.mutation.mutants import Mutant, mutated_package
from huton.sim.mutation.score import MutantResult, failing_schedule
from huton.sim.runner import REAL_NODE_PROFILES, simulate
from huton.sim.schedule import read_schedule, write_schedule
from huton.sim.shrink.shrink import BUDGET_S, shrink
from huton.sim.viewer import page_data, render_page

FAULTS_MAX: Final = 5
"""Maximum number of faults in a successfully shrunk failure."""
OPERATIONS_MAX: Final = 5
"""Maximum number of operations in a successfully shrunk failure."""
MESSAGES_MAX: Final = 20
"""Maximum number of messages in the explanation of a successfully shrunk failure."""

PASS_FRACTION_MIN: Final = 0.9
"""Minimum fraction of failures that must shrink to within ``FAULTS_MAX``, ``OPERATIONS_MAX`` and ``MESSAGES_MAX``."""


@attrs.frozen(kw_only=True)
class ShrinkScore:
    """The result of shrinking the failure that one mutant (a deliberately injected bug) causes.

    Attributes:
        faults, operations, messages: how many of each remain. Only messages in the explanation are counted.
        passes_without_mutant: whether the shrunk schedule passes on the unmodified code.
        schedule: the shrunk schedule, as text.
        story, page: the explanation as text, and as an HTML page.
    """

    name: str
    faults: int
    operations: int
    messages: int
    cpu_s: float
    passes_without_mutant: bool
    schedule: str
    story: str
    page: str

    @property
    def passes(self) -> bool:
        """Whether the failure was shrunk to the target size in time, and disappears without the injected bug."""
        few = self.faults <= FAULTS_MAX and self.operations <= OPERATIONS_MAX and self.messages <= MESSAGES_MAX
        return few and self.passes_without_mutant and self.cpu_s <= BUDGET_S

    def save(self, directory: Path) -> None:
        """Write the schedule, the explanation and the page to *directory*, in files named after the mutant."""
        for suffix, text in (("jsonl", self.schedule), ("txt", self.story + "\n"), ("html", self.page)):
            (directory / f"{self.name}.{suffix}").write_text(text, encoding="utf-8")

    def format_line(self) -> str:
        """Format this result as one line of the scoreboard."""
        rest = "" if self.passes_without_mutant else ", and also fails without the mutant"
        left = f"{self.faults} faults, {self.operations} operations, {self.messages} messages"
        return f"  {'small' if self.passes else 'NOT SMALL'} after {self.cpu_s:.1f}s: {left}{rest}"


def shrink_mutants(
    mutants: Sequence[Mutant], run_mutant: Callable[[Mutant], MutantResult], *, jobs: int = 1
) -> Iterator[tuple[MutantResult, ShrinkScore | None]]:
    """For each mutant (a deliberately injected bug), yield the simulator's result and a ``ShrinkScore``.

    The score is None if the simulator did not catch the mutant, or if the failure cannot be shrunk.
    """

    def run_and_shrink(mutant: Mutant) -> tuple[MutantResult, ShrinkScore | None]:
        result = run_mutant(mutant)
        # Exceeding a queue limit inherently takes many operations.
        can_shrink = mutant.checks != ("bounds",) and mutant.profile not in REAL_NODE_PROFILES
        return result, _shrink_in_subprocess(result) if result.caught and can_shrink else None

    with ThreadPoolExecutor(jobs) as pool:
        yield from pool.map(run_and_shrink, mutants)


def _shrink_in_subprocess(result: MutantResult) -> ShrinkScore:
    with mutated_package(result.mutant) as directory:
        file = directory / "failure.jsonl"
        file.write_text(write_schedule(failing_schedule(result)), encoding="utf-8")
        environment = {**os.environ, "PYTHONPATH": str(directory)}
        process = run_python(["-m", "huton.sim.shrink.benchmark", str(file)], directory, environment)
    if process.returncode:
        raise RuntimeError(f"shrinking the failure of {result.mutant.name} failed:\n{process.stderr}")
    found = json.loads(process.stdout)
    passes_without_mutant = simulate(read_schedule(found["schedule"])).failure is None
    return ShrinkScore(name=result.mutant.name, passes_without_mutant=passes_without_mutant, **found)


def _shrink_file(file: Path) -> dict[str, object]:
    """Shrink and explain the failing schedule in *file*.

    This runs in a copy of the package that contains the injected bug.
    """
    shrunk = shrink(read_schedule(file.read_text(encoding="utf-8")), budget_s=BUDGET_S)
    recording, report, world = record_run(shrunk.schedule)
    explanation = explain_run(recording, report, world)
    return {
        "faults": len(shrunk.schedule.faults),
        "operations": len(world.script.started_calls),
        "messages": explanation.message_count,
        "cpu_s": round(shrunk.cpu_s, 2),
        "schedule": write_schedule(shrunk.schedule),
        "story": str(explanation),
        "page": render_page(page_data(recording, world, explanation)),
    }


if __name__ == "__main__":
    reduce_gc_frequency()
    sys.stdout.write(json.dumps(_shrink_file(Path(sys.argv[1]))) + "\n")
