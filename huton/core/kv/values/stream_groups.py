"""The commands that change the consumer groups of a stream. ``huton.core.kv.trees.groups`` stores the groups.

Each command checks its arguments and its key in the order of Redis 7.2, so that it reports the same error.
"""

from __future__ import annotations

from functools import cached_property
from itertools import islice
from typing import Final

import attrs

from huton.core.kv.limits import INTEGER_MAX
from huton.core.kv.redis.arguments import SYNTAX_ERROR, parse_integer
from huton.core.kv.redis.call_context import CallContext
from huton.core.kv.redis.command_table import DELETE, NO_KEYS, POP, WRITE, Words, arity_error, command
from huton.core.kv.redis.replies import GROUP_EXISTS, NO_GROUP, NULL_ARRAY, KeyedReply, Reply, command_error
from huton.core.kv.trees.collection import STREAM
from huton.core.kv.trees.groups import UNKNOWN, Consumer, Group, Groups, PendingEntry
from huton.core.kv.trees.stream_metadata import ZERO_ID, StreamMetadata
from huton.core.kv.values.streams import (
    GROUPS_SINCE,
    ID_MAX,
    ReadRequest,
    entry_reply,
    format_id,
    pack_id,
    parse_bound,
    parse_id,
    parse_read,
)
from huton.errors import CommandFailed

SUBCOMMANDS: Final = {
    b"XGROUP": {
        b"CREATE": (-5, "<key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]"),
        b"CREATECONSUMER": (5, "<key> <group> <consumer>"),
        b"DELCONSUMER": (5, "<key> <group> <consumer>"),
        b"DESTROY": (4, "<key> <group>"),
        b"SETID": (-5, "<key> <group> <id|$> [ENTRIESREAD <count>]"),
        b"HELP": (2, ""),
    },
    b"XINFO": {
        b"CONSUMERS": (4, "<key> <group>"),
        b"GROUPS": (3, "<key>"),
        b"STREAM": (-3, "<key> [FULL [COUNT <count>]]"),
        b"HELP": (2, ""),
    },
}
"""The arity and the arguments of each subcommand."""

SUBCOMMAND_KEY: Final = (2, 2, 1)

AUTOCLAIM_SCAN_FACTOR: Final = 10
"""XAUTOCLAIM examines at most this many pending entries for each one that it may claim."""


def _text(word: bytes, length_max: int = 1_024) -> str:
    return word[:length_max].decode("utf-8", "backslashreplace")


def parse_subcommand(words: Words) -> bytes:
    """Return the upper-case subcommand of XGROUP or XINFO. Raise ``CommandFailed`` if it or its arity is wrong."""
    name, subcommand = words[0].upper(), words[1].upper()
    if subcommand not in SUBCOMMANDS[name]:
        raise command_error(f"unknown subcommand '{_text(words[1], 128)}'. Try {name.decode()} HELP.")
    arity = SUBCOMMANDS[name][subcommand][0]
    if len(words) != arity if arity >= 0 else len(words) < -arity:
        raise arity_error([name + b"|" + subcommand])
    return subcommand


def option_error(words: Words) -> CommandFailed:
    """Return the exception for an invalid option of a subcommand."""
    return command_error(
        f"unknown subcommand or wrong number of arguments for '{_text(words[1])}'. Try {_text(words[0].upper())} HELP."
    )


def help_reply(name: bytes) -> Reply:
    """Return the reply to the subcommand HELP of the command *name*."""
    lines = [f"{subcommand.decode()} {usage}".rstrip() for subcommand, (_, usage) in SUBCOMMANDS[name].items()]
    return [f"{name.decode()} <subcommand> [<argument> ...]. Subcommands are:", *lines]


class ReplySize:
    """Counts the parts of a reply while a command collects them, and fails the command at the limit."""

    def __init__(self, call: CallContext) -> None:
        self._call = call
        self._elements = self._bytes = 0

    def add(self, data: bytes) -> bytes:
        """Count *data*, and return it."""
        self._elements += 1
        self._bytes += len(data)
        self._call.check_reply(self._elements, self._bytes)
        return data

    def entry(self, id: bytes, fields: bytes) -> Reply:
        """Count an entry with its encoded *fields*, and return it as a reply."""
        return entry_reply(self._call, id, self.add(fields))


