"""Repair the work queues of a state that was salvaged from a corrupt disk, and may therefore lack any record.

A job's record says all that the indexes say about it. A job is lost only if that record or its value is.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import groupby

from huton._util.text import quote_bytes
from huton.core.kv.keyspace import prefix_end, scan_cleared_prefixes
from huton.core.kv.keyspace_repair import unused_name
from huton.core.kv.queues.due_index import NEXT_DUE_KEY
from huton.core.kv.queues.fields import TIME_BIAS
from huton.core.kv.queues.limiter import BLOCKED, ID_BYTES, Holder
from huton.core.kv.queues.state import (
    DEAD,
    DELAY_HEADS,
    LAST_JOB_ID_KEY,
    MARK_PREFIX,
    QUEUE_PREFIX,
    READY,
    QueueState,
    decode_job,
    get_queue,
)
from huton.core.statemachine import StateWriter


def repair_queues(state: StateWriter) -> list[str]:
    """Build all indexes again from the readable jobs. Jobs that have no queue get one named ``lost-<number>``."""
    queues: dict[bytes, QueueState] = {}
    for state_key, _ in state.scan(QUEUE_PREFIX, prefix_end(QUEUE_PREFIX)):
        queue = get_queue(state, state_key[1:])
        assert queue is not None
        queues[queue.prefix] = queue
    purged = {prefix: None for prefix, _ in scan_cleared_prefixes(state) if prefix.startswith(LAST_JOB_ID_KEY)}
    for state_key, _ in state.scan(NEXT_DUE_KEY, prefix_end(NEXT_DUE_KEY)):
        state.delete(state_key)
    if state.get(LAST_JOB_ID_KEY) is None:
        _restore_last_id(state, [*queues, *purged])
    losses = []
    stored = state.scan(LAST_JOB_ID_KEY + b"\0", prefix_end(LAST_JOB_ID_KEY))
    for prefix, records in groupby(stored, lambda item: item[0][:9]):
        if prefix in purged:
            continue
        queue = queues.pop(prefix, None)
        if queue is None:
            number = int.from_bytes(prefix[1:], "big")
            queue = QueueState.create(state, unused_name(state, QUEUE_PREFIX, number), number)
            losses.append(f"the name of a queue is unreadable: its jobs are now in the queue {quote_bytes(queue.name)}")
        losses += _rebuild(state, queue, records)
    for queue in queues.values():
        losses += _rebuild(state, queue, ())
    return losses


def _restore_last_id(state: StateWriter, prefixes: list[bytes]) -> None:
    """Store the highest id that a job or a queue still has. *prefixes* are those of the known queues."""
    last = max([prefix[1:] for prefix in prefixes], default=b"")
    for state_key, _ in state.scan(LAST_JOB_ID_KEY, prefix_end(LAST_JOB_ID_KEY)):
        last = max(last, state_key[1:9], state_key[10:] if state_key[9:10] == b"j" else b"")
    # A backup holds the marks of schedules only if this record exists.
    if last or next(state.scan(MARK_PREFIX, prefix_end(MARK_PREFIX)), None) is not None:
        state.put(LAST_JOB_ID_KEY, last or bytes(8))


def _rebuild(state: StateWriter, old: QueueState, records: Iterable[tuple[bytes, bytes]]) -> list[str]:
    """Replace the queue *old* with one that has the readable jobs among its *records*, which are in key order."""
    queue = QueueState.create(state, old.name, old.record.number)
    queue.record.added, queue.record.finished = old.record.added, old.record.finished
    queue.record.failed, queue.record.swept_at = old.record.failed, old.record.swept_at
    count, holders = 0, _rebuild_limits(state, old, queue)
    for state_key, record in records:
        kind = state_key[9:10]
        if kind == b"j":
            job = decode_job(record)
            if job.value is not None or state.get(queue.prefix + b"v" + state_key[10:]) is not None:
                count += 1
                if job.holder in holders and holders[job.holder].job == job.id:
                    _restore_holder(queue, holders[job.holder]).job = job.id
                else:
                    job.holder = ""
                queue.attach(job, READY if job.state == BLOCKED else job.state)
                if job.state != DEAD:
                    queue.claim_key(job)
                continue
        elif kind == b"c":
            continue  # ``_rebuild_limits`` has replaced these.
        elif kind in (b"k", b"v") and queue.get(int.from_bytes(record if kind == b"k" else state_key[10:], "big")):
            continue
        state.delete(state_key)
    queue.save(None)
    expected = old.count(*range(DELAY_HEADS), BLOCKED)
    return (
        [f"the queue {quote_bytes(old.name)} has {count:,} of its {expected:,} jobs left"] if count < expected else []
    )


def _rebuild_limits(state: StateWriter, old: QueueState, queue: QueueState) -> dict[str, Holder]:
    """Give *queue* the readable limits and started holders of *old*. Return all holders of those limits by name."""
    limits, holders = list(old.limiter.limits.stored()), list(old.limiter.holders.stored())
    starts = list(state.scan(old.prefix + b"c", old.prefix + b"d"))
    for prefix in (old.prefix + kind for kind in (b"c", b"g", b"h", b"s")):
        for state_key, _ in list(state.scan(prefix, prefix_end(prefix))):
            state.delete(state_key)
    for limit in limits:
        queue.enable_limits()
        queue.limiter.restore_limit(limit.name, limit.rules, is_declared=limit.is_declared)
    for state_key, pool in starts:
        if queue.limiter.limits[pool[:ID_BYTES]] is not None:
            queue.limiter.cool(pool, int.from_bytes(state_key[-8:], "big") - TIME_BIAS)
    readable = {holder.name: holder for holder in holders if queue.limiter.limits[holder.limit] is not None}
    for holder in readable.values():
        if holder.has_started:
            _restore_holder(queue, holder)
    return readable


def _restore_holder(queue: QueueState, old: Holder) -> Holder:
    limit = queue.limiter.limit(old.limit)
    return queue.limiter.restore_holder(old.name, limit, old.key, old.position, has_started=old.has_started)
