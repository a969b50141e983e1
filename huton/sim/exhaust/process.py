"""One member's process: the production Raft core, a disk, and a minimal driver that connects the two."""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable
from typing import Final

import attrs

from huton.core.raft import Raft
from huton.core.raft.effects import (
    Apply,
    Committed,
    Effect,
    Persist,
    PersistSnapshot,
    ReadLog,
    ReadReady,
    Send,
    SendSnapshot,
)
from huton.core.raft.events import (
    Applied,
    ChangeMembers,
    Checkpointed,
    CommitLearned,
    Event,
    LogRead,
    PeerRestarted,
    PeerUnreachable,
    Persisted,
    Propose,
    ReadIndex,
    Receive,
    SnapshotReceived,
    SnapshotSent,
    Timeout,
    TransferLeadership,
)
from huton.core.raft.log import RaftLog
from huton.core.raft.messages import PreVote, PreVoteReply
from huton.core.raft.types import (
    DATA_VERSION,
    Configuration,
    Index,
    NodeId,
    RaftConfig,
    RequestId,
    Role,
    Snapshot,
    Term,
)
from huton.sim.exhaust.actions import (
    Action,
    Change,
    Checkpoint,
    Crash,
    Disconnect,
    EndSnapshot,
    ForwardedRead,
    Packet,
    Payload,
    Read,
    SnapshotData,
    Sync,
    Timer,
    Transfer,
    Write,
    WriteResult,
)
from huton.sim.exhaust.disk import Disk
from huton.sim.exhaust.member_checks import check_restart, check_step
from huton.sim.exhaust.observations import CoreStep, Outcome, View
from huton.sim.exhaust.scope import Scope
from huton.sim.exhaust.state_key import core_key
from huton.sim.violation import Violation

NOW: Final = 10**12
"""The time of every step. The clock never advances; ``Process`` expires a timer by moving its deadline to this time."""

COMMAND: Final = b"write"
"""The payload of every write. The index and the term identify an entry."""

ADMIN_REQUEST: Final = RequestId(1)

LOCAL_WRITE: Final = 2
"""The request id of a local write. A forwarded write has this id, plus 1, plus the position of the follower."""


