"""Clients that use work queues through the production classes ``Queue``, ``Job`` and ``Transaction``."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, cast

from huton._api.bucket import Bucket
from huton._api.queues.arguments import QueueOptions
from huton._api.queues.job import ending_after
from huton._api.queues.queue import Queue, list_queues
from huton._api.transactions import Transaction
from huton._runtime.backend.interface import NodeBackend
from huton._runtime.backend.leases.job_ledger import Isolation, Lease
from huton.core.kv.commands import TransactionCommand, decode_command, decode_result
from huton.core.kv.conditions import LeaseHeld
from huton.core.kv.queues import commands
from huton.core.kv.queues.commands import PutJobs
from huton.core.kv.queues.fields import FAIR_TRIES_SINCE, JobSettings
from huton.core.kv.queues.reads import ready_at
from huton.errors import Conflict, NoLeader, OutcomeUnknown, Overloaded, RequestError, StorageFull
from huton.sim.options import MS, SECOND
from huton.sim.violation import Violation
from huton.sim.workloads.queues.backend import JobProcess
from huton.sim.workloads.queues.check import EFFECTS_BUCKET
from huton.sim.workloads.queues.commands import FENCED_BUCKET, QUEUE_NAMES, QueueUser
from huton.sim.workloads.queues.consumer import SimConsumer, SimJob
from huton.sim.workloads.queues.lease_check import JobLeaseCheck

DEAD_PAGE: Final = 3

POISON_EVERY: Final = 7
"""A job whose id is a multiple of this number kills each worker that runs it in a slot."""


class ApiUser(QueueUser):
    """One operation of a client. It checks that each call submits the right commands, and reports their results.

    Args:
        spawn: runs a task of the operation in the background.
    """

    def __init__(
        self,
        process: JobProcess,
        label: str,
        draw: Callable[[int], int],
        leases: JobLeaseCheck | None,
        spawn: Callable[[Awaitable[None]], None],
    ) -> None:
        super().__init__(process, label, draw)
        self._leases = leases
        self._spawn = spawn
        self._tries = process.tries if process.data_version >= FAIR_TRIES_SINCE else None
        self._running: dict[Lease, None] = {}
        ready = [name for name in QUEUE_NAMES if ready_at(process.state(), name) == 0]
        self._name, self._job_settings = self._pick(*QUEUE_NAMES, *ready, *ready, *ready), self._settings()
        self._options = QueueOptions.parse(self._name.decode(), "text", None, **_arguments(self._job_settings))
        # The calls that need more than a ``Backend`` are ``take``, ``jobs`` and ``work``, which need trio too.
        self._queue = Queue[str](cast("NodeBackend", self._backend), self._options)

    def _expect(self, call: str, found: object, expected: object) -> None:
        if found != expected:
            raise Violation("job-api", f"{call} on {self._name!r} gave {found!r}, but expected {expected!r}")

    def _last_result(self, command: object) -> Any:
        """Check that *command* was submitted last, and return its result."""
        self._expect("a call", decode_command(self._process.command), command)
        return decode_result(self._process.reply)

    # ------------------------------------------------------------------ producers

    def _draw_put(self) -> tuple[PutJobs, str, Any, dict[str, Any]]:
        """Return a random put, and the method, the value and the options with which a caller asks for it."""
        delay, priority, key = self._pick(0, 0, 250 * MS), self._pick(0, 0, 2, -2), self._pick(b"", b"", b"ada")
        values = tuple([self._value() for _ in range(1 if key else self._pick(1, 2, 4))])
        command = PutJobs(self._name, values, self._job_settings, delay, priority, key)
        options: dict[str, Any] = {"delay": delay / SECOND, "priority": priority}
        if len(values) > 1:
            return command, "put_many", [value.decode() for value in values], options
        return command, "put", values[0].decode(), options | {"key": key.decode() or None}

    async def produce(self) -> None:
        """Put jobs, alone or in a transaction that reads and writes a key."""
        if self._is_full(self._name):
            return
        if self._draw(3):
            command, method, value, options = self._draw_put()
            returned = await getattr(self._queue, method)(value, **options)
            result = self._last_result(command)
            self._expect(
                method, returned, result.id if method == "put" else [*range(result.id, result.id + len(value))]
            )
            return
        with suppress(Conflict):
            async with Transaction(self._backend) as transaction:
                orders = transaction.bucket(FENCED_BUCKET)
                orders.set(b"order", self._label + (orders.get(b"order") or b"")[:4])
                command = self._put_in(transaction)
            self._expect("a transaction", self._last_transaction().then[-1], command)

    def _put_in(self, transaction: Transaction) -> PutJobs:
        command, method, value, options = self._draw_put()
        getattr(transaction.queue(self._name, codec="text", **_arguments(self._job_settings)), method)(value, **options)
        return command

    def _last_transaction(self) -> TransactionCommand:
        command = decode_command(self._process.command)
        if not isinstance(command, TransactionCommand):
            raise Violation("job-api", f"expected a transaction, but the last command was {command!r}")
        return command

    # ------------------------------------------------------------------ workers

    async def consume(self) -> None:
        """Run a few workers on one or two queues, like the slots of ``Queue.work`` or like callers of ``take``."""
        isolation, is_slot = Isolation(), self._draw(4) > 0
        names = dict.fromkeys([self._name, self._pick(*QUEUE_NAMES)])
        consumers = [SimConsumer(self._process, name, self._pick(1, 2, 3), isolation) for name in names]
        for consumer in consumers:
            for _ in range(consumer.users):
                self._spawn(self._work(consumer, is_slot=is_slot))
        for consumer in consumers[1:]:
            self._spawn(consumer.run())
        await consumers[0].run()

    async def _work(self, consumer: SimConsumer, *, is_slot: bool) -> None:
        try:
            for _ in range(self._pick(2, 3, 4)):
                deadline = self._process.sleeper.now() + self._pick(30 * MS, 100 * MS, 200 * MS)
                lease = await consumer.take(deadline, is_slot=is_slot)
                if lease is None or self._process.is_killed:
                    break
                run = self._run_in_slot if is_slot else self._run_block
                await run(SimJob(lease, self._options.coder, consumer), lease)
        except RequestError:
            pass  # The cluster has no queues yet. The consumer itself repeats the commands that fail for other reasons.
        finally:
            consumer.users -= 1
            consumer.notify()

    async def _run_in_slot(self, job: SimJob, lease: Lease) -> None:
        self._running[lease] = None
        if self._tries is not None:
            self._tries.check_neighbors(self._running)
        if job.id % POISON_EVERY:
            await self._run_block(job, lease)
        else:
            await self._pause(1 * MS, 20 * MS)
            self._crash(lease)
        del self._running[lease]
        lease.ledger.isolation.stop(lease)

    def _crash(self, culprit: Lease) -> None:
        if self._tries is not None and not self._process.is_killed:
            for lease in self._running:
                self._tries.blame(lease, "its own crash" if lease is culprit else "another job's crash")
        self._process.kill()
        for ledger in culprit.ledger.isolation.ledgers:
            ledger.on_change()

    async def _run_block(self, job: SimJob, lease: Lease) -> None:
        """Work on *job*, and then end its delivery as ``async with job`` does."""
        self._expect("take", (job.queue, job.value.encode()), (lease.ledger.name.decode(), job.data))
        error: BaseException | None = None
        in_transaction = self._draw(2) == 0
        if self._leases is not None:
            self._leases.track(lease, needs_effect=in_transaction)
        try:
            await self._pause(0, 0, 0, 30 * MS, 200 * MS)
            if self._draw(5) == 0:
                await self._queue.delete(job.id)  # The cluster ends the lease, and the ledger does not know it yet.
            if self._draw(5) == 0:
                await self._write_fenced(job)
            if in_transaction:
                with suppress(OutcomeUnknown):  # The block must then not acknowledge the job.
                    await self._finish_in_transaction(job)
            elif self._draw(3) == 0:
                endings: list[Callable[[], Awaitable[None]]] = [job.ack, job.release, job.retry]
                endings += [partial(job.retry, 0.05, reason="busy"), partial(job.fail, "bad input")]
                await self._pick(*endings)()
            else:
                error = self._pick(None, None, None, ValueError("bad input"), SystemExit(), KeyboardInterrupt())
        except RequestError as raised:
            error = raised
        if self._tries is not None and not self._process.is_killed:
            if isinstance(error, StorageFull | NoLeader | Overloaded):
                self._tries.blame(lease, "a refusal")
            elif type(error) in (ValueError, SystemExit):
                self._tries.blame(lease, "its own error")
        lease.end(ending_after(lease, error))

    async def _write_fenced(self, job: SimJob) -> None:
        bucket, value, start = Bucket(self._backend, FENCED_BUCKET), self._value(), len(self._process.sent)
        await bucket.set(b"job", value, holding=job.token)
        # Another worker of this process can write the same value meanwhile, or one that contains it.
        sent = [getattr(decode_command(each), "conditions", ()) for each in self._process.sent[start:] if value in each]
        expected = (LeaseHeld(job.token.name, job.id, job.token.fence),)
        self._expect("a fenced write", expected if expected in sent else sent, expected)

    async def _finish_in_transaction(self, job: SimJob) -> None:
        async with Transaction(self._backend, finishing=job) as transaction:
            # Unlike a read, this write cannot conflict, so only the job's lease protects it.
            transaction.bucket(EFFECTS_BUCKET).set(b"%d" % job.id, b"1")
            if self._draw(4) == 0 and not self._is_full(self._name):
                self._put_in(transaction)
            await self._pause(0, 0, 50 * MS)

    # ------------------------------------------------------------------ operators

    async def operate(self) -> None:
        """Revive or delete jobs."""
        queue, name, id = self._queue, self._name, self._recent_id()
        calls: list[tuple[Callable[[], Awaitable[int]], object]] = [
            (lambda: queue.revive(id), commands.ReviveJobs(name, (id,))),
            (queue.revive_all, commands.ReviveDeadJobs(name)),
            (lambda: queue.delete(id), commands.DeleteJobs(name, (id,))),
            (lambda: queue.purge(dead_only=True), commands.DeleteDeadJobs(name)),
        ]
        call, command = self._pick(*calls, *calls, (queue.purge, commands.PurgeQueue(name)))
        self._expect(type(command).__name__, await call(), self._last_result(command).count)

    async def inspect(self) -> None:
        """Call one of the reads, and compare its result with those of its queries."""
        results, kind = self._backend.results, self._draw(8)
        if kind == 0:
            self._expect("counts", await self._queue.counts(), results[-1])
        elif kind == 1:
            job = await self._queue.get(self._recent_id())
            stored = results[-1] and (results[-1].id, results[-1].state, results[-1].value.decode())
            self._expect("get", job and (job.id, job.state, job.value), stored)
        elif kind == 2:
            after = self._pick(0, self._recent_id())
            ids = [job.id for job in await self._queue.dead(after=after, limit=DEAD_PAGE)]
            self._expect("dead", ids, sorted({job.id: None for page, _ in results for job in page if job.id > after}))
            self._expect("dead", len(ids), DEAD_PAGE if results[-1][1] else min(len(ids), DEAD_PAGE))
        elif kind == 3:
            queues = [(name.encode(), counts) for name, counts in (await list_queues(self._backend)).items()]
            self._expect("queues", (queues, results[-1][1]), ([item for page, _ in results for item in page], False))


def _arguments(settings: JobSettings) -> dict[str, Any]:
    """Return the arguments of ``Node.queue`` that ask for *settings*."""
    backoff = (settings.backoff_min / SECOND, settings.backoff_max / SECOND)
    return {"lease": settings.lease / SECOND, "tries": settings.tries, "backoff": backoff}
