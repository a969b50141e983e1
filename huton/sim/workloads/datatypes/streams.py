"""The model of the commands on streams. A stream is a dict that maps each id to the fields of its entry."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from huton.core.kv.redis.replies import NULL_ARRAY, KeyedReply
from huton.core.kv.values.streams import GROUPS_SINCE
from huton.sim.option_types import MS
from huton.sim.workloads.datatypes.generator import UNIX_TIME_NS
from huton.sim.workloads.datatypes.store import (
    LAST_ID,
    STATE,
    Id,
    ModelCall,
    Refused,
    StreamState,
    at_least,
    has,
    models,
    option,
)

_PART_MAX: Final = (1 << 64) - 1
_SPECIAL_IDS: Final = {b"-": (0, 0), b"+": (_PART_MAX, _PART_MAX)}


def parse_id(word: bytes, sequence: int = 0) -> Id:
    """Return the id in *word*, which may be the bound of a range."""
    milliseconds, _, rest = word.lstrip(b"(").partition(b"-")
    return _SPECIAL_IDS.get(word) or (int(milliseconds), int(rest or sequence))


def entry_ids(stream: dict[Any, Any]) -> list[Id]:
    """Return the ids of the entries, in order."""
    return sorted([id for id in stream if id not in (LAST_ID, STATE)])


def entry_replies(stream: dict[Any, Any], ids: Sequence[Id]) -> list[object]:
    """Return the entries *ids* as a reply. A deleted entry has a null in place of its fields."""
    return [[b"%d-%d" % id, stream.get(id, NULL_ARRAY)] for id in ids]


def id_filter(first: bytes, last: bytes) -> Callable[[Id], bool]:
    """Return a function that tells whether an id lies between the bounds *first* and *last*."""
    if last == b"(0-0":
        raise Refused
    low, high = parse_id(first), parse_id(last, _PART_MAX)
    excluded = [id for word, id in ((first, low), (last, high)) if word.startswith(b"(")]
    return lambda each: low <= each <= high and each not in excluded


def open_state(stream: dict[Any, Any]) -> StreamState:
    """Return the counters and the groups of an opened *stream*, which the caller may change."""
    state: StreamState = stream.get(STATE, StreamState()).copy()
    if stream:
        stream[STATE] = state
    return state


def _remove(call: ModelCall, stream: dict[Any, Any], ids: Sequence[Id]) -> int:
    state, removed = open_state(stream), [id for id in ids if stream.pop(id, None)]
    if call.version >= GROUPS_SINCE:
        state.removed += len(removed)
        state.max_deleted = max([state.max_deleted, *removed]) if call.name == "XDEL" else state.max_deleted
    return len(removed)


def _trim(call: ModelCall, stream: dict[Any, Any], options: Sequence[bytes]) -> int:
    """Apply ``MAXLEN|MINID [=|~] threshold [LIMIT count]``, and return the number of removed entries."""
    limit, ids = at_least(option(options, b"LIMIT", b"0"), 0), entry_ids(stream)
    if has(options, b"LIMIT") and b"~" not in options:
        raise Refused
    words = [word for word in options if word not in (b"=", b"~")]
    if has(words, b"MINID"):
        old = [id for id in ids if id < parse_id(option(words, b"MINID"))]
    else:
        old = ids[::-1][at_least(option(words, b"MAXLEN", b"%d" % len(ids)), 0) :][::-1]
    return _remove(call, stream, old[: limit or None])


@models("XADD")
def _xadd(call: ModelCall, key: bytes, *arguments: bytes) -> object:
    # The generator gives each entry the field "field" first.
    position = [word.upper() for word in arguments].index(b"FIELD") - 1
    options, requested, fields = arguments[:position], arguments[position], list(arguments[position + 1 :])
    _trim(call, {}, options)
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
        id = following if requested == b"%d-*" % last[0] else parse_id(requested.rstrip(b"*"))
    if id <= last:
        raise Refused
    stream.update({LAST_ID: id, id: fields})
    _trim(call, stream, options)
    return b"%d-%d" % id


@models("XTRIM")
def _xtrim(call: ModelCall, key: bytes, *options: bytes) -> object:
    _trim(call, {}, options)  # Invalid options are reported before a wrong type.
    return _trim(call, call.open(key, "stream"), options)


@models("XDEL")
def _xdel(call: ModelCall, key: bytes, *ids: bytes) -> object:
    return _remove(call, call.open(key, "stream"), [parse_id(word) for word in ids])


@models("XLEN")
def _xlen(call: ModelCall, key: bytes) -> object:
    return len(entry_ids(call.read(key, "stream")))


@models("XRANGE XREVRANGE")
def _xrange(call: ModelCall, key: bytes, *arguments: bytes) -> object:
    step = -1 if call.name == "XREVRANGE" else 1
    in_range = id_filter(*arguments[:2][::step])
    stream, count = call.read(key, "stream"), int(option(arguments, b"COUNT", _PART_MAX))
    ids = list(filter(in_range, entry_ids(stream)))
    return NULL_ARRAY if stream and count <= 0 else entry_replies(stream, ids[::step][: max(count, 0)])


@models("XREAD")
def _xread(call: ModelCall, *arguments: bytes) -> object:
    count = max(0, int(option(arguments, b"COUNT", b"0")))
    rest = arguments[[word.upper() for word in arguments].index(b"STREAMS") + 1 :]
    found = []
    for key, after in zip(rest, rest[len(rest) // 2 :], strict=False):
        stream = call.read(key, "stream")
        if ids := [id for id in entry_ids(stream) if after != b"$" and id > parse_id(after)]:
            found.append([key, entry_replies(stream, ids[: count or None])])
    return KeyedReply(found) if found else NULL_ARRAY
