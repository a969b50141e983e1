"""A simulated member: the production replica, over a disk that loses unsynced writes in a crash.

The member drives the replica by the same rules as the real runtime. It starts the replica's effects in list order,
without waiting for them to finish. All pending writes go to disk as one batch with one sync, and the replica receives
``Persisted`` after that sync.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

import attrs
import msgspec

from huton.core.raft.effects import (
    ChangeFinished,
    ConfigurationChanged,
    DropSnapshot,
    MessageRefused,
    Persist,
    PersistSnapshot,
    ReadLog,
    Removed,
    RoleChanged,
    SendSnapshot,
)
from huton.core.raft.events import PeerUnreachable, SnapshotReceived, SnapshotSent, Timeout
from huton.core.raft.messages import AppendEntries, AppendEntriesReply, PreVote, RequestVote, RequestVoteReply
from huton.core.raft.types import DATA_VERSION, Entry, Index, NodeId, RequestId, Role, Term
from huton.core.replica import (
    Answer,
    Checkpoint,
    DisputeChanged,
    Effect,
    Event,
    LocalReadReady,
    PeerReachable,
    Receive,
    Replica,
    Send,
    StatesDiffer,
    Submit,
    SubmitReads,
    WriteSource,
)
from huton.core.replica.clock_record import changed_record, restore_clock
from huton.core.replica.outbox.outbox import Outbox
from huton.core.storage.interface import ClockRecord, SnapshotWriter
from huton.core.storage.memory import MemoryStorage
from huton.core.wire.forwarding import ForwardWrites, PeerMessage
from huton.errors import CorruptRecord, OutcomeUnknown, SessionExpired, StorageFull
from huton.sim.model.clock import SimClock
from huton.sim.model.disk import SimDisk
from huton.sim.model.interfaces import Environment
from huton.sim.model.outbox_rules import CheckedOutbox
from huton.sim.model.replica import make_replica
from huton.sim.model.snapshot_transfer import SimSnapshotTransfer


class SimInbox:
    """Buffers the input that arrives on the sockets of *member* while its process is paused."""

    def __init__(self, world: Environment[SimMember], member: SimMember) -> None:
        self._world: Final = world
        self._member: Final = member
        # One FIFO queue per source. After a pause, the process may read its sockets in any order.
        self._waiting: dict[str, deque[Callable[[], object]]] = {}
        self._wake_count = 0

    @property
    def is_open(self) -> bool:
        """Whether new input is handled immediately rather than queued."""
        return not (self._waiting or self._member.is_blocked) and self._world.now >= self._member.paused_until

    def put(self, action: Callable[[], object], source: str = "") -> None:
        """Call *action* now, or queue it if the process is paused. A crash discards queued actions."""
        if self.is_open:
            action()
            return
        if not self._waiting:
            self._wake_later()
        self._waiting.setdefault(source, deque()).append(action)

    def clear(self) -> None:
        """Discard all queued input after a crash."""
        self._waiting.clear()

    def resume(self) -> None:
        """Reschedule the handling of queued input, in case the process's pause has ended earlier than planned."""
        if self._waiting:
            self._wake_later()

    def _wake_later(self) -> None:
        incarnation = self._member.incarnation
        self._world.call_later(max(0, self._member.paused_until - self._world.now), lambda: self._wake(incarnation))

    def _wake(self, incarnation: int) -> None:
        """Handle one queued input. Each input is a separate step, so that a fault can occur between two inputs."""
        member, world = self._member, self._world
        if member.incarnation != incarnation or member.replica is None or member.is_blocked or not self._waiting:
            return
        if world.now >= member.paused_until:
            self._wake_count += 1
            source = world.rng.choice(list(self._waiting), "wakes", member.name, self._wake_count)
            action = self._waiting[source].popleft()
            if not self._waiting[source]:
                del self._waiting[source]
            action()
        if self._waiting:
            self._wake_later()


STEP_BATCH_MAX_NS: Final = 500_000
"""The maximum time during which a member handles consecutive events as one batch.

If the simulator option ``turns`` enables this batching, about half of all writes start a batch.
"""

END_OF_BATCH: Final = Submit(())


