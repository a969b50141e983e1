"""Check that a leader does not resend data that a follower already has."""

from __future__ import annotations

from typing import TYPE_CHECKING

import attr

from huton.core.raft.events import PeerRestarted, PeerUnreachable, SnapshotSent
from huton.core.raft.messages import AppendEntries, AppendEntriesReply
from huton.core.raft.state import RaftState
from huton.core.raft.types import NodeId, Term
from huton.core.replica import Event, Receive, Send
from huton.core.wire.comparison import StateReport
from huton.core.wire.forwarding import PeerMessage
from huton.sim.base_check import Check
from huton.sim.run_state import RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class SnapshotNeeded(Check):
    """A leader sends a snapshot to a follower only when the follower needs one.

    That is the case if the follower lacks entries that the leader has compacted, or if its last reply was a rejection.
    A rejection justifies one snapshot even if the missing entries reach the follower afterwards.

    A snapshot is expensive, because it contains all the data. If the leader is unsure what the follower has, it must
    therefore first send an AppendEntries to find out. The leader is unsure if the follower has not replied yet, or if
    messages in flight may have brought the follower up to date.

    A full follower also needs one if it reports room for a state, and has not acknowledged the leader's checkpoint.
    """

    name = "snapshot-needed"
    source = "Raft paper §7"
    received_types = (AppendEntriesReply, StateReport)
    event_types = (SnapshotSent,)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._has_rejected: dict[tuple[str, Term, str], bool] = {}

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        reply = event.message
        if isinstance(reply, AppendEntriesReply):
            self._has_rejected[member.name, reply.term, self.world.names[event.sender]] = not reply.success
        elif (
            isinstance(reply, StateReport)
            and (reply.state_bytes_max or 0) > self.world.options.disk.capacity_bytes
            and reply.applied < state.checkpoint_index
            and _is_full_before_checkpoint(state, event.sender)
            and event.sender not in state.snapshot_targets
            and not (member.replica is None or member.replica.comparison.is_disputed)
        ):
            raise self.violation(f"{member.name} sends the full follower {self.world.names[event.sender]} no snapshot")

    def on_event(self, member: SimMember, state: RaftState, event: Event) -> None:
        if isinstance(event, SnapshotSent):
            self._has_rejected[member.name, event.term, self.world.names[event.peer]] = False

    def on_snapshot_send(self, member: SimMember, peer: SimMember, term: Term) -> None:
        if member.replica is None or peer.replica is None:
            return
        leader, follower = member.replica.raft.state, peer.replica.raft.state
        base, event = leader.log.base_index, self.run_state.event
        if isinstance(event, Receive) and isinstance(event.message, StateReport):
            if event.message.state_bytes_max is None or not _is_full_before_checkpoint(leader, event.sender):
                raise self.violation(f"{member.name} answers a report of {peer.name} with an unnecessary snapshot")
            return
        if follower.current_term != term or self._just_rejected_append(peer):
            return
        if self._has_rejected.get((member.name, term, peer.name)):
            return  # The leader was reading the missing entries when it compacted them.
        if follower.commit_index >= base or follower.log.term_at(base) == leader.log.term_at(base):
            raise self.violation(
                f"{member.name} sends {peer.name} an unnecessary snapshot: {peer.name}'s log ends at "
                f"{follower.log.last_index}, and the leader's log goes back to {base}"
            )

    def _just_rejected_append(self, peer: SimMember) -> bool:
        """Return whether the event that the leader is now handling is a rejection of an AppendEntries by *peer*."""
        match self.run_state.event:
            case Receive(sender=sender, message=AppendEntriesReply(success=False)):
                return self.world.names[sender] == peer.name
            case _:
                return False


def _is_full_before_checkpoint(leader: RaftState, peer: NodeId) -> bool:
    progress = leader.progress.get(peer)
    return progress is not None and progress.disk_full and progress.match_index < leader.checkpoint_index


@attr.s(auto_attribs=True)
class SendHistory:
    """The entries that one leader has sent to one follower in one term.

    Attributes:
        last_index: the highest index sent so far.
        lost_index: the highest index that may have been lost in transit.
        resent_index: the highest index resent since that loss.
        resends_left: the number of additional resent messages that are still allowed.
    """

    last_index: int = 0
    lost_index: int = 0
    resent_index: int = 0
    resends_left: int = 2


class BoundedResends(Check):
    """After a message loss, a leader resends each in-flight entry once, plus at most two extra messages.

    The leader assumes a loss when the follower rejects an append, the follower restarts, or the connection breaks. The
    leader then sends a probe: an AppendEntries that tests up to which index the two logs match. If the follower's reply
    to a heartbeat arrives before its reply to the probe, the leader may resend some entries again. That is why the
    check allows two extra messages.
    """

    name = "sent-again"
    source = "Raft thesis §10.2.2"
    sent_types = (AppendEntries,)
    received_types = (AppendEntriesReply,)
    event_types = (PeerUnreachable, PeerRestarted, SnapshotSent)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._sent: dict[tuple[str, Term, NodeId], SendHistory] = {}
        self._last_loss_event: Event | None = None

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        if not event.message.success:  # type: ignore[union-attr]  # an AppendEntriesReply
            self._record_loss(member, state.current_term, event)

    def on_event(self, member: SimMember, state: RaftState, event: Event) -> None:
        self._record_loss(member, state.current_term, event)

    def _record_loss(self, member: SimMember, term: Term, event: Event | None) -> None:
        """If *event* indicates that a message was lost, record the loss, unless it is already recorded.

        ``on_send`` also calls this method, because the check engine reports the messages that a member sends before it
        reports the event that caused them.
        """
        if event is self._last_loss_event:
            return
        if isinstance(event, Receive):
            if not isinstance(event.message, AppendEntriesReply) or event.message.success:
                return
            peer = event.sender
        elif isinstance(event, PeerUnreachable | PeerRestarted | SnapshotSent):
            peer = event.peer
        else:
            return
        self._last_loss_event = event
        sent = self._sent.get((member.name, term, peer))
        if sent is not None:
            sent.lost_index, sent.resent_index = sent.last_index, 0
            sent.resends_left += 2

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        message = send.message
        assert isinstance(message, AppendEntries)
        if not message.entries:
            return
        first, last = message.prev_log_index + 1, message.prev_log_index + len(message.entries)
        key = (member.name, message.term, send.to)
        sent = self._sent.get(key)
        if sent is None:
            sent = self._sent[key] = SendHistory()
        if first <= sent.last_index:
            self._record_loss(member, message.term, self.run_state.event)
            if not sent.resent_index < first <= sent.lost_index:
                sent.resends_left -= 1
            sent.resent_index = max(sent.resent_index, last)
            if sent.resends_left < 0:
                name = self.world.names[send.to]
                raise self.violation(f"{member.name} resends entry {first} to {name}, although no message was lost")
        sent.last_index = max(sent.last_index, last)
