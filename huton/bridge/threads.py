"""Call into the trio thread from any other thread."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from contextlib import suppress
from functools import partial
from math import inf
from threading import Lock as Waiter
from threading import current_thread
from typing import Final, ParamSpec, Protocol, TypeVar

from huton.api.arguments import Key, Seconds, check_timeout, key_bytes
from huton.api.bucket import Bucket
from huton.api.locks import Lock, LockBlock
from huton.bridge.trio_thread import GeneratorProxy, Loop, LoopCall
from huton.errors import RequestError, WrongProcess
from huton.eventloop.thread_guard import Closed
from huton.kv.commands import RevisionResult, Set, check_key, check_value, decode_result
from huton.kv.limits import V9_KEY_BYTES_MAX
from huton.replica import Overtaken

__all__ = ["ThreadBlock", "call", "current_thread", "exit_lock_block", "iterate", "leadership_terms", "set_key"]

P = ParamSpec("P")
T = TypeVar("T")

SIGNAL_POLL_S: Final = 1.0
"""How often a blocked call wakes up to check for signals.

A signal does not interrupt the wait if it arrives just before the wait begins, or is delivered to another thread.
"""

CANCEL_NOTES_TIMEOUT_S: Final = 0.1
"""After cancelling a call that timed out, the caller waits this long for the call to report what it was blocked on."""


def call(
    loop: Loop, timeout: Seconds | None, function: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs
) -> T:
    """Run *function* in the trio thread *loop*, and return its result. A timeout or interrupt cancels *function*.

    Raises:
        TimeoutError: *function* did not return within *timeout* seconds.
        InvalidRequest: *timeout* is invalid.
    """
    timeout = check_timeout(timeout)
    remaining_s = inf if timeout is None else timeout
    waiter = loop.new_waiter()
    waiter.acquire()
    pending = LoopCall(partial(function, *args, **kwargs), waiter.release)
    try:
        loop.submit(pending)
        while not waiter.acquire(timeout=min(remaining_s, SIGNAL_POLL_S)) and remaining_s > SIGNAL_POLL_S:
            remaining_s -= SIGNAL_POLL_S
        # Read ``done`` only once, because cancelling the call also sets it.
        timed_out = not pending.done
        if timed_out:
            loop.cancel(pending)
    except BaseException:
        loop.cancel(pending)
        raise
    if timed_out:
        waiter.acquire(timeout=CANCEL_NOTES_TIMEOUT_S)
        reason = pending.cancel_notes or "if this was a write, it may have happened, or may still happen"
        raise TimeoutError(f"timed out after {timeout:g} s; {reason}")
    return pending.result()


def set_key(loop: Loop, bucket: Bucket, key: Key, value: bytes) -> int:
    """Run ``bucket.set(key, value)`` in the trio thread *loop*, and wait for the result.

    If the node runs in this process, this function submits the write without starting a trio task, because a task takes
    about a third of a write's CPU time. If the node is not serving or asks for a retry, the function falls back to
    running ``bucket.set`` in a task, which waits or raises the appropriate error.
    """
    start_write = getattr(bucket._backend, "start_write_from_thread", None)
    if start_write is None:
        return call(loop, None, bucket.set, key, value)
    command = Set(bucket._name, check_key(key_bytes(key)), check_value(value, bucket._backend.value_bytes_max))
    if len(command.key) > V9_KEY_BYTES_MAX:  # The task checks that all members support long keys.
        return call(loop, None, bucket.set, key, value)
    results: list[bytes | RequestError | None] = []
    waiter = Waiter()
    waiter.acquire()

    def finish(result: bytes | RequestError | None) -> None:
        results.append(result)
        waiter.release()

    start_write(command, finish)
    while not waiter.acquire(timeout=SIGNAL_POLL_S):
        pass
    [result] = results
    if result is None or isinstance(result, Overtaken):
        return call(loop, None, bucket.set, key, value)
    if isinstance(result, RequestError):
        raise result
    decoded = decode_result(result)
    assert isinstance(decoded, RevisionResult)
    return decoded.revision


def iterate(loop: Loop, items: AsyncGenerator[T, None]) -> Generator[T, None, None]:
    """Iterate over *items* in the trio thread *loop*. The generator must never yield None."""
    iteration = GeneratorProxy(items)
    try:
        while (item := call(loop, None, iteration.next)) is not None:
            yield item
    finally:
        with suppress(Closed, WrongProcess):
            call(loop, None, iteration.close)


# Locks in threads. A thread can't be cancelled, so it learns of a loss from ``check`` or at the end of its block.


class _SyncLock(Protocol):
    def acquire(self) -> bool: ...

    def release(self) -> None: ...


L = TypeVar("L", bound=_SyncLock)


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


def leadership_terms(make_lock: Callable[[], L]) -> Generator[L, None, None]:
    """Repeatedly create a lock with *make_lock*, acquire it, yield it and release it."""
    while True:
        lock = make_lock()
        try:
            lock.acquire()
            yield lock
        finally:
            lock.release()
