"""Check all work queues of a state for leaked records, missing records and broken invariants. This reads everything."""

from __future__ import annotations

from collections import defaultdict

from huton.core.kv.keyspace import HAS_CLEARED_KEY, prefix_end, scan_cleared_prefixes
from huton.core.kv.queues.due_index import NEXT_DUE_KEY, due_key
from huton.core.kv.queues.limiter import BLOCKED, ID_BYTES, REVOCABLE, TIMERS, Pool, limit_id
from huton.core.kv.queues.state import (
    DEAD,
    DELAY_HEADS,
    DELAYED,
    LAST_JOB_ID_KEY,
    LEASED,
    QUEUE_PREFIX,
    STATE_NAMES,
    JobRecord,
    QueueState,
    decode_job,
    head_key,
    index_key,
    index_time,
    read_queue,
)
from huton.core.kv.scratch import ScratchState
from huton.core.kv.trees.pages import Page, PageStore
from huton.core.statemachine import StateReader


def audit_queues(reader: StateReader) -> list[str]:
    """Return a description of each defect in the queues of *reader*. A sound state has none.

    A record is leaked if it belongs to no queue, and no ``Sweep`` command will delete it.
    """
    audit = _Audit(reader)
    for state_key, _ in reader.scan(QUEUE_PREFIX, prefix_end(QUEUE_PREFIX)):
        queue = read_queue(reader, state_key[1:])
        assert queue is not None
        audit.check_queue(queue)
    audit.check_garbage()
    return audit.problems


