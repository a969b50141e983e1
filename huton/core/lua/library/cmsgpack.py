"""The ``cmsgpack`` library of Redis 7.2: MessagePack without the binary and extension types.

msgspec is not used, because every value must be paid for before it is built, and because its errors differ.
"""

from __future__ import annotations

from math import isinf, isnan
from struct import Struct
from typing import Final

from huton.core.lua.library.builtin import RESULTS_MAX, BadArgument, Library
from huton.core.lua.library.strings import join
from huton.core.lua.runtime import TABLE_FUEL, Runtime
from huton.core.lua.values import LuaError, Table, Value

CMSGPACK: Final = Library(_NAME=b"cmsgpack", _VERSION=b"lua-cmsgpack 0.4.0")

NESTING_MAX: Final = 16
"""A table inside this many others is packed as nil, which also ends a cycle."""

VALUE_FUEL: Final = 12
"""The fuel to pack or unpack one value, apart from its contents."""

_NAN: Final = b"\xcb\xff\xf8\0\0\0\0\0\0"
"""The bits of a computed NaN depend on the processor, so every NaN is packed as 0/0 is on x86-64."""

_SINGLE: Final = Struct(">f")
_DOUBLE: Final = Struct(">d")
_SINGLE_MAX: Final = float.fromhex("0x1.fffffep127")

# For each tag, the size in bytes of the integer or length that follows it.
_UNSIGNED: Final = {0xCC: 1, 0xCD: 2, 0xCE: 4, 0xCF: 8}
_SIGNED: Final = {0xD0: 1, 0xD1: 2, 0xD2: 4, 0xD3: 8}
_STRINGS: Final = {0xD9: 1, 0xDA: 2, 0xDB: 4}
_ARRAYS: Final = {0xDC: 2, 0xDD: 4}
_MAPS: Final = {0xDE: 2, 0xDF: 4}

# The tags that hold a small integer or length themselves.
_SHORT_UNSIGNED: Final = range(0x80)
_SHORT_MAPS: Final = range(0x80, 0x90)
_SHORT_ARRAYS: Final = range(0x90, 0xA0)
_SHORT_STRINGS: Final = range(0xA0, 0xC0)

_FLOATS: Final = {0xCA: _SINGLE, 0xCB: _DOUBLE}
_CONSTANTS: Final = {0xC0: None, 0xC2: False, 0xC3: True} | {number % 256: float(number) for number in range(-32, 128)}


@CMSGPACK.function("pack", "*v")
def _pack(runtime: Runtime, *values: Value) -> list[Value]:
    if not values:
        raise BadArgument(0, "MessagePack pack needs input.")
    pieces: list[bytes] = []
    for value in values:
        _pack_into(runtime, pieces, value, 0)
    return [join(runtime, pieces)]


def _pack_into(runtime: Runtime, pieces: list[bytes], value: Value, nesting: int) -> None:
    runtime.spend(VALUE_FUEL)
    if type(value) is bytes:
        pieces += (_pack_unsigned(len(value), _SHORT_STRINGS, _STRINGS), value)
    elif type(value) is float:
        pieces.append(_pack_number(value))
    elif type(value) is bool:
        pieces.append(b"\xc3" if value else b"\xc2")
    elif type(value) is Table and nesting < NESTING_MAX:
        runtime.spend(TABLE_FUEL + 4 * value.slot_count)
        items = list(value.items())
        is_array = len(items) == len(value.array) and None not in value.array
        pieces.append(_pack_unsigned(len(items), *((_SHORT_ARRAYS, _ARRAYS) if is_array else (_SHORT_MAPS, _MAPS))))
        for key, item in items:
            if not is_array:
                _pack_into(runtime, pieces, key, nesting + 1)
            _pack_into(runtime, pieces, item, nesting + 1)
    else:
        pieces.append(b"\xc0")


def _pack_unsigned(number: int, short_tags: range, tags: dict[int, int]) -> bytes:
    """Return the shortest encoding of an integer or a length."""
    if number < len(short_tags):
        return b"%c" % short_tags[number]
    return next(b"%c%b" % (tag, number.to_bytes(size)) for tag, size in tags.items() if number < 1 << 8 * size)


