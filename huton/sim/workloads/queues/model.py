"""The reference model of work queues: plain dictionaries, with no index and no timer.

The model shares only the types of commands, queries and results with ``huton.core.kv.queues``.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Literal

import attrs

from huton.core.kv import queries
from huton.core.kv.conditions import LeaseHeld
from huton.core.kv.queues import commands
from huton.core.kv.queues.commands import QueueCommand, Settlement
from huton.core.kv.queues.fields import ALONE, APART, FAIR_TRIES_SINCE, TOGETHER, JobSettings
from huton.core.kv.queues.reads import JobInfo, QueueCounts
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
from huton.core.statemachine import ApplyContext
from huton.errors import CommandFailed
from huton.sim.limits import LimitOptions

TAKEN_BYTES: Final = 4 << 20
MOVED_BY_TAKE: Final = 64
"""The production limits of one take: the size of its values, and how many leases and delays it ends each."""

SKIPPED_IDS: Final = 1 << 40

REMEMBERED_EXPIRIES: Final = 16

LOST_WORKER: Final = ("the lease expired", "the lease expired while the worker was blocked or paused")


@attrs.frozen
class ExpiryModel:
    """An expired lease of a job. The fields are those of ``huton.core.kv.queues.state.ExpiredLease``."""

    fence: int
    attempts: int
    at: int
    reason: str
    used_try: bool
    is_superseded: bool = False


@attrs.frozen(kw_only=True)
class JobModel:
    """A stored job. The fields are those of ``huton.core.kv.queues.state.JobRecord``."""

    id: int
    value: bytes
    key: bytes
    priority: int
    settings: JobSettings
    created_at: int
    at: int
    state: Literal["ready", "delayed", "leased", "dead", "blocked"]
    attempts: int = 0
    fence: int = 0
    until: int = 0
    reason: str = ""
    expired: tuple[ExpiryModel, ...] = ()

    @property
    def due_at(self) -> int | None:
        """When the job's lease or delay ends, if it has one."""
        return {"leased": self.until, "delayed": self.at}.get(self.state)

    @property
    def level(self) -> int:
        """The isolation level of the next delivery."""
        if self.reason not in LOST_WORKER:
            return TOGETHER
        return APART if self.attempts < 2 and self.settings.tries - self.attempts > 1 else ALONE

    @property
    def last_fence(self) -> int:
        """The fence of the current delivery, or else of the last one that expired, or 0."""
        return self.fence or (self.expired[-1].fence if self.expired else 0)

    def is_due(self, now: int) -> bool:
        return self.due_at is not None and self.due_at <= now

    def describe(self, now: int, value_bytes: int | None = None) -> JobInfo:
        """Return the job as a query at the time *now* reports it."""
        state = "ready" if self.state == "delayed" and self.is_due(now) else self.state
        fields = (self.key, self.priority, self.attempts, self.settings.tries, self.reason)
        ages = ((now - self.created_at) / 1e9, (now - self.at) / 1e9)
        return JobInfo(self.id, state, self.value[:value_bytes], len(self.value), *fields, *ages)


