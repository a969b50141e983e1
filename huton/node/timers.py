"""When a replica's driver has to do something though nothing has happened."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from huton.env import Clock
from huton.loop.alarm import Alarm
from huton.loop.passes import Passes
from huton.replica import Replica
from huton.replica.outbox import Outbox

__all__ = ["Timers"]

LATE_NS: Final = 20_000_000
"""Who wakes up so much later than it wanted to has stood still, or the whole machine has."""


class Timers:
    """The deadlines of *replica*, of those who watch it, and of its *outbox*."""

    def __init__(self, clock: Clock, passes: Passes, replica: Replica, outbox: Outbox) -> None:
        self._alarm = Alarm(clock)
        self._passes = passes
        self._replica = replica
        self._outbox = outbox
        self._is_set = True

    async def run(self, action: Callable[[], object]) -> None:
        """Make a pass with *action* whenever something is due, until the disk has failed."""
        while (due := self._replica.deadline()) is not None:
            if await self._alarm.wait(due, self._first(due)) > LATE_NS:
                # After a pause of the whole process the leader's messages may lie unread beside the alarm.
                # They go first, or every pause would end in an election.
                await trio.lowlevel.checkpoint()
            self._passes.take(action)

    def may_have_moved(self) -> None:
        """Have the deadlines looked at; once for many turns, since no alarm rings before tasks go on."""
        if self._is_set:
            self._is_set = False
            self._passes.last(self._set)

    def _set(self) -> None:
        self._is_set = True
        due = self._replica.deadline()
        if due is not None:
            self._alarm.move(self._first(due))

    def _first(self, due: int) -> int:
        """Return when something is due, which is the replica at *due*."""
        for other in (self._outbox.deadline(), self._replica.watchers.deadline()):
            if other is not None and other < due:
                due = other
        return due
