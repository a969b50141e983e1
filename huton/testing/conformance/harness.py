"""Assertions, deadlines and concurrent clients for the contract checks, on trio and on asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from itertools import cycle, islice
from typing import Final

import trio

from huton.errors import HutonError

CLIENTS: Final = 6
"""The number of concurrent clients in a check."""

DEADLINE_S: Final = 30.0
"""How long a check waits for an event that must happen, such as the delivery of a change."""

TICK_NS: Final = 1_000
"""The step of the counter that orders the events of a history: the smallest time that failure messages show."""


def expect(description: str, actual: object, expected: object) -> None:
    """Raise ``AssertionError`` unless *actual* equals *expected*."""
    if actual != expected:
        raise AssertionError(f"{description}: expected {expected!r}, got {actual!r}")


async def expect_error(description: str, call: Awaitable[object], expected: type[HutonError | LookupError]) -> None:
    """Raise ``AssertionError`` if *call* returns instead of raising *expected*."""
    try:
        actual = await call
    except expected:
        return
    raise AssertionError(f"{description}: expected {expected.__name__}, got {actual!r}")


async def within_deadline[T](description: str, call: Awaitable[T]) -> T:
    """Return the result of *call*, or cancel it and raise ``AssertionError`` after ``DEADLINE_S``."""
    if _in_trio():
        with trio.move_on_after(DEADLINE_S):
            return await call
    else:
        deadline = asyncio.timeout(DEADLINE_S)
        try:
            async with deadline:
                return await call
        except TimeoutError:
            if not deadline.expired():
                raise
    raise AssertionError(f"{description}: still waiting after {DEADLINE_S:g} s")


async def sleep(seconds: float) -> None:
    """Sleep on the current event loop."""
    if _in_trio():
        await trio.sleep(seconds)
    else:
        await asyncio.sleep(seconds)


async def run_clients[S, T](client: Callable[[int, S], Awaitable[T]], stores: Sequence[S]) -> list[T]:
    """Run ``client(number, store)`` concurrently for ``CLIENTS`` clients, which are spread over *stores*."""
    numbered = enumerate(islice(cycle(stores), max(CLIENTS, len(stores))))
    return await run_together([partial(client, number, store) for number, store in numbered])


async def run_together[T](functions: Iterable[Callable[[], Awaitable[T]]]) -> list[T]:
    """Run *functions* concurrently, and return their results in order.

    The first exception cancels the other functions, and is raised without an exception group around it.
    """
    results: dict[int, T] = {}

    async def run(number: int, function: Callable[[], Awaitable[T]]) -> None:
        results[number] = await function()

    try:
        if _in_trio():
            async with trio.open_nursery(strict_exception_groups=True) as nursery:
                for number, function in enumerate(functions):
                    nursery.start_soon(run, number, function)
        else:
            async with asyncio.TaskGroup() as group:
                for number, function in enumerate(functions):
                    group.create_task(run(number, function))
    except ExceptionGroup as errors:
        first = errors.exceptions[0]
    else:
        return [results[number] for number in sorted(results)]
    raise first


def _in_trio() -> bool:
    try:
        trio.lowlevel.current_task()
    except RuntimeError:
        return False
    return True
