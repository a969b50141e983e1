"""The state of one run, and its limits on fuel, memory and depth.

*Fuel* measures work. One unit is roughly one evaluated node of the syntax tree. Everything that allocates memory costs
at least one unit for each ``BYTES_PER_FUEL`` bytes, so the fuel also limits the memory.

*Depth* is an upper bound on the number of Python frames, computed from the syntax of the functions that are running.
The runtime makes sure that Python allows that many frames, so the depth of the host's own stack never matters.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from types import FrameType
from typing import Any, Final

from huton.core.lua.values import CHUNK_NAME, LimitExceeded, LuaError, Table, Value, type_name

BYTES_PER_FUEL: Final = 64
TABLE_FUEL: Final = 10
"""The fuel for a new table or function."""

PAUSE_FUEL: Final = 5_000
"""The fuel between two calls of ``Runtime.pause``."""

STRING_BYTES_MAX: Final = 16 << 20

DEPTH_MAX: Final = 3000
"""The limit on the depth. A small recursive function can call itself about 300 times."""

_DEPTH_STEP: Final = 500
"""The runtime reserves stack in steps, so that only a deep recursion needs more than Python's default limit."""

_SPARE_FRAMES: Final = 150
"""Frames beyond the counted depth, for the host's functions."""


def reserve_stack(frames: int) -> None:
    """Raise Python's recursion limit if that is necessary for *frames* more frames.

    The limit is never lowered again, because a run on another thread may rely on it.
    """
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        frames, frame = frames + 1, frame.f_back
    if sys.getrecursionlimit() < frames + _SPARE_FRAMES:
        sys.setrecursionlimit(frames + _SPARE_FRAMES)


class Function:
    """A function that Lua code can call."""

    __slots__ = ()

    def call(self, runtime: Runtime, arguments: list[Value]) -> list[Value]:
        """Return the results as a new list. The function may change the list of *arguments*."""
        raise NotImplementedError


def metamethod(value: Value, name: bytes) -> Value:
    """Return the field *name* of the metatable of *value*, or None."""
    return value.metatable.get(name) if type(value) is Table and value.metatable is not None else None


