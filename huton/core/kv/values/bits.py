"""The Redis commands on the bits of a string. Bit 0 is the most significant bit of the first byte.

Arguments are checked in the same order as in Redis 7.2. A write that changes nothing does not touch its key.
"""

from __future__ import annotations

import operator
from collections.abc import Iterator
from itertools import zip_longest
from typing import Final, NamedTuple

from huton._util.pacing import paced
from huton.core.kv.limits import VALUE_BYTES_CAP
from huton.core.kv.redis.arguments import SYNTAX_ERROR, parse_integer, to_integer
from huton.core.kv.redis.call_context import CallContext
from huton.core.kv.redis.command_table import READ, SLOW_READ, WRITE, Words, command
from huton.core.kv.redis.refusals import Unsupported
from huton.core.kv.redis.replies import Reply, command_error
from huton.core.kv.values.keys import Delete
from huton.core.kv.values.string_commands import REDIS_STRING_BYTES_MAX, get
from huton.core.kv.values.strings import SetWithOptions
from huton.core.kv.work import BYTES_PER_UNIT

BITS_SINCE: Final = 11

RESTORED_BITS_SINCE: Final = 12
"""From this data version, a BITFIELD that changes bits and then restores them touches its key, as in Redis."""

CHUNK_BYTES: Final = 1 << 16
"""A long string is processed in chunks of this size, between which the node can do other work."""

FIELD_WORK: Final = 10
"""The work of one subcommand of BITFIELD."""

_BAD_OFFSET: Final = "bit offset is not an integer or out of range"
_BAD_TYPE: Final = "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
_WIDTH_MAX: Final = {b"i": 64, b"u": 63}
_SUBCOMMAND_WORDS: Final = {b"OVERFLOW": 2, b"GET": 3, b"SET": 4, b"INCRBY": 4}
_OPERATORS: Final = {b"AND": operator.and_, b"OR": operator.or_, b"XOR": operator.xor}


def _read_bits(value: bytes | bytearray, offset: int, width: int) -> int:
    """Return *width* bits of *value* as an unsigned integer. Bits past the end are 0."""
    first, stop = offset // 8, (offset + width + 7) // 8
    number = int.from_bytes(value[first:stop].ljust(stop - first, b"\0"))
    return (number >> (8 * stop - offset - width)) & ((1 << width) - 1)


def _write_bits(value: bytearray, offset: int, width: int, number: int) -> None:
    """Store the lowest *width* bits of *number* in *value*, which must be long enough."""
    first, stop = offset // 8, (offset + width + 7) // 8
    flipped = (_read_bits(value, offset, width) ^ (number % (1 << width))) << (8 * stop - offset - width)
    value[first:stop] = (int.from_bytes(value[first:stop]) ^ flipped).to_bytes(stop - first)


def _check_length(call: CallContext, length: int) -> None:
    limit = min(VALUE_BYTES_CAP, call.environment.value_bytes_max)
    if length > limit:
        raise Unsupported(f"string exceeds maximum allowed size: expected at most {limit} bytes, got {length}")


# ------------------------------------------------------------------------- bits and fields


class _FieldAccess(NamedTuple):
    """One GET, SET or INCRBY of BITFIELD."""

    action: bytes
    offset: int
    width: int
    operand: int
    is_signed: bool = False
    overflow: bytes = b"WRAP"

    def apply(self, value: bytearray) -> tuple[int | None, bool]:
        """Read or change the field in *value*. Return the reply, and whether the field has changed."""
        size = 1 << self.width
        low = -size // 2 if self.is_signed else 0
        old = (_read_bits(value, self.offset, self.width) - low) % size + low
        if self.action == b"GET":
            return old, False
        if self.action == b"INCRBY":
            new = old + self.operand
        else:
            new = self.operand if self.is_signed else self.operand % (1 << 64)  # Redis casts the operand.
        if self.overflow == b"FAIL" and not low <= new < low + size:
            return None, False
        new = min(max(new, low), low + size - 1) if self.overflow == b"SAT" else (new - low) % size + low
        _write_bits(value, self.offset, self.width, new)
        return new if self.action == b"INCRBY" else old, new != old


