"""Lua functions at run time: their frames, their calls, and the signatures of compiled code.

A *frame* is a list with the state of one call::

    [runtime, varargs, variable 0, variable 1, ..., upvalue 1, upvalue 0]

A variable that an inner function captures is stored in a *cell*, a list with one item. Upvalues are such cells.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from huton.core.lua.runtime import Function, Runtime
from huton.core.lua.values import Value

Frame = list[Any]
FIRST_VARIABLE: Final = 2

Evaluate = Callable[[Frame], Value]
"""A compiled expression, which returns one value."""

EvaluateAll = Callable[[Frame], list[Value]]
"""Compiled expressions, which return a new list of values."""

Execute = Callable[[Frame], Any]
"""A compiled statement. It returns None to continue with the next one, ``BREAK`` to leave the loop, a list of values to
return them, or a tuple (function, arguments) for a tail call."""

BREAK: Final = object()


class Prototype(NamedTuple):
    """A compiled function body.

    Attributes:
        body: the code.
        parameter_count: the number of named parameters.
        captured_parameters: the positions in the frame of the parameters that need cells.
        blank_frame: a nil for each of the function's variables.
        depth: what a call adds to ``Runtime.depth``.
    """

    body: Execute
    parameter_count: int
    captured_parameters: list[int]
    blank_frame: list[None]
    depth: int


class Closure(Function):
    """A Lua function with the cells that it has captured, in the order in which its frames end."""

    __slots__ = ("cells", "prototype")

    def __init__(self, prototype: Prototype, cells: list[list[Value]]) -> None:
        self.prototype = prototype
        self.cells = cells

    def call(self, runtime: Runtime, arguments: list[Value]) -> list[Value]:
        caller_line, has_position = runtime.caller_line, runtime.has_position
        runtime.caller_line, runtime.has_position = runtime.line if has_position else 0, True
        function: Function = self
        result: Any
        while True:  # A tail call repeats the loop, and so needs no stack.
            if not isinstance(function, Closure):
                result = function.call(runtime, arguments)
                break
            body, count, captured, blank_frame, depth = function.prototype
            given = arguments[:count]
            frame = [runtime, arguments[count:], *given, *blank_frame[len(given) :], *function.cells]
            for position in captured:
                frame[position] = [frame[position]]
            runtime.descend(depth)
            result = body(frame)
            runtime.depth -= depth
            if type(result) is not tuple:
                break
            function, arguments = result
            if isinstance(function, Closure):
                runtime.caller_line = 0
        runtime.caller_line, runtime.has_position = caller_line, has_position
        return result or []
