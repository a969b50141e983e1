"""Calls the function that was passed to ``Node.transact``, and refuses functions that cannot work as intended."""

from __future__ import annotations

import inspect
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator
from typing import Any, Final

import trio

from huton._util.exception_groups import is_only, leaves
from huton.errors import Conflict, InvalidRequest

_calls: Final[list[None]] = []
"""An item for each running function of any thread. An interrupt or a fork can leave too many, but never too few."""


@trio.lowlevel.disable_ki_protection
async def call_async(function: Callable[..., Any], *args: Any) -> Any:
    """Call *function* on trio or asyncio, and await its result if that is awaitable.

    Raises:
        InvalidRequest: *function* is not callable, is a generator function, or would run inside another ``transact``.
    """
    _check_function(function)
    _calls.append(None)
    try:
        result = function(*args)
        return await result if isinstance(result, Awaitable) else result
    except ExceptionGroup as group:
        _raise_conflict(group)
        raise
    finally:
        _calls.pop()


def call_blocking(function: Callable[..., Any], *args: Any) -> Any:
    """Call *function* in the calling thread, for ``huton.sync``.

    Raises:
        InvalidRequest: as for ``call_async``, or *function* returned an awaitable or a generator.
    """
    _check_function(function)
    _calls.append(None)
    try:
        result = function(*args)
    except ExceptionGroup as group:
        _raise_conflict(group)
        raise
    finally:
        _calls.pop()
    if isinstance(result, (Awaitable, Generator, AsyncGenerator)):
        if isinstance(result, Coroutine):
            result.close()  # Avoids the "never awaited" warning.
        raise InvalidRequest(
            f"the function passed to transact returned an object of type {type(result).__name__}, which huton.sync "
            "does not run; nothing was written. Pass a plain function, or use huton.aio for an async one"
        )
    return result


_CALLER_CODES: Final = (call_async.__code__, call_blocking.__code__)


def is_in_transact() -> bool:
    """Return whether the caller is part of a function that was passed to ``transact``."""
    return bool(_calls) and _nesting_depth() > 0


def _raise_conflict(group: ExceptionGroup[Exception]) -> None:
    """A nursery or task group wraps the conflicts of concurrent reads, which must still cause a retry."""
    if is_only(group, Conflict):
        raise leaves(group)[0] from None


def _check_function(function: object) -> None:
    if not callable(function):
        raise InvalidRequest(f"transact expected a function, got {type(function).__name__}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise InvalidRequest("transact does not run generator functions: use return instead of yield")
    if _nesting_depth() > 1:
        raise InvalidRequest(
            "transact cannot be nested, because the inner transaction would commit on every retry of the outer one: "
            "pass the outer transaction to the inner function instead"
        )


def _nesting_depth() -> int:
    """Return how many calls of ``transact`` are running in the current thread or task.

    This function counts frames on the call stack, which always belongs to exactly one thread or task. A counter in a
    context variable would not work: new tasks would inherit it, and an interrupt could leave it set.
    """
    depth, frame = 0, inspect.currentframe()
    while frame is not None:
        depth += frame.f_code is _CALLER_CODES[0] or frame.f_code is _CALLER_CODES[1]
        frame = frame.f_back
    return depth
