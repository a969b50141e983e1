"""Give a scenario a node of ``huton.sync``, whose calls it awaits in worker threads."""

from __future__ import annotations

from functools import partial
from inspect import iscoroutinefunction
from typing import Any

import anyio.from_thread
import anyio.to_thread

NOT_AWAITED = ("as_deque", "bucket", "check", "jobs", "lock", "queue", "semaphore", "within")
HANDLES = ("Bucket", "Job", "Lock", "Permit", "Queue", "StoredDeque")


class InThreads:
    """Wraps an object of ``huton.sync``, and has the methods of its async counterpart."""

    def __init__(self, target: Any) -> None:
        self._target = target

    def __getattr__(self, name: str) -> Any:
        if not callable(attribute := getattr(self._target, name)):
            return attribute

        def call(*args: Any, **options: Any) -> Any:
            result = attribute(*map(_unwrap, args), **{key: _unwrap(value) for key, value in options.items()})
            return InThreads(result) if name in NOT_AWAITED or type(result).__name__ in HANDLES else result

        if name in NOT_AWAITED:
            return call
        return lambda *args, **options: anyio.to_thread.run_sync(partial(call, *args, **options))

    async def __aenter__(self) -> InThreads:
        return InThreads(await anyio.to_thread.run_sync(self._target.__enter__))

    async def __aexit__(self, *error: Any) -> Any:
        return await anyio.to_thread.run_sync(self._target.__exit__, *error)

    async def __aiter__(self) -> Any:
        while (item := await anyio.to_thread.run_sync(next, self._target, None)) is not None:
            yield InThreads(item)


def _unwrap(argument: Any) -> Any:
    if iscoroutinefunction(argument):
        return partial(anyio.from_thread.run, argument)
    return argument._target if isinstance(argument, InThreads) else argument
