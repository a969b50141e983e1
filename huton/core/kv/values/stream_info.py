"""XPENDING and XINFO, which describe a stream and its consumer groups."""

from __future__ import annotations

from itertools import islice
from typing import Final

from huton.core.kv.limits import INTEGER_MAX
from huton.core.kv.redis.arguments import SYNTAX_ERROR, parse_integer
from huton.core.kv.redis.call_context import CallContext
from huton.core.kv.redis.command_table import SLOW_READ, Words, command
from huton.core.kv.redis.replies import NULL_ARRAY, Reply, command_error
from huton.core.kv.trees.groups import UNKNOWN, Consumer, Group
from huton.core.kv.values.stream_groups import (
    SUBCOMMAND_KEY,
    ReplySize,
    Stream,
    help_reply,
    option_error,
    parse_subcommand,
)
from huton.core.kv.values.streams import GROUPS_SINCE, format_id, pack_id, parse_bound

FULL_COUNT_DEFAULT: Final = 10
"""The length of each list of entries in the reply to ``XINFO STREAM key FULL``."""


@command("stream", b"XPENDING", -3, "Describe the pending entries of a group", SLOW_READ, since=GROUPS_SINCE)
def describe_pending(call: CallContext, words: Words) -> Reply:
    """``XPENDING key group [[IDLE min-idle] start end count [consumer]]``."""
    size = ReplySize(call)
    if len(words) == 3:
        return _pending_summary(Stream(call, words[1]).group(words[2]), size)
    if not 6 <= len(words) <= 9:
        raise command_error(SYNTAX_ERROR)
    idle_min, rest = (parse_integer(words[4]), words[5:]) if words[3].upper() == b"IDLE" else (0, words[3:])
    if len(rest) < 3:
        raise command_error(SYNTAX_ERROR)
    count = max(0, parse_integer(rest[2]))
    first, last = pack_id(parse_bound(rest[0], is_end=False)), pack_id(parse_bound(rest[1], is_end=True))
    stream = Stream(call, words[1])
    group, consumer = stream.group(words[2]), None
    if len(rest) > 3 and (consumer := group.consumer(rest[3])) is None:
        return []
    if idle_min > 0:
        entries = group.pending_since(stream.now - idle_min, consumer, first, last)
    else:
        entries = group.pending(consumer, first, last)
    return [
        [format_id(id), size.add(group.consumer_name(owner)), stream.idle(delivered_at), deliveries]
        for id, owner, delivered_at, deliveries in islice(entries, count)
    ]


def _pending_summary(group: Group, size: ReplySize) -> Reply:
    total = group.count_pending()
    if not total:
        return [0, None, None, NULL_ARRAY]
    owners = [
        [size.add(each.name), b"%d" % count] for each in group.consumers() if (count := group.count_pending(each))
    ]
    return [total, format_id(next(group.pending()).id), format_id(next(group.pending(reverse=True)).id), owners]


@command("stream", b"XINFO", -2, "Describe a stream or its groups", SLOW_READ, SUBCOMMAND_KEY, since=GROUPS_SINCE)
def describe(call: CallContext, words: Words) -> Reply:
    """``XINFO STREAM key [FULL [COUNT count]]``, ``XINFO GROUPS key`` and ``XINFO CONSUMERS key group``."""
    subcommand = parse_subcommand(words)
    if subcommand == b"HELP":
        return help_reply(b"XINFO")
    stream, size = Stream(call, words[2]), ReplySize(call)
    if not stream.exists:
        raise command_error("no such key")
    if subcommand == b"STREAM":
        return _describe_stream(stream, words, size)
    if subcommand == b"GROUPS":
        return [
            {
                b"name": size.add(group.name),
                b"consumers": group.count_consumers(),
                b"pending": group.count_pending(),
                **_progress(stream, group),
            }
            for group in stream.groups
        ]
    group = stream.subcommand_group(words[3])
    return [
        {
            b"name": size.add(consumer.name),
            b"pending": group.count_pending(consumer),
            b"idle": stream.idle(consumer.seen_at),
            b"inactive": UNKNOWN if consumer.active_at == UNKNOWN else stream.idle(consumer.active_at),
        }
        for consumer in group.consumers()
    ]


def _progress(stream: Stream, group: Group) -> dict[bytes, Reply]:
    read = stream.entries_added
    if stream.entries:
        read = group.entries_read if stream.is_counted(group) else stream.entries_up_to(group.last_id)
    return {
        b"last-delivered-id": format_id(group.last_id),
        b"entries-read": None if group.entries_read == UNKNOWN else group.entries_read,
        b"lag": None if read == UNKNOWN else stream.entries_added - read,
    }


def _describe_stream(stream: Stream, words: Words, size: ReplySize) -> Reply:
    entries = stream.entries
    info: dict[bytes, Reply] = {
        b"length": len(entries),
        b"radix-tree-keys": 0,  # huton has no radix tree, but some clients require these fields.
        b"radix-tree-nodes": 0,
        b"last-generated-id": format_id(stream.metadata.last_id),
        b"max-deleted-entry-id": format_id(stream.metadata.max_deleted_id),
        b"entries-added": stream.entries_added,
        b"recorded-first-entry-id": format_id(stream.first_id),
    }
    if len(words) == 3:
        info[b"groups"] = len(stream.groups)
        info[b"first-entry"] = size.entry(*entries.at(0)) if entries else None
        info[b"last-entry"] = size.entry(*entries.at(len(entries) - 1)) if entries else None
        return info
    if (len(words), [word.upper() for word in words[3:5]]) not in ((4, [b"FULL"]), (6, [b"FULL", b"COUNT"])):
        raise option_error(words)
    count = parse_integer(words[5]) if len(words) == 6 else -1
    count = FULL_COUNT_DEFAULT if count < 0 else count or INTEGER_MAX
    info[b"entries"] = [size.entry(id, fields) for id, fields in entries.items(0, count)]
    info[b"groups"] = [_describe_group(stream, group, count, size) for group in stream.groups]
    return info


def _describe_group(stream: Stream, group: Group, count: int, size: ReplySize) -> Reply:
    def pending(consumer: Consumer | None) -> dict[bytes, Reply]:
        rows: list[Reply] = []
        for id, owner, delivered_at, deliveries in islice(group.pending(consumer), count):
            name = [size.add(group.consumer_name(owner))] if consumer is None else []
            rows.append([size.add(format_id(id)), *name, delivered_at + stream.clock_lag, deliveries])
        return {b"pel-count": group.count_pending(consumer), b"pending": rows}

    consumers: list[Reply] = [
        {
            b"name": size.add(consumer.name),
            b"seen-time": consumer.seen_at + stream.clock_lag,
            b"active-time": UNKNOWN if consumer.active_at == UNKNOWN else consumer.active_at + stream.clock_lag,
            **pending(consumer),
        }
        for consumer in group.consumers()
    ]
    return {b"name": size.add(group.name), **_progress(stream, group), **pending(None), b"consumers": consumers}
