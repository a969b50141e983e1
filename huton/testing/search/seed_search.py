"""Run a test with successive seeds until one fails, then minimize the faults of that run."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextvars import copy_context
from inspect import iscoroutinefunction
from typing import Any, Final, Literal

import attrs

from huton.sim.explain import Recording
from huton.sim.fault_kinds import Fault
from huton.sim.mutation.score import cpu_seconds
from huton.sim.shrink.oracle import ddmin
from huton.sim.world import World
from huton.testing.aimed_faults import CallSite, count_aimed_seeds, find_call_sites
from huton.testing.call_recorder import record_calls
from huton.testing.cluster import Cluster, SyncCluster
from huton.testing.event_log import ProgramEventLog
from huton.testing.faults import WINDOW_DEFAULT_S, generate_faults
from huton.testing.runtime.loops import LoopKind
from huton.testing.runtime.stdlib_patches import patch_stdlib
from huton.testing.search.comparison import first_difference
from huton.testing.search.progress import FULL_SEARCH_RUNS_MIN, SearchProgress
from huton.testing.simulation import Simulation, TestFailed, UserProcess, UserProgram
from huton.testing.verdicts import FailedAssertionWarning, is_enforced

SHRINK_BUDGET_S: Final = 8.0
"""CPU seconds to spend on minimizing the faults of a failed run."""

PYTEST_OUTCOMES: Final = ("Skipped", "XFailed", "Exit")
"""Names of the pytest exceptions that are not failures."""


@attrs.frozen(eq=False)
class FailedRun:
    """A failed run of a test.

    Attributes:
        faults: the faults that were injected, out of the ``total_faults`` that the seed generates.
        error: the exception that failed the run.
        event_log: the events of the run.
        world: the final state of the cluster.
    """

    seed: int
    faults: tuple[Fault, ...]
    total_faults: int
    error: BaseException
    event_log: ProgramEventLog
    world: World


@attrs.frozen(eq=False)
class SeedSearch:
    """A test and the settings shared by all its runs; see ``simulate``.

    Attributes:
        has_default_faults: whether the test has not asked for *fault_kinds*, so that faults of its own replace them.
        allowed: the warnings that do not fail the test.
    """

    test: Callable[..., Any]
    fault_kinds: tuple[str, ...]
    fault_window_s: float | None
    nodes: int
    loop: Literal["trio", "asyncio"]
    limit: float
    twice: bool = False
    has_default_faults: bool = False
    allowed: tuple[type[UserWarning], ...] = ()

    def find_first_failure(
        self,
        seeds: Sequence[int] | Callable[[int], Sequence[int]],
        *,
        only: Sequence[str] | None = None,
        progress: SearchProgress | None = None,
    ) -> FailedRun | None:
        """Return the first failing run, without minimizing it, or None.

        Args:
            seeds: the seeds, or a function that gets the result of ``count_aimed_seeds`` and returns them.
            only: if given, inject only the faults with these ids.
            progress: if given, counts the runs that pass.

        Raises:
            TestFailed: ``twice`` is set, and the two runs of a seed differ.
        """
        __tracebackhide__ = True
        with patch_stdlib(), record_calls():
            kinds = () if self.fault_window_s == 0 else self.fault_kinds
            sites: list[CallSite] = []
            faultless: FailedRun | None = None
            if kinds:
                # A run without faults shows where the programs call huton. Its seed is fixed, so that the faults of
                # a later run do not depend on the other seeds of the search.
                event_log = ProgramEventLog()
                faultless = self.run(0, (), 0, event_log)
                # If the same run now passes, the first one has left state behind, which would hide the failure in
                # later runs too.
                if faultless is not None and self.run(0, (), 0) is None:
                    return faultless
                found = find_call_sites(event_log, self.fault_window_s or WINDOW_DEFAULT_S)
                sites = [site for site in found if self.fault_window_s is None or not site.is_late]
                if self.has_default_faults and event_log.has_own_faults:
                    kinds = ()
            aimed_count = count_aimed_seeds(kinds, sites)
            is_listed, seeds = not callable(seeds), seeds(aimed_count) if callable(seeds) else seeds
            if faultless is not None and not kinds:
                # With the test's own faults, seed 0 is like any other. But a test with few seeds may rely on those.
                if not is_listed and len(seeds) >= FULL_SEARCH_RUNS_MIN:
                    return faultless
                faultless = None
            if progress is not None:
                progress.expect(len(seeds), aimed_count, kinds)
            for seed in seeds:
                faults = generate_faults(seed, self.nodes, kinds, self.fault_window_s, sites)
                chosen = faults if only is None else tuple([fault for fault in faults if fault.id in only])
                event_log = ProgramEventLog()
                failure = self.run(seed, chosen, len(faults), event_log)
                if chosen and self.has_default_faults and event_log.has_own_faults:  # Only some seeds inject them.
                    chosen, event_log = (), ProgramEventLog()
                    failure = self.run(seed, (), 0, event_log)
                if failure is not None:
                    return failure
                if self.twice:
                    self._check_second_run(seed, chosen, event_log)
                if progress is not None:
                    progress.add_run(event_log)
        return None if faultless is None else self._judge_faultless(faultless)

    def _judge_faultless(self, failure: FailedRun) -> FailedRun | None:
        """Return the failure of a test that has passed with its faults, but has had *failure* without them."""
        error = failure.error
        if isinstance(error, Warning):
            return failure
        if type(error).__name__ == "UnsatisfiedAssumption":  # The test tells Hypothesis that it needs a fault.
            return None
        verdict = FailedAssertionWarning(
            f"the test passed with its faults, but raised {type(error).__name__} without them"
        )
        verdict.__cause__ = error
        return attrs.evolve(failure, error=verdict) if is_enforced(verdict, self.allowed) else None

    def _check_second_run(self, seed: int, faults: tuple[Fault, ...], first: ProgramEventLog) -> None:
        """Repeat the run that passed with the log *first*, and raise ``TestFailed`` if it differs."""
        __tracebackhide__ = True
        second = ProgramEventLog()
        failure = self.run(seed, faults, len(faults), second)
        difference = first_difference(first, second)
        if difference is not None or failure is not None:
            raise TestFailed(
                f"two runs of seed {seed} differ, so the test depends on something that the seed does not control, "
                "such as a global variable or a file:\n"
                + (difference or "    both runs made the same calls, but only the second one failed")
            ) from (None if failure is None else failure.error)

    def shrink(self, failure: FailedRun) -> FailedRun:
        """Remove as many faults from *failure* as possible within ``SHRINK_BUDGET_S``, and return the resulting run.

        The returned run still fails with the same type of error.
        """
        best, deadline = failure, cpu_seconds() + SHRINK_BUDGET_S

        def fails(faults: list[Fault]) -> bool:
            nonlocal best
            if cpu_seconds() >= deadline:
                return False
            candidate = self.run(failure.seed, tuple(faults), failure.total_faults)
            if candidate is None or type(candidate.error) is not type(failure.error):
                return False
            best = candidate
            return True

        with patch_stdlib():
            ddmin(failure.faults, fails)
        return best

    def rerun(self, failure: FailedRun, recording: Recording) -> FailedRun | None:
        """Repeat a failed run and record all its events in *recording*."""
        with patch_stdlib():
            return self.run(failure.seed, failure.faults, failure.total_faults, ProgramEventLog(recording))

    def run(
        self,
        seed: int,
        faults: tuple[Fault, ...],
        total_faults: int,
        event_log: ProgramEventLog | None = None,
    ) -> FailedRun | None:
        """Run the test once and return its failure, if any. The caller must be inside ``patch_stdlib``."""
        loop_kind: LoopKind = self.loop if iscoroutinefunction(self.test) else "plain"
        event_log = event_log or ProgramEventLog()
        simulation = Simulation(
            seed,
            nodes=self.nodes,
            faults=faults,
            fault_window_s=self.fault_window_s,
            limit=self.limit,
            event_log=event_log,
            allowed=self.allowed,
        )

        async def main(process: UserProcess) -> None:
            if loop_kind == "plain":
                self.test(cluster=SyncCluster(simulation, process, self.loop))
            else:
                await self.test(cluster=Cluster(simulation, process, self.loop))

        program = UserProgram("the test", None, loop_kind, main, context=copy_context())
        simulation.start(program)
        error: BaseException | None = None
        try:
            with patch_stdlib(), record_calls(), simulation.checking():
                simulation.run_until(lambda: program.ended)
        except KeyboardInterrupt:
            # A program's thread may still be running, so the simulation cannot be closed.
            raise
        except BaseException as raised:
            error = raised
        programs = [each for each in simulation.programs if each.member is not None]
        event_log.programs_returned = [each.has_returned or each.is_server for each in programs]
        simulation.close()
        if error is None:
            return None
        if not isinstance(error, Exception) and type(error).__name__ in PYTEST_OUTCOMES:
            raise error
        return FailedRun(seed, faults, total_faults, error, event_log, simulation.world)
