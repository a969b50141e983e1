"""The replicated state of work queues, and the moves of a job between its states.

    state key                           state value
    "j"                                 u64: the last job id assigned, in any queue
    "q" name                            a ``QueueRecord``, as a MessagePack array
    "j" number u64 "j" id u64           a ``JobRecord``, as a MessagePack array
    "j" number u64 "v" id u64           a job's value, if it is longer than ``INLINE_VALUE_BYTES_MAX``
    "j" number u64 "k" key              u64: the id of the unfinished job that has this deduplication key
    "j" number u64 "p" id u64           a page of one of the queue's indexes
    "t" length-of-name u8 name schedule     u64: the schedule's mark, which is the last slot that was enqueued

              put with a delay            due                take              acknowledge
             ─────────────────► DELAYED ───────► READY ─────────────► LEASED ─────────────► (deleted)
                                   ▲             ▲   ▲ release, expiry │ │ │
                                   │      revive │   └─────────────────┘ │ │ retry
                                   │            DEAD ◄───────────────────┘ │
                                   │                  fail, no try left    │
                                   └───────────────────────────────────────┘

Each state has an index, a tree (``huton.core.kv.trees.tree``) whose keys end with the job's id. The keys of READY and
DELAYED sort by priority and then by the time at which the job became or becomes ready. Those of LEASED sort by the end
of the lease. A fifth index, DELAY_HEADS, has the time of the first delayed job of each priority. It gives the earliest
of all delays, and the priorities that have due jobs, so a take finds the most urgent of a million due jobs without
moving the others. Times are cluster time.

A job with a *holder* is BLOCKED instead of READY until its limit admits it; see ``huton.core.kv.queues.limiter``.

A queue with delayed or leased jobs has one entry in ``huton.core.kv.queues.due_index``, so that the leader's ``Sweep``
moves the jobs that are due. Consumers therefore need no timers: they watch ``QUEUE_NAMESPACE``, which gets a change for
the queue's name whenever jobs become ready.

The cluster cannot tell a dead worker from one that an outage has cut off, so an expired lease uses a try. From data
version 10, the job remembers its last expiries, and a worker's late settlement undoes its own.

Queues belong to no bucket, so clearing buckets and eviction never delete a job. A queue's number is the id of its first
job. A purge discards all records with that number, and the next put starts a new queue, unless limits are in use.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice
from struct import Struct
from typing import Final

import msgspec

from huton._util.pacing import paced
from huton.core.kv.keyspace import discard_prefix
from huton.core.kv.limits import BUCKET_NAME_BYTES_MAX, INTEGER_MAX
from huton.core.kv.queues.due_index import reschedule
from huton.core.kv.queues.fields import ALONE, APART, FAIR_TRIES_SINCE, PRIORITY_MAX, TIME_BIAS, TOGETHER
from huton.core.kv.queues.limiter import BLOCKED, RATE, REVOCABLE, REVOCATION_SINCE, TIMERS, Holder, Limiter
from huton.core.kv.scratch import ScratchState
from huton.core.kv.trees.pages import Page, PageStore
from huton.core.kv.trees.tree import Tree
from huton.core.kv.work import WorkMeter
from huton.core.statemachine import ApplyContext, StateReader, StateWriter

QUEUE_NAMESPACE: Final = b"queues".ljust(BUCKET_NAME_BYTES_MAX + 1)
"""The namespace of the changes that wake consumers. It is too long to be a bucket name."""

JOBS_READY: Final = "ready"
"""The kind of change that watchers receive when jobs become ready."""

LAST_JOB_ID_KEY: Final = b"j"
QUEUE_PREFIX: Final = b"q"
MARK_PREFIX: Final = b"t"

READY: Final = 0
DELAYED: Final = 1
LEASED: Final = 2
DEAD: Final = 3
STATE_NAMES: Final = ("ready", "delayed", "leased", "dead")

DELAY_HEADS: Final = 4
"""The number of the index that follows those of the four states."""

INLINE_VALUE_BYTES_MAX: int = 256
"""The longest value that a job's own record holds. A longer one has a record that is written only once."""

