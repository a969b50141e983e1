"""Run the calls of a transaction of ``huton.sync`` or ``huton.aio`` in the caller's thread.

A call only changes the transaction's buffer, and makes queries. So the node's event loop is needed only for a query
that no direct read can answer, and sometimes to begin and to commit.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, cast

from huton._api.bridge.forks import PINNED_MESSAGE, pin_to_process
from huton._api.bridge.trio_thread import Loop, run_in_task, timeout_error
from huton._api.transactions import Transaction
from huton._runtime.backend.interface import NodeBackend, await_query_at
from huton._runtime.backend.transactions.transaction_buffer import TransactionBuffer
from huton._util.declined import DECLINED, Declined
from huton.core.kv.queries import Query
from huton.errors import Conflict, HutonError, InvalidRequest, WrongProcess

# Any, throughout this module: the backend of a real, a simulated or an unpickled node.

INTERRUPTED_MESSAGE: Final = "a call of this transaction was interrupted halfway; nothing was written"


class TransactionLoop:
    """The ``Loop`` of *transaction* and its buckets, whose node runs in *loop*. The calls of threads take turns.

    A signal handler may raise anywhere in a call. Unless the call was waiting for the node, it may have recorded only a
    part of its reads or writes, so the commit then raises ``Conflict``.

    Attributes:
        node_loop: the node's event loop. It refuses calls from forked children.
    """

    def __init__(self, transaction: Transaction, loop: Loop) -> None:
        loop = pin_to_process(loop)
        self.node_loop: Final = loop
        self.new_waiter, self.submit = loop.new_waiter, loop.submit
        self.call_soon, self.cancel = loop.call_soon, loop.cancel
        self._backend: Final = cast("Any", transaction._buffer._backend)
        self._guard: Final = self._backend.guard
        self._lock: Final = threading.RLock()  # A signal handler may make a call during another.
        # The running call's timeout, and the time at which it expires.
        self._timeout: tuple[float, int] | None = None
        self._is_running = self._was_interrupted = False
        transaction._buffer.reader = self

    def run_sync[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Call *function*, which uses the transaction's buffer. It must raise only huton's errors."""
        if not self._guard.is_open:  # This comes first, because a fork may have copied a held lock.
            self.check_usable()
        with self._lock:
            self._was_interrupted |= self._is_running
            self._is_running = True
            try:
                result = function(*args, **kwargs)
            except HutonError:
                self._is_running = False
                raise
            self._is_running = False
            return result

    def run_blocking[T](self, timeout: float | None, call: Callable[[], Awaitable[T]]) -> T:
        """Run *call*, a method of a ``BlockingTransaction``'s bucket, whose coroutine never suspends."""
        if timeout is None:
            try:
                call().__await__().send(None)
            except StopIteration as stop:
                result: T = stop.value
                return result
            raise AssertionError(f"{call} awaits something other than its transaction")
        self.check_usable()
        expires_at = self._backend.clock.now() + int(min(timeout, threading.TIMEOUT_MAX) * 1e9)
        try:
            if not self._lock.acquire(timeout=min(timeout, threading.TIMEOUT_MAX)):
                raise timeout_error(timeout, "another thread is using this transaction")
            try:
                self._timeout = timeout, expires_at
                return self.run_blocking(None, call)
            finally:
                self._timeout = None
        finally:
            try:  # noqa: SIM105  # a signal handler could raise in ``suppress``, before the release
                self._lock.release()
            except RuntimeError:  # This thread has not got the lock.
                pass

    def check_usable(self) -> None:
        """Raise ``WrongProcess`` in a forked child, and ``Closed`` if the node is closed."""
        if self._guard.is_forked and self._backend.is_remote:
            raise WrongProcess(PINNED_MESSAGE)
        self._guard.check_usable()

    def begin_calls(self) -> None:
        """Prepare for a new block, once the last call of the previous block has ended."""
        self.check_usable()
        with self._lock:
            self._is_running = self._was_interrupted = False

    def end_calls(self, buffer: TransactionBuffer) -> None:
        """Prepare for the commit: wait for the running call, and refuse further ones."""
        self.check_usable()
        with self._lock:
            buffer.end_calls()
            if buffer.is_open and (self._is_running or self._was_interrupted):
                raise Conflict(INTERRUPTED_MESSAGE)

    # ------------------------------------------------------------------ queries

    def try_query[T](self, query: Query[T], revision: int) -> T | Declined:
        """Return the result of *query* if a direct read can provide it."""
        backend = self._backend
        result: T | Declined = backend.try_query(query, revision) if backend.has_direct_queries else DECLINED
        return result

    def query_at[T](self, query: Query[T], revision: int) -> T:
        """Answer a query of the running call; see ``TransactionReader.query_at``."""
        try:
            return self._ask(query, revision)
        except InvalidRequest:
            raise  # The call continues.
        except BaseException:
            self._is_running = False  # A call may be abandoned at any of its queries.
            raise

    def _ask[T](self, query: Query[T], revision: int) -> T:
        backend: NodeBackend = self._backend
        if backend.is_remote and self._timeout is None:
            return backend.query_at(query, revision)
        if (found := self.try_query(query, revision)) is not DECLINED:
            return found
        if self._timeout is None:
            return self.node_loop.run_sync(backend.query_at, query, revision)
        timeout, expires_at = self._timeout
        remaining_s = max(expires_at - backend.clock.now(), 0) / 1e9
        return run_in_task(self.node_loop, partial(await_query_at, backend, query, revision), timeout, remaining_s)
