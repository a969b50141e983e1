"""Run the methods that only submit a command in the caller's thread, instead of in a trio task.

Such a method awaits nothing but its backend. On a backend whose methods block, its coroutine never suspends, so a
single ``send`` runs it to its end.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from huton._api.bridge.trio_thread import SIGNAL_POLL_S, Loop, ThreadWaiter, run_in_task, timeout_error
from huton._api.bucket import Bucket
from huton._api.collections.access import AsyncAccess
from huton._api.node import Node
from huton._api.queues.queue import Queue
from huton._api.transactions import Transaction
from huton._runtime.backend.interface import NodeBackend
from huton._runtime.eventloop.thread_guard import Closed
from huton._runtime.node.system import system_clock
from huton._runtime.node.thread_writes import ThreadWrite, WriteInbox
from huton._util.system.signals import without_sigpipe
from huton.core.kv.queries import Query
from huton.core.replica import CommandSource, Overtaken
from huton.errors import OutcomeUnknown

if TYPE_CHECKING:
    from huton._runtime.rpc.thread_writes import ThreadWriter


# Any, throughout this module: the methods have different owners and signatures.

SINGLE_COMMAND_METHODS: Final[dict[object, Callable[[Any, Any], object]]] = {
    **dict.fromkeys(
        (
            Bucket.set,
            Bucket.set_many,
            Bucket.compare_and_set,
            Bucket.compare_and_delete,
            Bucket.delete,
            Bucket.clear,
            Bucket.increment,
            Bucket.expire,
            Bucket.persist,
        ),
        lambda bucket, backend: Bucket(backend, bucket._name),
    ),
    **dict.fromkeys((Node.publish, Node.rate_limit), lambda _node, backend: Node(backend)),
    **dict.fromkeys((Queue._put, Queue._put_many), lambda queue, backend: Queue(backend, queue._options)),
    AsyncAccess._write: lambda access, backend: AsyncAccess(access.target, backend),
}
"""For each method, the function that copies the method's object with another backend."""


def run_in_caller(loop: Loop, timeout: float | None, method: Any, args: Any, kwargs: Any) -> Any:
    """Run the bound *method*, which is one of the ``SINGLE_COMMAND_METHODS``.

    See ``huton._api.bridge.threads.call``.
    """
    waiter = loop.new_waiter()  # In a forked child, this also connects.
    owner, function = method.__self__, method.__func__
    backend: Any = owner.backend if type(owner) is AsyncAccess else owner._backend
    if (writer := _writer_of(backend)) is None:
        return run_in_task(loop, partial(method, *args, **kwargs), timeout, timeout)
    copy = SINGLE_COMMAND_METHODS[function](owner, _BlockingBackend(loop, backend, writer, waiter, timeout))
    try:
        function(copy, *args, **kwargs).send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError(f"{function.__qualname__} awaits something other than its backend")


def begin_in_caller(loop: Loop, transaction: Transaction) -> bool:
    """Open *transaction* at the latest committed state. Return False if the event loop must open it."""
    loop.new_waiter()  # In a forked child, this connects or raises.
    backend: Any = transaction._buffer._backend
    read_point = getattr(backend, "try_read_point", None)  # A simulated node has no such method.
    if read_point is None or not backend.guard.is_open or backend.held_leases.write_behind.sets:
        return False
    found = None if transaction._buffer.needs_loop else read_point()
    return found is not None and transaction._buffer.try_begin(found, loop.call_soon)


def commit_in_caller(loop: Loop, transaction: Transaction) -> bool:
    """Commit and close *transaction*. Return False if the event loop must do that."""
    waiter, buffer = loop.new_waiter(), transaction._buffer
    backend: Any = buffer._backend
    if buffer.needs_loop or (writer := _writer_of(backend)) is None:
        return False
    blocking: Any = _BlockingBackend(loop, backend, writer, waiter, None)
    try:
        for _ in buffer.commit_through(blocking).__await__():
            raise AssertionError("a commit awaits something other than its backend")
    finally:
        buffer.close()
    return True