def _pack_number(number: float) -> bytes:
    if number.is_integer() and -(1 << 63) <= number < 1 << 63:
        integer = int(number)
        if integer >= 0:
            return _pack_unsigned(integer, _SHORT_UNSIGNED, _UNSIGNED)
        if integer >= -32:
            return integer.to_bytes(signed=True)
        tag = next(tag for tag, size in _SIGNED.items() if (~integer).bit_length() < 8 * size)
        return b"%c%b" % (tag, integer.to_bytes(_SIGNED[tag], signed=True))
    if isinf(number) or (abs(number) <= _SINGLE_MAX and _SINGLE.unpack(_SINGLE.pack(number))[0] == number):
        return b"\xca" + _SINGLE.pack(number)
    return _NAN if isnan(number) else b"\xcb" + _DOUBLE.pack(number)


@CMSGPACK.function("unpack_one", "sI")
def _unpack_one(runtime: Runtime, data: bytes, offset: int | None) -> list[Value]:
    return _unpack(runtime, data, 1, offset)


@CMSGPACK.function("unpack", "s")
@CMSGPACK.function("unpack_limit", "siI")
def _unpack(runtime: Runtime, data: bytes, limit: int = 0, offset: int | None = None) -> list[Value]:
    """Return all values if *limit* and *offset* are 0. Otherwise the first result is the next offset, or -1."""
    offset = offset or 0
    if offset < 0 or limit < 0:
        # Redis shows the length instead of the limit.
        raise runtime.error(f"Invalid request to unpack with offset of {offset} and limit of {len(data)}.")
    if offset > len(data):
        raise runtime.error(f"Start offset {offset} greater than input length {len(data)}.")
    unpacker, wants_all = _Unpacker(runtime, data, offset), not limit and not offset
    values: list[Value] = []
    while unpacker.offset < len(data) and (wants_all or len(values) < limit):
        if len(values) + 1 >= RESULTS_MAX:
            advice = "too many return values at once; use unpack_one or unpack_limit instead."
            raise runtime.error(f"stack overflow ({advice})")
        values.append(unpacker.value())
    return values if wants_all else [float(unpacker.offset if unpacker.offset < len(data) else -1), *values]


class _Unpacker:
    """Reads values from *data*, starting at *offset*. It allocates nothing for a length that the data only claims."""

    def __init__(self, runtime: Runtime, data: bytes, offset: int) -> None:
        self.offset = offset
        self._runtime = runtime
        self._data = data

    def value(self) -> Value:
        self._runtime.spend(VALUE_FUEL)
        tag = self._take(1)[0]
        if tag in _CONSTANTS:
            return _CONSTANTS[tag]
        if (length := self._length(tag, _SHORT_STRINGS, _STRINGS)) is not None:
            self._runtime.allocate(min(length, len(self._data) - self.offset))
            return self._take(length)
        if size := _UNSIGNED.get(tag) or _SIGNED.get(tag):
            # As in Redis, an unsigned integer from 2^63 wraps around.
            return float(int.from_bytes(self._take(size), signed=tag in _SIGNED or size == 8))
        if tag in _FLOATS:
            return _FLOATS[tag].unpack(self._take(_FLOATS[tag].size))[0]
        if (length := self._length(tag, _SHORT_ARRAYS, _ARRAYS)) is not None:
            return self._table(length, has_keys=False)
        if (length := self._length(tag, _SHORT_MAPS, _MAPS)) is not None:
            return self._table(length, has_keys=True)
        raise self._runtime.error("Bad data format in input.")

    def _table(self, length: int, *, has_keys: bool) -> Table:
        runtime, table = self._runtime, Table()
        runtime.spend(TABLE_FUEL)
        runtime.descend(2)
        for index in range(length):
            key, item = self.value() if has_keys else index + 1.0, self.value()
            if key is None or (type(key) is float and isnan(key)):
                raise LuaError(b"table index is nil" if key is None else b"table index is NaN", runtime.line)
            table.set(key, item)
        runtime.depth -= 2
        return table

    def _length(self, tag: int, short_tags: range, tags: dict[int, int]) -> int | None:
        """Read the length that *tag* announces, or return None if the tag belongs to another type."""
        if tag in short_tags:
            return tag - short_tags.start
        return int.from_bytes(self._take(tags[tag])) if tag in tags else None

    def _take(self, size: int) -> bytes:
        self.offset += size
        if self.offset > len(self._data):
            raise self._runtime.error("Missing bytes in input.")
        return self._data[self.offset - size : self.offset]
