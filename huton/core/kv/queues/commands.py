"""The commands of work queues. ``huton.core.kv.queues.state`` describes the state that they change."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Final, Literal

import msgspec

from huton._util.pacing import paced
from huton.core.kv.declarations import LogCommand
from huton.core.kv.field_types import OneToKeysMax, Revision
from huton.core.kv.queues.fields import (
    ALONE,
    APART,
    BATCH_JOBS_MAX,
    FAIR_TRIES_SINCE,
    QUEUES_SINCE,
    TOGETHER,
    BatchSize,
    Duration,
    IsolationLevel,
    JobKey,
    JobSettings,
    Payload,
    Priority,
    QueueName,
    Reason,
    ScheduleName,
)
from huton.core.kv.queues.limit_changes import (
    LIMITS_SINCE,
    NOT_ADMITTED,
    Cool,
    Declare,
    Hold,
    LimitChange,
    Put,
    Release,
    Start,
)
from huton.core.kv.queues.state import (
    DEAD,
    DELAYED,
    LAST_JOB_ID_KEY,
    LEASE_EXPIRED,
    LEASED,
    READY,
    WORKER_BLOCKED,
    ExpiredLease,
    JobRecord,
    QueueState,
    get_queue,
    index_id,
    isolation_level,
    mark_key,
)
from huton.core.kv.results import (
    BAD_COMMAND,
    ChangeResult,
    DeleteResult,
    Delivery,
    JobsResult,
    PutResult,
    SettleResult,
    TakeApartResult,
    TakeResult,
)
from huton.core.statemachine import ApplyContext, StateWriter
from huton.errors import CommandFailed

TAKE_BYTES_MAX: int = 4 << 20
"""A take ends before the values of its jobs exceed this size, but it returns at least one job."""

TAKE_DUE_JOBS_MAX: int = 64
"""A take first ends this many expired leases and due delays each, or as many as it asks for. Sweeps end the rest."""

TAKE_SKIPPED_MAX: Final = 1_000
"""A take reads at most this many jobs more than it asks for, to pass over suspects."""

START_MARKS_SINCE: Final = 10
"""The first data version in which a schedule records its start."""

_AtMostBatch: Final = msgspec.Meta(max_length=BATCH_JOBS_MAX)


class Settlement(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """What a worker does with the delivery *fence* of the job *id*. That lease must be valid.

    From data version 10, a worker can still end a delivery whose lease has expired, until the job is delivered again.
    After that, an "ack" or a "release" only refunds the try.

    Attributes:
        action: "ack" deletes the job. "renew" restarts the lease. "retry" counts a failed try, and delays the job, or
            makes it dead after its last try. "fail" makes it dead at once. "release" returns it to its old position,
            and does not count as a try.
        reason: for "retry" and "fail", why the try failed.
        delay: for "retry", the delay in nanoseconds, or None for the job's backoff. From data version 10, it also
            delays a "release".
    """

    id: Revision
    fence: Revision
    action: Literal["ack", "renew", "retry", "fail", "release"] = "ack"
    reason: Reason = ""
    delay: Duration | None = None


class QueueCommand(LogCommand, frozen=True):
    """A command on a single queue."""

    name: QueueName

    since = QUEUES_SINCE
    frees_space = True  # Only a put adds jobs, and workers must be able to drain a queue on a full disk.


class QueueOperation(QueueCommand, frozen=True):
    """A command on a queue that can also be part of a transaction. It fails only before its first write."""

    @property
    def key_count(self) -> int:
        """The number of jobs, which count towards a transaction's limit of ``KEYS_MAX``."""
        raise NotImplementedError


