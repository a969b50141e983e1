"""Helpful errors for a program that uses the result of ``open`` or ``connect`` without entering or awaiting it."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import wraps
from types import TracebackType
from typing import TYPE_CHECKING, NoReturn

from huton._api.node import Node
from huton._runtime.eventloop.interrupts import protected_methods


class Unopened:
    """The base class of the context managers that open a node.

    It raises a helpful error if a program uses the context manager as if it were the node, or in a plain ``with``. Each
    subclass sets ``_usage`` to the advice that the error message gives.
    """

    _usage: str

    if not TYPE_CHECKING:  # Type checkers must still report these mistakes.

        def __getattr__(self, name: str) -> NoReturn:
            raise AttributeError(f"this object is not an open node, and has no attribute {name!r}: {self._usage}")

        def __enter__(self) -> NoReturn:
            raise TypeError(f"this context manager is asynchronous: {self._usage}")

        def __exit__(self, *exc_info: object) -> None:
            """Do nothing. Without this method, a plain ``with`` would fail before ``__enter__`` explains why."""


@protected_methods
class _TrioContext(Unopened):
    """Delegates ``async with`` to *inner*, the result of the function *name*."""

    def __init__(self, inner: AbstractAsyncContextManager[Node], name: str) -> None:
        self._inner = inner
        self._name = name
        self._usage = (
            f"on trio, write `async with huton.{name}(...) as db`; on asyncio, use huton.aio.{name}; "
            f"without an event loop, use huton.sync.{name}"
        )

    async def __aenter__(self) -> Node:
        return await self._inner.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        return await self._inner.__aexit__(kind, error, traceback)

    def __await__(self) -> NoReturn:
        raise TypeError(f"huton.{self._name} cannot be awaited: {self._usage}")


def explains_misuse[**P](
    function: Callable[P, AbstractAsyncContextManager[Node]],
) -> Callable[P, AbstractAsyncContextManager[Node]]:
    """Decorate an entry point, so that using its result without ``async with`` raises an error that names the fix."""

    @wraps(function)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> AbstractAsyncContextManager[Node]:
        return _TrioContext(function(*args, **kwargs), function.__name__)

    return wrapper
