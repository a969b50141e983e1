"""Check that a member's state is on disk at the moment when it sends a message that depends on that state.

These checks detect a message that is sent too early, even in a run in which no crash loses the unsynced state.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import TYPE_CHECKING

from huton.core.raft.effects import Persist, SendSnapshot
from huton.core.raft.events import ChangeMembers, PeerRestarted, Persisted, SnapshotSent, Timeout
from huton.core.raft.messages import AppendEntries, AppendEntriesReply, PreVoteReply, RequestVote, RequestVoteReply
from huton.core.raft.state import RaftState, ReadRound
from huton.core.raft.types import LEADER, Configuration, EntryKind, HardState, Index, NodeId, RecoveredState, Role, Term
from huton.core.replica import Event, Receive, Send
from huton.core.storage.layout import (
    ID_BYTES,
    checksum_salt,
    decode_base,
    decode_hard_state,
    encode_base,
    encode_hard_state,
)
from huton.core.storage.memory import MemoryLog
from huton.core.wire.forwarding import ForwardReads, PeerMessage, ReadAnswers
from huton.sim.base_check import Check
from huton.sim.reference_quorum import is_quorum
from huton.sim.run_state import ObservedRaftState, RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class TermDurable(Check):
    """A member syncs a term to disk before sending a message in that term, and never restarts in an earlier term."""

    name = "term-durable"
    source = "rule R4"
    sent_types = (AppendEntries, AppendEntriesReply, RequestVote, RequestVoteReply, PreVoteReply)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._highest_term_sent: dict[str, Term] = {}

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        message, name = send.message, member.name
        term = message.term  # type: ignore[union-attr]  # every type in sent_types has a term
        # The term on disk never decreases, so each term needs only one lookup.
        if term > self._highest_term_sent.get(name, 0):
            if type(message) is PreVoteReply and message.granted:
                return  # A granted PreVote carries the candidate's proposed term.
            durable = member.storage.durable_hard_state.term
            if term > durable:
                raise self.violation(f"{name} sends a message in term {term}, but its disk has term {durable}")
            self._highest_term_sent[name] = term

    def on_disk_rollback(self, member: SimMember, hard_state: HardState) -> None:
        self._highest_term_sent[member.name] = hard_state.term

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        sent_term = self._highest_term_sent.get(member.name, 0)
        if recovered.hard_state.term < sent_term:
            raise self.violation(
                f"{member.name} sent a message in term {sent_term}, but restarted in term {recovered.hard_state.term}"
            )


class AppliedInDurableTerm(Check):
    """A member applies an entry only once the term in which it has learned of the commit is on its disk.

    A checkpoint could otherwise survive a crash that loses the term, and conflict with an earlier leader's log.
    """

    name = "term-durable"
    source = "rule R7"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # Per member, each commit that it has learned of in an unsynced term: the previous commit index, and the term.
        self._early_commits: dict[str, list[tuple[Index, Term]]] = {}

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        self._early_commits[member.name] = []

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        durable, commits = member.storage.durable_hard_state.term, self._early_commits[member.name]
        if durable >= state.current_term:
            commits.clear()
            return
        # A candidate may have learned of the commit before it started its term, in the same step.
        if state.commit_index > previous.commit_index and state.role is Role.FOLLOWER:
            commits.append((previous.commit_index, state.current_term))
        for index, term in commits:
            if state.applied > index and term > durable:
                raise self.violation(
                    f"{member.name} applies entry {state.applied} in term {term}, but its disk has term {durable}"
                )


class DurableIndexOnDisk(Check):
    """Every log entry that a member considers synced is on its disk."""

    name = "disk-known"
    source = "rule D3"
    event_types = (Persisted,)

    def on_event(self, member: SimMember, state: RaftState, event: Persisted) -> None:
        index = state.durability.index
        term = state.log.term_at(index)
        if term is not None and not member.storage.has_durable_entry(index, term):
            raise self.violation(
                f"{member.name} considers entry {index} of term {term} synced, but the entry is not on its disk"
            )


class RecordsRoundTrip(Check):
    """A member's recovered state survives a round trip through the production disk format unchanged."""

    name = "disk-known"
    source = "huton/core/storage/layout.py"

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        salt = checksum_salt(bytes(ID_BYTES))
        for written, read in (
            (recovered.hard_state, decode_hard_state(salt, encode_hard_state(salt, recovered.hard_state))),
            (recovered.snapshot, decode_base(salt, encode_base(salt, recovered.snapshot))),
        ):
            if read != written:
                raise self.violation(f"{member.name} wrote {written} to disk, but reads back {read}")