class PutJobs(QueueOperation, frozen=True, tag=54):
    """Add a job for each of *values*, with consecutive ids. The jobs are ready after *delay* nanoseconds.

    If an unfinished job has the deduplication *key*, add nothing. A dead job counts as finished. A *key* needs exactly
    one value.

    With a *schedule*, add nothing unless *slot* is above the schedule's mark, and move the mark to *slot*. The mark
    also moves if *key* then prevents the job.
    """

    values: Annotated[tuple[Payload, ...], OneToKeysMax]
    settings: JobSettings = JobSettings()
    delay: Duration = 0
    priority: Priority = 0
    key: JobKey = b""
    schedule: ScheduleName = b""
    slot: Revision = 0

    frees_space = False

    @property
    def key_count(self) -> int:
        return len(self.values)

    def execute(self, context: ApplyContext, state: StateWriter) -> PutResult:
        if self.key and len(self.values) != 1:
            raise CommandFailed(BAD_COMMAND, "a deduplication key needs exactly one job")
        if self.schedule and not self._move_mark(state):
            return PutResult(0, 0)
        last_id = int.from_bytes(state.get_cached(LAST_JOB_ID_KEY) or b"", "big")
        queue = get_queue(state, self.name) or QueueState.create(state, self.name, last_id + 1)
        if self.key and (owner := queue.key_owner(self.key)):
            return PutResult(owner, 0)
        now, settings = context.cluster_time, self.settings
        fields = (self.key, self.priority, settings.lease, settings.tries, settings.backoff_min, settings.backoff_max)
        for id, value in enumerate(self.values, last_id + 1):
            job = JobRecord(id, value, *fields, now, now + self.delay, DELAYED if self.delay else READY)
            queue.add(job)
            queue.claim_key(job)
        count = len(self.values)
        queue.record.added += count
        queue.save(context)
        state.put(LAST_JOB_ID_KEY, (last_id + count).to_bytes(8, "big"))
        return PutResult(last_id + 1, count)

    def _move_mark(self, state: StateWriter) -> bool:
        """Move the schedule's mark to the slot, and return True, unless the mark has reached the slot already."""
        key = mark_key(self.name, self.schedule)
        mark = state.get(key)
        if mark is not None and self.slot <= int.from_bytes(mark, "big"):
            return False
        state.put(key, self.slot.to_bytes(8, "big"))
        return True


class ChangeLimits(QueueOperation, frozen=True, tag=70):
    """Declare limits, and put, start and release the jobs of their holders, in order. The result has the new jobs.

    Each ``Start`` is checked before the first change. See ``huton.core.kv.queues.limiter``.
    """

    changes: Annotated[tuple[LimitChange, ...], _AtMostBatch]

    since = LIMITS_SINCE

    @property
    def frees_space(self) -> bool:  # type: ignore[override]  # a constant in the other commands
        return all(isinstance(change, Start | Release | Cool) for change in self.changes)

    @property
    def key_count(self) -> int:
        return max(1, len(self.changes))

    def execute(self, context: ApplyContext, state: StateWriter) -> PutResult:
        last_id = int.from_bytes(state.get_cached(LAST_JOB_ID_KEY) or b"", "big")
        queue = get_queue(state, self.name) or QueueState.create(state, self.name, last_id + 1)
        for change in self.changes:
            if isinstance(change, Start):
                holder = queue.limiter.holders[change.holder.encode()]
                if holder is None or holder.job != change.job or not queue.limiter.may_start(holder):
                    raise CommandFailed(NOT_ADMITTED, "the job lacks a slot of its limit")
        if not queue.has_limits and self.frees_space:
            return PutResult(0, 0)
        queue.enable_limits()
        count = 0
        for change in paced(self.changes):
            count += isinstance(change, Put)
            _change_limit(queue, change, last_id + count, context.cluster_time)
        queue.record.added += count
        queue.save(context)
        if (used_id := max(last_id + count, queue.record.number)) > last_id:
            state.put(LAST_JOB_ID_KEY, used_id.to_bytes(8, "big"))
        return PutResult(last_id + 1 if count else 0, count)


def _change_limit(queue: QueueState, change: LimitChange, job_id: int, now: int) -> None:
    """Apply *change*. If it adds a job, that gets *job_id*."""
    limiter = queue.limiter
    if isinstance(change, Declare):
        limiter.declare(change.limit, change.rules, change.closed_for and now + change.closed_for)
        return
    holder = limiter.holders[change.holder.encode()]
    if isinstance(change, Hold):
        job = None if holder is None else queue.get(holder.job)
        if job is not None:
            queue.detach(job)
        limiter.hold(limiter.assign(change.holder, change.limit, change.key, change.rules))
        if job is not None:
            queue.attach(job, job.state)
    elif isinstance(change, Put):
        if holder is not None:
            queue.remove_job_of(holder, keeps_job=False)
        holder = limiter.assign(change.holder, change.limit, change.key, change.rules)
        if holder.position is None:
            holder.position = change.position
        job_state = DELAYED if change.delay or not queue.end_limited_delays(now) else READY
        settings = change.settings
        fields = (b"", change.priority, settings.lease, settings.tries, settings.backoff_min, settings.backoff_max)
        queue.add(JobRecord(job_id, change.value, *fields, now, now + change.delay, job_state, holder=holder.name))
    elif holder is not None and isinstance(change, Release):
        queue.remove_job_of(holder, keeps_job=change.keeps_job)
        limiter.release(holder)
    elif holder is not None and isinstance(change, Start) and holder.job == change.job and not holder.wait_queue:
        limiter.start(holder, now)
    elif holder is not None and isinstance(change, Cool):
        limiter.spend_rate(holder, now - max(0, limiter.limit(holder.limit).rules.cool_down - change.duration))


