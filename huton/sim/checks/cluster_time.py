"""Check that cluster time (the replicated clock) never decreases, and never runs faster than the leader's clock."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import attr

from huton.core.raft.effects import Persist
from huton.core.raft.events import SnapshotReceived
from huton.core.raft.messages import AppendEntries
from huton.core.raft.state import RaftState
from huton.core.raft.types import Index, Role, Snapshot, Term
from huton.core.replica import Event, Send
from huton.core.statemachine import StateReader
from huton.core.wire.forwarding import PeerMessage
from huton.sim.base_check import Check
from huton.sim.run_state import ObservedRaftState, RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


CLOCK_RATE_MAX: Final = 3
"""Upper bound on the rate of a leader's clock relative to real time, including normal drift and an injected fault."""

SINGLE_ENTRY_BYTES: Final = 0
"""The byte limit that makes ``read_log`` return exactly one entry."""


@attr.s(auto_attribs=True)
class LeaderClock:
    """The clock readings of the leader of *term*, taken when that leader last appended an entry.

    Attributes:
        cluster_time: the timestamp that the leader put on that entry.
        clock_ns: the leader's local clock, excluding injected clock jumps.
        jumps: the number of clock jumps so far.
    """

    term: Term
    cluster_time: int
    clock_ns: int
    jumps: int


