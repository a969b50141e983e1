"""The session table, which applies each command once, however often its client retries it.

Each command's envelope names a session and a sequence number. The session caches the result, in memory and in every
checkpoint, so a retry gets the same result on any member, even after restarts and snapshots. A session's commands are
applied in sequence order; a command that a later one has overtaken is never applied.

A session expires after ``idle_ns`` of cluster time without use, at the same entry on all members. A later retry fails
with ``SESSION_EXPIRED`` instead of being treated as a new command.

Members have few sessions, but there may be thousands of remote clients. Their sessions have a separate limit and a
shorter idle timeout, and are closed when the client shuts down cleanly.

Source: Raft thesis §6.3.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from hashlib import blake2b
from itertools import repeat
from operator import itemgetter, lt
from typing import Final, cast

import attr
import msgspec

from huton._util.pacing import Interrupted
from huton.core.kv.limits import RAISED_LIMITS_SINCE
from huton.core.kv.results import RESULT_TOO_LONG
from huton.core.kv.timeline import BOOKKEEPING_PREFIXES, floor_of
from huton.core.raft.types import Index
from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.revisions import Revisions
from huton.core.replica.sessions.client import decode_session_id
from huton.core.replica.sessions.encoding import (
    NO_SESSION,
    OPEN_CLIENT_SESSION,
    REGISTER_SESSION,
    SessionCommands,
    decode_commands,
    is_client_session_command,
    last_sequences,
)
from huton.core.statemachine import RESERVED_PREFIX, ApplyContext, BatchApply, StateMachine, StateReader
from huton.core.storage.overlay import Overlay
from huton.core.wire.forwarding import OutcomeStatus, WriteOutcome
from huton.errors import CommandFailed, CorruptRecord, StorageError

SHORT_RESULT_BYTES_MAX: Final = 256
"""Only results longer than this count towards ``CACHED_RESULTS_BYTES_MAX``."""


@attr.s(auto_attribs=True)
class Session:
    """The replicated state of one session.

    Invariant: ``results`` holds the outcomes of the applied commands from ``acked_below`` to ``last_sequence``.

    Attributes:
        used_at: cluster time of the session's last command.
        last_sequence: the highest applied sequence number.
        acked_below: the client has received the results of all commands with lower sequence numbers.
        long_bytes: the total size of the cached results that exceed ``SHORT_RESULT_BYTES_MAX``.
        is_remote: whether the session is a remote client's, which follows from its id.
    """

    used_at: int
    last_sequence: int = 0
    acked_below: int = 1
    results: dict[int, WriteOutcome] = attr.Factory(dict)
    long_bytes: int = 0
    is_remote: bool = False

    def discard_results_below(self, acked_below: int) -> None:
        """Discard the cached results below *acked_below*, which the client has received."""
        if acked_below == self.last_sequence + 1:  # The usual case.
            self.results.clear()
            self.acked_below, self.long_bytes = acked_below, 0
            return
        below = min(acked_below, self.last_sequence + 1)
        ended = []
        # Iterate over the keys, which ascend: a client may skip arbitrarily many sequence numbers.
        for number in self.results:
            if number >= below:
                break
            ended.append(number)
        if self.long_bytes:
            self.long_bytes -= sum([_long_bytes(self.results[number].data) for number in ended])
        for number in ended:
            del self.results[number]
        self.acked_below = max(self.acked_below, below)


def _long_bytes(result: bytes) -> int:
    """Return the size of *result*, or 0 if it is at most ``SHORT_RESULT_BYTES_MAX``."""
    return len(result) if len(result) > SHORT_RESULT_BYTES_MAX else 0


_Record = tuple[int, int, int, list[tuple[int, OutcomeStatus, bytes, str, str]]]
"""The stored form of a ``Session``: the tuple (``used_at``, ``last_sequence``, ``acked_below``, cached results).