class AckDurable(Check):
    """A follower acknowledges only entries that are on its disk."""

    name = "ack-durable"
    source = "rule R3"
    sent_types = (AppendEntriesReply,)

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        reply = send.message
        assert isinstance(reply, AppendEntriesReply)
        if not reply.success or not reply.index:
            return
        assert member.replica is not None
        state, storage = member.replica.raft.state, member.storage
        term = state.log.term_at(reply.index) if reply.term == state.current_term else None
        # Entries that a snapshot or a later leader is about to replace are still on disk, but not in the in-memory log.
        held = (
            storage.durable_last_index >= reply.index if term is None else storage.has_durable_entry(reply.index, term)
        )
        if not held:
            raise self.violation(f"{member.name} acknowledges entry {reply.index}, which is not on its disk")


class AckMatchesLeader(Check):
    """An entry that a follower acknowledges matches the leader's entry at that index."""

    name = "ack-matches"
    source = "Raft paper §5.3"
    sent_types = (AppendEntriesReply,)

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        reply = send.message
        assert isinstance(reply, AppendEntriesReply)
        if not reply.success or not reply.index:
            return
        leader = self.world.members[self.world.names[send.to]]
        if leader.replica is None:
            return
        state = leader.replica.raft.state
        if state.role is not LEADER or state.current_term != reply.term or reply.index <= state.log.base_index:
            return
        term = member.storage.durable_term_at(reply.index)
        if term not in (None, state.log.term_at(reply.index)):
            raise self.violation(
                f"{member.name} acknowledges entry {reply.index} of term {term}, but {leader.name} has a "
                "different entry there"
            )


class RoundEcho(Check):
    """A follower never acknowledges a heartbeat round that the leader has not started.

    The leader numbers its rounds of heartbeats, and uses the acknowledgements to confirm linearizable reads.
    """

    name = "round-echo"
    source = "Raft thesis §6.4"
    sent_types = (AppendEntries, AppendEntriesReply)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # Per term, the latest round that the leader has sent.
        self._rounds: dict[Term, int] = {}

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        message = send.message
        if type(message) is AppendEntries:
            if message.round > self._rounds.get(message.term, 0):
                self._rounds[message.term] = message.round
        elif type(message) is AppendEntriesReply and message.round > self._rounds.get(message.term, 0):
            raise self.violation(
                f"{member.name} acknowledges read round {message.round} of term {message.term}, which was never sent"
            )