class SettleJobs(QueueOperation, frozen=True, tag=55):
    """Acknowledge, renew, retry, fail or release leased jobs, in order.

    An invalid lease does not fail the command. A transaction that depends on the lease needs the condition
    ``LeaseHeld``.
    """

    settlements: Annotated[tuple[Settlement, ...], _AtMostBatch]

    @property
    def key_count(self) -> int:
        return max(1, len(self.settlements))

    def execute(self, context: ApplyContext, state: StateWriter) -> SettleResult:
        queue, now = get_queue(state, self.name), context.cluster_time
        if queue is None:
            return SettleResult((False,) * len(self.settlements), now)
        settled = tuple([_settle(context, queue, settlement) for settlement in self.settlements])
        queue.save(context)
        return SettleResult(settled, now)


class TakeJobs(QueueCommand, frozen=True, tag=56):
    """Apply *settlements* as ``SettleJobs`` does, and then lease up to *count* ready jobs.

    The jobs with the highest priority come first, and among them those that became ready first. The fence of each
    delivery is the command's revision.
    """

    count: BatchSize = 1
    settlements: Annotated[tuple[Settlement, ...], _AtMostBatch] = ()

    def execute(self, context: ApplyContext, state: StateWriter) -> TakeResult:
        queue, now = get_queue(state, self.name), context.cluster_time
        if queue is None:
            return TakeResult((), (False,) * len(self.settlements), 0, now)
        settled = self._prepare(context, queue)
        jobs = _lease(context, queue, map(queue.get_indexed, list(queue.index(READY).keys(0, self.count))))
        queue.save(context)
        return TakeResult(jobs, settled, len(queue.index(READY)), now)

    def _prepare(self, context: ApplyContext, queue: QueueState) -> tuple[bool, ...]:
        """Apply the settlements and move the due jobs. Return whether each settlement was applied."""
        settled = tuple([_settle(context, queue, settlement) for settlement in self.settlements])
        queue.move_due(context.cluster_time, max(self.count, TAKE_DUE_JOBS_MAX), context.version)
        return settled


class TakeJobsApart(TakeJobs, frozen=True, tag=63):
    """Like ``TakeJobs``, but lease at most one suspect, whose isolation level is at most *offer*.

    The command passes over the other suspects of the level ``APART``. It stops at one of the level ``ALONE``, so that
    the worker becomes idle, and leases such a job only by itself.
    """

    offer: IsolationLevel = TOGETHER

    since = FAIR_TRIES_SINCE

    def execute(self, context: ApplyContext, state: StateWriter) -> TakeApartResult:
        queue, now = get_queue(state, self.name), context.cluster_time
        if queue is None:
            return TakeApartResult((), (False,) * len(self.settlements), 0, now, (), TOGETHER)
        settled = self._prepare(context, queue)
        chosen: list[JobRecord] = []
        levels: list[int] = []
        offer, waiting = self.offer, TOGETHER
        for key in queue.index(READY).keys(0, self.count + TAKE_SKIPPED_MAX):
            job = queue.get_indexed(key)
            level = isolation_level(job)
            if level > offer:
                waiting = level
            else:
                chosen.append(job)
                levels.append(level)
                offer = TOGETHER if level else min(offer, APART)
            if level == ALONE or len(chosen) == self.count:
                break
        jobs = _lease(context, queue, chosen)
        queue.save(context)
        return TakeApartResult(jobs, settled, len(queue.index(READY)), now, tuple(levels[: len(jobs)]), waiting)