class SimOutbox:
    """The buffer of delayed outgoing messages (``Outbox``) for one process of *member*, with a timer to flush it.

    Nothing is sent after the process ends.
    """

    def __init__(self, member: SimMember, replica: Replica, deliver: Callable[[NodeId, PeerMessage], None]) -> None:
        self._member = member
        self._replica = replica
        is_checked = member.world.options.thorough
        self._outbox: Final[CheckedOutbox | Outbox] = (
            CheckedOutbox(member.name, replica.raft, deliver) if is_checked else Outbox(replica.raft, deliver)
        )
        self._timer_is_set = False
        self._thrifty: Final = member.world.options.thrifty
        self._batches_steps: Final = member.world.options.turns
        self._batch_count = 0
        self._in_batch = False

    def observe(self, event: Event) -> bool:
        """Inspect *event* before the replica handles it, and return whether more events of the same batch will follow.

        Like a real node, a simulated member can handle events that arrive close together as one batch. The caller
        passes the result to ``Replica.step`` as its ``more`` argument.
        """
        world = self._member.world
        if self._thrifty and isinstance(event, Receive):
            self._outbox.observe(world.now, event.sender, event.message)
        if not self._batches_steps or event is END_OF_BATCH:
            return False
        if not self._in_batch and (isinstance(event, Submit) or _forwards_writes(event)):
            self._batch_count += 1
            length = world.rng.between(
                -STEP_BATCH_MAX_NS,
                STEP_BATCH_MAX_NS,
                "turn",
                self._member.name,
                self._member.incarnation,
                self._batch_count,
            )
            if length > 0:
                self._in_batch = True
                world.call_later(length, lambda: self._member.when_awake(self._end_batch))
        return self._in_batch

    def _end_batch(self) -> None:
        if self._member.replica is self._replica:
            self._in_batch = False
            self._member.receive(END_OF_BATCH)

    def send(self, to: NodeId, message: PeerMessage) -> None:
        self._outbox.send(self._member.world.now, to, message)
        self._set_timer()

    def _set_timer(self) -> None:
        due = None if self._timer_is_set else self._outbox.deadline()
        if due is not None:
            self._timer_is_set = True
            world = self._member.world
            world.call_later(max(0, due - world.now), lambda: self._member.when_awake(self._release))

    def _release(self) -> None:
        if self._member.replica is self._replica:
            self._timer_is_set = False
            self._outbox.flush_due(self._member.world.now)
            self._set_timer()


def _forwards_writes(event: Event) -> bool:
    return isinstance(event, Receive) and isinstance(event.message, ForwardWrites)


CLIENT_SOURCE: Final = "clients"

RequestOutcome = Answer | LocalReadReady | ChangeFinished | None
"""The outcome of a client's request, or None if the member crashed before it replied."""

OutcomeCallback = Callable[[RequestOutcome], None]


