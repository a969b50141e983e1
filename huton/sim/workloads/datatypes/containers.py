"""The model of the commands on hashes, lists and sets."""

from __future__ import annotations

from collections.abc import Sequence

from huton.core.kv.redis.replies import NULL_ARRAY, PairsReply, SetReply
from huton.sim.workloads.datatypes.store import ModelCall, Refused, at_least, has, models, option, span, split_keys
from huton.sim.workloads.datatypes.strings import add_decimal, add_integer


@models("HLEN LLEN SCARD ZCARD")
def _length(call: ModelCall, key: bytes) -> object:
    return len(call.read(key, _type_of(call)))


def _type_of(call: ModelCall) -> str:
    return {"H": "hash", "L": "list", "S": "set", "Z": "zset"}[call.name[0]]


@models("HDEL SREM ZREM")
def _remove(call: ModelCall, key: bytes, *names: bytes) -> object:
    data = call.open(key, _type_of(call))
    present = [name for name in dict.fromkeys(names) if name in data]
    for name in present:
        (data.remove if call.name == "SREM" else data.pop)(name)
    return len(present)


@models("HEXISTS SISMEMBER")
def _contains(call: ModelCall, key: bytes, name: bytes) -> object:
    return int(name in call.read(key, _type_of(call)))


@models("HGET ZSCORE")
def _get(call: ModelCall, key: bytes, name: bytes) -> object:
    return call.read(key, _type_of(call)).get(name)


@models("HMGET ZMSCORE")
def _get_many(call: ModelCall, key: bytes, *names: bytes) -> object:
    return [_get(call, key, name) for name in names]


@models("HRANDFIELD SRANDMEMBER ZRANDMEMBER")
def _random(call: ModelCall, key: bytes, count: bytes | None = None, with_values: bytes = b"") -> object:
    data = call.read(key, _type_of(call))
    if count is None:
        return call.check_sample([call.real], data, 1)[0] if data else None
    chosen = call.check_sample([pair[0] for pair in call.real.value] if with_values else call.real, data, int(count))
    return PairsReply([[name, data[name]] for name in chosen]) if with_values else chosen


@models("HSCAN SSCAN ZSCAN")
def _scan(call: ModelCall, key: bytes, *arguments: bytes) -> object:
    if not (data := call.read(key, _type_of(call))):
        return [b"0", []]
    at_least(option(arguments, b"COUNT", b"1"), 1)
    names = call.real[1][:: 1 if call.name == "SSCAN" else 2]
    cursor = call.check_scan(names, data, arguments)
    if call.name == "SSCAN":
        return [cursor, names]
    values = [data[name] for name in names]
    if call.name == "ZSCAN":  # Any text of the right score is accepted.
        values = [
            text if float(text) == score else score for text, score in zip(call.real[1][1::2], values, strict=True)
        ]
    return [cursor, [part for pair in zip(names, values, strict=True) for part in pair]]


# ---------------------------------------------------------------------- hashes


@models("HSET HMSET")
def _hset(call: ModelCall, key: bytes, *pairs: bytes) -> object:
    fields = call.open(key, "hash")
    before = len(fields)
    fields.update(zip(pairs[::2], pairs[1::2], strict=True))
    return len(fields) - before if call.name == "HSET" else "OK"


@models("HSETNX")
def _hsetnx(call: ModelCall, key: bytes, field: bytes, value: bytes) -> object:
    call.open(key, "hash").setdefault(field, value)
    return int(field not in call.read(key, "hash"))


@models("HINCRBY")
def _hincrby(call: ModelCall, key: bytes, field: bytes, amount: bytes) -> object:
    fields = call.open(key, "hash")
    fields[field] = b"%d" % add_integer(fields.get(field, b"0"), int(amount))
    return int(fields[field])


@models("HINCRBYFLOAT")
def _hincrbyfloat(call: ModelCall, key: bytes, field: bytes, amount: bytes) -> object:
    amount, fields = add_decimal(amount), call.open(key, "hash")
    fields[field] = add_decimal(fields.get(field, b"0"), amount)
    return fields[field]


@models("HSTRLEN")
def _hstrlen(call: ModelCall, key: bytes, field: bytes) -> object:
    return len(call.read(key, "hash").get(field, b""))


@models("HGETALL HKEYS HVALS")
def _hgetall(call: ModelCall, key: bytes) -> object:
    fields = dict(sorted(call.read(key, "hash").items()))
    return {"HGETALL": fields, "HKEYS": list(fields), "HVALS": list(fields.values())}[call.name]


# ---------------------------------------------------------------------- lists


def _take(elements: list[bytes], count: int, *, left: bool) -> list[bytes]:
    return [elements.pop(0 if left else -1) for _ in range(min(count, len(elements)))]


@models("LPUSH RPUSH LPUSHX RPUSHX")
def _push(call: ModelCall, key: bytes, *new: bytes) -> object:
    elements = call.open(key, "list")
    if elements or not call.name.endswith("X"):
        elements[:] = [*new[::-1], *elements] if call.name.startswith("L") else [*elements, *new]
    return len(elements)