class ReadConfirmed(Check):
    """A leader completes a ReadIndex round only after a quorum has acknowledged it. Linearizable reads rely on this.

    A round is a numbered set of heartbeats by which the leader confirms that it is still the leader. The leader never
    uses a round number twice in one term. If it did, a late acknowledgement of the old round would count for the new
    round.
    """

    name = "read-confirmed"
    source = "Raft thesis §6.4"
    received_types = (AppendEntriesReply, ForwardReads)
    event_types = (SnapshotSent, PeerRestarted, ChangeMembers, Timeout)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # (leader, term, round) for the rounds that no read is waiting for.
        self._unawaited_rounds: set[tuple[str, Term, int]] = set()
        # Per leader and term: the latest round that each follower has acknowledged, and the latest completed round.
        self._echoed: defaultdict[tuple[str, Term], dict[NodeId, int]] = defaultdict(dict)
        self._completed: dict[tuple[str, Term], int] = {}
        # Per leader and term, the latest round that was seen in progress.
        self._opened: dict[tuple[str, Term], ReadRound] = {}
        # Per leader and term, the configurations that were replaced since the leader last received a reply.
        self._previous_configurations: dict[tuple[str, Term], list[Configuration]] = {}

    def on_append(self, member: SimMember, state: RaftState, persist: Persist) -> None:
        if any(entry.kind is EntryKind.CONFIGURATION for entry in persist.entries):
            before = self.run_state.configuration_at(state, Index(persist.first_index - 1))
            self._previous_configurations.setdefault((member.name, state.current_term), []).append(before)
            if isinstance(self.run_state.event, Timeout):
                # A version upgrade cancels a promotion that began its round in the same step. A read may then have
                # started a later round.
                is_read = bool(state.read_rounds) and state.read_rounds[0].round == state.round
                self._unawaited_rounds.add((member.name, state.current_term, state.round - is_read))

    def on_event(
        self, member: SimMember, state: RaftState, event: SnapshotSent | PeerRestarted | ChangeMembers | Timeout
    ) -> None:
        if state.pending_change is not None:
            self._unawaited_rounds.add((member.name, state.current_term, state.pending_change.round))
        progress = state.progress.get(event.peer) if isinstance(event, SnapshotSent | PeerRestarted) else None
        if progress is not None:
            # A read in the same step may already have started a later round.
            self._unawaited_rounds |= {
                (member.name, state.current_term, at) for at in (progress.snapshot_round, progress.restart_round)
            }

    def _check_answer_without_round(
        self, member: SimMember, state: RaftState, sender: NodeId, request: ForwardReads
    ) -> None:
        """Check that the leader answers *request* at once only if it forms a quorum with *sender*."""
        sent = [effect.message for effect in self.run_state.effects if type(effect) is Send and effect.to == sender]
        answered = any(
            index is not None and id in request.requests
            for message in sent
            if type(message) is ReadAnswers and message.epoch == request.epoch
            for id, index in message.answers
        )
        confirming = [state.id, sender] if request.term == state.current_term else [state.id]
        if answered and not is_quorum(state.configuration, confirming):
            raise self.violation(f"{member.name} confirms a read without a round, but {confirming} are not a quorum")

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        reply = event.message
        if isinstance(reply, ForwardReads):
            self._check_answer_without_round(member, state, event.sender, reply)
            return
        assert isinstance(reply, AppendEntriesReply)
        if state.role is not LEADER or reply.term != state.current_term:
            return
        key = (member.name, reply.term)
        echoed = self._echoed[key]
        if reply.round > echoed.get(event.sender, 0):
            echoed[event.sender] = reply.round
        if state.read_rounds:
            opened = state.read_rounds[0]
            before = self._opened.get(key)
            if before is not opened:
                if before is not None and opened.round <= before.round:
                    raise self.violation(f"{member.name} reuses read round {opened.round} in term {reply.term}")
                self._opened[key] = opened
        completed, known = (
            state.read_rounds[0].round - 1 if state.read_rounds else state.round,
            self._completed.get(key, 0),
        )
        while completed > known and (*key, completed) in self._unawaited_rounds:
            completed -= 1
        if completed > known:
            confirming = [state.id, *(id for id, round in echoed.items() if round >= completed)]
            if not any(
                is_quorum(configuration, confirming)
                for configuration in (state.configuration, *self._previous_configurations.get(key, ()))
            ):
                raise self.violation(
                    f"{member.name} completes read round {completed} without a quorum: only {confirming} replied"
                )
            self._completed[key] = completed
        self._previous_configurations.pop(key, None)


class MatchDurable(Check):
    """If a leader counts an entry as replicated to a follower in the same term, that follower has the entry on disk."""

    name = "match-durable"
    source = "Raft paper, Figure 2, matchIndex"
    received_types = (AppendEntriesReply,)
    event_types = (SnapshotSent, PeerRestarted)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # By member and peer: the peer's last log index before the peer's disk was rolled back. The item is removed when
        # the member learns that the peer has restarted.
        self._index_before_rollback: dict[tuple[str, NodeId], Index] = {}

    def on_disk_rollback(self, member: SimMember, hard_state: HardState) -> None:
        for other in self.world.members:
            self._index_before_rollback[other, self.world.ids[member.name]] = member.storage.durable_last_index

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        self._check_match_index(member, state, event.sender)

    def on_event(self, member: SimMember, state: RaftState, event: SnapshotSent | PeerRestarted) -> None:
        if isinstance(event, PeerRestarted):
            self._index_before_rollback.pop((member.name, event.peer), None)
        self._check_match_index(member, state, event.peer)

    def _check_match_index(self, member: SimMember, state: RaftState, peer: NodeId) -> None:
        progress = state.progress.get(peer)
        if progress is None:
            return
        storage = self.world.members[self.world.names[peer]].storage
        held = max(storage.durable_last_index, self._index_before_rollback.get((member.name, peer), 0))
        if progress.match_index > held and storage.durable_hard_state.term == state.current_term:
            raise self.violation(
                f"{member.name} counts entry {progress.match_index} as replicated to {storage.identity.name}, "
                "whose disk lacks it"
            )


