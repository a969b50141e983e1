"""How a handle's commands reach its key: on an event loop, from a thread, in a view or in a transaction.

The four classes have the same methods, except that a view only reads. Replies are those of
``huton.core.kv.redis.replies``.

    read(command)           the reply to a read-only command
    write(*commands)        run the commands atomically, and return their replies
    send(*commands)         the same, but return only the first reply; a transaction does not read the key for it
    pop(pop)                the decoded element as a list, which is empty if there is none. *timeout* waits for one
    take(pop)               the same, without waiting
    iterate(pager, decode)  a lazy iterator
"""

# ruff: noqa: ASYNC109  # the timeout of a pop raises IndexError, and does not cancel the call

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Self

import attrs

from huton._api.arguments import Seconds, check_timeout
from huton._api.bypass import current_scope, refuse_bypass
from huton._api.collections.arguments import Command
from huton._api.collections.pages import AsyncElementIterator, ElementIterator, Pager
from huton._api.collections.pops import Element, Pop, PopSteps, as_element
from huton._api.collections.target import Target
from huton._runtime.backend.fencing import FencingToken, fencing_condition, lock_lost_error
from huton._runtime.backend.interface import Backend, Reader
from huton._runtime.backend.submit import require_version, submit, submit_transaction
from huton._runtime.backend.transactions.pending_operations import Elements
from huton._runtime.eventloop.interrupts import protected_methods
from huton.core.kv.commands import TransactionCommand
from huton.core.kv.limits import VALUE_BYTES_CAP
from huton.core.kv.redis.command_table import CALLS_SINCE, TABLE
from huton.core.kv.redis.replies import decode_reply
from huton.core.kv.results import CallResult
from huton.errors import NoLeader, WrongType

if TYPE_CHECKING:
    from huton._runtime.backend.transactions.transaction_buffer import Steps, TransactionBuffer


ELEMENT_POSITIONS: Final = {
    **dict.fromkeys(b"HDEL HEXISTS HGET HMGET SADD SISMEMBER SREM ZREM ZSCORE".split(), slice(1, None)),
    **dict.fromkeys(b"HINCRBY HSET HSETNX".split(), slice(1, None, 2)),
    **dict.fromkeys(b"ZADD ZINCRBY".split(), slice(None, 0, -2)),
}
"""The commands that depend on or change only the elements that they name, and where a ``Command`` has those names."""


def _call_directly[T](function: Callable[..., T], *args: object) -> T:
    return function(*args)


@attrs.frozen
@protected_methods
class AsyncAccess:
    """Runs commands on *backend*. *run* calls an async function in the node's event loop."""

    target: Target
    backend: Backend
    run: Callable[..., Awaitable[Any]] = _call_directly

    def through(self, run: Callable[..., Awaitable[Any]]) -> AsyncAccess:
        """Return a copy for callers outside the node's event loop."""
        return attrs.evolve(self, run=run)

    async def read(self, command: Command) -> Any:
        return await self.run(self._read, command)

    async def write(self, *commands: Command, holding: FencingToken | None) -> list[Any]:
        replies: list[Any] = await self.run(self._write, commands, holding)
        return replies

    async def send(self, *commands: Command, holding: FencingToken | None) -> Any:
        return _first(await self.write(*commands, holding=holding))

    async def pop(self, pop: Pop, *, timeout: Seconds | None, holding: FencingToken | None) -> Element:
        steps, result = pop.steps(self, check_timeout(timeout), holding), None
        while True:
            try:
                call = steps.send(result)
            except StopIteration as stop:
                element: Element = stop.value
                return element
            result = await self.run(*call)

    async def take(self, pop: Pop, *, holding: FencingToken | None) -> Element:
        return await self.pop(pop, timeout=0, holding=holding)

    def iterate[T](self, pager: Pager, decode: Callable[[Any], T]) -> AsyncIterator[T]:
        return AsyncElementIterator(self.read, pager, decode)

    def _checked_backend(self) -> Backend:
        if current_scope.get() is not None:
            refuse_bypass(self.backend)
        return self.backend

    async def _read(self, command: Command) -> Any:
        return await self._checked_backend().query(self.target.query(command))

    async def _write(self, commands: Sequence[Command], holding: FencingToken | None) -> list[Any]:
        backend = self._checked_backend()
        operations = self.target.operations(commands, backend.value_bytes_max)
        fences = [] if holding is None else [fencing_condition(holding)]
        if not operations:
            await backend.checkpoint()
            return []
        if len(operations) == 1 and not fences:
            return _replies([await submit(backend, operations[0], CallResult)])
        await require_version(backend, CALLS_SINCE)
        result = await submit_transaction(backend, TransactionCommand(tuple(fences), operations))
        if result.unmet is not None:
            raise lock_lost_error(fences[0])
        return _replies(result.results)

    # The steps of a pop. Some import their functions, because the simulator uses buckets without trio.

    async def _peek(self, pop: Pop, min_revision: int | None) -> Element:
        """Return the element that *pop* would take."""
        try:
            found = list(await self._checked_backend().query(self.target.query(pop.peek), min_revision))
        except NoLeader, WrongType:
            if min_revision is None:
                raise
            return []  # The local copy is missing or may be stale, so the pop decides.
        return as_element(found[0]) if found else []

    async def _peek_briefly(self, pop: Pop, min_revision: int | None) -> Element:
        """Like ``_peek``, for a blocking pop, which outlasts an outage and must keep its timeout."""
        from huton._runtime.backend.blocking import try_briefly

        return await try_briefly(partial(self._peek, pop, min_revision)) or []

    async def _wait_and_pop(self, name: bytes, timeout: float | None) -> Element:
        from huton._runtime.backend.blocking import blocking_pop

        words = (b"B" + name, self.target.key, b"0")
        reply = await blocking_pop(self._checked_backend(), self.target.bucket, words, timeout)
        return as_element(reply)[1:]  # The reply begins with the key.

    async def _put_back(self, command: Command) -> None:
        from huton._runtime.backend.blocking import undo_pop

        await undo_pop(self.backend, TransactionCommand((), self.target.operations([command], VALUE_BYTES_CAP)))

    async def _pause(self, timeout: float | None) -> None:
        from huton._runtime.backend.blocking import pause_after_failure

        await pause_after_failure(timeout)