@command("bitmap", b"GETBIT", 3, "Return a bit", READ, since=BITS_SINCE)
def get_bit(call: CallContext, words: Words) -> Reply:
    """``GETBIT key offset``."""
    offset = _parse_offset(words[2])
    return _read_bits(get(call, words) or b"", offset, 1)


@command("bitmap", b"SETBIT", 4, "Set or clear a bit", WRITE, since=BITS_SINCE)
def set_bit(call: CallContext, words: Words) -> Reply:
    """``SETBIT key offset bit``: reply with the old bit."""
    offset = _parse_offset(words[2])
    if words[3] not in (b"0", b"1"):
        raise command_error("bit is not an integer or out of range")
    return _access_fields(call, words, [_FieldAccess(b"SET", offset, 1, int(words[3]))])[0]


@command(
    "bitmap",
    b"BITFIELD",
    -2,
    "Read and change integers in a string",
    WRITE,
    since=BITS_SINCE,
    revised=RESTORED_BITS_SINCE,
)
@command("bitmap", b"BITFIELD_RO", -2, "Read integers in a string", READ, since=BITS_SINCE)
def bit_field(call: CallContext, words: Words) -> Reply:
    """``BITFIELD key [GET type offset | SET type offset value | INCRBY type offset amount | OVERFLOW mode] ...``."""
    accesses = list(_parse_accesses(call, words))
    if words[0].upper() == b"BITFIELD_RO" and any(access.action != b"GET" for access in paced(accesses)):
        raise command_error("BITFIELD_RO only supports the GET subcommand")
    call.check_reply(len(accesses))
    return _access_fields(call, words, accesses)


def _parse_offset(word: bytes, unit: int = 1) -> int:
    offset = parse_integer(word, _BAD_OFFSET) * unit
    if not 0 <= offset < 8 * REDIS_STRING_BYTES_MAX:
        raise command_error(_BAD_OFFSET)
    return offset


def _parse_accesses(call: CallContext, words: Words) -> Iterator[_FieldAccess]:
    at, overflow = 2, b"WRAP"
    while at < len(words):
        call.environment.meter.spend(FIELD_WORK)
        action = words[at].upper()
        count = _SUBCOMMAND_WORDS.get(action)
        if count is None or at + count > len(words):
            raise command_error(SYNTAX_ERROR)
        if action == b"OVERFLOW":
            overflow = words[at + 1].upper()
            if overflow not in (b"WRAP", b"SAT", b"FAIL"):
                raise command_error("Invalid OVERFLOW type specified")
        else:
            sign, width, position = words[at + 1][:1], to_integer(words[at + 1][1:]), words[at + 2]
            if width is None or not 1 <= width <= _WIDTH_MAX.get(sign, 0):
                raise command_error(_BAD_TYPE)
            offset = _parse_offset(position[1:], width) if position.startswith(b"#") else _parse_offset(position)
            operand = 0 if action == b"GET" else parse_integer(words[at + 3])
            yield _FieldAccess(action, offset, width, operand, sign == b"i", overflow)
        at += count


