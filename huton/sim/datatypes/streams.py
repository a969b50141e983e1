"""The model of the commands on streams. A stream is a dict that maps each id to the fields of its entry."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from huton.kv.redis.replies import NULL_ARRAY, KeyedReply
from huton.sim.datatypes.generator import UNIX_TIME_NS
from huton.sim.datatypes.store import LAST_ID, ModelCall, Refused, at_least, has, models, option
from huton.sim.option_types import MS

__all__: list[str] = []

Id = tuple[int, int]

_PART_MAX: Final = (1 << 64) - 1
_SPECIAL_IDS: Final = {b"-": (0, 0), b"+": (_PART_MAX, _PART_MAX)}


def _id(word: bytes, sequence: int = 0) -> Id:
    milliseconds, _, rest = word.lstrip(b"(").partition(b"-")
    return _SPECIAL_IDS.get(word) or (int(milliseconds), int(rest or sequence))


def _ids(stream: dict[Any, Any]) -> list[Id]:
    return sorted([id for id in stream if id != LAST_ID])


def _entries(stream: dict[Any, Any], ids: Sequence[Id]) -> list[object]:
    return [[b"%d-%d" % id, stream[id]] for id in ids]


def _trim(stream: dict[Any, Any], options: Sequence[bytes]) -> int:
    """Apply ``MAXLEN|MINID [=|~] threshold [LIMIT count]``, and return the number of removed entries."""
    limit, ids = at_least(option(options, b"LIMIT", b"0"), 0), _ids(stream)
    if has(options, b"LIMIT") and b"~" not in options:
        raise Refused
    words = [word for word in options if word not in (b"=", b"~")]
    if has(words, b"MINID"):
        old = [id for id in ids if id < _id(option(words, b"MINID"))]
    else:
        old = ids[::-1][at_least(option(words, b"MAXLEN", b"%d" % len(ids)), 0) :][::-1]
    return len([stream.pop(id) for id in old[: limit or None]])


@models("XADD")
def _xadd(call: ModelCall, key: bytes, *arguments: bytes) -> object:
    # The generator gives each entry the field "field" first.
    position = [word.upper() for word in arguments].index(b"FIELD") - 1
    options, requested, fields = arguments[:position], arguments[position], list(arguments[position + 1 :])
    _trim({}, options)
    if requested == b"0-0":
        raise Refused
    stream = call.open(key, "stream")
    if not stream and has(options, b"NOMKSTREAM"):
        return None
    last: Id = stream.get(LAST_ID, (0, 0))
    following = last[0], last[1] + 1
    if requested == b"*":
        id = max(following, (UNIX_TIME_NS // MS, 0))
    else:
        id = following if requested == b"%d-*" % last[0] else _id(requested.rstrip(b"*"))
    if id <= last:
        raise Refused
    stream.update({LAST_ID: id, id: fields})
    _trim(stream, options)
    return b"%d-%d" % id


@models("XTRIM")
def _xtrim(call: ModelCall, key: bytes, *options: bytes) -> object:
    _trim({}, options)  # Invalid options are reported before a wrong type.
    return _trim(call.open(key, "stream"), options)


@models("XDEL")
def _xdel(call: ModelCall, key: bytes, *ids: bytes) -> object:
    stream = call.open(key, "stream")
    return sum([stream.pop(_id(word), None) is not None for word in ids])


@models("XLEN")
def _xlen(call: ModelCall, key: bytes) -> object:
    return len(_ids(call.read(key, "stream")))


@models("XRANGE XREVRANGE")
def _xrange(call: ModelCall, key: bytes, *arguments: bytes) -> object:
    step = -1 if call.name == "XREVRANGE" else 1
    first, last = arguments[:2][::step]
    if last == b"(0-0":
        raise Refused
    stream, count = call.read(key, "stream"), int(option(arguments, b"COUNT", _PART_MAX))
    low, high = _id(first), _id(last, _PART_MAX)
    excluded = [id for word, id in ((first, low), (last, high)) if word.startswith(b"(")]
    ids = [id for id in _ids(stream) if low <= id <= high and id not in excluded]
    return NULL_ARRAY if stream and count <= 0 else _entries(stream, ids[::step][: max(count, 0)])


@models("XREAD")
def _xread(call: ModelCall, *arguments: bytes) -> object:
    count = max(0, int(option(arguments, b"COUNT", b"0")))
    rest = arguments[[word.upper() for word in arguments].index(b"STREAMS") + 1 :]
    found = []
    for key, after in zip(rest, rest[len(rest) // 2 :], strict=False):
        stream = call.read(key, "stream")
        if ids := [id for id in _ids(stream) if after != b"$" and id > _id(after)]:
            found.append([key, _entries(stream, ids[: count or None])])
    return KeyedReply(found) if found else NULL_ARRAY
