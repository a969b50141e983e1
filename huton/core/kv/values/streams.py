"""The commands on the entries of streams. ``huton.core.kv.values.stream_groups`` has those on consumer groups.

A stream is a tree that maps each entry's id to its fields, encoded as a MessagePack array. An id is a pair of 64-bit
numbers, milliseconds and a sequence number; this module handles it as one 128-bit integer. The stream's metadata has
the highest id that it has ever had, so an empty stream continues to exist.
"""

from __future__ import annotations

import re
from typing import Final

import attrs
import msgspec

from huton._util.pacing import pace
from huton.core.kv.limits import INTEGER_MAX
from huton.core.kv.redis.arguments import SYNTAX_ERROR, parse_integer
from huton.core.kv.redis.call_context import CallContext
from huton.core.kv.redis.command_table import DELETE, NO_KEYS, READ, SLOW_READ, WRITE, Words, arity_error, command
from huton.core.kv.redis.replies import NULL_ARRAY, KeyedReply, Reply, command_error
from huton.core.kv.trees.collection import STREAM, Collection
from huton.core.kv.trees.pages import decode_body
from huton.core.kv.trees.stream_metadata import ID_BYTES, ZERO_ID, StreamMetadata
from huton.core.kv.trees.tree import Tree
from huton.core.kv.values.elements import collect

GROUPS_SINCE: Final = 10
"""The data version that introduced consumer groups, and from which a stream counts its removed entries."""

PART_MAX: Final = (1 << 64) - 1
ID_MAX: Final = (1 << 128) - 1

FIELDS_PER_UNIT: Final = 2
"""The names and values that one unit of work decodes. A short one needs far more memory than its stored form."""

INVALID_ID: Final = "Invalid stream ID specified as stream command argument"

_READ_OPTIONS: Final = {b"NOACK": 0, b"COUNT": 1, b"BLOCK": 1, b"GROUP": 2}
"""The number of arguments of each option of XREAD and XREADGROUP."""

_ID: Final = re.compile(rb"\+?(\d{1,20})(?:-\+?(\d{1,20}))?")
_FIELDS_DECODER: Final = msgspec.msgpack.Decoder(list[bytes])


def pack_id(id: int) -> bytes:
    """Return the stored form of *id*."""
    return id.to_bytes(ID_BYTES, "big")


def format_id(key: bytes) -> bytes:
    """Return the id that is stored as *key* in the form ``milliseconds-sequence``."""
    return b"%d-%d" % divmod(int.from_bytes(key, "big"), PART_MAX + 1)


def last_id(record: bytes | None) -> bytes:
    """Return the highest id that the stream in a key's *record* has had, or ``0-0`` if there is no record."""
    return format_id(b"" if record is None else decode_body(record)[4][:ID_BYTES])


def decode_fields(value: bytes) -> list[bytes]:
    """Return the names and values of an entry's fields, in turn."""
    return _FIELDS_DECODER.decode(value)


def parse_id(text: bytes, default_sequence: int = 0) -> int:
    """Parse ``milliseconds[-sequence]``, or raise ``CommandFailed``."""
    pace(3)
    match = _ID.fullmatch(text)
    parts = (-1, -1) if match is None else (int(match[1]), int(match[2] or default_sequence))
    if not all(0 <= part <= PART_MAX for part in parts):
        raise command_error(INVALID_ID)
    return parts[0] << 64 | parts[1]


def _with_first_sequence(text: bytes) -> bytes:
    """Turn the id ``milliseconds-*`` into ``milliseconds-0``."""
    return text[:-1] + b"0" if text.endswith(b"-*") else text


def _rank(entries: Tree, id: int) -> int:
    """Return the number of entries whose id is less than *id*, which may be above ``ID_MAX``."""
    return len(entries) if id > ID_MAX else entries.rank(pack_id(id))


def _read(call: CallContext, entries: Tree, start: int, stop: int, *, reverse: bool = False) -> list[Reply]:
    values = collect(call, entries.values(start, stop, reverse=reverse), stop - start)
    keys = entries.keys(start, stop, reverse=reverse)
    return [entry_reply(call, key, value) for key, value in zip(keys, values, strict=True)]