@models("LPOP RPOP")
def _pop(call: ModelCall, key: bytes, count: bytes = b"") -> object:
    number, elements = at_least(count or b"1", 0), call.open(key, "list")
    if not elements:
        return NULL_ARRAY if count else None
    taken = _take(elements, number, left=call.name == "LPOP")
    return taken if count else taken[0]


@models("LMPOP")
def _lmpop(call: ModelCall, *arguments: bytes) -> object:
    keys, options = split_keys(arguments)
    count = at_least(option(options, b"COUNT", b"1"), 1)
    for key in keys:
        if elements := call.open(key, "list"):
            return [key, _take(elements, count, left=has(options, b"LEFT"))]
    return NULL_ARRAY


@models("LMOVE RPOPLPUSH")
def _lmove(call: ModelCall, key: bytes, target: bytes, take: bytes = b"RIGHT", put: bytes = b"LEFT") -> object:
    for element in _take(call.open(key, "list"), 1, left=take.upper() == b"LEFT"):
        elements = call.open(target, "list")
        elements.insert(0 if put.upper() == b"LEFT" else len(elements), element)
        return element
    return None


@models("LINDEX")
def _lindex(call: ModelCall, key: bytes, index: bytes) -> object:
    return next(iter(span(call.read(key, "list"), index, index)), None)


@models("LSET")
def _lset(call: ModelCall, key: bytes, index: bytes, element: bytes) -> object:
    if _lindex(call, key, index) is None:
        raise Refused
    call.open(key, "list")[int(index)] = element
    return "OK"


@models("LRANGE")
def _lrange(call: ModelCall, key: bytes, first: bytes, last: bytes) -> object:
    return span(call.read(key, "list"), first, last)


@models("LTRIM")
def _ltrim(call: ModelCall, key: bytes, first: bytes, last: bytes) -> object:
    call.open(key, "list")[:] = _lrange(call, key, first, last)
    return "OK"


@models("LINSERT")
def _linsert(call: ModelCall, key: bytes, side: bytes, pivot: bytes, element: bytes) -> object:
    elements = call.open(key, "list")
    if pivot not in elements:
        return -1 if elements else 0
    elements.insert(elements.index(pivot) + (side.upper() == b"AFTER"), element)
    return len(elements)


@models("LREM")
def _lrem(call: ModelCall, key: bytes, count: bytes, wanted: bytes) -> object:
    elements = call.open(key, "list")
    found = [index for index, element in enumerate(elements) if element == wanted]
    found = found[int(count) :] if int(count) < 0 else found[: int(count) or None]
    elements[:] = [element for index, element in enumerate(elements) if index not in found]
    return len(found)


@models("LPOS")
def _lpos(call: ModelCall, key: bytes, wanted: bytes, *options: bytes) -> object:
    rank, count = int(option(options, b"RANK", b"1")), at_least(option(options, b"COUNT", b"1"), 0)
    examined_max = at_least(option(options, b"MAXLEN", b"0"), 0)
    if rank == 0:
        raise Refused
    examined = list(enumerate(call.read(key, "list")))[:: 1 if rank > 0 else -1][: examined_max or None]
    found = [index for index, element in examined if element == wanted][abs(rank) - 1 :][: count or None]
    return found if has(options, b"COUNT") else next(iter(found), None)


# ---------------------------------------------------------------------- sets


@models("SADD")
def _sadd(call: ModelCall, key: bytes, *new: bytes) -> object:
    call.open(key, "set").update(new)
    return len(set(new) - call.read(key, "set"))


@models("SMOVE")
def _smove(call: ModelCall, key: bytes, target: bytes, member: bytes) -> object:
    if not (source := call.open(key, "set")):
        return 0
    members = call.open(target, "set")
    if member not in source:
        return 0
    source.remove(member)
    members.add(member)
    return 1


@models("SPOP")
def _spop(call: ModelCall, key: bytes, count: bytes = b"") -> object:
    number, members = at_least(count or b"1", 0), call.open(key, "set")
    chosen = call.check_sample(call.real.value if count else [call.real] * bool(members), members, number)
    members.difference_update(chosen)
    return SetReply(chosen) if count else next(iter(chosen), None)


@models("SMISMEMBER")
def _smismember(call: ModelCall, key: bytes, *members: bytes) -> object:
    return [_contains(call, key, member) for member in members]


def _combine(call: ModelCall, keys: Sequence[bytes]) -> set[bytes]:
    sets: list[set[bytes]] = [call.read(key, "set") for key in keys]
    if call.name.startswith("SINTER"):
        return set.intersection(*sets)
    return set.difference(*sets) if call.name.startswith("SDIFF") else set.union(*sets)


@models("SMEMBERS SDIFF SINTER SUNION")
def _smembers(call: ModelCall, *keys: bytes) -> object:
    return SetReply(sorted(_combine(call, keys)))


@models("SDIFFSTORE SINTERSTORE SUNIONSTORE")
def _store(call: ModelCall, target: bytes, *keys: bytes) -> object:
    return call.replace(target, "set", _combine(call, keys))


@models("SINTERCARD")
def _sintercard(call: ModelCall, *arguments: bytes) -> object:
    keys, options = split_keys(arguments)
    limit = at_least(option(options, b"LIMIT", b"0"), 0)
    return len(sorted(_combine(call, keys))[: limit or None])
