"""The records with which a backup holds work queues, and their conversion from and to the state.

Times in these records are relative to the backup, because the clock of a restored cluster starts at 0. A leased job is
stored as if its worker had released it. Holders that have not started wait again after a restore.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Final, Literal

import msgspec

from huton.core.kv.field_types import Revision
from huton.core.kv.keyspace import prefix_end
from huton.core.kv.limits import TTL_NS_MAX
from huton.core.kv.queues.due_index import NEXT_DUE_KEY
from huton.core.kv.queues.fields import JobKey, JobSettings, Payload, Priority, QueueName, Reason, ScheduleName
from huton.core.kv.queues.limit_changes import HolderName, LimitKey, LimitName, Rules
from huton.core.kv.queues.limiter import ID_BYTES, RATE, limit_id
from huton.core.kv.queues.state import (
    DEAD,
    DELAYED,
    LAST_JOB_ID_KEY,
    LEASED,
    MARK_PREFIX,
    QUEUE_PREFIX,
    READY,
    STATE_NAMES,
    JobRecord,
    QueueState,
    decode_job,
    mark_key,
    read_queue,
)
from huton.core.kv.scratch import ScratchState
from huton.core.statemachine import StateReader

RESTORE_ID_GAP: Final = 1 << 40
"""A restored cluster skips this many job ids, so that it repeats none that was assigned after the backup."""

_RECORD_OVERHEAD_BYTES: Final = 64

_Total = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]
_RelativeTime = Annotated[int, msgspec.Meta(ge=-TTL_NS_MAX, le=TTL_NS_MAX)]


class LastJobIdRecord(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=5):
    """The last job id that the cluster has assigned. This record precedes all queues."""

    id: _Total


class QueueHeadRecord(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=6):
    """A queue with its totals. The ``JobsRecord`` objects that follow contain all its jobs."""

    name: QueueName
    added: _Total
    finished: _Total
    failed: _Total


class BackupJob(msgspec.Struct, frozen=True, gc=False, array_like=True, forbid_unknown_fields=True):
    """A job in a backup. *holds_key* says whether it holds its deduplication key. See ``JobRecord`` for the rest."""

    id: Revision
    state: Literal["ready", "delayed", "dead"]
    value: Payload
    key: JobKey
    holds_key: bool
    priority: Priority
    settings: JobSettings
    created_at: _RelativeTime
    at: _RelativeTime
    attempts: _Total
    reason: Reason


class JobsRecord(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=7):
    """The next jobs of the queue that the last ``QueueHeadRecord`` describes, in the order of their ids."""

    jobs: list[BackupJob]


class MarkRecord(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=8):
    """The last slot of *schedule* that was put in the queue *name*."""

    name: QueueName
    schedule: ScheduleName
    slot: Revision


class LimitRecord(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=12):
    """A limit of the last queue. A queue's limits precede its holders, and those precede its jobs."""

    name: LimitName
    rules: Rules
    is_declared: bool


class CoolingRecord(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=13):
    """A start that still counts towards the rate of *limit*, for the key with the digest *key*."""

    limit: LimitName
    key: Annotated[bytes, msgspec.Meta(min_length=12, max_length=12)]
    started_at: _RelativeTime


class HolderRecord(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=14):
    """A holder in the last queue, in the order of the names. *job* is the id of its job, or 0."""

    name: HolderName
    limit: LimitName
    key: LimitKey
    position: _RelativeTime | None
    has_started: bool
    job: Revision


_LimiterRecord = LimitRecord | CoolingRecord | HolderRecord
QueueBackupRecord = LastJobIdRecord | QueueHeadRecord | JobsRecord | MarkRecord | _LimiterRecord


