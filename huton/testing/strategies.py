"""A Hypothesis strategy that generates and shrinks simulated runs along with a test's other inputs.

Example::

    @settings(deadline=None)
    @given(run=runs(faults="crash"), amounts=st.lists(st.integers(1, 9)))
    def test_the_sum_is_kept(run, amounts):
        run(transfers, amounts)  # async def transfers(cluster, amounts)
"""

from __future__ import annotations

from collections.abc import Callable
from inspect import isasyncgen, iscoroutine, iscoroutinefunction, isgenerator
from typing import Any, Final, Literal

import attrs
from hypothesis import strategies as st

from huton._util.durations import Seconds, to_seconds
from huton.errors import InvalidRequest
from huton.sim.fault_kinds import Fault
from huton.testing.aimed_faults import generate_ordinal_faults
from huton.testing.faults import generate_faults, number_faults, parse_fault_kinds
from huton.testing.runtime.stdlib_patches import patch_stdlib
from huton.testing.search.failure_report import explain_example, new_example_log
from huton.testing.search.progress import progress_of_examples
from huton.testing.search.seed_search import SeedSearch
from huton.testing.search.under_hypothesis import hypothesis_context, use_context
from huton.testing.verdicts import Allowed, IneffectiveFaultsWarning, parse_allowed

__all__ = ["Run", "runs"]

SEED_COUNT: Final = 1 << 32

ORDINAL_FAULTS: Final = 3
"""The number of faults that a run aims at lines. About half of them name a line that a short program lacks."""


@attrs.frozen(repr=False)
class Run:
    """A simulated run that Hypothesis generated: a seed and the faults to inject.

    Call it as ``run(function, *args)`` to execute ``function(cluster, *args)`` against a simulated cluster. A run
    exceeds Hypothesis's default deadline, so give the test ``@settings(deadline=None)``.
    """

    seed: int
    faults: tuple[Fault, ...]
    of: int
    hunt: SeedSearch

    def __repr__(self) -> str:
        return f"<seed {self.seed} with {len(self.faults)} faults: {', '.join(fault.do for fault in self.faults)}>"

    def __call__(self, function: Callable[..., Any], *args: object) -> None:
        """Run ``function(cluster, *args)`` against a simulated cluster once, and raise any failure with its report."""
        context = hypothesis_context()

        async def async_test(cluster: Any) -> None:
            with use_context(context):
                await function(cluster, *args)

        def sync_test(cluster: Any) -> None:
            with use_context(context):
                result = function(cluster, *args)
            if iscoroutine(result) or isgenerator(result) or isasyncgen(result):
                raise InvalidRequest(f"{name} has not run: it returned an object of type {type(result).__name__}")

        name, event_log = getattr(function, "__name__", "test"), new_example_log()
        search = attrs.evolve(self.hunt, test=async_test if iscoroutinefunction(function) else sync_test)
        with patch_stdlib():
            failure = search.run(self.seed, self.faults, self.of, event_log)
            # A random fault may have failed the test before it could inject its own.
            if self.faults and search.has_default_faults and (event_log.has_own_faults or failure is not None):
                calm_log = new_example_log()
                calm_failure = search.run(self.seed, (), 0, calm_log)
                if event_log.has_own_faults or calm_log.has_own_faults:
                    failure, event_log = calm_failure, calm_log
        if failure is not None:
            explain_example(failure, name)
            raise failure.error
        needs_effect = IneffectiveFaultsWarning not in search.allowed
        progress = progress_of_examples(name, needs_effect=needs_effect, has_default_faults=search.has_default_faults)
        progress.expect(1, 0, () if search.has_default_faults and event_log.has_own_faults else search.fault_kinds)
        progress.add_run(event_log)


def runs(
    *,
    faults: str | None = None,
    lasting: Seconds | None = None,
    nodes: int = 3,
    loop: Literal["trio", "asyncio"] = "trio",
    allow: Allowed = (),
) -> st.SearchStrategy[Run]:
    """Return a strategy for runs, which shrinks toward fewer faults. The arguments are as for ``simulate``."""
    lasting = None if lasting is None else to_seconds(lasting)
    kinds = () if lasting == 0 else parse_fault_kinds("all" if faults is None else faults)
    search = SeedSearch(
        _noop, kinds, lasting, nodes, loop, 600, has_default_faults=faults is None, allowed=parse_allowed(allow)
    )

    @st.composite
    def draw_run(draw: st.DrawFn) -> Run:
        seed = draw(st.integers(0, SEED_COUNT - 1))
        drawn = generate_faults(seed, nodes, kinds, lasting)
        if not drawn:
            return Run(seed, (), 0, search)
        numbers = range(seed * ORDINAL_FAULTS, (seed + 1) * ORDINAL_FAULTS)
        aimed = [fault for number in numbers for fault in generate_ordinal_faults(number, kinds)]
        drawn = number_faults([*aimed, *drawn])
        # Hypothesis shrinks each byte toward zero, which drops its fault. With a separate draw for each fault, it would
        # spend most examples on swapping those draws, instead of trying new seeds.
        weights = draw(st.binary(min_size=len(drawn), max_size=len(drawn)))
        kept = tuple([fault for fault, weight in zip(drawn, weights, strict=True) if weight % 3])
        return Run(seed, kept, len(drawn), search)

    return draw_run()


def _noop(cluster: Any) -> None:
    """Do nothing. ``Run.__call__`` replaces this placeholder with the real test."""
