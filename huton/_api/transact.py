"""Calls the function that was passed to ``Node.transact``, and refuses functions that cannot work as intended."""

from __future__ import annotations

import inspect
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator
from typing import Any

import trio

from huton._util.exception_groups import is_only, leaves
from huton.errors import Conflict, InvalidRequest


@trio.lowlevel.disable_ki_protection
async def call_async(function: Callable[..., Any], *args: Any) -> Any:
    """Call *function* on trio or asyncio, and await its result if that is awaitable.

    Raises:
        InvalidRequest: *function* is not callable, or is a generator function.
    """
    _check_function(function)
    try:
        result = function(*args)
        return await result if isinstance(result, Awaitable) else result
    except ExceptionGroup as group:
        _raise_conflict(group)
        raise


def call_blocking(function: Callable[..., Any], *args: Any) -> Any:
    """Call *function* in the calling thread, for ``huton.sync``.

    Raises:
        InvalidRequest: as for ``call_async``, or *function* returned an awaitable or a generator.
    """
    _check_function(function)
    try:
        result = function(*args)
    except ExceptionGroup as group:
        _raise_conflict(group)
        raise
    if isinstance(result, (Awaitable, Generator, AsyncGenerator)):
        if isinstance(result, Coroutine):
            result.close()  # Avoids the "never awaited" warning.
        raise InvalidRequest(
            f"the function passed to transact returned an object of type {type(result).__name__}, which huton.sync "
            "does not run; nothing was written. Pass a plain function, or use huton.aio for an async one"
        )
    return result


def _raise_conflict(group: ExceptionGroup[Exception]) -> None:
    """A nursery or task group wraps the conflicts of concurrent reads, which must still cause a retry."""
    if is_only(group, Conflict):
        raise leaves(group)[0] from None


def _check_function(function: object) -> None:
    if not callable(function):
        raise InvalidRequest(f"transact expected a function, got {type(function).__name__}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise InvalidRequest("transact does not run generator functions: use return instead of yield")