def _lease(context: ApplyContext, queue: QueueState, ready: Iterable[JobRecord]) -> tuple[Delivery, ...]:
    """Lease as many of the jobs *ready* as fit in one result."""
    jobs: list[Delivery] = []
    size = 0
    for job in ready:
        value = queue.value(job)
        size += len(value)
        if jobs and size > TAKE_BYTES_MAX:
            break
        queue.detach(job)
        job.attempts += 1
        if job.expired:
            job.expired[-1].is_superseded = True
        job.fence, job.until = context.revision, context.cluster_time + job.lease
        queue.attach(job, LEASED)
        jobs.append(
            Delivery(
                job.id, job.fence, value, job.attempts, job.tries, job.lease, job.priority, job.key, job.created_at
            )
        )
    return tuple(jobs)


def _settle(context: ApplyContext, queue: QueueState, settlement: Settlement) -> bool:
    """Apply *settlement*, and return whether that was possible."""
    now = context.cluster_time
    job, action = queue.get_leased(settlement.id, settlement.fence, now), settlement.action
    if job is not None:
        queue.detach(job)
    elif context.version >= FAIR_TRIES_SINCE and action != "renew" and settlement.reason != WORKER_BLOCKED:
        job = _undo_expiry(queue, settlement)
    if job is None:
        return False
    if action == "ack":
        queue.delete(job)
        queue.record.finished += 1
    elif action == "renew":
        job.until = now + job.lease
        queue.attach(job, LEASED)
    elif action == "release":
        job.attempts -= 1
        if settlement.delay and context.version >= FAIR_TRIES_SINCE:
            job.at = now + settlement.delay
            queue.attach(job, DELAYED)
        else:
            queue.attach(job, READY)
    elif action == "fail":
        job.expired = ()  # No refund may revive the job.
        queue.fail_try(job, settlement.reason, now, None, context.version)
    else:
        backoff = min(job.backoff_min << min(job.attempts - 1, 62), job.backoff_max)
        delay = backoff if settlement.delay is None else settlement.delay
        queue.fail_try(job, settlement.reason, now, now + delay, context.version)
    return True


def _undo_expiry(queue: QueueState, settlement: Settlement) -> JobRecord | None:
    """Return the detached job as it was before the lease of *settlement* expired, or None if it is too late."""
    job = queue.get(settlement.id)
    if job is None:
        return None
    if job.state == LEASED and job.fence == settlement.fence:
        return queue.detach(job)  # No sweep has ended the lease yet.
    expired = {each.fence: each for each in job.expired}.get(settlement.fence)
    has_failed = settlement.action in ("retry", "fail")
    if expired is None or (expired.is_superseded and has_failed):
        return None
    if job.state == DEAD and (expired.is_superseded or settlement.action == "release"):
        if job.key and queue.key_owner(job.key):
            return None  # A newer job with the same deduplication key has replaced this one.
        if expired.used_try:
            queue.claim_key(job)
    queue.detach(job)
    job.expired = tuple([each for each in job.expired if each is not expired])
    if expired.is_superseded:
        _refund_try(queue, job, expired)
        return None
    job.attempts, job.at, job.reason = expired.attempts, expired.at, expired.reason
    if has_failed:
        queue.record.failed -= 1  # The settlement counts this failure again.
    return job


def _refund_try(queue: QueueState, job: JobRecord, expired: ExpiredLease) -> None:
    """Give the detached *job* back the try of the lease *expired*. A newer lease stays valid."""
    later: list[ExpiredLease | JobRecord] = [*[each for each in job.expired if each.fence > expired.fence], job]
    if later[0].reason == LEASE_EXPIRED:
        later[0].reason = expired.reason
    if expired.used_try:
        for record in later:
            record.attempts -= 1
    queue.attach(job, READY if job.state == DEAD and expired.used_try else job.state)


class ReviveJobs(QueueCommand, frozen=True, tag=57):
    """Make those of the jobs *ids* that are dead ready again, with all their tries.

    A revived job holds its deduplication key again, unless another job holds it by now.
    """

    ids: Annotated[tuple[Revision, ...], _AtMostBatch]

    def execute(self, context: ApplyContext, state: StateWriter) -> JobsResult:
        queue = get_queue(state, self.name)
        return JobsResult(0, 0) if queue is None else JobsResult(_revive(context, queue, self.ids), 0)