class Stream:
    """The stream at *key*, with its groups.

    Attributes:
        now: the time on the stream's clock, in milliseconds. That clock is set to the Unix time when the stream gets
            its first group, and then follows the cluster time, so a wrong wall clock makes no entry look idle.
        clock_lag: what converts a time on that clock to Unix time. It is rounded to seconds, so that it rarely changes.
        entries_added: the number of entries that the stream has ever had.
    """

    def __init__(self, call: CallContext, key: bytes) -> None:
        self.key = key
        self._collection = call.collection(key, STREAM)
        self.exists = bool(self._collection.metadata)
        self.entries, self.groups = self._collection.trees[0], Groups(self._collection.trees[1])
        self.metadata = StreamMetadata.decode(self._collection.metadata)
        self.entries_added = min(len(self.entries) + self.metadata.removed, INTEGER_MAX)
        self.now = call.environment.ttl_time // 1_000_000 + self.metadata.clock_offset_ms
        self._unix_ms = call.environment.unix_time // 1_000_000
        self.clock_lag = round(self._unix_ms - self.now, -3)

    def group(self, name: bytes, detail: str = "") -> Group:
        """Return the group *name*, or raise ``CommandFailed`` with a message that ends in *detail*."""
        group = self.groups.get(name)
        if group is None:
            raise CommandFailed(NO_GROUP, f"No such key '{_text(self.key)}' or consumer group '{_text(name)}'{detail}")
        return group

    def subcommand_group(self, name: bytes) -> Group:
        """Like ``group``, with the message of XGROUP and XINFO."""
        group = self.groups.get(name)
        if group is None:
            raise CommandFailed(NO_GROUP, f"No such consumer group '{_text(name)}' for key name '{_text(self.key)}'")
        return group

    def create_group(self, name: bytes, last_id: bytes, entries_read: int) -> None:
        """Add a group, and create the stream if necessary. Raise ``CommandFailed`` if the group exists."""
        if self.groups.get(name) is not None:
            raise CommandFailed(GROUP_EXISTS, "Consumer Group name already exists")
        if not self.groups:
            self.metadata.clock_offset_ms += self._unix_ms - self.now
            self._collection.set_metadata(self.metadata.encode())
        self.groups.create(name, last_id, entries_read)

    def idle(self, since: int) -> int:
        """Return the milliseconds that have passed *since* a time on the stream's clock."""
        return max(0, self.now - since)

    @cached_property
    def first_id(self) -> bytes:
        """The id of the oldest entry, or ``ZERO_ID``."""
        return next(self.entries.keys(0, 1), ZERO_ID)

    def is_counted(self, group: Group) -> bool:
        """Return whether ``group.entries_read`` is known, and no entry from its last id onward has been removed."""
        is_intact = self.first_id <= group.last_id and self.metadata.max_deleted_id < group.last_id
        return is_intact and group.entries_read != UNKNOWN

    def entries_up_to(self, id: bytes) -> int:
        """Return how many entries the non-empty stream has had up to *id*, or ``UNKNOWN`` where Redis cannot tell."""
        if id == self.metadata.last_id:
            return self.entries_added
        if id <= self.first_id and self.metadata.max_deleted_id < self.first_id:
            return self.entries_added - len(self.entries) + (id == self.first_id)
        return UNKNOWN


# ---------------------------------------------------------------------- managing groups


@command("stream", b"XGROUP", -2, "Manage consumer groups", WRITE, SUBCOMMAND_KEY, since=GROUPS_SINCE)
def manage_groups(call: CallContext, words: Words) -> Reply:
    """``XGROUP subcommand key group ...``. See ``SUBCOMMANDS``."""
    subcommand = parse_subcommand(words)
    if subcommand == b"HELP":
        return help_reply(b"XGROUP")
    creates_stream, entries_read = _parse_group_options(words, subcommand)
    stream = Stream(call, words[2])
    if not stream.exists and not creates_stream:
        raise command_error(
            "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM "
            "option to create an empty stream automatically."
        )
    if subcommand == b"CREATE":
        stream.create_group(words[3], _parse_position(stream, words), entries_read)
        return "OK"
    if subcommand == b"DESTROY":
        if (group := stream.groups.get(words[3])) is not None:
            stream.groups.destroy(group)
        return int(group is not None)
    group = stream.subcommand_group(words[3])
    if subcommand == b"SETID":
        group.last_id, group.entries_read = _parse_position(stream, words), entries_read
        group.save()
        return "OK"
    consumer = group.consumer(words[4])
    if subcommand == b"DELCONSUMER":
        return 0 if consumer is None else group.delete_consumer(consumer)
    if consumer is None:
        group.save_consumer(group.open_consumer(words[4], stream.now))
    return int(consumer is None)


def _parse_group_options(words: Words, subcommand: bytes) -> tuple[bool, int]:
    """Return whether XGROUP has the option MKSTREAM, and the value of ENTRIESREAD."""
    creates_stream, entries_read, options = False, UNKNOWN, iter(words[5:])
    for option in options:
        if option.upper() == b"MKSTREAM" and subcommand == b"CREATE":
            creates_stream = True
        elif option.upper() != b"ENTRIESREAD" or (argument := next(options, None)) is None:
            raise option_error(words)
        elif (entries_read := parse_integer(argument)) < UNKNOWN:
            raise command_error("value for ENTRIESREAD must be positive or -1")
    return creates_stream, entries_read


