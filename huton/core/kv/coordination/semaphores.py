"""The semaphore commands, and the replicated state of semaphores: each one's holders and FIFO queue of waiters.

    state key       state value
    "s" name        a ``SemaphoreRecord``, as a MessagePack array

A semaphore is a lock with several holders, each of which has a *permit*. The leases, the fencing tokens and the claim
windows are those of ``huton.core.kv.coordination.locks``. A request gets a permit in one of two ways:

- There are enough free permits for the request and for all waiters ahead of it.
- A permit is free, and the claim windows of the waiters ahead have passed. Those waiters are dropped from the queue.

Each request states the number of permits. If the numbers differ, the smallest number among the holders, the waiters and
the new request applies. The number of holders therefore never exceeds the number that any holder asked for.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from operator import attrgetter
from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from huton.core.kv.bucket_writer import schedule_expiry
from huton.core.kv.coordination import locks
from huton.core.kv.coordination.locks import (
    CLAIM_WINDOW_NS,
    FREED,
    LOCK_NAMESPACE,
    QUEUE_FULL,
    Acquire,
    ForceRelease,
    LockRequester,
    Release,
    Renew,
    count_claim_windows,
    lazy_sweep_time,
    queue_position,
)
from huton.core.kv.keyspace import prefix_end
from huton.core.kv.results import ChangeResult, LockResult
from huton.core.statemachine import ApplyContext, StateReader, StateWriter
from huton.errors import CommandFailed

SEMAPHORES_SINCE: Final = 9
"""The data version that introduced semaphores."""

PERMITS_MAX: Final = 1_000
"""The maximum number of permits per semaphore. Each command rewrites one record, which lists all holders."""


class PermitRequest(LockRequester, frozen=True, array_like=True):
    """A client that holds a permit or waits for one.

    Attributes:
        permits: the number of permits that the semaphore has according to this client.
        ttl: how long the permit is held after it is acquired or renewed, in nanoseconds.
        fence: the fencing token: the revision at which the permit was acquired. It is 0 for a waiter.
        until: when the permit expires, on the cluster's replicated clock. It is 0 for a waiter.
    """

    permits: int = 0
    ttl: int = 0
    fence: int = 0
    until: int = 0


class SemaphoreRecord(msgspec.Struct, frozen=True, array_like=True):
    """The stored state of a semaphore that has holders or waiters. Times are on the cluster's replicated clock.

    Attributes:
        holders: the holders, in the order in which they acquired their permits. Some permits may have expired.
        queue: the waiters, in order of arrival.
        turn_at: the earliest time at which the first waiter's claim window starts. The window starts later if no permit
            is free at that time.
        swept_at: when a ``Sweep`` command will delete this record, unless the semaphore changes first.
    """

    holders: tuple[PermitRequest, ...] = ()
    queue: tuple[PermitRequest, ...] = ()
    turn_at: int = 0
    swept_at: int = 0

    def as_of(self, now: int) -> SemaphoreRecord:
        """Return the state at the time *now*, without expired permits and without an abandoned queue."""
        schedule = _Schedule(self)
        holders = tuple([holder for holder in self.holders if now < holder.until])
        queue = self.queue if now < schedule.abandoned_at() else ()
        return SemaphoreRecord(holders, queue, min(schedule.turn_at, now), self.swept_at)


class _Schedule:
    """Computes when requests may acquire a permit of *semaphore*, if no permit is renewed or released before then.

    Attributes:
        turn_at: when the first waiter's claim window starts.
    """

    def __init__(self, semaphore: SemaphoreRecord) -> None:
        self._queue = semaphore.queue
        self._permits = min([waiter.permits for waiter in semaphore.queue], default=PERMITS_MAX)
        self._holders = sorted(semaphore.holders, key=attrgetter("until"), reverse=True)
        # Item i is the excess of holders over permits while only the first i + 1 of ``_holders`` remain. It ascends.
        self._excess: list[int] = []
        permits = self._permits
        for count, holder in enumerate(self._holders, 1):
            if holder.permits < permits:
                permits = holder.permits
            self._excess.append(count - permits)
        self.turn_at: Final = max(semaphore.turn_at, self._free_at(1, self._permits))

    def _free_at(self, count: int, permits: int) -> int:
        """Return when *count* permits are free for a request that allows *permits* >= *count* holders."""
        last_to_expire = min(bisect_left(self._excess, 1 - count), permits - count)
        return self._holders[last_to_expire].until if last_to_expire < len(self._holders) else 0

    def overtakes_at(self, windows: int) -> int:
        """Return when the first *windows* claim windows have passed."""
        return self.turn_at + windows * CLAIM_WINDOW_NS

    def abandoned_at(self) -> int:
        """Return when all waiters have missed their turn."""
        return self.overtakes_at(count_claim_windows(self._queue))

    def available_at(self, position: int, windows: int, permits: int) -> int:
        """Return when a request that allows *permits* holders may acquire a permit.

        The request has *position* waiters ahead of it, and those waiters have *windows* claim windows.
        """
        permits = min(permits, self._permits)
        overtakes_at = max(self.overtakes_at(windows), self._free_at(1, permits))
        return min(overtakes_at, self._free_at(position + 1, permits)) if position < permits else overtakes_at


_ENCODER: Final = msgspec.msgpack.Encoder()
_RECORD_DECODER: Final = msgspec.msgpack.Decoder(SemaphoreRecord)


# ---------------------------------------------------------------------- reading


def scan_semaphores(reader: StateReader, start: bytes = b"") -> Iterator[tuple[bytes, SemaphoreRecord]]:
    """Yield (name, record) for the semaphores from the name *start* onward in byte order, including unused ones."""
    for state_key, record in reader.scan(_semaphore_key(start), prefix_end(_semaphore_key(b""))):
        yield state_key[1:], _RECORD_DECODER.decode(record)


def is_permit_held(reader: StateReader, name: bytes, fence: int) -> bool:
    """Return whether a permit of the semaphore *name* is held with the fencing token *fence*."""
    return any(holder.fence == fence and reader.cluster_time < holder.until for holder in _get(reader, name).holders)


def permit_waiter_times(reader: StateReader, name: bytes) -> Mapping[bytes, int]:
    """Map the token of each waiter of the semaphore *name*, in queue order, to when it may acquire a permit.

    The times are on the cluster's replicated clock. They assume that the holders and the queue do not change.
    """
    record = reader.get(_semaphore_key(name))
    return {} if record is None else _waiter_times(record)


@lru_cache(maxsize=8)
def _waiter_times(record: bytes) -> Mapping[bytes, int]:
    """Several waiters read the same *record*, so they share the result."""
    semaphore = _RECORD_DECODER.decode(record)
    schedule, times = _Schedule(semaphore), {}
    nodes_ahead: set[str] = set()
    for position, waiter in enumerate(semaphore.queue):
        times[waiter.token] = schedule.available_at(position, len(nodes_ahead), waiter.permits)
        nodes_ahead.add(waiter.node)
    return times


def _get(reader: StateReader, name: bytes) -> SemaphoreRecord:
    record = reader.get(_semaphore_key(name))
    return SemaphoreRecord() if record is None else _RECORD_DECODER.decode(record)


# --------------------------------------------------------------------- commands


class AcquirePermit(Acquire, frozen=True, tag=27):
    """Acquire one of a semaphore's *permits* for *ttl*. If none is available and *waits* is true, join the queue.

    The other fields, retries and failures are those of ``Acquire``.
    """

    permits: Annotated[int, msgspec.Meta(ge=1, le=PERMITS_MAX)] = 1

    since = SEMAPHORES_SINCE

    def execute(self, context: ApplyContext, state: StateWriter) -> LockResult:
        now = context.cluster_time
        semaphore = _get(state, self.name).as_of(now)
        holders, queue = semaphore.holders, semaphore.queue
        held = queue_position(holders, self.token)
        if held < len(holders):
            # The holder is retrying because the reply was lost.
            return _extend(context, state, self.name, semaphore, held, ttl=self.ttl)
        position, schedule = queue_position(queue, self.token), _Schedule(semaphore)
        windows = count_claim_windows(queue[:position])
        available_at = schedule.available_at(position, windows, self.permits)
        request = PermitRequest(self.token, self.node, self.label, now, permits=self.permits, ttl=self.ttl)
        if now >= available_at:
            ahead = () if now >= schedule.overtakes_at(windows) else queue[:position]
            queue = ahead + queue[position + 1 :]
            holder = replace(request, fence=context.revision, until=now + self.ttl)
            _update(context, state, self.name, semaphore, holders=(*holders, holder), queue=queue)
            return LockResult(holder.fence, holder.until, now)
        if self.waits and position == len(queue):
            if position >= locks.WAITERS_MAX:
                raise CommandFailed(QUEUE_FULL, f"{position} callers are already waiting for this semaphore")
            _update(context, state, self.name, semaphore, holders=holders, queue=(*queue, request))
        return LockResult(0, available_at, now)


class RenewPermit(Renew, frozen=True, tag=28):
    """Restart the TTL of a permit that is held with this *token* and *fence*.

    An expired permit cannot be renewed. The result's ``until`` is then 0.
    """

    since = SEMAPHORES_SINCE

    def execute(self, context: ApplyContext, state: StateWriter) -> LockResult:
        semaphore = _get(state, self.name).as_of(context.cluster_time)
        for index, holder in enumerate(semaphore.holders):
            if (holder.token, holder.fence) == (self.token, self.fence):
                return _extend(context, state, self.name, semaphore, index, ttl=holder.ttl)
        return LockResult(0, 0, context.cluster_time)


class ReleasePermit(Release, frozen=True, tag=29):
    """Release a permit or leave the semaphore's queue.

    The result is false if the requester identified by *token* neither holds a permit nor waits for one.
    """

    since = SEMAPHORES_SINCE

    def execute(self, context: ApplyContext, state: StateWriter) -> ChangeResult:
        semaphore = _get(state, self.name).as_of(context.cluster_time)
        holders = tuple([holder for holder in semaphore.holders if holder.token != self.token])
        queue = tuple([waiter for waiter in semaphore.queue if waiter.token != self.token])
        return ChangeResult(_update(context, state, self.name, semaphore, holders=holders, queue=queue))


class ForceReleasePermit(ForceRelease, frozen=True, tag=30):
    """Release the permit that is held with the fencing token *fence*, regardless of its holder."""

    since = SEMAPHORES_SINCE

    def execute(self, context: ApplyContext, state: StateWriter) -> ChangeResult:
        semaphore = _get(state, self.name).as_of(context.cluster_time)
        holders = tuple([holder for holder in semaphore.holders if holder.fence != self.fence])
        return ChangeResult(_update(context, state, self.name, semaphore, holders=holders, queue=semaphore.queue))


def _extend(
    context: ApplyContext, state: StateWriter, name: bytes, semaphore: SemaphoreRecord, index: int, *, ttl: int
) -> LockResult:
    """Restart the lease of the holder at *index*, so that it lasts for *ttl*."""
    now, holders = context.cluster_time, semaphore.holders
    holder = replace(holders[index], ttl=ttl, until=now + ttl)
    holders = (*holders[:index], holder, *holders[index + 1 :])
    _update(context, state, name, semaphore, holders=holders, queue=semaphore.queue)
    return LockResult(holder.fence, holder.until, now)


def _update(
    context: ApplyContext,
    state: StateWriter,
    name: bytes,
    old: SemaphoreRecord,
    *,
    holders: tuple[PermitRequest, ...],
    queue: tuple[PermitRequest, ...],
) -> bool:
    """Replace the holders and the queue of *old*, the semaphore's current state. Return whether anything changed."""
    if (holders, queue) == (old.holders, old.queue):
        return False
    # A waiter that moves to the front of the queue gets a full claim window, however long a permit has been free.
    new = SemaphoreRecord(holders, queue, old.turn_at if queue[:1] == old.queue[:1] else context.cluster_time)
    key, swept_at = _semaphore_key(name), 0
    if holders or queue:
        swept_at = _sweep_time(new, (*holders, *queue))
        state.put(key, _ENCODER.encode(replace(new, swept_at=swept_at)))
    else:
        state.delete(key)
    if swept_at != old.swept_at:
        schedule_expiry(state, key, LOCK_NAMESPACE, old.swept_at, swept_at)
    if old.queue and (len(holders) != len(old.holders) or len(queue) < len(old.queue)):
        # Some waiters may now get a permit earlier than they expect.
        context.changes.record(context.revision, FREED, LOCK_NAMESPACE, name, new=None, old=None)
    return True


def _sweep_time(semaphore: SemaphoreRecord, requests: Sequence[PermitRequest]) -> int:
    """Return a time by which all permits have expired and all waiters have missed their turn."""
    unused_at = max([_Schedule(semaphore).abandoned_at(), *[request.until for request in requests]])
    return lazy_sweep_time(unused_at, max([request.ttl for request in requests]))


def _semaphore_key(name: bytes) -> bytes:
    return b"s" + name
