"""The ``struct`` library of Redis 7.2. On every platform, it behaves as Redis does on x86-64.

Python's ``struct`` has other formats, and refuses the numbers that this library wraps around.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from math import copysign, inf, isnan
from struct import pack, unpack
from typing import Final, Literal, NamedTuple, cast

from huton.core.lua.library.builtin import RESULTS_MAX, BadArgument, Library, convert_argument
from huton.core.lua.library.strings import join
from huton.core.lua.numbers import truncate
from huton.core.lua.operators import to_number
from huton.core.lua.runtime import Runtime
from huton.core.lua.values import Value, show

STRUCT: Final = Library()

CHARACTER_FUEL: Final = 20
"""The fuel for each character of a format."""

INTEGER_BYTES_MAX: Final = 32

_OPTION: Final = re.compile(rb"([ciI!])(\d*)|(.)", re.DOTALL)
_SIZES: Final = dict(zip(b"bBxchHiIflLTd", (1, 1, 1, 1, 2, 2, 4, 4, 4, 8, 8, 8, 8), strict=True))
_INTEGERS: Final = b"bBhHiIlLT"
_FLOATS: Final = b"fd"
_TOO_SHORT: Final = "data string too short"

_NANS: Final = {4: b"\xff\xc0\0\0", 8: b"\xff\xf8\0\0\0\0\0\0"}
"""The bits of a computed NaN depend on the processor, so every NaN is packed as 0/0 is on x86-64."""


class _Option(NamedTuple):
    """One option of a format, with the byte order and the maximum alignment that precede it."""

    code: bytes
    size: int
    order: Literal["little", "big"]
    alignment: int

    def padding(self, offset: int) -> int:
        """Return how many bytes precede the value if the previous one ends at *offset*."""
        step = min(self.size, self.alignment)
        return (step - (offset & (step - 1))) & (step - 1) if step and self.code != b"c" else 0


def _options(runtime: Runtime, text: bytes) -> Iterator[_Option]:
    """Yield the options of the format *text*. An option that is not a value has the size 0."""
    runtime.spend(CHARACTER_FUEL * len(text))
    order: Literal["little", "big"] = "little"
    alignment = 1
    for match in _OPTION.finditer(text.partition(b"\0")[0]):
        runtime.pause()
        code = match[1] or match[3]
        size = _parse_size(runtime, match[2]) if match[2] else _SIZES.get(code[0], 0)
        if code in b"iI" and size > INTEGER_BYTES_MAX:
            raise runtime.error(f"integral size {size} is larger than limit of {INTEGER_BYTES_MAX}")
        if code in b"<>":
            order = "little" if code == b"<" else "big"
        elif code == b"!":
            alignment, size = size if match[2] else 8, 0
        yield _Option(code, size, order, alignment)


def _parse_size(runtime: Runtime, digits: bytes) -> int:
    size = int(digits.lstrip(b"0")[:11] or b"0")
    if size >= 1 << 31:
        raise runtime.error("integral size overflow")
    return size


def _check_option(runtime: Runtime, option: _Option) -> None:
    if option.alignment.bit_count() != 1:
        raise runtime.error(f"alignment {option.alignment} is not a power of 2")
    if option.code[0] not in _SIZES and option.code not in b"s <>!":
        raise BadArgument(1, f"invalid format option '{show(option.code)}'")


@STRUCT.function("size", "s")
def _size(runtime: Runtime, text: bytes) -> list[Value]:
    offset = 0
    for option in _options(runtime, text):
        if option.code in b"sc" and not option.size:
            raise BadArgument(1, f"option '{'s' if option.code == b's' else 'c0'}' has no fixed size")
        if not option.code.isalnum():  # Here, Redis ignores an unknown letter or digit.
            _check_option(runtime, option)
        offset += option.padding(offset) + option.size
    return [float(offset)]


@STRUCT.function("pack", "s*v")
def _pack(runtime: Runtime, text: bytes, *values: Value) -> list[Value]:
    pieces: list[bytes] = []
    offset = used = 0
    for option in _options(runtime, text):
        _check_option(runtime, option)
        piece = bytes(option.size) if option.code == b"x" else b""
        if option.code in _INTEGERS + _FLOATS + b"cs":
            piece = _pack_value(runtime, option, values[used] if used < len(values) else None, used + 2)
            used += 1
        padding = option.padding(offset)
        pieces += (bytes(padding), piece)
        offset += padding + len(piece)
    return [join(runtime, pieces)]


def _pack_value(runtime: Runtime, option: _Option, value: Value, position: int) -> bytes:
    """Return the bytes of *value*, which is the argument at *position*."""
    if option.code in b"cs":
        string = cast("bytes", convert_argument(runtime, "s", value, position))
        if len(string) < option.size:
            raise BadArgument(position + 1, "string too short")  # Redis names the next argument.
        runtime.allocate(option.size or len(string))
        return string + b"\0" if option.code == b"s" else string[: option.size or None]
    number = cast("float", convert_argument(runtime, "n", value, position))
    if option.code in _INTEGERS:
        return (_to_unsigned(number) % (1 << 8 * option.size)).to_bytes(option.size, option.order)
    try:
        data = _NANS[option.size] if isnan(number) else pack(b">" + option.code, number)
    except OverflowError:
        data = pack(">f", copysign(inf, number))
    return data if option.order == "big" else data[::-1]


def _to_unsigned(number: float) -> int:
    """Convert *number* to an unsigned integer of 64 bits."""
    if number >= 1 << 63:
        return int(number) if number < 1 << 64 else 0
    return truncate(number) % (1 << 64)


@STRUCT.function("unpack", "ssI")
def _unpack(runtime: Runtime, text: bytes, data: bytes, position: int | None) -> list[Value]:
    """Return the values that start at *position*, and then the position after them."""
    if position == 0:
        raise BadArgument(3, "offset must be 1 or greater")
    values: list[Value] = []
    offset = (position or 1) - 1
    for option in _options(runtime, text):
        offset, size = offset + option.padding(offset), option.size
        if not 0 <= offset <= len(data) - size:
            raise BadArgument(2, _TOO_SHORT)
        if len(values) + (2 if position is None else 3) + 2 > RESULTS_MAX:
            raise runtime.error("stack overflow (too many results)")
        _check_option(runtime, option)
        if option.code in b"cs":
            size = size or _string_length(runtime, option, data, offset, values)
            runtime.allocate(size)
            values.append(data[offset : offset + size])
            offset += option.code == b"s"
        elif option.code in _INTEGERS + _FLOATS:
            values.append(_unpack_number(option, data[offset : offset + size]))
        offset += size
    return [*values, float(offset + 1)]


def _string_length(runtime: Runtime, option: _Option, data: bytes, offset: int, values: list[Value]) -> int:
    """Return the length of the string at *offset*. The option ``c0`` removes its length from the end of *values*."""
    if option.code == b"s":
        if (end := data.find(b"\0", offset)) < 0:
            runtime.allocate(len(data) - offset)  # This pays for the search.
            raise runtime.error("unfinished string in data")
        return end - offset
    if not values or (number := to_number(runtime, values.pop())) is None:
        raise runtime.error("format 'c0' needs a previous size")
    if (length := _to_unsigned(number)) > len(data) - offset:
        raise BadArgument(2, _TOO_SHORT)
    return length


def _unpack_number(option: _Option, data: bytes) -> float:
    data = data if option.order == "big" else data[::-1]
    if option.code in _FLOATS:
        return float(unpack(b">" + option.code, data)[0])
    number = int.from_bytes(data[-8:])
    if option.code.isupper():
        return float(number)
    # C extends the sign with a shift, whose distance wraps around for more than 8 bytes.
    sign = -1 << (8 * option.size - 1) % 64
    return float(number | sign if number & sign else number)