Each cached result consists of its sequence number and the fields of its outcome.
"""

_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(_Record)


def encode_session(session: Session) -> bytes:
    """Encode *session* as a state record."""
    results = [
        (number, outcome.status, outcome.data, outcome.code, outcome.message)
        for number, outcome in session.results.items()
    ]
    return _encoder.encode((session.used_at, session.last_sequence, session.acked_below, results))


def decode_session(key: bytes, record: bytes) -> Session:
    """Decode the session *record* that is stored at *key*.

    Raises:
        CorruptRecord: the record is malformed.
    """
    try:
        used, last, acked_below, results = _decoder.decode(record)
    except msgspec.DecodeError as error:
        raise CorruptRecord(f"state: session {key.hex()}: {error}") from error
    outcomes = {number: WriteOutcome(status, data, code, message) for number, status, data, code, message in results}
    long_bytes = sum([_long_bytes(data) for _, _, data, _, _ in results])
    return Session(used, last, acked_below, outcomes, long_bytes, key >= session_key(CLIENT_SESSION_ID_BASE))


_KEY_PREFIX: Final = RESERVED_PREFIX + b"s"
_KEY_STOP: Final = RESERVED_PREFIX + b"t"

SEQUENCE_GAP_MAX: int = 1 << 20
"""The largest accepted gap in sequence numbers. Writes that are never applied leave gaps, for example while no leader
is reachable. After a larger gap the client must start a new session.
"""

CLIENT_SESSION_ID_BASE: Final = 1 << 62
"""The lowest id of a remote client's session.

The ids of members' sessions are log indexes, which stay below this value.
"""

SESSION_OWNERS_SINCE: Final = 9
"""The data version from which the id of a remote client's session can name an owner."""

SALTED_SESSIONS_SINCE: Final = 11
"""The data version from which such an id can be random. Revisions repeat after all disks were rolled back."""

_OWNER_SHIFT: Final = 46


def session_owner(id: int) -> int:
    """Return the owner that is part of the *id* of a remote client's session, or 0 if the session has none."""
    return (id - CLIENT_SESSION_ID_BASE) >> _OWNER_SHIFT


CLIENT_SESSIONS_SINCE: Final = 5
"""The first data version (format of log and state) that supports sessions for remote clients."""

CACHED_RESULTS_BYTES_MAX: int = 160 << 20
"""The limit on the total size of the results that one session caches, not counting short results.

The session's record must fit into a snapshot. A command fails if its result would exceed the limit.
"""

V9_CACHED_RESULTS_BYTES_MAX: Final = 32 << 20
"""The same limit before ``RAISED_LIMITS_SINCE``, and always for remote clients, of which there may be thousands."""

CLIENT_RESULT_BYTES_MAX: Final = 31 << 20
"""The limit on the result of a remote client's write. A client of any release can receive such a result."""

RESULT_CACHE_FULL: Final = "answers-full"
"""The error code of a command whose result would exceed ``CACHED_RESULTS_BYTES_MAX``."""

_RESULT_CACHE_FULL_MESSAGE: Final = "too many long answers are on their way to this node's clients; nothing was written"
"""This message is stored in the session record, which is replicated state, so its text must not change."""

BATCH_COMMANDS_MAX: int = 256
"""The most commands in one batch. A failed or interrupted batch is applied again, so it must not take long."""

LONG_BATCH_COMMANDS: Final = 16
"""A batch of this many commands saves more than the next attempt costs."""

_FIRST: Final = itemgetter(0)
_SECOND: Final = itemgetter(1)
_BOOKKEEPING_PREFIXES: Final = BOOKKEEPING_PREFIXES
_DONE: Final = OutcomeStatus.DONE
_EXPIRED: Final = WriteOutcome(OutcomeStatus.SESSION_EXPIRED)
_OVERTAKEN: Final = WriteOutcome(OutcomeStatus.OVERTAKEN)
_UNKNOWN: Final = WriteOutcome(OutcomeStatus.UNKNOWN)

ALREADY_ACKED: Final = "answered"
"""The error code for a retry of a command whose result the client has already acknowledged.

After the client has switched to another node, the first node may still be retrying the command. This error stops it.
"""

_ALREADY_ACKED: Final = WriteOutcome(OutcomeStatus.FAILED, code=ALREADY_ACKED)


