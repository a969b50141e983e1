"""The ``with job`` block and ``Queue.work`` for threads."""

from __future__ import annotations

import threading
from contextlib import suppress
from functools import partial
from typing import Any, Final

from huton._api.bridge import threads
from huton._api.bridge.queues import BridgedBlock, Handler, failure_from
from huton._api.bridge.trio_thread import Loop
from huton._api.queues.failures import failures_in, is_survivable
from huton._api.queues.job import Job, ending_after
from huton._api.queues.worker import Slot, Worker
from huton._runtime.eventloop.thread_guard import Closed
from huton.errors import WrongProcess

STOP_THREAD_EXIT_S: Final = 1.0
"""The thread that waits for the *stop* event of ``work`` ends at most this long after the call has ended."""


class ThreadJobBlock(BridgedBlock):
    """One ``with job:`` block in a thread, which learns of a lost lease from ``check`` or at the end of the block."""

    def enter(self) -> None:
        self.register()

    @staticmethod
    def exit_block(job: Job[Any], error: BaseException | None) -> bool:
        """End the block of *job*, and return whether to suppress *error*."""
        block = job._blocks[0] if job._blocks else None
        if not isinstance(block, ThreadJobBlock):
            return False
        try:
            block.unregister()
            if block.must_end:
                with suppress(Closed):  # Closing the node has ended the lease, which ``resolve_exit`` reports.
                    threads.call(block._loop, None, job._end_block, ending_after(block.lease, error))
        except BaseException:
            block.abort()
            raise
        return block.resolve_exit(error)


def work_in_threads(loop: Loop, worker: Worker, function: Handler) -> None:
    """Run the slots of *worker* in daemon threads, and block until it has stopped."""
    try:
        threads.call(loop, None, worker.start)
        name = f"huton-queue-{worker.options.name.decode(errors='replace')}"
        try:
            for number in range(worker.concurrency):
                arguments = (loop, worker, function)
                threading.Thread(target=_run_thread, args=arguments, name=f"{name}-{number}", daemon=True).start()
            if worker.stop_event is not None:
                threading.Thread(target=_stop_thread, args=(loop, worker), name=f"{name}-stop", daemon=True).start()
            _wait_in_thread(loop, worker)
        except KeyboardInterrupt:
            # The threads cannot be cancelled, so their jobs get the grace period. A second interrupt ends it.
            loop.call_soon(worker.stop)
            _wait_in_thread(loop, worker)
            raise
    except BaseException:
        loop.call_soon(worker.abort)
        _wait_in_thread(loop, worker)
        raise
    if worker.error is not None:
        raise worker.error


def _wait_in_thread(loop: Loop, worker: Worker) -> None:
    with suppress(Closed, WrongProcess):  # The worker has ended with the node, and has stored its error.
        threads.call(loop, None, worker.wait)


def _stop_thread(loop: Loop, worker: Worker) -> None:
    stop: Any = worker.stop_event  # Any: its ``wait`` takes a timeout
    while not worker.is_stopping:
        if stop.wait(STOP_THREAD_EXIT_S):
            loop.call_soon(worker.stop)
            return


def _run_thread(loop: Loop, worker: Worker, function: Handler) -> None:
    with suppress(Closed, WrongProcess):
        waiter = loop.new_waiter()
        waiter.acquire()
        slot = Slot(worker, waiter.release)
        while True:
            loop.call_soon(slot.advance)
            # The loop may have stopped, but only after the worker. It would then never wake this thread.
            if worker.is_stopping:
                loop.call_soon(slot.end_job)
                return
            waiter.acquire()
            if slot.job is None:
                return
            while _call_in_thread(loop, worker, slot, slot.job, function) and slot.skip_ahead():
                pass


def _call_in_thread(loop: Loop, worker: Worker, slot: Slot, job: Job[Any], function: Handler) -> bool:
    """Run *job* unless it must not start. Return False if the worker cannot continue."""
    if not slot.start(job, _ignore_loss):
        return True
    try:
        if worker.check_result(function(job)):
            slot.finish(job, None)
    except BaseException as error:
        if job._guard.is_forked:
            raise
        # Nothing can interrupt this thread, so even a ``KeyboardInterrupt`` is the job's own failure.
        slot.finish(job, error if failures_in(error) else failure_from(error))
        if not is_survivable(error):
            loop.call_soon(slot.end_job)
            loop.call_soon(partial(worker.abort, error))
            return False
    return True


def _ignore_loss() -> None:
    """Do nothing, because a thread cannot be cancelled."""
