"""The timers of the replica driver, and its handling of process stalls.

A sole member's heartbeats only advance its clock. Without work, it therefore *sleeps* through them, and gives the
replica the missed ``Timeout`` events when it wakes up. The replica cannot tell the difference, and so does not take the
sleep for a suspend, which it would record in its log.

A sleeping member wakes once a second. Its periodic checks share that wakeup (``huton._runtime.eventloop.ticker``): they
notice a deleted directory, a changed wall clock, a dead standby and the end of a suspend. A request, or a deadline
within 2 s, restores the normal rate, so nothing expires later. A member with autopilot does not sleep.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

import trio

from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.reactor import Reactor
from huton._runtime.eventloop.ticker import IDLE_TICK_NS, Ticker, next_multiple
from huton._runtime.eventloop.timer import DeadlineTimer
from huton.core.raft.types import Role
from huton.core.replica import Replica

STALL_THRESHOLD_NS: Final = 20_000_000
"""If a timer fires more than this long after its deadline, the process or the machine must have stalled."""

STALL_GRACE_NS: Final = 50_000_000
"""The extra time that a follower waits for its leader after the follower's own process was stalled.

The leader may have been stalled too, if it shares the host or the storage.
"""

COALESCE_NS: Final = 10_000_000
"""The leader may delay its periodic quorum check by up to this long, so that the check coincides with a heartbeat.

One wakeup then serves both.
"""

QUIET_DEADLINES: Final = 2
"""A sole member may sleep once this many deadlines have passed without any other event."""


class _HasDeadline(Protocol):
    def deadline(self) -> int | None: ...


class ReplicaTimers:
    """Waits for a node's next deadline, and then calls *on_deadline*.

    Deadlines come from *replica* and its watchers, and from *delays*, which hold back messages, reads or puts.

    Args:
        on_deadline: called in the node's I/O loop whenever a deadline has passed. A disk failure ends these calls.
        on_missed: called with a time during a sleep. It must pass the replica a ``Timeout`` at that time.

    Attributes:
        ticker: paces the node's periodic checks, and is slow while the member sleeps.
        quiet_deadlines: the deadlines since the last ``wake``. Unless it is 0, the driver must call ``wake`` before it
            passes the replica an event other than ``Timeout``.
    """

    def __init__(
        self,
        env: Env,
        reactor: Reactor,
        replica: Replica,
        *delays: _HasDeadline,
        on_deadline: Callable[[], None],
        on_missed: Callable[[int], None],
    ) -> None:
        self.ticker: Final = Ticker(env.clock)
        self.quiet_deadlines = 0
        self._on_missed = on_missed
        self._asleep_until: int | None = None
        self._env = env
        self._reactor = reactor
        self._replica = replica
        self._sources: tuple[_HasDeadline, ...] = (*delays, replica.watchers)
        self._on_deadline = on_deadline
        self._timer = DeadlineTimer(env.clock)
        self._is_armed = True
        self._grace_until = 0

    async def run(self) -> None:
        """Run the timers until cancelled."""
        while (deadline := self.replica_deadline()) is not None:
            if await self._timer.wait(deadline, self._earliest_deadline(deadline)) > STALL_THRESHOLD_NS:
                await self._recover_from_stall()
            else:
                self._reactor.run_iteration(self._on_deadline)
            self.quiet_deadlines += 1
            if self.quiet_deadlines >= QUIET_DEADLINES:
                await self._sleep_while_idle()

    async def _sleep_while_idle(self) -> None:
        while self.quiet_deadlines and self._is_idle_until(until := next_multiple(self._env.clock.now(), IDLE_TICK_NS)):
            self._asleep_until = until
            self.ticker.slow_down()
            await self.ticker.wait()
            self._reactor.run_iteration(self._on_idle_tick)
        self.ticker.resume()

    def _is_idle_until(self, until: int) -> bool:
        # With the extra tick, nothing is due yet if the wakeup is late.
        return self._replica.is_idle_until(until + IDLE_TICK_NS) and self._earliest_deadline(until) >= until

    def _on_idle_tick(self) -> None:
        self._end_sleep()
        self._on_deadline()

    def wake(self) -> None:
        """Record that the member has work, and end its sleep."""
        self.quiet_deadlines = 0
        self._end_sleep()
        self.ticker.resume()

    def _end_sleep(self) -> None:
        """Advance the replica's clock by the time slept. Any time beyond the planned end is a real pause."""
        if self._asleep_until is not None:
            raft, end = self._replica.raft, min(self._asleep_until, self._env.clock.now())
            self._asleep_until, time = None, raft.stepped_at or 0
            while time < end:
                time = min(time + raft.config.election_timeout_ns, end)
                self._on_missed(time)

    async def _recover_from_stall(self) -> None:
        """After a process stall, handle the pending input first and the expired deadline afterwards.

        Messages from the leader may have arrived during the stall and still be unread. If the election timeout were
        handled before those messages, every stall would cause an election.
        """
        await trio.lowlevel.checkpoint()
        self.on_stall()
        self._reactor.run_iteration(self._on_deadline)

    def on_stall(self) -> None:
        """Postpone the election timeout by a grace period, because this process was stalled.

        Each deadline is postponed only once. Otherwise a node that stalls often would never start an election.
        """
        deadline = self._replica.deadline()
        if deadline is not None and deadline > self._grace_until:
            self._grace_until = self._env.clock.now() + STALL_GRACE_NS

    def replica_deadline(self) -> int | None:
        """Return when the replica's next ``Timeout`` event is due, or None if it has no deadline.

        The result includes the grace period by which the deadline is postponed after a process stall.
        """
        deadline = self._replica.deadline()
        if deadline is not None and deadline < self._grace_until and self._replica.raft.role is Role.FOLLOWER:
            return self._grace_until
        return deadline

    def follow_watchers(self) -> None:
        """Use the replica's current watchers, which have replaced its first ones."""
        self._sources = (*self._sources[:-1], self._replica.watchers)

    def schedule_rearm(self) -> None:
        """Schedule an update of the timer's deadline.

        The update runs the next time that the node's I/O loop (the reactor) returns control to trio. Further calls do
        nothing until that update has run.
        """
        if self._is_armed:
            self._is_armed = False
            self._reactor.call_on_yield(self._rearm)

    def _rearm(self) -> None:
        self._is_armed = True
        deadline = self.replica_deadline()
        if deadline is not None:
            self._timer.move(self._earliest_deadline(deadline))

    def _earliest_deadline(self, deadline: int) -> int:
        """Return the earliest of the replica's *deadline* and the deadlines of the delays and watchers."""
        raft = self._replica.raft
        if deadline == raft.quorum_deadline and deadline < raft.heartbeat_deadline < deadline + COALESCE_NS:
            deadline = raft.heartbeat_deadline
        for source in self._sources:
            other = source.deadline()
            if other is not None and other < deadline:
                deadline = other
        return deadline