class SessionTable:
    """Wraps a state machine so that each command is applied once. Part of the replicated state.

    Args:
        machine: the state machine that executes the commands.
        revisions: assigns the commands' revisions.
        history: records the commands' changes.
        base: the initial state.
        idle_ns, sessions_max, clients_idle_ns, clients_max: see ``ReplicaConfig``.

    Attributes:
        entry_work: the total ``ApplyContext.work`` of the commands in the latest entry.
        running_revision: the first revision of the latest call to the state machine.
    """

    def __init__(
        self,
        machine: StateMachine,
        revisions: Revisions,
        history: ChangeHistory,
        base: StateReader,
        *,
        idle_ns: int,
        sessions_max: int,
        clients_idle_ns: int = 1 << 62,
        clients_max: int = 1 << 62,
    ) -> None:
        self._machine = machine
        # Check the class, not the instance: a proxy that delegates unknown attributes must still see every command.
        self._batch_machine = cast("BatchApply", machine) if issubclass(type(machine), BatchApply) else None
        self._revisions = revisions
        self._history = history
        self._idle_ns = idle_ns
        self._sessions_max = sessions_max
        self._clients_idle_ns = clients_idle_ns
        self._clients_max = clients_max
        self.entry_work = 0
        self.running_revision = 0
        # The remaining commands of an interrupted entry, and the outcomes so far.
        self._interrupted: tuple[list[SessionCommands], list[WriteOutcome]] = [], []
        self.restore(base)

    @property
    def member_sessions(self) -> dict[int, Session]:
        """The members' sessions by id; exposed for checkers."""
        return self._member_sessions

    @property
    def client_sessions(self) -> OrderedDict[int, Session]:
        """The remote clients' sessions by id, least recently used first; exposed for checkers."""
        return self._client_sessions

    def find(self, id: int) -> Session | None:
        """Return the session with this *id*, or None if it does not exist."""
        return self._client_sessions.get(id) if id >= CLIENT_SESSION_ID_BASE else self._member_sessions.get(id)

    def restore(self, base: StateReader) -> None:
        """Reload all sessions from the state *base*.

        Raises:
            CorruptRecord: a session record is malformed.
        """
        # Ordered by id, like the keys in the state.
        self._member_sessions: dict[int, Session] = {}
        clients: list[tuple[int, int, Session]] = []
        for key, record in base.scan(_KEY_PREFIX, _KEY_STOP):
            id, session = int.from_bytes(key[len(_KEY_PREFIX) :], "big"), decode_session(key, record)
            if id < CLIENT_SESSION_ID_BASE:
                self._member_sessions[id] = session
            else:
                clients.append((session.used_at, id, session))
        clients.sort(key=_lru_key)
        self._client_sessions: OrderedDict[int, Session] = OrderedDict([(id, session) for _, id, session in clients])
        self._changed: set[int] = set()

    def close_all(self) -> None:
        """End all sessions, because a new cluster continues the log."""
        self._changed.update(self._member_sessions, self._client_sessions)
        self._member_sessions.clear()
        self._client_sessions.clear()

    def pop_dirty_records(self) -> list[tuple[bytes, bytes | None]]:
        """Return the session records that have changed since the last call, so that a checkpoint can store them.

        The result is a list of (key, value) pairs, sorted by key. The value is None if the record is to be deleted. All
        these keys sort before the keys of the state machine's records.
        """
        changed, self._changed = sorted(self._changed), set()
        found = [(id, self.find(id)) for id in changed]
        return [(session_key(id), None if session is None else encode_session(session)) for id, session in found]

    def apply(self, index: int, cluster_time: int, data: bytes, overlay: Overlay) -> list[WriteOutcome]:
        """Apply the commands in the payload *data* of entry *index*, skipping duplicates; return their outcomes.

        Raises:
            MemoryError, OSError, StorageError: a local failure, not a command's outcome; the node must stop.
            Interrupted: the running command was undone. The caller must finish the entry with ``resume``.
        """
        self.entry_work = 0
        if self._client_sessions:
            self._expire_idle_clients(cluster_time)
        if data == REGISTER_SESSION:
            return [self._register(index, cluster_time)]
        groups = decode_commands(data)
        if groups is None:
            return [WriteOutcome(OutcomeStatus.FAILED, code="bad-command", message="malformed command envelope")]
        return self._apply_groups(index, cluster_time, groups, overlay, [])

    def resume(self, index: int, cluster_time: int, overlay: Overlay) -> list[WriteOutcome]:
        """Apply the rest of the entry that was interrupted, and return the outcomes of all its commands."""
        groups, outcomes = self._interrupted
        self._interrupted = [], []
        return self._apply_groups(index, cluster_time, groups, overlay, outcomes)

    def _apply_groups(
        self,
        index: int,
        cluster_time: int,
        groups: list[SessionCommands],
        overlay: Overlay,
        outcomes: list[WriteOutcome],
    ) -> list[WriteOutcome]:
        for number, (id, acked_below, commands) in enumerate(groups):
            start = len(outcomes)
            try:
                if id == NO_SESSION:
                    for _, command in commands:
                        outcomes.append(self._apply_one(index, cluster_time, command, overlay))
                    continue
                session = self._touch(id, cluster_time, acked_below)
                if session is None:
                    outcomes.extend([_EXPIRED] * len(commands))
                    continue
                rest, singles = commands, 1
                while len(rest) > 1:
                    batch = self._apply_batch(session, index, cluster_time, rest[:BATCH_COMMANDS_MAX], overlay)
                    outcomes += batch
                    # Back off, so that commands that form no long batches pay for few attempts.
                    singles = 1 if len(batch) >= LONG_BATCH_COMMANDS else 4 * singles
                    stop = len(batch) + singles
                    self._apply_each(session, index, cluster_time, rest[len(batch) : stop], overlay, outcomes=outcomes)
                    rest = rest[stop:]
                self._apply_each(session, index, cluster_time, rest, overlay, outcomes=outcomes)
            except Interrupted:
                self._history.roll_back(self.running_revision)
                self._revisions.last = self.running_revision - 1
                # The group's acknowledgement has had its effect.
                self._interrupted = [(id, 0, commands[len(outcomes) - start :]), *groups[number + 1 :]], outcomes
                raise
        return outcomes

    def find_outcome(self, id: int, sequence: int) -> WriteOutcome:
        """Return the cached outcome of a locally applied command of session *id*, or ``UNKNOWN`` if there is none."""
        session = self.find(id)
        return _UNKNOWN if session is None else session.results.get(sequence, _UNKNOWN)

    def has_sequence_gap(self, data: bytes) -> bool:
        """Return whether a sequence number in the proposal *data* is implausibly far ahead of its session.

        A memory error may have corrupted the number. If the command were applied, all the client's later writes would
        have lower sequence numbers and be rejected.
        """
        for id, last in last_sequences(data):
            session = self.find(id)
            if session is not None and last > session.last_sequence + SEQUENCE_GAP_MAX:
                return True
        return False

    def _touch(self, id: int, cluster_time: int, acked_below: int) -> Session | None:
        """Mark a session as used and return it, or return None if it has expired."""
        is_client = id >= CLIENT_SESSION_ID_BASE
        session = self._client_sessions.get(id) if is_client else self._member_sessions.get(id)
        if session is None:
            return None
        self._changed.add(id)
        if is_client:
            self._client_sessions.move_to_end(id)
        elif self._is_expired(session, cluster_time):
            del self._member_sessions[id]
            return None
        session.used_at = cluster_time
        if session.acked_below < acked_below:
            session.discard_results_below(acked_below)
        return session

    def _apply_batch(
        self, session: Session, index: int, cluster_time: int, commands: list[tuple[int, bytes]], overlay: Overlay
    ) -> list[WriteOutcome]:
        """Apply as many leading *commands* as the state machine can execute in one batch, and return their outcomes."""
        revisions, changes = self._revisions, self._history.newest
        if self._batch_machine is None or not revisions.is_counted:
            return []
        sequences: list[int] = list(map(_FIRST, commands))
        if not all(map(lt, [session.last_sequence, *sequences], sequences, strict=False)):
            return []  # There is a duplicate.
        context, transaction = (
            ApplyContext(index, cluster_time, revisions.last + 1, revisions.version, changes),
            overlay.begin(),
        )
        self.running_revision = context.revision
        try:
            results = self._batch_machine.apply_batch(
                context, list(map(_SECOND, commands)), transaction, self._history.segment_bytes
            )
        except Exception:
            self._history.roll_back(context.revision)
            return []  # Applying them one by one will show which command fails.
        transaction.commit()
        outcomes = list(map(WriteOutcome, repeat(_DONE), results))
        if outcomes:
            revisions.last += len(outcomes) - 1
            revisions.last_write = revisions.allocate(index)
            session.last_sequence = sequences[len(outcomes) - 1]
            session.results.update(zip(sequences, outcomes, strict=False))
        if changes.size > self._history.segment_bytes:
            self._history.start_segment()
        return outcomes

    def _apply_each(
        self,
        session: Session,
        index: int,
        cluster_time: int,
        commands: Sequence[tuple[int, bytes]],
        overlay: Overlay,
        *,
        outcomes: list[WriteOutcome],
    ) -> None:
        """Apply those *commands* that are not duplicates, and append the outcome of each command to *outcomes*."""
        for sequence, command in commands:
            if sequence <= session.last_sequence:
                missing = _OVERTAKEN if sequence >= session.acked_below else _ALREADY_ACKED
                outcomes.append(session.results.get(sequence, missing))
                continue
            outcome = self._apply_one(index, cluster_time, command, overlay, session)
            session.last_sequence = sequence
            session.results[sequence] = outcome
            outcomes.append(outcome)

    def _apply_one(
        self, index: int, cluster_time: int, command: bytes, overlay: Overlay, session: Session | None = None
    ) -> WriteOutcome:
        changes = self._history.newest
        context = ApplyContext(index, cluster_time, self._revisions.allocate(index), self._revisions.version, changes)
        if is_client_session_command(command) and context.version >= CLIENT_SESSIONS_SINCE:
            return self._apply_client_session_command(command, context)
        context.earlier_work = self.entry_work
        self.running_revision = context.revision
        outcome = _apply_atomically(self._machine, context, command, overlay, session)
        self.entry_work += context.work
        if outcome.status is not _DONE:
            self._history.roll_back(context.revision)
            return outcome
        if command.startswith(_BOOKKEEPING_PREFIXES):
            self._revisions.raise_to(floor_of(command))
        elif session is not None:
            self._revisions.last_write = context.revision
        if changes.size > self._history.segment_bytes:
            self._history.start_segment()
        return outcome

    def _register(self, index: int, cluster_time: int) -> WriteOutcome:
        """Register a member session. First remove expired sessions, and evict one if the table is full."""
        for id, session in list(self._member_sessions.items()):
            if self._is_expired(session, cluster_time):
                self._close_member_session(id)
        if len(self._member_sessions) >= self._sessions_max:
            # The lowest id breaks a tie, because the table is ordered by id.
            self._close_member_session(
                min(self._member_sessions, key=lambda number: self._member_sessions[number].used_at)
            )
        self._member_sessions[index] = Session(cluster_time)
        self._changed.add(index)
        return WriteOutcome(OutcomeStatus.DONE, data=index.to_bytes(8, "big"))

    # ------------------------------------------------------------------ clients

    def _apply_client_session_command(self, command: bytes, context: ApplyContext) -> WriteOutcome:
        """Open or close a remote client's session. A new session's id is derived from the revision and any salt."""
        owner = 0
        has_salt = context.version >= SALTED_SESSIONS_SINCE and len(command) == 11
        has_owner = has_salt or (context.version >= SESSION_OWNERS_SINCE and len(command) == 3)
        if has_owner and command.startswith(OPEN_CLIENT_SESSION):
            owner = int.from_bytes(command[1:3], "big")
        elif command != OPEN_CLIENT_SESSION:
            self._close_client(decode_session_id(command[1:]))
            return WriteOutcome(OutcomeStatus.DONE)
        while len(self._client_sessions) >= self._clients_max:
            self._close_client(self._idlest_client())
        number = context.revision
        if has_salt:
            number = int.from_bytes(blake2b(command[3:] + number.to_bytes(8, "big"), digest_size=8).digest(), "big")
        if context.version >= SESSION_OWNERS_SINCE:
            # Each restore adds 2^40 to the revision, which would eventually reach the owner's bits.
            number %= 1 << _OWNER_SHIFT
        id = CLIENT_SESSION_ID_BASE | owner << _OWNER_SHIFT | number
        while has_salt and id in self._client_sessions:
            number = (number + 1) % (1 << _OWNER_SHIFT)
            id = id >> _OWNER_SHIFT << _OWNER_SHIFT | number
        self._client_sessions[id] = Session(context.cluster_time, is_remote=True)
        self._changed.add(id)
        return WriteOutcome(OutcomeStatus.DONE, data=id.to_bytes(8, "big"))

    def _expire_idle_clients(self, cluster_time: int) -> None:
        while self._client_sessions:
            id = next(iter(self._client_sessions))
            if cluster_time - self._client_sessions[id].used_at <= self._clients_idle_ns:
                return
            self._close_client(id)

    def _idlest_client(self) -> int:
        """Return the least recently used client session. The lowest id breaks a tie, regardless of table order."""
        chosen, used = 0, 0
        for id, session in self._client_sessions.items():
            if chosen and session.used_at > used:
                break
            chosen, used = min(chosen or id, id), session.used_at
        return chosen

    def _close_client(self, id: int) -> None:
        if self._client_sessions.pop(id, None) is not None:
            self._changed.add(id)

    def next_client_expiry(self) -> int | None:
        """Return when the next idle client session expires, or None if there are no client sessions.

        The result is in cluster time (the replicated clock).
        """
        if not self._client_sessions:
            return None
        return self._client_sessions[next(iter(self._client_sessions))].used_at + self._clients_idle_ns + 1

    # ------------------------------------------------------------------ members

    def _is_expired(self, session: Session, cluster_time: int) -> bool:
        return cluster_time - session.used_at > self._idle_ns

    def _close_member_session(self, id: int) -> None:
        del self._member_sessions[id]
        self._changed.add(id)


