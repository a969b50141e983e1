"""The model of the commands on strings, and on keys of any type."""

from __future__ import annotations

import re
from fractions import Fraction
from typing import Final

import attrs

from huton.sim.option_types import MS, SECOND
from huton.sim.workloads.datatypes.generator import UNIX_TIME_NS
from huton.sim.workloads.datatypes.store import NEVER, ModelCall, Refused, Value, at_least, has, models, option

_INTEGERS: Final = range(-(1 << 63), 1 << 63)


def add_integer(text: bytes, amount: int) -> int:
    """Return the sum for INCRBY or HINCRBY."""
    if not re.fullmatch(rb"0|-?[1-9]\d*", text) or any(n not in _INTEGERS for n in (int(text), int(text) + amount)):
        raise Refused
    return int(text) + amount


def add_decimal(*terms: bytes) -> bytes:
    """Return the sum for INCRBYFLOAT or HINCRBYFLOAT."""
    if not all(re.fullmatch(rb"-?(\d+\.?\d*|\.\d+)(e\d{1,6})?", term) for term in terms):
        raise Refused
    if any(abs(float(term)) >= 1e309 for term in terms):
        raise Refused
    scaled = round(sum(Fraction(term.decode()) for term in terms) * 10**17)
    return (b"%s%d.%017d" % (b"-" * (scaled < 0), *divmod(abs(scaled), 10**17))).rstrip(b"0").rstrip(b".")


def _expiry(call: ModelCall, kind: str, number: int) -> int:
    """Return the expiry time that a command or an option of this *kind*, such as PXAT, gives with *number*."""
    return call.time + number * (MS if kind.startswith("P") else SECOND) - UNIX_TIME_NS * kind.endswith("AT")


def _expiry_option(call: ModelCall, options: tuple[bytes, ...], default: int) -> int:
    for kind in ("EX", "PX", "EXAT", "PXAT"):
        if has(options, kind.encode()):
            return _expiry(call, kind, at_least(option(options, kind.encode()), 1))
    return default


def _old_expiry(call: ModelCall, key: bytes) -> int:
    old = call.find(key)
    return NEVER if old is None else old.expiry


def _set_expiry(call: ModelCall, key: bytes, expiry: int) -> None:
    if expiry <= call.time:
        call.delete(key)
    elif old := call.find(key):
        call.store.buckets[call.bucket][key] = attrs.evolve(old, expiry=expiry)


def _update(call: ModelCall, key: bytes, data: bytes) -> bytes:
    call.put(key, Value("string", data, _old_expiry(call, key)))
    return data


# ---------------------------------------------------------------------- strings


@models("GET")
def _get(call: ModelCall, key: bytes) -> object:
    return call.read(key, "string") if call.find(key) else None


@models("MGET")
def _mget(call: ModelCall, *keys: bytes) -> object:
    return [value.data if value and value.type == "string" else None for value in map(call.find, keys)]


@models("STRLEN")
def _strlen(call: ModelCall, key: bytes) -> object:
    return len(call.read(key, "string"))


@models("GETRANGE SUBSTR")
def _getrange(call: ModelCall, key: bytes, first: bytes, last: bytes) -> object:
    data = call.read(key, "string")
    if int(last) < int(first) < 0:
        return b""
    return data[int(first) : 1 + (int(last) if int(last) >= 0 else max(0, len(data) + int(last)))]


@models("SET")
def _set(call: ModelCall, key: bytes, data: bytes, *options: bytes) -> object:
    expiry = _expiry_option(call, options, _old_expiry(call, key) if has(options, b"KEEPTTL") else NEVER)
    old = _get(call, key) if has(options, b"GET") else None
    is_allowed = not has(options, b"NX" if call.find(key) else b"XX")
    if is_allowed:
        call.put(key, Value("string", data, expiry))
    return "OK" if is_allowed and not has(options, b"GET") else old


@models("SETEX PSETEX")
def _setex(call: ModelCall, key: bytes, time: bytes, data: bytes) -> object:
    return _set(call, key, data, b"EX" if call.name == "SETEX" else b"PX", time)


@models("MSET MSETNX SETNX")
def _mset(call: ModelCall, *pairs: bytes) -> object:
    if call.name != "MSET" and any(map(call.find, pairs[::2])):
        return 0
    for key, data in dict(zip(pairs[::2], pairs[1::2], strict=True)).items():
        _set(call, key, data)
    return "OK" if call.name == "MSET" else 1


@models("GETSET")
def _getset(call: ModelCall, key: bytes, data: bytes) -> object:
    return _set(call, key, data, b"GET")


@models("GETEX GETDEL")
def _getex(call: ModelCall, key: bytes, *options: bytes) -> object:
    expiry = _expiry_option(call, options, NEVER if options else _old_expiry(call, key))
    old = _get(call, key)
    _set_expiry(call, key, 0 if call.name == "GETDEL" else expiry)
    return old