def iter_queue_records(state: StateReader, now: int, batch_bytes: int) -> Iterator[tuple[QueueBackupRecord, int]]:
    """Yield the backup records of all queues at the cluster time *now*, each with the number of bytes read for it."""
    last_id = state.get(LAST_JOB_ID_KEY) or b""
    # A schedule has a mark before its first job.
    if not last_id and next(iter(state.scan(MARK_PREFIX, prefix_end(MARK_PREFIX))), None) is None:
        return
    yield LastJobIdRecord(int.from_bytes(last_id, "big")), _RECORD_OVERHEAD_BYTES
    for state_key, record in state.scan(QUEUE_PREFIX, prefix_end(QUEUE_PREFIX)):
        queue = read_queue(state, state_key[1:])
        assert queue is not None
        totals = queue.record.added, queue.record.finished, queue.record.failed
        yield QueueHeadRecord(queue.name, *totals), len(state_key) + len(record) + _RECORD_OVERHEAD_BYTES
        for each in _limiter_records(queue, now) if queue.has_limits else ():
            yield each, len(msgspec.msgpack.encode(each)) + _RECORD_OVERHEAD_BYTES
        jobs: list[BackupJob] = []
        size = 0
        for _, encoded in state.scan(queue.prefix + b"j", queue.prefix + b"k"):
            jobs.append(_to_backup(queue, decode_job(encoded), now))
            size += len(encoded) + len(jobs[-1].value) + _RECORD_OVERHEAD_BYTES
            if size >= batch_bytes:
                yield JobsRecord(jobs), size
                jobs, size = [], 0
        if jobs:
            yield JobsRecord(jobs), size
    for state_key, slot in state.scan(MARK_PREFIX, prefix_end(MARK_PREFIX)):
        end = 2 + state_key[1]
        mark = MarkRecord(state_key[2:end], state_key[end:], int.from_bytes(slot, "big"))
        yield mark, len(state_key) + _RECORD_OVERHEAD_BYTES


def _limiter_records(queue: QueueState, now: int) -> Iterator[_LimiterRecord]:
    limiter = queue.limiter
    for limit in limiter.limits.stored():
        yield LimitRecord(limit.name, limit.rules, limit.is_declared)
        for started_at, pool in limiter.cooling(limit_id(limit.name)):
            yield CoolingRecord(limit.name, pool[ID_BYTES + 1 :], max(started_at - now, -TTL_NS_MAX))
    for holder in limiter.holders.stored():
        position = None if holder.position is None else max(holder.position - now, -TTL_NS_MAX)
        name = limiter.limit(holder.limit).name
        yield HolderRecord(holder.name, name, holder.key, position, holder.has_started, holder.job)


def _to_backup(queue: QueueState, job: JobRecord, now: int) -> BackupJob:
    return BackupJob(
        id=job.id,
        state="dead" if job.state == DEAD else "delayed" if job.state == DELAYED and job.at > now else "ready",
        value=queue.value(job),
        key=job.key,
        holds_key=bool(job.key) and queue.key_owner(job.key) == job.id,
        priority=job.priority,
        settings=JobSettings(job.lease, job.tries, job.backoff_min, job.backoff_max),
        created_at=job.created_at - now,
        at=job.at - now,
        attempts=job.attempts - (job.state == LEASED),
        reason=job.reason,
    )


class QueueRecordCheck:
    """Checks the order of the queues, jobs and marks in a backup."""

    def __init__(self) -> None:
        self._last_id: int | None = None
        self._name = self._mark = b""
        self._job_id = 0
        self._limits: dict[str, None] = {}
        self._holder = ""

    def accepts(self, record: QueueBackupRecord) -> bool:
        """Return whether *record* can be the next record about queues."""
        if isinstance(record, LastJobIdRecord):
            is_first, self._last_id = self._last_id is None, record.id
            return is_first
        if self._last_id is None:
            return False
        if isinstance(record, MarkRecord):
            previous, self._mark = self._mark, mark_key(record.name, record.schedule)
            return self._mark > previous
        if isinstance(record, QueueHeadRecord):
            previous, self._name, self._job_id = self._name, record.name, 0
            self._limits, self._holder = {}, ""
            return self._name > previous
        return (
            self._accepts_jobs(record, self._last_id)
            if isinstance(record, JobsRecord)
            else self._accepts_limiter(record)
        )

    def _accepts_limiter(self, record: _LimiterRecord) -> bool:
        if not self._name or self._job_id:
            return False
        if isinstance(record, LimitRecord):
            self._limits[record.name] = None
            return not self._holder
        if isinstance(record, HolderRecord):
            previous, self._holder = self._holder, record.name
            return record.name > previous and record.limit in self._limits
        return record.limit in self._limits

    def _accepts_jobs(self, record: JobsRecord, last_id: int) -> bool:
        for job in record.jobs:
            if not self._job_id < job.id <= last_id or (job.state == "delayed" and job.at <= 0):
                return False
            self._job_id = job.id
        return bool(self._name)


