"""FoundationDB's encoding of tuples, whose bytes sort as the tuples do. It is stored, so it can never change.

Each part is a type code and a body. Only these of the format's types are supported:

    01       bytes   the bytes, with 00 ff for each zero byte, and then 00
    02       str     likewise, in UTF-8
    0c..1c   int     the code is 14 minus or plus the length; big-endian, in one's complement if negative
    0b, 1d   int     a longer one: its length in one byte, inverted if it is negative, and then as above
    26, 27   bool    False, True
    30       UUID    16 bytes
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final
from uuid import UUID  # noqa: TID251  # only the class, which draws no random numbers

Part = str | bytes | int | UUID

ESCAPE: Final = b"\xff"
"""Follows a zero byte inside a string. No part starts with it, so a prefix's range ends at ``prefix + ESCAPE``."""

_ZERO: Final = 0x14
_LONG: Final = 9
_LONG_FROM: Final = 2**64 - 1
"""The smallest magnitude that has a length byte, as in FoundationDB's binding for Python."""

_STRING_END: Final = re.compile(rb"\x00(?!\xff)")
_PRINTABLE: Final = re.compile(rb"[ -~]*")


def pack(parts: Iterable[Part]) -> bytes:
    """Encode *parts*.

    Raises:
        ValueError: a str is not valid Unicode, or an int has more than 255 bytes.
    """
    return b"".join(map(_pack_part, parts))


def _pack_part(part: Part) -> bytes:
    if type(part) is int and 0 <= part < _LONG_FROM:
        size = (part.bit_length() + 7) // 8
        return ((_ZERO + size) << 8 * size | part).to_bytes(size + 1)
    if isinstance(part, bytes):
        return b"\x01%s\x00" % part.replace(b"\x00", b"\x00\xff")
    if isinstance(part, str):
        return b"\x02%s\x00" % part.encode().replace(b"\x00", b"\x00\xff")
    if isinstance(part, bool):
        return b"\x27" if part else b"\x26"
    if isinstance(part, UUID):
        return b"\x30" + part.bytes
    size, sign = (part.bit_length() + 7) // 8, -1 if part < 0 else 1
    if size > 255:
        raise ValueError(f"expected an integer of at most 255 bytes, got {size}")
    head = (
        (_ZERO + sign * size,) if abs(part) < _LONG_FROM else (_ZERO + sign * _LONG, size if part > 0 else ~size % 256)
    )
    return bytes(head) + (part if part >= 0 else part + 256**size - 1).to_bytes(size)


def unpack(data: bytes) -> tuple[Part, ...] | None:
    """Return the parts for which ``pack`` returns *data*, or None if there are none."""
    parts: list[Part] = []
    position = 0
    try:
        while position < len(data):
            part, position = _unpack_part(data, position)
            parts.append(part)
        return tuple(parts)
    except ValueError, IndexError:
        return None


def quote_key(key: bytes) -> str:
    """Return *key*, whose type is unknown, for a message. Messages are stored, so this uses no Unicode tables."""
    parts = None if _PRINTABLE.fullmatch(key) else unpack(key)  # Text such as a MAC address may look like a UUID.
    return ascii(parts[0] if len(parts) == 1 else parts)[:200] if parts else repr(key[:100])


def _unpack_part(data: bytes, position: int) -> tuple[Part, int]:
    """Return the part at *position*, and the position of the next one."""
    code, start = data[position], position + 1
    if code in (0x01, 0x02) and (end := _STRING_END.search(data, start)):
        body = data[start : end.start()].replace(b"\x00\xff", b"\x00")
        return body if code == 0x01 else body.decode(), end.end()
    if code in (0x26, 0x27):
        return code == 0x27, start
    if code == 0x30:
        return UUID(bytes=data[start : start + 16]), start + 16
    if (size := abs(code - _ZERO)) > _LONG:
        raise ValueError(f"unsupported type code {code}")
    if size == _LONG:
        size, start = data[start] if code > _ZERO else ~data[start] % 256, start + 1
    number = int.from_bytes(data[start : start + size]) - (0 if code >= _ZERO else (1 << 8 * size) - 1)
    if _pack_part(number) != data[position : start + size]:
        raise ValueError("the integer is truncated or padded")
    return number, start + size