LEASE_EXPIRED: Final = "the lease expired"
"""The reason that is stored for a try whose worker neither settled the job nor renewed its lease."""

WORKER_BLOCKED: Final = "the lease expired while the worker was blocked or paused"
"""The reason that a worker reports if it notices such an expiry before the cluster does."""

LOST_WORKER_REASONS: Final = (LEASE_EXPIRED, WORKER_BLOCKED)
"""A job whose last try failed for one of these reasons is a *suspect*: it may have killed or blocked its worker."""

ALONE_FROM_ATTEMPT: Final = 3
"""A suspect runs alone from this attempt on, and in its last one."""

EXPIRED_LEASES_MAX: Final = 16
"""A job remembers this many expired leases. The try of an older one can no longer be refunded."""

IDLE_NS: int = 600_000_000_000
"""A queue is swept this long after it became empty, and may then be deleted; see ``huton.core.kv.queues.retention``."""

IDLE_QUEUES_SINCE: Final = 10
"""The first data version that deletes idle queues."""

_LIMITED_BAND: Final = 0xFFFF
"""Stands for the priority of all delayed jobs that have a holder, so that they reach the limiter in time order."""

PUT_DUE_JOBS_MAX: int = 16
"""A put for a holder first ends this many such delays. If more are due, its job waits behind them."""


_READY_KEY: Final = Struct(">HQQ")
_TIMED_KEY: Final = Struct(">QQ")
_ID: Final = Struct(">Q")
_KEY_BYTES: Final = (_READY_KEY.size, _READY_KEY.size, _TIMED_KEY.size, _ID.size, _TIMED_KEY.size)


class ExpiredLease(msgspec.Struct, array_like=True, gc=False):
    """What is needed to undo the expiry of the delivery *fence*.

    Attributes:
        attempts, at, reason: those of the job before the expiry.
        used_try: whether the expiry counted as a try.
        is_superseded: whether the job has been delivered again.
    """

    fence: int
    attempts: int
    at: int
    reason: str
    used_try: bool = True
    is_superseded: bool = False


class JobRecord(msgspec.Struct, array_like=True, gc=False):
    """The stored state of a job. Times are cluster time, and durations are nanoseconds.

    Attributes:
        value: the job's value, or None if it has a record of its own.
        key: the deduplication key, or b"".
        lease, tries, backoff_min, backoff_max: the settings of the put.
        created_at: the time of the put.
        at: when the job became or becomes ready. For a dead job, when it died.
        state: ``READY``, ``DELAYED``, ``LEASED`` or ``DEAD``.
        attempts: the deliveries so far, including the current one, and without those that were released.
        fence: the revision of the current delivery, or 0.
        until: when the current lease expires, or 0.
        reason: why the last try failed.
        expired: the expired leases that their workers have not settled, the oldest first. Stored only if there are any.
        holder, position: the name and the position of the job's holder. Stored only if it has one.
    """

    id: int
    value: bytes | None
    key: bytes
    priority: int
    lease: int
    tries: int
    backoff_min: int
    backoff_max: int
    created_at: int
    at: int
    state: int = READY
    attempts: int = 0
    fence: int = 0
    until: int = 0
    reason: str = ""
    expired: tuple[ExpiredLease, ...] = ()
    holder: str = ""
    position: int = 0