@attrs.define
class Process:
    """A Raft core with its driver and its disk. All fields except the core are immutable values.

    When huton is compiled with mypyc, a core object cannot be copied. A copy of a process therefore starts a new core
    and repeats the inputs that the original core has received.

    Attributes:
        boot: the disk from which the core started.
        inputs: everything that the core has received since then.
        disk: the synced state.
        pending: the unsynced writes in order, each with its sequence number and the disk after that write.
        transfers: the recipient and the term of each snapshot transfer in progress.
        reads: the forwarded reads that the core has accepted. The driver ignores a duplicate.
    """

    scope: Scope
    config: RaftConfig
    boot: Disk
    disk: Disk
    inputs: tuple[Event | Timer, ...] = ()
    pending: tuple[tuple[int, Disk], ...] = ()
    transfers: tuple[tuple[NodeId, Term], ...] = ()
    reads: tuple[RequestId, ...] = ()
    _raft: Raft | None = None

    @classmethod
    def start(cls, scope: Scope, name: NodeId) -> Process:
        """Return a process for the member *name*, with an empty disk. *scope* defines the cluster to search."""
        config = RaftConfig(
            id=name,
            # A follower that ignores candidates for a while only loses messages, which the network can do anyway.
            silence_ns=0,
            append_bytes_max=1 if scope.single_entries else 1 << 18,
            # Compact as soon as a checkpoint allows it.
            log_entries_kept=0,
            compact_entries=1,
            data_version=DATA_VERSION,
        )
        disk = Disk(Snapshot(Index(0), Term(0), 0, Configuration(scope.members, DATA_VERSION)))
        process = cls(scope, config, disk, disk)
        process._restart()
        return process

    def copy(self) -> Process:
        """Return an independent process in the same state. The copy builds its Raft core when it first needs one."""
        return Process(
            self.scope, self.config, self.boot, self.disk, self.inputs, self.pending, self.transfers, self.reads
        )

    @property
    def raft(self) -> Raft:
        if self._raft is None:
            timeout_ns = self.config.election_timeout_ns
            self._raft = Raft(self.config, self.boot.recover(), lambda: timeout_ns, lambda command: False)
            for event in self.inputs:
                _step(self._raft, event)
        return self._raft

    @property
    def written(self) -> Disk:
        """The disk after all pending writes."""
        return self.pending[-1][1] if self.pending else self.disk

    def key(self, *, exact: bool = False) -> Hashable:
        """Return a value that is equal for two processes only if they behave alike; see ``core_key``."""
        disks = tuple([disk for _, disk in self.pending])
        return self.disk, disks, self.transfers, self.reads, core_key(self.raft, exact=exact)

    def view(self) -> View:
        """Return the state that the checks examine."""
        state = self.raft.state
        log = state.log
        return View(
            name=self.config.id,
            role=state.role,
            term=state.current_term,
            vote=state.voted_for,
            leader=state.leader,
            commit=state.commit_index,
            applied=state.applied,
            synced=state.durability.index,
            base=log.base_index,
            terms=_terms(log),
            configuration=state.configuration,
            match=tuple([(peer, progress.match_index) for peer, progress in state.progress.items()]),
            transferring=state.transfer is not None,
            written=self.written,
            disk=self.disk,
        )

    def can(self, action: Action) -> bool:  # noqa: PLR0911  # One case per action.
        """Return whether *action* is possible now and can have an effect."""
        state = self.raft.state
        match action:
            case Packet() | Crash():
                return True
            case Timer.ELECTION:
                return state.role is not Role.LEADER and state.current_term < self.scope.terms
            case Timer.TRANSFER:
                return state.transfer is not None
            case Sync(count):
                return count <= len(self.pending)
            case Checkpoint():
                return state.applied > self.written.checkpoint
            case EndSnapshot():
                return bool(self.transfers)
            case Read():
                return state.leader is not None
            case _:
                return state.role is Role.LEADER

    def perform(self, action: Action, outcome: Outcome) -> None:
        """Take *action*, and record in *outcome* what it causes.

        Raises:
            Violation: the core failed, or broke a rule that concerns this member alone.
        """
        before = self.view()
        if isinstance(action, Crash):
            self._restart()
            check_restart(before, self.view())
        event = self._begin(action, outcome)
        if event is not None:
            self._run(event, before, outcome, action)
        if action is Timer.ELECTION and not self.scope.pre_votes:
            grant = PreVoteReply(term=Term(self.raft.current_term + 1), granted=True)
            for voter in self.raft.other_voters:
                if self.raft.role is Role.PRE_CANDIDATE:
                    self._run(Receive(voter, grant), self.view(), outcome, action)

    def _restart(self) -> None:
        self.boot, self._raft = self.disk, None
        self.pending = self.transfers = self.reads = ()
        # The first event starts the core's timers.
        self.inputs = (Applied(Index(self.disk.checkpoint)),)

    def _begin(self, action: Action, outcome: Outcome) -> Event | Timer | None:  # noqa: PLR0911  # One case per action.
        """Perform the part of *action* that happens outside the Raft core, such as a disk sync.

        Return the event that the core must handle next, or None if there is none.
        """
        match action:
            case Timer():
                return action
            case Packet():
                return self._receive(action.sender, action.payload)
            case Sync(count):
                return self._sync(count)
            case Write(None):
                return Propose(((RequestId(LOCAL_WRITE), COMMAND),))
            case Write(str(follower)):
                id = RequestId(LOCAL_WRITE + 1 + self.scope.names.index(NodeId(follower)))
                return Propose(((id, COMMAND),), (NodeId(follower),))
            case Read(number):
                outcome.read_started = number
                leader = self.raft.leader
                if leader is None or leader == self.config.id:
                    return ReadIndex((RequestId(number),))
                self._send(leader, ForwardedRead(self.raft.current_term, RequestId(number)), outcome)
            case Change(put, remove):
                return ChangeMembers(ADMIN_REQUEST, put, tuple(map(NodeId, remove)))
            case Transfer(to):
                return TransferLeadership(ADMIN_REQUEST, NodeId(to))
            case Disconnect(peer, restarted):
                return PeerRestarted(NodeId(peer)) if restarted else PeerUnreachable(NodeId(peer))
            case Checkpoint():
                index = self.raft.applied
                self.disk = attrs.evolve(self.disk, checkpoint=index)
                self.pending = tuple([(seq, attrs.evolve(disk, checkpoint=index)) for seq, disk in self.pending])
                return Checkpointed(index)
            case EndSnapshot(accepted):
                (recipient, term), self.transfers = self.transfers[0], self.transfers[1:]
                return SnapshotSent(recipient, term, accepted)
        return None

    def _receive(self, sender: NodeId, payload: Payload) -> Event | None:
        match payload:
            case SnapshotData(term, snapshot):
                return SnapshotReceived(sender, term, snapshot, 0)
            case WriteResult(term, index):
                return CommitLearned(index, term)
            case ForwardedRead(term, id):
                if id in self.reads:
                    return None
                if self.raft.role is Role.LEADER:
                    self.reads = tuple(sorted((*self.reads, id)))
                return ReadIndex((id,), sender, term)
            case _:
                return Receive(sender, payload)

    def _sync(self, count: int) -> Persisted:
        (seq, self.disk), self.pending = self.pending[count - 1], self.pending[count:]
        return Persisted(seq)

    def _run(self, first: Event | Timer, before: View, outcome: Outcome, action: Action) -> None:
        """Pass the event *first* to the Raft core, and execute the effects that the core returns.

        The result of an effect is passed to the core as another event. This repeats until no event is left.
        """
        raft = self.raft
        is_slow = self.config.id in self.scope.slow_disks.split()
        todo = deque([first])
        while todo or (self.pending and not is_slow):
            event = todo.popleft() if todo else self._sync(len(self.pending))
            self.inputs += (event,)
            try:
                effects = _step(raft, event)
            except Exception as error:
                raise Violation("core-assertion", f"{raft.config.id} raises {type(error).__name__}: {error}") from error
            for effect in effects:
                result = self._execute(effect, outcome, action)
                if result is not None:
                    todo.append(result)
            step = CoreStep(Timeout() if isinstance(event, Timer) else event, effects, before, self.view())
            outcome.steps.append(step)
            check_step(step)
            before = step.after

    def _execute(self, effect: Effect, outcome: Outcome, action: Action) -> Event | None:
        """Execute *effect*. If its result is available at once, return the event that reports it to the Raft core."""
        match effect:
            case Send(to, message):
                if self.scope.pre_votes or not isinstance(message, PreVote):
                    self._send(to, message, outcome)
            case Persist():
                self.pending += ((effect.seq, self.written.after(effect)),)
            case Apply(first, entries):
                return Applied(Index(first + len(entries) - 1))
            case ReadLog(first, last):
                last = first if self.scope.single_entries else last
                return LogRead(first, self.written.entries[first - 1 : last])
            case PersistSnapshot(seq, snapshot):
                assert isinstance(action, Packet)
                assert isinstance(action.payload, SnapshotData)
                self.pending += (
                    (seq, Disk(snapshot, self.written.hard_state, action.payload.entries, snapshot.index)),
                )
            case SendSnapshot(to, term):
                self._send_snapshot(to, term, outcome)
            case ReadReady(id, index):
                outcome.reads_answered.append((id, index))
            case Committed(id, index) if id > LOCAL_WRITE:
                result = WriteResult(self.written.entries[index - 1].term, index)
                self._send(self.scope.names[id - LOCAL_WRITE - 1], result, outcome)
        return None

    def _send_snapshot(self, to: NodeId, term: Term, outcome: Outcome) -> None:
        if (to, term) in self.transfers:
            raise Violation("one-transfer", f"{self.config.id} sends two snapshots to {to} at once in term {term}")
        self.transfers += ((to, term),)
        index = self.disk.checkpoint
        self._send(to, SnapshotData(term, self.disk.snapshot_at(index), self.disk.entries[:index]), outcome)

    def _send(self, to: NodeId, payload: Payload, outcome: Outcome) -> None:
        outcome.sent.append(Packet(self.config.id, to, payload))


def _terms(log: RaftLog) -> tuple[Term | None, ...]:
    """Return the term of each entry in *log*, starting with the last compacted entry.

    If the log is corrupt, return an empty tuple. A later check reports the corruption.
    """
    try:
        return tuple([log.term_at(Index(index)) for index in range(log.base_index, log.last_index + 1)])
    except IndexError:
        return ()


def _step(raft: Raft, event: Event | Timer) -> list[Effect]:
    """Pass *event* to the core. For a timer, first change the core's state as if the timer's time had passed."""
    if not isinstance(event, Timer):
        return raft.step(NOW, event)
    state = raft.state
    if event is Timer.ELECTION:
        state.election_deadline = NOW
    elif event is Timer.HEARTBEAT:
        state.heartbeat_deadline = NOW
    elif event is Timer.QUORUM:
        state.quorum_deadline = NOW
        for progress in state.progress.values():
            progress.active = False
    elif state.transfer is not None:
        state.transfer.deadline = NOW
    return raft.step(NOW, Timeout())
