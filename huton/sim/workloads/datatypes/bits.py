"""The model of the bit commands. It works on text with one binary digit for each bit."""

from __future__ import annotations

from huton.core.kv.values.bits import RESTORED_BITS_SINCE
from huton.sim.workloads.datatypes.store import NEVER, ModelCall, Value, at_least, models


def _digits(call: ModelCall, key: bytes) -> str:
    return "".join([f"{byte:08b}" for byte in call.read(key, "string")])


def _put(call: ModelCall, key: bytes, digits: str, expiry: int) -> None:
    call.put(key, Value("string", int(digits, 2).to_bytes(len(digits) // 8), expiry))


def _bounds(digits: str, start: bytes = b"0", end: bytes = b"-1", unit: bytes = b"BYTE") -> tuple[int, int]:
    step = 1 if unit.upper() == b"BIT" else 8
    first, last = [max(0, int(index) * step + len(digits) * (int(index) < 0)) for index in (start, end)]
    return min(first, len(digits)), min(last + step, len(digits))


@models("BITCOUNT")
def _bitcount(call: ModelCall, key: bytes, *span: bytes) -> object:
    digits = _digits(call, key)
    return 0 if span and int(span[1]) < int(span[0]) < 0 else digits.count("1", *_bounds(digits, *span))


@models("BITPOS")
def _bitpos(call: ModelCall, key: bytes, bit: bytes, *span: bytes) -> object:
    digits = _digits(call, key)
    start, stop = _bounds(digits, *span)
    is_padded = not call.find(key) or (len(span) < 2 and start < stop)
    return (digits + "0").find(bit.decode(), start, stop + is_padded)


@models("BITOP")
def _bitop(call: ModelCall, name: bytes, destination: bytes, *keys: bytes) -> object:
    sources = [_digits(call, key) for key in keys]
    counts = [sum([each[at : at + 1] == "1" for each in sources]) for at in range(max(map(len, sources)))]
    bits = [{b"AND": n == len(keys), b"OR": n > 0, b"XOR": n % 2 == 1, b"NOT": n == 0}[name.upper()] for n in counts]
    if bits:
        _put(call, destination, "".join(["01"[bit] for bit in bits]), NEVER)
    else:
        call.delete(destination)
    return len(bits) // 8


@models("GETBIT SETBIT")
def _bit(call: ModelCall, key: bytes, offset: bytes, *bit: bytes) -> object:
    at_least(offset, 0)
    return _fields(call, key, b"SET" if bit else b"GET", b"u1", offset, *bit)[0]


def _fields(call: ModelCall, key: bytes, *arguments: bytes) -> list[int | None]:
    digits, words, mode = _digits(call, key), [word.decode().upper() for word in arguments], "WRAP"
    replies: list[int | None] = []
    is_touched = False
    while words:
        action, kind = words.pop(0), words.pop(0)
        if action == "OVERFLOW":
            mode = kind
            continue
        width, offset = int(kind[1:]), words.pop(0)
        start = int(offset[1:]) * width if offset[0] == "#" else int(offset)
        old = _number(digits[start : start + width].ljust(width, "0"), kind)
        if action == "GET":
            replies.append(old)
            continue
        digits = digits.ljust((start + width + 7) // 8 * 8, "0")
        wanted = int(words.pop(0)) + old * (action == "INCRBY")
        field = f"{wanted % 2**width:0{width}b}"
        if _number(field, kind) != wanted and mode == "FAIL":
            replies.append(None)
            continue
        if _number(field, kind) != wanted and mode == "SAT":
            is_high = wanted > 0 or (action, kind[0]) == ("SET", "U")
            field = "01"[is_high == (kind[0] == "U")].ljust(width, "01"[is_high])
        is_touched |= call.version >= RESTORED_BITS_SINCE and field != digits[start : start + width]
        digits = digits[:start] + field + digits[start + width :]
        replies.append(old if action == "SET" else _number(field, kind))
    if is_touched or digits != _digits(call, key):
        _put(call, key, digits, value.expiry if (value := call.find(key)) else NEVER)
    if is_touched:
        call.touch(key)
    return replies


models("BITFIELD BITFIELD_RO")(_fields)


def _number(field: str, kind: str) -> int:
    return int(field, 2) - (1 << len(field)) * (kind[0] == "I" and field[0] == "1")
