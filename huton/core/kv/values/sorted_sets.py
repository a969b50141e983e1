"""The commands on one sorted set. Its tree is ordered by score, and then by member."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import isnan
from typing import Final

from huton._util.pacing import paced
from huton.core.kv.limits import INTEGER_MAX
from huton.core.kv.redis.arguments import (
    SYNTAX_ERROR,
    parse_choice,
    parse_integer,
    parse_multi_pop,
    parse_pop_count,
    parse_scan_options,
)
from huton.core.kv.redis.call_context import CallContext
from huton.core.kv.redis.command_table import DELETE, NO_KEYS, POP, READ, SLOW_READ, WRITE, Words, arity_error, command
from huton.core.kv.redis.replies import NULL_ARRAY, PairsReply, Reply, command_error, format_double
from huton.core.kv.trees.collection import SORTED_SET
from huton.core.kv.trees.pages import SCORE_BYTES
from huton.core.kv.trees.scored import ScoredTree
from huton.core.kv.values.elements import collect, make_cursor, parse_cursor, parse_random_count, random_entries
from huton.core.kv.values.scores import (
    Span,
    pack_score,
    parse_lex_span,
    parse_rank_span,
    parse_score,
    parse_score_span,
    split_entry,
    unpack_score,
)
from huton.core.kv.work import KEY_SCAN_WORK

GROUP: Final = "sorted-set"

ENDS: Final = (b"MIN", b"MAX")

_SPAN_PARSERS: Final[dict[bytes, Callable[[bytes, bytes], Span]]] = {
    b"BYRANK": parse_rank_span,
    b"BYSCORE": parse_score_span,
    b"BYLEX": parse_lex_span,
}


def members_reply(keys: Iterable[bytes], *, with_scores: bool) -> Reply:
    """Return the reply that lists the tree's *keys* as members, or as pairs of member and score."""
    keys = paced(keys)
    return PairsReply([split_entry(key) for key in keys]) if with_scores else [key[SCORE_BYTES:] for key in keys]


# ---------------------------------------------------------------------- single members


