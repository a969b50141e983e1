"""The ``table`` library (Reference Manual, §5.5)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from huton.core.lua.library.builtin import Library, convert_argument
from huton.core.lua.library.strings import join
from huton.core.lua.operators import check_writable, is_less, to_string
from huton.core.lua.runtime import Function, Runtime
from huton.core.lua.values import Table, Value, is_true, type_name

TABLE: Final = Library()

_MOVES_PER_FUEL: Final = 128


@TABLE.function("getn", "t")
def _getn(_runtime: Runtime, table: Table) -> list[Value]:
    return [float(len(table.array))]


@TABLE.function("maxn", "t")
def _maxn(runtime: Runtime, table: Table) -> list[Value]:
    runtime.spend(3 * table.slot_count)
    return [max([0.0] + [key for key, _ in table.items() if type(key) is float])]


@TABLE.function("insert", "t*v")
def _insert(runtime: Runtime, table: Table, *rest: Value) -> list[Value]:
    if len(rest) not in (1, 2):
        raise runtime.error("wrong number of arguments to 'insert'")
    check_writable(runtime, table)
    array = table.array
    position = len(array) + 1 if len(rest) == 1 else convert_argument(runtime, "i", rest[0], 2)
    if 1 <= position <= len(array):
        runtime.spend((len(array) - position) // _MOVES_PER_FUEL)
        array.insert(position - 1, rest[-1])
        table.append(array.pop())
        return []
    for index in range(len(array) + 1, position, -1):  # Lua also moves the keys below 1.
        runtime.spend(8)
        table.set(float(index), table.get(index - 1.0))
    table.set(float(position), rest[-1])
    return []


@TABLE.function("remove", "tI")
def _remove(runtime: Runtime, table: Table, position: int | None) -> list[Value]:
    array = table.array
    position = len(array) if position is None else position
    if not 1 <= position <= len(array):
        return []
    runtime.spend((len(array) - position) // _MOVES_PER_FUEL)
    value = array.pop(position - 1)
    while array and array[-1] is None:
        array.pop()
    return [value]


@TABLE.function("concat", "tSII")
def _concat(
    runtime: Runtime, table: Table, separator: bytes | None, first: int | None, last: int | None
) -> list[Value]:
    pieces = []
    for index in range(1 if first is None else first, 1 + (len(table.array) if last is None else last)):
        runtime.spend(4)
        value = table.get(float(index))
        text = to_string(runtime, value)
        if text is None:
            raise runtime.error(f"invalid value ({type_name(value)}) at index {index} in table for 'concat'")
        pieces.append(text)
    return [join(runtime, pieces, separator or b"")]


@TABLE.function("sort", "tF")
def _sort(runtime: Runtime, table: Table, order: Function | None) -> list[Value]:
    def is_before(left: Value, right: Value) -> bool:
        runtime.spend(5)
        return is_less(runtime, left, right) if order is None else is_true(runtime.call_for_value(order, left, right))

    # Sort a copy, because *order* can change the table. Its indexes start at 1, with a nil on either side.
    items = [None, *table.array, None]
    runtime.spend(3 * len(items))
    ranges = [(1, len(table.array))]
    while ranges:
        low, high = ranges.pop()
        if low < high and (middle := _partition(runtime, items, low, high, is_before)):
            ranges += ((middle + 1, high), (low, middle - 1))
    for index in range(1, len(items) - 1):
        table.set(float(index), items[index])
    return []


def _partition(
    runtime: Runtime, items: list[Value], low: int, high: int, is_before: Callable[[Value, Value], bool]
) -> int:
    """Do one step of quicksort. Return the pivot's final index, or 0 if the range is now sorted.

    The pivot is the median of three, as in Lua, so that equal elements end in the same order. Python's own sort
    would make different comparisons in different Python versions.
    """

    def swap(first: int, second: int) -> None:
        items[first], items[second] = items[second], items[first]

    runtime.spend(8)
    if is_before(items[high], items[low]):
        swap(low, high)
    if high - low == 1:
        return 0
    middle = (low + high) // 2
    if is_before(items[middle], items[low]):
        swap(middle, low)
    elif is_before(items[high], items[middle]):
        swap(middle, high)
    if high - low == 2:
        return 0
    pivot = items[middle]
    swap(middle, high - 1)
    up, down = low, high - 1
    while True:
        up, down = up + 1, down - 1
        while is_before(items[up], pivot) and up <= high:
            up += 1
        while up <= high and is_before(pivot, items[down]) and down >= low:
            down -= 1
        if up > high or down < low:
            raise runtime.error("invalid order function for sorting")
        if down < up:
            swap(high - 1, up)
            return up
        swap(up, down)