class SimMember:
    """A simulated member: its name, its disk and, while it is running, its process.

    Attributes:
        number: the member's number, starting at 1.
        storage: the stored data, which survives restarts.
        disk: the latency and fault model on top of ``storage``.
        clock: the member's local clock.
        replica: the running process, or None while the member is down.
        incarnation: the number of processes started so far.
        lost_reason: why the member is permanently lost, or "" if it is not.
        removal: the last notice that the member was removed, or None.
        paused_until: the virtual time until which the process is paused.
        on_confirmed: while the disk is an unconfirmed copy, the function to call when that ends; otherwise None.
        down_until: the virtual time before which no process can start.
        is_blocked: whether the process is waiting for the sync of a commit in one step.
        build_version: the newest data format version that the member can read.
        expect: the autopilot setting of the member's next process.
    """

    def __init__(
        self, world: Environment[SimMember], number: int, name: str, storage: MemoryStorage, clock: SimClock
    ) -> None:
        self.world: Final = world
        self.number: Final = number
        self.name: Final = name
        self.storage: Final = storage
        self.clock: Final = clock
        self.disk: Final[SimDisk[SimMember]] = SimDisk(world, self, storage)
        self.replica: Replica | None = None
        self.incarnation: int = 0
        self.lost_reason = ""
        self.removal: Removed | None = None
        self.paused_until = 0
        self.on_confirmed: Callable[[], None] | None = None
        self.down_until = 0
        self.is_blocked = False
        self._sole_attempts = 0
        self.build_version = world.options.build_version
        self.expect: int = world.options.expect
        self._outbox: SimOutbox
        self._inbox = SimInbox(world, self)
        self._last_id = 0
        self._pending_requests: dict[RequestId, OutcomeCallback] = {}
        self._transfer_count = 0
        # The snapshot transfer in progress to each peer.
        self._transfers_by_peer: dict[str, SimSnapshotTransfer[SimMember]] = {}
        # The next wakeup, in virtual time and on the member's own clock.
        self._timer_at: int | None = None
        self._timer_deadline = 0
        self._was_leader = False
        self._clock_record: ClockRecord | None = None
        self._boot_id: Final = b"" if world.options.clocks.reboots else b"boot"
        self._counts_downtime: Final = world.options.clocks.downtime
        # Used only for membership tests and never iterated, so set order cannot affect the run.
        self.connected_peers: set[str] = set()

    # ------------------------------------------------------------------ process lifecycle

    def start(self) -> None:
        """Start a process from the disk's contents. If the disk is corrupt, the member is permanently lost."""
        world = self.world
        if not self._repair():
            world.call_later(world.options.heartbeat_ns, lambda: world.restart(self))
            return
        try:
            recovered = attrs.evolve(self.storage.recover(), is_copy=self.on_confirmed is not None)
        except CorruptRecord as error:
            world.lose_member(self, str(error))
            return
        self.disk.verify_log()
        self.incarnation += 1
        # Request ids restart in each process, although replies to the previous process may still be in flight.
        self._last_id = 0
        self.replica = make_replica(world, self, recovered, self.disk.free_quota)
        self.replica.comparison.resume_dispute(self.storage.dispute)
        self._clock_record = None
        if self.storage.clock:
            record, now = msgspec.msgpack.decode(self.storage.clock, type=ClockRecord), self.now()
            restore_clock(self.replica.raft, record, now + self.clock.wall_offset, now, self._boot_id)
        self._outbox = SimOutbox(self, self.replica, self._deliver)
        world.checks.on_start(self, recovered)
        self._set_timer()

    def crash(self, *, surviving_fraction: float = 0.0) -> None:
        """Crash the process. Only the oldest *surviving_fraction* of its unsynced writes survives."""
        if self.replica is None:
            return
        self.replica = None
        self._was_leader = False
        self.disk.crash(surviving_fraction)
        self._transfers_by_peer.clear()
        self._inbox.clear()
        self.connected_peers.clear()
        self.paused_until, self.is_blocked = 0, False
        self._timer_at = None
        self.drop_clients()
        self.world.checks.on_crash(self)
        self.world.record_event("crashed", self)
        self.world.links.on_crash(self)

    def quarantine(self) -> None:
        """Stop the process, and start it again once another member has provided a snapshot."""
        assert self.replica is not None
        self.storage.quarantine(self.replica.raft.applied)
        self.crash(surviving_fraction=1.0)
        self.world.call_later(self.world.options.heartbeat_ns, lambda: self.world.restart(self))

    def _repair(self) -> bool:
        """Replace the state if it is quarantined. Return False if no member offers a snapshot now."""
        index = self.storage.quarantined_at
        if index is None:
            return True
        for name, peer in self.world.members.items():
            is_connected = self.world.network.is_connected(self.name, name)
            if peer.replica and is_connected and peer.replica.offer_repair(index, self.world.ids[self.name]):
                reader = peer.storage.read_snapshot()
                writer = self.storage.write_snapshot(reader.snapshot, reader.size, reader.digest)
                writer.write(reader.read(0, reader.size))
                writer.finish()
                self.storage.repair(writer)
                return True
        return False

    def upgrade(self) -> bool:
        """Stop the process and upgrade the member to the newest version. Return False if it is already up to date."""
        if self.build_version >= DATA_VERSION:
            return False
        self.crash(surviving_fraction=1.0)
        self.build_version = DATA_VERSION
        return True

    def is_compatible_with(self, other: SimMember) -> bool:
        """Return whether the two members can read each other's data format, as a handshake would check."""
        known = min(self.build_version, other.build_version)
        for replica in (self.replica, other.replica):
            if replica is not None and replica.raft.state.configuration.version > known:
                return False
        return True

    def drop_clients(self) -> None:
        """Fail all pending client requests on this member with an unknown outcome."""
        pending, self._pending_requests = self._pending_requests, {}
        if self.replica is not None:
            self._pending_requests = dict.fromkeys(pending, _ignore_outcome)
        for on_done in pending.values():
            on_done(None)

    def clear_faults(self) -> None:
        """End all process, clock and disk faults. A crashed process is not restarted."""
        self.disk.clear_faults()
        self.clock.set_rate(self.world.now)
        self.paused_until = self.world.now
        self._inbox.resume()
        self.reset_timer()

    # ------------------------------------------------------------------ client interface

    def submit(self, command: WriteSource, on_done: OutcomeCallback) -> None:
        """Submit *command*, and call *on_done* once with the outcome."""
        self.receive(Submit(((self.new_request(on_done), command),)), CLIENT_SOURCE)

    def submit_batch(self, writes: Sequence[tuple[WriteSource, OutcomeCallback]]) -> None:
        """Submit all *writes* in one step, so that they can share a log entry."""
        self.receive(
            Submit(tuple([(self.new_request(on_done), command) for command, on_done in writes])), CLIENT_SOURCE
        )

    def read(self, on_done: OutcomeCallback) -> None:
        """Request a linearizable read, and call *on_done* once with the outcome."""
        self.receive(SubmitReads((self.new_request(on_done),)), CLIENT_SOURCE)

    def trace_request(self, client: str) -> None:
        """Attribute the next request to *client* in the trace."""
        if self.world.trace is not None:
            self.world.trace.with_attempt(self.name, RequestId(self._last_id + 1), client)

    def new_request(self, on_done: OutcomeCallback) -> RequestId:
        """Allocate a request id, and register *on_done* to be called once with the outcome."""
        self._last_id += 1
        id = RequestId(self._last_id)
        self._pending_requests[id] = on_done
        return id

    # ------------------------------------------------------------------ links and transfers

    def add_link(self, peer: str) -> None:
        """Add a link to *peer*, and notify the replica."""
        if self.replica is not None and peer not in self.connected_peers:
            self.connected_peers.add(peer)
            self.receive(PeerReachable(self.world.ids[peer]))

    def drop_link(self, peer: str) -> bool:
        """Remove the link to *peer*, and notify the replica. Messages to *peer* are dropped until it reconnects.

        Returns whether the link existed.
        """
        if self.replica is None or peer not in self.connected_peers:
            return False
        self.connected_peers.discard(peer)
        self.world.record_event("link_lost", self)
        self.receive(PeerUnreachable(self.world.ids[peer]))
        return True

    @property
    def restoring(self) -> bool:
        """Whether a snapshot has arrived but has not been restored yet."""
        return self.disk.queue.restoring

    def receive_snapshot(
        self, sender: str, term: Term, received: SnapshotWriter, on_done: Callable[[bool], None]
    ) -> None:
        """Receive a snapshot from *sender*, the leader of *term*.

        *on_done* is called with a flag that indicates whether the snapshot was accepted.
        """
        self.world.record_event("snapshot_arrived", self, sender)
        source = self.disk.queue.add_snapshot(received, on_done)
        self.receive(SnapshotReceived(self.world.ids[sender], term, received.snapshot, source))

    def _send_snapshot(self, effect: SendSnapshot) -> None:
        peer = self.world.names[effect.to]
        self.world.checks.on_snapshot_send(self, self.world.members[peer], effect.term)
        previous = self._transfers_by_peer.get(peer)
        if previous is not None:
            self.world.checks.on_snapshot_overlap(self, peer, effect.term, previous.term)
            previous.cancel()
        self._transfer_count += 1
        self._transfers_by_peer[peer] = SimSnapshotTransfer(
            self.world, self, self.world.members[peer], effect.term, self._transfer_count
        )
        if self.replica is not None and self.replica.comparison.is_disputed:
            self.cut_transfers(peer)

    def transfer_term(self, peer: str) -> Term | None:
        """Return the term in which the current snapshot transfer to *peer* started, or None if there is no transfer."""
        transfer = self._transfers_by_peer.get(peer)
        return None if transfer is None else transfer.term

    def on_snapshot_sent(self, transfer: SimSnapshotTransfer[SimMember], peer: str, *, accepted: bool) -> None:
        """Tell the replica that a snapshot transfer to *peer* has ended, and whether *peer* accepted the snapshot."""
        if self._transfers_by_peer.get(peer) is transfer:
            del self._transfers_by_peer[peer]
        if self.replica is not None:
            self.receive(SnapshotSent(self.world.ids[peer], transfer.term, accepted))

    def cut_transfers(self, peer: str | None = None) -> bool:
        """Abort the snapshot transfer to *peer*, or all transfers if *peer* is None. Return whether there were any."""
        cut = [transfer for name, transfer in self._transfers_by_peer.items() if peer in (None, name)]
        for transfer in cut:
            transfer.abort()
        return bool(cut)

    # ------------------------------------------------------------------ stepping

    def now(self) -> int:
        """Return the reading of this member's clock."""
        return self.clock.read(self.world.now)

    def receive(self, event: Event, source: str = "") -> None:
        """Handle *event* now, or queue it behind other input from *source* if the process is paused."""
        if self._inbox.is_open and not self.disk.failed:
            self.step(event)
        elif not self.disk.failed:
            self._inbox.put(partial(self.step, event), source)

    def when_awake(self, action: Callable[[], object], source: str = "") -> None:
        """Call *action* now, or queue it if the process is paused. A crash discards queued actions."""
        self._inbox.put(action, source)

    def step(self, event: Event) -> None:
        """Pass *event* to the replica, and execute the resulting effects."""
        replica = self.replica
        if replica is None:
            return
        now = self.clock.read(self.world.now)
        if not (type(event) is Submit and self.world.options.sole_commits and self._start_alone(replica, now, event)):
            self._step_replica(replica, now, event)

    def _step_replica(self, replica: Replica, now: int, event: Event) -> None:
        world = self.world
        more = self._outbox.observe(event)
        try:
            effects = replica.step(now, event, more=more)
        except Exception:
            world.record_step_error(self, replica.raft.state, event)
            raise
        if self._counts_downtime:
            self._save_clock(replica, now)
        self.storage.save_commit_mark(replica.raft.commit_mark)
        if self.on_confirmed is not None and not replica.raft.is_unconfirmed:
            self.on_confirmed()
            self.on_confirmed = None
        world.record_step(self, replica.raft.state, event, effects)
        for effect in effects:
            if type(effect) is Send:
                self._send(effect)
            else:
                _EFFECT_HANDLERS[type(effect)](self, effect)
        replica.watchers.dispatch(now)
        self._set_timer()

    def _start_alone(self, replica: Replica, now: int, event: Submit) -> bool:
        """Start to commit the writes in one step, if chance and the replica allow it; return whether they did."""
        world = self.world
        self._sole_attempts += 1
        is_tried = event.requests and world.rng.chance(
            world.options.sole_commits, "sole", self.name, self._sole_attempts
        )
        entry = replica.sole_member.prepare(now, [source for _, source in event.requests]) if is_tried else None
        if entry is None:
            return False
        index = Index(replica.raft.applied + 1)
        write = Persist(seq=0, hard_state=None, truncate_from=None, first_index=index, entries=(entry,))
        self.is_blocked = self.disk.start_append(write, partial(self._commit_alone, replica, now, event, entry))
        if self.is_blocked:
            world.record_step(self, replica.raft.state, END_OF_BATCH, [write])
        return self.is_blocked

    def _commit_alone(self, replica: Replica, now: int, event: Submit, entry: Entry) -> None:
        world = self.world
        self.is_blocked = False
        self._inbox.resume()
        results = replica.sole_member.commit(now, entry)
        if results is None:
            self._step_replica(replica, now, event)
            return
        checkpoint = replica.due_checkpoint()
        effects: list[Effect] = [] if checkpoint is None else [checkpoint]
        effects += [Answer(id, result) for (id, _), result in zip(event.requests, results, strict=True)]
        world.record_step(self, replica.raft.state, event, effects)
        for effect in effects:
            _EFFECT_HANDLERS[type(effect)](self, effect)
        replica.watchers.dispatch(now)
        if replica.is_maintenance_near() or replica.watchers.deadline() is not None:
            self._set_timer()

    def _save_clock(self, replica: Replica, now: int) -> None:
        record = changed_record(replica.raft, self._clock_record, now, now + self.clock.wall_offset, self._boot_id)
        if record is not None:
            self._clock_record = record
            self.storage.save_clock(msgspec.msgpack.encode(record))

    def _set_timer(self) -> None:
        """Set a timer for the replica's next deadline. A timer that fires before the deadline is simply set again."""
        if self.replica is None:
            return  # A storage fault ended the process during the step.
        deadline = self.replica.deadline()
        if deadline is None or (self._timer_at is not None and deadline >= self._timer_deadline):
            return
        now = self.world.now
        due = max(self.clock.time_of(deadline), now)
        if self._timer_at is None or due < self._timer_at:
            self._timer_at, self._timer_deadline = due, deadline
            self.world.call_later(due - now, partial(self._on_timer, self.incarnation, due))

    def reset_timer(self) -> None:
        """Recompute when the timer fires, after the member's clock has jumped or changed speed."""
        self._timer_at = None
        self._set_timer()

    def _on_timer(self, incarnation: int, due: int) -> None:
        if self.incarnation != incarnation or self._timer_at != due or self.replica is None:
            return
        self._timer_at = None
        deadline = self.replica.deadline()
        if deadline is not None and deadline <= self.now():
            self.receive(Timeout())
        else:
            self._set_timer()

    # ------------------------------------------------------------------ effects

    def _send(self, effect: Send[PeerMessage]) -> None:
        message, world = effect.message, self.world
        peer = world.names[effect.to]
        if type(message) is AppendEntries:
            if message.entries:
                world.record_event("append_sent", self)
        elif type(message) is AppendEntriesReply:
            world.record_event("append_acked" if message.success else "append_rejected", self, peer)
        elif type(message) is PreVote:
            world.record_event("pre_campaigned", self, peer)
        elif type(message) is RequestVote:
            world.record_event("campaigned", self)
        elif type(message) is ForwardWrites:
            world.record_event("forwarded", self)
        elif type(message) is RequestVoteReply and message.granted:
            world.record_event("vote_granted", self, peer)
        self._outbox.send(effect.to, message)

    def _deliver(self, to: NodeId, message: PeerMessage) -> None:
        world, peer = self.world, self.world.names[to]
        if peer in self.connected_peers and (
            self.build_version == DATA_VERSION == world.members[peer].build_version
            or self.is_compatible_with(world.members[peer])
        ):
            world.network.send(self.name, peer, message)

    def _on_result(self, effect: Answer) -> None:
        event = "write_answered" if isinstance(effect.result, bytes) else EVENT_BY_ERROR.get(type(effect.result))
        if event is not None:
            self.world.record_event(event, self)
        self._pending_requests.pop(effect.id)(effect)

    def _on_read_ready(self, effect: LocalReadReady) -> None:
        self.world.record_event("read_served", self)
        self._pending_requests.pop(effect.id)(effect)

    def _on_change_ended(self, effect: ChangeFinished) -> None:
        self._pending_requests.pop(effect.id)(effect)

    def _on_configuration_changed(self, effect: ConfigurationChanged) -> None:
        self.world.links.configure(self, effect.configuration)

    def _on_removed(self, effect: Removed) -> None:
        """Exit the process of a member that was removed from the cluster.

        The process is restarted later, because the member may be added again.
        """
        self.removal = effect
        self.world.record_event("removed", self)
        self.world.checks.on_removed(self, effect.index)
        self.world.on_process_exit(self)

    def _on_states_differ(self, effect: StatesDiffer) -> None:
        replica = self.replica
        if effect.is_outvoted:  # The step's remaining effects come first.
            self.world.call_later(0, lambda: self.quarantine() if self.replica is replica else None)

    def _on_dispute_changed(self, effect: DisputeChanged) -> None:
        self.storage.save_dispute(effect.rivals)
        if effect.rivals:
            self.cut_transfers()
            self.world.record_event("disputed", self)

    def _on_role_changed(self, effect: RoleChanged) -> None:
        is_leader = effect.role is Role.LEADER
        if is_leader != self._was_leader:
            self.world.record_event("became_leader" if is_leader else "stepped_down", self)
        self._was_leader = is_leader


