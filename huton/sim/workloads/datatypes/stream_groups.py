"""The model of the commands on consumer groups. Its pending entries are one dict, which every command scans."""

from __future__ import annotations

from typing import Any, Final

from huton.core.kv.redis.replies import NULL_ARRAY, KeyedReply
from huton.sim.option_types import MS
from huton.sim.workloads.datatypes.generator import UNIX_TIME_NS
from huton.sim.workloads.datatypes.store import (
    LAST_ID,
    STATE,
    GroupState,
    Id,
    ModelCall,
    Refused,
    StreamState,
    at_least,
    has,
    models,
    option,
)
from huton.sim.workloads.datatypes.streams import entry_ids, entry_replies, id_filter, open_state, parse_id

_UNIX_MS: Final = UNIX_TIME_NS // MS


def _text(id: Id) -> bytes:
    return b"%d-%d" % id


class _Stream:
    """The stream at *key*, opened for changes. *now* is the time on its clock, and *lag* converts that to Unix time."""

    def __init__(self, call: ModelCall, key: bytes) -> None:
        self.data = call.open(key, "stream")
        self.state = open_state(self.data)
        self.ids = entry_ids(self.data)
        self.added = len(self.ids) + self.state.removed
        self.now = call.time // MS + self.state.clock_offset
        self.lag = round(_UNIX_MS - self.now, -3)

    def group(self, name: bytes) -> GroupState:
        if name not in self.state.groups:
            raise Refused("NOGROUP")
        return self.state.groups[name]

    def see(self, group: GroupState, consumer: bytes, *, is_active: bool = False) -> None:
        group.consumers[consumer] = self.now, self.now if is_active else group.consumers.get(consumer, (0, -1))[1]

    def count_read(self, group: GroupState, id: Id) -> int | None:
        """Return the number of entries up to *id*, which is the group's last delivered id or the next one."""
        if not self.ids:
            return self.added
        if group.read is not None and self.ids[0] <= group.last_id > self.state.max_deleted:
            return group.read + (id != group.last_id)
        if id == self.data[LAST_ID] or id <= self.ids[0] > self.state.max_deleted:
            return self.added - len([other for other in self.ids if other > id])
        return None

    def progress(self, group: GroupState) -> dict[bytes, object]:
        read = self.count_read(group, group.last_id)
        lag = None if read is None else self.added - read
        return {b"last-delivered-id": _text(group.last_id), b"entries-read": group.read, b"lag": lag}


def _pending(group: GroupState, consumer: bytes | None = None) -> list[Id]:
    return [id for id in sorted(group.pending) if consumer in (None, group.pending[id][0])]


@models("XGROUP")
def _xgroup(call: ModelCall, subcommand: bytes, key: bytes, name: bytes, *arguments: bytes) -> object:
    subcommand, read = subcommand.upper(), at_least(option(arguments, b"ENTRIESREAD", b"-1"), -1)
    if not call.read(key, "stream"):
        if not has(arguments, b"MKSTREAM"):
            raise Refused
        call.open(key, "stream").update({LAST_ID: (0, 0), STATE: StreamState()})
    stream = _Stream(call, key)
    groups = stream.state.groups
    if subcommand == b"DESTROY":
        return int(groups.pop(name, None) is not None)
    if subcommand == b"CREATE":
        if name in groups:
            raise Refused("BUSYGROUP")
        if not groups:
            stream.state.clock_offset = _UNIX_MS - call.time // MS
        groups[name] = GroupState()
    group, argument = stream.group(name), arguments[0]
    if subcommand == b"CREATECONSUMER":
        is_new = argument not in group.consumers
        group.consumers.setdefault(argument, (stream.now, -1))
        return int(is_new)
    if subcommand == b"DELCONSUMER":
        group.consumers.pop(argument, None)
        return len([group.pending.pop(id) for id in _pending(group, argument)])
    group.last_id = stream.data[LAST_ID] if argument == b"$" else parse_id(argument)
    group.read = None if read < 0 else read
    return "OK"


@models("XSETID")
def _xsetid(call: ModelCall, key: bytes, word: bytes, *options: bytes) -> object:
    id, deleted = parse_id(word), parse_id(option(options, b"MAXDELETEDID", b"0"))
    if deleted > id or int(option(options, b"ENTRIESADDED", 0)) < 0:
        raise Refused
    stream = _Stream(call, key)
    if not stream.data or id < max([stream.state.max_deleted, *stream.ids]):
        raise Refused
    stream.data[LAST_ID] = id
    stream.state.removed = at_least(option(options, b"ENTRIESADDED", stream.added), len(stream.ids)) - len(stream.ids)
    if any(deleted):
        stream.state.max_deleted = deleted
    return "OK"


