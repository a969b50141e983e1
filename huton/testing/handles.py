"""The handles that ``cluster.start`` returns, through which a test waits for programs and gets their results."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator, Iterator, Sequence
from typing import Any, Final

from huton._util.durations import Seconds, to_seconds
from huton._util.public import public
from huton.testing.simulation import Simulation, TestFailed, UserProgram

POLL_INTERVAL_S: Final = 0.1
"""Virtual seconds between checks for whether programs have returned."""


def poll_until_ended(
    simulation: Simulation, programs: Callable[[], Sequence[UserProgram]], within: Seconds
) -> Iterator[float]:
    """Yield the seconds to sleep before each further check, until all of ``programs()`` have returned.

    The time by which a pause is extended to outlast a TTL does not count toward *within*.

    Raises:
        TestFailed: a program has not returned after *within* virtual seconds.
    """
    within = to_seconds(within)
    deadline_ns = simulation.world.now + within * 1e9
    while not all(program.ended for program in programs()):
        if simulation.world.now >= deadline_ns + simulation.fault_plan.aimed_faults.extension_ns:
            raise TestFailed(f"not finished within {within:g} virtual seconds: {simulation.describe_programs()}")
        yield POLL_INTERVAL_S


class BasePrograms:
    """The part that ``Programs`` and ``SyncPrograms`` share."""

    def __init__(self, simulation: Simulation, programs: Sequence[UserProgram], results: dict[str, Any]) -> None:
        self._simulation = simulation
        self._programs = programs
        self._results = results

    @property
    def done(self) -> bool:
        """Whether all of the programs have returned."""
        return all(program.ended for program in self._programs)

    def _poll(self, within: Seconds) -> Iterator[float]:
        return poll_until_ended(self._simulation, lambda: self._programs, within)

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
        sleep: Callable[[float], Awaitable[None]],
    ) -> None:
        super().__init__(simulation, programs, results)
        self._sleep = sleep

    async def wait(self, within: Seconds = 60) -> dict[str, Any]:
        """Wait until these programs have returned, and return their return values by member name.

        Raises:
            TestFailed: a program has not returned after *within* virtual seconds.
        """
        for seconds in self._poll(within):
            await self._sleep(seconds)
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
        sleep: Callable[[float], None],
    ) -> None:
        super().__init__(simulation, programs, results)
        self._sleep = sleep

    def wait(self, within: Seconds = 60) -> dict[str, Any]:
        """Like ``Programs.wait``, but blocking."""
        for seconds in self._poll(within):
            self._sleep(seconds)
        return self._ordered_results()
