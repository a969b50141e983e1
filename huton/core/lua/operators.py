"""Lua's operators in full, with coercions and metamethods (Reference Manual, §2.8).

The compiled code handles the common cases itself. Before it calls one of these functions, it sets ``Runtime.line``.
A *name* describes an operand for error messages, such as ``local 'x'``.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Sequence
from typing import Final

from huton.core.lua.numbers import divide, format_number, modulo, parse_number, power, power_fuel
from huton.core.lua.runtime import Function, Runtime, metamethod
from huton.core.lua.values import LuaError, Table, Value, is_true, type_name

ARITHMETIC: Final[dict[str, tuple[Callable[[float, float], float], bytes]]] = {
    "+": (operator.add, b"__add"),
    "-": (operator.sub, b"__sub"),
    "*": (operator.mul, b"__mul"),
    "/": (divide, b"__div"),
    "%": (modulo, b"__mod"),
    "^": (power, b"__pow"),
}
"""The function and the metamethod of each arithmetic operator."""

_COMPARED_BYTES_PER_FUEL: Final = 512
_CHAIN_MAX: Final = 100
"""The most tables that one access follows through ``__index`` or ``__newindex``."""


def to_number(runtime: Runtime, value: Value) -> float | None:
    """Return *value* if it is a number, the number that it denotes if it is a string, and otherwise None."""
    if type(value) is bytes:
        runtime.spend(6 + len(value) // 4)
        return parse_number(value)
    return value if type(value) is float else None


def to_string(runtime: Runtime, value: Value) -> bytes | None:
    """Return *value* if it is a string, its text if it is a number, and otherwise None."""
    if type(value) is float:
        runtime.spend(5)
        return format_number(value)
    return value if type(value) is bytes else None


def arithmetic(runtime: Runtime, symbol: str, left: Value, right: Value, names: Sequence[str]) -> Value:
    """Apply the arithmetic operator *symbol*."""
    function, event = ARITHMETIC[symbol]
    first, second = to_number(runtime, left), to_number(runtime, right)
    if first is not None and second is not None:
        runtime.spend(power_fuel(first, second) if symbol == "^" else 3)
        return function(first, second)
    handler = metamethod(left, event) or metamethod(right, event)
    if handler is None:
        culprit, name = (left, names[0]) if first is None else (right, names[1])
        raise runtime.type_error("perform arithmetic on", culprit, name)
    return runtime.call_for_value(handler, left, right)


def negate(runtime: Runtime, value: Value, name: str) -> Value:
    """Return ``-value``."""
    number = to_number(runtime, value)
    if number is not None:
        return -number
    handler = metamethod(value, b"__unm")
    if handler is None:
        raise runtime.type_error("perform arithmetic on", value, name)
    return runtime.call_for_value(handler, value, value)


def concatenate(runtime: Runtime, values: list[Value], names: Sequence[str]) -> Value:
    """Join two or more *values* from right to left, as ``..`` does. The list is consumed."""
    while len(values) > 1:
        right, texts = values[-1], []
        while values and (text := to_string(runtime, values[-1])) is not None:
            texts.append(text)
            values.pop()
        if len(texts) > 1:
            runtime.allocate(sum(map(len, texts)))
            values.append(b"".join(reversed(texts)))
            continue
        if not texts:
            values.pop()
        left = values.pop()
        handler = metamethod(left, b"__concat") or metamethod(right, b"__concat")
        if handler is None:
            is_right = type(left) in (bytes, float)
            raise runtime.type_error("concatenate", right if is_right else left, names[len(values) + is_right])
        values.append(runtime.call_for_value(handler, left, right))
    return values[0]


def raw_equals(runtime: Runtime, left: Value, right: Value) -> bool:
    """Return whether two values are equal, ignoring ``__eq``."""
    if type(left) is bytes:
        _pay_for_comparison(runtime, left)
    return type(left) is type(right) and bool(left == right)


def equals(runtime: Runtime, left: Value, right: Value) -> bool:
    """Return ``left == right``."""
    if type(left) is not Table or left is right:
        return raw_equals(runtime, left, right)
    return _compare_with_handler(runtime, b"__eq", left, right) or False


def is_less(runtime: Runtime, left: Value, right: Value, *, or_equal: bool = False) -> bool:
    """Return ``left < right`` or ``left <= right``. Strings are compared by their bytes, not by a locale."""
    if type(left) is type(right) and type(left) in (float, bytes):
        if type(left) is bytes:
            _pay_for_comparison(runtime, left)
        return bool(left <= right if or_equal else left < right)
    result = _compare_with_handler(runtime, b"__le" if or_equal else b"__lt", left, right)
    if result is not None:
        return result
    if or_equal and (result := _compare_with_handler(runtime, b"__lt", right, left)) is not None:
        return not result
    first, second = type_name(left), type_name(right)
    kinds = f"two {first} values" if first == second else f"{first} with {second}"
    raise runtime.error(f"attempt to compare {kinds}")


def _compare_with_handler(runtime: Runtime, event: bytes, left: Value, right: Value) -> bool | None:
    """Return the result of the metamethod *event*, or None unless both operands have the same one."""
    handler = metamethod(left, event)
    if handler is None or not raw_equals(runtime, handler, metamethod(right, event)):
        return None
    return is_true(runtime.call_for_value(handler, left, right))


def _pay_for_comparison(runtime: Runtime, text: bytes) -> None:
    if len(text) >= _COMPARED_BYTES_PER_FUEL:
        runtime.spend(len(text) // _COMPARED_BYTES_PER_FUEL)


def raw_get(runtime: Runtime, table: Table, key: Value) -> Value:
    """Return ``table[key]``, ignoring the metatable."""
    if type(key) is bytes:
        _pay_for_comparison(runtime, key)
    return table.get(key)


def get_index(runtime: Runtime, value: Value, key: Value, name: str = "") -> Value:
    """Return ``value[key]``."""
    for _ in range(_CHAIN_MAX):
        if type(value) is bytes:
            value = runtime.globals[b"string"]
        if type(value) is not Table:
            raise runtime.type_error("index", value, name)
        found = raw_get(runtime, value, key)
        if found is not None or (handler := metamethod(value, b"__index")) is None:
            return found
        if isinstance(handler, Function):
            return runtime.call_for_value(handler, value, key)
        runtime.spend(5)
        value, name = handler, ""
    raise runtime.error("loop in gettable")


def check_writable(runtime: Runtime, table: Table) -> None:
    """Raise an error if *table* is a library."""
    if table.is_read_only:
        raise LuaError(b"Attempt to modify a readonly table", runtime.line)


def raw_set(runtime: Runtime, table: Table, key: Value, value: Value) -> None:
    """Set ``table[key]``, ignoring the metatable."""
    check_writable(runtime, table)
    if type(key) is bytes:
        _pay_for_comparison(runtime, key)
    elif key is None or key != key:  # noqa: PLR0124  # only NaN differs from itself
        raise runtime.error(f"table index is {'nil' if key is None else 'NaN'}")
    table.set(key, value)


def set_index(runtime: Runtime, target: Value, key: Value, value: Value, name: str = "") -> None:
    """Set ``target[key]``."""
    for _ in range(_CHAIN_MAX):
        if type(target) is not Table:
            raise runtime.type_error("index", target, name)
        if target.is_read_only:
            raise runtime.error("Attempt to modify a readonly table")
        handler = metamethod(target, b"__newindex")
        if handler is None or raw_get(runtime, target, key) is not None:
            raw_set(runtime, target, key, value)
            return
        if isinstance(handler, Function):
            runtime.call(handler, [target, key, value])
            return
        runtime.spend(5)
        target, name = handler, ""
    raise runtime.error("loop in settable")
