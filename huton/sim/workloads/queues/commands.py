"""Clients that submit every command and query of work queues directly, with random fields."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from huton._runtime.backend.submit import submit, submit_transaction
from huton.core.kv import queries
from huton.core.kv.commands import Increment, Set, TransactionCommand, encode_command
from huton.core.kv.conditions import LeaseHeld
from huton.core.kv.queues import commands
from huton.core.kv.queues.commands import PutJobs, SettleJobs, Settlement, TakeJobs
from huton.core.kv.queues.fields import JobSettings
from huton.core.kv.queues.limit_changes import Start
from huton.core.kv.queues.reads import queue_counts, ready_at
from huton.core.kv.queues.state import LAST_JOB_ID_KEY, QUEUE_NAMESPACE
from huton.core.kv.results import ChangeResult, DeleteResult, Delivery, JobsResult, PutResult, SettleResult, TakeResult
from huton.errors import CommandFailed
from huton.sim.options import MS
from huton.sim.workloads.queues.backend import JobBackend, JobProcess
from huton.sim.workloads.queues.check import EFFECTS_BUCKET
from huton.sim.workloads.queues.limits import LIMITED_QUEUE, random_limit_command

QUEUE_NAMES: Final = (b"mail", b"mail", b"mail", b"mail/bulk", b"video")
"""The queues, by frequency. One name is a prefix of another."""

SCHEDULES: Final = (b"digest", b"report")
FENCED_BUCKET: Final = b"progress"

BACKLOG_JOBS: Final = 16
"""Producers put no further jobs in a queue with this many unfinished ones, so that the run can drain it in time."""

SLOT_NS: Final = 1_000 * MS


async def wait_for_jobs(process: JobProcess, deadline: int) -> list[bytes]:
    """Wait without polling until some queues have a ready job, and return their names. Return [] at *deadline*."""
    watchers = process.watchers
    watcher = watchers.add(QUEUE_NAMESPACE, b"")
    try:
        while True:
            names = [name for name in QUEUE_NAMES if ready_at(process.state(), name) == 0]
            if names or process.sleeper.now() >= deadline:
                return names
            await process.sleeper.wake_at(deadline, watcher)
    finally:
        watchers.remove(watcher)


class QueueUser:
    """The random choices of one operation of a client in *process*.

    Args:
        label: a text that is unique to the operation, for the values of its jobs.
        draw: returns a random number below its argument.
    """

    def __init__(self, process: JobProcess, label: str, draw: Callable[[int], int]) -> None:
        self._process = process
        self._backend = JobBackend(process)
        self._label = label.encode()
        self._draw = draw

    def _pick[T](self, *options: T) -> T:
        return options[self._draw(len(options))]

    def _value(self) -> bytes:
        return b"%s.%d" % (self._label, self._draw(1_000)) + b"." * self._pick(0, 0, 0, 20, 260)

    def _settings(self) -> JobSettings:
        lease, tries = self._pick(50 * MS, 150 * MS, 400 * MS, 400 * MS), self._pick(1, 2, 3, 4)
        return JobSettings(lease, tries, self._pick(0, 20 * MS, 60 * MS), self._pick(70 * MS, 300 * MS))

    def _is_full(self, name: bytes) -> bool:
        counts = queue_counts(self._process.state(), name, 0)
        return counts.ready + counts.delayed + counts.leased >= BACKLOG_JOBS

    def _recent_id(self) -> int:
        last_id = int.from_bytes(self._process.state().get(LAST_JOB_ID_KEY) or b"", "big")
        return max(0, last_id + 1 - self._draw(20))

    async def _pause(self, *durations: int) -> None:
        if duration := self._pick(*durations):
            await self._process.sleep(duration)


class CommandUser(QueueUser):
    """One operation that submits commands directly.

    Args:
        deliveries: the recent deliveries to such operations, with their queues. They become stale over time.
    """

    def __init__(
        self, process: JobProcess, label: str, draw: Callable[[int], int], deliveries: list[tuple[bytes, Delivery]]
    ) -> None:
        super().__init__(process, label, draw)
        self._deliveries = deliveries

    # ------------------------------------------------------------------ producers

    def _put(self, name: bytes) -> PutJobs:
        """Return a random put. It is invalid if it has a key and several values."""
        key, schedule = self._pick(b"", b"", b"", b"ada", b"bob"), self._pick(b"", b"", b"", SCHEDULES[0], *SCHEDULES)
        count = self._pick(1, 1, 1, 1, 1, 1, 1, 2) if key else self._pick(1, 1, 2, 3, 7)
        # Producers on all members compete for the current slot, and some of them are late.
        slot = max(0, self._process.cluster_time // SLOT_NS - self._pick(0, 0, 1)) if schedule else 0
        values = tuple([self._value() for _ in range(count)])
        delay, priority = self._pick(0, 0, 0, 30 * MS, 500 * MS), self._pick(0, 0, 0, 1, -1, 1_000, -1_000)
        return PutJobs(name, values, self._settings(), delay, priority, key, schedule, slot)

    async def produce(self) -> None:
        """Put jobs, alone or in a transaction with other puts and a write."""
        name, other = self._pick(*QUEUE_NAMES), self._pick(*QUEUE_NAMES)
        if self._is_full(name) or self._is_full(other):
            return
        with suppress(CommandFailed):
            if self._draw(3):
                await submit(self._process, self._put(name), PutResult)
                return
            parts = (self._put(name), Set(FENCED_BUCKET, b"order", self._label), self._put(other))
            await submit_transaction(self._process, TransactionCommand((), parts, (), not self._draw(2)))

    # ------------------------------------------------------------------ workers

    def _settlement(self, job: Delivery) -> Settlement:
        action: Any = self._pick("ack", "ack", "renew", "retry", "retry", "retry", "fail", "release")
        reason = f"error {self._draw(10)}" if action in ("retry", "fail") else ""
        return Settlement(job.id, job.fence, action, reason, self._pick(None, None, 0, 50 * MS))

    async def consume(self) -> None:
        """Wait for jobs and take them. Settle, finish or abandon each, possibly after its lease has expired."""
        ready = await wait_for_jobs(self._process, self._process.sleeper.now() + self._pick(0, 100 * MS, 400 * MS))
        name = self._pick(*(ready or QUEUE_NAMES))
        settlements: list[Settlement] = []
        for _ in range(self._pick(1, 2, 3)):
            take = TakeJobs(name, self._pick(1, 1, 2, 5), tuple(settlements))
            if self._process.data_version >= commands.TakeJobsApart.since and self._draw(2):
                take = commands.TakeJobsApart(name, take.count, take.settlements, self._draw(3))
            jobs = (await submit(self._process, take, TakeResult)).jobs
            self._deliveries[:] = [*self._deliveries[-12:], *[(name, job) for job in jobs]]
            # The last pause ends at about the same time as the lease, so that the next command races the sweep.
            await self._pause(0, 0, 30 * MS, min(jobs[0].lease, 150 * MS) - self._draw(30 * MS) if jobs else 0)
            settlements = [self._settlement(job) for job in jobs[1:] if self._draw(6)]
            if not jobs:
                return
            await self._use_lease(name, jobs[0])
        if settlements:
            await submit(self._process, SettleJobs(name, tuple(settlements)), SettleResult)

    async def act_late(self) -> None:
        """Use a recent delivery, as its worker does after a long pause or when it repeats a request."""
        if self._deliveries:
            await self._use_lease(*self._pick(*self._deliveries))

    async def _use_lease(self, name: bytes, job: Delivery) -> None:
        held, kind = LeaseHeld(name, job.id, job.fence), self._draw(6)
        if kind < 3:
            settlements = tuple([self._settlement(job) for _ in range(self._pick(1, 1, 2))])
            await submit(self._process, SettleJobs(name, settlements), SettleResult)
            return
        then: Sequence[Any] = [Set(FENCED_BUCKET, b"job", self._label)]
        if kind > 3:
            then = [Increment(EFFECTS_BUCKET, b"%d" % job.id, 1), SettleJobs(name, (Settlement(job.id, job.fence),))]
        follow_up = () if self._draw(4) or self._is_full(name) else (self._put(name),)
        otherwise = self._pick((), follow_up, (SettleJobs(name, (self._settlement(job),)),))
        with suppress(CommandFailed):
            await submit_transaction(self._process, TransactionCommand((held,), (*then, *follow_up), otherwise))

    async def use_limits(self) -> None:
        """Submit a few commands on the queue that has limits, and often start the jobs that they admit."""
        for _ in range(self._pick(2, 4, 8)):
            with suppress(CommandFailed):
                await self._process.submit(encode_command(random_limit_command(self._process.state(), self._draw)))
                if ready_at(self._process.state(), LIMITED_QUEUE) == 0 and self._draw(2):
                    for job in (await submit(self._process, TakeJobs(LIMITED_QUEUE, 2), TakeResult)).jobs:
                        start = Start(job.value.decode(), job.id)
                        await submit(self._process, commands.ChangeLimits(LIMITED_QUEUE, (start,)), PutResult)

    # ------------------------------------------------------------------ operators

    async def operate(self) -> None:
        """Revive or delete jobs, purge a queue or delete a mark. Then sometimes create a mark."""
        process, name, kind = self._process, self._pick(*QUEUE_NAMES), self._draw(12)
        ids = tuple([self._recent_id() for _ in range(self._pick(0, 1, 3, 8))])
        after, limit = self._pick(0, 0, self._recent_id()), self._pick(1, 2, 1_000)
        if kind == 0:
            await submit(process, commands.PurgeQueue(name), DeleteResult)
        elif kind == 1:
            await submit(process, commands.DeleteMark(name, self._pick(*SCHEDULES)), ChangeResult)
        else:
            revivals = (commands.ReviveJobs(name, ids), commands.ReviveDeadJobs(name, after, limit))
            deletions = (commands.DeleteJobs(name, ids), commands.DeleteDeadJobs(name, after, limit))
            await submit(process, self._pick(*revivals, *revivals, *deletions), JobsResult)
        if kind % 2 and process.data_version >= commands.CreateMark.since:
            await submit(process, commands.CreateMark(name, self._pick(*SCHEDULES), self._draw(5)), ChangeResult)

    async def inspect(self) -> None:
        """Evaluate every query, on the local state or after a linearizable read."""
        backend, name, limit = self._backend, self._pick(*QUEUE_NAMES), self._pick(1, 2, 1_000)
        if self._draw(3) == 0:
            await backend.query(queries.QueueCountsQuery(name))
        prefixes = self._pick(None, None, (), (b"video", b"mail/"), (b"mail", b"mail/"))
        backend.query_local(queries.QueuesQuery(self._pick(b"", b"", b"mail", b"n"), limit, prefixes))
        backend.query_local(queries.QueueCountsQuery(name))
        after, value_bytes = self._pick(0, 0, self._recent_id()), self._pick(None, 0, 3)
        backend.query_local(queries.DeadJobsQuery(name, after, limit, value_bytes))
        backend.query_local(queries.JobQuery(name, self._recent_id()))
        backend.query_local(queries.ReadyAtQuery(name))
        backend.query_local(queries.MarkQuery(name, self._pick(*SCHEDULES)))
