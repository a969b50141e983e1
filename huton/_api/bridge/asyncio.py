"""Call into the trio thread from asyncio."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, cast
from weakref import WeakValueDictionary

from huton._api.bridge.call_queue import CallQueue
from huton._api.bridge.forks import Attachment, NodeLoop
from huton._api.bridge.single_query import try_in_caller
from huton._api.bridge.transaction_loop import TransactionLoop
from huton._api.bridge.trio_thread import GeneratorProxy, Loop, LoopCall
from huton._api.bucket import Bucket
from huton._api.bypass import check_forwarded, current_scope
from huton._api.locks import Lock, LockBlock, leadership_terms
from huton._api.transactions import Transaction
from huton._runtime.backend.interface import NodeBackend, await_query_at
from huton._runtime.eventloop.thread_guard import Closed
from huton._util.declined import DECLINED
from huton._util.system.isolated_loop import IsolatedLoop
from huton.core.kv.queries import Query
from huton.errors import WrongProcess, WrongThread

__all__ = [
    "TaskBlock",
    "call",
    "checkpoint",
    "current_task",
    "exit_lock_block",
    "iterate",
    "join",
    "leadership_terms",
    "wait_started",
]


_queues: Final[WeakValueDictionary[asyncio.AbstractEventLoop, CallQueue]] = WeakValueDictionary()
"""For each asyncio loop with pending calls, the queue through which the trio thread reports their completion."""

_starts: Final[WeakValueDictionary[tuple[asyncio.AbstractEventLoop, Attachment], asyncio.Future[Any]]] = (
    WeakValueDictionary()
)


async def call[**P, T](loop: Loop, function: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs) -> T:
    """Run *function* in the trio thread *loop*, and return its result. Cancelling this call cancels *function*."""
    _check_asyncio()
    if type(loop) is TransactionLoop:
        loop.check_usable()
        return await function(*args, **kwargs)
    if isinstance(loop, NodeLoop) and loop.attachment.is_deferred:
        await wait_started(loop)
    if current_scope.get() is not None:
        check_forwarded(function)
    if (found := try_in_caller(function, args, kwargs)) is not DECLINED:
        await asyncio.sleep(0)
        return cast("T", found)
    event_loop = asyncio.get_running_loop()
    future: asyncio.Future[None] = event_loop.create_future()
    queue = _queues.get(event_loop)
    if queue is None:
        queue = _queues[event_loop] = CallQueue(event_loop.call_soon_threadsafe)

    def wake() -> None:
        with suppress(RuntimeError):  # The asyncio loop is closed, so no task is waiting.
            queue.put(partial(_resolve, future))

    pending = LoopCall(partial(function, *args, **kwargs), wake)
    try:
        loop.submit(pending)
        await future
    except BaseException:
        loop.cancel(pending)
        raise
    return pending.result()


async def wait_started(loop: Loop) -> None:
    """If the node of *loop* has only read a closed directory so far, start it without blocking the event loop."""
    if isinstance(loop, NodeLoop) and (attachment := loop.attachment).is_deferred:
        _check_asyncio()
        event_loop = asyncio.get_running_loop()
        # The tasks wait for one future, so that their calls keep their order.
        start = _starts.get((event_loop, attachment))
        if start is None or start.done():
            start = _starts[event_loop, attachment] = event_loop.run_in_executor(None, attachment.loop)
        await asyncio.shield(start)


async def checkpoint() -> None:
    """Yield to other tasks once, so that a call that got its result without waiting does not starve them."""
    _check_asyncio()
    await asyncio.sleep(0)


def current_task() -> asyncio.Task[Any]:  # Any: the task's result type
    """Return the caller's asyncio task.

    Raises:
        WrongThread: asyncio is not running in this thread.
    """
    _check_asyncio()
    task = asyncio.current_task()
    assert task is not None
    return task


async def iterate[T](loop: Loop, items: AsyncGenerator[T]) -> AsyncGenerator[T]:
    """Iterate over *items* in the trio thread *loop*. The generator must never yield None."""
    iteration = GeneratorProxy(items)
    try:
        while (item := await call(loop, iteration.next)) is not None:
            yield item
    finally:
        with suppress(Closed, WrongProcess):
            await call(loop, iteration.close)


def join(bucket: Bucket, transaction: Transaction, loop: TransactionLoop) -> Bucket:
    """Return *bucket* within *transaction*, whose calls run through *loop*."""
    await_on_asyncio(transaction, loop)
    return bucket.within(transaction)


def await_on_asyncio(transaction: Transaction, loop: TransactionLoop) -> None:
    """Run the awaited calls of *transaction* in the caller's task. Only their queries may need the node's loop."""
    if transaction._awaited is not None:
        return
    from huton._api.within import AwaitedTransaction  # Most programs that import this module never need it.

    buffer = transaction._buffer
    locks: defaultdict[asyncio.AbstractEventLoop, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def query_at[T](query: Query[T], revision: int) -> T:
        if (found := loop.try_query(query, revision)) is not DECLINED:
            return found
        return await call(loop.node_loop, await_query_at, cast("NodeBackend", buffer._backend), query, revision)

    transaction._awaited = AwaitedTransaction(
        buffer, lambda: locks[asyncio.get_running_loop()], checkpoint, query_at, loop.run_sync
    )


def _resolve(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


def _check_asyncio() -> None:
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        raise WrongThread(
            "huton.aio needs a running asyncio event loop: use huton.open under trio, or "
            "huton.sync.open without an event loop"
        ) from None
    if isinstance(loop, IsolatedLoop):
        loop.refuse("huton")


# Locks on asyncio: a block is cancelled when its lock is lost.


class TaskBlock(LockBlock):
    """Represents one ``async with lock:`` block in an asyncio task. If the lock is lost, the task is cancelled."""

    def __init__(self, lock: Lock, loop: Loop) -> None:
        self._task = current_task()
        super().__init__(lock, self._task)
        self._loop = loop
        self._cancelling = self._task.cancelling()
        self._is_cancelled = False

    async def enter(self) -> None:
        await call(self._loop, self.lock._acquire, self.acquisition)
        self.register()
        self._loop.run_sync(self.acquisition.set_loss_callback, self._on_lost)

    def _on_lost(self) -> None:
        with suppress(RuntimeError):  # The asyncio loop is closed, so the task has ended.
            self._task.get_loop().call_soon_threadsafe(self._cancel)

    def _cancel(self) -> None:
        if self in self.lock._blocks:
            self._is_cancelled = True
            self._task.cancel()

    def _uncancel(self) -> bool:
        """If the task was cancelled because the lock was lost, undo that cancellation.

        Return True if there was such a cancellation and no other cancellation is pending. ``asyncio.timeout`` makes the
        same check.
        """
        is_cancelled, self._is_cancelled = self._is_cancelled, False
        return is_cancelled and self._task.uncancel() <= self._cancelling

    async def exit_block(self, error: BaseException | None) -> bool:
        try:
            self.unregister()
            cancelled = self._uncancel() and isinstance(error, asyncio.CancelledError)
            if not self.acquisition.is_inherited:
                with suppress(Closed, WrongProcess):
                    await call(self._loop, self.lock._release, self.acquisition)
        except BaseException:
            self.abort()
            raise
        return self.resolve_exit(error, cancelled=cancelled)

    def abort(self) -> None:
        self.unregister()
        self._uncancel()
        self._loop.call_soon(partial(self.lock._abandon, self.acquisition))


async def exit_lock_block(lock: Lock, error: BaseException | None) -> bool:
    """Release *lock* at the end of the current task's ``async with lock:`` block.

    Return whether to suppress *error*, the exception that ended the block. ``LockBlock.resolve_exit`` decides this.
    """
    block = lock._find_block(current_task())
    return isinstance(block, TaskBlock) and await block.exit_block(error)
