"""The reads of work queues. ``huton.core.kv.queries`` declares the queries that call them.

Each function takes *now*, the current cluster time, if its result depends on the time. All durations in the results
are seconds.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import Final

import msgspec

from huton._util.public import public
from huton.core.kv.keyspace import prefix_end
from huton.core.kv.queues.limiter import BLOCKED
from huton.core.kv.queues.state import (
    DEAD,
    DELAY_HEADS,
    DELAYED,
    LEASED,
    QUEUE_PREFIX,
    READY,
    STATE_NAMES,
    JobRecord,
    QueueState,
    has_jobs,
    index_time,
    mark_key,
    read_queue,
)
from huton.core.statemachine import StateReader

PAGE_VALUE_BYTES: int = 1 << 20
"""A page of dead jobs ends once its values and reasons have this size."""

PAGE_WORK: int = 20_000
"""A page of queues ends once reading it took this many units of work, about 20 ms. See ``huton.core.kv.work``."""

_QUEUE_WORK: Final = 20


@public("huton")
class QueueCounts(msgspec.Struct, frozen=True, array_like=True):
    """The number of jobs of a queue in each state, and the queue's totals since it was created.

    Attributes:
        ready: the jobs that wait for a worker.
        delayed: the jobs that wait for their delay or their backoff to end, or are blocked.
        leased: the jobs that a worker has taken.
        dead: the jobs in the dead-letter list.
        oldest_age: for how many seconds the longest-waiting ready job has been ready, or 0 if there is none.
        added: the total number of jobs that were put.
        finished: the total number of jobs that were acknowledged.
        failed: the total number of failed tries, including expired leases.
        blocked: those of the delayed jobs that wait for a task's limit or rate.
    """

    ready: int = 0
    delayed: int = 0
    leased: int = 0
    dead: int = 0
    oldest_age: float = 0.0
    added: int = 0
    finished: int = 0
    failed: int = 0
    blocked: int = 0


class JobInfo(msgspec.Struct, frozen=True, array_like=True):
    """A stored job.

    Attributes:
        state: "ready", "delayed", "leased" or "dead". A blocked job is "delayed".
        value: the job's value, or its beginning if the read limited it.
        size: the length of the whole value.
        key: the deduplication key, or b"".
        attempts: the deliveries so far, without those that were released.
        reason: why the last try failed, or "".
        age: the seconds since the put.
        state_age: the seconds since the job died or became ready. It is negative while the job is delayed.
    """

    id: int
    state: str
    value: bytes
    size: int
    key: bytes
    priority: int
    attempts: int
    tries: int
    reason: str
    age: float
    state_age: float


JobsPage = tuple[list[JobInfo], bool]
"""Jobs in the order of their ids, and whether more follow."""

QueuesPage = tuple[list[tuple[bytes, QueueCounts]], bool]
"""The names of queues in byte order with their counts, and whether more follow."""


def ready_at(reader: StateReader, name: bytes) -> int | None:
    """Return 0 if the queue has a ready job, or else when its next delay or lease ends, or None if there is none."""
    queue = read_queue(reader, name)
    return None if queue is None else 0 if queue.record.roots[READY] else queue.next_due()


def is_leased(reader: StateReader, name: bytes, id: int, fence: int) -> bool:
    """Return whether the lease of the delivery *fence* of the job *id* is valid."""
    queue = read_queue(reader, name)
    return queue is not None and queue.get_leased(id, fence, reader.cluster_time) is not None


def get_mark(reader: StateReader, name: bytes, schedule: bytes) -> int | None:
    """Return the last slot of *schedule* that was enqueued, or None if there was none."""
    record = reader.get(mark_key(name, schedule))
    return None if record is None else int.from_bytes(record, "big")


def queue_counts(reader: StateReader, name: bytes, now: int) -> QueueCounts:
    """Return the counts of the queue *name*. They are all 0 if there is no such queue."""
    queue = read_queue(reader, name)
    return QueueCounts() if queue is None else _counts(queue, max(now, reader.cluster_time))


def list_queues(
    reader: StateReader, now: int, after: bytes, limit: int, prefixes: Sequence[bytes] | None = None
) -> QueuesPage:
    """Return up to *limit* queues whose names sort after *after*, and start with one of *prefixes* if it is given."""
    found: list[tuple[bytes, QueueCounts]] = []
    now, work = max(now, reader.cluster_time), 0
    for prefix in (b"",) if prefixes is None else sorted(prefixes):
        # One prefix can include the next, whose names are then in the page already.
        start = QUEUE_PREFIX + max(prefix, (found[-1][0] if found else after) + b"\0")
        stop = prefix_end(QUEUE_PREFIX + prefix)
        for state_key, _ in reader.scan(start, stop) if start < stop else ():
            if len(found) >= limit or work >= PAGE_WORK:
                return found, True
            queue = read_queue(reader, state_key[1:])
            assert queue is not None
            found.append((queue.name, _counts(queue, now)))
            work += _QUEUE_WORK + queue.meter.spent
    return found, False


def scan_queue_names(reader: StateReader, after: bytes, limit: int) -> list[tuple[bytes, bool]]:
    """Return the first *limit* names of queues after *after*, each with whether the queue has jobs."""
    records = reader.scan(QUEUE_PREFIX + after + b"\0", prefix_end(QUEUE_PREFIX))
    return [(state_key[1:], has_jobs(record)) for state_key, record in islice(records, limit)]


def _counts(queue: QueueState, now: int) -> QueueCounts:
    ready, delayed, record = queue.index(READY), queue.index(DELAYED), queue.record
    # A delayed job counts as ready once it is due, even if no command has moved it yet.
    due = sum([len(positions) for positions in queue.due_delays(now)])
    oldest = index_time(queue.index(DELAY_HEADS).root.keys[0]) if due else now
    position = 0
    while position < len(ready):  # The first job of each priority is its oldest.
        key = ready.at(position)[0]
        # A holder's position can be much older than its job.
        oldest = min(oldest, queue.get_indexed(key).at if queue.has_limits else index_time(key))
        position = ready.rank(key[:2] + b"\xff")
    leased, dead, age = len(queue.index(LEASED)), len(queue.index(DEAD)), (now - oldest) / 1e9
    blocked, totals = queue.count(BLOCKED), (record.added, record.finished, record.failed)
    return QueueCounts(len(ready) + due, len(delayed) - due + blocked, leased, dead, age, *totals, blocked)


def dead_jobs(
    reader: StateReader, name: bytes, now: int, after: int, limit: int, *, value_bytes: int | None
) -> JobsPage:
    """Return up to *limit* dead jobs whose ids are above *after*, with at most *value_bytes* of each value."""
    queue = read_queue(reader, name)
    if queue is None:
        return [], False
    dead, size = queue.index(DEAD), 0
    start = dead.rank((after + 1).to_bytes(8, "big"))
    jobs: list[JobInfo] = []
    for key in dead.keys(start, start + limit):
        jobs.append(_describe(queue, queue.get_indexed(key), max(now, reader.cluster_time), value_bytes))
        # Bytes that are read but not returned cost less.
        size += len(jobs[-1].value) + len(jobs[-1].reason) + jobs[-1].size // 16
        if size >= PAGE_VALUE_BYTES:
            break
    return jobs, start + len(jobs) < len(dead)


def last_failures(reader: StateReader, name: bytes, now: int, limit: int) -> list[tuple[int, int, str, float]]:
    """Return the id, attempts, reason and seconds since its death of the *limit* dead jobs with the highest ids.

    Unlike ``dead_jobs``, this function reads no long values.
    """
    queue, now = read_queue(reader, name), max(now, reader.cluster_time)
    if queue is None:
        return []
    jobs = [queue.get_indexed(key) for key in islice(queue.index(DEAD).keys(reverse=True), limit)]
    return [(job.id, job.attempts, job.reason, (now - job.at) / 1e9) for job in jobs]


def get_job(reader: StateReader, name: bytes, now: int, id: int) -> JobInfo | None:
    """Return the job *id*, or None if it was acknowledged or deleted, or never was in this queue."""
    queue = read_queue(reader, name)
    job = None if queue is None else queue.get(id)
    return None if queue is None or job is None else _describe(queue, job, max(now, reader.cluster_time), None)


def _describe(queue: QueueState, job: JobRecord, now: int, value_bytes: int | None) -> JobInfo:
    value = queue.value(job)
    is_due = job.state == DELAYED and job.at <= now
    state = STATE_NAMES[READY if is_due else DELAYED if job.state == BLOCKED else job.state]
    fields = (job.key, job.priority, job.attempts, job.tries, job.reason)
    return JobInfo(
        job.id, state, value[:value_bytes], len(value), *fields, (now - job.created_at) / 1e9, (now - job.at) / 1e9
    )
