"""The handles that ``cluster.start`` returns, through which a test waits for programs and gets their results."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any, Final

import trio

from huton._util.durations import Seconds, to_seconds
from huton._util.public import public
from huton.testing.runtime.cooperative_thread import NEVER, CooperativeThread, current
from huton.testing.runtime.loops import LoopKind
from huton.testing.simulation import Simulation, TestFailed, UserProgram


class ProgramWait:
    """One wait until all of ``programs()`` have returned.

    The time by which a pause is extended to outlast a TTL does not count toward *within*. Both methods raise
    ``TestFailed`` if a program has not returned after *within* virtual seconds. Threads that outlast it cause a
    ``NotSimulatedWarning``.
    """

    def __init__(self, simulation: Simulation, programs: Callable[[], Sequence[UserProgram]], within: Seconds) -> None:
        self._simulation = simulation
        self._programs = programs
        self._within: Final = to_seconds(within)
        self._deadline_ns: Final = simulation.world.now + self._within * 1e9
        # Waiting for threads must not use up the time limit of the run.
        self._threads_deadline_ns: Final = (simulation.world.now + simulation.time_limit_s * 1e9) / 2

    async def wait(self, loop_kind: LoopKind) -> None:
        while self._must_wait():
            assert current.thread is not None
            is_due = trio.Event() if loop_kind == "trio" else asyncio.Event()
            with self._simulation.polling(self._is_due, partial(current.thread.send, is_due.set)):
                await is_due.wait()

    def block(self, main: CooperativeThread) -> None:
        thread = current.thread or main
        while self._must_wait():
            with self._simulation.polling(self._is_due, thread.wake):
                thread.wait(NEVER, wake_on_callback=False)

    def _has_ended(self) -> bool:
        return all(program.ended for program in self._programs())

    def _is_due(self) -> bool:
        now, extension_ns = self._simulation.world.now, self._simulation.fault_plan.aimed_faults.extension_ns
        if now >= self._threads_deadline_ns and all(program.has_returned for program in self._programs()):
            return True
        return self._has_ended() or now >= self._deadline_ns + extension_ns

    def _must_wait(self) -> bool:
        if not self._is_due():
            return True
        if not all(program.has_returned for program in self._programs()):
            programs = self._simulation.describe_programs()
            raise TestFailed(f"not finished within {self._within:g} virtual seconds: {programs}")
        for program in self._programs():
            if not program.ended:
                program.ended = True
                self._simulation.hidden_errors.warn(
                    f"{program.name} has returned, but the test stopped waiting for its threads. A real process "
                    "would still be running: stop them, make them daemons, or wait longer"
                )
        return False


class BasePrograms:
    """The part that ``Programs`` and ``SyncPrograms`` share."""

    def __init__(self, simulation: Simulation, programs: Sequence[UserProgram], results: dict[str, Any]) -> None:
        self._simulation = simulation
        self._programs = programs
        self._results = results

    @property
    def done(self) -> bool:
        """Whether all of the programs have returned."""
        return all(program.has_returned for program in self._programs)

    def _new_wait(self, within: Seconds) -> ProgramWait:
        return ProgramWait(self._simulation, lambda: self._programs, within)

    def _ordered_results(self) -> dict[str, Any]:
        names = [program.member.name for program in self._programs if program.member is not None]
        return {name: self._results.get(name) for name in names}


@public("huton.testing")
class Programs(BasePrograms):
    """The programs that one call of ``Cluster.start`` started. ``await programs`` is ``await programs.wait()``."""

    def __init__(
        self,
        simulation: Simulation,
        programs: Sequence[UserProgram],
        results: dict[str, Any],
        loop_kind: LoopKind,
    ) -> None:
        super().__init__(simulation, programs, results)
        self._loop_kind: LoopKind = loop_kind

    async def wait(self, within: Seconds = 60) -> dict[str, Any]:
        """Wait until these programs have returned, and return their return values by member name.

        Raises:
            TestFailed: a program has not returned after *within* virtual seconds.
        """
        await self._new_wait(within).wait(self._loop_kind)
        return self._ordered_results()

    def __await__(self) -> Generator[Any, None, dict[str, Any]]:
        return self.wait().__await__()


@public("huton.testing")
class SyncPrograms(BasePrograms):
    """The programs that one call of ``SyncCluster.start`` started."""

    def __init__(
        self,
        simulation: Simulation,
        programs: Sequence[UserProgram],
        results: dict[str, Any],
        thread: CooperativeThread,
    ) -> None:
        super().__init__(simulation, programs, results)
        self._thread = thread

    def wait(self, within: Seconds = 60) -> dict[str, Any]:
        """Like ``Programs.wait``, but blocking."""
        self._new_wait(within).block(self._thread)
        return self._ordered_results()