@models("XREADGROUP")
def _xreadgroup(call: ModelCall, _: bytes, name: bytes, consumer: bytes, *arguments: bytes) -> object:
    count = max(0, int(option(arguments, b"COUNT", b"0"))) or None
    rest = arguments[[word.upper() for word in arguments].index(b"STREAMS") + 1 :]
    found = []
    for key, after in zip(rest, rest[len(rest) // 2 :], strict=False):
        stream = _Stream(call, key)
        group = stream.group(name)
        stream.see(group, consumer)
        if after != b">":
            ids = [id for id in _pending(group, consumer) if id > parse_id(after)][:count]
            group.pending |= {id: (consumer, stream.now, group.pending[id][2] + 1) for id in ids if id in stream.data}
        elif not (ids := [id for id in stream.ids if id > group.last_id][:count]):
            continue
        for id in ids if after == b">" else ():
            group.last_id, group.read = id, stream.count_read(group, id)
            if not has(arguments, b"NOACK"):
                group.pending[id] = consumer, stream.now, 1
                stream.see(group, consumer, is_active=True)
        found.append([key, entry_replies(stream.data, ids)])
    return KeyedReply(found) if found else NULL_ARRAY


@models("XACK")
def _xack(call: ModelCall, key: bytes, name: bytes, *ids: bytes) -> object:
    group = _Stream(call, key).state.groups.get(name, GroupState())
    return sum([group.pending.pop(parse_id(word), None) is not None for word in ids])


@models("XCLAIM XAUTOCLAIM")
def _xclaim(call: ModelCall, key: bytes, name: bytes, consumer: bytes, idle: bytes, *arguments: bytes) -> object:
    is_auto, only_ids = call.name == "XAUTOCLAIM", has(arguments, b"JUSTID")
    count = at_least(option(arguments, b"COUNT", b"100"), 1) if is_auto else len(arguments)
    stream = _Stream(call, key)
    group, now = stream.group(name), stream.now
    if is_auto:
        left = list(filter(id_filter(arguments[0], b"+"), _pending(group)))
    else:
        left = list(map(parse_id, arguments[: [word.isalpha() for word in (*arguments, b"END")].index(True)]))
    group.last_id = max(group.last_id, parse_id(option(arguments, b"LASTID", b"0")))
    time = int(option(arguments, b"TIME", now + stream.lag)) - stream.lag - int(option(arguments, b"IDLE", 0))
    retries = int(option(arguments, b"RETRYCOUNT", -1))
    claimed: list[Id] = []
    deleted: list[Id] = []
    for _ in left[: 10 * count]:
        if len(claimed) + len(deleted) == count:
            break
        id = left.pop(0)
        old = group.pending.get(id)
        if id not in stream.data:
            deleted += [id] if group.pending.pop(id, None) else []
        elif now - old[1] >= int(idle) if old else has(arguments, b"FORCE"):
            deliveries = retries if retries >= 0 else (old[2] if old else 1) + (not only_ids)
            group.pending[id] = consumer, min(time, now), deliveries
            claimed.append(id)
    stream.see(group, consumer, is_active=bool(claimed))
    reply = list(map(_text, claimed)) if only_ids else entry_replies(stream.data, claimed)
    return [_text(left[0]) if left else b"0-0", reply, list(map(_text, deleted))] if is_auto else reply


@models("XPENDING")
def _xpending(call: ModelCall, key: bytes, name: bytes, *arguments: bytes) -> object:
    first, last, count, *consumer = arguments[2 * has(arguments, b"IDLE") :] or (b"-", b"+", b"0")
    in_range, stream = id_filter(first, last), _Stream(call, key)
    group = stream.group(name)
    ids = list(filter(in_range, _pending(group, *consumer)))
    if arguments:
        entries = [(id, *group.pending[id]) for id in ids]
        latest = stream.now - int(option(arguments, b"IDLE", 0))
        rows = [[_text(id), owner, stream.now - time, tries] for id, owner, time, tries in entries if time <= latest]
        return rows[: max(0, int(count))]
    owners = [[owner, b"%d" % len(own)] for owner in sorted(group.consumers) if (own := _pending(group, owner))]
    return [len(ids), _text(ids[0]), _text(ids[-1]), owners] if ids else [0, None, None, NULL_ARRAY]


@models("XINFO")
def _xinfo(call: ModelCall, subcommand: bytes, key: bytes, *arguments: bytes) -> object:
    stream = _Stream(call, key)
    groups, entries = sorted(stream.state.groups.items()), entry_replies(stream.data, stream.ids)
    if not stream.data:
        raise Refused
    if subcommand.upper() == b"GROUPS":
        return [
            {b"name": name, b"consumers": len(each.consumers), b"pending": len(each.pending), **stream.progress(each)}
            for name, each in groups
        ]
    if subcommand.upper() == b"CONSUMERS":
        group = stream.group(arguments[0])
        return [
            {b"name": name, b"pending": len(_pending(group, name)), b"idle": stream.now - seen}
            | {b"inactive": -1 if active < 0 else stream.now - active}
            for name, (seen, active) in sorted(group.consumers.items())
        ]
    info: dict[bytes, object] = {
        b"length": len(entries),
        b"radix-tree-keys": 0,
        b"radix-tree-nodes": 0,
        b"last-generated-id": _text(stream.data[LAST_ID]),
        b"max-deleted-entry-id": _text(stream.state.max_deleted),
        b"entries-added": stream.added,
        b"recorded-first-entry-id": _text(min(stream.ids, default=(0, 0))),
    }
    if not arguments:
        ends = entries or [None]
        return info | {b"groups": len(groups), b"first-entry": ends[0], b"last-entry": ends[-1]}
    count = int(option(arguments, b"COUNT", -1))
    shown = slice(10 if count < 0 else count or None)
    return info | {b"entries": entries[shown], b"groups": [_full_group(stream, *item, shown) for item in groups]}


def _full_group(stream: _Stream, name: bytes, group: GroupState, shown: slice) -> object:
    def pending(consumer: bytes | None) -> dict[bytes, Any]:
        entries = [(_text(id), *group.pending[id]) for id in _pending(group, consumer)]
        rows = [[id, *[owner] * (consumer is None), time + stream.lag, tries] for id, owner, time, tries in entries]
        return {b"pel-count": len(rows), b"pending": rows[shown]}

    consumers = [
        {b"name": owner, b"seen-time": seen + stream.lag, b"active-time": -1 if active < 0 else active + stream.lag}
        | pending(owner)
        for owner, (seen, active) in sorted(group.consumers.items())
    ]
    return {b"name": name, **stream.progress(group), **pending(None), b"consumers": consumers}