def _access_fields(call: CallContext, words: Words, accesses: list[_FieldAccess]) -> list[int | None]:
    """Apply *accesses* to the command's key. The string grows to hold each written field, even one that overflows."""
    old = get(call, words) or b""
    length = max([(each.offset + each.width + 7) // 8 for each in paced(accesses) if each.action != b"GET"], default=0)
    _check_length(call, length)
    value = bytearray(old.ljust(length, b"\0"))
    results = [access.apply(value) for access in paced(accesses)]
    if value != old or (call.data_version >= RESTORED_BITS_SINCE and any(is_changed for _, is_changed in results)):
        SetWithOptions(call.bucket.name, ((words[1], bytes(value)),), keep_ttl=True).apply(call.bucket)
    return [reply for reply, _ in results]


# ------------------------------------------------------------------------- ranges


@command("bitmap", b"BITCOUNT", -2, "Count the set bits", SLOW_READ, since=BITS_SINCE)
def count_bits(call: CallContext, words: Words) -> Reply:
    """``BITCOUNT key [start end [BYTE | BIT]]``."""
    value = get(call, words)
    if value is None:
        return 0
    if len(words) not in (2, 4, 5):
        raise command_error(SYNTAX_ERROR)
    start, end = map(parse_integer, words[2:4] or (b"0", b"-1"))
    if end < start < 0:
        return 0
    bits = _bit_range(value, start, end, _parse_unit(words[4:]))
    return sum(_read_bits(value, offset, width).bit_count() for offset, width in _chunks(call, bits))


@command("bitmap", b"BITPOS", -3, "Find the first set or clear bit", SLOW_READ, since=BITS_SINCE)
def find_bit(call: CallContext, words: Words) -> Reply:
    """``BITPOS key bit [start [end [BYTE | BIT]]]``. Without an end, clear bits follow the string."""
    bit = parse_integer(words[2])
    if bit not in (0, 1):
        raise command_error("The bit argument must be 1 or 0.")
    value = get(call, words)
    if value is None:
        return -1 if bit else 0
    if len(words) > 6:
        raise command_error(SYNTAX_ERROR)
    start = parse_integer(words[3]) if len(words) > 3 else 0
    unit, has_end = _parse_unit(words[5:]), len(words) > 4
    bits = _bit_range(value, start, parse_integer(words[4]) if has_end else -1, unit)
    for offset, width in _chunks(call, bits):
        if matches := _read_bits(value, offset, width) ^ (0 if bit else (1 << width) - 1):
            return offset + width - matches.bit_length()
    return -1 if bit or has_end or not bits else bits.stop


def _parse_unit(option: Words) -> int:
    """Return the number of bits in the unit that ``[BYTE | BIT]`` names."""
    name = option[0].upper() if option else b"BYTE"
    if name not in (b"BYTE", b"BIT"):
        raise command_error(SYNTAX_ERROR)
    return 8 if name == b"BYTE" else 1


def _bit_range(value: bytes, start: int, end: int, unit: int) -> range:
    """Return the offsets of the bits from *start* to *end*, inclusive. Negative indexes count back."""
    length = 8 * len(value) // unit
    first, last = [max(index + length, 0) if index < 0 else index for index in (start, end)]
    return range(first * unit, min(last + 1, length) * unit)


def _chunks(call: CallContext, bits: range) -> Iterator[tuple[int, int]]:
    """Yield the offset and the width of each chunk of *bits*, and count its work."""
    for offset in bits[:: 8 * CHUNK_BYTES]:
        width = min(8 * CHUNK_BYTES, bits.stop - offset)
        call.environment.meter.spend(1 + width // 8 // BYTES_PER_UNIT)
        yield offset, width


# ------------------------------------------------------------------------- whole strings


@command("bitmap", b"BITOP", -4, "Combine strings bit by bit", WRITE, (2, -1, 1), since=BITS_SINCE)
def combine(call: CallContext, words: Words) -> Reply:
    """``BITOP (AND | OR | XOR | NOT) destination key [key ...]``: reply with the length of the longest source."""
    name = words[1].upper()
    if name != b"NOT" and name not in _OPERATORS:
        raise command_error(SYNTAX_ERROR)
    if name == b"NOT" and len(words) != 4:
        raise command_error("BITOP NOT must be called with a single source key.")
    destination = call.parse_key(words[2])
    length, numbers = _read_numbers(call, words[3])
    for key in words[4:]:
        other_length, others = _read_numbers(call, key)
        length = max(length, other_length)
        call.environment.meter.spend(length // BYTES_PER_UNIT)
        numbers = [_OPERATORS[name](*pair) for pair in zip_longest(numbers, others, fillvalue=0)]
    _check_length(call, length)
    value = b"".join(
        (number ^ ((1 << width) - 1) if name == b"NOT" else number).to_bytes(width // 8, "little")
        for number, (_, width) in zip(numbers, _chunks(call, range(8 * length)), strict=True)
    )
    if value:
        SetWithOptions(call.bucket.name, ((destination, value),)).apply(call.bucket)
    else:
        Delete(call.bucket.name, (destination,)).apply(call.bucket)
    return length


def _read_numbers(call: CallContext, key: bytes) -> tuple[int, list[int]]:
    """Return the length of a string, and its chunks as little-endian integers, which need no padding."""
    value = get(call, (b"GET", key)) or b""
    chunks = _chunks(call, range(8 * len(value)))
    return len(value), [int.from_bytes(value[at // 8 : (at + width) // 8], "little") for at, width in chunks]
