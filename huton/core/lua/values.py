"""Lua's values and errors.

    Lua         Python
    nil         None
    boolean     bool
    number      float, never int
    string      bytes
    table       Table
    function    huton.core.lua.runtime.Function
    userdata    Userdata

In Python ``True == 1.0``, so code that compares values must compare their types too.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

Value = Any
"""Any Lua value. The interpreter checks types at run time, as Lua does."""

CHUNK_NAME: Final = "user_script"
"""The name of the source in error messages. Redis uses the same name."""


class LuaError(Exception):
    """An error that ``pcall`` can catch.

    Attributes:
        value: the error's value, which is usually a message.
        line: the line that was running.
    """

    def __init__(self, value: Value, line: int) -> None:
        self.value = value
        self.line = line


class LuaSyntaxError(Exception):
    """The source is not valid Lua, or is too large or too deeply nested."""

    def __init__(self, message: str, line: int, near: bytes | None = None) -> None:
        super().__init__(f"{CHUNK_NAME}:{line}: {message}" + ("" if near is None else f" near '{show(near)}'"))


class SourceTooLarge(LuaSyntaxError):
    """The source exceeds a limit that is lower than in the reference implementation of Lua."""


class LimitExceeded(Exception):
    """The run has exceeded a limit on its fuel, memory or depth, or needs a missing feature. Lua cannot catch this."""


class Userdata:
    """An opaque value, such as ``cjson.null``."""

    __slots__ = ()


_BOOLEAN_KEYS: Final = (Userdata(), Userdata())
"""Stand-ins for ``False`` and ``True`` in a dictionary, which would confuse them with 0 and 1."""


class Table:
    """A Lua table. Traversal visits the keys 1, 2, 3 and so on, and then the other keys in the order of insertion.

    Attributes:
        array: the values of the keys from 1 to ``len(array)``. The last one is never nil, and the next key is absent.
        metatable: the table's metatable, if it has one.
        is_read_only: whether Lua code may not change the table. All runs share the libraries' tables.
    """

    __slots__ = ("_entries", "_positions", "array", "is_read_only", "metatable")

    def __init__(self, array: list[Value] | None = None) -> None:
        """Create a table that takes ownership of *array*, which must not end with nil."""
        self.array: list[Value] = [] if array is None else array
        self.metatable: Table | None = None
        self.is_read_only = False
        # The other keys and their values, alternating. A removed key stays with the value nil, so that a traversal can
        # continue from it.
        self._entries: list[Value] = []
        self._positions: dict[Value, int] = {}  # The index of each key's value in ``_entries``.

    @classmethod
    def of(cls, fields: Mapping[bytes, Value]) -> Table:
        """Return a table with these *fields*."""
        table = cls()
        for key, value in fields.items():
            table.set(key, value)
        return table

    def get(self, key: Value) -> Value:
        """Return the value of *key*, ignoring the metatable."""
        if type(key) is float:
            if 1 <= key <= len(self.array) and key.is_integer():
                return self.array[int(key) - 1]
        elif type(key) is bool:
            key = _BOOLEAN_KEYS[key]
        position = self._positions.get(key)
        return None if position is None else self._entries[position]

    def set(self, key: Value, value: Value) -> None:
        """Set *key*, which must not be nil or NaN, ignoring the metatable. The value nil removes the key."""
        array = self.array
        if type(key) is float and 1 <= key <= len(array) + 1 and key.is_integer():
            if key <= len(array):
                array[int(key) - 1] = value
                while array and array[-1] is None:
                    array.pop()
            elif value is not None:
                self.append(value)
            return
        name = _BOOLEAN_KEYS[key] if type(key) is bool else key
        position = self._positions.get(name)
        if position is not None:
            self._entries[position] = value
        elif value is not None:
            self._positions[name] = len(self._entries) + 1
            self._entries += (key, value)

    def append(self, value: Value) -> None:
        """Add *value*, which must not be nil, after the array. Later keys that continue the array move into it."""
        array, positions, entries = self.array, self._positions, self._entries
        array.append(value)
        if positions:
            positions.pop(float(len(array)), None)
            while (position := positions.get(len(array) + 1.0)) is not None and entries[position] is not None:
                array.append(entries[position])
                entries[position] = None
                del positions[float(len(array))]

    @property
    def slot_count(self) -> int:
        """The number of slots that a traversal visits, including those of removed keys."""
        return len(self.array) + len(self._entries) // 2

    def slot(self, number: int) -> tuple[Value, Value]:
        """Return the key and the value in a slot. The value is nil if the slot is empty."""
        if number < len(self.array):
            return number + 1.0, self.array[number]
        position = 2 * (number - len(self.array))
        return self._entries[position], self._entries[position + 1]

    def slot_after(self, key: Value) -> int | None:
        """Return the number of the slot that follows *key*, or None if the table has never had that key."""
        if key is None:
            return 0
        position = self._positions.get(_BOOLEAN_KEYS[key] if type(key) is bool else key)
        if position is not None:
            return len(self.array) + (position + 1) // 2
        if type(key) is float and key >= 1 and key.is_integer():
            return min(int(key), len(self.array))  # The array shrinks if the traversal removes its last keys.
        return None

    def items(self) -> Iterator[tuple[Value, Value]]:
        """Yield the keys and their values. The table must not change meanwhile."""
        for number in range(self.slot_count):
            item = self.slot(number)
            if item[1] is not None:
                yield item


_TYPE_NAMES: Final = {
    type(None): "nil",
    bool: "boolean",
    float: "number",
    bytes: "string",
    Table: "table",
    Userdata: "userdata",
}


def type_name(value: Value) -> str:
    """Return the name of the Lua type of *value*."""
    return _TYPE_NAMES.get(type(value), "function")


def is_true(value: Value) -> bool:
    """Return whether *value* counts as true. Only nil and false do not."""
    return value is not None and value is not False


def show(text: bytes) -> str:
    """Return the start of *text* for an error message."""
    return text[:80].decode("utf-8", "backslashreplace")