@attrs.frozen
class BlockingAccess:
    """Runs commands from a thread. ``run(timeout, function, *args)`` calls an async function in the node's loop."""

    inner: AsyncAccess
    run: Callable[..., Any]

    @property
    def target(self) -> Target:
        return self.inner.target

    def read(self, command: Command, *, timeout: Seconds | None) -> Any:
        return self.run(timeout, self.inner._read, command)

    def write(self, *commands: Command, holding: FencingToken | None, timeout: Seconds | None) -> list[Any]:
        replies: list[Any] = self.run(timeout, self.inner._write, commands, holding)
        return replies

    def send(self, *commands: Command, holding: FencingToken | None, timeout: Seconds | None) -> Any:
        return _first(self.write(*commands, holding=holding, timeout=timeout))

    def pop(self, pop: Pop, *, timeout: Seconds | None, holding: FencingToken | None) -> Element:
        return self._run_steps(pop.steps(self.inner, check_timeout(timeout), holding), None)

    def take(self, pop: Pop, *, holding: FencingToken | None, timeout: Seconds | None) -> Element:
        return self._run_steps(pop.steps(self.inner, 0, holding), timeout)

    def _run_steps(self, steps: PopSteps, timeout: Seconds | None) -> Element:
        result = None
        while True:
            try:
                call = steps.send(result)
            except StopIteration as stop:
                element: Element = stop.value
                return element
            result = self.run(timeout, *call)

    def iterate[T](self, pager: Pager, decode: Callable[[Any], T], *, timeout: Seconds | None) -> Iterator[T]:
        return ElementIterator(partial(self.read, timeout=timeout), pager, decode)


@attrs.frozen
class ViewAccess:
    """Runs read-only commands on *reader*. *run* calls a function in the node's event loop."""

    target: Target
    reader: Reader
    run: Callable[..., Any] = attrs.field(default=_call_directly, kw_only=True)

    def through(self, run: Callable[..., Any]) -> Self:
        """Return a copy for callers outside the node's event loop."""
        return attrs.evolve(self, run=run)

    def read(self, command: Command) -> Any:
        return self.run(self._query, command)

    def _query(self, command: Command) -> Any:
        return self.reader.query_local(self.target.query(command))

    def iterate[T](self, pager: Pager, decode: Callable[[Any], T]) -> Iterator[T]:
        return ElementIterator(self.read, pager, decode)


@attrs.frozen
class TransactionAccess(ViewAccess):
    """Runs commands in the transaction *reader*."""

    reader: TransactionBuffer

    def write(self, *commands: Command) -> list[Any]:
        replies: list[Any] = self.run(self._write, commands)
        return replies

    def send(self, *commands: Command) -> None:
        self.run(self._send, commands)

    def pop(self, pop: Pop) -> Element:
        replies = self.run(self._preview, pop.commands)
        decoded = pop.decode(self.target, as_element(replies[0]))
        self.run(self._send_previewed, pop.commands, replies)
        return decoded

    take = pop

    def _preview(self, commands: Sequence[Command]) -> list[Any]:
        return self.reader.run(self.read_steps(commands))

    def _query(self, command: Command) -> Any:
        return self._preview([command])[0]

    def _write(self, commands: Sequence[Command]) -> list[Any]:
        return self.reader.run(self.write_steps(commands))

    def read_steps(self, commands: Sequence[Command]) -> Steps[list[Any]]:
        """Return the replies that *commands* would have."""
        operations = self.target.operations(commands, self.reader.value_bytes_max)
        return _replies((yield from self.reader.preview(self.target.key, operations, _named_elements(commands))))

    def write_steps(self, commands: Sequence[Command]) -> Steps[list[Any]]:
        """Buffer *commands*, and return their replies."""
        replies = yield from self.read_steps(commands)
        self._send_previewed(commands, replies)
        return replies

    def _send_previewed(self, commands: Sequence[Command], replies: list[Any]) -> None:
        if commands[0] == (b"SPOP",):  # At commit, SPOP would choose another member.
            commands = [(b"SREM", member) for member in replies if member is not None]
        self._send(commands)

    def _send(self, commands: Sequence[Command]) -> None:
        self.reader.check_open()
        if operations := self.target.operations(commands, self.reader.value_bytes_max):
            self.reader.add_operations(operations, self.target.key, _named_elements(commands))


def _named_elements(commands: Sequence[Command]) -> Elements | None:
    """Return the only elements that *commands* use, or None if they may use any."""
    if not all(command[0] in ELEMENT_POSITIONS for command in commands):
        return None
    names = [name for command in commands for name in command[ELEMENT_POSITIONS[command[0]]]]
    return Elements(TABLE[commands[0][0]].group, names)


def _replies(results: Sequence[object]) -> list[Any]:
    return [decode_reply(result.reply) for result in results if isinstance(result, CallResult)]


def _first(replies: list[Any]) -> Any:
    """Return the first reply. An empty batch has no command, and counts 0 elements."""
    return replies[0] if replies else 0