class _Audit:
    def __init__(self, reader: StateReader) -> None:
        self.problems: list[str] = []
        self._reader = reader
        self._unclaimed = dict(reader.scan(LAST_JOB_ID_KEY, prefix_end(LAST_JOB_ID_KEY)))
        self._last_id = int.from_bytes(self._unclaimed.pop(LAST_JOB_ID_KEY, b""), "big")
        self._due = dict(reader.scan(due_key(0, b""), prefix_end(NEXT_DUE_KEY)))
        self._discarded = {prefix: None for prefix, _ in scan_cleared_prefixes(reader)}

    def check_queue(self, queue: QueueState) -> None:
        if queue.prefix in self._discarded or queue.record.number > self._last_id:
            self.problems.append(f"the queue {queue.name!r} has the number of a purged or of a future queue")
        pages = PageStore(ScratchState(self._reader))
        pages.prefix = queue.prefix
        for job_state, state_name in enumerate(STATE_NAMES):
            keys: list[bytes] = []
            self._walk(pages, queue.index(job_state).root, keys)
            if keys != sorted(dict.fromkeys(keys)):
                self.problems.append(f"the {state_name} jobs of {queue.name!r} are out of order")
            for key in keys:
                record = self._claim(queue.prefix + b"j" + key[-8:])
                if record is not None:
                    self._check_job(queue, decode_job(record), job_state, key)
            if job_state == DELAYED:
                self._check_heads(queue, pages, keys)
        if queue.has_limits:
            self._check_limiter(queue, pages)
        self._check_schedule(queue)

    def check_garbage(self) -> None:
        self.problems += [f"the entry {key!r} of the due index is leaked" for key in self._due]
        is_scheduled = self._reader.get(HAS_CLEARED_KEY) is not None
        for key in self._unclaimed:
            if not is_scheduled or key[:9] not in self._discarded:
                self.problems.append(f"the record {key!r} is leaked")

    def _check_job(self, queue: QueueState, job: JobRecord, job_state: int, key: bytes) -> None:
        holder = queue.limiter.holders[job.holder.encode()] if job.holder else None
        if job.holder and (holder is None or holder.job != job.id):
            self.problems.append(f"job {job.id} does not belong to its holder")
        if (job.state, holder.wait_queue_key() if holder and holder.wait_queue else index_key(job)) != (job_state, key):
            self.problems.append(f"job {job.id} does not match its entry in an index")
        if job.id > self._last_id or (job.state == LEASED) != bool(job.fence) or not 0 <= job.attempts <= job.tries:
            self.problems.append(f"job {job.id} has an impossible id, fence or number of attempts")
        if job.value is None:
            self._claim(queue.prefix + b"v" + key[-8:])
        if job.key and job.state != DEAD and queue.key_owner(job.key) == job.id:
            self._claim(queue.prefix + b"k" + job.key)

    def _check_limiter(self, queue: QueueState, pages: PageStore) -> None:
        limiter, pools = queue.limiter, defaultdict[bytes, Pool](Pool)
        blocked_keys: list[bytes] = []
        timers: list[bytes] = []
        revocable: list[bytes] = []
        known_problems = len(self.problems)
        self._walk(pages, queue.index(BLOCKED).root, blocked_keys)
        self._walk(pages, queue.index(TIMERS).root, timers)
        if len(queue.record.roots) > REVOCABLE:
            self._walk(pages, queue.index(REVOCABLE).root, revocable)
        if len(self.problems) > known_problems:
            return  # The indexes cannot be searched.
        for key in blocked_keys:
            if (record := self._claim(queue.prefix + b"j" + key[-8:])) is not None:
                self._check_job(queue, decode_job(record), BLOCKED, key)
        due = {key[-ID_BYTES:]: index_time(key) for key in timers if not key[0]}
        for limit in limiter.limits.stored():
            self._claim(queue.prefix + b"g" + (id := limit_id(limit.name)))
            latest = limiter.next_due(id, self._reader.cluster_time)
            if due.pop(id, 0) != limit.due or (latest and not 0 < limit.due <= latest):
                self.problems.append(f"the limit {limit.name!r} has no timer for the time at which it is due")
            for started_at, pool in limiter.cooling(id):
                self._claim(limiter.start_key(id, started_at))
                pools[pool].cooling += 1
                pools[pool].used += 1
        self.problems += [f"the timer of the limit {id.hex()} is leaked" for id in due]
        self._check_holders(queue, pools)
        held = {key: None for holder in limiter.holders.stored() for key in holder.revocable_keys()}
        self.problems += [f"the revocable slot {key!r} has no holder" for key in revocable if key not in held]
        for pool, counts in pools.items():
            self._claim(queue.prefix + b"s" + pool)
            if (owner := limiter.limits[pool[:ID_BYTES]]) is None or limiter.pools[pool] != counts:
                self.problems.append(f"the pool {pool.hex()} does not match its holders")
            elif (
                counts.waiting
                and not owner.closed_until
                and not b"" < owner.cursor <= pool
                and not 0 < owner.size(pool[ID_BYTES]) <= counts.used
            ):
                self.problems.append(f"jobs wait for a free slot of the limit {owner.name!r}")

    def _check_holders(self, queue: QueueState, pools: dict[bytes, Pool]) -> None:
        """Check the holders, and count them in *pools*."""
        for holder in queue.limiter.holders.stored():
            self._claim(queue.prefix + b"h" + holder.name.encode())
            if listing := holder.listing():
                self._claim(queue.prefix + listing)
            job = queue.get(holder.job)
            is_linked = job.holder == holder.name if job else holder.has_started and not holder.job
            if not is_linked or queue.limiter.limits[holder.limit] is None:
                self.problems.append(f"the holder {holder.name} has lost its job or its limit")
            for pool in filter(None, holder.slots):
                pools[pool].used += 1
            if holder.wait_queue:
                pools[holder.wait_queue].waiting += 1

    def _check_heads(self, queue: QueueState, pages: PageStore, delayed: list[bytes]) -> None:
        heads: list[bytes] = []
        self._walk(pages, queue.index(DELAY_HEADS).root, heads)
        if heads != sorted({key[:2]: head_key(key) for key in reversed(delayed)}.values()):
            self.problems.append(f"the first delays of the priorities of {queue.name!r} do not match its delayed jobs")

    def _check_schedule(self, queue: QueueState) -> None:
        swept_at, due = queue.record.swept_at, queue.next_due()
        if due is not None and not 0 < swept_at <= max(due, self._reader.cluster_time, 1):
            self.problems.append(f"no sweep is scheduled for the time at which a job of {queue.name!r} is due")
        if swept_at:
            key, first = due_key(swept_at, queue.name), self._reader.get(NEXT_DUE_KEY)
            if key not in self._due or first is None or first > key[1:]:
                self.problems.append(f"a sweep would not find {queue.name!r} in the due index")
            self._due.pop(key, None)

    def _walk(self, pages: PageStore, page: Page, keys: list[bytes]) -> None:
        """Claim the pages under *page*, and append the keys of their leaves to *keys*."""
        if not page.counts:
            keys += page.keys
            return
        for key, id, count, size in zip(page.keys, page.values, page.counts, page.sizes, strict=True):
            if self._claim(pages.page_key(id)) is not None:
                child = pages.page(id)
                if (child.keys[:1], child.count(), child.size()) != ([key], count, size):
                    self.problems.append(f"the page {pages.page_key(id)!r} does not match its parent's entry")
                self._walk(pages, child, keys)

    def _claim(self, state_key: bytes) -> bytes | None:
        """Note that a queue refers to *state_key*, and return that record."""
        record = self._unclaimed.pop(state_key, None)
        if record is None:
            self.problems.append(f"the record {state_key!r} is missing or used twice")
        return record
