"""``Queue``: the public object that ``Node.queue`` returns."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from functools import partial
from typing import Any

from huton._api.arguments import Seconds, check_flag, check_timeout
from huton._api.bypass import current_scope, refuse_bypass
from huton._api.queues.arguments import QueueOptions, check_job_id, decode_name
from huton._api.queues.child_signals import current_lease
from huton._api.queues.consumer import Consumer
from huton._api.queues.job import Job
from huton._api.queues.periodic import PeriodicJob
from huton._api.queues.slots import AwareDatetime, TimeZone, parse_slots
from huton._api.queues.status import JobStatus, job_status
from huton._api.queues.worker import StopEvent, Worker, work_on_trio
from huton._runtime.backend.blocking import on_discard
from huton._runtime.backend.fencing import fencing_condition
from huton._runtime.backend.interface import Backend, NodeBackend
from huton._runtime.backend.leases.job_ledger import Lease
from huton._runtime.backend.simulation_hook import report_failure_read
from huton._runtime.backend.submit import submit, submit_transaction
from huton._runtime.eventloop.interrupts import protected_methods
from huton._util.public import public
from huton._util.text import quote_bytes
from huton.core.kv.commands import TransactionCommand
from huton.core.kv.limits import INTEGER_MAX, check_integer
from huton.core.kv.queries import DeadJobsQuery, JobQuery, QueueCountsQuery, QueuesQuery
from huton.core.kv.queues.commands import DeleteDeadJobs, DeleteJobs, PurgeQueue, PutJobs, ReviveDeadJobs, ReviveJobs
from huton.core.kv.queues.fields import BATCH_JOBS_MAX
from huton.core.kv.queues.reads import QueueCounts
from huton.core.kv.results import DeleteResult, JobsResult, PutResult
from huton.errors import StorageFull

_Put = tuple[PutJobs, Lease | None]
"""A put, and the lease of the job that makes it, if any."""


@public("huton")
@protected_methods
class Queue[V]:
    """A durable queue of jobs, each of which one worker in the cluster holds at a time. Returned by ``Node.queue``.

    A job is delivered at least once. It stays in the queue until a worker acknowledges it, or until it has used all its
    tries and moves to the dead-letter list.

    All methods raise ``Closed`` if the node is closed.
    Inside a transaction they raise ``InvalidRequest``: use ``Transaction.queue`` there.
    """

    def __init__(self, backend: NodeBackend, options: QueueOptions) -> None:
        self._backend = backend
        self._options = options

    def __repr__(self) -> str:
        return f"<huton queue {quote_bytes(self._options.name)}>"

    @property
    def name(self) -> str:
        """The queue's name."""
        return decode_name(self._options.name)

    async def put(self, value: V, *, delay: Seconds = 0, priority: int = 0, key: str | bytes | None = None) -> int:
        """Add a job, and return its id. Ids increase, and never repeat in the cluster.

        ``StorageFull`` comes earlier than for other writes. A node keeps 16 KiB free for each unfinished job of the
        queue, up to the size of all data, plus a second disk reserve. A running job can still add jobs, with this
        method or in a transaction with ``finishing=job`` or ``holding=job.token``. The node that receives the call
        decides by its own free space, so give all members the same quota.

        Args:
            value: bytes, or a value that the codec converts. The size limit is that of a stored value, at most 8 MiB.
            delay: how long to wait before the job is ready, in seconds or as a ``timedelta``.
            priority: from -1,000 to 1,000. Workers take the highest priority first, and then the job that has been
                ready for longest.
            key: 1 to 400 bytes. If a ready, delayed or leased job of this queue has the same key, the call adds nothing
                and returns that job's id.

        Raises:
            InvalidRequest: an argument is invalid.
            NoLeader, Overloaded, StorageFull: the job was not added.
            OutcomeUnknown: the job may have been added.
        """
        return await self._put(self._put_command(value, delay=delay, priority=priority, key=key))

    async def put_many(self, values: Iterable[V], *, delay: Seconds = 0, priority: int = 0) -> list[int]:
        """Add a job for each of up to 250,000 *values* atomically, and return their ids. See ``put``."""
        return await self._put_many(self._put_many_command(values, delay=delay, priority=priority))

    async def take(self, *, timeout: Seconds | None = None) -> Job[V] | None:  # noqa: ASYNC109  # the timeout returns None
        """Wait for a ready job, lease it and return it. The call keeps waiting while the cluster has no leader.

        If the caller stops waiting while a job is being taken for it, the job is released.

        Unlike ``work``, this call and ``jobs`` do not keep apart the jobs that were running when a worker died, because
        their caller may need several jobs at once.

        Args:
            timeout: after how many seconds to return None, if no job is ready; 0 does not wait for a job.

        Raises:
            NoLeader, Overloaded: the timeout has passed, and the cluster cannot confirm that no job is ready.
        """
        timeout = check_timeout(timeout)
        consumer = Consumer.of(self._checked_backend(), self._options.name)
        lease = await consumer.take(timeout)
        if lease is None:
            return None
        if (register := on_discard.get()) is not None:
            register(lease.release)
        return Job(lease, self._options.coder, consumer.guard, self._backend)

    def jobs(self, *, timeout: Seconds | None = None) -> AsyncIterator[Job[V]]:
        """Return an iterator that calls ``take`` for each job. It ends if no job is ready for *timeout* seconds."""
        return JobIterator(partial(self.take, timeout=check_timeout(timeout)))

    async def work(
        self,
        function: Callable[[Job[V]], object],
        *,
        concurrency: int = 1,
        stop: StopEvent | None = None,
        grace: Seconds = 30.0,
        burst: bool = False,
    ) -> None:
        """Take jobs and call *function* with each one, as if inside the job's block, until the worker is stopped.

        If the function raises an exception, the worker logs it to the logger ``huton.queues``, and the try counts as
        failed. The worker also continues after a lost lease, a leader change or a loss of quorum.

        Of the jobs that were running when a worker died, this process runs one at a time. If another crash could make
        such a job dead, it runs no other job meanwhile.

        Cancelling the call cancels the running functions, and releases their jobs.

        A job whose worker dies for the first time in its last try repeats that try alone, unless ``tries`` is 1. Such
        jobs are kept apart across all queues of a node object. A job that has run for 5 minutes no longer holds back
        others, because it may hang or wait for one of them.

        The worker does not wait for an acknowledgement before it asks for the next job. If one is refused or
        unconfirmed, it logs a warning, and the job may run again. A process that a job forks starts with the default
        signal handlers.

        Args:
            function: an async function. A plain function runs in the event loop, so it must not block.
            concurrency: how many jobs run at the same time, from 1 to 10,000.
            stop: a ``trio.Event``. Once it is set, the worker starts no more jobs, and returns when the running
                jobs have finished.
            grace: how long running jobs may continue after *stop* is set. They then lose their leases, and return to
                the queue without using a try.
            burst: also return as soon as no job is ready and none is running. Delayed jobs stay in the queue.

        Raises:
            InvalidRequest: an argument is invalid.
            PermissionDenied: the client's credential does not allow it to take jobs from this queue.
        """
        worker = self._new_worker(function, concurrency=concurrency, stop=stop, grace=grace, burst=burst, is_async=True)
        await work_on_trio(worker, function)

    def periodic(
        self,
        name: str | bytes,
        value: V,
        *,
        every: Seconds | None = None,
        cron: str | None = None,
        timezone: TimeZone | None = None,
        catch_up: int = 1,
        priority: int = 0,
        key: str | bytes | None = None,
        since: AwareDatetime | None = None,
    ) -> PeriodicJob:
        """Return a context manager that adds a job with *value* at each *slot* (due time) of a schedule.

        Any number of processes may run the schedule *name*. The cluster enqueues each slot once.

        A cron expression has the fields of a crontab, or is ``@hourly``, ``@daily``, ``@weekly``, ``@monthly`` or
        ``@yearly``. Daylight saving time follows Debian's cron. A fixed time such as ``30 2 * * *`` runs when a skipped
        hour ends, and only at the first occurrence of a repeated hour. If the minute or the hour starts with ``*``,
        there are no slots in a skipped hour, and slots in both occurrences of a repeated one.

        A new schedule starts with the first slot after its block is first entered. Entering the block enqueues the
        slots that are due, oldest first, so a program that cron starts can enter its schedules, call ``work`` with
        *burst*, and exit. With a *catch_up* of 0, the most recent slot is still enqueued if it is less than a minute
        old.

        The cluster stores only the last enqueued slot, and rejects that slot and earlier ones. This record survives
        ``purge``, and is part of backups. While two versions of a schedule run, the slots of both are enqueued, and the
        new version treats its slots since the last enqueued one as missed. Each process reads its own wall clock, so
        the fastest clock decides when a slot is enqueued. A clock that is far ahead pauses the schedule, and the other
        processes log a warning; see ``PeriodicJob.reset``.

        Args:
            name: identifies the schedule within this queue; 1 to 200 bytes.
            value: the value of each job, as for ``put``.
            every: an interval of at least 0.1 seconds. The slots are its multiples in Unix time.
            cron: instead of *every*, a cron expression with five fields. Needs the extra ``cron``.
            timezone: the time zone of *cron*, such as "Europe/Berlin". The default is UTC.
            catch_up: how many of the most recent missed slots to enqueue after an outage, up to 1,000.
            priority: the priority of each job.
            key: skip a slot while an unfinished job has this key. By default, a job's key is *name*, "@" and its slot
                in ISO 8601 format.
            since: enqueue only later slots. A new schedule starts at this time instead of now, so it can continue from
                ``PeriodicJob.last_slot`` of another queue.

        Raises:
            InvalidRequest: an argument is invalid.
        """
        put, _ = self._put_command(value, delay=0, priority=priority, key=key)
        return PeriodicJob(self._backend, name, put, parse_slots(every, cron, timezone), catch_up, since=since)

    async def counts(self) -> QueueCounts:
        """Return the number of jobs in each state. This is a linearizable read."""
        return await self._checked_backend().query(QueueCountsQuery(self._options.name))

    async def get(self, job_id: int) -> JobStatus[V] | None:
        """Return the job *job_id* without taking it, or None if it was acknowledged or deleted."""
        job = await self._checked_backend().query(JobQuery(self._options.name, check_job_id(job_id)))
        if job is not None and job.reason:
            report_failure_read((self._options.name, job.id))
        return None if job is None else job_status(job, self._options.coder)

    async def dead(self, *, after: int = 0, limit: int = 100) -> list[JobStatus[V]]:
        """Return the first *limit* dead jobs whose ids are above *after*, in the order of their ids.

        For the next page, pass the last job's id as *after*. Only the last page has fewer than *limit* jobs.
        """
        after, limit = check_job_id(after, "after"), check_integer("limit", limit, 1, INTEGER_MAX)
        jobs: list[JobStatus[V]] = []
        has_more = True
        while has_more and len(jobs) < limit:
            query = DeadJobsQuery(
                self._options.name, jobs[-1].id if jobs else after, min(limit - len(jobs), BATCH_JOBS_MAX)
            )
            page, has_more = await self._checked_backend().query(query)
            jobs += [job_status(job, self._options.coder) for job in page]
        for job in jobs:
            report_failure_read((self._options.name, job.id))
        return jobs

    async def revive(self, job_id: int) -> bool:
        """Make the dead job *job_id* ready again with all its tries. Return False if there is no such dead job.

        A dead job has given up its key. It gets the key back, unless another job holds it by then.
        """
        command = ReviveJobs(self._options.name, (check_job_id(job_id),))
        return bool((await submit(self._checked_backend(), command, JobsResult)).count)

    async def revive_all(self) -> int:
        """Revive all dead jobs, and return their number. Each batch of 1,000 jobs is one write."""
        return await self._change_dead_jobs(ReviveDeadJobs)

    async def delete(self, job_id: int) -> bool:
        """Delete the job *job_id* in any state, and return whether it existed. Its worker loses the lease."""
        command = DeleteJobs(self._options.name, (check_job_id(job_id),))
        return bool((await submit(self._checked_backend(), command, JobsResult)).count)

    async def purge(self, *, dead_only: bool = False) -> int:
        """Delete all jobs atomically, including leased and dead ones, and return their number.

        If the queue belongs to tasks, their runs fail with ``WorkerLost``, and can be retried. Runs that wait for a
        limit or a rate remain. If the queue has limits, a purge of over 10,000 jobs takes several writes.

        Args:
            dead_only: delete only the dead jobs. Each batch of 1,000 jobs is then one write.
        """
        if check_flag("dead_only", dead_only):
            return await self._change_dead_jobs(DeleteDeadJobs)
        if b"/" not in self._options.name:  # The queues of tasks are named BUCKET/QUEUE.
            return (await submit(self._checked_backend(), PurgeQueue(self._options.name), DeleteResult)).count
        from huton._runtime.runs.admin.changes import purge_queue  # slow to import

        return await purge_queue(self._checked_backend(), self._options.name, self._backend.clock.utc() / 1e9)

    # ------------------------------------------------------------------ in the caller's thread

    def _checked_backend(self) -> NodeBackend:
        if current_scope.get() is not None:
            refuse_bypass(self._backend)
        return self._backend

    def _put_command(self, value: V, *, delay: Seconds, priority: int, key: str | bytes | None) -> _Put:
        return self._options.put_command(
            value, delay, priority, key, self._backend.value_bytes_max
        ), current_lease.get()

    def _put_many_command(self, values: Iterable[V], *, delay: Seconds, priority: int) -> _Put:
        return self._options.put_many_command(
            values, delay, priority, self._backend.value_bytes_max
        ), current_lease.get()

    def _new_worker(self, function: object, **arguments: Any) -> Worker:  # Any: the arguments of ``Worker``
        return Worker(self._checked_backend(), self._options, function, **arguments)

    # ------------------------------------------------------------------ in the node's event loop

    async def _put(self, put: _Put) -> int:
        command, lease = put
        try:
            return (await submit(self._checked_backend(), command, PutResult)).id
        except StorageFull:
            if lease is None or not lease.is_held:
                raise
            # A running job may use the space that is kept for finishing the backlog.
            fenced = TransactionCommand((fencing_condition(lease.token),), (command,))
            for result in (await submit_transaction(self._backend, fenced)).results:
                if isinstance(result, PutResult):
                    return result.id
            raise

    async def _put_many(self, put: _Put) -> list[int]:
        command, _ = put
        if not command.values:
            await self._checked_backend().checkpoint()
            return []
        first = await self._put(put)
        return list(range(first, first + len(command.values)))

    async def _change_dead_jobs(self, kind: type[ReviveDeadJobs | DeleteDeadJobs]) -> int:
        count = after = 0
        while True:
            result = await submit(self._checked_backend(), kind(self._options.name, after), JobsResult)
            count, after = count + result.count, result.next_after
            if not after:
                return count


@protected_methods
class JobIterator[T]:
    """Calls *take* until it returns None. Unlike a generator, it needs no cleanup and survives a cancelled step."""

    def __init__(self, take: Callable[[], Awaitable[T | None]]) -> None:
        self._take = take

    def __aiter__(self) -> JobIterator[T]:
        return self

    async def __anext__(self) -> T:
        if (job := await self._take()) is None:
            raise StopAsyncIteration
        return job


async def list_queues(backend: Backend) -> dict[str, QueueCounts]:
    """Implement ``Node.queues``."""
    queues: list[tuple[bytes, QueueCounts]] = []
    has_more = True
    while has_more:
        page, has_more = await backend.query(QueuesQuery(queues[-1][0] if queues else b""))
        queues += page
    return {decode_name(name): counts for name, counts in queues}