@attrs.define
class QueueModel:
    """One queue.

    Attributes:
        jobs: the jobs by id, in ascending order.
        owners: the id of the job that holds each deduplication key.
        added, finished, failed: the totals of ``QueueCounts``.
    """

    jobs: dict[int, JobModel] = attrs.Factory(dict)
    owners: dict[bytes, int] = attrs.Factory(dict)
    added: int = 0
    finished: int = 0
    failed: int = 0

    def in_state(self, state: str) -> list[JobModel]:
        return [job for job in self.jobs.values() if job.state == state]

    def is_leased(self, id: int, fence: int, now: int) -> bool:
        job = self.jobs.get(id)
        return job is not None and job.state == "leased" and job.fence == fence and not job.is_due(now)

    def counts(self, now: int) -> QueueCounts:
        states = [job.describe(now).state for job in self.jobs.values()]
        ages = [now - job.at for job, state in zip(self.jobs.values(), states, strict=True) if state == "ready"]
        ready, delayed, leased, dead = map(states.count, ("ready", "delayed", "leased", "dead"))
        age = max(ages, default=0) / 1e9
        return QueueCounts(ready, delayed, leased, dead, age, self.added, self.finished, self.failed)

    def settle(self, settlement: Settlement, now: int, version: int) -> bool:
        may_be_late = (
            version >= FAIR_TRIES_SINCE and settlement.action != "renew" and settlement.reason != LOST_WORKER[1]
        )
        if may_be_late:
            self._undo_expiry(settlement)
        if not self.is_leased(settlement.id, settlement.fence, -1 if may_be_late else now):
            return False
        job = self.jobs[settlement.id]
        if settlement.action == "ack":
            self.finished += self.delete([job.id])
        elif settlement.action == "renew":
            self.jobs[job.id] = attrs.evolve(job, until=now + job.settings.lease)
        elif settlement.action == "release":
            self.jobs[job.id] = attrs.evolve(job, state="ready", attempts=job.attempts - 1, fence=0, until=0)
            if settlement.delay and version >= FAIR_TRIES_SINCE:
                self.jobs[job.id] = attrs.evolve(self.jobs[job.id], state="delayed", at=now + settlement.delay)
        elif settlement.action == "fail":
            self._fail(attrs.evolve(job, expired=()), settlement.reason, now, None, version)
        else:
            backoff = min(job.settings.backoff_min * 2 ** (job.attempts - 1), job.settings.backoff_max)
            delay = backoff if settlement.delay is None else settlement.delay
            self._fail(job, settlement.reason, now, now + delay, version)
        return True

    def _undo_expiry(self, settlement: Settlement) -> None:
        """If the lease of *settlement* has expired, restore it, or refund its try if there was another delivery."""
        old = self.jobs.get(settlement.id)
        if old is None or settlement.fence not in (fences := [each.fence for each in old.expired]):
            return
        position = fences.index(settlement.fence)
        expired, *later = old.expired[position:]
        later = [attrs.evolve(each, attempts=each.attempts - expired.used_try) for each in later]
        if later and later[0].reason == LOST_WORKER[0]:
            later[0] = attrs.evolve(later[0], reason=expired.reason)
        job = attrs.evolve(old, expired=(*old.expired[:position], *later))
        has_failed = settlement.action in ("retry", "fail")
        is_replaced = old.state == "dead" and old.key in self.owners
        if not expired.is_superseded:
            if is_replaced and settlement.action == "release":
                return
            self.failed -= has_failed
            job = attrs.evolve(job, attempts=expired.attempts, at=expired.at, reason=expired.reason)
            job = attrs.evolve(job, state="leased", fence=expired.fence)
        elif has_failed or is_replaced:
            return
        else:
            reason = expired.reason if job.reason == LOST_WORKER[0] and not later else job.reason
            job = attrs.evolve(job, attempts=job.attempts - expired.used_try, reason=reason)
            if job.state == "dead" and job.attempts < job.settings.tries:
                job = attrs.evolve(job, state="ready")
        self.jobs[job.id] = job
        if job.key and old.state == "dead" != job.state:
            self.owners.setdefault(job.key, job.id)

    def end_wait(self, job: JobModel, now: int, version: int) -> None:
        """End the lease or the delay of *job*, which is due."""
        if job.state == "leased":
            self._fail(job, "the lease expired", now, job.at, version)
            if version >= FAIR_TRIES_SINCE:
                failed = self.jobs[job.id]
                expired = ExpiryModel(job.fence, job.attempts, job.at, job.reason, failed.attempts == job.attempts)
                self.jobs[job.id] = attrs.evolve(failed, expired=(*job.expired, expired)[-REMEMBERED_EXPIRIES:])
        else:
            self.jobs[job.id] = attrs.evolve(job, state="ready")

    def _fail(self, job: JobModel, reason: str, now: int, again_at: int | None, version: int) -> None:
        self.failed += 1
        if version >= FAIR_TRIES_SINCE and reason in LOST_WORKER and job.level == TOGETHER and again_at is not None:
            job = attrs.evolve(job, attempts=min(job.attempts, max(1, job.settings.tries - 1)))
        job = attrs.evolve(job, reason=reason, fence=0, until=0)
        if again_at is None or job.attempts == job.settings.tries:
            self._free_key(job.id)
            self.jobs[job.id] = attrs.evolve(job, state="dead", at=now)
        else:
            self.jobs[job.id] = attrs.evolve(job, state="ready" if again_at <= now else "delayed", at=again_at)

    def take(self, command: commands.TakeJobs, context: ApplyContext, limits: LimitOptions) -> TakeResult:
        count, revision, now = command.count, context.revision, context.cluster_time
        settled = tuple([self.settle(settlement, now, context.version) for settlement in command.settlements])
        due = [job for job in self.jobs.values() if job.is_due(now)]
        leased = sorted([job for job in due if job.state == "leased"], key=lambda job: job.until)
        delayed = sorted([job for job in due if job.state == "delayed"], key=lambda job: (-job.priority, job.at))
        limit = max(count, limits.take_due_jobs or MOVED_BY_TAKE)
        for job in leased[:limit] + delayed[:limit]:
            self.end_wait(job, now, context.version)
        ready = sorted(self.in_state("ready"), key=lambda job: (-job.priority, job.at))
        offer = command.offer if isinstance(command, commands.TakeJobsApart) else None
        taken, waiting = (ready[:count], TOGETHER) if offer is None else _choose_apart(ready, count, offer)
        while len(taken) > 1 and sum([len(job.value) for job in taken]) > (limits.take_bytes or TAKEN_BYTES):
            taken.pop()
        deliveries = []
        for job in taken:
            attempt, lease, tries = job.attempts + 1, job.settings.lease, job.settings.tries
            expired = tuple([attrs.evolve(each, is_superseded=True) for each in job.expired])
            self.jobs[job.id] = attrs.evolve(
                job, state="leased", attempts=attempt, fence=revision, until=now + lease, expired=expired
            )
            deliveries.append(
                Delivery(job.id, revision, job.value, attempt, tries, lease, job.priority, job.key, job.created_at)
            )
        fields = (tuple(deliveries), settled, len(ready) - len(taken), now)
        if offer is None:
            return TakeResult(*fields)
        return TakeApartResult(*fields, tuple([job.level for job in taken]), waiting)

    def revive(self, ids: Iterable[int], now: int) -> int:
        count = 0
        for id in ids:
            if id in self.jobs and (job := self.jobs[id]).state == "dead":
                self.jobs[id] = attrs.evolve(job, state="ready", attempts=0, at=now, expired=())
                if job.key:
                    self.owners.setdefault(job.key, id)
                count += 1
        return count

    def delete(self, ids: Iterable[int]) -> int:
        found = [id for id in ids if self.jobs.pop(id, None) is not None]
        for id in found:
            self._free_key(id)
        return len(found)

    def _free_key(self, id: int) -> None:
        self.owners = {key: owner for key, owner in self.owners.items() if owner != id}