def _apply_atomically(
    machine: StateMachine, context: ApplyContext, command: bytes, overlay: Overlay, session: Session | None
) -> WriteOutcome:
    """Apply *command* to *machine* atomically.

    A session caches the results of its commands for retries, and the total size of its long results is limited. If
    *session* is given and the command's result would exceed that limit, the command fails and changes nothing.
    """
    transaction = overlay.begin()
    try:
        data = machine.apply(context, command, transaction)
    except CommandFailed as error:
        return WriteOutcome(OutcomeStatus.FAILED, code=error.code, message=str(error))
    except MemoryError, OSError, StorageError:
        # A local failure must not become the command's outcome, which would then differ between replicas.
        raise
    except Exception as error:
        return WriteOutcome(OutcomeStatus.FAILED, code="machine-error", message=f"{type(error).__name__}: {error}")
    if len(data) > SHORT_RESULT_BYTES_MAX and session is not None:
        if session.is_remote and len(data) > CLIENT_RESULT_BYTES_MAX:
            message = (
                f"the answer to a remote client would be over {CLIENT_RESULT_BYTES_MAX} bytes; nothing was written"
            )
            return WriteOutcome(OutcomeStatus.FAILED, code=RESULT_TOO_LONG, message=message)
        limit = CACHED_RESULTS_BYTES_MAX
        if session.is_remote or context.version < RAISED_LIMITS_SINCE:
            limit = min(limit, V9_CACHED_RESULTS_BYTES_MAX)
        if session.long_bytes + len(data) > limit:
            return WriteOutcome(OutcomeStatus.FAILED, code=RESULT_CACHE_FULL, message=_RESULT_CACHE_FULL_MESSAGE)
        session.long_bytes += len(data)
    transaction.commit()
    return WriteOutcome(_DONE, data)


def _lru_key(item: tuple[int, int, Session]) -> tuple[int, int]:
    return item[0], item[1]


def session_key(id: int) -> bytes:
    """Return the state key of the session *id*."""
    return _KEY_PREFIX + Index(id).to_bytes(8, "big")