class QueueRestore:
    """Converts the queues of a backup to state records.

    The indexes of one queue stay in memory until that queue is complete, which takes about 70 bytes for each job.
    So do its holders, at about 1 KB each.

    Args:
        empty: a state without records.

    Attributes:
        next_due: the value for ``NEXT_DUE_KEY``, which the caller must write after the last queue, or None.
    """

    def __init__(self, empty: StateReader) -> None:
        self.next_due: bytes | None = None
        self._state = ScratchState(empty)
        self._queue: QueueState | None = None
        self._queue_count = 0
        self._holder_of_job: dict[int, str] = {}

    def add(self, record: QueueBackupRecord) -> None:
        """Convert the next *record*, which ``QueueRecordCheck`` has accepted."""
        if isinstance(record, LastJobIdRecord):
            self._state.put(LAST_JOB_ID_KEY, (record.id + RESTORE_ID_GAP).to_bytes(8, "big"))
        elif isinstance(record, MarkRecord):
            self._state.put(mark_key(record.name, record.schedule), record.slot.to_bytes(8, "big"))
        elif isinstance(record, QueueHeadRecord):
            self.finish()
            self._queue_count += 1
            self._queue = QueueState.create(self._state, record.name, self._queue_count)
            stored = self._queue.record
            stored.added, stored.finished, stored.failed = record.added, record.finished, record.failed
        elif isinstance(record, JobsRecord):
            assert self._queue is not None
            for job in record.jobs:
                _restore_job(self._queue, job, self._holder_of_job.pop(job.id, ""))
        else:
            assert self._queue is not None
            self._add_to_limiter(self._queue, record)

    def _add_to_limiter(self, queue: QueueState, record: _LimiterRecord) -> None:
        queue.enable_limits()
        if isinstance(record, LimitRecord):
            queue.limiter.restore_limit(record.name, record.rules, is_declared=record.is_declared)
        elif isinstance(record, CoolingRecord):
            queue.limiter.cool(limit_id(record.limit) + bytes((RATE,)) + record.key, record.started_at)
        else:
            limit = queue.limiter.limit(limit_id(record.limit))
            queue.limiter.restore_holder(
                record.name, limit, record.key, record.position, has_started=record.has_started
            )
            self._holder_of_job[record.job] = record.name

    def finish(self) -> None:
        """Complete the current queue."""
        if self._queue is not None:
            self._queue.save(None)
            self._queue, self._holder_of_job = None, {}
            if (due := self._state.changes.pop(NEXT_DUE_KEY, None)) is not None:
                self.next_due = min(due, self.next_due or due)

    def take_records(self) -> list[tuple[bytes, bytes]]:
        """Return the state records that were completed since the last call."""
        records = [(key, value) for key, value in self._state.changes.items() if value is not None]
        self._state.clear()
        return records


def _restore_job(queue: QueueState, saved: BackupJob, holder: str) -> None:
    settings = saved.settings
    fields = (saved.key, saved.priority, settings.lease, settings.tries, settings.backoff_min, settings.backoff_max)
    job = JobRecord(saved.id, saved.value, *fields, saved.created_at, saved.at, STATE_NAMES.index(saved.state))
    job.attempts, job.reason, job.holder = saved.attempts, saved.reason, holder
    if holder and job.state == READY and queue.limiter.holder(holder).position is None:
        job.state = DELAYED  # It is overdue, and a sweep gives such jobs their positions in order.
    queue.add(job)
    if saved.holds_key and job.state in (READY, DELAYED):
        queue.claim_key(job)
