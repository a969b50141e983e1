"""The pending writes of this node's callers: queueing, retries and results.

Any member accepts any write. The write waits until a leader is known and has capacity, and is retried with the next
leader until it times out. Its session ensures that it is applied only once. Each write gets exactly one result, at the
latest at its deadline. The exception is a ``RetriedCommand``: its deadline is extended while its outcome is unknown.

``WriteQueue`` limits how much is in flight to the leader.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from typing import Final

import attr

from huton.core.raft.types import NodeId, RequestId, Term
from huton.core.replica.driver_interface import (
    Answer,
    ClientWrite,
    ReplicaConfig,
    WriteSource,
)
from huton.core.replica.requests.write_results import (
    disk_full_error,
    overtaken_error,
    result_from_outcome,
    session_expired_error,
    timeout_error,
)
from huton.core.replica.sessions.client import ClientSession, decode_session_id
from huton.core.replica.sessions.encoding import (
    REGISTER_SESSION,
    SessionCommands,
    decode_commands,
    encode_batch,
    encode_command,
    unpack_outcomes,
)
from huton.core.replica.sessions.table import Session
from huton.core.replica.write_types import CommandSource, RetriedCommand
from huton.core.wire.forwarding import OutcomeStatus, WriteOutcome
from huton.errors import (
    InvalidRequest,
    RequestError,
    StorageFull,
)

_DONE: Final = OutcomeStatus.DONE
"""An alias for ``OutcomeStatus.DONE``, which saves an enum lookup on every write."""

# The queue of writes that wait for a leader, and the accounting of writes in flight.
#
# A queued write stays as its caller submitted it: it is neither copied nor encoded.

Leadership = tuple[NodeId, Term]
"""A (leader, term) pair that identifies where a request was sent."""

COMMAND_OVERHEAD_BYTES: Final = 16
"""An upper bound on the bytes that batch encoding adds to a command."""


class PendingWrite:
    """A write that has no result yet.

    Attributes:
        command: the command, or a function that encodes it.
        data: the encoded command, set just before it is sent.
        session: together with ``sequence``, identifies the write in the log; None until the first attempt.
        first_sent_at: the time of the first attempt.
        sent_to: the leader of the current attempt; None while the write is queued.
        attempt_id: the id of the latest attempt.
        attempts: the ids of all attempts that may have been appended to a log, as far as this node knows.
        sent_separately: whether commands that free disk space were batched apart from others in the latest attempt.
    """

    # Handwritten: the ``__init__`` that attrs generates is several times slower under mypyc.
    def __init__(
        self, command: CommandSource, deadline: int, session: ClientSession | None = None, sequence: int = 0
    ) -> None:
        self.command = command
        self._retried = command if isinstance(command, RetriedCommand) else None
        self.data = b""
        self.deadline = deadline
        self.session = session
        self.sequence = sequence
        self.first_sent_at = 0
        self.sent_to: Leadership | None = None
        self.attempt_id = RequestId(0)
        self.attempts: dict[RequestId, None] = {}
        self.sent_separately = False

    @property
    def keeps_retrying(self) -> bool:
        """Whether the write is retried past its deadline.

        That is the case if an attempt may already be in a log, and the caller wants to wait until the outcome is known.
        """
        return self._retried is not None and not self._retried.abandoned and bool(self.attempts)

    def encode(self) -> bytes:
        """Encode the command, store it in ``data`` and return it.

        Raises:
            InvalidRequest: the command is too large or cannot be encoded.
        """
        command = self.command
        if not isinstance(command, bytes):
            try:
                command = self.command = command()
            except InvalidRequest:
                raise
            except Exception as error:
                # This runs in the node's loop, where any other exception would stop the node.
                raise InvalidRequest(f"the command cannot be encoded: {error}") from error
        self.data = command
        return command


class Attempt:
    """Writes that were sent to a leader as one entry.

    Attributes:
        ids: the writes, in their order in the entry.
        pending: how many of them are still waiting for this attempt's outcome.
        is_batch: whether the entry is a batch, whose outcomes arrive packed in one reply.
    """

    def __init__(self, ids: list[RequestId], pending: int, is_batch: bool) -> None:
        self.ids = ids
        self.pending = pending
        self.is_batch = is_batch


class WriteQueue:
    """The writes that wait to be sent. They leave in order of their ids, even after being requeued.

    Invariants:
        a write is queued exactly if its ``sent_to`` is None; ``inflight`` and ``inflight_bytes`` count all others.

    Args:
        config: the limits on writes in flight.
        writes: all pending writes.

    Attributes:
        queued: the ids of the queued writes, and of some that have finished since.
        inflight, inflight_bytes: the number of writes sent to a leader, and the bytes of their commands.
        committed_bytes: the bytes that wait in the log for a long entry. They do not count as in flight.
        admit: called with each command before its first attempt, and with the bytes of the commands ahead of it. It
            raises ``StorageFull`` to reject the write.
    """

    def __init__(self, config: ReplicaConfig, writes: Mapping[RequestId, PendingWrite]) -> None:
        self._config = config
        self._bytes_max = max(config.requests_bytes_max, 1)
        self._writes = writes
        self.queued: deque[RequestId] = deque()
        self._is_sorted = True
        self.inflight = 0
        self.inflight_bytes = self.committed_bytes = 0
        self.admit: Callable[[bytes, int], None] | None = None

    def sort_and_prune(self) -> None:
        """Sort the queue by id, and drop finished writes from its head."""
        if not self._is_sorted:
            self.queued = deque(sorted(self.queued))
            self._is_sorted = True
        queued, writes = self.queued, self._writes
        while queued and queued[0] not in writes:
            queued.popleft()

    def pop_batch(
        self,
        capacity: int,
        reject: Callable[[RequestId, RequestError], None],
        group_key: Callable[[bytes], bool] | None = None,
    ) -> list[tuple[RequestId, PendingWrite]]:
        """Dequeue the next writes that may be sent: as many as fit in one message, or one write that is larger.

        Args:
            capacity: the byte limit; the last write may exceed it.
            reject: called for each write that is too large, cannot be encoded or is not admitted.
            group_key: computes a key from an encoded command. The batch ends before the first command whose key
                differs. If None, any commands can share a batch.
        """
        # Hot path: look up attributes once.
        config = self._config
        bytes_max, left = config.raft.append_bytes_max, config.requests_max - self.inflight
        batch: list[tuple[RequestId, PendingWrite]] = []
        size = 0
        capacity = min(capacity, self._bytes_max - max(self.inflight_bytes - self.committed_bytes, 0))
        queued, writes = self.queued, self._writes
        while queued and size < capacity and len(batch) < left:
            id = queued[0]
            write = writes.get(id)
            if write is not None:
                try:
                    added = len(write.encode()) + COMMAND_OVERHEAD_BYTES
                    if self.admit is not None and not write.attempt_id:
                        self.admit(write.data, self.inflight_bytes + size)
                except (InvalidRequest, StorageFull) as error:
                    reject(id, error)
                else:
                    if size + added > bytes_max and batch:
                        break
                    if group_key is not None and batch and group_key(write.data) != group_key(batch[0][1].data):
                        break
                    size += added
                    batch.append((id, write))
            queued.popleft()
        return batch

    def mark_sent(self, write: PendingWrite, leader: Leadership) -> None:
        """Mark a dequeued write as in flight to *leader*."""
        write.sent_to = leader
        self.inflight += 1
        self.inflight_bytes += len(write.data)

    def mark_unsent(self, write: PendingWrite) -> None:
        """Mark a write as no longer in flight."""
        write.sent_to = None
        self.inflight -= 1
        self.inflight_bytes -= len(write.data)

    def requeue(self, id: RequestId, write: PendingWrite) -> None:
        """Put a write that is in flight back in the queue, to be sent again."""
        if write.sent_to is not None:
            self.mark_unsent(write)
            self.queued.append(id)
            self._is_sorted = False


# The session that this node uses for its callers' writes, and its registration.


@attr.frozen
class SessionRegistration:
    """A request from this node to register a session."""

    attempt_id: RequestId
    sent_to: Leadership
    at: int


class NodeSession:
    """The node's current session, and the registration of the next one.

    Attributes:
        current: the session; None before the first registration and after expiry.
        pending_registration: the registration that awaits a reply, or None.
    """

    def __init__(self, config: ReplicaConfig) -> None:
        self._config = config
        self.current: ClientSession | None = None
        self.pending_registration: SessionRegistration | None = None
        # All registrations whose replies would still be accepted.
        self._registrations: dict[RequestId, SessionRegistration] = {}

    def deadline(self) -> int | None:
        """Return when to call ``expire`` next, or None if there is no need."""
        return (
            None
            if self.pending_registration is None
            else self.pending_registration.at + self._config.raft.election_timeout_ns
        )

    def get_usable(self, now: int) -> ClientSession | None:
        """Return the current session, or None if there is none or it may have expired."""
        session = self.current
        return None if session is None or session.may_have_expired(now, self._config.session_idle_ns) else session

    def register(self, now: int, leader: Leadership, new_attempt_id: Callable[[], RequestId]) -> RequestId | None:
        """Start registering a session with *leader*, and return the attempt id.

        Return None if such a registration is already pending.
        """
        if self.pending_registration is not None and self.pending_registration.sent_to == leader:
            return None
        registration = self.pending_registration = SessionRegistration(new_attempt_id(), leader, now)
        oldest = now - self._config.request_timeout_ns
        self._registrations = {attempt_id: each for attempt_id, each in self._registrations.items() if each.at > oldest}
        self._registrations[registration.attempt_id] = registration
        return registration.attempt_id

    def pop_registration(self, attempt_id: RequestId) -> SessionRegistration | None:
        """Remove and return the registration for *attempt_id*, or None if that attempt is not a registration."""
        return self._registrations.pop(attempt_id, None)

    def finish_registration(self, registration: SessionRegistration, outcome: WriteOutcome) -> bool:
        """Process the *outcome* of a session *registration*.

        Return True if this node was still waiting for that registration, and the registration has failed.
        """
        if outcome.status is OutcomeStatus.DONE:
            # Accept a late reply too: in a slow cluster, no reply might ever arrive before the retry.
            self.current = ClientSession(decode_session_id(outcome.data), registration.at)
            self.pending_registration = None
            self._registrations.clear()
            return False
        if registration is not self.pending_registration:
            return False
        self.pending_registration = None
        return True

    def expire(self, now: int) -> None:
        """Give up on a registration that may have been lost, so that it is sent again."""
        if (
            self.pending_registration is not None
            and now - self.pending_registration.at >= self._config.raft.election_timeout_ns
        ):
            self.pending_registration = None


UNLIMITED_BYTES: Final = 1 << 62
"""A capacity in bytes that is so large that it means "unlimited"."""

_IGNORED_OUTCOME: Final = WriteOutcome(OutcomeStatus.UNKNOWN)


class PendingWrites:
    """The pending writes, keyed by id.

    Every attempt, for one write or a batch, has its own id. Leaders only accept attempt ids in ascending order, so a
    duplicated or late message does not become an extra attempt.

    Invariants:
        ids ascend, and so do deadlines, except for the extended deadlines of ``RetriedCommand`` writes;
        writes are sent in ascending order of their ids, so a caller's successful writes take effect in the order in
        which it submitted them.

    Attributes:
        queue: the writes that wait for a leader, and the amount in flight.
        session: the node's session for these writes.
        finished_out_of_order: the session and sequence number of a write that finished before an earlier write of
            the same session, or None.
        results: the results of finished writes, for the driver.
    """

    def __init__(self, config: ReplicaConfig, frees_space: Callable[[bytes], bool]) -> None:
        self._config = config
        self._frees_space = frees_space
        self._writes: dict[RequestId, PendingWrite] = {}
        # The ids ordered by deadline, including some finished ones. A dict is slow to find its first key after many
        # deletions from the front.
        self._by_deadline: deque[RequestId] = deque()
        self.queue: Final = WriteQueue(config, self._writes)
        self._attempts: dict[RequestId, Attempt] = {}
        self._last_attempt_id = RequestId(0)
        self.session: Final = NodeSession(config)
        self._rejected_by: Leadership | None = None
        # The leader that has reported a full disk, and only accepts entries in which every command frees space.
        self._disk_full_leader: Leadership | None = None
        # When a write was last sent, and whether the leader has since replied that it is overloaded.
        self._sent_at = 0
        self._paused = False
        self.finished_out_of_order: tuple[ClientSession, int] | None = None
        self.results: list[Answer] = []

    def __len__(self) -> int:
        return len(self._writes)

    def deadline(self) -> int | None:
        """Return when to call ``expire`` next, or None if there is no need."""
        oldest = self._find_oldest()
        deadline = None if oldest is None else self._writes[oldest].deadline
        registration = self.session.deadline()
        if registration is not None:
            deadline = _earlier(deadline, registration)
        if self._paused:
            deadline = _earlier(deadline, self._sent_at + self._config.raft.heartbeat_interval_ns)
        return deadline

    def add(self, now: int, requests: tuple[tuple[RequestId, WriteSource], ...]) -> None:
        """Register and queue new writes."""
        deadline = now + self._config.request_timeout_ns
        for id, command in requests:
            if isinstance(command, ClientWrite):
                command.session.pending[command.sequence] = None
                self._writes[id] = PendingWrite(command.command, deadline, command.session, command.sequence)
            else:
                self._writes[id] = PendingWrite(command, deadline)
            self._by_deadline.append(id)
            self.queue.queued.append(id)

    # ----------------------------------------------------------------- sending

    def pop_proposals(
        self, now: int, leader: Leadership, *, batched: bool = False, capacity: int = UNLIMITED_BYTES
    ) -> tuple[tuple[RequestId, bytes], ...]:
        """Return the proposals for *leader*, by ascending attempt id: queued writes, or a session registration.

        Args:
            now: the current time.
            leader: the recipient.
            batched: whether all members support batches.
            capacity: the bytes that the leader can accept; the last proposal may exceed it.
        """
        if capacity <= 0 or self._paused or (self._rejected_by is not None and self._is_rejected_by(now, leader)):
            return ()
        self.queue.sort_and_prune()
        if not self.queue.queued:
            return ()
        session = self.session.get_usable(now)
        if session is None:
            attempt_id = self.session.register(now, leader, self._new_attempt_id)
            return () if attempt_id is None else ((attempt_id, REGISTER_SESSION),)
        proposals: list[tuple[RequestId, bytes]] = []
        group_key = self._frees_space if leader == self._disk_full_leader else None
        queue = self.queue
        while (
            capacity > 0
            and queue.queued
            and (batch := queue.pop_batch(capacity if batched else 1, self._complete, group_key))
        ):
            proposal = self._start_attempt(now, batch, leader, session, batched=batched)
            proposals.append(proposal)
            capacity -= len(proposal[1])
        return tuple(proposals)

    def idle_session(self, now: int) -> ClientSession | None:
        """Return this node's session if new writes would be sent at once, in one entry. Otherwise return None."""
        return None if self._writes or self._disk_full_leader is not None else self.session.get_usable(now)

    def adopt(self, now: int, leader: Leadership, data: bytes) -> RequestId:
        """Record that the entry *data*, which the module ``sole_member`` has committed, holds all pending writes.

        Return the id of this attempt.
        """
        session, batch = self.session.current, list(self._writes.items())
        assert session is not None, "the entry was made with this session"
        commands = [command for _, _, group in decode_commands(data) or [] for _, command in group]
        for (_, write), command in zip(batch, commands, strict=True):
            write.command = write.data = command
        self.queue.queued.clear()
        return self._start_attempt(now, batch, leader, session, batched=True)[0]

    def _is_rejected_by(self, now: int, leader: Leadership) -> bool:
        """Return whether the node *leader* has recently rejected a write, replying that it is not the leader.

        The rejection only counts for one election timeout, because it may be the result of memory corruption. If the
        node still acts as the leader after that time, writes are sent to it again.
        """
        return leader == self._rejected_by and now - self._sent_at < self._config.raft.election_timeout_ns

    def _new_attempt_id(self) -> RequestId:
        self._last_attempt_id = RequestId(self._last_attempt_id + 1)
        return self._last_attempt_id

    def _start_attempt(
        self,
        now: int,
        batch: list[tuple[RequestId, PendingWrite]],
        leader: Leadership,
        session: ClientSession,
        *,
        batched: bool,
    ) -> tuple[RequestId, bytes]:
        """Start one attempt to send the writes in *batch* to *leader*; return the attempt id and the payload."""
        attempt_id = self._new_attempt_id()
        groups: list[SessionCommands] = []
        ids: list[RequestId] = []
        commands: list[tuple[int, bytes]] = []
        group_session: ClientSession | None = None
        separately = leader == self._disk_full_leader
        for id, write in batch:
            ids.append(id)
            if write.session is None:
                write.session, write.sequence, write.first_sent_at = session, session.start_write(), now
            write.attempt_id, write.sent_separately = attempt_id, separately
            write.attempts[attempt_id] = None
            self.queue.mark_sent(write, leader)
            if write.session is not group_session:
                group_session, commands = write.session, []
                groups.append((group_session.id, group_session.acked_below, commands))
            commands.append((write.sequence, write.data))
        self._attempts[attempt_id] = Attempt(ids, len(ids), batched)
        self._sent_at = now
        if batched:
            return attempt_id, encode_batch(groups)
        number, acked_below, ((sequence, command),) = groups[0]
        return attempt_id, encode_command(number, sequence, acked_below, command)

    # ------------------------------------------------------------------- outcomes of attempts

    def finish_attempt(self, attempt_id: RequestId, outcome: WriteOutcome) -> None:
        """Process the *outcome* of an attempt. Ignore it if all the attempt's writes have already finished."""
        attempt = self._attempts.get(attempt_id)
        if attempt is not None and attempt.is_batch:
            self.finish_writes(attempt_id, unpack_outcomes(outcome, len(attempt.ids)))
        else:
            self.finish_writes(attempt_id, [outcome])

    def finish_omitted(self, attempt_id: RequestId, find: Callable[[int, int], WriteOutcome]) -> None:
        """Finish the writes of an attempt that the leader applied, but whose results were too large for its reply.

        *find* looks up a result in the local state, by session id and sequence number.
        """
        attempt = self._attempts.get(attempt_id)
        if attempt is None:
            return
        outcomes: list[WriteOutcome] = []
        for id in attempt.ids:
            write = self._writes.get(id)
            session = None if write is None or attempt_id not in write.attempts else write.session
            outcome = find(session.id, write.sequence) if write and session else _IGNORED_OUTCOME
            if outcome.status is OutcomeStatus.UNKNOWN and write is not None and write.attempt_id == attempt_id:
                # The write may not have been applied. The leader is working, so the retry need not wait for another.
                self.queue.requeue(id, write)
            outcomes.append(outcome)
        self.finish_writes(attempt_id, outcomes)

    def finish_locally_applied(self, find: Callable[[int], Session | None]) -> None:
        """Finish the oldest pending writes if this node has already applied them, without the leader's reply.

        *find* looks up a session, with its cached results, in the local state.
        """
        while self._writes and (id := self._find_oldest()) is not None:
            write = self._writes[id]
            known = None if write.session is None or write.attempt_id not in write.attempts else find(write.session.id)
            outcome = None if known is None else known.results.get(write.sequence)
            if outcome is None:
                return
            self._finish_write(id, write, write.attempt_id, outcome)

    def finish_early(self, results: Mapping[tuple[int, int], bytes], find: Callable[[int, int], WriteOutcome]) -> None:
        """Finish the writes that have predicted *results*, or that have succeeded according to *find*.

        Both identify a write by its session id and sequence number.
        """
        for id, write in list(self._writes.items()):
            if write.session is None:
                continue
            result = results.get((write.session.id, write.sequence))
            if result is not None:
                self._complete(id, result)
            elif (outcome := find(write.session.id, write.sequence)).status is _DONE:
                self._finish_write(id, write, write.attempt_id, outcome)

    def finish_writes(self, attempt_id: RequestId, outcomes: list[WriteOutcome]) -> None:
        """Process the *outcomes* of an attempt, one for each of its writes."""
        attempt = self._attempts.get(attempt_id)
        if attempt is None:
            registration = self.session.pop_registration(attempt_id)
            if registration is not None:
                self._finish_registration(registration, outcomes[0])
            return
        assert len(outcomes) == len(attempt.ids), "expected one outcome for each write"
        for number, id in enumerate(attempt.ids):
            write = self._writes.get(id)
            if write is not None and attempt_id in write.attempts:
                self._finish_write(id, write, attempt_id, outcomes[number])

    def _finish_write(self, id: RequestId, write: PendingWrite, attempt_id: RequestId, outcome: WriteOutcome) -> None:
        """Process the *outcome* of one attempt for one write."""
        status = outcome.status
        if status is _DONE or status is OutcomeStatus.FAILED:
            assert write.session is not None, "an attempted write must have a session"
            if write.first_sent_at > write.session.used_at:
                write.session.used_at = write.first_sent_at
            if self._rejected_by is not None and write.sent_to == self._rejected_by:
                self._rejected_by = None  # That node is the leader after all.
            if write.sent_separately and not self._frees_space(write.data):
                self._disk_full_leader = None
            if write.session.oldest_pending < write.sequence:
                self.finished_out_of_order = (write.session, write.sequence)
            self._complete(id, result_from_outcome(outcome))
        elif status is OutcomeStatus.OVERTAKEN:
            self._complete(id, overtaken_error())
        elif status is OutcomeStatus.UNKNOWN:
            self._retry_with_next_leader(id, write, attempt_id)
        else:
            del write.attempts[attempt_id]
            self._release_attempt(attempt_id)
            self._handle_not_appended(id, write, attempt_id, outcome)

    def resolve_overtaken(self, find: Callable[[int], Session | None]) -> None:
        """Finish the pending writes that were overtaken: a later write of the same session has already finished.

        The leader no longer accepts these earlier writes. Each gets its cached result if it was applied, and an error
        otherwise.

        Args:
            find: looks up a session by id in the local state. The session holds the cached results of its writes.
        """
        if self.finished_out_of_order is None:
            return
        session, sequence = self.finished_out_of_order
        known = find(session.id)
        if known is not None and known.last_sequence < sequence:
            return  # This node has not applied the later write yet.
        self.finished_out_of_order = None
        if known is None:
            return
        for id, write in list(self._writes.items()):
            if write.session is session and write.sequence < sequence:
                outcome = known.results.get(write.sequence)
                self._complete(id, overtaken_error() if outcome is None else result_from_outcome(outcome))

    def _release_attempt(self, attempt_id: RequestId) -> None:
        """Record that one of the writes in a send attempt no longer waits for that attempt's outcome.

        Forget the attempt once none of its writes is waiting.
        """
        attempt = self._attempts[attempt_id]
        attempt.pending -= 1
        if not attempt.pending:
            del self._attempts[attempt_id]

    def _handle_not_appended(
        self, id: RequestId, write: PendingWrite, attempt_id: RequestId, outcome: WriteOutcome
    ) -> None:
        """Retry or fail a write after the attempt *attempt_id* did not take effect.

        The write may have been sent more than once, so a different attempt may still have applied it.
        """
        match outcome.status:
            case OutcomeStatus.OVERLOADED if attempt_id == write.attempt_id:
                # Retry after a pause.
                self._paused = True
                self.queue.requeue(id, write)
            case OutcomeStatus.STORAGE_FULL if attempt_id == write.attempt_id:
                self._disk_full_leader = write.sent_to
                if write.sent_separately or not self._frees_space(write.data):
                    self._fail_disk_full(id, outcome.message)
                else:
                    # Other commands in the same entry need space; retry this one separately.
                    self.queue.requeue(id, write)
            case OutcomeStatus.OVERLOADED | OutcomeStatus.STORAGE_FULL:
                pass  # The write has been sent again since.
            case OutcomeStatus.SESSION_EXPIRED if write.attempts:
                if attempt_id == write.attempt_id:
                    self._complete(id, session_expired_error(attempt_lost=True))
            case OutcomeStatus.SESSION_EXPIRED if write.session is not None and write.session.remote:
                # Do not retry in a new session, where the write could be applied twice.
                # Only the client knows whether it has also sent the write to other nodes.
                self._complete(id, session_expired_error(attempt_lost=False))
            case OutcomeStatus.SESSION_EXPIRED:
                if self.session.current is write.session:
                    self.session.current = None
                write.session = None
                self.queue.requeue(id, write)
            case _:
                self._retry_with_next_leader(id, write, attempt_id)

    def _fail_disk_full(self, id: RequestId, reason: str = "") -> None:
        """Fail a write because the leader's disk is full.

        If the write must be retried until its outcome is known (``keeps_retrying``), it stays pending instead and is
        resent at its deadline.
        """
        write = self._writes[id]
        if not write.keeps_retrying:
            self._complete(id, disk_full_error(reason, attempt_lost=bool(write.attempts)))

    def _retry_with_next_leader(self, id: RequestId, write: PendingWrite, attempt_id: RequestId) -> None:
        """Requeue a write for the next leader, because the attempt *attempt_id* will get no further reply.

        Do nothing if the write has been sent again since that attempt.
        """
        if attempt_id == write.attempt_id and write.sent_to is not None:
            self._rejected_by = write.sent_to
            self.queue.requeue(id, write)

    def _finish_registration(self, registration: SessionRegistration, outcome: WriteOutcome) -> None:
        if not self.session.finish_registration(registration, outcome):
            return
        if outcome.status is OutcomeStatus.OVERLOADED:
            self._paused, self._sent_at = True, registration.at
        elif outcome.status is OutcomeStatus.STORAGE_FULL:
            for id in [id for id in self.queue.queued if id in self._writes]:
                self._fail_disk_full(id)
            if [id for id in self.queue.queued if id in self._writes]:
                # Writes that keep retrying remain queued, and must not request a session in a tight loop.
                self._paused, self._sent_at = True, registration.at
        else:
            self._rejected_by, self._sent_at = registration.sent_to, registration.at

    def _complete(self, id: RequestId, result: bytes | RequestError) -> None:
        write = self._writes.pop(id)
        if write.sent_to is not None:
            self.queue.mark_unsent(write)
        for attempt_id in write.attempts:
            self._release_attempt(attempt_id)
        if write.session is not None:
            write.session.finish_write(write.sequence)
        self.results.append(Answer(id, result))

    # ------------------------------------------------------------------- leaders and time

    def requeue_lost(self, leader: Leadership | None) -> None:
        """Requeue the writes that were sent to a previous leader, meaning any remote node other than *leader*.

        *leader* may be None. Writes that were proposed to the local Raft core are not requeued, because the core always
        reports their outcome.
        """
        for id, write in self._writes.items():
            if write.sent_to is not None and self._is_lost(write.sent_to, leader):
                self.queue.requeue(id, write)
        registration = self.session.pending_registration
        if registration is not None and self._is_lost(registration.sent_to, leader):
            self.session.pending_registration = None

    def _is_lost(self, sent_to: Leadership, leader: Leadership | None) -> bool:
        return sent_to != leader and sent_to[0] != self._config.raft.id

    def expire(self, now: int, leader: Leadership | None) -> None:
        """Fail the writes that have timed out, and retry a session registration that may have been lost.

        Sending pauses when the leader reports overload. This method also ends that pause when its time is up.

        Args:
            now: the current time.
            leader: the reachable leader, or None.
        """
        while (id := self._find_oldest()) is not None and self._writes[id].deadline <= now:
            if self._writes[id].keeps_retrying:
                self._extend_deadline(now, id)
            else:
                self._abort(id, leader)
        self.queue.sort_and_prune()
        if self._paused and now - self._sent_at >= self._config.raft.heartbeat_interval_ns:
            self._paused = False
        self.session.expire(now)

    def postpone(self, now: int, duration_ns: int) -> None:
        """Do not count the last *duration_ns* towards the timeout of any write."""
        for write in self._writes.values():
            write.deadline = min(write.deadline + duration_ns, now + self._config.request_timeout_ns)

    def _extend_deadline(self, now: int, id: RequestId) -> None:
        """Give the oldest write another deadline, and send it again under the same session and sequence number."""
        write = self._writes[id]
        write.deadline = now + self._config.request_timeout_ns
        self._by_deadline.rotate(-1)
        self.queue.requeue(id, write)

    def _find_oldest(self) -> RequestId | None:
        """Return the id of the write with the earliest deadline, or None if there is none."""
        oldest, writes = self._by_deadline, self._writes
        while oldest and oldest[0] not in writes:
            oldest.popleft()
        return oldest[0] if oldest else None

    def abort_all(self) -> None:
        """Fail all pending writes, because the node is stopping."""
        for id in list(self._writes):
            self._abort(id, None)

    def _abort(self, id: RequestId, leader: Leadership | None) -> None:
        had_leader = leader is not None and leader != self._rejected_by and self.session.current is not None
        self._complete(id, timeout_error(tried=bool(self._writes[id].attempts), had_leader=had_leader))


def _earlier(first: int | None, second: int) -> int:
    return second if first is None else min(first, second)
