"""The state of one call of ``Queue.work``, and its implementation for trio.

A worker has one ``Slot`` for each job that may run at the same time. A slot is a long-lived trio task, asyncio task or
thread (``huton._api.bridge.queues``) with this loop:

    while True:
        slot.advance()      # in the node's event loop: end the previous job, and ask for the next one
        ...                 # wait for ``wake``
        if (job := slot.start(on_loss)) is not None:
            slot.finish(error_of(function(job)))

A slot does not wait for its acknowledgement, so the command that acknowledges a job also takes the next one. If a
transaction has ended the job and reserved the next one, a thread saves the visit to the event loop with ``skip_ahead``.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator
from contextlib import suppress
from typing import Any, Final, Protocol

import trio

from huton._api.arguments import check_flag
from huton._api.queues.arguments import QueueOptions, delay_ns
from huton._api.queues.child_signals import current_lease, running_workers
from huton._api.queues.consumer import Consumer, log
from huton._api.queues.failures import is_survivable
from huton._api.queues.job import Job, ending_after
from huton._runtime.backend.interface import NodeBackend
from huton._runtime.backend.leases.job_ledger import Lease, Reservation
from huton._runtime.backend.leases.lock_lease import RETRY_NS, TRANSIENT_ERRORS
from huton._runtime.backend.leases.lock_tasks import RELEASE_TIMEOUT_S
from huton._runtime.backend.simulation_hook import report_try
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.eventloop.thread_guard import Closed
from huton._runtime.eventloop.wakeup import Wakeup
from huton._util.exception_groups import is_only
from huton._util.system.annotations import signature_of
from huton.core.kv.limits import check_integer, describe_value
from huton.core.kv.queues.commands import Settlement
from huton.errors import HutonError, InvalidRequest, LeaseLost

CONCURRENCY_MAX: Final = 10_000
"""The most jobs that one call of ``Queue.work`` runs at the same time."""

STOPPED_REASON: Final = "the worker was stopped"


class StopEvent(Protocol):
    """A ``trio.Event``, an ``asyncio.Event`` or a ``threading.Event``, whichever matches the API in use."""

    def is_set(self) -> bool: ...

    def wait(self) -> object: ...


class Worker:
    """Coordinates the slots of one call of ``Queue.work``, whose arguments it validates.

    Any thread may create it. Its methods must run in the node's event loop, unless they say otherwise.

    Args:
        is_async: whether the caller uses trio or asyncio.

    Attributes:
        is_stopping: whether the worker starts no more jobs.
        error: the exception that the call must raise.
    """

    def __init__(
        self,
        backend: NodeBackend,
        options: QueueOptions,
        function: object,
        *,
        concurrency: object,
        stop: StopEvent | None,
        grace: object,
        burst: object,
        is_async: bool,
    ) -> None:
        _check_function(function, is_async=is_async)
        _check_stop(stop, is_async=is_async)
        self.concurrency: Final = check_integer("concurrency", concurrency, 1, CONCURRENCY_MAX)
        self.stop_event: Final = stop
        self.options: Final = options
        self.is_stopping = False
        self.error: BaseException | None = None
        self.consumer: Consumer
        self._backend = backend
        self._grace_s = delay_ns(grace, "grace") / 1e9
        self._is_burst = check_flag("burst", burst)
        self._is_started = self._is_grace_over = False
        self._idle: dict[Slot, None] = {}
        # The slots that have a job. The function may still be running after it has finished its job.
        self._busy: dict[Slot, None] = {}
        # The deliveries whose ending the cluster has not confirmed yet.
        self._open: dict[Lease, None] = {}
        self._delivery_count = 0
        self._changed = Wakeup()
        self._stop_scope, self._grace_scope = trio.CancelScope(), trio.CancelScope()
        self._done = trio.Event()

    async def start(self) -> None:
        """Start to supervise the slots in the background. Raises the errors of ``Consumer.of``."""
        await trio.lowlevel.checkpoint_if_cancelled()
        self.consumer = Consumer.of(self._backend, self.options.name)
        self.consumer.users += 1
        self._is_started = True
        self._backend.start_soon(self._supervise)

    async def wait(self) -> None:
        """Wait until the worker has stopped, and each of its jobs is finished or released."""
        if self._is_started:
            await self._done.wait()

    def stop(self) -> None:
        """Take no more jobs, and start the grace period."""
        self.is_stopping = True
        self._stop_scope.cancel()
        idle, self._idle = self._idle, {}
        for slot in idle:
            self.consumer.ledger.remove_receiver(slot)
            slot.wake()

    def abort(self, error: BaseException | None = None) -> None:
        """Stop without a grace period, and release the running jobs. The call then raises *error*, if there is one."""
        self.error = self.error or error
        self.stop()
        self._grace_scope.cancel()
        for lease in list(self._open):
            lease.lose(STOPPED_REASON)
        for slot in self._busy:
            slot.cancel()

    def refuse_stop_event_of(self, library: str) -> None:
        """Raise ``InvalidRequest`` if the stop event belongs to the async *library*. For any thread."""
        if type(self.stop_event).__module__.partition(".")[0] == library:
            raise InvalidRequest(f"stop is an event of {library}: expected an Event of the running async library")

    def check_result(self, result: object) -> bool:
        """Return whether *result*, which the function returned, shows that the function has run. For any thread."""
        if not isinstance(result, Awaitable | Generator | AsyncGenerator):
            return True
        if isinstance(result, Coroutine):
            result.close()  # Avoids the "never awaited" warning.
        self.error = self.error or InvalidRequest(
            f"the function passed to work returned an object of type {type(result).__name__}, which this API does not "
            "run: use huton.sync for plain functions, and huton or huton.aio for async ones"
        )
        return False

    async def _supervise(self) -> None:
        running_workers[self] = None
        try:
            with self._stop_scope:
                if self._is_burst:
                    await self._wait_until_empty()
                else:
                    await trio.sleep_forever()
            self.stop()
            with self._grace_scope, trio.move_on_after(self._grace_s) as grace:
                while self._open or self._busy:
                    await self._changed.wait()
            self._is_grace_over = grace.cancelled_caught and not self._grace_scope.cancel_called
            self.abort()
            with trio.move_on_after(RELEASE_TIMEOUT_S):
                while self._open:
                    await self._changed.wait()
                await self.consumer.flush()
        except (HutonError, trio.ClosedResourceError) as error:
            self.abort(error)
        except trio.Cancelled:
            self.abort(None if self.is_stopping else Closed("this node is closed"))
            raise
        finally:
            running_workers.pop(self, None)
            self.consumer.users -= 1
            self._done.set()

    async def _wait_until_empty(self) -> None:
        """Return once no job of this worker is running, and the queue has no ready job."""
        while True:
            while self._open or len(self._idle) < self.concurrency:
                await self._changed.wait()
            count = self._delivery_count
            try:
                if await self.consumer.is_empty() and count == self._delivery_count:
                    return
                if self.consumer.ledger.is_held_back:
                    await trio.sleep(RETRY_NS / 1e9)
            except TRANSIENT_ERRORS:
                await trio.sleep(RETRY_NS / 1e9)

    def _add_idle(self, slot: Slot, reservation: Reservation | None) -> None:
        if self.error is not None:
            self.abort()
        elif self.consumer.is_closed and not self.is_stopping:
            self.abort(Closed("this node is closed"))
        elif self.stop_event is not None and not self.is_stopping and self.stop_event.is_set():
            self.stop()
        if self.is_stopping:
            if reservation is not None:
                reservation.cancel()
            slot.wake()
        else:
            self._idle[slot] = None
            if reservation is None or (outcome := reservation.claim()) is None:
                self.consumer.ledger.add_receiver(slot, is_slot=True)
            else:
                slot.deliver(outcome)
            self._on_change()

    def _on_change(self) -> None:
        if not self._open and (self._is_burst or self.is_stopping):
            self._changed.set()

    def _on_delivery(self, slot: Slot, outcome: Lease | Exception) -> None:
        if self._idle.pop(slot, self) is self:  # Another slot's error has stopped the worker.
            return
        if isinstance(outcome, Exception):
            self.error = self.error or outcome
            self.stop()
        else:
            self._busy[slot] = None
            slot.job = self._accept(slot, outcome)
        slot.wake()

    def _accept(self, slot: Slot, lease: Lease) -> Job[Any]:
        self._open[lease] = None
        self._delivery_count += 1
        lease.on_done += (self._on_done, slot.prepare_next)
        lease.on_reserved = slot.prepare_next
        return Job(lease, self.options.coder, self.consumer.guard, self._backend)

    def _on_done(self, lease: Lease) -> None:
        del self._open[lease]
        if lease.loss_reason == STOPPED_REASON and lease.error is None:  # The job was released.
            if self._is_grace_over:
                log.warning("%s has outlasted the worker's grace period, and will run again", lease)
        elif lease.loss_reason:
            log.warning("%s", lease.lost_error())
        elif lease.error is not None and lease.ending is not None and lease.ending.action == "ack":
            log.warning("%s; the job may run again", lease.error)
        self._on_change()


class Slot:
    """Runs one job of *worker* at a time. *wake* is called in the node's event loop, once for each ``advance``.

    Attributes:
        job: the job to run after *wake*; None if the slot must end.
        cancel: cancels the running function, if the runtime can do that.
    """

    def __init__(self, worker: Worker, wake: Callable[[], object]) -> None:
        self.job: Job[Any] | None = None
        self.wake: Final = wake
        self.cancel: Callable[[], object] = lambda: None
        self._worker = worker
        self._ending: Settlement | None = None
        self._next: Job[Any] | None = None

    # ------------------------------------------------------------------ in the node's event loop

    def advance(self) -> None:
        """End the previous job, and ask for the next one."""
        if self.skip_ahead():
            self.wake()
            return
        reservation = None
        if self.job is not None:
            reservation, self.job._lease.reservation = self.job._lease.reservation, None
        self.end_job()
        self._worker._add_idle(self, reservation)

    def end_job(self) -> None:
        """End the current job, if any, as ``finish`` has decided. Without that call, release it."""
        job, ending, self.job, self._ending = self.job, self._ending, None, None
        if job is None:
            return
        if job._lease.reservation is not None:
            job._lease.reservation.cancel()
        if self._next is not None:
            unused, self._next = self._next._lease, None
            unused.release()
            unused.ledger.isolation.stop(unused)
        if ending is None:
            job._lease.release()
        else:
            job._lease.end(ending)
        job._lease.ledger.isolation.stop(job._lease)
        del self._worker._busy[self]
        self._worker._on_change()

    def prepare_next(self, lease: Lease) -> None:
        """Once a transaction has ended the job of *lease*, and its reservation has a job, allow ``skip_ahead``."""
        if lease.is_done and lease.reservation is not None and lease.reservation.has_job:
            reserved, lease.reservation = lease.reservation.claim(), None
            if isinstance(reserved, Lease):
                lease.ledger.isolation.stop(lease)
                self._next = self._worker._accept(self, reserved)

    def deliver(self, outcome: Lease | Exception) -> None:
        """See ``Receiver``."""
        self._worker._on_delivery(self, outcome)

    # ------------------------------------------------------------------ in the slot's task or thread

    def skip_ahead(self) -> bool:
        """Replace ``job`` with the next one if that needs no ``advance``, and return whether it did."""
        worker = self._worker
        if self._next is None or worker.is_stopping or worker.error is not None:
            return False
        self.job, self._next, self._ending = self._next, None, None
        return True

    def start(self, job: Job[Any], cancel: Callable[[], object]) -> bool:
        """Return whether to call the function for *job*. If so, a lost lease or ``abort`` calls *cancel*."""
        stop = self._worker.stop_event
        if not job._lease.is_held or (stop is not None and stop.is_set()):
            return False
        self.cancel = cancel
        current_lease.set(job._lease)
        job._lease.watch(cancel)
        return True

    def finish(self, job: Job[Any], error: BaseException | None) -> None:
        """Record that the function has returned, or raised *error*."""
        lease = job._lease
        lease.watch(None)
        current_lease.set(None)
        if error is not None or lease.ending is None or lease.ending.action == "ack":
            report_try((lease.ledger.name, lease.delivery.id), None, error)
        if lease.ending is None:
            self._ending = ending_after(lease, error)
            if is_only(error, LeaseLost) and not lease.is_held:
                return  # After a pause, the function can notice the expiry first. ``Worker`` logs the loss.
            if self._ending.action == "release":
                if self._ending.delay:
                    log.warning("%s will run again in %.0f s, after %r", lease, self._ending.delay / 1e9, error)
                return
        if error is not None and not lease.loss_reason and is_survivable(error):
            log.error("%s failed in attempt %d of %d", lease, job.attempt, job.tries, exc_info=error)

    def survives(self, job: Job[Any], error: BaseException) -> bool:
        """Record that the function has raised *error*, and return whether the worker continues."""
        if job._guard.is_forked:
            return False  # The error must end the job's child process.
        self.finish(job, error)
        return is_survivable(error)


def _check_function(function: object, *, is_async: bool) -> None:
    if not callable(function):
        raise InvalidRequest(f"work expected a function, got {type(function).__name__}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise InvalidRequest("work does not run generator functions: use return instead of yield")
    if not is_async and inspect.iscoroutinefunction(function):
        raise InvalidRequest("huton.sync does not run async functions: pass a plain function, or use huton.aio")
    with suppress(ValueError):  # Some built-in functions have no signature.
        try:
            signature_of(function, follow_wrapped=False).bind(None)
        except TypeError as error:
            raise InvalidRequest(f"work calls the function with one argument, the job: {error}") from None


def _check_stop(stop: object, *, is_async: bool) -> None:
    wait = getattr(stop, "wait", None)
    is_event = callable(wait) and callable(getattr(stop, "is_set", None))
    if stop is not None and not (is_event and inspect.iscoroutinefunction(wait) == is_async):
        expected = "an Event of the running async library" if is_async else "a threading.Event"
        raise InvalidRequest(f"stop is {describe_value(stop)} from {type(stop).__module__}: expected {expected}")


# ---------------------------------------------------------------------- trio


async def work_on_trio(worker: Worker, function: Callable[[Job[Any]], object]) -> None:
    """Run the slots of *worker* in trio tasks until it has stopped."""
    worker.refuse_stop_event_of("asyncio")
    await worker.start()
    try:
        async with ProtectedNursery() as nursery:
            for _ in range(worker.concurrency):
                nursery.start_soon(_run_slot, worker, function)
            if worker.stop_event is not None:
                nursery.start_soon(_stop_when_set, worker, worker.stop_event)
            await worker.wait()
            nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        # The nursery is an implementation detail, so it must not wrap a ``KeyboardInterrupt`` or ``SystemExit``.
        errors = group.split(trio.Cancelled)[1]
        if errors is None or len(errors.exceptions) > 1:
            raise
        worker.error = errors.exceptions[0]
    finally:
        if worker.consumer.guard.is_open:
            worker.abort()
            with trio.CancelScope(shield=True):
                await worker.wait()
    if worker.error is not None:
        raise worker.error


async def _stop_when_set(worker: Worker, stop: Any) -> None:  # Any: its ``wait`` is async
    await stop.wait()
    worker.stop()


async def _run_slot(worker: Worker, function: Callable[[Job[Any]], object]) -> None:
    wakeup = Wakeup()
    slot = Slot(worker, wakeup.set)
    try:
        while True:
            slot.advance()
            await wakeup.wait()
            if (job := slot.job) is None:
                return
            scope = trio.CancelScope()
            if not slot.start(job, scope.cancel):
                continue
            try:
                with scope:
                    if worker.check_result(await _call_interruptibly(function, job)):
                        slot.finish(job, None)
            except BaseException as error:
                if not slot.survives(job, error):
                    raise
    finally:
        slot.end_job()


@trio.lowlevel.disable_ki_protection
async def _call_interruptibly(function: Callable[[Job[Any]], object], job: Job[Any]) -> object:
    result = function(job)
    return await result if isinstance(result, Awaitable) else result
