"""Run the tests of one mutant, and compute the score of many."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import sqrt
from typing import Final, Literal

import pytest

from tools.mutation.checkout import Checkout
from tools.mutation.mutants import Mutant
from tools.mutation.selection import OVERHEAD_S, Test

CPU_S_MAX: Final = 60

BATCHES_S: Final = (4, 16, CPU_S_MAX)
"""The expected CPU time of each pytest run. The first is short, because pytest imports all its modules in advance."""

Outcome = Literal["caught", "survived", "not covered", "undecided"]


@dataclass(frozen=True)
class Verdict:
    """What became of a mutant. *test* is the test that failed."""

    outcome: Outcome
    cpu_s: float = 0
    test: str = ""


def judge(mutant: Mutant, tests: Sequence[Test], checkout: Checkout) -> Verdict:
    """Run *tests* in their order, until one fails with *mutant* and passes without it."""
    if not tests:
        return Verdict("not covered")
    spent_s, passed = 0.0, 0
    for batch in _batches(tests):
        while batch:
            checkout.write(mutant.module, mutant.source)
            try:
                code, cpu_s, last = _run(batch, checkout, CPU_S_MAX - spent_s)
            finally:
                checkout.write(mutant.module, mutant.original)
            spent_s += cpu_s
            if code is None:
                return Verdict("undecided", spent_s)
            if code != pytest.ExitCode.OK and _run([last], checkout, CPU_S_MAX)[0] == pytest.ExitCode.OK:
                return Verdict("caught", spent_s, last.id)
            done = len(batch) if code == pytest.ExitCode.OK else batch.index(last) + 1
            batch, passed = batch[done:], passed + done  # The tests after one that also fails without it.
    return Verdict("survived" if passed == len(tests) else "undecided", spent_s)


def _batches(tests: Sequence[Test]) -> Iterator[list[Test]]:
    left = list(reversed(tests))
    for budget_s in BATCHES_S:
        batch, cost_s = [], 0.0
        while left and cost_s < budget_s:
            batch.append(left.pop())
            cost_s += batch[-1].cpu_s + OVERHEAD_S
        yield batch


def _run(tests: Sequence[Test], checkout: Checkout, cpu_s_max: float) -> tuple[int | None, float, Test]:
    """Return the results of ``Checkout.pytest``, and the last test that has started, or the first if none has."""
    plan, started = checkout.path / ".git/plan.json", checkout.path / ".git/started"
    plan.write_text(json.dumps({test.id: test.timeout_s for test in tests}))
    started.write_text(tests[0].id)
    modules = dict.fromkeys(test.module for test in tests)
    code, cpu_s = checkout.pytest(["--exitfirst", f"--plan={plan}", f"--started={started}", *modules], cpu_s_max)
    return code, cpu_s, {test.id: test for test in tests}[started.read_text()]


def score(caught: int, total: int) -> str:
    """Describe the share of caught mutants, with its Wilson interval."""
    z = 1.96
    middle = (caught + z * z / 2) / (total + z * z)
    margin = z * sqrt(caught * (total - caught) / total + z * z / 4) / (total + z * z)
    interval = f"{max(middle - margin, 0):.0%} to {middle + margin:.0%}"
    return f"{caught} of {total} mutants caught: {caught / total:.0%} (95% confidence interval: {interval})"
