"""The lock commands, and the replicated state of locks: each lock's holder, expiry time and FIFO queue of waiters.

    state key       state value
    "l" name        a ``LockRecord``, as a MessagePack array

Locks do not belong to a bucket, so clearing buckets never releases a lock. A lock is free as soon as a log entry's
timestamp reaches the lock's expiry, even before a ``Sweep`` command deletes the lock's record.

A free lock is never handed to a waiter, which may have crashed; the waiter must claim it. The lock is reserved for each
waiter in turn for 1 s, the *claim window*. A waiter may claim the lock once the windows of the waiters ahead have
passed. Waiters on one node share a window, because they crash together. Queue positions therefore need no renewal, and
a crashed waiter delays the queue by 1 s. After all windows have passed, the lock is *abandoned*: it is treated as
nonexistent, even while its record is still stored.

Watchers are notified only when a lock is released or a waiter leaves the queue of a free lock. In all other cases,
waiters already know when to retry.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Annotated, Final

import msgspec

from huton.core.kv.bucket_writer import schedule_expiry
from huton.core.kv.declarations import LogCommand
from huton.core.kv.field_types import Label, LockName, LockToken, Revision, Ttl
from huton.core.kv.keyspace import prefix_end
from huton.core.kv.results import ChangeResult, CommandResult, LockResult
from huton.core.statemachine import ApplyContext, StateReader, StateWriter
from huton.errors import CommandFailed

CLAIM_WINDOW_NS: Final = 1_000_000_000
"""How long a free lock is reserved for the waiters on one node, before the next node in the queue may claim it."""

WAITERS_MAX: int = 1_000
"""The maximum number of waiters per lock or semaphore. The simulator lowers it."""

LEGACY_SWEEP_INTERVAL_NS: Final = 5_000_000_000
"""The interval at which the records of unused locks are deleted, before data format version 6.

Deletions are due whenever the cluster's replicated clock reaches a multiple of this value.
"""

SWEEP_INTERVAL_TTLS: Final = 16
"""Since data version 6, a lock's cleanup interval is its TTL multiplied by this factor.

The record of an unused lock is deleted only at the end of such an interval; until then it is harmless. Because the
interval is long, acquiring or renewing a lock rarely has to reschedule the deletion, which saves writes.
"""

SWEEP_INTERVAL_NS_MAX: Final = 3_600_000_000_000
"""The maximum interval at which the records of unused locks are deleted: 1 hour."""

LAZY_SWEEP_SINCE: Final = 6
"""The first data version in which a lock's TTL determines how soon its unused record is deleted."""

QUEUE_FULL: Final = "too-many-waiting"
"""The error ``code`` of an ``Acquire`` that finds the queue full."""

LOCK_TAKEN: Final = "lock-taken"
"""The error ``code`` of an ``AcquirePart`` whose lock is unavailable."""

LOCK_NAMESPACE: Final = b""
"""Used instead of a bucket name for locks, in the expiry index and in change events."""

FREED: Final = "freed"
"""The kind of change that watchers receive when a lock becomes free."""


class LockRequester(msgspec.Struct, frozen=True, array_like=True):
    """A client that holds a lock or waits for it, with the time at which it acquired the lock or joined the queue.

    The time is on the cluster's replicated clock.

    Attributes:
        attempt: the unique id of the client's request for the lock (an ``AcquireAttempt`` command). It is b"" if the
            request had no id, or if the requester has retried with another id.
    """

    token: bytes
    node: str
    label: str
    since: int
    attempt: bytes = b""

    @property
    def fields(self) -> tuple[bytes | str | int, ...]:
        """The fields to store. An empty ``attempt`` is omitted, to match the format before data version 6."""
        base_fields = (self.token, self.node, self.label, self.since)
        return (*base_fields, self.attempt) if self.attempt else base_fields

    def with_attempt(self, attempt: bytes) -> LockRequester:
        """Return this lock holder or waiter, updated after it has repeated its request with the request id *attempt*.

        If *attempt* differs from the stored request id, the stored id is cleared. A ``Withdraw`` command undoes a
        request only if its id is still stored, so withdrawing the earlier request cannot undo the retry.
        """
        return self if self.attempt in (b"", attempt) else LockRequester(self.token, self.node, self.label, self.since)