class QueueRecord(msgspec.Struct, array_like=True):
    """The stored state of a queue, apart from its jobs.

    Attributes:
        number: the number in the state keys of the queue's other records.
        roots: the encoded root page of each index, or b"" if the index is empty.
        last_page_id: the last id given to a page.
        swept_at: the time of the queue's entry in the due index, or 0. No job is due earlier, except after a
            ``Sweep`` that had too many jobs to move.
        added, finished, failed: the numbers of jobs that were put, of acknowledged jobs, and of failed tries.
    """

    number: int
    roots: list[bytes]
    last_page_id: int = 0
    swept_at: int = 0
    added: int = 0
    finished: int = 0
    failed: int = 0


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_page: Final = msgspec.msgpack.Decoder().decode
_decode_queue: Final = msgspec.msgpack.Decoder(QueueRecord).decode
decode_job: Final = msgspec.msgpack.Decoder(JobRecord).decode


def index_key(job: JobRecord) -> bytes:
    """Return the key of *job* in the index of its state, which must not be ``BLOCKED``."""
    if job.state <= DELAYED:
        if job.holder:
            band, time = (PRIORITY_MAX - job.priority, job.position) if job.state == READY else (_LIMITED_BAND, job.at)
            return _READY_KEY.pack(band, time + TIME_BIAS, job.id)
        return _READY_KEY.pack(PRIORITY_MAX - job.priority, job.at + TIME_BIAS, job.id)
    if job.state == DEAD:
        return _ID.pack(job.id)
    return _TIMED_KEY.pack(job.until + TIME_BIAS, job.id)


def isolation_level(job: JobRecord) -> int:
    """Return the isolation that the next delivery of the ready *job* needs."""
    if job.reason not in LOST_WORKER_REASONS:
        return TOGETHER
    return ALONE if job.attempts + 1 >= min(job.tries, ALONE_FROM_ATTEMPT) else APART


def head_key(key: bytes) -> bytes:
    """Return the key in ``DELAY_HEADS`` for the first *key* of a priority in the index of delayed jobs."""
    return key[2:10] + key[:2].rjust(8, b"\0")


def index_id(key: bytes) -> int:
    """Return the job's id in a *key* of the index of any state."""
    return int.from_bytes(key[-8:], "big")


def index_time(key: bytes) -> int:
    """Return the time in a *key* of any index except that of dead jobs."""
    return int.from_bytes(key[-16:-8], "big") - TIME_BIAS


def _time_bound(time: int) -> bytes:
    """Return bytes that sort after all keys that start with *time* or an earlier time, and before all other keys."""
    return _ID.pack(time + 1 + TIME_BIAS)


def mark_key(name: bytes, schedule: bytes) -> bytes:
    """Return the state key of the mark of *schedule* in the queue *name*."""
    return MARK_PREFIX + bytes((len(name),)) + name + schedule


