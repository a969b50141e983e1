"""The base class for clients that run one operation after another, each on a random member."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar, Final

from huton._runtime.eventloop.coroutines import CallbackFuture, start_coroutine
from huton.core.replica import Overtaken
from huton.errors import NotUpgraded, RequestError
from huton.sim.process_backend import ProcessDied

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class LoopingClient:
    """A client that pauses and calls ``_act`` until the run ends, even if the run's other calls are scripted.

    Attributes:
        letter: the start of the client's name, which its number follows.
        draw_key: identifies the workload's random numbers.
        open: the number of the client's operations in progress.
    """

    letter: ClassVar[str]
    draw_key: ClassVar[str]

    def __init__(self, world: BaseWorld, number: int) -> None:
        self.name: Final = f"{self.letter}{number}"
        self.open = 0
        self._world = world
        # A command that contains this number and the name is unique, as the checks require.
        self._draws = 0
        start_coroutine(self._run(), lambda _: None)

    async def _act(self, member: SimMember) -> None:
        """Run one operation on *member*, which may be down."""
        raise NotImplementedError

    def _draw(self, bound: int) -> int:
        self._draws += 1
        return self._world.rng.between(0, bound - 1, self.draw_key, self.name, self._draws)

    async def _pause(self) -> None:
        delay_ns = 1 + self._draw(self._world.options.workload.think_ns + 1)
        await CallbackFuture[None](lambda resume: self._world.call_later(delay_ns, lambda: resume(None)))

    async def _run(self) -> None:
        world = self._world
        while True:
            await self._pause()
            names, called_at = world.serving_members(), world.now
            if called_at >= world.ends_at:
                return
            self.open += 1
            try:
                await self._act(world.members[names[self._draw(len(names))]])
            except ProcessDied, NotUpgraded, Overtaken:
                pass
            except RequestError as error:
                world.report_unserved(self.name, called_at, type(error).__name__, is_write=True)
            self.open -= 1