class LockRecord(msgspec.Struct, frozen=True, array_like=True):
    """The stored state of a lock that has a holder or waiters. Times are on the cluster's replicated clock.

    Attributes:
        fence: the fencing token: the revision at which the lock was acquired.
        until: when the lock expires or was released.
        ttl: how long the lock is held after it is acquired or renewed, in nanoseconds.
        holder: the current or most recent holder.
        queue: the waiters, in order of arrival.
        swept_at: when a ``Sweep`` command will delete this record, unless the lock changes first. It is 0 if the record
            was written before data version 6.
    """

    fence: int
    until: int
    ttl: int
    holder: LockRequester
    queue: tuple[LockRequester, ...] = ()
    swept_at: int = 0

    @property
    def fields(self) -> tuple[object, ...]:
        """The fields to store in the state."""
        queue = tuple([requester.fields for requester in self.queue])
        base_fields = (self.fence, self.until, self.ttl, self.holder.fields, queue)
        return (*base_fields, self.swept_at) if self.swept_at else base_fields


_ENCODER: Final = msgspec.msgpack.Encoder()
_RECORD_DECODER: Final = msgspec.msgpack.Decoder(LockRecord)


# ---------------------------------------------------------------------- reading


def get_lock(reader: StateReader, name: bytes) -> LockRecord | None:
    """Return the record of the lock *name*, which may have expired, or None if the lock has no record."""
    record = reader.get(_lock_key(name))
    return None if record is None else _RECORD_DECODER.decode(record)


def scan_locks(reader: StateReader, start: bytes = b"") -> Iterator[tuple[bytes, LockRecord]]:
    """Yield (name, record) for the locks from the name *start* onward in byte order, including expired ones."""
    for state_key, record in reader.scan(_lock_key(start), prefix_end(_lock_key(b""))):
        yield state_key[1:], _RECORD_DECODER.decode(record)


def is_held(reader: StateReader, name: bytes, fence: int) -> bool:
    """Return whether the lock *name* is held with the fencing token *fence*."""
    lock = get_lock(reader, name)
    return lock is not None and lock.fence == fence and reader.cluster_time < lock.until


def is_abandoned(lock: LockRecord, now: int) -> bool:
    """Return whether *lock* is free and every waiter has missed its turn to claim it.

    *now* is the current time on the cluster's replicated clock.
    """
    return now >= _abandoned_at(lock)


def acquirable_at(lock: LockRecord | None, token: bytes) -> int:
    """Return the earliest time on the replicated clock at which the requester with *token* may acquire *lock*.

    The result assumes that the lock's holder, expiry and queue do not change before then.
    """
    return (
        0
        if lock is None
        else lock.until + count_claim_windows(lock.queue[: queue_position(lock.queue, token)]) * CLAIM_WINDOW_NS
    )


def lock_waiter_times(reader: StateReader, name: bytes) -> Mapping[bytes, int]:
    """Map the token of each waiter of the lock *name*, in queue order, to its ``acquirable_at``."""
    record = reader.get(_lock_key(name))
    return {} if record is None else _waiter_times(record)


@lru_cache(maxsize=8)
def _waiter_times(record: bytes) -> Mapping[bytes, int]:
    """Several waiters read the same *record*, so they share the result."""
    lock, times = _RECORD_DECODER.decode(record), {}
    nodes_ahead: set[str] = set()
    for waiter in lock.queue:
        times[waiter.token] = lock.until + len(nodes_ahead) * CLAIM_WINDOW_NS
        nodes_ahead.add(waiter.node)
    return times


def queue_position(queue: Sequence[LockRequester], token: bytes) -> int:
    """Return the number of waiters ahead of *token*, or the queue's length if *token* is not queued."""
    for position, requester in enumerate(queue):
        if requester.token == token:
            return position
    return len(queue)


def count_claim_windows(requesters: Sequence[LockRequester]) -> int:
    """Return the number of distinct nodes from which the waiting clients *requesters* requested a lock.

    A free lock is reserved for the waiters of each node in turn, for ``CLAIM_WINDOW_NS`` per node.
    """
    return len({requester.node for requester in requesters})


# --------------------------------------------------------------------- commands


class LockCommand(LogCommand, frozen=True):
    """A command on a single lock. The subclasses in ``huton.core.kv.coordination.semaphores`` replace ``execute``."""

    name: LockName

    def apply(self, context: ApplyContext, lock: LockRecord | None) -> tuple[LockRecord | None, CommandResult]:
        """Return the new record (None if unchanged) and the result. *lock* is None if the lock is not in use."""
        raise NotImplementedError

    def execute(self, context: ApplyContext, state: StateWriter) -> CommandResult:
        stored = get_lock(state, self.name)
        new, result = self.apply(
            context, None if stored is None or is_abandoned(stored, context.cluster_time) else stored
        )
        if new is not None:
            _put(context, self.name, stored, new, state)
        return result


