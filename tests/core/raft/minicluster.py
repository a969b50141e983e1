"""A small cluster of Raft cores with fake disks and a fake network, which a test advances step by step.

The test decides which message arrives, which disk syncs and which timer fires. Every step is checked against the
safety properties of the paper's Figure 3 and the rules for what may be sent before a sync.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Unpack

import attrs

from huton.core.raft import Raft
from huton.core.raft.effects import (
    Apply,
    CatchUp,
    ChangeFinished,
    Committed,
    DropSnapshot,
    Effect,
    Persist,
    PersistSnapshot,
    ProposalUndecided,
    ReadLog,
    ReadReady,
    Removed,
    RequestRejected,
    RoleChanged,
    Send,
    SendSnapshot,
    SnapshotRestored,
)
from huton.core.raft.events import (
    Applied,
    CaughtUp,
    ChangeMembers,
    Checkpointed,
    Event,
    LogRead,
    PersistDeferred,
    Persisted,
    Propose,
    ReadIndex,
    Receive,
    SnapshotReceived,
    SnapshotSent,
    Timeout,
    TransferLeadership,
)
from huton.core.raft.messages import AppendEntriesReply, Message, PreVote, PreVoteReply, RequestVote, RequestVoteReply
from huton.core.raft.types import (
    INTERNAL_REQUEST_ID,
    Configuration,
    Entry,
    HardState,
    Index,
    Member,
    MemberRole,
    NodeId,
    RaftConfig,
    RaftStatus,
    RequestId,
    Role,
    Snapshot,
    Term,
)
from tests.core.raft.harness import (
    ALL,
    BOOTED_AT,
    ELECTION_NS,
    HEARTBEAT_NS,
    Settings,
    entries_of,
    recovered_state_of,
    snapshot_of,
)

__all__ = ["Cluster", "InFlightMessage", "Server", "SnapshotTransfer"]


@attrs.frozen
class InFlightMessage:
    """A message in flight."""

    sender: NodeId
    to: NodeId
    message: Message


@attrs.frozen
class SnapshotTransfer:
    """A snapshot in flight, on its own stream."""

    sender: NodeId
    to: NodeId
    term: Term
    snapshot: Snapshot


@attrs.define
class Server:
    """One core and its driver's state. ``raft`` is None while the server is down.

    Attributes:
        log: every entry that the core asked to write, synced or not, from entry 1 on. Compacted entries stay in
            the list, but the core may not read them.
        disk: the synced entries. Only these, ``hard_state`` and ``checkpoint`` survive a crash.
        base: the index up to which ``log`` is compacted.
        disk_base: the index up to which ``disk`` is compacted.
        machine: the entries that were applied or restored from a snapshot, from entry 1 on.
        checkpoint: how many entries of ``machine`` are durable.
        catching_up: the next events of a ``CatchUp``, delivered once all other work is done.
        removed: whether the server has stopped because it was removed from the cluster.
    """

    id: NodeId
    raft: Raft | None = None
    hard_state: HardState = attrs.Factory(HardState)
    log: list[Entry] = attrs.Factory(list)
    disk: list[Entry] = attrs.Factory(list)
    base: int = 0
    disk_base: int = 0
    checkpoint: int = 0
    syncing: deque[Persist | PersistSnapshot] = attrs.Factory(deque)
    machine: list[Entry] = attrs.Factory(list)
    applying: deque[Apply] = attrs.Factory(deque)
    reading: deque[ReadLog] = attrs.Factory(deque)
    catching_up: deque[ReadIndex | CaughtUp] = attrs.Factory(deque)
    status: RaftStatus | None = None
    removed: bool = False

    @property
    def role(self) -> Role | None:
        return self.status.role if self.status is not None else None

    @property
    def busy(self) -> bool:
        return bool(self.syncing or self.applying or self.reading or self.catching_up)

    def write(self, persist: Persist) -> None:
        """Write *persist* to the disk atomically."""
        if persist.hard_state is not None:
            self.hard_state = persist.hard_state
        change_log(self.disk, persist)
        if persist.compact_to is not None:
            self.disk_base = persist.compact_to.index


def change_log(log: list[Entry], persist: Persist) -> None:
    if persist.truncate_from is not None:
        assert 0 < persist.truncate_from <= len(log) + 1, "truncation must be within the log"
        del log[persist.truncate_from - 1 :]
    if persist.entries:
        assert persist.first_index == len(log) + 1, "entries must follow the last entry"
        log.extend(persist.entries)


class Cluster:
    """A cluster of *size* running servers with logs of *log_terms*, in the order of ``ALL``.

    Attributes:
        network: the messages in flight, oldest first.
        results: each request's results; there must be at most one.
        commands: each proposal's command.
        transfers: the snapshots in flight.
        ended: finished transfers that are not yet reported to their senders, and whether each was accepted.
        lost: requests whose server crashed before it replied.
        committed: the entries that some server knows to be committed, by index.

    Args:
        terms: the servers' durable terms; by default the term of each one's last entry.
        timeouts: returns the election timeouts of all cores; constant by default.
        spares: the number of extra servers that are not members initially.
        version: the initial data version.
        settings: fields of ``RaftConfig``.
    """

    def __init__(
        self,
        size: int = 3,
        *,
        log_terms: Sequence[Sequence[int]] = (),
        terms: Sequence[int] = (),
        timeouts: Callable[[], int] = lambda: ELECTION_NS,
        spares: int = 0,
        version: int = 1,
        **settings: Unpack[Settings],
    ) -> None:
        self.now = BOOTED_AT
        self.network: list[InFlightMessage] = []
        self.transfers: list[SnapshotTransfer] = []
        self.ended: list[tuple[SnapshotTransfer, bool]] = []
        self._received: dict[int, SnapshotTransfer] = {}
        self.results: dict[RequestId, list[Effect]] = {}
        self.commands: dict[RequestId, bytes] = {}
        self.lost: set[RequestId] = set()
        self.committed: dict[int, Entry] = {}
        self._size = size
        self._version = version
        self._timeouts = timeouts
        self._settings = settings
        self._leaders: dict[int, NodeId] = {}
        self._entries: dict[tuple[int, int], tuple[Entry, int]] = {}
        self._request_targets: dict[RequestId, NodeId] = {}
        self._read_floor: dict[RequestId, int] = {}
        self._last_request = 0
        self.servers = {id: Server(id) for id in ALL[: size + spares]}
        for position, server in enumerate(self.servers.values()):
            own_terms = log_terms[position] if log_terms else ()
            server.log = list(entries_of(own_terms))
            server.disk = list(server.log)
            last_term = max(own_terms, default=0)
            server.hard_state = HardState(terms[position] if terms else last_term)  # type: ignore[arg-type]  # plain int
            self._check_log_matching(server.log, 1, server.log)
            self.restart(server.id)

    # ------------------------------------------------------------ actions

    def step(self, id: NodeId, event: Event) -> list[Effect]:
        """Pass *event* to a running server, execute the effects, and check all invariants."""
        server = self.servers[id]
        assert server.raft is not None
        effects = server.raft.step(self.now, event)
        self._execute_effects(server, effects)
        return effects

    def deliver(self, position: int = 0) -> None:
        """Deliver the message at *position*, or drop it if its recipient is down."""
        flight = self.network.pop(position)
        if self.servers[flight.to].raft is not None:
            self.step(flight.to, Receive(flight.sender, flight.message))

    def timeout(self, id: NodeId) -> None:
        """Advance time to the server's deadline, and send it ``Timeout``."""
        server = self.servers[id]
        assert server.raft is not None
        deadline = server.raft.deadline()
        assert deadline is not None
        self.now = max(self.now, deadline)
        self.step(id, Timeout())

    def propose(self, id: NodeId, count: int = 1, *, padding: int = 0) -> list[RequestId]:
        """Propose *count* commands that carry their own request id, and *padding* bytes."""
        ids = self._new_requests(id, count)
        self.commands.update((request, str(request).encode() + b"." * padding) for request in ids)
        self.step(id, Propose(tuple((request, self.commands[request]) for request in ids)))
        return ids

    def change_members(self, id: NodeId, *put: Member, remove: Sequence[NodeId] = ()) -> RequestId:
        """Ask *id* to change the members."""
        [request] = self._new_requests(id, 1)
        self.step(id, ChangeMembers(request, put, tuple(remove)))
        return request

    def transfer_leadership(self, id: NodeId, to: NodeId | None = None) -> RequestId:
        """Ask *id* to transfer leadership."""
        [request] = self._new_requests(id, 1)
        self.step(id, TransferLeadership(request, to))
        return request

    def read(self, id: NodeId, count: int = 1) -> list[RequestId]:
        ids = self._new_requests(id, count)
        self._read_floor.update((request, max(self.committed, default=0)) for request in ids)
        self.step(id, ReadIndex(tuple(ids)))
        return ids

    def sync(self, id: NodeId, count: int = 1) -> None:
        """Let the disk finish up to *count* writes with one sync."""
        server = self.servers[id]
        seq = 0
        for _ in range(min(count, len(server.syncing))):
            effect = server.syncing.popleft()
            if isinstance(effect, PersistSnapshot):
                self._restore(server, effect)
            else:
                server.write(effect)
            seq = effect.seq
        if seq:
            self.step(id, Persisted(seq))

    def defer(self, id: NodeId) -> None:
        """Simulate a full disk: defer the next write and all later ones."""
        server = self.servers[id]
        assert server.status is not None
        seq = server.syncing[0].seq
        server.syncing.clear()
        server.log = list(server.disk)
        # The commit index is relearned, as after a restart (R9).
        commit_index = min(server.status.commit_index, server.status.durable_index)
        server.status = attrs.evolve(server.status, commit_index=commit_index)
        self.step(id, PersistDeferred(seq))

    def apply(self, id: NodeId) -> None:
        """Apply the next batch to the state machine."""
        server = self.servers[id]
        batch = server.applying.popleft()
        assert batch.first_index == len(server.machine) + 1, "entries must be applied in order, once"
        for position, entry in enumerate(batch.entries):
            index = batch.first_index + position
            assert server.disk[index - 1] == entry, "R7: applied entries must be on the local disk"
            assert self.committed[index] == entry, "Figure 3, State Machine Safety"
            server.machine.append(entry)
        self.step(id, Applied(Index(len(server.machine))))

    def checkpoint(self, id: NodeId) -> None:
        """Make all applied entries durable in a checkpoint."""
        server = self.servers[id]
        server.checkpoint = len(server.machine)
        self.step(id, Checkpointed(Index(server.checkpoint)))

    def deliver_snapshot(self, position: int = 0, *, breaks: bool = False) -> None:
        """Deliver a snapshot, or break its stream."""
        transfer = self.transfers.pop(position)
        if breaks or self.servers[transfer.to].raft is None:
            self.ended.append((transfer, False))
            return
        source = len(self._received) + 1
        self._received[source] = transfer
        self.step(transfer.to, SnapshotReceived(transfer.sender, transfer.term, transfer.snapshot, source))

    def report_transfer_end(self, position: int = 0) -> None:
        """Report the end of a snapshot transfer to its sender."""
        transfer, taken = self.ended.pop(position)
        if self.servers[transfer.sender].raft is not None:
            self.step(transfer.sender, SnapshotSent(transfer.to, transfer.term, taken))

    def _restore(self, server: Server, effect: PersistSnapshot) -> None:
        """Replace the log and state on the disk with a snapshot."""
        index = effect.snapshot.index
        server.disk = [self.committed[number] for number in range(1, index + 1)]
        server.disk_base = server.checkpoint = index
        server.machine = list(server.disk)
        server.applying.clear()
        self.ended.append((self._received[effect.source], True))

    def complete_log_read(self, id: NodeId) -> None:
        """Complete the oldest ``ReadLog``, staying within its byte limit."""
        server = self.servers[id]
        ask = server.reading.popleft()
        if ask.first_index <= server.disk_base:
            return  # Compacted meanwhile.
        found: list[Entry] = []
        size = 0
        for entry in server.disk[ask.first_index - 1 : ask.last_index]:
            size += len(entry.data)
            if found and size > ask.bytes_max:
                break
            found.append(entry)
        if found:
            self.step(id, LogRead(ask.first_index, tuple(found)))

    def crash(self, id: NodeId) -> None:
        """Crash the server, which loses everything that is not on its disk."""
        server = self.servers[id]
        server.raft = None
        server.status = None
        for effect in server.syncing:
            if isinstance(effect, PersistSnapshot):
                self.ended.append((self._received[effect.source], False))
        server.syncing.clear()
        server.applying.clear()
        server.reading.clear()
        server.catching_up.clear()
        self.lost.update(request for request in self.open_requests() if self._request_targets[request] == id)

    def open_requests(self) -> list[RequestId]:
        """Return the requests that have no result yet and were not lost in a crash."""
        return [request for request, answers in self.results.items() if not answers and request not in self.lost]

    def restart(self, id: NodeId, applied: int = 0) -> None:
        """Restart from the disk. The state machine keeps its checkpoint, or up to *applied* entries if that is more."""
        server = self.servers[id]
        del server.machine[max(applied, server.checkpoint) :]
        server.log = list(server.disk)
        server.base = server.disk_base
        server.checkpoint = len(server.machine)
        boot = recovered_state_of(
            server.disk,
            server.hard_state,
            applied=len(server.machine),
            size=self._size,
            base=server.disk_base,
            version=self._version,
        )
        config = RaftConfig(id=id, election_timeout_ns=ELECTION_NS, heartbeat_interval_ns=HEARTBEAT_NS)
        server.raft = Raft(
            attrs.evolve(config, **self._settings), boot, self._timeouts, lambda command: command.startswith(b"less")
        )
        server.status = server.raft.status()
        self.step(id, Timeout())

    def work(self, id: NodeId) -> None:
        """Complete all pending work of the server's disk and state machine."""
        server = self.servers[id]
        while server.busy:
            if server.syncing:
                self.sync(id, len(server.syncing))
            if server.applying:
                self.apply(id)
            if server.reading:
                self.complete_log_read(id)
            if server.catching_up and not (server.syncing or server.applying or server.reading):
                self.step(id, server.catching_up.popleft())

    def settle(self, *ids: NodeId, lose: Callable[[InFlightMessage], bool] = lambda flight: False) -> None:
        """Run the servers *ids* (by default all) until they are idle, delivering their messages in order.

        Messages to or from other servers are dropped, as are those for which *lose* returns true.
        """
        group = ids or tuple(self.servers)
        while True:
            for id in group:
                if self.servers[id].raft is not None:
                    self.work(id)
            if self.transfers:
                self.deliver_snapshot(breaks=self.transfers[0].sender not in group or self.transfers[0].to not in group)
                continue
            if self.ended:
                self.report_transfer_end()
                continue
            if not self.network:
                return
            flight = self.network[0]
            if flight.sender in group and flight.to in group and not lose(flight):
                self.deliver()
            else:
                del self.network[0]

    def elect(
        self, id: NodeId, *voters: NodeId, lose: Callable[[InFlightMessage], bool] = lambda flight: False
    ) -> None:
        """Elect *id* with the votes of *voters* (by default all). Other servers receive no messages."""
        group = (id, *voters) if voters else tuple(self.servers)
        for _ in range(10):
            self.timeout(id)
            self.settle(*group, lose=lose)
            if self.servers[id].role is Role.LEADER:
                return
        raise AssertionError(f"{id} can't win an election among {group}")

    def terms(self, id: NodeId) -> tuple[int, ...]:
        """Return the terms of the server's log."""
        return tuple(entry.term for entry in self.servers[id].log)

    # ------------------------------------------------------------------- checks

    def _execute_effects(self, server: Server, effects: list[Effect]) -> None:
        assert server.raft is not None
        before, server.status = server.status, server.raft.status()
        for effect in effects:
            match effect:
                case Persist():
                    leads = server.status.role is Role.LEADER
                    assert not leads or effect.truncate_from is None, "Figure 3, Leader Append-Only"
                    change_log(server.log, effect)
                    if effect.compact_to is not None:
                        assert server.base < effect.compact_to.index <= server.checkpoint, "R11"
                        assert effect.compact_to.term == server.log[effect.compact_to.index - 1].term
                        server.base = effect.compact_to.index
                    self._check_log_matching(server.log, effect.first_index, effect.entries)
                    server.syncing.append(effect)
                case Send(to, message):
                    check_durable_before_send(server, to, message)
                    self.network.append(InFlightMessage(server.id, to, message))
                case PersistSnapshot(_, snapshot):
                    assert snapshot.index > server.checkpoint, "a restored snapshot must be newer than the checkpoint"
                    server.log = [self.committed[index] for index in range(1, snapshot.index + 1)]
                    server.base = snapshot.index
                    server.syncing.append(effect)
                case DropSnapshot(source, needless):
                    self.ended.append((self._received[source], needless))
                case SendSnapshot(to, term):
                    snapshot = snapshot_of(server.machine, server.checkpoint, size=self._size, version=self._version)
                    assert snapshot.index >= server.base, "the log must continue where the snapshot ends"
                    open = [*self.transfers, *(transfer for transfer, _ in self.ended)]
                    assert (server.id, to, term) not in [(each.sender, each.to, each.term) for each in open], (
                        "only one transfer per follower at a time"
                    )
                    self.transfers.append(SnapshotTransfer(server.id, to, term, snapshot))
                case SnapshotRestored(snapshot):
                    assert server.checkpoint == snapshot.index == len(server.machine)
                case Apply():
                    assert server.hard_state.term == server.raft.status().term, "R7: the term must be durable"
                    server.applying.append(effect)
                case ReadLog(first):
                    assert first > server.base, "compacted entries must not be read"
                    server.reading.append(effect)
                case Removed(index):
                    assert server.id not in [member.id for member in self._configuration_at(index).members]
                    server.removed = True
                case CatchUp():
                    server.catching_up.append(ReadIndex((INTERNAL_REQUEST_ID,)))
                case ReadReady(id) | RequestRejected(id) if id == INTERNAL_REQUEST_ID:
                    server.catching_up.append(CaughtUp(in_time=isinstance(effect, ReadReady)))
                case Committed(id) | ProposalUndecided(id) | RequestRejected(id) | ReadReady(id) | ChangeFinished(id):
                    self._record_result(server, id, effect)
                case RoleChanged():
                    assert (effect.role, effect.term) == (server.status.role, server.status.term)
        if before is not None:
            self._check_status(server, before, server.status)
        if server.removed:
            self.crash(server.id)

    def _check_status(self, server: Server, before: RaftStatus, after: RaftStatus) -> None:
        assert after.term >= before.term, "§5.1: 'current term ... increases monotonically'"
        assert after.commit_index >= before.commit_index, "Figure 2: commitIndex 'increases monotonically'"
        assert (after.first_index, after.last_index) == (server.base + 1, len(server.log))
        assert after.durable_index <= len(server.disk)
        assert server.log[: after.durable_index] == server.disk[: after.durable_index], "durable_index must be on disk"
        if after.role is Role.LEADER:
            assert self._leaders.setdefault(after.term, server.id) == server.id, "Figure 3, Election Safety"
            if before.role is not Role.LEADER:
                for index, entry in self.committed.items():
                    assert server.log[index - 1] == entry, "Figure 3, Leader Completeness"
        for index in range(before.commit_index + 1, after.commit_index + 1):
            entry = server.log[index - 1]
            assert self.committed.setdefault(index, entry) == entry, "only one entry may be committed at an index"
        if after.role is Role.LEADER and after.commit_index > before.commit_index:
            index = after.commit_index
            entry = server.log[index - 1]
            assert entry.term == after.term, "§5.4.2: only entries of the leader's term are counted"
            holders = [other.id for other in self.servers.values() if other.disk[index - 1 : index] == [entry]]
            for part in (
                (MemberRole.VOTER, MemberRole.ENTERING),
                (MemberRole.VOTER, MemberRole.RETIRING, MemberRole.LEAVING),
            ):
                voters = [member.id for member in after.configuration.members if member.part in part]
                assert 2 * len(set(voters) & set(holders)) > len(voters), (
                    "§5.3: a majority must store a committed entry"
                )

    def _configuration_at(self, index: int) -> Configuration:
        """Return the configuration in effect at the committed entry *index*."""
        entries = [self.committed[number] for number in range(1, index + 1)]
        return snapshot_of(entries, index, size=self._size, version=self._version).configuration

    def _check_log_matching(self, log: Sequence[Entry], first: int, entries: Sequence[Entry]) -> None:
        """Log Matching (Figure 3), by induction: index and term determine the entry and the term before it."""
        for index, entry in enumerate(entries, start=first):
            before = log[index - 2].term if index > 1 else 0
            known = self._entries.setdefault((index, entry.term), (entry, before))
            assert known == (entry, before), "Figure 3, Log Matching"

    def _record_result(self, server: Server, id: RequestId, answer: Effect) -> None:
        self.results[id].append(answer)
        assert len(self.results[id]) == 1, f"request {id} must have exactly one result"
        match answer:
            case Committed(_, index):
                assert server.log[index - 1].data == self.commands[id], "the command must be at the reported index"
            case ReadReady(_, index):
                assert index >= self._read_floor[id], "thesis §6.4: a read must see all earlier commits"

    def _new_requests(self, asked: NodeId, count: int) -> list[RequestId]:
        ids = [RequestId(self._last_request + 1 + position) for position in range(count)]
        self._last_request += count
        self.results.update((id, []) for id in ids)
        self._request_targets.update((id, asked) for id in ids)
        return ids


def check_durable_before_send(server: Server, to: NodeId, message: Message) -> None:
    """Check that everything a message depends on is already on the sender's disk (rules R1 to R4)."""
    if isinstance(message, PreVote) or (isinstance(message, PreVoteReply) and message.granted):
        return  # A pre-vote carries a hypothetical term and promises nothing.
    term, voted_for = server.hard_state.term, server.hard_state.voted_for
    assert term >= message.term, "R4: a term must be durable before it is sent"
    if isinstance(message, RequestVoteReply) and message.granted:
        assert (term, voted_for) == (message.term, to) or term > message.term, "R1: the vote is durable"
    if isinstance(message, RequestVote):
        assert (term, voted_for) == (message.term, server.id) or term > message.term, "R2: its own vote is durable"
        status = server.status
        if status is not None and (status.role, status.term) == (Role.CANDIDATE, message.term):
            assert len(server.disk) >= message.last_log_index, "R2: its log is durable"
    if isinstance(message, AppendEntriesReply) and message.success and term == message.term:
        assert len(server.disk) >= message.index, "R3: acknowledged entries must be durable"
        assert server.disk[: message.index] == server.log[: message.index]
