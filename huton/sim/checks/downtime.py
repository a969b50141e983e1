"""Check cluster time against real time, in runs in which time passes without a leader."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from huton.core.raft import Raft
from huton.core.raft.cluster_clock import DOWNTIME_SINCE, GAP_NS_MIN, TOLERANCE_NS
from huton.core.raft.effects import Persist
from huton.core.raft.quorum import vote_result
from huton.core.raft.state import RaftState
from huton.core.raft.types import LEADER, Index, Term
from huton.core.replica import Event, Receive
from huton.core.replica.clock_record import changed_record
from huton.core.storage.interface import ClockRecord
from huton.sim.base_check import Check
from huton.sim.options import MS
from huton.sim.run_state import ObservedRaftState, RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


LOSS_NS_MAX: Final = 2 * TOLERANCE_NS + 200 * MS
"""The time that an election may lose to the tolerance of the clock records and to the delay of messages."""


class DowntimeCheck(Check):
    """Cluster time never goes back, never gains on real time, and does not lose the time that the cluster was down.

    The *lag* of an entry is the real time of its append minus its cluster time. If the lag falls along the log, a key
    expires early. If it rises, a key expires late.
    """

    name = "downtime"
    source = "huton/core/raft/cluster_clock.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        faults, clocks = world.schedule.faults, world.options.clocks
        self._is_enabled = clocks.downtime
        self._has_exact_clocks = not clocks.drift and not any(f.do in ("clock_jump", "clock_drift") for f in faults)
        self._drills_suspends = clocks.downtime and not (world.options.operators or world.options.deployments)
        self._only_crashes = all(fault.do == "crash" for fault in faults)
        # By index and term: an entry's cluster time and lag, and whether its leader counted downtime.
        self._entries: dict[tuple[int, Term | None], tuple[int, int, bool]] = {}

    def on_append(self, member: SimMember, state: RaftState, persist: Persist) -> None:
        if not self._is_enabled:
            return
        for index, entry in enumerate(persist.entries, persist.first_index):
            lag = self.world.now - entry.stamp
            self._entries[index, entry.term] = entry.stamp, lag, state.counts_downtime
            previous_term = state.log.term_at(Index(index - 1))
            stamp, previous_lag, counted = self._entries.get((index - 1, previous_term), (0, lag, False))
            if entry.stamp < stamp:
                raise self.violation(f"{member.name} sets cluster time back at entry {index}")
            if lag == previous_lag or not self._has_exact_clocks:
                continue
            if lag < previous_lag and not self._may_gain(member, state, previous_lag - lag):
                raise self.violation(f"{member.name} counts {previous_lag - lag} ns too much at entry {index}")
            if counted and lag > previous_lag + LOSS_NS_MAX and not self._may_lose(index - 1):
                raise self.violation(f"{member.name} loses {lag - previous_lag} ns of downtime at entry {index}")

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        """Check that a restart at this moment would know the member's estimate of cluster time."""
        clock = state.clock
        if not self._is_enabled:
            if state.counts_downtime:
                raise self.violation(f"{member.name} counts downtime, although that is turned off")
        elif state.counts_downtime and clock.term and clock.offset is not None and type(event) is Receive:
            record = msgspec.msgpack.decode(member.storage.clock, type=ClockRecord) if member.storage.clock else None
            if (
                record is None
                or (record.term, record.steady_since) != (clock.term, clock.steady_since)
                or abs(record.offset - clock.offset) > TOLERANCE_NS
                or abs(record.wall_offset + member.clock.wall_offset - clock.offset) > TOLERANCE_NS
            ):
                raise self.violation(f"{member.name} has stored {record}, but its clock is {clock}")
            assert member.replica is not None
            self._drill_record(member, member.replica.raft, record)
        if (
            member.replica is not None
            and state.role is LEADER
            and state.stepped_at is not None
            and self._drills_suspends
        ):
            self._drill_suspend(member, member.replica.raft, state.stepped_at)

    def _drill_record(self, member: SimMember, raft: Raft, record: ClockRecord) -> None:
        """Check that the member rewrites its record exactly if one of its clocks has moved beyond the tolerance."""
        offset, now = raft.clock.offset or 0, member.now()
        for shift in (TOLERANCE_NS, TOLERANCE_NS + 1):
            for offsets in ((offset + shift, offset), (offset, offset - shift)):
                moved = ClockRecord(record.term, record.steady_since, offsets[0], offsets[1], record.boot_id)
                if (changed_record(raft, moved, now, now, record.boot_id) is None) != (shift == TOLERANCE_NS):
                    raise self.violation(f"{member.name} misjudges a clock that has moved by {shift} ns")

    def _drill_suspend(self, member: SimMember, raft: Raft, now: int) -> None:
        """Check the time that a local read would see if the leader were suspended now, briefly or for long."""
        state, brief_ns = raft.state, max(GAP_NS_MIN, raft.config.election_timeout_ns)
        brief, long = raft.time_after_gap(now + brief_ns), raft.time_after_gap(now + brief_ns + 1)
        is_alone = not state.peers and state.configuration.version >= DOWNTIME_SINCE
        if brief > (state.cluster_time if is_alone and state.applied < state.log.last_index else 0):
            raise self.violation(f"{member.name} would correct the time of reads, although it has missed none")
        if (long > state.cluster_time + brief_ns) != is_alone or (raft.trusted_clock_offset is not None) != is_alone:
            raise self.violation(f"{member.name} must count a suspend by its own clock exactly if it is the only voter")

    def _may_gain(self, leader: SimMember, state: RaftState, gain_ns: int) -> bool:
        """Return whether wrong wall clocks excuse that cluster time has gained *gain_ns* on real time."""
        world = self.world
        if not leader.clock.was_set or not world.options.clocks.reboots:
            return False
        is_wrong = {world.ids[name]: member.clock.was_set for name, member in world.members.items()}
        return gain_ns <= TOLERANCE_NS or vote_result(state.quorums, is_wrong) is True

    def _may_lose(self, last_index: int) -> bool:
        """Return whether a voter may have been unable to tell how much time has passed since the entry *last_index*."""
        members = list(self.world.members.values())
        if any(member.clock.was_set for member in members):
            return True
        if len(members) == 1:
            return False
        return not self._only_crashes or any(member.storage.durable_last_index != last_index for member in members)