def _choose_apart(ready: list[JobModel], count: int, offer: int) -> tuple[list[JobModel], int]:
    """Return the jobs that ``TakeJobsApart`` leases, and the highest level among those that it leaves waiting."""
    stop = [*[job.level for job in ready], ALONE].index(ALONE)
    if stop == 0 and offer == ALONE:
        return ready[:1], TOGETHER
    passed = [job for job in ready[:stop] if job.level == APART][1 if offer else 0 :]
    taken = [job for job in ready[:stop] if job not in passed][:count]
    seen = ready[: ready.index(taken[-1]) if len(taken) == count else stop + 1]
    return taken, max([job.level for job in seen if job not in taken], default=TOGETHER)


@attrs.define
class QueuesModel:
    """All queues of a cluster.

    Attributes:
        marks: the last slot of each schedule, by the names of its queue and itself.
        last_id: the id of the newest job.
    """

    queues: dict[bytes, QueueModel] = attrs.Factory(dict)
    marks: dict[tuple[bytes, bytes], int] = attrs.Factory(dict)
    last_id: int = 0

    def copy(self) -> QueuesModel:
        queues = {
            name: attrs.evolve(queue, jobs=dict(queue.jobs), owners=dict(queue.owners))
            for name, queue in self.queues.items()
        }
        return QueuesModel(queues, dict(self.marks), self.last_id)

    def restored(self, now: int) -> QueuesModel:
        """Return the queues of a new cluster that starts with a backup from the time *now*.

        Its clock starts at 0, its leased jobs are released, and it skips the ids that the old cluster may still assign.
        """
        model = self.copy()
        model.last_id += SKIPPED_IDS if model.last_id or model.marks else 0
        for queue in model.queues.values():
            for job in list(queue.jobs.values()):
                moved = attrs.evolve(
                    job, created_at=job.created_at - now, at=job.at - now, fence=0, until=0, expired=()
                )
                if job.state == "leased" or job.is_due(now):
                    moved = attrs.evolve(moved, state="ready", attempts=job.attempts - (job.state == "leased"))
                queue.jobs[job.id] = moved
        return model

    def queue(self, name: bytes) -> QueueModel:
        """Return the queue *name*, or an empty one that is not stored."""
        return self.queues.get(name) or QueueModel()

    def holds(self, condition: LeaseHeld, now: int) -> bool:
        return self.queue(condition.name).is_leased(condition.id, condition.fence, now)

    def execute(self, command: QueueCommand, context: ApplyContext, limits: LimitOptions) -> object:
        """Apply *command*, and return its result.

        Raises:
            CommandFailed: the command is invalid, and has changed nothing.
        """
        queue, now = self.queue(command.name), context.cluster_time
        if isinstance(command, commands.PutJobs):
            return self._put(command, now)
        if isinstance(command, commands.SettleJobs):
            return SettleResult(tuple([queue.settle(each, now, context.version) for each in command.settlements]), now)
        if isinstance(command, commands.TakeJobs):
            return queue.take(command, context, limits)
        if isinstance(command, commands.PurgeQueue):
            return DeleteResult(len(self.queues.pop(command.name, queue).jobs))
        if isinstance(command, commands.CreateMark | commands.DeleteMark):
            return ChangeResult(self._change_mark(command))
        if isinstance(command, commands.ReviveJobs | commands.DeleteJobs):
            ids, next_after = list(command.ids), 0
        else:
            assert isinstance(command, commands.ReviveDeadJobs | commands.DeleteDeadJobs), f"no model of {command!r}"
            dead = [job.id for job in queue.in_state("dead") if job.id > command.after]
            ids = dead[: command.limit]
            next_after = 0 if ids == dead else ids[-1]
        revives = isinstance(command, commands.ReviveJobs | commands.ReviveDeadJobs)
        return JobsResult(queue.revive(ids, now) if revives else queue.delete(ids), next_after)

    def _change_mark(self, command: commands.CreateMark | commands.DeleteMark) -> bool:
        key, count = (command.name, command.schedule), len(self.marks)
        if isinstance(command, commands.DeleteMark):
            self.marks.pop(key, None)
        elif command.schedule:
            self.marks.setdefault(key, command.slot)
        return len(self.marks) != count

    def _put(self, put: commands.PutJobs, now: int) -> PutResult:
        if put.key and len(put.values) > 1:
            raise CommandFailed(BAD_COMMAND, "")
        if put.schedule:
            if put.slot <= self.marks.get((put.name, put.schedule), -1):
                return PutResult(0, 0)
            self.marks[put.name, put.schedule] = put.slot
        queue = self.queues.setdefault(put.name, QueueModel())
        if put.key in queue.owners:
            return PutResult(queue.owners[put.key], 0)
        first = self.last_id + 1
        for value in put.values:
            self.last_id += 1
            queue.added += 1
            queue.jobs[self.last_id] = JobModel(
                id=self.last_id,
                value=value,
                key=put.key,
                priority=put.priority,
                settings=put.settings,
                created_at=now,
                at=now + put.delay,
                state="delayed" if put.delay else "ready",
            )
        if put.key:
            queue.owners[put.key] = first
        return PutResult(first, len(put.values))

    def evaluate(self, query: object, now: int) -> object:
        """Return the result of *query*. For a paged query, return the items of all pages as one list."""
        if isinstance(query, queries.QueuesQuery):
            prefixes = (b"",) if query.prefixes is None else query.prefixes
            names = [name for name in sorted(self.queues) if name > query.after and name.startswith(prefixes)]
            return [(name, self.queues[name].counts(now)) for name in names]
        if isinstance(query, queries.MarkQuery):
            return self.marks.get((query.name, query.schedule))
        if isinstance(query, queries.QueueCountsQuery):
            return self.queue(query.name).counts(now)
        if isinstance(query, queries.DeadJobsQuery):
            dead = self.queue(query.name).in_state("dead")
            return [job.describe(now, query.value_bytes) for job in dead if job.id > query.after]
        if isinstance(query, queries.JobQuery):
            job = self.queue(query.name).jobs.get(query.id)
            return None if job is None else job.describe(now)
        assert isinstance(query, queries.ReadyAtQuery), f"no model of {query!r}"
        times = [job.due_at or 0 for job in self.queue(query.name).jobs.values() if job.state != "dead"]
        return max(0, min(times) - now) / 1e9 if times else None