class Acquire(LockCommand, frozen=True, tag=16):
    """Acquire a lock for *ttl*. If it is unavailable and *waits* is true, join its queue.

    *token* identifies the requester. A retry with the same *token* counts as the same request, and restarts the TTL if
    the requester holds the lock. *label* describes the requester to humans. A free lock is reserved for each waiter in
    turn. Waiters with the same *node* share one turn, because they are assumed to crash together.

    Fail with ``QUEUE_FULL`` if the lock already has ``WAITERS_MAX`` waiters.
    """

    token: LockToken
    ttl: Ttl
    node: Label
    label: Label
    waits: bool = False

    since = 5

    def apply(self, context: ApplyContext, lock: LockRecord | None) -> tuple[LockRecord | None, LockResult]:
        now, token = context.cluster_time, self.token
        attempt = self.attempt if isinstance(self, AcquireAttempt) else b""
        until = now + self.ttl
        if lock is not None and lock.holder.token == token and now < lock.until:
            # The holder is retrying because the reply was lost.
            holder = lock.holder.with_attempt(attempt)
            return LockRecord(lock.fence, until, self.ttl, holder, lock.queue), LockResult(lock.fence, until, now)
        requester = LockRequester(token, self.node, self.label, now, attempt)
        if lock is None:
            return LockRecord(context.revision, until, self.ttl, requester), LockResult(context.revision, until, now)
        position, free_at = queue_position(lock.queue, token), acquirable_at(lock, token)
        waiting = lock.queue[position].with_attempt(attempt) if position < len(lock.queue) else requester
        if now >= free_at:
            # Any waiters ahead in the queue have missed their turn to claim the lock, so they are dropped.
            requester = LockRequester(token, self.node, self.label, now, waiting.attempt)
            acquired = LockRecord(context.revision, until, self.ttl, requester, lock.queue[position + 1 :])
            return acquired, LockResult(context.revision, until, now)
        refused = LockResult(0, free_at, now)
        if not self.waits or waiting in lock.queue[position : position + 1]:
            return None, refused
        if position >= WAITERS_MAX:
            raise CommandFailed(QUEUE_FULL, f"{WAITERS_MAX} wait for this lock already")
        queue = (*lock.queue[:position], waiting, *lock.queue[position + 1 :])
        return LockRecord(lock.fence, lock.until, lock.ttl, lock.holder, queue), refused


class AcquireAttempt(Acquire, frozen=True, tag=19):
    """An ``Acquire`` that the client may retry on another node with the same *token*.

    *attempt* is a unique id for this request. The node that submitted the request can later undo it by passing this id
    to ``Withdraw``. If the client has retried through another node in the meantime, that retry is not undone.
    """

    attempt: Annotated[bytes, msgspec.Meta(max_length=64)] = b""

    since = 6

    @classmethod
    def from_acquire(cls, command: Acquire, attempt: bytes) -> AcquireAttempt:
        """Return an ``AcquireAttempt`` with the fields of *command* and the unique request id *attempt*."""
        fields = (command.name, command.token, command.ttl, command.node, command.label, command.waits)
        return cls(*fields, attempt)


class Renew(LockCommand, frozen=True, tag=17):
    """Restart the TTL of a lock that is held with this *token* and *fence*.

    An expired lock cannot be renewed, even if no other client has acquired it.
    """

    token: LockToken
    fence: Revision

    since = 5
    frees_space = True

    def apply(self, context: ApplyContext, lock: LockRecord | None) -> tuple[LockRecord | None, LockResult]:
        now = context.cluster_time
        if lock is None or (lock.holder.token, lock.fence) != (self.token, self.fence) or now >= lock.until:
            return None, LockResult(0, acquirable_at(lock, self.token), now)
        until = now + lock.ttl
        return LockRecord(lock.fence, until, lock.ttl, lock.holder, lock.queue), LockResult(lock.fence, until, now)


class Release(LockCommand, frozen=True, tag=18):
    """Release a lock or leave its queue.

    The result is false if the requester identified by *token* neither holds the lock nor waits for it.
    """

    token: LockToken

    since = 5
    frees_space = True

    def apply(self, context: ApplyContext, lock: LockRecord | None) -> tuple[LockRecord | None, ChangeResult]:
        return _release(
            context, self.name, lock, [requester for requester in _requesters(lock) if requester.token == self.token]
        )


class Withdraw(LockCommand, frozen=True, tag=20):
    """Undo the ``AcquireAttempt`` with the id *attempt*: release the lock or leave its queue.

    Nothing changes if the client has since retried with another attempt id.
    """

    attempt: LockToken

    since = 6
    frees_space = True

    def apply(self, context: ApplyContext, lock: LockRecord | None) -> tuple[LockRecord | None, ChangeResult]:
        return _release(
            context,
            self.name,
            lock,
            [requester for requester in _requesters(lock) if requester.attempt == self.attempt],
        )