class Runtime:
    """One run of a chunk.

    Attributes:
        globals: the global variables, which Lua code cannot change.
        fuel: the remaining fuel.
        check_below: whoever lowers *fuel* below this must call ``check_fuel``.
        pause: called regularly, so that the host can do other work during a long run.
        string_bytes_max: the maximum length of a string.
        allocated_bytes_max: the limit on the total size of all strings, including those that are no longer in use.
        host: an object for the functions that the host adds to *globals*.
        random_state: the state of ``math.random``, which starts as *seed*.
        json_settings: the settings of ``cjson`` that this run has changed.
        depth: the current depth.
        line: the line of the latest operation that can fail.
        caller_line: the line that called the running Lua function, or 0 if no Lua code did.
        has_position: whether errors start with ``line``. False while a library function calls another one.
        missing_names: the variables and functions that Lua code may expect, but that are not implemented.
    """

    def __init__(self, globals: Mapping[bytes, Value], fuel: int, *, seed: int = 0, host: Any = None) -> None:
        self.globals = globals
        self.set_fuel(fuel)
        self.pause: Callable[[], None] = lambda: None
        self.string_bytes_max = STRING_BYTES_MAX
        self.allocated_bytes_max = sys.maxsize
        self.host = host
        self.random_state = seed
        self.json_settings: dict[str, list[Any]] = {}
        self.depth = 0
        self.line = 0
        self.caller_line = 0
        self.has_position = True
        self.missing_names: frozenset[bytes] = frozenset()
        self._allocated_bytes = 0
        self._reserved_depth = 0
        self._addresses: dict[Value, int] = {}

    def run(self, function: Function) -> list[Value]:
        """Call the main *function* of a chunk, and return its results.

        Raises:
            LuaError: the chunk raised an error and did not catch it.
            LimitExceeded: the chunk exceeded a limit.
        """
        return function.call(self, [])

    def spend(self, fuel: int) -> None:
        """Use up *fuel*, or raise ``LimitExceeded``."""
        self.fuel -= fuel
        if self.fuel < self.check_below:
            self.check_fuel()

    def set_fuel(self, fuel: int) -> None:
        """Replace the remaining fuel."""
        self.fuel = fuel
        self.check_below = max(0, fuel - PAUSE_FUEL)

    def check_fuel(self) -> None:
        """Raise ``LimitExceeded`` if the fuel is negative, and otherwise call ``pause``."""
        if self.fuel < 0:
            raise LimitExceeded("the script used too much time or memory")
        self.set_fuel(self.fuel)
        self.pause()

    def allocate(self, size: int) -> None:
        """Pay for a string of *size* bytes before creating it, or raise ``LimitExceeded``."""
        if size > self.string_bytes_max:
            raise LimitExceeded(f"the script built a string of more than {self.string_bytes_max} bytes")
        self._allocated_bytes += size
        if self._allocated_bytes > self.allocated_bytes_max:
            raise LimitExceeded(f"the script used more than {self.allocated_bytes_max} bytes of strings")
        self.spend(1 + size // BYTES_PER_FUEL)

    def descend(self, frames: int) -> None:
        """Add *frames* to the depth, or raise ``LimitExceeded``.

        The caller subtracts them again when it returns. After an error, ``pcall`` restores the depth.
        """
        self.depth += frames
        if self.depth > self._reserved_depth:
            if self.depth > DEPTH_MAX:
                raise LimitExceeded("the script nested calls or tables too deeply (stack overflow)")
            self._reserved_depth = min(self.depth + _DEPTH_STEP, DEPTH_MAX)
            reserve_stack(self._reserved_depth)

    def check_implemented(self, name: bytes) -> None:
        """Raise ``LimitExceeded`` if *name*, whose value is nil, is one of the ``missing_names``."""
        if name in self.missing_names:
            raise LimitExceeded(f"the script uses '{name.decode()}', which is not implemented")

    def error(self, message: str) -> LuaError:
        """Return an error with *message*, preceded by the current position."""
        self.spend(30)
        return LuaError(self.position(self.line if self.has_position else 0) + message.encode(), self.line)

    def type_error(self, action: str, value: Value, name: str = "") -> LuaError:
        """Return the error for an *action* that *value* does not support. *name* is, for example, ``local 'x'``."""
        kind = f"a {type_name(value)} value"
        return self.error(f"attempt to {action} {name} ({kind})" if name else f"attempt to {action} {kind}")

    def position(self, line: int) -> bytes:
        """Return the prefix of an error message for *line*. It is empty for the line 0."""
        return f"{CHUNK_NAME}:{line}: ".encode() if line else b""

    def callable(self, value: Value, arguments: list[Value], name: str = "") -> Function:
        """Return the function that a call of *value* runs. For ``__call``, insert *value* before the *arguments*."""
        if isinstance(value, Function):
            return value
        handler = metamethod(value, b"__call")
        if not isinstance(handler, Function):
            if value is None:
                self.check_implemented(name.partition(" ")[2].strip("'").encode())
            raise self.type_error("call", value, name)
        arguments.insert(0, value)
        return handler

    def call(self, value: Value, arguments: list[Value]) -> list[Value]:
        """Call *value* from a library function or for a metamethod, and return its results."""
        line, has_position = self.line, self.has_position
        self.has_position = False
        try:
            return self.callable(value, arguments).call(self, arguments)
        finally:
            self.line, self.has_position = line, has_position

    def call_for_value(self, value: Value, *arguments: Value) -> Value:
        """Like ``call``, but return only the first result."""
        results = self.call(value, list(arguments))
        return results[0] if results else None

    def address(self, value: Value) -> int:
        """Return the number that ``tostring`` shows for a table or a function: the order of first use."""
        return self._addresses.setdefault(value, len(self._addresses) + 1)
