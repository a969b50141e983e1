"""Blocking pops for the Python API, on every backend. A call that is cancelled or times out loses no element.

The caller waits for its turn in the node's queue (``huton._runtime.backend.waiting.waiters``), and then submits the pop
itself. The pop runs in a background task, which puts the element back if the caller has stopped waiting by the time the
result arrives. Until then, new blocking pops from that key wait, if they use the same backend. Otherwise a consumer
would get its elements out of order, and closing the node in an outage would lose an element for each of its calls.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing, suppress
from contextvars import ContextVar
from functools import partial
from math import inf
from typing import Any, Final, cast

import trio

from huton._runtime.backend.interface import Backend, NodeBackend, PopWaiter
from huton._runtime.backend.leases.lock_lease import RETRY_NS
from huton._runtime.backend.leases.lock_tasks import PopUndo
from huton._runtime.backend.submit import require_version
from huton._runtime.eventloop.thread_guard import Closed
from huton.core.kv.commands import Command, decode_result, encode_command
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.replies import decode_reply
from huton.core.kv.results import CallResult
from huton.core.kv.values.pops import Popped, PutBack, find_popped, parse_blocking_pop
from huton.core.replica import Overtaken
from huton.core.replica.write_types import RetriedCommand
from huton.errors import HutonError, NoLeader, Overloaded, StorageFull

GRACE_S: Final = 5.0
"""How long a call still waits, after its timeout or a long command, for the outcome of a pop that it has submitted."""

PEEK_S: Final = 0.25
"""How long a blocking pop waits to learn which element it would take."""

FAILURE_PAUSE_S: Final = 1.0
"""How long a blocking pop pauses before it reports an element that stays. The caller's next pop will meet it again."""

on_discard: Final[ContextVar[Callable[[Callable[[], None]], None] | None]] = ContextVar("on_discard", default=None)
"""Set in a task that works for a caller in another thread. That caller may stop waiting after the task has returned.

The value registers a function that is then called in the task's event loop, to undo the work.
"""


async def blocking_pop(backend: Backend, bucket: bytes, words: tuple[bytes, ...], timeout: float | None) -> Any:  # noqa: ASYNC109
    """Run the blocking Redis command *words*, such as BLPOP. Return its reply, or None after *timeout* seconds.

    The timeout in *words* is ignored. The call keeps waiting while the cluster has no leader. The caller must return
    the result without awaiting anything else.

    Raises:
        NoLeader, Overloaded: the timeout has passed, and the node cannot confirm that there is no element.
        StorageFull: the store refuses the pop, or the element of an earlier pop that was abandoned.
        RequestError: the pop failed, as any write can.
    """
    node, pop = cast("NodeBackend", backend), parse_blocking_pop(words)
    deadline = trio.current_time() + (inf if timeout is None else timeout)  # noqa: TID251  # for cancel scopes
    await require_version(node, Call.since)
    call = Call(bucket, words, bytes_max=node.value_bytes_max)
    await _wait_for_undos(node, (bucket, *pop.keys), deadline)
    with closing(node.new_waiter(bucket, pop.keys, pop.kind)) as waiter:
        while await _wait_for_turn(waiter, deadline):
            is_last = waiter.is_expired
            try:
                reply = await _Attempt(node, call, pop.keys).run(deadline)
            except Overtaken:
                continue
            except NoLeader, Overloaded:
                if trio.current_time() >= deadline:  # noqa: TID251
                    raise
                await trio.sleep(RETRY_NS / 1e9)
                continue
            if reply is not None or is_last:
                return reply
    return None


async def try_briefly[T](read: Callable[[], Awaitable[T]]) -> T | None:
    """Return the result of *read*, or None if the node does not serve it within ``PEEK_S``."""
    with trio.move_on_after(PEEK_S), suppress(NoLeader, Overloaded):
        return await read()
    return None


async def pause_after_failure(timeout: float | None) -> None:  # noqa: ASYNC109  # the timeout of the pop
    """Sleep for ``FAILURE_PAUSE_S``, but not for longer than *timeout*."""
    await trio.sleep(FAILURE_PAUSE_S if timeout is None else min(timeout, FAILURE_PAUSE_S))


async def undo_pop(backend: Backend, command: Command) -> None:
    """Write *command*, which puts an element back. After ``GRACE_S`` or a cancellation, that continues by itself."""
    node, done = cast("NodeBackend", backend), trio.Event()

    async def write(allow_close: Callable[[], None]) -> None:
        try:
            await _write_all(node, [command])
        finally:
            done.set()
            allow_close()

    node.start_soon(write, node.held_leases.delay_close())
    with trio.move_on_after(GRACE_S):
        await done.wait()


