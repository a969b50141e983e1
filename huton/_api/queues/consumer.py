"""The background tasks that take the jobs of one queue for one process, and renew and settle their leases.

``huton._runtime.backend.leases.job_ledger`` makes the decisions. One task sends its commands, one waits in the node for
a ready job, and one runs its timer. No caller's cancellation can interrupt a command, so the result of every take is
seen.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from math import inf
from typing import Final

import trio

from huton._runtime.backend.blocking import GRACE_S
from huton._runtime.backend.interface import NodeBackend
from huton._runtime.backend.leases.job_ledger import Batch, Isolation, Lease, Ledger
from huton._runtime.backend.leases.lock_lease import RETRY_NS, TRANSIENT_ERRORS
from huton._runtime.backend.leases.lock_tasks import NODE_CLOSED_REASON
from huton._runtime.backend.submit import require_version, submit
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.eventloop.thread_guard import Closed
from huton._runtime.eventloop.wakeup import Wakeup
from huton._runtime.node.logs.errors import ErrorLog
from huton._util.system.loggers import get_logger
from huton._util.text import quote_bytes
from huton.core.kv.commands import decode_result, encode_command
from huton.core.kv.queries import ReadyAtQuery
from huton.core.kv.queues.commands import TakeJobs
from huton.core.kv.queues.fields import FAIR_TRIES_SINCE, QUEUES_SINCE
from huton.core.kv.results import SettleResult, TakeResult
from huton.core.replica.write_types import RetriedCommand
from huton.errors import HutonError, NoLeader, RemoteError

IDLE_CHECK_NS: Final = 10_000_000_000
"""How often a consumer checks whether it is unused. Its tasks then end."""

log: Final = get_logger("huton.queues")

_error_log: Final = ErrorLog(log)


class Consumer:
    """Serves all callers in this process that take jobs from the queue *name* through *backend*. Use ``of``.

    Attributes:
        users: the number of callers that keep the tasks running even while the ledger is idle.
    """

    def __init__(self, backend: NodeBackend, name: bytes) -> None:
        sibling = next(iter(backend.held_leases.consumers.values()), None)
        isolation: Isolation = sibling.ledger.isolation if isinstance(sibling, Consumer) else Isolation()
        self.ledger: Final[Ledger] = Ledger(name, backend.clock.now, self._on_change, isolation)
        self.ledger.was_delayed_since = backend.was_delayed_since
        self.ledger.release_counts = backend.held_leases.release_counts
        self.ledger.revoked = backend.held_leases.revoked
        self.guard: Final = backend.guard
        self.users = 0
        self._backend = backend
        self._held = backend.held_leases
        self._scope = trio.CancelScope()
        self._has_work, self._needs_turn = Wakeup(), Wakeup()
        self._wait_scope: trio.CancelScope | None = None
        self._timer_scope, self._timer_at = trio.CancelScope(), 0
        self._is_sending = self._is_waiter_idle = self._got_jobs = False
        self._reply_count = self._version_check_at = 0
        self._replied = trio.lowlevel.ParkingLot()
        self._allow_close: Callable[[], None] | None = None

    @classmethod
    def of(cls, backend: NodeBackend, name: bytes) -> Consumer:
        """Return the running consumer of the queue *name*. The caller must use it before its next ``await``.

        Raises:
            Closed, WrongThread, WrongProcess: the caller cannot use the node.
        """
        backend.guard.check_task()
        held = backend.held_leases
        held.check_open()
        consumer = held.consumers.get(name)
        if not isinstance(consumer, Consumer):
            consumer = held.consumers[name] = cls(backend, name)
            backend.start_soon(consumer._run)
        return consumer

    @property
    def is_closed(self) -> bool:
        """Whether the consumer accepts no more receivers, because the node is closing."""
        return self._allow_close is not None or self._scope.cancel_called

    def close(self) -> None:
        """End all waits and release all jobs, because the node is closing. The node waits briefly for the releases."""
        self._allow_close = self._held.delay_close()
        self.ledger.lose_all(NODE_CLOSED_REASON)
        self.ledger.fail_receivers(Closed("this node is closed"))

    # ------------------------------------------------------------------ for callers

    async def take(self, timeout: float | None) -> Lease | None:  # noqa: ASYNC109  # see ``Queue.take``
        """Implement ``Queue.take``. The caller must not await anything else before it returns the job."""
        receiver = _TaskReceiver()
        self.users += 1
        try:
            self.ledger.add_receiver(receiver)
            if timeout != 0:
                with receiver.scope, trio.move_on_after(inf if timeout is None else timeout):
                    await trio.sleep_forever()
            if receiver.outcome is None:
                await self._take_or_confirm_empty(receiver)
            await trio.lowlevel.checkpoint_if_cancelled()
        except BaseException:
            if isinstance(receiver.outcome, Lease):
                receiver.outcome.release()
            raise
        finally:
            self.users -= 1
            self.ledger.remove_receiver(receiver)
        if isinstance(receiver.outcome, Exception):
            raise receiver.outcome
        return receiver.outcome

    async def _take_or_confirm_empty(self, receiver: _TaskReceiver) -> None:
        """Return once *receiver* has an outcome, or the cluster has confirmed that there is no job for it."""
        receiver.scope = trio.CancelScope()
        with receiver.scope:
            limit = self.ledger.now() + GRACE_S * 1e9
            while not await self.is_empty() and (self.ledger.now() < limit or self.ledger.is_delayed):
                pass  # Other workers took the jobs, or this process's take was too large to hold all of them.

    async def is_empty(self) -> bool:
        """Return whether no job was ready at some moment of this call. Otherwise, try a take for the waiting callers.

        Raises:
            NoLeader, Overloaded: the cluster does not reply.
        """
        await require_version(self._backend, QUEUES_SINCE)
        is_ready = await self._backend.query(ReadyAtQuery(self.ledger.name)) == 0
        if is_ready:
            self.ledger.give_turn()
        # The query may have seen the effect of a take whose reply has not been processed yet.
        while True:
            with trio.move_on_after(GRACE_S):
                await self.flush()
                return not is_ready
            if not self.ledger.is_delayed:
                raise NoLeader("the cluster has not confirmed the take in time")

    async def flush(self) -> None:
        """Wait for the replies to the command in flight and to the next one, if there are any."""
        target = self._reply_count + 2
        while (self._is_sending or self.ledger.has_work) and self._reply_count < target:
            await self._replied.park()

    # ------------------------------------------------------------------ the tasks

    @property
    def _must_wait(self) -> bool:
        """Whether to start waiting in the node. A pending command takes jobs too, so its reply decides."""
        return not self._is_sending and self.ledger.needs_turn and not self.ledger.has_work

    def _on_change(self) -> None:
        ledger = self.ledger
        if not self._is_sending:
            if ledger.has_work:
                self._has_work.set()
            else:
                self._replied.unpark_all()
                if self._allow_close is not None:
                    self._scope.cancel()
        if self._wait_scope is not None and not ledger.wants_jobs:
            self._wait_scope.cancel()
        elif self._is_waiter_idle and self._must_wait:
            self._needs_turn.set()
        if ledger.deadline < self._timer_at:
            self._timer_scope.cancel()

    async def _run(self) -> None:
        try:
            with self._scope:
                async with ProtectedNursery() as nursery:
                    nursery.start_soon(self._send_commands)
                    nursery.start_soon(self._wait_for_jobs)
                    await self._run_timer(nursery)
        except Exception as error:
            _error_log.report(f"consuming the queue {quote_bytes(self.ledger.name)}", error)
        finally:
            self._stop()
            self.ledger.abandon(NODE_CLOSED_REASON)
            self.ledger.fail_receivers(Closed("this node is closed"))
            if self._allow_close is not None:
                self._allow_close()

    def _stop(self) -> None:
        self._scope.cancel()
        if self._held.consumers.get(self.ledger.name) is self:
            del self._held.consumers[self.ledger.name]

    async def _run_timer(self, nursery: ProtectedNursery) -> None:
        ledger = self.ledger
        while True:
            self._timer_at = min(ledger.deadline, ledger.now() + IDLE_CHECK_NS)
            with trio.CancelScope() as self._timer_scope:
                await self._backend.clock.sleep_until(self._timer_at)
            ledger.on_timer()
            for batch in ledger.overdue_renewals():
                nursery.start_soon(self._renew, batch)
            if ledger.is_idle and not (self._is_sending or self.users or self._timer_scope.cancel_called):
                self._stop()

    async def _renew(self, batch: Batch) -> None:
        with suppress(HutonError, trio.ClosedResourceError):
            self.ledger.on_renewed(batch, await submit(self._backend, batch.command, SettleResult))

    async def _send_commands(self) -> None:
        while True:
            await self._has_work.wait()
            self.ledger.version = self._backend.data_version
            while (batch := self.ledger.next_batch()) is not None:
                self._is_sending = True
                try:
                    await self._send(batch)
                finally:
                    self._is_sending = False
                self._on_change()

    async def _send(self, batch: Batch) -> None:
        backend, ledger = self._backend, self.ledger
        try:
            if backend.data_version < QUEUES_SINCE:
                await require_version(backend, QUEUES_SINCE)
            elif backend.data_version < FAIR_TRIES_SINCE and batch.sent_at >= self._version_check_at:
                self._version_check_at = batch.sent_at + IDLE_CHECK_NS
                await backend.wait_for_cluster()  # A remote client learns of an upgrade only by asking.
            ledger.version = backend.data_version
            # An unknown outcome could hide leased jobs, so the backend retries until it knows the outcome.
            result = decode_result(await backend.submit(RetriedCommand(partial(encode_command, batch.command))))
            if not isinstance(result, TakeResult | SettleResult):
                raise RemoteError(f"unexpected result {type(result).__name__} for {type(batch.command).__name__}")
        except (HutonError, trio.ClosedResourceError) as error:
            ledger.on_error(batch, error)
            if isinstance(error, TRANSIENT_ERRORS):
                await trio.sleep(RETRY_NS / 1e9)
            return
        if isinstance(batch.command, TakeJobs):
            self._got_jobs = isinstance(result, TakeResult) and bool(result.jobs)
        for lease, settlement in zip(batch.leases, batch.command.settlements, strict=True):
            if lease.repeated_releases and settlement.delay:
                log.warning(
                    "%s was released %d times in a row, and will run again in %.0f s; is there a timeout around it?",
                    lease,
                    lease.repeated_releases,
                    settlement.delay / 1e9,
                )
        ledger.on_reply(batch, result)
        self._reply_count += 1
        self._replied.unpark_all()
        if isinstance(result, TakeResult) and result.jobs and (len(result.jobs) > 1 or ledger.has_work):
            # Let the callers that got a job run first. If they finish at once, the next command serves all of them.
            # This takes two checkpoints, because trio runs the tasks of one batch in random order.
            await trio.lowlevel.checkpoint()
            await trio.lowlevel.checkpoint()

    async def _wait_for_jobs(self) -> None:
        ledger = self.ledger
        while True:
            self._is_waiter_idle = True
            while not self._must_wait:
                await self._needs_turn.wait()
            self._is_waiter_idle = False
            try:
                with trio.CancelScope() as self._wait_scope:
                    await self._wait_for_turns()
            except TRANSIENT_ERRORS:
                await trio.sleep(RETRY_NS / 1e9)
            except (HutonError, trio.ClosedResourceError) as error:
                ledger.fail_receivers(error)
            self._wait_scope = None

    async def _wait_for_turns(self) -> None:
        """Keep one place among the node's waiters until a take gets jobs. The next wait then starts at the back."""
        await require_version(self._backend, QUEUES_SINCE)
        with closing(self._backend.new_job_waiter(self.ledger.name)) as waiter:
            self._got_jobs = False
            while not self._got_jobs:
                await waiter.wait_for_turn()
                self._got_jobs = False
                self.ledger.give_turn()
                await self._replied.park()


class _TaskReceiver:
    """A trio task that waits for a job inside *scope*."""

    def __init__(self) -> None:
        self.scope = trio.CancelScope()
        self.outcome: Lease | Exception | None = None

    def deliver(self, outcome: Lease | Exception) -> None:
        self.outcome = outcome
        self.scope.cancel()
