"""Run a node in the background for the duration of an ``async with`` block."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from huton._runtime.node.interface import LocalNodeProtocol


@asynccontextmanager
async def run_in_background(
    node: LocalNodeProtocol, listeners: list[trio.abc.Listener[trio.abc.Stream]]
) -> AsyncIterator[None]:
    """Run *node* in the background for the duration of the ``async with`` block.

    An error from the node or from the block is raised directly, not wrapped in an exception group. Cancelling the block
    also stops the node, but only after the node has transferred its leadership.
    """
    body_errors: list[BaseException] = []
    node_scope = trio.CancelScope()

    async def run(task_status: trio.TaskStatus[None]) -> None:
        with node_scope:
            await node.run(listeners, task_status=task_status)

    try:
        async with trio.open_nursery() as nursery:
            await nursery.start(run)
            node_scope.shield = True
            try:
                yield
            except BaseException as error:
                if not _is_cancelled(error):
                    body_errors.append(error)
                raise
            finally:
                await node.transfer_before_shutdown()
                node_scope.cancel()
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


def _is_cancelled(error: BaseException) -> bool:
    """Return whether *error* consists only of ``trio.Cancelled``."""
    if isinstance(error, BaseExceptionGroup):
        return error.split(trio.Cancelled)[1] is None
    return isinstance(error, trio.Cancelled)


def _unwrap_group(error: BaseException) -> BaseException:
    """Strip nested exception groups from *error* as long as they contain a single exception."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error
