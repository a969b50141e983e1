"""Run the background tasks of a node or a remote client for the duration of an ``async with`` block."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import trio

from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._util.exception_groups import is_only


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
            _, causes = group.split(trio.ClosedResourceError)
            unwrapped = group if causes is None else _unwrap_group(causes)
            if isinstance(unwrapped, BaseExceptionGroup):
                raise
            raise unwrapped from unwrapped.__cause__
        # If the block raised an error, raise the original exception object, because trio copies exception groups.
        # Otherwise raise the node's error.
        unwrapped = body_errors[0] if body_errors else _unwrap_group(group)
        raise unwrapped from unwrapped.__cause__


def _unwrap_group(error: BaseException) -> BaseException:
    """Strip nested exception groups from *error* as long as they contain a single exception."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error