@command(GROUP, b"ZADD", -4, "Add members or change their scores", WRITE)
def add_members(call: CallContext, words: Words) -> Reply:
    """``ZADD key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]``."""
    start = 2
    while start < len(words) and words[start].upper() in (b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"):
        start += 1
    options = [word.upper() for word in words[2:start]]
    if start == len(words) or (len(words) - start) % 2:
        raise command_error(SYNTAX_ERROR)
    only_new, only_existing, only_greater, only_less, increments = [
        option in options for option in (b"NX", b"XX", b"GT", b"LT", b"INCR")
    ]
    if only_new and only_existing:
        raise command_error("XX and NX options at the same time are not compatible")
    if only_new + only_greater + only_less > 1:
        raise command_error("GT, LT, and/or NX options at the same time are not compatible")
    if increments and len(words) - start > 2:
        raise command_error("INCR option supports a single increment-element pair")
    scores = [parse_score(word) for word in paced(words[start::2])]
    members = call.open(words[1], SORTED_SET)
    added = changed = 0
    new_score: float | None = None
    for score, member in zip(scores, words[start + 1 :: 2], strict=True):
        packed = members.score(member)
        if only_existing if packed is None else only_new:
            continue
        if packed is not None:
            old = unpack_score(packed)
            if increments and isnan(score := score + old):
                raise command_error("resulting score is not a number (NaN)")
            if (only_greater and score <= old) or (only_less and score >= old):
                continue
            changed += score != old
        added += packed is None
        new_score = score + 0.0
        members.set_score(member, pack_score(score), packed)
    return new_score if increments else added + changed * (b"CH" in options)


@command(GROUP, b"ZINCRBY", 4, "Increment a member's score", WRITE)
def increment_score(call: CallContext, words: Words) -> Reply:
    """``ZINCRBY key amount member``: reply with the new score."""
    return add_members(call, (*words[:2], b"INCR", *words[2:]))


@command(GROUP, b"ZREM", -3, "Remove members", DELETE)
def remove_members(call: CallContext, words: Words) -> Reply:
    """``ZREM key member [member ...]``: reply with the number of members that existed."""
    members, count = call.open(words[1], SORTED_SET), 0
    for member in words[2:]:
        if (score := members.score(member)) is not None:
            count += members.remove(score + member)
    return count


@command(GROUP, b"ZCARD", 2, "Count the members", READ)
def count_members(call: CallContext, words: Words) -> Reply:
    """``ZCARD key``."""
    return len(call.open(words[1], SORTED_SET))


@command(GROUP, b"ZSCORE", 3, "Return a member's score", READ)
def get_score(call: CallContext, words: Words) -> Reply:
    """``ZSCORE key member``."""
    return _score_of(call.open(words[1], SORTED_SET), words[2])


@command(GROUP, b"ZMSCORE", -3, "Return the scores of members", READ)
def get_scores(call: CallContext, words: Words) -> Reply:
    """``ZMSCORE key member [member ...]``."""
    members = call.open(words[1], SORTED_SET)
    return [_score_of(members, member) for member in words[2:]]


def _score_of(members: ScoredTree, member: bytes) -> float | None:
    score = members.score(member)
    return None if score is None else unpack_score(score)


@command(GROUP, b"ZRANK", -3, "Return a member's rank from the lowest score", READ)
@command(GROUP, b"ZREVRANK", -3, "Return a member's rank from the highest score", READ)
def get_rank(call: CallContext, words: Words) -> Reply:
    """``ZRANK key member [WITHSCORE]`` and ``ZREVRANK``."""
    if len(words) > 4:
        raise arity_error(words)
    if with_score := len(words) == 4:
        parse_choice(words[3], (b"WITHSCORE",))
    members = call.open(words[1], SORTED_SET)
    if (score := members.score(words[2])) is None:
        return NULL_ARRAY if with_score else None
    rank = members.rank(score + words[2])
    if words[0].upper() == b"ZREVRANK":
        rank = len(members) - 1 - rank
    return [rank, unpack_score(score)] if with_score else rank


@command(GROUP, b"ZRANDMEMBER", -2, "Return random members", SLOW_READ)
def random_members(call: CallContext, words: Words) -> Reply:
    """``ZRANDMEMBER key [count [WITHSCORES]]``: a negative count allows repeated members."""
    count = parse_random_count(words[2]) if len(words) > 2 else 1
    if [word.upper() for word in words[3:]] not in ([], [b"WITHSCORES"]):
        raise command_error(SYNTAX_ERROR)
    if len(words) == 4 and abs(count) > INTEGER_MAX // 2:
        raise command_error("value is out of range")
    keys = [key for key, _ in random_entries(call, call.open(words[1], SORTED_SET), count)]
    if len(words) == 2:
        return keys[0][SCORE_BYTES:] if keys else None
    return members_reply(keys, with_scores=len(words) == 4)


@command(GROUP, b"ZSCAN", -3, "Iterate over members", SLOW_READ, cursor=2)
def scan_members(call: CallContext, words: Words) -> Reply:
    """``ZSCAN key cursor [MATCH pattern] [COUNT count]``: reply with the next cursor, and members and scores."""
    position, members = parse_cursor(words[2]), call.open(words[1], SORTED_SET)
    options = parse_scan_options(words[3:] if members else (), call.environment.meter, call.key_bytes_max)
    call.environment.meter.spend(KEY_SCAN_WORK)  # The member index is a range of records.
    next_position, entries = members.scan_members(position, options.count)
    matching = [(member, score) for member, score in entries if options.pattern.matches(member)]
    parts = [part for member, score in matching for part in (member, format_double(unpack_score(score)))]
    return [make_cursor(next_position), collect(call, parts)]


# ---------------------------------------------------------------------- popping


def _pop(call: CallContext, members: ScoredTree, count: int, *, highest: bool) -> list[tuple[bytes, float]]:
    count = min(count, len(members))
    start = len(members) - count if highest else 0
    keys = collect(call, members.keys(start, start + count, reverse=highest), count)
    if count == 1:
        members.pop(start)
    else:
        members.remove_range(start, start + count)
    return [split_entry(key) for key in paced(keys)]


@command(GROUP, b"ZPOPMAX", -2, "Remove and return the members with the highest scores", POP)
@command(GROUP, b"ZPOPMIN", -2, "Remove and return the members with the lowest scores", POP)
def pop_members(call: CallContext, words: Words) -> Reply:
    """``ZPOPMIN key [count]`` and ``ZPOPMAX``."""
    if len(words) > 3:
        raise command_error(SYNTAX_ERROR)
    count = parse_pop_count(words[2]) if len(words) == 3 else 1
    popped = _pop(call, call.open(words[1], SORTED_SET), count, highest=words[0].upper() == b"ZPOPMAX")
    return PairsReply(popped) if len(words) == 3 else [part for entry in popped for part in entry]


@command(GROUP, b"ZMPOP", -4, "Pop from the first sorted set that is not empty", POP, NO_KEYS)
def pop_from_first(call: CallContext, words: Words) -> Reply:
    """``ZMPOP numkeys key [key ...] MIN|MAX [COUNT count]``: reply with the key, and its members with their scores."""
    keys, highest, count = parse_multi_pop(words[1:], ENDS)
    for key in keys:
        if members := call.open(key, SORTED_SET):
            return [key, _pop(call, members, count, highest=highest)]
    return NULL_ARRAY


# ---------------------------------------------------------------------- ranges


@command(GROUP, b"ZCOUNT", 4, "Count the members in a range of scores", READ)
@command(GROUP, b"ZLEXCOUNT", 4, "Count the members in a lexical range", READ)
def count_range(call: CallContext, words: Words) -> Reply:
    """``ZCOUNT key min max`` and ``ZLEXCOUNT``."""
    span = (parse_score_span if words[0].upper() == b"ZCOUNT" else parse_lex_span)(words[2], words[3])
    start, stop = span(call.open(words[1], SORTED_SET))
    return stop - start


@command(GROUP, b"ZREMRANGEBYLEX", 4, "Remove the members in a lexical range", DELETE)
@command(GROUP, b"ZREMRANGEBYRANK", 4, "Remove the members in a range of ranks", DELETE)
@command(GROUP, b"ZREMRANGEBYSCORE", 4, "Remove the members in a range of scores", DELETE)
def remove_range(call: CallContext, words: Words) -> Reply:
    """``ZREMRANGEBYSCORE key min max`` and its relatives: reply with the number of removed members."""
    span = _SPAN_PARSERS[words[0].upper().removeprefix(b"ZREMRANGE")](words[2], words[3])
    members = call.open(words[1], SORTED_SET)
    return members.remove_range(*span(members))


@command(GROUP, b"ZRANGE", -4, "Return a range of members", SLOW_READ)
@command(GROUP, b"ZRANGEBYLEX", -4, "Return a lexical range", SLOW_READ)
@command(GROUP, b"ZRANGEBYSCORE", -4, "Return a range of scores", SLOW_READ)
@command(GROUP, b"ZREVRANGE", -4, "Return a range of ranks in descending order", SLOW_READ)
@command(GROUP, b"ZREVRANGEBYLEX", -4, "Return a lexical range in descending order", SLOW_READ)
@command(GROUP, b"ZREVRANGEBYSCORE", -4, "Return a range of scores in descending order", SLOW_READ)
def get_range(call: CallContext, words: Words) -> Reply:
    """``ZRANGE key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]``, and its older forms."""
    request = _RangeRequest(words[0].upper(), words[2:])
    members = call.open(words[1], SORTED_SET)
    start, stop = request.ranks(members)
    keys = collect(call, members.keys(start, stop, reverse=request.reverse), stop - start)
    return members_reply(keys, with_scores=request.with_scores)


@command(GROUP, b"ZRANGESTORE", -5, "Store a range of members", WRITE, (1, 2, 1))
def store_range(call: CallContext, words: Words) -> Reply:
    """``ZRANGESTORE destination source start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count]``."""
    request = _RangeRequest(words[0].upper(), words[3:])
    source = call.open(words[2], SORTED_SET)
    destination = call.replace(words[1], SORTED_SET)
    for key in source.keys(*request.ranks(source)):
        destination.insert(len(destination), key, b"")
    return len(destination)


class _RangeRequest:
    """The parsed *arguments* of the range command *name*: its two bounds, and then its options."""

    def __init__(self, name: bytes, arguments: Words) -> None:
        # Only ZRANGE and ZRANGESTORE take the order and the kind of range as options.
        is_general = name in (b"ZRANGE", b"ZRANGESTORE")
        kind = name.partition(b"RANGE")[2] if b"BY" in name else b"BYRANK"
        self.reverse, self.with_scores = b"REV" in name, False
        self._offset, self._count = 0, -1
        position = 2
        while position < len(arguments):
            option = arguments[position].upper()
            if option == b"WITHSCORES" and name != b"ZRANGESTORE":
                self.with_scores = True
            elif option == b"LIMIT" and position + 2 < len(arguments):
                self._offset, self._count = map(parse_integer, arguments[position + 1 : position + 3])
                position += 2
            elif option == b"REV" and is_general and not self.reverse:
                self.reverse = True
            elif option in (b"BYSCORE", b"BYLEX") and is_general and kind == b"BYRANK":
                kind = option
            else:
                raise command_error(SYNTAX_ERROR)
            position += 1
        if kind == b"BYRANK":
            if self._count != -1:
                raise command_error("syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")
            self._offset, self._span = 0, parse_rank_span(arguments[0], arguments[1], reverse=self.reverse)
        elif kind == b"BYLEX" and self.with_scores:
            raise command_error("syntax error, WITHSCORES not supported in combination with BYLEX")
        else:
            self._span = _SPAN_PARSERS[kind](*(arguments[1::-1] if self.reverse else arguments[:2]))

    def ranks(self, members: ScoredTree) -> tuple[int, int]:
        """Return the selected ranks of *members*, as ``start <= rank < stop``."""
        start, stop = self._span(members)
        if not 0 <= self._offset < stop - start:
            return 0, 0
        count = stop - start - self._offset
        if self._count >= 0:
            count = min(count, self._count)
        start = stop - self._offset - count if self.reverse else start + self._offset
        return start, start + count
