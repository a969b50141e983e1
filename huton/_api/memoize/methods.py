"""Memoized methods. Python binds a function to an instance, but not the function's attribute ``invalidate``.

Both classes pass ``isinstance`` checks for what they stand for, because frameworks inspect methods.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial, reduce
from types import FunctionType, MethodType
from typing import Any

import attrs

# Any, throughout this module: the classes forward arbitrary calls and attributes.


@attrs.frozen
class Receiver:
    """The first argument of an ``invalidate`` that was called through *instance*."""

    instance: object


class MemoizedMethod:
    """Stands for the memoized *function* in a class."""

    __slots__ = ("__dict__", "__weakref__", "_function")

    def __init__(self, function: Any) -> None:
        self._function = function
        self.__dict__ = vars(function)

        def get() -> Any:
            return function

        # This object may take the function's name. pickle finds the getter by its own name, and cloudpickle copies it.
        get.__module__, get.__qualname__ = function.__module__, f"{function.__qualname__}.__memoize_getter__"
        function.__memoize_getter__ = get

    def __getattribute__(self, name: str) -> Any:
        if name in ("_function", "__get__", "__reduce_ex__", "__setstate__"):
            return object.__getattribute__(self, name)
        return getattr(self._function, name)

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self._function if instance is None else _BoundMethod(self._function, instance)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._function(*args, **kwargs)

    def __reduce_ex__(self, protocol: object) -> str | tuple[object, ...]:
        function = self._function
        module, name = function.__module__, str(function.__qualname__)
        found: object = reduce(lambda owner, part: getattr(owner, part, None), name.split("."), sys.modules.get(module))
        if found is self and module != "__main__":
            return name
        return _new_method, (), function.__memoize_getter__

    def __setstate__(self, get: Callable[[], Any]) -> None:
        self._function = get()
        self.__dict__ = vars(self._function)


def _new_method() -> MemoizedMethod:
    return object.__new__(MemoizedMethod)


class _BoundMethod:
    def __init__(self, function: FunctionType, instance: object) -> None:
        self._method = MethodType(function, instance)

    def __getattribute__(self, name: str) -> Any:
        method = object.__getattribute__(self, "_method")
        if name == "invalidate":
            return partial(method.invalidate, Receiver(method.__self__))
        return method if name == "_method" else getattr(method, name)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._method(*args, **kwargs)

    def __eq__(self, other: object) -> bool:
        return other == self._method

    def __hash__(self) -> int:
        return hash(self._method)

    def __repr__(self) -> str:
        return repr(self._method)