class DeleteJobs(QueueCommand, frozen=True, tag=58):
    """Delete the jobs *ids*, whatever their state. A worker that holds one of them loses its lease."""

    ids: Annotated[tuple[Revision, ...], _AtMostBatch]

    def execute(self, context: ApplyContext, state: StateWriter) -> JobsResult:
        queue = get_queue(state, self.name)
        return JobsResult(0, 0) if queue is None else JobsResult(_delete(context, queue, self.ids), 0)


class ReviveDeadJobs(QueueCommand, frozen=True, tag=59):
    """Revive the first *limit* dead jobs whose ids are above *after*, as ``ReviveJobs`` does.

    To revive all dead jobs, repeat the command with the result's ``next_after`` until that is 0. A job that dies again
    meanwhile is not revived twice.
    """

    after: Revision = 0
    limit: BatchSize = BATCH_JOBS_MAX

    def execute(self, context: ApplyContext, state: StateWriter) -> JobsResult:
        queue = get_queue(state, self.name)
        if queue is None:
            return JobsResult(0, 0)
        ids, next_after = _dead_ids(queue, self.after, self.limit)
        return JobsResult(_revive(context, queue, ids), next_after)


class DeleteDeadJobs(QueueCommand, frozen=True, tag=60):
    """Delete the first *limit* dead jobs whose ids are above *after*. Repeat it like ``ReviveDeadJobs``."""

    after: Revision = 0
    limit: BatchSize = BATCH_JOBS_MAX

    def execute(self, context: ApplyContext, state: StateWriter) -> JobsResult:
        queue = get_queue(state, self.name)
        if queue is None:
            return JobsResult(0, 0)
        ids, next_after = _dead_ids(queue, self.after, self.limit)
        return JobsResult(_delete(context, queue, ids), next_after)


def _dead_ids(queue: QueueState, after: int, limit: int) -> tuple[tuple[int, ...], int]:
    """Return the first *limit* ids of dead jobs above *after*, and the last of them if there are more, or else 0."""
    dead = queue.index(DEAD)
    start = dead.rank((after + 1).to_bytes(8, "big"))
    ids = tuple([index_id(key) for key in dead.keys(start, start + limit)])
    return ids, ids[-1] if start + limit < len(dead) else 0


def _revive(context: ApplyContext, queue: QueueState, ids: tuple[int, ...]) -> int:
    count = 0
    for id in ids:
        job = queue.get(id)
        if job is not None and job.state == DEAD:
            queue.detach(job)
            job.attempts, job.at, job.expired = 0, context.cluster_time, ()
            queue.claim_key(job)
            queue.attach(job, READY)
            count += 1
    queue.save(context)
    return count


def _delete(context: ApplyContext, queue: QueueState, ids: tuple[int, ...]) -> int:
    count = 0
    for id in ids:
        job = queue.get(id)
        if job is not None:
            queue.delete(queue.detach(job))
            count += 1
    queue.save(context)
    return count


class PurgeQueue(QueueCommand, frozen=True, tag=61):
    """Delete a queue with all its jobs in constant time, unless its limits are in use. Its marks remain.

    A queue whose limits are in use keeps them, with the blocked jobs, and deletes the others one by one.
    """

    def execute(self, context: ApplyContext, state: StateWriter) -> DeleteResult:
        queue = get_queue(state, self.name)
        return DeleteResult(0 if queue is None else queue.purge(context))


class CreateMark(QueueCommand, frozen=True, tag=64):
    """Set the mark of *schedule* to *slot*, unless it has a mark. The result says whether the mark was created."""

    schedule: ScheduleName
    slot: Revision

    since = START_MARKS_SINCE
    frees_space = False

    def execute(self, context: ApplyContext, state: StateWriter) -> ChangeResult:
        key = mark_key(self.name, self.schedule)
        is_new = bool(self.schedule) and state.get(key) is None
        if is_new:
            state.put(key, self.slot.to_bytes(8, "big"))
        return ChangeResult(is_new)


class DeleteMark(QueueCommand, frozen=True, tag=62):
    """Delete the mark of *schedule*, so that a put with any slot is accepted. The result says whether it existed."""

    schedule: ScheduleName

    def execute(self, context: ApplyContext, state: StateWriter) -> ChangeResult:
        key = mark_key(self.name, self.schedule)
        exists = state.get(key) is not None
        if exists:
            state.delete(key)
        return ChangeResult(exists)
