"""Check that followers keep the entries they have acknowledged, by comparing their disks with their replies."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING

import attr

from huton.core.raft.effects import Persist
from huton.core.raft.events import SnapshotReceived
from huton.core.raft.messages import AppendEntriesReply
from huton.core.raft.state import RaftState
from huton.core.raft.types import HardState, Index, RecoveredState, Term
from huton.core.replica import Send
from huton.core.wire.forwarding import PeerMessage
from huton.sim.base_check import Check
from huton.sim.run_state import ObservedRaftState, RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


@attr.s(auto_attribs=True)
class AckedIndexes:
    """The log indexes that one member has acknowledged.

    Attributes:
        term: the term of the latest acknowledgement.
        index: the highest index acknowledged to the leader of that term.
        highest_index: the highest index acknowledged to any leader, excluding entries that were truncated since.
    """

    term: Term = Term(0)
    index: Index = Index(0)
    highest_index: Index = Index(0)


class AckedEntriesRetained(Check):
    """A follower keeps an acknowledged entry on disk for the rest of the term, and forever once the entry commits."""

    name = "ack-durable"
    source = "Raft paper §5.3; rule R3"
    sent_types = (AppendEntriesReply,)
    event_types = (SnapshotReceived,)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._acked: defaultdict[str, AckedIndexes] = defaultdict(AckedIndexes)

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        reply = send.message
        assert isinstance(reply, AppendEntriesReply)
        if reply.success:
            acked, index = self._acked[member.name], reply.index
            if reply.term != acked.term:
                acked.term, acked.index = reply.term, index
            elif index > acked.index:
                acked.index = index
            # The acknowledgement was delayed by a disk sync, during which a later leader may have truncated the log.
            if index > acked.highest_index:
                assert member.replica is not None
                acked.highest_index = max(acked.highest_index, min(index, member.replica.raft.state.log.last_index))

    def on_truncate(self, member: SimMember, state: RaftState, previous: ObservedRaftState, persist: Persist) -> None:
        assert persist.truncate_from is not None
        self._check_truncation(member, state, persist.truncate_from)

    def on_event(self, member: SimMember, state: RaftState, event: SnapshotReceived) -> None:
        if state.restoring is event.snapshot:
            self._check_truncation(member, state, Index(event.snapshot.index + 1))

    def _check_truncation(self, member: SimMember, state: RaftState, first: Index) -> None:
        """Check that *member* may remove the log entry at index *first*, and all later entries, from its disk."""
        acked, committed = self._acked[member.name], self.run_state.committed_terms
        if acked.index >= first and acked.term == state.current_term:
            raise self.violation(
                f"{member.name} removes entry {first} after acknowledging entry {acked.index} in term {acked.term}"
            )
        if acked.highest_index >= first:
            if first <= len(committed) and member.storage.durable_term_at(first) == committed[first - 1]:
                raise self.violation(f"{member.name} removes entry {first}, which is acknowledged and committed")
            acked.highest_index = Index(first - 1)
            acked.index = min(acked.index, acked.highest_index)

    def on_disk_rollback(self, member: SimMember, hard_state: HardState) -> None:
        self._acked.pop(member.name, None)

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        acked = self._acked[member.name]
        if recovered.last_index < acked.highest_index:
            raise self.violation(
                f"{member.name} restarts with entries up to {recovered.last_index}, but had acknowledged "
                f"entry {acked.highest_index}"
            )