def _parse_position(stream: Stream, words: Words) -> bytes:
    """Return the last delivered id that XGROUP CREATE or SETID asks for."""
    if len(words) > 8:
        raise option_error(words)  # An option is repeated.
    if words[4] in (b"-", b"+") and words[1].upper() == b"SETID":
        return pack_id(parse_bound(words[4], is_end=False))
    return stream.metadata.last_id if words[4] == b"$" else pack_id(parse_id(words[4]))


# ---------------------------------------------------------------------- reading and acknowledging


@command("stream", b"XREADGROUP", -7, "Deliver entries to a consumer of a group", POP, NO_KEYS, since=GROUPS_SINCE)
def read_group(call: CallContext, words: Words) -> Reply:
    """``XREADGROUP GROUP group consumer [COUNT count] [BLOCK ms] [NOACK] STREAMS key ... id ...``, without waiting."""
    request, size = parse_read(words), ReplySize(call)
    found: list[list[Reply]] = []
    for key, word in zip(request.keys, request.ids, strict=True):
        stream = Stream(call, key)
        group = stream.group(request.group, " in XREADGROUP with GROUP option")
        if word == b"$":
            raise command_error(
                "The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer "
                "by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty "
                "result set."
            )
        after = ID_MAX if word == b">" else parse_id(word)
        consumer = group.open_consumer(request.consumer, stream.now)
        if after < ID_MAX:
            history = list(islice(group.pending(consumer, pack_id(after + 1)), request.count or None))
            found.append([key, [_deliver_again(stream, group, entry, size) for entry in history]])
        elif entries := _deliver_new(stream, group, consumer, request, size):
            found.append([key, entries])
        group.save_consumer(consumer)
    return KeyedReply(found) if found else NULL_ARRAY


def _deliver_new(
    stream: Stream, group: Group, consumer: Consumer, request: ReadRequest, size: ReplySize
) -> list[Reply]:
    start = stream.entries.rank(group.last_id + b"\0")
    found = []
    for id, fields in stream.entries.items(start, start + request.count if request.count else None):
        found.append(size.entry(id, fields))
        group.entries_read = _increment(group.entries_read) if stream.is_counted(group) else stream.entries_up_to(id)
        group.last_id = id
        if request.needs_ack:
            group.put_pending(PendingEntry(id, consumer.number, stream.now, 1))
            consumer.active_at = stream.now
    if found:
        group.save()
    return found


def _deliver_again(stream: Stream, group: Group, entry: PendingEntry, size: ReplySize) -> Reply:
    fields = stream.entries.get(entry.id)
    if fields is None:
        return [size.add(format_id(entry.id)), NULL_ARRAY]
    group.put_pending(PendingEntry(entry.id, entry.owner, stream.now, _increment(entry.deliveries)))
    return size.entry(entry.id, fields)


def _increment(count: int) -> int:
    return min(count + 1, INTEGER_MAX)  # A client can set a counter to any value.


@command("stream", b"XACK", -4, "Acknowledge pending entries", DELETE, since=GROUPS_SINCE)
def acknowledge(call: CallContext, words: Words) -> Reply:
    """``XACK key group id [id ...]``: reply with the number of entries that were pending."""
    group = Stream(call, words[1]).groups.get(words[2])
    return 0 if group is None else sum([group.remove_pending(pack_id(parse_id(word))) for word in words[3:]])


# ---------------------------------------------------------------------- claiming


@attrs.define
class _Claim:
    """Transfers pending entries to *consumer*.

    Attributes:
        delivered_at, deliveries: what each claimed entry gets. If *deliveries* is negative, the claim counts as one
            more delivery, unless it returns *only_ids*.
        claimed: the reply for each claimed entry.
        deleted: the ids that were pending, but that the stream no longer has.
    """

    stream: Stream
    group: Group
    consumer: Consumer
    size: ReplySize
    delivered_at: int
    deliveries: int = -1
    only_ids: bool = False
    claimed: list[Reply] = attrs.Factory(list)
    deleted: list[bytes] = attrs.Factory(list)

    def take(self, entry: PendingEntry, idle_min: int) -> None:
        """Claim *entry* if it has been idle for *idle_min* milliseconds, or forget it if it was deleted."""
        stream, id = self.stream, entry.id
        if id not in stream.entries:
            if self.group.remove_pending(id):
                self.deleted.append(self.size.add(format_id(id)))
        elif stream.idle(entry.delivered_at) >= idle_min:
            counted = entry.deliveries if self.only_ids else _increment(entry.deliveries)
            deliveries = counted if self.deliveries < 0 else self.deliveries
            self.group.put_pending(PendingEntry(id, self.consumer.number, self.delivered_at, deliveries))
            self.consumer.active_at = stream.now
            fields = None if self.only_ids else stream.entries.get(id)
            self.claimed.append(self.size.add(format_id(id)) if fields is None else self.size.entry(id, fields))


