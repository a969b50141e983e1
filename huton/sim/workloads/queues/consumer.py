"""Drive the production ``Ledger`` and ``JobWaiter`` in a simulated process, as ``huton._api.queues.consumer`` does."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any, Final, cast

from huton._api.codecs import Coder
from huton._api.queues.job import Job
from huton._runtime.backend.leases.job_ledger import NEVER, Batch, Isolation, Lease, Ledger
from huton._runtime.backend.leases.lock_lease import RETRY_NS, TRANSIENT_ERRORS
from huton._runtime.backend.submit import require_version
from huton._runtime.backend.waiting.job_waiter import JobWaiter
from huton._runtime.eventloop.thread_guard import ThreadGuard
from huton.core.kv.commands import decode_result, encode_command
from huton.core.kv.queues.fields import QUEUES_SINCE
from huton.core.kv.results import SettleResult, TakeResult
from huton.core.replica.watchers import Watcher
from huton.errors import RequestError
from huton.sim.workloads.locks import run_in_background
from huton.sim.workloads.queues.backend import FOREVER_NS, JobProcess


class SimConsumer:
    """Takes the jobs of the queue *name* for the callers in *process*, and renews and settles their leases.

    Attributes:
        users: the number of callers. The background tasks end once it is 0 and the ledger is idle.
    """

    def __init__(self, process: JobProcess, name: bytes, users: int, isolation: Isolation) -> None:
        self.ledger: Final = Ledger(name, process.sleeper.now, self.notify, isolation)
        self.ledger.was_delayed_since = process.was_delayed_since
        self.users = users
        self._process = process
        self._watchers = process.watchers
        self._signals: dict[Watcher, None] = {}
        self._waiter: JobWaiter | None = None

    @property
    def _has_ended(self) -> bool:
        return self._process.is_killed or (not self.users and self.ledger.is_idle)

    def notify(self) -> None:
        """Let every task that is in ``wait_until`` check its condition."""
        for signal in self._signals:
            signal.wake()

    async def wait_until(self, condition: Callable[[], bool], deadline: int = NEVER) -> None:
        """Wait until *condition* holds after a call of ``notify``, or until the local time *deadline*."""
        sleeper, signal = self._process.sleeper, self._watchers.new_signal()
        self._signals[signal] = None
        try:
            while not (condition() or self._process.is_killed) and sleeper.now() < deadline:
                await sleeper.wake_at(min(deadline, sleeper.now() + FOREVER_NS), signal)
        finally:
            del self._signals[signal]

    async def take(self, deadline: int, *, is_slot: bool) -> Lease | None:
        """Return the lease of the next job, or None at *deadline*."""
        receiver = _Receiver()
        self.ledger.add_receiver(receiver, is_slot=is_slot)
        await self.wait_until(lambda: receiver.outcome is not None, deadline)
        self.ledger.remove_receiver(receiver)
        if isinstance(receiver.outcome, Exception):
            raise receiver.outcome
        return receiver.outcome

    async def run(self) -> None:
        """Send the ledger's commands, and run the other tasks, until the consumer is no longer used."""
        ledger, process = self.ledger, self._process
        run_in_background(self._run_timer())
        run_in_background(self._wait_for_turns())
        while not self._has_ended:
            await self.wait_until(lambda: ledger.has_work or self._has_ended)
            if process.is_killed:
                break
            ledger.version = process.data_version
            if (batch := ledger.next_batch()) is None:
                continue
            try:
                await require_version(process, QUEUES_SINCE)
                result = decode_result(await process.submit(encode_command(batch.command)))
            except RequestError as error:
                ledger.on_error(batch, error)
                self.notify()
                if isinstance(error, TRANSIENT_ERRORS):
                    await process.sleep(RETRY_NS)
            else:
                assert isinstance(result, TakeResult | SettleResult)
                ledger.on_reply(batch, result)
        self.notify()
        if self._waiter is not None:
            self._waiter.close()

    async def _run_timer(self) -> None:
        while not self._has_ended:
            await self._wait_for_deadline(self.ledger.deadline)
            self.ledger.on_timer()
            for batch in self.ledger.overdue_renewals() if self._process.has_long_commands else ():
                run_in_background(self._renew(batch))
            self.notify()

    async def _renew(self, batch: Batch) -> None:
        with suppress(RequestError):
            result = decode_result(await self._process.submit(encode_command(batch.command)))
            assert isinstance(result, SettleResult)
            self.ledger.on_renewed(batch, result)

    async def _wait_for_deadline(self, deadline: int) -> None:
        await self.wait_until(lambda: self.ledger.deadline < deadline or self._has_ended, deadline)

    async def _wait_for_turns(self) -> None:
        ledger = self.ledger
        with closing(JobWaiter(self._process, ledger.name)) as self._waiter:
            while not self._has_ended:
                try:
                    if await self._waiter.wait_for_turn():
                        ledger.give_turn()
                except TRANSIENT_ERRORS:
                    await self._process.sleep(RETRY_NS)
                await self.wait_until(lambda: ledger.needs_turn or self._has_ended)


class _Receiver:
    def __init__(self) -> None:
        self.outcome: Lease | Exception | None = None

    def deliver(self, outcome: Lease | Exception) -> None:
        self.outcome = outcome


class SimJob(Job[str]):
    """The production ``Job``, except that it waits without trio."""

    def __init__(self, lease: Lease, coder: Coder[str, Any], consumer: SimConsumer) -> None:
        super().__init__(lease, coder, cast("ThreadGuard", _NoGuard()), None)
        self._consumer = consumer

    async def _wait_until_done(self) -> None:
        self._consumer.notify()
        await self._consumer.wait_until(lambda: self._lease.is_done)


class _NoGuard:
    """A simulated process has no other threads, and never forks."""

    def check_process(self) -> None:
        pass

    check_task = check_process
