"""Calls the function that was passed to ``Node.transact``, and refuses functions that cannot work as intended."""

from __future__ import annotations

import inspect
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator
from typing import Any

import trio

from huton._runtime.backend.transactions.transaction_buffer import TransactionBuffer
from huton._util.exception_groups import is_only, leaves
from huton.errors import Conflict, InvalidRequest


@trio.lowlevel.disable_ki_protection
async def call_async(buffer: TransactionBuffer, function: Callable[..., Any], *args: Any) -> Any:
    """Call *function* on trio or asyncio, and await its result if that is awaitable.

    Raises:
        Conflict: a read of the attempt *buffer* has conflicted, whatever *function* has made of that error.
        InvalidRequest: *function* is not callable, or is a generator function.
    """
    _check_function(function)
    try:
        result = function(*args)
        if isinstance(result, Awaitable):
            result = await result
    except Exception as error:
        _raise_conflict(buffer, error)
        raise
    buffer.check_conflict()
    return result


def call_blocking(buffer: TransactionBuffer, function: Callable[..., Any], *args: Any) -> Any:
    """Call *function* in the calling thread, for ``huton.sync``.

    Raises:
        Conflict: as for ``call_async``.
        InvalidRequest: as for ``call_async``, or *function* returned an awaitable or a generator.
    """
    _check_function(function)
    try:
        result = function(*args)
    except Exception as error:
        _raise_conflict(buffer, error)
        raise
    if isinstance(result, (Awaitable, Generator, AsyncGenerator)):
        if isinstance(result, Coroutine):
            result.close()  # Avoids the "never awaited" warning.
        raise InvalidRequest(
            f"the function passed to transact returned an object of type {type(result).__name__}, which huton.sync "
            "does not run; nothing was written. Pass a plain function, or use huton.aio for an async one"
        )
    buffer.check_conflict()
    return result


def _raise_conflict(buffer: TransactionBuffer, error: Exception) -> None:
    """Raise ``Conflict`` in place of the function's *error*, if the attempt must be repeated."""
    if isinstance(error, ExceptionGroup) and is_only(error, Conflict):  # From a nursery or a task group.
        raise leaves(error)[0] from None
    if not isinstance(error, Conflict):
        buffer.check_conflict()


def _check_function(function: object) -> None:
    if not callable(function):
        raise InvalidRequest(f"transact expected a function, got {type(function).__name__}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise InvalidRequest("transact does not run generator functions: use return instead of yield")
