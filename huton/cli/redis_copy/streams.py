"""Read a stream as the commands that rebuild it: its entries, counters, consumer groups and pending entries."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from huton.cli.redis_copy.values import PAGE_ITEMS, Command, KeyInfo, Store, read_range, to_dict

SEQUENCES: Final = 1 << 64
"""The number of ids in one millisecond."""


def stream_commands(store: Store, info: KeyInfo, key: bytes, *, idle_times: bool = True) -> Iterator[Command]:
    """Yield the commands that create a copy of the stream *info* at *key*, which must not exist."""
    # The stream's last id is read last, so it covers every delivered entry, unless XSETID has lowered it.
    groups = [to_dict(group) for group in store.call(b"XINFO", b"GROUPS", info.key)]
    names = [group[b"name"] for group in groups]
    last_pending = {name: store.call(b"XPENDING", info.key, name)[2] or b"0-0" for name in names}
    stream = to_dict(store.call(b"XINFO", b"STREAM", info.key))
    last_id = stream[b"last-generated-id"]
    # Only MKSTREAM creates a stream without using up an id.
    yield b"XGROUP", b"CREATE", key, b"copy", b"0", b"MKSTREAM"
    yield b"XGROUP", b"DESTROY", key, b"copy"
    for name in names:
        yield b"XGROUP", b"CREATE", key, name, b"0"
        for consumer in store.call(b"XINFO", b"CONSUMERS", info.key, name):
            yield b"XGROUP", b"CREATECONSUMER", key, name, to_dict(consumer)[b"name"]

    rows = merge(
        _read_rows(store, info.key, None, last_id, info.page_length),
        *(_read_rows(store, info.key, name, last_pending[name], max(PAGE_ITEMS // len(names), 10)) for name in names),
        key=itemgetter(0),
    )
    is_empty = True
    for number, same_id in groupby(rows, itemgetter(0)):
        id, by_group = _format_id(number), {name: row for _, name, row in same_id}
        entry = by_group.pop(None, None)
        # An entry stays pending after it was deleted. XCLAIM needs it to exist, so it gets a placeholder.
        yield b"XADD", key, id, *(entry[1] if entry else (b"", b""))
        for name, (_, consumer, idle_ms, deliveries) in by_group.items():
            options = b"IDLE", b"%d" % (idle_ms if idle_times else 0), b"RETRYCOUNT", b"%d" % deliveries
            yield b"XCLAIM", key, name, consumer, b"0", id, *options, b"FORCE", b"JUSTID"
        if entry:
            is_empty = False
        else:  # XDEL records the highest deleted id, which XSETID cannot reset to zero.
            yield (b"XTRIM", key, b"MAXLEN", b"0") if is_empty else (b"XDEL", key, id)

    yield b"XSETID", key, last_id
    for group in groups:
        yield b"XGROUP", b"SETID", key, group[b"name"], group[b"last-delivered-id"]
    if b"entries-added" in stream:  # Since Redis 7.0.
        counters = b"ENTRIESADDED", b"%d" % stream[b"entries-added"], b"MAXDELETEDID", stream[b"max-deleted-entry-id"]
        yield b"XSETID", key, last_id, *counters
        for group in groups:
            if (read := group[b"entries-read"]) is not None:
                yield (
                    b"XGROUP",
                    b"SETID",
                    key,
                    group[b"name"],
                    group[b"last-delivered-id"],
                    b"ENTRIESREAD",
                    b"%d" % read,
                )


def streams_are_equal(source: Store, target: Store, info: KeyInfo) -> bool:
    """Compare everything but idle times, and the counters that an old source lacks."""
    expected, found = (stream_commands(store, info, b"", idle_times=False) for store in (source, target))
    if not all(command == next(found, None) for command in expected):
        return False
    return next(found, (b"XSETID",))[0] == b"XSETID"


def _read_rows(store: Store, key: bytes, group: bytes | None, last_id: bytes, count: int) -> Iterator[Any]:
    """Yield (numeric id, *group*, row) for the pending entries of *group*, or for all entries if it is None."""
    start, end = 0, _parse_id(last_id)

    def command_for(count: int) -> Command:
        if group is None:
            return b"XRANGE", key, _format_id(start), last_id, b"COUNT", b"%d" % count
        return b"XPENDING", key, group, _format_id(start), last_id, b"%d" % count

    while start <= end and (rows := read_range(store, command_for, count)):
        yield from ((_parse_id(row[0]), group, row) for row in rows)
        start = _parse_id(rows[-1][0]) + 1


def _parse_id(id: bytes) -> int:
    milliseconds, sequence = id.split(b"-")
    return int(milliseconds) * SEQUENCES + int(sequence)


def _format_id(number: int) -> bytes:
    return b"%d-%d" % divmod(number, SEQUENCES)
