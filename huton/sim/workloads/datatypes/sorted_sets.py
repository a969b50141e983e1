"""The model of the commands on sorted sets. A sorted set is a dict of scores, which each command sorts again."""

from __future__ import annotations

from collections.abc import Sequence
from math import isnan

from huton.core.kv.redis.replies import NULL_ARRAY, PairsReply
from huton.sim.workloads.datatypes.store import ModelCall, Refused, at_least, has, models, option, span, split_keys

Scores = dict[bytes, float]


def _score(word: bytes) -> float:
    return float.fromhex(word.decode()) if b"x" in word else float(word)


def _ordered(scores: Scores, *, reverse: bool = False) -> list[bytes]:
    return sorted(scores, key=lambda member: (scores[member], member), reverse=reverse)


def _reply(scores: Scores, options: Sequence[bytes]) -> object:
    return PairsReply(list(scores.items())) if has(options, b"WITHSCORES") else list(scores)


@models("ZADD")
def _zadd(call: ModelCall, key: bytes, *arguments: bytes) -> object:
    flags = [word.upper() for word in arguments if word.upper() in (b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR")]
    pairs = arguments[len(flags) :]
    if (b"NX" in flags and {b"XX", b"GT", b"LT"} & {*flags}) or (b"INCR" in flags and len(pairs) > 2):
        raise Refused
    scores, count, written = call.open(key, "zset"), 0, None
    for word, member in zip(pairs[::2], pairs[1::2], strict=True):
        old = scores.get(member)
        if (b"XX" if old is None else b"NX") in flags:
            continue
        new = _score(word) + ((old or 0) if b"INCR" in flags else 0)
        if isnan(new):
            raise Refused
        if old is None or not ((b"GT" in flags and new <= old) or (b"LT" in flags and new >= old)):
            scores[member] = written = new
            count += old is None or (b"CH" in flags and new != old)
    return written if b"INCR" in flags else count


@models("ZINCRBY")
def _zincrby(call: ModelCall, key: bytes, amount: bytes, member: bytes) -> object:
    return _zadd(call, key, b"INCR", amount, member)


@models("ZRANK ZREVRANK")
def _zrank(call: ModelCall, key: bytes, member: bytes, with_score: bytes = b"") -> object:
    scores = call.read(key, "zset")
    if member not in scores:
        return NULL_ARRAY if with_score else None
    rank = _ordered(scores, reverse=call.name == "ZREVRANK").index(member)
    return [rank, scores[member]] if with_score else rank


def _take(scores: Scores, count: int, *, highest: bool) -> list[tuple[bytes, float]]:
    return [(member, scores.pop(member)) for member in _ordered(scores, reverse=highest)[:count]]


@models("ZPOPMIN ZPOPMAX")
def _zpop(call: ModelCall, key: bytes, count: bytes = b"") -> object:
    number = at_least(count or b"1", 0)
    taken = _take(call.open(key, "zset"), number, highest=call.name == "ZPOPMAX")
    return PairsReply(taken) if count else next(iter(taken), [])


@models("ZMPOP")
def _zmpop(call: ModelCall, *arguments: bytes) -> object:
    keys, options = split_keys(arguments)
    count = at_least(option(options, b"COUNT", b"1"), 1)
    for key in keys:
        if scores := call.open(key, "zset"):
            return [key, _take(scores, count, highest=has(options, b"MAX"))]
    return NULL_ARRAY


# ---------------------------------------------------------------------- ranges


def _side(item: tuple[bytes, float], bound: bytes, *, by_score: bool, is_low: bool) -> bool:
    """Return whether the member and score in *item* lie on the inner side of *bound*."""
    if bound in (b"-", b"+"):
        return (bound == b"-") == is_low
    value, limit = (item[1], _score(bound.lstrip(b"("))) if by_score else (item[0], bound[1:])
    return not bound.startswith(b"(") if value == limit else (value > limit) == is_low  # type: ignore[operator]  # both have one type


def _select(call: ModelCall, key: bytes, first: bytes, last: bytes, *options: bytes) -> Scores:
    """Return the members that a command on a range selects, in the order of its reply."""
    by_score = call.name.endswith(("BYSCORE", "ZCOUNT")) or has(options, b"BYSCORE")
    by_lex = "LEX" in call.name or has(options, b"BYLEX")
    reverse, has_limit = "REV" in call.name or has(options, b"REV"), has(options, b"LIMIT")
    if (has_limit and not by_score and not by_lex) or (by_lex and has(options, b"WITHSCORES")):
        raise Refused
    scores = call.read(key, "zset")
    items = [(member, scores[member]) for member in _ordered(scores, reverse=reverse)]
    if not by_score and not by_lex:
        return dict(span(items, first, last))
    for bound, is_low in ((first, not reverse), (last, reverse)):
        items = [item for item in items if _side(item, bound, by_score=by_score, is_low=is_low)]
    if has_limit:
        position = [word.upper() for word in options].index(b"LIMIT")
        offset, count = int(options[position + 1]), int(options[position + 2])
        items = items[offset:][: count if count >= 0 else None] if offset >= 0 else []
    return dict(items)


@models("ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE")
def _zrange(call: ModelCall, *arguments: bytes) -> object:
    return _reply(_select(call, *arguments), arguments[3:])


@models("ZRANGESTORE")
def _zrangestore(call: ModelCall, target: bytes, *arguments: bytes) -> object:
    return call.replace(target, "zset", _select(call, *arguments))


@models("ZCOUNT ZLEXCOUNT")
def _zcount(call: ModelCall, *arguments: bytes) -> object:
    return len(_select(call, *arguments))


@models("ZREMRANGEBYLEX ZREMRANGEBYRANK ZREMRANGEBYSCORE")
def _zremrange(call: ModelCall, key: bytes, *bounds: bytes) -> object:
    return len([call.open(key, "zset").pop(member) for member in _select(call, key, *bounds)])


# ---------------------------------------------------------------------- combining sorted sets


def _or_zero(score: float) -> float:
    return 0.0 if isnan(score) else score


def _combine(call: ModelCall, arguments: Sequence[bytes]) -> Scores:
    """Return the union, intersection or difference in ascending order. The members of a plain set have the score 1."""
    keys, options = split_keys(arguments)
    inputs: list[Scores] = [
        dict.fromkeys(value.data, 1.0) if (value := call.find(key)) and value.type == "set" else call.read(key, "zset")
        for key in keys
    ]
    if call.name.startswith("ZDIFF"):
        result = {
            member: score for member, score in inputs[0].items() if all(member not in rest for rest in inputs[1:])
        }
    else:
        weights = map(_score, options[1:]) if has(options, b"WEIGHTS") else [1.0] * len(keys)
        weighted = [{name: score * weight for name, score in each.items()} for each, weight in zip(inputs, weights)]  # noqa: B905  # other options follow the weights
        # Redis starts with the smallest input. The order matters if a sum meets both infinities.
        result = _aggregate(sorted(weighted, key=len), option(options, b"AGGREGATE", b"SUM").upper(), call.name)
    return {member: result[member] for member in _ordered(result)}


def _aggregate(inputs: list[Scores], how: bytes, name: str) -> Scores:
    result: Scores = {}
    for scores in inputs:
        for member, score in scores.items():
            if member not in result:
                result[member] = _or_zero(score)
                continue
            # In an intersection, Redis replaces a NaN only after it has aggregated.
            terms = result[member], _or_zero(score) if "UNION" in name else score
            result[member] = _or_zero({b"SUM": terms[0] + terms[1], b"MIN": min(terms), b"MAX": max(terms)}[how])
    return {
        member: score for member, score in result.items() if "UNION" in name or all(member in each for each in inputs)
    }


@models("ZDIFF ZINTER ZUNION")
def _zunion(call: ModelCall, *arguments: bytes) -> object:
    return _reply(_combine(call, arguments), arguments)


@models("ZDIFFSTORE ZINTERSTORE ZUNIONSTORE")
def _zunionstore(call: ModelCall, target: bytes, *arguments: bytes) -> object:
    return call.replace(target, "zset", _combine(call, arguments))


@models("ZINTERCARD")
def _zintercard(call: ModelCall, *arguments: bytes) -> object:
    members = list(_combine(call, arguments))
    return len(members[: at_least(option(arguments, b"LIMIT", b"0"), 0) or None])