@models("APPEND")
def _append(call: ModelCall, key: bytes, part: bytes) -> object:
    return len(_update(call, key, call.read(key, "string") + part))


@models("SETRANGE")
def _setrange(call: ModelCall, key: bytes, offset: bytes, part: bytes) -> object:
    start, old = at_least(offset, 0), call.read(key, "string")
    return len(_update(call, key, old[:start].ljust(start, b"\0") + part + old[start + len(part) :]) if part else old)


@models("INCR INCRBY DECR DECRBY")
def _incr(call: ModelCall, key: bytes, amount: bytes = b"1") -> object:
    signed = int(amount) if call.name.startswith("INCR") else add_integer(b"0", -int(amount))
    return int(_update(call, key, b"%d" % add_integer(call.read(key, "string") if call.find(key) else b"0", signed)))


@models("INCRBYFLOAT")
def _incrbyfloat(call: ModelCall, key: bytes, amount: bytes) -> object:
    return _update(call, key, add_decimal(call.read(key, "string") if call.find(key) else b"0", amount))


# ---------------------------------------------------------------------- keys


@models("EXISTS TOUCH")
def _exists(call: ModelCall, *keys: bytes) -> object:
    return sum([call.find(key) is not None for key in keys])


@models("DEL UNLINK")
def _del(call: ModelCall, *keys: bytes) -> object:
    return sum(map(call.delete, keys))


@models("TYPE")
def _type(call: ModelCall, key: bytes) -> str:
    value = call.find(key)
    return "none" if value is None else value.type


@models("RENAME RENAMENX")
def _rename(call: ModelCall, key: bytes, target: bytes) -> object:
    if (value := call.find(key)) is None:
        raise Refused
    if call.name == "RENAMENX" and call.find(target):
        return 0
    if key != target:
        call.delete(key)
        call.put(target, value)
    return "OK" if call.name == "RENAME" else 1


@models("COPY")
def _copy(call: ModelCall, key: bytes, target: bytes, *options: bytes) -> object:
    bucket, value = option(options, b"DB", call.bucket), call.find(key)
    if (bucket, target) == (call.bucket, key):
        raise Refused
    if value is None or (call.store.find(bucket, target, call.time) and not has(options, b"REPLACE")):
        return 0
    call.put(target, value, bucket)
    return 1


@models("MOVE")
def _move(call: ModelCall, key: bytes, bucket: bytes) -> object:
    return _copy(call, key, key, b"DB", bucket) and call.delete(key)


@models("EXPIRE PEXPIRE EXPIREAT PEXPIREAT")
def _expire(call: ModelCall, key: bytes, time: bytes, *options: bytes) -> object:
    if has(options, b"NX") and len(options) > 1:
        raise Refused
    old, new = _old_expiry(call, key), _expiry(call, call.name, int(time))
    holds = {b"NX": old == NEVER, b"XX": old < NEVER, b"GT": new > old, b"LT": new < old}
    if call.find(key) is None or not all(holds[word.upper()] for word in options):
        return 0
    _set_expiry(call, key, new)
    return 1


@models("PERSIST")
def _persist(call: ModelCall, key: bytes) -> object:
    had_ttl = _old_expiry(call, key) < NEVER
    _set_expiry(call, key, NEVER)
    return int(had_ttl)


@models("TTL PTTL EXPIRETIME PEXPIRETIME")
def _ttl(call: ModelCall, key: bytes) -> object:
    if (expiry := _old_expiry(call, key)) == NEVER:
        return -1 if call.find(key) else -2
    unit = MS if call.name.startswith("P") else SECOND
    return (max(expiry - call.time, MS) + UNIX_TIME_NS * call.name.endswith("TIME") + unit // 2) // unit


@models("KEYS")
def _keys(call: ModelCall, pattern: bytes) -> list[bytes]:
    return call.matching(filter(call.find, call.store.buckets[call.bucket]), pattern)


@models("SCAN")
def _scan(call: ModelCall, *arguments: bytes) -> object:
    at_least(option(arguments, b"COUNT", b"1"), 1)
    keys = [key for key in _keys(call, b"*") if option(arguments, b"TYPE") in (None, _type(call, key).encode())]
    return [call.check_scan(call.real[1], keys, arguments), call.real[1]]


@models("FLUSHDB")
def _flushdb(call: ModelCall, *_: bytes) -> object:
    call.store.buckets[call.bucket].clear()
    return "OK"


@models("DBSIZE")
def _dbsize(call: ModelCall) -> object:
    return len(call.store.buckets[call.bucket])


@models("TIME")
def _time(_: ModelCall) -> object:
    return [b"%d" % (UNIX_TIME_NS // SECOND), b"0"]
