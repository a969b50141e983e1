"""Declare library functions, and check their arguments."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from huton.core.lua.numbers import truncate
from huton.core.lua.operators import to_number, to_string
from huton.core.lua.runtime import Function, Runtime
from huton.core.lua.values import LuaError, Table, Value, type_name

RESULTS_MAX: Final = 8000
"""The limit on a library function's arguments plus results, as in Lua. Dramatiq probes ``unpack`` for this limit."""

_BUILTIN_DEPTH: Final = 30
"""What a call adds to the depth. Nested calls of library functions also use the C stack, so at most 100 are allowed."""

_EXPECTED: Final = {"n": "number", "i": "number", "s": "string", "t": "table", "f": "function"}

Implementation = Callable[..., list[Value]]


class BadArgument(Exception):
    """A library function raises this error to report that its argument *number*, counted from 1, is invalid."""

    def __init__(self, number: int, reason: str) -> None:
        super().__init__(reason)
        self.number = number


def convert_argument(runtime: Runtime, kind: str, value: Value, number: int) -> Value:
    """Return *value* as the *kind* of argument that ``Builtin`` describes, or raise ``BadArgument``."""
    if kind == "s":
        converted: Value = to_string(runtime, value)
    elif kind in "ni":
        converted = to_number(runtime, value)
        if kind == "i" and converted is not None:
            return truncate(converted)
    elif kind == "v":
        return value
    else:
        converted = value if isinstance(value, Table if kind == "t" else Function) else None
    if converted is None:
        raise BadArgument(number, f"{_EXPECTED[kind]} expected, got {type_name(value)}")
    return converted


class Builtin(Function):
    """A function that is written in Python. It takes the runtime and the converted arguments, and returns a list.

    The *signature* has one letter for each parameter: ``n`` for a number, ``i`` for a number that is truncated to an
    ``int``, ``s`` for a string, ``t`` for a table, ``f`` for a function, and ``v`` for any value. A capital letter
    marks an optional parameter, which is None if the argument is absent. ``*`` and a letter accept further arguments.
    """

    __slots__ = ("_implementation", "_name", "_parameters", "_rest")

    def __init__(self, name: str, signature: str, implementation: Implementation) -> None:
        self._name = name
        self._implementation = implementation
        fixed, _, self._rest = signature.partition("*")
        self._parameters = [(number, kind.lower(), kind.isupper()) for number, kind in enumerate(fixed, 1)]

    def call(self, runtime: Runtime, arguments: list[Value]) -> list[Value]:
        runtime.spend(8 + 2 * len(arguments))
        runtime.descend(_BUILTIN_DEPTH)
        try:
            results = self._implementation(runtime, *self._convert(runtime, arguments))
        except BadArgument as error:
            raise self._bad_argument(runtime, error) from None
        runtime.depth -= _BUILTIN_DEPTH
        return results

    def _convert(self, runtime: Runtime, arguments: list[Value]) -> list[Value]:
        converted: list[Value] = []
        for number, kind, is_optional in self._parameters:
            if number <= len(arguments):
                value = arguments[number - 1]
                is_absent = is_optional and value is None
                converted.append(None if is_absent else convert_argument(runtime, kind, value, number))
            elif is_optional:
                converted.append(None)
            else:
                reason = "value expected" if kind == "v" else f"{_EXPECTED[kind]} expected, got no value"
                raise BadArgument(number, reason)
        if self._rest == "v":
            converted += arguments[len(converted) :]
        elif self._rest:
            for at in range(len(converted), len(arguments)):
                converted.append(convert_argument(runtime, self._rest, arguments[at], at + 1))
        return converted

    def _bad_argument(self, runtime: Runtime, error: BadArgument) -> LuaError:
        return runtime.error(f"bad argument #{error.number} to '{self._name}' ({error})")


class Library:
    """Builds a read-only ``table`` of functions and *constants*."""

    def __init__(self, **constants: Value) -> None:
        self.table = Table.of({name.encode(): value for name, value in constants.items()})
        self.table.is_read_only = True

    def function[F: Implementation](self, name: str, signature: str) -> Callable[[F], F]:
        """Return a decorator that adds a function to the library. ``Builtin`` describes the *signature*."""

        def decorate(implementation: F) -> F:
            self.table.set(name.encode(), Builtin(name, signature, implementation))
            return implementation

        return decorate