class QueueState:
    """One queue, as one command reads and changes it. ``save`` writes the changes.

    A job that is in no index is *detached*. The caller of ``detach`` must pass the job on
    to ``attach``, ``fail_try`` or ``delete``.

    Attributes:
        name: the queue's name.
        record: the queue's own record.
        prefix: the start of the state keys of the queue's other records.
        meter: counts the work on the indexes.
    """

    def __init__(self, state: StateWriter, name: bytes, record: QueueRecord) -> None:
        self.name = name
        self.record = record
        self.prefix = LAST_JOB_ID_KEY + _ID.pack(record.number)
        self.meter = WorkMeter(INTEGER_MAX)
        self._state = state
        self._pages = PageStore(state, record.number, record.last_page_id)
        self._pages.prefix = self.prefix
        self._indexes: list[Tree | None] = [None] * (REVOCABLE + 1)
        self._changed = [False] * (REVOCABLE + 1)
        self._limiter: Limiter | None = None
        # The priorities, as the first two bytes of their keys, that ``_restore_heads`` must add to ``DELAY_HEADS``.
        self._removed_heads: dict[bytes, None] = {}
        self._has_new_ready = False
        self._scheduled_at = record.swept_at
        self._is_swept = False

    @classmethod
    def create(cls, state: StateWriter, name: bytes, number: int) -> QueueState:
        """Return a new, empty queue. No other queue may ever have had this *number*."""
        return cls(state, name, QueueRecord(number, [b""] * len(_KEY_BYTES)))

    # ------------------------------------------------------------------ reading

    @property
    def has_limits(self) -> bool:
        """Whether the queue has the indexes ``BLOCKED`` and ``TIMERS``."""
        return len(self.record.roots) > BLOCKED

    @property
    def limiter(self) -> Limiter:
        """The queue's limits. Call ``enable_limits`` before changing them."""
        if self._limiter is None:
            self._limiter = Limiter(self._state, self.prefix, self.index, self._index_to_change)
        return self._limiter

    def count(self, *job_states: int) -> int:
        """Return the number of jobs in *job_states*."""
        return sum([len(self.index(each)) for each in job_states if each < len(self.record.roots)])

    def index(self, job_state: int) -> Tree:
        """Return the index of the jobs in *job_state*, or the index ``DELAY_HEADS``, for reading."""
        tree = self._indexes[job_state]
        if tree is None:
            encoded = self.record.roots[job_state]
            root = Page(_decode_page(encoded) if encoded else [[], [], [], []])
            size = root.count() * _KEY_BYTES[job_state] if job_state < BLOCKED else None
            tree = self._indexes[job_state] = Tree(self._pages, self.meter, root, size)
        return tree

    def first_key(self, job_state: int) -> bytes | None:
        """Return the first key in the index of *job_state*, or None if it is empty."""
        if self._indexes[job_state] is None and not self.record.roots[job_state]:
            return None
        keys = self.index(job_state).root.keys
        return keys[0] if keys else None

    def next_due(self) -> int | None:
        """Return when the next delay, lease or timer of a limit ends, or None if there is none."""
        self._restore_heads()
        keys = [key for key in (self.first_key(DELAY_HEADS), self.first_key(LEASED)) if key is not None]
        due, timer = index_time(min(keys)) if keys else None, self.next_timer()
        return due if timer is None else min(timer, due or timer)

    def next_timer(self) -> int | None:
        """Return when the next limit is due, or None if none is."""
        key = self.first_key(TIMERS) if self.has_limits else None
        return None if key is None else index_time(key)

    def due_delays(self, now: int) -> Iterator[range]:
        """Yield the positions, in the index of delayed jobs, of each priority's due jobs. The highest comes first."""
        self._restore_heads()
        if (first := self.first_key(DELAY_HEADS)) is not None and index_time(first) <= now:
            heads, delayed, bound = self.index(DELAY_HEADS), self.index(DELAYED), _time_bound(now)
            for priority in sorted([key[-2:] for key in heads.keys(0, heads.rank(bound))]):
                yield range(delayed.rank(priority), delayed.rank(priority + bound))

    def get(self, id: int) -> JobRecord | None:
        """Return the job *id*, or None if the queue has no such job."""
        record = self._state.get(self.prefix + b"j" + _ID.pack(id))
        return None if record is None else decode_job(record)

    def get_indexed(self, key: bytes) -> JobRecord:
        """Return the job that has *key* in an index."""
        record = self._state.get(self.prefix + b"j" + key[-8:])
        assert record is not None, "the record of a job is missing"
        return decode_job(record)

    def get_leased(self, id: int, fence: int, now: int) -> JobRecord | None:
        """Return the job *id* if the lease of the delivery *fence* is valid at the time *now*."""
        job = self.get(id)
        return job if job is not None and job.fence == fence and now < job.until else None

    def value(self, job: JobRecord) -> bytes:
        """Return the value of *job*."""
        value = job.value if job.value is not None else self._state.get(self.prefix + b"v" + _ID.pack(job.id))
        assert value is not None, "the value of a job is missing"
        return value

    def key_owner(self, key: bytes) -> int:
        """Return the id of the unfinished job that holds the deduplication *key*, or 0."""
        return int.from_bytes(self._state.get(self.prefix + b"k" + key) or b"", "big")

    # ------------------------------------------------------------------ changing

    def add(self, job: JobRecord) -> None:
        """Store the new *job*, whose record holds its whole value."""
        if job.value is not None and len(job.value) > INLINE_VALUE_BYTES_MAX:
            self._state.put(self.prefix + b"v" + _ID.pack(job.id), job.value)
            job.value = None
        self.attach(job, job.state)

    def attach(self, job: JobRecord, job_state: int) -> None:
        """Store the detached *job* in *job_state*. For a job with a holder, the limiter decides whether it is ready."""
        if job.holder and job_state != LEASED:
            holder = self.limiter.holder(job.holder)
            self.limiter.set_job(holder, job.id, job.priority)
            if job_state in (READY, BLOCKED):
                job_state = READY if self.limiter.arrive(holder, job.at) else BLOCKED
                job.position = holder.position or 0
            else:
                self.limiter.free(holder, RATE)
        self._store(job, job_state)

    def _store(self, job: JobRecord, job_state: int) -> None:
        job.state = job_state
        if job_state != LEASED:
            job.fence = job.until = 0
        if job_state != BLOCKED:
            key = index_key(job)
            self._index_to_change(job_state, key).put(key)
        fields = job if job.holder else msgspec.structs.astuple(job)[: -2 if job.expired else -3]
        self._state.put(self.prefix + b"j" + _ID.pack(job.id), _encode(fields))
        if job_state == READY:
            self._has_new_ready = True
        elif job_state < DEAD:
            due, record = job.until if job_state == LEASED else job.at, self.record
            if not record.swept_at or due < record.swept_at:
                record.swept_at = max(due, 1)

    def detach(self, job: JobRecord) -> JobRecord:
        """Remove *job* from the index of its state, and return it."""
        if job.state == BLOCKED:
            self.limiter.leave_wait_queue(self.limiter.holder(job.holder))
        else:
            key = index_key(job)
            self._index_to_change(job.state, key).remove(key)
        return job

    def delete(self, job: JobRecord) -> None:
        """Delete the records of the detached *job*, and its holder unless that has started."""
        if job.holder:
            holder = self.limiter.holder(job.holder)
            holder.job = 0
            if holder.has_started:
                self.limiter.free(holder, RATE)
            else:
                self.limiter.release(holder)
        self._state.delete(self.prefix + b"j" + _ID.pack(job.id))
        if job.value is None:
            self._state.delete(self.prefix + b"v" + _ID.pack(job.id))
        self._release_key(job)

    def enable_limits(self) -> None:
        """Add the indexes that limits need, unless the queue has them."""
        if not self.has_limits:
            self.record.roots += [b"", b""]
            self._changed[BLOCKED] = True

    def remove_job_of(self, holder: Holder, *, keeps_job: bool) -> None:
        """Leave *holder* without a job. See ``Release`` for what happens to that job."""
        if holder.job and (job := self.get(holder.job)) is not None:
            self.detach(job)
            job.holder, holder.job = "", 0
            if keeps_job or job.state in (LEASED, DEAD):
                self._store(job, READY if job.state == BLOCKED else job.state)
            else:
                self.delete(job)

    def end_limited_delays(self, now: int) -> bool:
        """End a few due delays of jobs that have a holder, and return whether none is left."""
        if not 0 < self.record.swept_at <= now:
            return True
        delayed, band = self.index(DELAYED), _LIMITED_BAND.to_bytes(2, "big")
        start, stop = delayed.rank(band), delayed.rank(band + _time_bound(now))
        for key in list(delayed.keys(start, min(stop, start + PUT_DUE_JOBS_MAX))):
            self.attach(self.detach(self.get_indexed(key)), READY)
        return stop - start <= PUT_DUE_JOBS_MAX

    def claim_key(self, job: JobRecord) -> None:
        """Let *job* hold its deduplication key, unless it has none or another job holds it."""
        if job.key and not self.key_owner(job.key):
            self._state.put(self.prefix + b"k" + job.key, _ID.pack(job.id))

    def fail_try(self, job: JobRecord, reason: str, now: int, ready_at: int | None, version: int) -> None:
        """Record that the current try of the detached *job* has failed.

        The job is ready again at *ready_at*. It dies if *ready_at* is None, or if it has no tries left. A job that
        becomes a suspect in its last try repeats that try alone, unless it may run only once.
        """
        is_new_suspect = reason in LOST_WORKER_REASONS and job.reason not in LOST_WORKER_REASONS
        if is_new_suspect and ready_at is not None and job.attempts == job.tries > 1 and version >= FAIR_TRIES_SINCE:
            job.attempts -= 1
            if job.expired and job.expired[-1].fence == job.fence:
                job.expired[-1].used_try = False
        self.record.failed += 1
        job.reason = reason
        if ready_at is None or job.attempts >= job.tries:
            job.at = now
            self._release_key(job)
            self.attach(job, DEAD)
        else:
            job.at = ready_at
            self.attach(job, DELAYED if ready_at > now else READY)

    def move_due(self, now: int, limit: int, version: int) -> None:
        """End up to *limit* expired leases, the oldest first, and as many due delays, in the order of delivery."""
        if not 0 < self.record.swept_at <= now:
            return
        for _ in range(limit):
            if (key := self.first_key(LEASED)) is None or index_time(key) > now:
                break
            job = self.detach(self.get_indexed(key))
            if version >= FAIR_TRIES_SINCE:
                expired = ExpiredLease(job.fence, job.attempts, job.at, job.reason)
                job.expired = (*job.expired, expired)[-EXPIRED_LEASES_MAX:]
            # The job returns to its old position, so that a crashed worker costs it only the lease.
            self.fail_try(job, LEASE_EXPIRED, now, job.at, version)
        keys = chain.from_iterable(self.index(DELAYED).keys(due.start, due.stop) for due in self.due_delays(now))
        for key in list(islice(keys, limit)):
            self.attach(self.detach(self.get_indexed(key)), READY)
        if (timer := self.next_timer()) is not None and timer <= now:
            self.limiter.fire_timers(now, limit)
            self._advance_wait_queues(version)
            self.limiter.save_timers(now)
        # A queue that still has due jobs waits behind the other due queues, so that its backlog does not delay them.
        due = self.next_due()
        self.record.swept_at = 0 if due is None else max(due, now)

    def save(self, context: ApplyContext | None) -> None:
        """Write the changes, and wake the consumers if jobs became ready. A restore has no *context*."""
        record = self.record
        if self._limiter is not None:
            self._advance_wait_queues(0 if context is None else context.version)
            self._limiter.save(0 if context is None else context.cluster_time)
            self._limiter = None  # It refers to this object.
            if self._changed[TIMERS] and (timer := self.next_timer()) is not None:
                record.swept_at = min(timer, record.swept_at or timer)
        if record.swept_at == self._scheduled_at and not any(self._changed) and context is not None:
            return
        self._restore_heads()
        for job_state, tree in enumerate(self._indexes):
            if tree is not None and self._changed[job_state]:
                record.roots[job_state] = _encode(tree.root.fields()) if tree.root.keys else b""
        self._pages.flush()
        record.last_page_id = self._pages.last_id
        if not any(record.roots) and not self._is_swept and context and context.version >= IDLE_QUEUES_SINCE:
            record.swept_at = context.cluster_time + IDLE_NS
        self._state.put(QUEUE_PREFIX + self.name, _encode(record))
        if record.swept_at != self._scheduled_at:
            reschedule(self._state, self.name, self._scheduled_at, record.swept_at)
        if context is not None and self._has_new_ready and record.roots[READY]:
            context.changes.record(context.revision, JOBS_READY, QUEUE_NAMESPACE, self.name, new=None, old=None)

    def purge(self, context: ApplyContext) -> int:
        """Apply a ``PurgeQueue``, and return the number of deleted jobs. ``Sweep`` commands reclaim the space."""
        if self.has_limits and self.limiter.is_in_use():
            keys = chain.from_iterable(self.index(each).keys() for each in (DEAD, DELAYED, LEASED, READY))
            batch = list(paced(keys))
            for key in paced(batch):
                self.delete(self.detach(self.get_indexed(key)))
            self.save(context)
            return len(batch)
        count = self.count(READY, DELAYED, LEASED, DEAD)
        self._state.delete(QUEUE_PREFIX + self.name)
        reschedule(self._state, self.name, self._scheduled_at, 0)
        discard_prefix(self._state, self.prefix)
        return count

    def mark_unscheduled(self) -> None:
        """Note that the queue's entry in the due index was removed. ``save`` adds a new one if it is needed."""
        self._scheduled_at = 0
        self._is_swept = True
        self._changed[LEASED] = True  # The record must be written even if no job moves.

    def _advance_wait_queues(self, version: int) -> None:
        if version >= REVOCATION_SINCE and len(self.record.roots) == REVOCABLE:
            self.record.roots.append(b"")
        while True:
            for id in self.limiter.advance():
                self._store(self.get_indexed(_ID.pack(id)), READY)
            if version < REVOCATION_SINCE or (holder := self.limiter.revoke()) is None:
                return
            if (job := self.get_indexed(_ID.pack(holder.job))).state in (READY, BLOCKED):
                self.attach(self.detach(job), READY)

    def _index_to_change(self, job_state: int, key: bytes = b"") -> Tree:
        """Return the index of *job_state*, to which the caller is about to add *key*, or from which it removes it."""
        self._changed[job_state] = True
        if job_state == DELAYED and (priority := key[:2]) not in self._removed_heads:
            # The head is restored once for the whole command, however many jobs of this priority it changes.
            self._removed_heads[priority] = None
            self._changed[DELAY_HEADS] = True
            if (head := self._find_head(priority)) is not None:
                self.index(DELAY_HEADS).remove(head)
        return self.index(job_state)

    def _restore_heads(self) -> None:
        for priority in self._removed_heads:
            if (head := self._find_head(priority)) is not None:
                self.index(DELAY_HEADS).put(head)
        self._removed_heads.clear()

    def _find_head(self, priority: bytes) -> bytes | None:
        delayed = self.index(DELAYED)
        position = delayed.rank(priority)
        key = delayed.at(position)[0] if position < len(delayed) else b""
        return head_key(key) if key.startswith(priority) else None

    def _release_key(self, job: JobRecord) -> None:
        if job.key and self.key_owner(job.key) == job.id:
            self._state.delete(self.prefix + b"k" + job.key)


def get_queue(state: StateWriter, name: bytes) -> QueueState | None:
    """Return the queue *name*, or None if it was never used or has been deleted."""
    record = state.get(QUEUE_PREFIX + name)
    return None if record is None else QueueState(state, name, _decode_queue(record))


def has_jobs(record: bytes) -> bool:
    """Return whether the queue with the encoded *record* has a job in any state."""
    return any(_decode_queue(record).roots[:TIMERS])


def read_queue(reader: StateReader, name: bytes) -> QueueState | None:
    """Like ``get_queue``, for reading only."""
    return get_queue(ScratchState(reader), name)


def sweep_queue(context: ApplyContext, state: StateWriter, name: bytes, limit: int) -> None:
    """Move the due jobs of the queue *name*, which ``pop_due_queues`` has returned. See ``move_due`` for *limit*."""
    queue = get_queue(state, name)
    assert queue is not None, "the due index names a missing queue"
    queue.mark_unscheduled()
    queue.move_due(context.cluster_time, limit, context.version)
    queue.save(context)