class ClusterTimeCheck(Check):
    """Cluster time never decreases along the log, and advances no faster than the leader's clock.

    Cluster time is the timestamp that the leader puts on each log entry. The check relies on two rules:

    - If the leader's clock jumps, cluster time advances by at most one election timeout.
    - Cluster time is paused while the cluster has no leader, because a new leader resumes from the last timestamp that
      the previous leader wrote or sent.

    Apart from clock jumps and drift, the timestamps of two entries therefore never differ by more than the real time
    that passed between them. With the option ``clocks.downtime``, ``DowntimeCheck`` checks the timestamps instead.
    """

    name = "expiry-alike"
    source = "docs/internals/raft.md, cluster time"
    sent_types = (AppendEntries,)
    event_types = (SnapshotReceived,)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._newest = 0
        self._counts_downtime = world.options.clocks.downtime
        # For the last entry of each append, by index and term: the real time of the append, and the number of clock
        # jumps until then.
        self._written_at: dict[tuple[Index, Term], tuple[int, int]] = {}
        self._leader_clocks: dict[str, LeaderClock] = {}

    def on_truncate(self, member: SimMember, state: RaftState, previous: ObservedRaftState, persist: Persist) -> None:
        # The truncated entries may have had later cluster times.
        if persist.entries and state.log.last_cluster_time != persist.entries[-1].stamp:
            late = state.log.last_cluster_time - persist.entries[-1].stamp
            raise self.violation(
                f"{member.name}'s log records a last cluster time that is {late} ns later than its last entry's time"
            )

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        message = send.message
        assert isinstance(message, AppendEntries)
        if message.stamp > self._newest and not self._counts_downtime:
            leader_clock = self._leader_clocks[member.name]
            upper = self._upper_bound(member, leader_clock)
            if message.stamp > upper:
                raise self.violation(f"{member.name} sends cluster time {message.stamp}, expected at most {upper}")
            self._newest = message.stamp

    def _upper_bound(self, member: SimMember, leader_clock: LeaderClock) -> int:
        """Return the highest cluster time (log entry timestamp) that the leader *member* can have reached by now."""
        jumped = (member.clock.jumps - leader_clock.jumps) * self.world.options.election_timeout_ns
        return (
            leader_clock.cluster_time + member.clock.read_without_jumps(self.world.now) - leader_clock.clock_ns + jumped
        )

    def on_append(self, member: SimMember, state: RaftState, persist: Persist) -> None:
        if self._counts_downtime:
            return
        first, last = persist.entries[0].stamp, persist.entries[-1].stamp
        clock = member.clock
        elapsed, jumps = clock.read_without_jumps(self.world.now), clock.jumps
        leader_clock = self._leader_clocks.get(member.name)
        if leader_clock is None or leader_clock.term != state.current_term:
            lower, upper = self._last_durable_time(member), self._newest
            leader_clock = self._leader_clocks[member.name] = LeaderClock(state.current_term, last, elapsed, jumps)
        else:
            lower, upper = leader_clock.cluster_time, self._upper_bound(member, leader_clock)
            leader_clock.cluster_time, leader_clock.clock_ns, leader_clock.jumps = last, elapsed, jumps
        if not lower <= first <= last <= upper:
            raise self.violation(
                f"{member.name} appends entries with cluster times {first} to {last}, expected {lower} to {upper}"
            )
        self._newest = max(self._newest, last)
        self._check_against_real_time(member, state, persist)
        base = persist.compact_to
        if base is not None and not member.storage.is_damaged:
            cluster_time = member.storage.read_log(base.index, base.index, SINGLE_ENTRY_BYTES)[0].stamp
            if base.stamp < cluster_time:
                raise self.violation(
                    f"{member.name} records cluster time {base.stamp} for entry {base.index}, expected {cluster_time}"
                )

    def _check_against_real_time(self, member: SimMember, state: RaftState, persist: Persist) -> None:
        """Check that the log entries' timestamps have not advanced faster than real time since the previous append."""
        world, index = self.world, persist.first_index
        jumps = sum([other.clock.jumps for other in world.members.values()])
        before = self._written_at.get((Index(index - 1), state.log.term_at(Index(index - 1)) or Term(0)))
        entries = member.storage.entries
        if before is not None and entries and member.storage.durable_last_index == index - 1:
            written_at, jumped = before
            elapsed = persist.entries[0].stamp - entries[-1].stamp
            upper = (world.now - written_at) * CLOCK_RATE_MAX + (jumps - jumped) * world.options.election_timeout_ns
            if elapsed > upper:
                raise self.violation(
                    f"{member.name} advances cluster time by {elapsed} ns at entry {index}, expected at most "
                    f"{upper:.0f} ns"
                )
        self._written_at[Index(index + len(persist.entries) - 1), state.current_term] = world.now, jumps

    def on_elected(self, member: SimMember, state: RaftState) -> None:
        leader_clock = self._leader_clocks.get(member.name)
        if leader_clock is None or leader_clock.term != state.current_term:
            # The leader has not appended an entry yet, but its cluster time already advances.
            clock = member.clock
            self._leader_clocks[member.name] = LeaderClock(
                state.current_term, state.cluster_time, clock.read_without_jumps(self.world.now), clock.jumps
            )

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        leader_clock = self._leader_clocks.get(member.name)
        if previous.role is Role.LEADER and state.role is not Role.LEADER and leader_clock is not None:
            # If the member is elected again, it resumes from this time.
            self._newest = max(self._newest, min(state.cluster_time, self._upper_bound(member, leader_clock)))

    def _last_durable_time(self, member: SimMember) -> int:
        """Return the timestamp (cluster time) of the last log entry on the disk of *member*.

        For a new leader, this is also the last entry of its log, because a new leader has synced its whole log.
        """
        entries = member.storage.entries
        return entries[-1].stamp if entries else member.storage.base.stamp

    def on_snapshot_restore(self, member: SimMember, snapshot: Snapshot, state: StateReader) -> None:
        cluster_time = self.run_state.cluster_times[snapshot.index - 1]
        if snapshot.stamp < cluster_time:
            raise self.violation(
                f"{member.name} restores a snapshot with cluster time {snapshot.stamp}, but its last entry "
                f"has {cluster_time}"
            )

    def on_event(self, member: SimMember, state: RaftState, event: SnapshotReceived) -> None:
        if state.restoring is event.snapshot and state.log.last_cluster_time < event.snapshot.stamp:
            raise self.violation(
                f"{member.name} restores a snapshot with cluster time {event.snapshot.stamp}, but keeps an earlier time"
            )