class ForceRelease(LockCommand, frozen=True, tag=21):
    """Release a lock held with the fencing token *fence*, regardless of its holder."""

    fence: Revision

    since = 6
    frees_space = True

    def apply(self, context: ApplyContext, lock: LockRecord | None) -> tuple[LockRecord | None, ChangeResult]:
        return _release(
            context, self.name, lock, [lock.holder] if lock is not None and lock.fence == self.fence else []
        )


class AcquirePart(Acquire, frozen=True, tag=65):
    """An ``Acquire`` that can be part of a transaction, which fails unless it gets the lock.

    The error's code is ``LOCK_TAKEN``. The command never joins the queue.
    """

    since = 11
    key_count = 1

    def apply(self, context: ApplyContext, lock: LockRecord | None) -> tuple[LockRecord | None, LockResult]:
        new, result = super().apply(context, lock)
        if not result.fence:
            raise CommandFailed(LOCK_TAKEN, "another client holds the lock or waits for it")
        return new, result


class ReleasePart(Release, frozen=True, tag=66):
    """A ``Release`` that can be part of a transaction."""

    since = 11
    key_count = 1


def _requesters(lock: LockRecord | None) -> tuple[LockRequester, ...]:
    return () if lock is None else (lock.holder, *lock.queue)


def _release(
    context: ApplyContext, name: bytes, lock: LockRecord | None, matching: Sequence[LockRequester]
) -> tuple[LockRecord | None, ChangeResult]:
    """Release the lock if its holder is in *matching*, or else remove the waiters that are in *matching*."""
    if lock is None:
        return None, ChangeResult(False)
    now = context.cluster_time
    if now < lock.until and lock.holder in matching:
        new = LockRecord(lock.fence, now, lock.ttl, lock.holder, lock.queue)
    else:
        queue = tuple([requester for requester in lock.queue if requester not in matching])
        if queue == lock.queue:
            return None, ChangeResult(False)
        new = LockRecord(lock.fence, lock.until, lock.ttl, lock.holder, queue)
    if new.until <= now:
        # Also notify when a waiter leaves a free lock's queue, so that the next waiter can claim the lock without
        # waiting for that waiter's turn to end.
        context.changes.record(context.revision, FREED, LOCK_NAMESPACE, name, new=None, old=None)
    return new, ChangeResult(True)


def _put(context: ApplyContext, name: bytes, old: LockRecord | None, new: LockRecord, state: StateWriter) -> None:
    """Replace the lock record *old* with *new*, and reschedule the record's eventual deletion.

    If the lock is free and no waiter can still claim it, delete the record now.
    """
    key = _lock_key(name)
    old_sweep_at, sweep_at = 0 if old is None else _sweep_at(old), 0
    if is_abandoned(new, context.cluster_time):
        state.delete(key)
    else:
        swept_at = lazy_sweep_time(_abandoned_at(new), new.ttl) if context.version >= LAZY_SWEEP_SINCE else 0
        new = LockRecord(new.fence, new.until, new.ttl, new.holder, new.queue, swept_at)
        state.put(key, _ENCODER.encode(new.fields))
        sweep_at = _sweep_at(new)
    if sweep_at != old_sweep_at:
        schedule_expiry(state, key, LOCK_NAMESPACE, old_sweep_at, sweep_at)


def _abandoned_at(lock: LockRecord) -> int:
    """Return the time by which *lock* has expired and all its waiters have missed their turn to claim it.

    The time is on the cluster's replicated clock.
    """
    return lock.until + count_claim_windows(lock.queue) * CLAIM_WINDOW_NS


def _sweep_at(lock: LockRecord) -> int:
    """Return when a ``Sweep`` command will delete the record of *lock*, unless the lock changes first.

    The time is on the cluster's replicated clock.
    """
    return lock.swept_at or round_up(_abandoned_at(lock), LEGACY_SWEEP_INTERVAL_NS)


def lock_sweep_times(reader: StateReader) -> Iterator[tuple[bytes, int]]:
    """Yield the state key of each lock, and the time of its entry in the expiry index."""
    for name, lock in scan_locks(reader):
        yield _lock_key(name), _sweep_at(lock)


def lazy_sweep_time(unused_at: int, ttl: int) -> int:
    """Return when to delete the record of a lock with the TTL *ttl* that is unused from the time *unused_at*."""
    return round_up(unused_at, min(SWEEP_INTERVAL_TTLS * ttl, SWEEP_INTERVAL_NS_MAX))


def round_up(time: int, interval: int) -> int:
    """Round *time* up to a multiple of *interval*."""
    return time + -time % interval


def _lock_key(name: bytes) -> bytes:
    return b"l" + name