def _writer_of(backend: Any) -> WriteInbox | ThreadWriter | None:
    """Return the object to which the calling thread can pass a write, or None if that needs a task."""
    writer: WriteInbox | ThreadWriter | None = getattr(backend, "thread_writer", None)  # A simulated node has none.
    if writer is None or not backend.guard.thread_id[0] or backend.held_leases.write_behind.sets:
        return None
    if isinstance(writer, WriteInbox) or writer.crowding <= 0:
        return writer
    writer.crowding -= 1  # So many threads write that their work would hold up the client's event loop.
    return None


def _now_s() -> float:
    return system_clock().now() / 1e9


class _BlockingBackend:
    """Replaces *backend* during one call. Its async methods block for at most *timeout* seconds in total."""

    __slots__ = ("_backend", "_deadline", "_loop", "_timeout", "_waiter", "_writer", "data_version", "value_bytes_max")

    try_get: Final = None  # A bucket looks this method up when it is created.

    def __init__(
        self,
        loop: Loop,
        backend: NodeBackend,
        writer: WriteInbox | ThreadWriter,
        waiter: ThreadWaiter,
        timeout: float | None,
    ) -> None:
        self.data_version = backend.data_version
        self.value_bytes_max = backend.value_bytes_max
        self._loop = loop
        self._backend = backend
        self._writer = writer
        self._waiter = waiter
        self._timeout = timeout
        self._deadline = None if timeout is None else _now_s() + timeout

    async def checkpoint(self) -> None:
        pass

    async def wait_for_cluster(self) -> None:
        self._in_task(self._backend.wait_for_cluster)
        self.data_version = self._backend.data_version

    async def request_version(self, version: int) -> None:
        self._in_task(partial(self._backend.request_version, version))
        self.data_version = self._backend.data_version

    async def query[T](self, query: Query[T]) -> T:
        return self._in_task(partial(self._backend.query, query))

    async def submit(self, command: CommandSource) -> bytes:
        if isinstance(self._writer, WriteInbox):
            return self._submit_to_inbox(self._writer, command)
        return self._submit_over_rpc(self._writer, command if isinstance(command, bytes) else command())

    def _submit_to_inbox(self, inbox: WriteInbox, command: CommandSource) -> bytes:
        waiter = self._waiter
        waiter.acquire(False)  # after an earlier command of this call, it is locked already
        write = ThreadWrite(command, waiter.release)
        try:
            inbox.put(write)
            while not waiter.acquire(timeout=self._limit_wait(SIGNAL_POLL_S)):
                pass
        except BaseException:
            write.command = None
            raise
        result = write.result
        if isinstance(result, bytes):
            return result
        if result is None or isinstance(result, Overtaken):  # The task retries, or raises the reason.
            return self._in_task(partial(self._backend.submit, command))
        raise result

    def _submit_over_rpc(self, writer: ThreadWriter, command: bytes) -> bytes:
        link, user, result = writer.link, object(), None
        if link is not None:
            try:
                if link.claim(user):
                    if link.no_sigpipe_flag:
                        result = link.write(command, self._limit_wait)
                    else:
                        with without_sigpipe():
                            result = link.write(command, self._limit_wait)
                    if result is None:
                        return self._resume(partial(link.resume, command))
                    link.release()
            except BaseException:
                if link.claim(user):
                    self._loop.call_soon(link.retire)
                raise
        if result is None:
            return self._in_task(partial(writer.write, command))
        if isinstance(result, bytes):
            return result
        raise result

    def _resume(self, resume: Callable[[], Awaitable[bytes]]) -> bytes:
        try:
            return self._in_task(resume)
        except Closed as error:  # This error would promise that the call had no effect.
            raise OutcomeUnknown(f"{error}; the write may have happened") from None

    def _limit_wait(self, wait_s: float) -> float:
        """Return *wait_s*, or the rest of the timeout if that is shorter. Raise ``TimeoutError`` if none is left."""
        if self._deadline is None:
            return wait_s
        if (remaining_s := self._deadline - _now_s()) <= 0:
            raise timeout_error(self._timeout)
        return min(wait_s, remaining_s)

    def _in_task[T](self, function: Callable[[], Awaitable[T]]) -> T:
        remaining_s = None if self._deadline is None else max(self._deadline - _now_s(), 0)
        return run_in_task(self._loop, function, self._timeout, remaining_s)
