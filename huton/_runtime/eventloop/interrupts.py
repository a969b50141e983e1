"""Protect huton's code from ``KeyboardInterrupt``, and its background tasks from the program's cancellations.

trio raises Ctrl-C in whichever task is running, unless a function on that task's stack is *protected*. The program's
main task then gets the interrupt at its next checkpoint. An interrupt in a background task would stop the node before
the program has cleaned up. One between sending a request and waiting for it would let the reply wake another call.

So every task of huton is protected, and so is every call that enters huton from a task of the program. Code that calls
a function of the program from there must lift the protection, or Ctrl-C could not end an endless loop in it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from inspect import isasyncgenfunction, iscoroutinefunction
from types import FunctionType, TracebackType
from typing import Any

import trio

from huton._util.exception_groups import is_only


def protected_methods[C: type](cls: C) -> C:
    """Decorate *cls* to protect its async methods and ``close``. Put it last. A call costs no more than before.

    Other methods stay interruptible, because they only read, and a loop around them may never reach a checkpoint.
    """
    for name, method in vars(cls).items():
        if isinstance(method, FunctionType) and (
            iscoroutinefunction(method) or isasyncgenfunction(method) or name == "close"
        ):
            trio.lowlevel.enable_ki_protection(method)
    return cls


@trio.lowlevel.disable_ki_protection
def interruptible[T](function: Callable[..., T], *args: object) -> T:
    """Call the program's *function* from a protected method that the program has called."""
    return function(*args)


@trio.lowlevel.enable_ki_protection
async def _run_protected[T](function: Callable[..., Awaitable[T]], /, *args: object, **kwargs: object) -> T:
    """Await *function*. Unlike trio's decorator, this also protects a compiled function, which has no frame."""
    return await function(*args, **kwargs)


async def finish_despite_ctrl_c(cleanup: Callable[..., Awaitable[object]], *args: object) -> None:
    """Await *cleanup*. If Ctrl-C interrupts it, which no shield prevents, run it once more before raising that."""
    try:
        await cleanup(*args)
    except KeyboardInterrupt:
        await cleanup(*args)
        raise


class ProtectedNursery:
    """A nursery whose tasks are protected. Use it instead of ``trio.open_nursery()``.

    Starting a task is protected too. An interrupt there could leave a task that never runs, and the nursery would wait
    for it forever.
    """

    async def __aenter__(self) -> ProtectedNursery:
        self._manager = trio.open_nursery()  # noqa: TID251  # the one place that may
        self._nursery = await self._manager.__aenter__()
        self.cancel_scope = self._nursery.cancel_scope
        return self

    def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Awaitable[bool | None]:
        return self._manager.__aexit__(kind, error, traceback)

    @trio.lowlevel.enable_ki_protection
    def start_soon(self, function: Callable[..., Awaitable[object]], *args: object) -> None:
        self._nursery.start_soon(_run_protected, function, *args, name=function)

    @trio.lowlevel.enable_ki_protection
    async def start(self, function: Callable[..., Awaitable[object]], *args: object) -> Any:  # Any: as in trio
        return await self._nursery.start(_run_protected, function, *args, name=function)


async def serve_listeners(
    handler: Callable[[trio.abc.Stream], Awaitable[object]],
    listeners: Sequence[trio.abc.Listener[trio.abc.Stream]],
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Like ``trio.serve_listeners``, with protected tasks. The *listeners* must retry after errors themselves."""

    async def serve(stream: trio.abc.Stream) -> None:
        try:
            await handler(stream)
        finally:
            await trio.aclose_forcefully(stream)

    async def accept(listener: trio.abc.Listener[trio.abc.Stream]) -> None:
        async with listener:
            while True:
                nursery.start_soon(serve, await listener.accept())

    async with ProtectedNursery() as nursery:
        for listener in listeners:
            nursery.start_soon(accept, listener)
        task_status.started()


@asynccontextmanager
async def run_in_background(run: Callable[..., Awaitable[object]]) -> AsyncIterator[Any]:  # Any: as in trio
    """Start *run* as ``Nursery.start`` does, provide the value that it reports, and cancel it after the block.

    A cancellation from outside reaches *run* only until it has started. After that, it ends only the block, whose
    cleanup therefore has a working node. If *run* fails, the block is cancelled.

    An error from *run* or from the block is raised directly, not wrapped in an exception group.
    """
    body_errors: list[BaseException] = []
    scope = trio.CancelScope()

    async def run_in_scope(task_status: trio.TaskStatus[Any]) -> None:
        with scope:
            await run(task_status=task_status)

    try:
        async with ProtectedNursery() as nursery:
            started = await nursery.start(run_in_scope)
            try:
                await trio.lowlevel.checkpoint_if_cancelled()  # The cancellation may have reached *run* already.
                scope.shield = True
                yield started
            except BaseException as error:
                if not is_only(error, trio.Cancelled):
                    body_errors.append(error)
                raise
            finally:
                scope.cancel()
    except BaseExceptionGroup as group:
        if len(group.exceptions) > 1:
            # Callers of a stopped node get ClosedResourceError. Prefer the error that stopped the node.
            _, causes = group.split((trio.ClosedResourceError, trio.Cancelled))
            unwrapped = group if causes is None else _unwrap_group(causes)
            if isinstance(unwrapped, BaseExceptionGroup):
                raise
            raise unwrapped from unwrapped.__cause__
        # If the block raised an error, raise the original exception object, because trio copies exception groups.
        # Otherwise raise the node's error, without a cancellation that coincides with it.
        unwrapped = body_errors[0] if body_errors else _unwrap_group(group.split(trio.Cancelled)[1] or group)
        raise unwrapped from unwrapped.__cause__


def _unwrap_group(error: BaseException) -> BaseException:
    """Strip nested exception groups from *error* as long as they contain a single exception."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error