@command("stream", b"XCLAIM", -6, "Transfer pending entries to a consumer", POP, since=GROUPS_SINCE)
def claim_entries(call: CallContext, words: Words) -> Reply:
    """``XCLAIM key group consumer min-idle id ... [IDLE ms] [TIME ms] [RETRYCOUNT n] [FORCE] [JUSTID] [LASTID id]``."""
    stream = Stream(call, words[1])
    group = stream.group(words[2])
    idle_min = parse_integer(words[4], "Invalid min-idle-time argument for XCLAIM")
    ids = []
    for word in words[5:]:
        try:
            ids.append(pack_id(parse_id(word)))
        except CommandFailed:
            break
    claim = _Claim(stream, group, group.open_consumer(words[3], stream.now), ReplySize(call), stream.now)
    is_forced, last_id = _parse_claim_options(claim, words[5 + len(ids) :])
    if last_id > group.last_id:
        group.last_id = last_id
        group.save()
    for id in ids:
        if (entry := group.get_pending(id)) is not None:
            claim.take(entry, idle_min)
        elif is_forced:
            claim.take(PendingEntry(id, claim.consumer.number, stream.now, 1), 0)
    group.save_consumer(claim.consumer)
    return claim.claimed


def _parse_claim_options(claim: _Claim, words: Words) -> tuple[bool, bytes]:
    """Set the options of XCLAIM in *claim*. Return whether they include FORCE, and the value of LASTID."""
    stream, is_forced, last_id, options = claim.stream, False, ZERO_ID, iter(words)
    for word in options:
        option = word.upper()
        if option == b"FORCE":
            is_forced = True
        elif option == b"JUSTID":
            claim.only_ids = True
        elif option not in (b"IDLE", b"TIME", b"RETRYCOUNT", b"LASTID") or (argument := next(options, None)) is None:
            raise command_error(f"Unrecognized XCLAIM option '{_text(word)}'")
        elif option == b"LASTID":
            last_id = pack_id(parse_id(argument))
        else:
            number = parse_integer(argument, f"Invalid {option.decode()} option argument for XCLAIM")
            if option == b"RETRYCOUNT":
                claim.deliveries = number
            else:
                time = stream.now - number if option == b"IDLE" else number - stream.clock_lag
                # A time before 1970 or in the future counts as now.
                claim.delivered_at = time if -stream.clock_lag <= time <= stream.now else stream.now
    return is_forced, last_id


@command("stream", b"XAUTOCLAIM", -6, "Find idle pending entries, and transfer them", POP, since=GROUPS_SINCE)
def claim_idle_entries(call: CallContext, words: Words) -> Reply:
    """``XAUTOCLAIM key group consumer min-idle start [COUNT count] [JUSTID]``.

    Reply with the id at which to continue, the claimed entries, and the pending ids whose entries were deleted.
    """
    idle_min = parse_integer(words[4], "Invalid min-idle-time argument for XAUTOCLAIM")
    first = pack_id(parse_bound(words[5], is_end=False))
    count, only_ids, options = 100, False, iter(words[6:])
    for option in options:
        if option.upper() == b"JUSTID":
            only_ids = True
        elif option.upper() != b"COUNT" or (argument := next(options, None)) is None:
            raise command_error(SYNTAX_ERROR)
        elif not 0 < (count := parse_integer(argument, "COUNT must be > 0")) <= INTEGER_MAX // 16:
            raise command_error("COUNT must be > 0")
    stream = Stream(call, words[1])
    group = stream.group(words[2])
    consumer = group.open_consumer(words[3], stream.now)
    claim, cursor = _Claim(stream, group, consumer, ReplySize(call), stream.now, only_ids=only_ids), ZERO_ID
    scanned_max = count * AUTOCLAIM_SCAN_FACTOR
    for scanned, entry in enumerate(list(islice(group.pending(None, first), scanned_max + 1))):
        if scanned == scanned_max or len(claim.claimed) + len(claim.deleted) == count:
            cursor = entry.id
            break
        claim.take(entry, idle_min)
    group.save_consumer(consumer)
    return [format_id(cursor), claim.claimed, claim.deleted]
