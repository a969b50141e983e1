"""The ``async with job`` block and ``Queue.work`` for asyncio."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable
from contextlib import suppress
from functools import partial
from traceback import walk_tb
from typing import Any

from huton._api.bridge import asyncio as tasks
from huton._api.bridge.call_queue import CallQueue
from huton._api.bridge.queues import BridgedBlock, Handler
from huton._api.bridge.trio_thread import Loop
from huton._api.queues.child_signals import current_lease
from huton._api.queues.job import Job, ending_after
from huton._api.queues.worker import Slot, Worker
from huton._runtime.eventloop.thread_guard import Closed
from huton.errors import WrongProcess


class _TaskCanceller:
    """Cancels the current asyncio task when a lease is lost, until ``close``."""

    def __init__(self, task: asyncio.Task[Any]) -> None:
        self._task = task
        self._cancelling = task.cancelling()
        self._is_open = True
        self._has_cancelled = False

    def on_loss(self) -> None:
        """Cancel the task. Any thread may call this method, more than once."""
        with suppress(RuntimeError):  # The asyncio loop is closed, so the task has ended.
            self._task.get_loop().call_soon_threadsafe(self._cancel)

    def _cancel(self) -> None:
        if self._is_open and not self._has_cancelled:
            self._has_cancelled = True
            self._task.cancel()

    def close(self) -> bool:
        """Undo the cancellation, if any. Return True if there was one and no other cancellation is pending."""
        has_cancelled, self._has_cancelled, self._is_open = self._has_cancelled, False, False
        return has_cancelled and self._task.uncancel() <= self._cancelling


class TaskJobBlock(BridgedBlock):
    """One ``async with job:`` block in an asyncio task. If the lease is lost, the task is cancelled."""

    def __init__(self, job: Job[Any], loop: Loop) -> None:
        super().__init__(job, loop)
        self._canceller = _TaskCanceller(tasks.current_task())

    def enter(self) -> None:
        self.register()
        self.lease.watch(self._canceller.on_loss)

    @staticmethod
    async def exit_block(job: Job[Any], error: BaseException | None) -> bool:
        """End the block of *job*, and return whether to suppress *error*."""
        block = job._blocks[0] if job._blocks else None
        if not isinstance(block, TaskJobBlock):
            return False
        try:
            block.unregister()
            cancelled = block._canceller.close() and isinstance(error, asyncio.CancelledError)
            if block.must_end:
                with suppress(Closed):  # Closing the node has ended the lease, which ``resolve_exit`` reports.
                    await tasks.call(block._loop, job._end_block, ending_after(block.lease, error))
        except BaseException:
            block.abort()
            raise
        return block.resolve_exit(error, cancelled=cancelled)

    def abort(self) -> None:
        self._canceller.close()
        super().abort()


async def work_in_tasks(loop: Loop, worker: Worker, function: Handler) -> None:
    """Run the slots of *worker* in asyncio tasks until it has stopped."""
    worker.refuse_stop_event_of("trio")
    slots: list[asyncio.Task[None]] = []
    helpers: list[asyncio.Task[None]] = []
    try:
        await tasks.call(loop, worker.start)
        wakeups = CallQueue(asyncio.get_running_loop().call_soon_threadsafe)
        helpers.append(asyncio.create_task(_wait_for(_ExitWatch(loop, worker))))
        run = partial(_run_task, loop, worker, function, wakeups, tasks.current_task())
        slots += [asyncio.create_task(run()) for _ in range(worker.concurrency)]
        if worker.stop_event is not None:
            helpers.append(asyncio.create_task(_stop_task(loop, worker)))
        await _wait_in_task(loop, worker)
    except BaseException:
        loop.call_soon(worker.abort)  # This cancels the running functions.
        if slots:
            await _wait_in_task(loop, worker)
        raise
    finally:
        for helper in helpers:
            helper.cancel()
        if slots:
            await asyncio.wait(slots)
    if worker.error is not None:
        raise worker.error


async def _wait_in_task(loop: Loop, worker: Worker) -> None:
    with suppress(Closed, WrongProcess):  # The worker has ended with the node, and has stored its error.
        await tasks.call(loop, worker.wait)


async def _stop_task(loop: Loop, worker: Worker) -> None:
    stop: Any = worker.stop_event  # Any: its ``wait`` is async
    try:
        await stop.wait()
    except Exception as error:  # For example, the event belongs to another asyncio loop.
        worker.error = worker.error or error
    loop.call_soon(worker.stop)


async def _run_task(
    loop: Loop, worker: Worker, function: Handler, wakeups: CallQueue, caller: asyncio.Task[Any]
) -> None:
    task, woken = tasks.current_task(), asyncio.Event()

    def wake() -> None:
        with suppress(RuntimeError):  # The asyncio loop is closed, so the task has ended.
            wakeups.put(woken.set)

    slot = Slot(worker, wake)
    try:
        while True:
            loop.call_soon(slot.advance)
            if worker.is_stopping:  # The loop may have stopped too. It would then never wake this task.
                loop.call_soon(slot.end_job)
                return
            await woken.wait()
            woken.clear()
            if (job := slot.job) is None:
                return
            canceller = _TaskCanceller(task)
            if not slot.start(job, canceller.on_loss):
                continue
            try:
                await _call_in_task(worker, slot, job, function)
            except BaseException as error:
                if canceller.close() and isinstance(error, asyncio.CancelledError):
                    continue
                # Unless the caller is cancelled too, as at a shutdown, the job has cancelled its own task.
                while task.cancelling() and not caller.cancelling():
                    task.uncancel()
                if not slot.survives(job, error):
                    raise
            finally:
                canceller.close()
    except BaseException as error:
        loop.call_soon(slot.end_job)
        loop.call_soon(partial(worker.abort, error))
        if isinstance(error, asyncio.CancelledError | GeneratorExit) or worker.consumer.guard.is_forked:
            raise


async def _call_in_task(worker: Worker, slot: Slot, job: Job[Any], function: Handler) -> None:
    result = function(job)
    if isinstance(result, Awaitable):
        result = await result
    if worker.check_result(result):
        slot.finish(job, None)


class _ExitWatch(asyncio.Future[None]):
    """Fails the try of a job whose subtask has called ``sys.exit``. A task waits for this future, which never ends.

    asyncio does not pass such an exit to the job. It stops the event loop, and ``asyncio.run`` then cancels all tasks
    while it handles the exception. That alone would release the job, and the next worker would meet it again.
    """

    def __init__(self, loop: Loop, worker: Worker) -> None:
        super().__init__()
        self._node_loop, self._ledger = loop, worker.consumer.ledger

    def cancel(self, msg: object = None) -> bool:
        if isinstance(error := sys.exception(), SystemExit):
            for frame, _ in walk_tb(error.__traceback__):
                # The handle that ran the subtask has its context.
                if isinstance(handle := frame.f_locals.get("self"), asyncio.Handle):
                    lease = handle.get_context().get(current_lease)
                    if lease is not None and lease.ledger is self._ledger:
                        self._node_loop.call_soon(partial(lease.end, ending_after(lease, error)))
        return super().cancel(msg)


async def _wait_for(future: asyncio.Future[None]) -> None:
    await future