def entry_reply(call: CallContext, key: bytes, value: bytes) -> Reply:
    """Return the id and the fields of the entry that is stored as *key* and *value*."""
    fields = decode_fields(value)
    call.environment.meter.spend(len(fields) // FIELDS_PER_UNIT)
    return [format_id(key), fields]


# ---------------------------------------------------------------------- adding and removing


class _WriteOptions:
    """The options of XADD or XTRIM.

    huton trims exactly even if the threshold has the prefix ``~``, which in Redis allows more entries to remain.

    Attributes:
        end: the position of the first word after the options.
        creates: false if the command has the option NOMKSTREAM.
    """

    def __init__(self, words: Words, *, is_add: bool) -> None:
        self.creates = True
        self._strategy, self._threshold, self._limit = b"", 0, -1
        is_approximate, position = False, 2
        while position < len(words):
            option, more = words[position].upper(), len(words) - position - 1
            if option in (b"MAXLEN", b"MINID") and more:
                if self._strategy:
                    raise command_error("syntax error, MAXLEN and MINID options at the same time are not compatible")
                is_approximate = more >= 2 and words[position + 1] == b"~"
                position += 2 if more >= 2 and words[position + 1] in (b"~", b"=") else 1
                self._strategy = option
                self._threshold = (parse_id if option == b"MINID" else parse_integer)(words[position])
                if self._threshold < 0:
                    raise command_error("The MAXLEN argument must be >= 0.")
            elif option == b"LIMIT" and more:
                position += 1
                self._limit = parse_integer(words[position])
                if self._limit < 0:
                    raise command_error("The LIMIT argument must be >= 0.")
            elif option == b"NOMKSTREAM" and is_add:
                self.creates = False
            elif is_add:
                if option != b"*":
                    parse_id(_with_first_sequence(option))
                break
            else:
                raise command_error(SYNTAX_ERROR)
            position += 1
        self.end = position
        if self._limit > 0 and not self._strategy:
            raise command_error("syntax error, LIMIT cannot be used without specifying a trimming strategy")
        if not is_add and not self._strategy:
            raise command_error("syntax error, XTRIM must be called with a trimming strategy")
        if self._limit >= 0 and not is_approximate:
            raise command_error("syntax error, LIMIT cannot be used without the special ~ option")

    def trim(self, entries: Tree) -> int:
        """Remove the oldest *entries* as the options demand, and return their number."""
        if not self._strategy:
            return 0
        count = len(entries) - self._threshold if self._strategy == b"MAXLEN" else _rank(entries, self._threshold)
        return entries.remove_range(0, min(count, self._limit) if self._limit > 0 else count)


@command("stream", b"XADD", -5, "Append an entry", WRITE)
def add_entry(call: CallContext, words: Words) -> Reply:
    """``XADD key [NOMKSTREAM] [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value [field value ...]``."""
    options = _WriteOptions(words, is_add=True)
    fields = words[options.end + 1 :]
    if not fields or len(fields) % 2:
        raise arity_error(words)
    requested = words[options.end]
    if not requested.endswith(b"*") and not parse_id(requested):
        raise command_error("The ID specified in XADD must be greater than 0-0")
    stream = call.collection(words[1], STREAM)
    if not stream.metadata and not options.creates:
        return None
    key, entries = pack_id(_next_id(call, stream, requested)), stream.trees[0]
    entries.insert(len(entries), key, msgspec.msgpack.encode(fields))
    stream.set_metadata(key + stream.metadata[ID_BYTES:])
    _count_removed(call, stream, options.trim(entries))
    return format_id(key)


def _count_removed(call: CallContext, stream: Collection, count: int, deleted_id: bytes = ZERO_ID) -> int:
    """Record the removal of *count* entries, from which the lag of a group is computed. Return *count*."""
    if count and call.data_version >= GROUPS_SINCE:
        metadata = StreamMetadata.decode(stream.metadata)
        metadata.removed += count
        metadata.max_deleted_id = max(metadata.max_deleted_id, deleted_id)
        stream.set_metadata(metadata.encode())
    return count


def _next_id(call: CallContext, stream: Collection, requested: bytes) -> int:
    last = int.from_bytes(stream.metadata[:ID_BYTES], "big")
    if last == ID_MAX:
        raise command_error("The stream has exhausted the last possible ID, unable to add more items")
    if requested == b"*":
        # The clocks of the nodes differ, so the time alone would not give ascending ids.
        return max(last + 1, call.environment.unix_time // 1_000_000 << 64)
    id = parse_id(_with_first_sequence(requested))
    if requested.endswith(b"-*") and id >> 64 == (last + 1) >> 64 == last >> 64:
        id = last + 1
    if id <= last:
        raise command_error("The ID specified in XADD is equal or smaller than the target stream top item")
    return id


@command("stream", b"XTRIM", -4, "Remove the oldest entries", DELETE)
def trim(call: CallContext, words: Words) -> Reply:
    """``XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count]``: reply with the number of removed entries."""
    options, stream = _WriteOptions(words, is_add=False), call.collection(words[1], STREAM)
    return _count_removed(call, stream, options.trim(stream.trees[0]))


@command("stream", b"XDEL", -3, "Remove entries", DELETE)
def delete_entries(call: CallContext, words: Words) -> Reply:
    """``XDEL key id [id ...]``: reply with the number of entries that existed."""
    stream = call.collection(words[1], STREAM)
    ids = [parse_id(word) for word in words[2:]] if stream.metadata else []
    deleted = [key for key in map(pack_id, ids) if stream.trees[0].remove(key)]
    return _count_removed(call, stream, len(deleted), max(deleted, default=ZERO_ID))


@command("stream", b"XSETID", -3, "Set the last id and the counters", WRITE, since=GROUPS_SINCE)
def set_last_id(call: CallContext, words: Words) -> Reply:
    """``XSETID key id [ENTRIESADDED count] [MAXDELETEDID id]``."""
    too_small = "The ID specified in XSETID is smaller than"
    id, added, deleted_id = pack_id(parse_id(words[2])), None, ZERO_ID
    for position in range(3, len(words), 2):
        option = words[position].upper() if position + 1 < len(words) else b""
        if option == b"ENTRIESADDED":
            if (added := parse_integer(words[position + 1])) < 0:
                raise command_error("entries_added must be positive")
        elif option != b"MAXDELETEDID":
            raise command_error(SYNTAX_ERROR)
        elif (deleted_id := pack_id(parse_id(words[position + 1]))) > id:
            raise command_error(f"{too_small} the provided max_deleted_entry_id")
    stream = call.collection(words[1], STREAM)
    if not stream.metadata:
        raise command_error("no such key")
    metadata = StreamMetadata.decode(stream.metadata)
    if id < metadata.max_deleted_id:
        raise command_error(f"{too_small} current max_deleted_entry_id")
    if id < next(stream.trees[0].keys(reverse=True), ZERO_ID):
        raise command_error(f"{too_small} the target stream top item")
    metadata.last_id = id
    metadata.max_deleted_id = metadata.max_deleted_id if deleted_id == ZERO_ID else deleted_id
    metadata.removed = metadata.removed if added is None else added - len(stream)
    if metadata.removed < 0:
        raise command_error("The entries_added specified in XSETID is smaller than the target stream length")
    stream.set_metadata(metadata.encode())
    return "OK"


# ---------------------------------------------------------------------- reading


@command("stream", b"XLEN", 2, "Count the entries", READ)
def count_entries(call: CallContext, words: Words) -> Reply:
    """``XLEN key``."""
    return len(call.open(words[1], STREAM))


@command("stream", b"XRANGE", -4, "Return a range of entries", SLOW_READ)
@command("stream", b"XREVRANGE", -4, "Return a range of entries, newest first", SLOW_READ)
def get_range(call: CallContext, words: Words) -> Reply:
    """``XRANGE key start end [COUNT count]`` and ``XREVRANGE key end start [COUNT count]``."""
    reverse = words[0].upper() == b"XREVRANGE"
    first, last = parse_bound(words[2 + reverse], is_end=False), parse_bound(words[3 - reverse], is_end=True)
    count = None
    for position in range(4, len(words), 2):
        if words[position].upper() != b"COUNT" or position + 1 == len(words):
            raise command_error(SYNTAX_ERROR)
        count = max(0, parse_integer(words[position + 1]))
    stream = call.collection(words[1], STREAM)
    if count == 0 and stream.metadata:
        return NULL_ARRAY
    entries = stream.trees[0]
    start = _rank(entries, first)
    stop = max(start, _rank(entries, last + 1))
    if count is not None and count < stop - start:
        start, stop = (stop - count, stop) if reverse else (start, start + count)
    return _read(call, entries, start, stop, reverse=reverse)


def parse_bound(text: bytes, *, is_end: bool) -> int:
    """Return the first or the last id of a range. A bound that starts with ``(`` is exclusive."""
    if text in (b"-", b"+"):
        return 0 if text == b"-" else ID_MAX
    id = parse_id(text.removeprefix(b"("), PART_MAX if is_end else 0)
    if text.startswith(b"("):
        id += -1 if is_end else 1
    if not 0 <= id <= ID_MAX:
        raise command_error(f"invalid {'end' if is_end else 'start'} ID for the interval")
    return id


@attrs.frozen
class ReadRequest:
    """The parsed arguments of XREAD or XREADGROUP.

    Attributes:
        keys, ids: the streams, and for each the id after which to read. The id ``$`` stands for the stream's last id.
        count: the maximum number of entries for each stream; 0 means no limit.
        timeout_ms: the argument of BLOCK, or None if the command does not wait.
        group, consumer: the arguments of GROUP.
        needs_ack: false if the command has the option NOACK.
    """

    keys: Words
    ids: Words
    count: int
    timeout_ms: int | None
    group: bytes
    consumer: bytes
    needs_ack: bool


def parse_read(words: Words, data_version: int = GROUPS_SINCE) -> ReadRequest:
    """Parse the *words* of XREAD or XREADGROUP, or raise ``CommandFailed``."""
    name = words[0].lower().decode()
    count, timeout_ms, needs_ack, position = 0, None, True, 1
    names: Words = ()
    while position < len(words):
        option, more = words[position].upper(), len(words) - position - 1
        if option == b"STREAMS" and more:
            if more % 2:
                raise command_error(
                    f"Unbalanced '{name}' list of streams: for each stream key an ID or "
                    f"'{'$' if name == 'xread' else '>'}' must be specified."
                )
            if name != "xread" and not names:
                raise command_error("Missing GROUP option for XREADGROUP")
            group, consumer = names or (b"", b"")
            keys, ids = words[-more : -more // 2], words[-more // 2 :]
            return ReadRequest(keys, ids, count, timeout_ms, group, consumer, needs_ack)
        if more < _READ_OPTIONS.get(option, len(words)):
            break
        if option == b"COUNT":
            count = max(0, parse_integer(words[position + 1]))
        elif option == b"BLOCK":
            timeout_ms = _parse_timeout(words[position + 1], data_version)
        elif name == "xread":
            message = f"The {option.decode()} option is only supported by XREADGROUP. You called XREAD instead."
            raise command_error(message if data_version >= GROUPS_SINCE else SYNTAX_ERROR)
        elif option == b"GROUP":
            names = words[position + 1 : position + 3]
        else:
            needs_ack = False
        position += 1 + _READ_OPTIONS[option]
    raise command_error(SYNTAX_ERROR)


def _parse_timeout(argument: bytes, data_version: int) -> int:
    timeout_ms = parse_integer(argument, "timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise command_error("timeout is negative")
    if timeout_ms > INTEGER_MAX - (1 << 40) and data_version >= GROUPS_SINCE:
        raise command_error("timeout is out of range")  # Redis adds the Unix time, which is more than 2^40 ms.
    return timeout_ms


@command("stream", b"XREAD", -4, "Return the entries after an id", SLOW_READ, NO_KEYS)
def read_streams(call: CallContext, words: Words) -> Reply:
    """``XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]``, without waiting."""
    request = parse_read(words, call.data_version)
    found: list[list[Reply]] = []
    total = 0
    for key, after in zip(request.keys, request.ids, strict=True):
        entries = call.open(key, STREAM)
        if after == b">" and call.data_version >= GROUPS_SINCE:
            raise command_error(
                "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
            )
        start = len(entries) if after == b"$" else _rank(entries, parse_id(after) + 1)
        stop = min(len(entries), start + (request.count or len(entries)))
        total += stop - start
        call.check_reply(total)
        if start < stop:
            found.append([key, _read(call, entries, start, stop)])
    return KeyedReply(found) if found else NULL_ARRAY
