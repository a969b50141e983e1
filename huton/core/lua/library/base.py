"""The basic functions, such as ``pairs`` and ``pcall`` (Reference Manual, §5.1)."""

from __future__ import annotations

import re
from typing import Final

from huton.core.lua.library.builtin import RESULTS_MAX, BadArgument, Builtin, Library, convert_argument
from huton.core.lua.operators import check_writable, raw_equals, raw_get, raw_set, to_number, to_string
from huton.core.lua.runtime import Runtime, metamethod
from huton.core.lua.values import LuaError, Table, Value, is_true, type_name

BASE: Final = Library(_VERSION=b"Lua 5.1")

_DIGITS: Final = re.compile(rb"\s*+([-+]?[0-9A-Za-z]{1,64})\s*")


@BASE.function("type", "v")
def _type(_runtime: Runtime, value: Value) -> list[Value]:
    return [type_name(value).encode()]


@BASE.function("tostring", "v")
def _tostring(runtime: Runtime, value: Value) -> list[Value]:
    handler = metamethod(value, b"__tostring")
    return [display(runtime, value) if handler is None else runtime.call_for_value(handler, value)]


def display(runtime: Runtime, value: Value) -> bytes:
    """Return ``tostring(value)``, ignoring ``__tostring``."""
    if value is None or type(value) is bool:
        return b"nil" if value is None else b"true" if value else b"false"
    text = to_string(runtime, value)
    return b"%b: 0x%08x" % (type_name(value).encode(), runtime.address(value)) if text is None else text


@BASE.function("tonumber", "vI")
def _tonumber(runtime: Runtime, value: Value, base: int | None) -> list[Value]:
    if base is None or base == 10:
        return [to_number(runtime, value)]
    text = convert_argument(runtime, "s", value, 1)
    if not 2 <= base <= 36:
        raise BadArgument(2, "base out of range")
    runtime.spend(10 + len(text) // 4)
    match = _DIGITS.fullmatch(text.partition(b"\0")[0])
    # Unlike C, Python would accept the prefixes 0b and 0o.
    if match is None or (base in (2, 8) and not match[1].lstrip(b"+-").isdigit()):
        return [None]
    try:
        number = int(match[1], base)
    except ValueError:
        return [None]
    return [float(number % (1 << 64) if abs(number) < 1 << 64 else 1 << 64)]  # As C's ``strtoul`` does.


# ---------------------------------------------------------------------- errors


@BASE.function("error", "VI")
def _error(runtime: Runtime, value: Value, level: int | None) -> list[Value]:
    text = to_string(runtime, value)
    if text is not None and (level is None or level > 0):
        line = runtime.caller_line if level == 2 else runtime.line if level in (None, 1) else 0
        runtime.allocate(len(text))
        value = runtime.position(line if runtime.has_position else 0) + text
    raise LuaError(value, runtime.line)


@BASE.function("assert", "v*v")
def _assert(runtime: Runtime, *values: Value) -> list[Value]:
    if is_true(values[0]):
        return list(values)
    message = b"assertion failed!" if len(values) < 2 or values[1] is None else values[1]
    return _error(runtime, convert_argument(runtime, "s", message, 2), 1)


@BASE.function("pcall", "v*v")
def protected_call(runtime: Runtime, function: Value, *arguments: Value) -> list[Value]:
    """Return true and the results of the call, or false and the error's value."""
    depth, caller_line = runtime.depth, runtime.caller_line
    try:
        results = runtime.call(function, list(arguments))
    except LuaError as error:
        runtime.spend(30 + max(0, runtime.depth - depth))
        runtime.depth, runtime.caller_line = depth, caller_line
        return [False, error.value]
    return [True, *results]


@BASE.function("xpcall", "vv")
def _xpcall(runtime: Runtime, function: Value, handler: Value) -> list[Value]:
    results = protected_call(runtime, function)
    if results[0]:
        return results
    handled = [*protected_call(runtime, handler, results[1]), None]
    return [False, handled[1] if handled[0] else b"error in error handling"]


# ---------------------------------------------------------------------- tables and lists of values


@BASE.function("next", "tV")
def _next(runtime: Runtime, table: Table, key: Value) -> list[Value]:
    if type(key) is bytes:
        raw_equals(runtime, key, None)  # Pay for finding a long key.
    first = table.slot_after(key)
    if first is None:
        raise LuaError(b"invalid key to 'next'", runtime.line)
    for number in range(first, table.slot_count):
        runtime.spend(3)
        key, value = table.slot(number)
        if value is not None:
            return [key, value]
    return [None]


@BASE.function("pairs", "t")
def _pairs(_runtime: Runtime, table: Table) -> list[Value]:
    return [BASE.table.get(b"next"), table, None]


def _next_index(_runtime: Runtime, table: Table, index: float) -> list[Value]:
    value = table.get(index + 1)
    return [] if value is None else [index + 1, value]


_NEXT_INDEX: Final = Builtin("ipairs", "tn", _next_index)


@BASE.function("ipairs", "t")
def _ipairs(_runtime: Runtime, table: Table) -> list[Value]:
    return [_NEXT_INDEX, table, 0.0]


@BASE.function("unpack", "t*v")
def _unpack(runtime: Runtime, table: Table, *bounds: Value) -> list[Value]:
    first, last = [*bounds, None, None][:2]
    first = 1 if first is None else convert_argument(runtime, "i", first, 2)
    last = len(table.array) if last is None else convert_argument(runtime, "i", last, 3)
    count = max(0, last - first + 1)
    if count + 1 + len(bounds) > RESULTS_MAX:
        raise runtime.error("too many results to unpack")
    if 1 <= first <= last <= len(table.array):
        runtime.spend(count // 4)
        return table.array[first - 1 : last]
    runtime.spend(2 * count)
    return [table.get(float(index)) for index in range(first, last + 1)]


@BASE.function("select", "V*v")
def _select(runtime: Runtime, selector: Value, *values: Value) -> list[Value]:
    if type(selector) is bytes and selector.startswith(b"#"):
        return [float(len(values))]
    index = convert_argument(runtime, "i", selector, 1)
    if index == 0 or index < -len(values):
        raise BadArgument(1, "index out of range")
    return list(values[index - 1 if index > 0 else index :])


@BASE.function("rawequal", "vv")
def _rawequal(runtime: Runtime, left: Value, right: Value) -> list[Value]:
    return [raw_equals(runtime, left, right)]


@BASE.function("rawget", "tv")
def _rawget(runtime: Runtime, table: Table, key: Value) -> list[Value]:
    return [raw_get(runtime, table, key)]


@BASE.function("rawset", "tvv")
def _rawset(runtime: Runtime, table: Table, key: Value, value: Value) -> list[Value]:
    raw_set(runtime, table, key, value)
    return [table]


@BASE.function("getmetatable", "v")
def _getmetatable(_runtime: Runtime, value: Value) -> list[Value]:
    disguise = metamethod(value, b"__metatable")
    return [value.metatable if disguise is None and type(value) is Table else disguise]


@BASE.function("setmetatable", "t*v")
def _setmetatable(runtime: Runtime, table: Table, *rest: Value) -> list[Value]:
    if not rest or not (rest[0] is None or type(rest[0]) is Table):
        raise BadArgument(2, "nil or table expected")
    if metamethod(table, b"__metatable") is not None:
        raise runtime.error("cannot change a protected metatable")
    check_writable(runtime, table)
    table.metatable = rest[0]
    return [table]
