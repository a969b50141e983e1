"""A Hypothesis strategy that generates and shrinks simulated runs along with a test's other inputs.

Example::

    @settings(deadline=None)
    @given(run=runs(faults="crash"), amounts=st.lists(st.integers(1, 9)))
    def test_the_sum_is_kept(run, amounts):
        run(transfers, amounts)  # async def transfers(cluster, amounts)
"""

from __future__ import annotations

from collections.abc import Callable
from inspect import iscoroutinefunction
from typing import Any, Final, Literal

import attrs
from hypothesis import strategies as st

from huton.base.durations import Seconds, to_seconds
from huton.sim.fault_kinds import Fault
from huton.testing.faults import generate_faults, parse_fault_kinds
from huton.testing.runtime.stdlib_patches import patch_stdlib
from huton.testing.search.seed_search import SeedSearch

__all__ = ["Run", "runs"]

SEED_COUNT: Final = 1 << 32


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
        """Run ``function(cluster, *args)`` against a simulated cluster, and re-raise any failure."""

        async def async_test(cluster: Any) -> None:
            await function(cluster, *args)

        def sync_test(cluster: Any) -> None:
            function(cluster, *args)

        search = attrs.evolve(self.hunt, test=async_test if iscoroutinefunction(function) else sync_test)
        with patch_stdlib():
            failure = search.run(self.seed, self.faults, self.of)
        if failure is not None:
            raise failure.error


def runs(
    *, faults: str = "", lasting: Seconds = 10, nodes: int = 3, loop: Literal["trio", "asyncio"] = "trio"
) -> st.SearchStrategy[Run]:
    """Return a strategy for runs, which shrinks toward fewer faults. The arguments are as for ``simulate``."""
    lasting = to_seconds(lasting)
    kinds = parse_fault_kinds(faults)
    search = SeedSearch(_noop, kinds, lasting, nodes, loop, 600)

    @st.composite
    def draw_run(draw: st.DrawFn) -> Run:
        seed = draw(st.integers(0, SEED_COUNT - 1))
        drawn = generate_faults(seed, nodes, kinds, lasting)
        # Hypothesis shrinks toward zero, which drops the fault.
        kept = tuple([fault for fault in drawn if draw(st.integers(0, 9))])
        return Run(seed, kept, len(drawn), search)

    return draw_run()


def _noop(cluster: Any) -> None:
    """Do nothing. ``Run.__call__`` replaces this placeholder with the real test."""
