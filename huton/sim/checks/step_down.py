"""Check that a leader steps down when it cannot make progress."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import attr
import attrs

from huton.core.raft.events import Timeout
from huton.core.raft.messages import AppendEntriesReply
from huton.core.raft.state import RaftState
from huton.core.raft.types import NodeId, Role, Term
from huton.core.replica import Receive
from huton.core.replica.driver_interface import ApplySlice
from huton.core.wire.forwarding import LongWork, PeerMessage
from huton.sim.base_check import Check
from huton.sim.reference_quorum import is_quorum, voter_sets
from huton.sim.run_state import RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


HEARTBEATS_MAX: Final = 30
"""Number of heartbeat intervals within which a leader that cannot make progress must step down.

This equals three election timeouts. A leader checks its own health once per election timeout.
"""

EXTENDED_HEARTBEATS_MAX: Final = HEARTBEATS_MAX + 20
"""The same limit during long work, when a leader waits for three election timeouts instead of one."""

NOTICE_HEARTBEATS: Final = 50
"""Number of heartbeat intervals for which an announcement of long work is valid."""

DISK_FULL_HEARTBEATS_MAX: Final = 100
"""Number of heartbeats within which a leader with a full disk must transfer leadership, allowing for message loss."""


@attr.s(auto_attribs=True)
class Leadership:
    """The health of one leader during one term. Durations are counted in heartbeats.

    Attributes:
        heartbeat_deadline: when the next heartbeat is due.
        responders: the peers that have replied since the leader last heard from a full quorum. The set is never
            iterated, so its order cannot make a run nondeterministic.
        no_quorum_beats: the time since a quorum last replied.
        pending_since: when the oldest pending disk write started.
        stalled_beats: how long the same disk write has been the oldest pending one, while there was another voter.
        disk_full_beats: how long the disk has been full while another member could have taken over.
        transfer_deadline: the deadline of the current leadership transfer; None if there is none.
        transfer_beats: the time since that transfer started. The leader holds back commands during a transfer.
    """

    term: Term
    heartbeat_deadline: int = 0
    responders: set[NodeId] = attrs.Factory(set)
    no_quorum_beats: int = 0
    pending_since: int | None = None
    stalled_beats: int = 0
    disk_full_beats: int = 0
    transfer_deadline: int | None = None
    transfer_beats: int = 0


class LeaderStepsDown(Check):
    """A leader steps down if it loses its quorum, its disk stalls, or its disk is full while another voter has space.

    Otherwise its heartbeats would prevent the other members from electing a working leader.
    """

    name = "leader-works"
    source = "Raft thesis §6.2"
    received_types = (AppendEntriesReply, LongWork)
    event_types = (Timeout, ApplySlice)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._leaderships: dict[str, Leadership] = {}
        # Per member, its heartbeats since it last did long work or heard of some.
        self._beats_since_long_work: dict[str, int] = {}

    def on_elected(self, member: SimMember, state: RaftState) -> None:
        self._leaderships[member.name] = Leadership(state.current_term)

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        leadership = self._leaderships.get(member.name)
        if isinstance(event.message, LongWork):
            self._beats_since_long_work[member.name] = 0
        elif leadership is not None:
            leadership.responders.add(event.sender)

    def on_event(self, member: SimMember, state: RaftState, event: Timeout | ApplySlice) -> None:
        if isinstance(event, ApplySlice):
            self._beats_since_long_work[member.name] = 0
            return
        leadership = self._leaderships.get(member.name)
        if leadership is None or state.heartbeat_deadline == leadership.heartbeat_deadline:
            return
        if state.role is not Role.LEADER or state.current_term != leadership.term:
            del self._leaderships[member.name]
            return
        leadership.heartbeat_deadline = state.heartbeat_deadline
        if member.name in self._beats_since_long_work:
            self._beats_since_long_work[member.name] += 1
        pending = state.durability.oldest_pending_since()
        is_replaceable = not is_quorum(state.configuration, {state.id})
        stalled = is_replaceable and pending is not None and pending == leadership.pending_since
        leadership.stalled_beats = leadership.stalled_beats + 1 if stalled else 0
        leadership.pending_since = pending
        leadership.disk_full_beats = (
            leadership.disk_full_beats + 1 if state.disk_full and self._has_transfer_target(state) else 0
        )
        until = None if state.transfer is None else state.transfer.deadline
        leadership.transfer_beats = (
            leadership.transfer_beats + 1 if until is not None and until == leadership.transfer_deadline else 0
        )
        leadership.transfer_deadline = until
        leadership.no_quorum_beats += 1
        if is_quorum(state.configuration, leadership.responders | {state.id}):
            leadership.responders.clear()
            leadership.no_quorum_beats = 0
        if self._is_overdue(member, leadership.stalled_beats):
            raise self.violation(
                f"{member.name} remains leader of term {state.current_term} although its disk has stalled"
            )
        if not any(
            state.id in voters
            for configuration in self.run_state.active_configurations(state)
            for voters in voter_sets(configuration)
        ):
            raise self.violation(
                f"{member.name} remains leader of term {state.current_term} although it is not a voter"
            )
        if leadership.transfer_beats > HEARTBEATS_MAX:
            raise self.violation(
                f"{member.name}, leader of term {state.current_term}, never aborts its leadership transfer"
            )
        if self._is_overdue(member, leadership.no_quorum_beats):
            raise self.violation(
                f"{member.name} remains leader of term {state.current_term} without contact to a quorum"
            )
        if leadership.disk_full_beats > DISK_FULL_HEARTBEATS_MAX:
            raise self.violation(
                f"{member.name} remains leader of term {state.current_term} with a full disk, although "
                "another voter has space"
            )

    def _is_overdue(self, member: SimMember, beats: int) -> bool:
        """Return whether *member* must have stepped down after *beats* without progress."""
        if beats <= HEARTBEATS_MAX:
            return False
        since_long_work = self._beats_since_long_work.get(member.name)
        if since_long_work is None or since_long_work > NOTICE_HEARTBEATS + beats or beats > EXTENDED_HEARTBEATS_MAX:
            return True
        self.run_state.count_exemption("long_work")
        return False

    def _has_transfer_target(self, leader: RaftState) -> bool:
        """Return whether *leader* has a follower that is a voter, has the whole log on disk, and has free space."""
        for other in self.world.members.values():
            if other.replica is None:
                continue
            state = other.replica.raft.state
            follows = state.leader == leader.id and state.id != leader.id and state.current_term == leader.current_term
            equal = state.durability.index == leader.log.last_index
            if follows and equal and state.id in leader.voters and not state.disk_full:
                return True
        return False