async def _wait_for_undos(backend: NodeBackend, keys: tuple[bytes, ...], deadline: float) -> None:
    """Wait until the pops from *keys* that are abandoned by now have been undone, or a full store refuses that."""
    held = backend.held_leases
    for undo in [each for each in held.pop_undos if each.keys == keys]:
        held.check_open()
        if undo not in held.pop_undos:
            continue
        woken = trio.Event()
        undo.waiters[woken] = None
        try:
            await _wait(backend, woken, deadline, "the cluster has not undone an earlier pop from this key in time")
        finally:
            del undo.waiters[woken]
            if woken.is_set():
                undo.wake()
        held.check_open()
        if undo in held.pop_undos:
            raise StorageFull("the store has no room to put back the element of a cancelled pop; nothing was popped")


async def _wait(backend: NodeBackend, event: trio.Event, deadline: float, failure: str) -> None:
    """Wait for *event* until ``GRACE_S`` after *deadline*, and beyond that while a long command delays the node."""
    with trio.move_on_at(max(deadline, trio.current_time()) + GRACE_S):  # noqa: TID251
        await event.wait()
    while not event.is_set():
        if not backend.was_delayed_since(backend.clock.now() - int(GRACE_S * 1e9)):
            raise NoLeader(failure)
        with trio.move_on_after(GRACE_S):
            await event.wait()


async def _write_all(
    backend: NodeBackend, commands: Iterable[Command], on_full: Callable[[], None] = lambda: None
) -> None:
    # Other errors mean that the node is closing, or that a remote client's session has expired.
    with suppress(HutonError, trio.ClosedResourceError):
        for command in commands:
            while True:
                try:
                    with suppress(NoLeader, Overloaded):
                        await _write(backend, command)
                        break
                except StorageFull:
                    on_full()
                await trio.sleep(RETRY_NS / 1e9)


async def _write(backend: NodeBackend, command: Command) -> bytes:
    # An unknown outcome could hide a popped element, so the backend retries until it knows the outcome.
    return await backend.submit(RetriedCommand(partial(encode_command, command)))


async def _wait_for_turn(waiter: PopWaiter, deadline: float) -> bool:
    if not waiter.is_expired:
        with trio.move_on_at(deadline):
            while True:
                try:
                    return await waiter.wait_for_turn()
                except NoLeader, Overloaded:
                    await trio.sleep(RETRY_NS / 1e9)
        waiter.expire()
    return await waiter.wait_for_turn()


class _Attempt:
    """One write that tries to pop from *keys* with *call*."""

    def __init__(self, backend: NodeBackend, call: Call, keys: Iterable[bytes]) -> None:
        self._backend = backend
        self._call = call
        self._done = trio.Event()
        self._undo = PopUndo((call.bucket, *keys))
        self._is_abandoned = False
        self._reply: Any = None
        self._popped: Popped | None = None
        self._error: Exception | None = None

    async def run(self, deadline: float) -> Any:
        """Return the command's reply, or None if it popped nothing."""
        backend = self._backend
        await backend.checkpoint()
        backend.held_leases.check_open()
        backend.start_soon(self._submit, backend.held_leases.delay_close())
        if (register := on_discard.get()) is not None:
            register(self._abandon)  # The caller's next pop may begin before this task notices its cancellation.
        try:
            await _wait(
                backend, self._done, deadline, "the cluster has not confirmed the pop in time; it will be undone"
            )
            await trio.lowlevel.checkpoint_if_cancelled()
        except BaseException:
            self._abandon()
            raise
        if self._error is not None:
            raise self._error
        return None if self._popped is None else self._reply

    def _abandon(self) -> None:
        self._is_abandoned = True
        held, popped, self._popped = self._backend.held_leases, self._popped, None
        if popped is not None or not self._done.is_set():
            held.pop_undos[self._undo] = None
        if popped is not None:
            self._backend.start_soon(self._put_back, popped, held.delay_close())

    def _end_undo(self) -> None:
        self._backend.held_leases.pop_undos.pop(self._undo, None)
        self._undo.wake()

    async def _submit(self, allow_close: Callable[[], None]) -> None:
        self._error = Closed("this node is closed")
        try:
            result = decode_result(await _write(self._backend, self._call))
            assert isinstance(result, CallResult)
            self._reply, self._error = decode_reply(result.reply), None
            self._popped = find_popped(self._call.words, self._reply)
        except Exception as error:
            self._error = error
        finally:
            self._done.set()
            if self._popped is None:
                self._end_undo()
            elif self._is_abandoned:
                self._abandon()
            allow_close()

    async def _put_back(self, popped: Popped, allow_close: Callable[[], None]) -> None:
        try:
            commands = [PutBack(self._call.bucket, part) for part in popped.split()]
            await _write_all(self._backend, commands, on_full=self._undo.wake)
        finally:
            self._end_undo()
            allow_close()
