"""Call into the trio thread from any other thread."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from contextlib import suppress
from functools import partial
from threading import current_thread
from typing import TYPE_CHECKING, Protocol, cast

from huton._api.arguments import Seconds, check_timeout
from huton._api.bridge.forks import NodeLoop
from huton._api.bridge.single_command import SINGLE_COMMAND_METHODS, run_in_caller
from huton._api.bridge.single_query import try_in_caller
from huton._api.bridge.transaction_loop import TransactionLoop
from huton._api.bridge.trio_thread import GeneratorProxy, Loop, LoopCall, run_in_task
from huton._api.bucket import Bucket
from huton._api.bypass import check_forwarded, current_scope
from huton._api.locks import Lock, LockBlock
from huton._api.transactions import Transaction
from huton._runtime.eventloop.thread_guard import Closed
from huton._util.declined import DECLINED
from huton.errors import WrongProcess, WrongThread

if TYPE_CHECKING:
    from huton._api.bridge.deferred_start import DeferredAttachment

__all__ = ["ThreadBlock", "call", "current_thread", "exit_lock_block", "iterate", "join", "leadership_terms"]


def call[**P, T](
    loop: Loop, timeout: Seconds | None, function: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs
) -> T:
    """Run *function* in the trio thread *loop*, and return its result. A timeout or interrupt cancels *function*.

    The ``SINGLE_COMMAND_METHODS``, direct reads and the calls of a transaction run in the calling thread instead.

    Raises:
        TimeoutError: *function* did not return within *timeout* seconds.
        InvalidRequest: *timeout* is invalid.
    """
    timeout = check_timeout(timeout)
    if type(loop) is TransactionLoop:
        return loop.run_blocking(timeout, partial(function, *args, **kwargs))
    if current_scope.get() is not None:
        check_forwarded(function)
    if timeout is not None and isinstance(loop, NodeLoop) and loop.attachment.is_deferred:
        cast("DeferredAttachment", loop.attachment).start(timeout)
    if getattr(function, "__func__", None) in SINGLE_COMMAND_METHODS:
        result: T = run_in_caller(loop, timeout, function, args, kwargs)
        return result
    if (found := try_in_caller(function, args, kwargs)) is not DECLINED:
        return cast("T", found)
    return run_in_task(loop, partial(function, *args, **kwargs), timeout, timeout)


def iterate[T](loop: Loop, items: AsyncGenerator[T]) -> Generator[T]:
    """Iterate over *items* in the trio thread *loop*. The generator must never yield None."""
    iteration = GeneratorProxy(items)
    try:
        while (item := call(loop, None, iteration.next)) is not None:
            yield item
    finally:
        with suppress(Closed, WrongProcess):
            try:
                call(loop, None, iteration.close)
            except WrongThread:  # The garbage collector is closing this generator in the trio thread.
                loop.submit(LoopCall(iteration.close, lambda: None))


def join(bucket: Bucket, transaction: Transaction, loop: TransactionLoop) -> Bucket:
    """Return *bucket* within *transaction*, whose calls run through *loop*."""
    from huton._api.within import BlockingTransaction  # Most programs that import this module never need it.

    return BlockingTransaction(transaction._buffer, loop.run_sync).join(bucket._backend, bucket._name, bucket._coder)


# Locks in threads. A thread can't be cancelled, so it learns of a loss from ``check`` or at the end of its block.


class _SyncLock(Protocol):
    def acquire(self) -> bool: ...

    def release(self) -> None: ...


class ThreadBlock(LockBlock):
    """Represents one ``with lock:`` block in the current thread. It acquires and releases *lock*."""

    def __init__(self, lock: Lock, loop: Loop) -> None:
        super().__init__(lock, current_thread())
        self._loop = loop

    def enter(self) -> None:
        call(self._loop, None, self.lock._acquire, self.acquisition)
        self.register()

    def exit_block(self, error: BaseException | None) -> bool:
        try:
            self.unregister()
            if not self.acquisition.is_inherited:
                with suppress(Closed, WrongProcess):
                    call(self._loop, None, self.lock._release, self.acquisition)
        except BaseException:
            self.abort()
            raise
        return self.resolve_exit(error)

    def abort(self) -> None:
        self.unregister()
        self._loop.call_soon(partial(self.lock._abandon, self.acquisition))


def exit_lock_block(lock: Lock, error: BaseException | None) -> bool:
    """Release *lock* at the end of the current thread's ``with lock:`` block.

    Return whether to suppress *error*, the exception that ended the block. ``LockBlock.resolve_exit`` decides this.
    """
    block = lock._find_block(current_thread())
    return isinstance(block, ThreadBlock) and block.exit_block(error)


def leadership_terms[L: _SyncLock](make_lock: Callable[[], L]) -> Generator[L]:
    """Repeatedly create a lock with *make_lock*, acquire it, yield it and release it."""
    while True:
        lock = make_lock()
        try:
            lock.acquire()
            yield lock
        finally:
            lock.release()