class CommitDurable(Check):
    """A member commits an entry, or reports success to a client, only once the entry is on the disks of a quorum."""

    name = "commit-durable"
    source = "Raft paper §5.3; rule R6"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._replaced_logs: list[tuple[NodeId, MemoryLog]] = []

    def on_disk_rollback(self, member: SimMember, hard_state: HardState) -> None:
        self._replaced_logs.append((member.storage.identity.node_id, member.storage.image().log))

    def on_commit(self, member: SimMember, state: RaftState, previous_commit: Index) -> None:
        if state.commit_index > len(self.run_state.committed_terms):
            # This member is the first to commit the entry. By Log Matching, checking the last entry also covers the
            # earlier entries.
            term = state.log.term_at(state.commit_index)
            self._check(member.name, state.commit_index, term, [self._configuration_at_commit(state)], "commits")

    def _configuration_at_commit(self, state: RaftState) -> Configuration:
        """Return the configuration in effect for this step's commit. A leader may append a new one after the commit."""
        for effect in self.run_state.effects if state.role is LEADER else ():
            if isinstance(effect, Persist) and any(entry.kind is EntryKind.CONFIGURATION for entry in effect.entries):
                return self.run_state.configuration_at(state, Index(effect.first_index - 1))
        return state.configuration

    def on_write_acknowledged(self, member: SimMember, command: bytes) -> None:
        index = self.run_state.index_of.get(command, 0)
        if index:
            # The voters of a membership change in progress may have committed the entry.
            term, configurations = self.run_state.committed_terms[index - 1], self.run_state.possible_configurations()
            self._check(member.name, Index(index), term, configurations, "acknowledges the write in")

    def _check(
        self, name: str, index: Index, term: Term | None, configurations: Sequence[Configuration], action: str
    ) -> None:
        # Disks that were lost or replaced in the meantime still count: the simulator limits its faults so that enough
        # copies remain.
        storages = [other.storage for other in self.world.members.values()]
        holding = [
            storage.identity.node_id
            for storage in storages
            if term is not None and storage.has_durable_entry(index, term)
        ]
        holding += [id for id, log in self._replaced_logs if index < log.base.index or log.term_at(index) == term]
        if not any(is_quorum(configuration, holding) for configuration in configurations):
            raise self.violation(
                f"{name} {action} entry {index} of term {term}, which is on disk only at {holding}: not a quorum"
            )


class SingleSnapshotTransfer(Check):
    """A leader sends a follower one snapshot at a time, and waits for that transfer to finish."""

    name = "one-transfer"
    source = "Raft thesis §5.1"
    event_types = (SnapshotSent,)

    def on_event(self, member: SimMember, state: RaftState, event: SnapshotSent) -> None:
        sending = member.transfer_term(self.world.names[event.peer])
        if sending == state.current_term and event.peer not in state.snapshot_targets:
            raise self.violation(
                f"{member.name} learns that a snapshot transfer from term {event.term} has ended, and wrongly "
                f"treats its transfer from term {sending} as finished"
            )
        restarted = any(type(effect) is SendSnapshot and effect.to == event.peer for effect in self.run_state.effects)
        is_over = state.role is LEADER and event.term == state.current_term and not restarted
        if is_over and event.peer in state.snapshot_targets:
            raise self.violation(f"{member.name} keeps waiting for a snapshot transfer that has ended")

    def on_append(self, member: SimMember, state: RaftState, persist: Persist) -> None:
        if any(entry.kind is EntryKind.CONFIGURATION for entry in persist.entries):
            for peer, id in self.world.ids.items():
                if member.transfer_term(peer) == state.current_term and id not in state.snapshot_targets:
                    raise self.violation(f"{member.name} loses track of its snapshot transfer to {peer}")

    def on_snapshot_overlap(self, member: SimMember, peer: str, term: Term, previous_term: Term) -> None:
        if term == previous_term:
            raise self.violation(f"{member.name} sends two snapshots to {peer} at once in term {term}")