_EFFECT_HANDLERS: Final[Mapping[type, Callable[[SimMember, Any], None]]] = {
    Persist: lambda member, effect: member.disk.persist(effect),
    PersistSnapshot: lambda member, effect: member.disk.persist(effect),
    DropSnapshot: lambda member, effect: member.disk.queue.drop_snapshot(effect),
    SendSnapshot: SimMember._send_snapshot,
    ReadLog: lambda member, effect: member.disk.read(effect),
    Checkpoint: lambda member, effect: member.disk.checkpoint(effect),
    Answer: SimMember._on_result,
    LocalReadReady: SimMember._on_read_ready,
    RoleChanged: SimMember._on_role_changed,
    ChangeFinished: SimMember._on_change_ended,
    StatesDiffer: SimMember._on_states_differ,
    DisputeChanged: SimMember._on_dispute_changed,
    Removed: SimMember._on_removed,
    ConfigurationChanged: SimMember._on_configuration_changed,
    MessageRefused: lambda member, effect: member.world.record_event("message_refused", member),
}

EVENT_BY_ERROR: Final = {
    StorageFull: "storage_full",
    SessionExpired: "session_expired",
    OutcomeUnknown: "outcome_unknown",
}


def _ignore_outcome(outcome: RequestOutcome) -> None:
    """Ignore the outcome of a request whose client has given up."""
