"""The union, intersection and difference of sorted sets. A plain set is a valid input, whose scores are all 1."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from heapq import merge
from itertools import islice
from math import isnan
from typing import Final

import attrs

from huton._util.pacing import paced
from huton.core.kv.keyspace import record_kind
from huton.core.kv.redis.arguments import SYNTAX_ERROR, parse_choice, parse_integer
from huton.core.kv.redis.call_context import CallContext
from huton.core.kv.redis.command_table import NO_KEYS, SLOW_READ, WRITE, Words, command
from huton.core.kv.redis.replies import Reply, command_error
from huton.core.kv.trees.collection import SET, SORTED_SET
from huton.core.kv.trees.scored import ScoredTree
from huton.core.kv.trees.tree import Tree
from huton.core.kv.values.elements import collect
from huton.core.kv.values.scores import pack_score, parse_score, split_entry, unpack_score
from huton.core.kv.values.sets import parse_limit
from huton.core.kv.values.sorted_sets import GROUP, members_reply

MEMBER_WORK: Final = 10
"""The units of work for decoding, weighting and sorting one member of an input."""

SORT_RUN_MEMBERS: Final = 65_536

Aggregate = Callable[[float, float], float]


def _zero_if_nan(score: float) -> float:
    """Apply the rule of Redis that ``0 * inf`` and ``inf - inf`` are 0."""
    return 0.0 if isnan(score) else score


def _sum(total: float, score: float) -> float:
    return _zero_if_nan(total + score)


@attrs.define
class _Input:
    """A set or a sorted set, and the factor for its scores."""

    call: CallContext
    tree: Tree
    weight: float = 1.0

    def entries(self) -> Iterator[tuple[bytes, float]]:
        """Yield each member with its weighted score."""
        for key in self.tree.keys():  # noqa: SIM118  # a tree is not a dict
            self.call.environment.meter.spend(MEMBER_WORK)
            member, score = split_entry(key) if isinstance(self.tree, ScoredTree) else (key, 1.0)
            yield member, _zero_if_nan(score * self.weight)

    def score(self, member: bytes) -> float | None:
        """Return the weighted score of *member*, which may be NaN, or None if the member is absent."""
        if not isinstance(self.tree, ScoredTree):
            return self.weight if member in self.tree else None
        self.call.environment.meter.spend(1)
        packed = self.tree.score(member)
        return None if packed is None else unpack_score(packed) * self.weight


@command(GROUP, b"ZDIFF", -3, "Return the difference of sorted sets", SLOW_READ, NO_KEYS)
@command(GROUP, b"ZINTER", -3, "Return the intersection of sorted sets", SLOW_READ, NO_KEYS)
@command(GROUP, b"ZUNION", -3, "Return the union of sorted sets", SLOW_READ, NO_KEYS)
def combine(call: CallContext, words: Words) -> Reply:
    """``ZUNION numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]``, and its relatives."""
    keys, with_scores = _evaluate(call, words, 1)
    return members_reply(collect(call, keys, len(keys)), with_scores=with_scores)


@command(GROUP, b"ZDIFFSTORE", -4, "Store the difference of sorted sets", WRITE)
@command(GROUP, b"ZINTERSTORE", -4, "Store the intersection of sorted sets", WRITE)
@command(GROUP, b"ZUNIONSTORE", -4, "Store the union of sorted sets", WRITE)
def combine_and_store(call: CallContext, words: Words) -> Reply:
    """``ZUNIONSTORE destination numkeys key [key ...] [WEIGHTS ...] [AGGREGATE ...]``, and its relatives."""
    keys, _ = _evaluate(call, words, 2)
    destination = call.replace(words[1], SORTED_SET)
    for key in keys:
        destination.insert(len(destination), key, b"")
    return len(keys)


@command(GROUP, b"ZINTERCARD", -3, "Count the members of an intersection", SLOW_READ, NO_KEYS)
def count_intersection(call: CallContext, words: Words) -> Reply:
    """``ZINTERCARD numkeys key [key ...] [LIMIT limit]``."""
    inputs, options = _open_inputs(call, words, 1)
    return sum([1 for _ in islice(_intersection(inputs, _sum), parse_limit(options))])


def _open_inputs(call: CallContext, words: Words, position: int) -> tuple[list[_Input], Words]:
    """Return the inputs and the options of a command whose number of keys is at *position*."""
    count = parse_integer(words[position])
    if count < 1:
        raise command_error(f"at least 1 input key is needed for '{words[0].lower().decode()}' command")
    if position + count >= len(words):
        raise command_error(SYNTAX_ERROR)
    inputs = []
    for key in words[position + 1 : position + 1 + count]:
        record = call.bucket.get(call.parse_key(key))  # Unlike ``call.record``, this counts no second hit.
        is_set = record is not None and record_kind(record) == SET.tag
        inputs.append(_Input(call, call.open(key, SET) if is_set else call.open(key, SORTED_SET)))
    return inputs, words[position + 1 + count :]


def _evaluate(call: CallContext, words: Words, position: int) -> tuple[list[bytes], bool]:
    """Return the result's keys for a ``ScoredTree`` in ascending order, and whether the reply includes scores."""
    name = words[0].upper()
    inputs, options = _open_inputs(call, words, position)
    is_difference, with_scores, index = name.startswith(b"ZDIFF"), False, 0
    aggregate: Aggregate = _sum
    while index < len(options):
        option, remaining = options[index].upper(), len(options) - index - 1
        if option == b"WEIGHTS" and not is_difference and remaining >= len(inputs):
            for each in inputs:
                index += 1
                each.weight = parse_score(options[index], "weight value is not a float")
        elif option == b"AGGREGATE" and not is_difference and remaining:
            index += 1
            aggregates: tuple[Aggregate, ...] = (_sum, min, max)
            aggregate = aggregates[parse_choice(options[index], (b"SUM", b"MIN", b"MAX"))]
        elif option == b"WITHSCORES" and not name.endswith(b"STORE"):
            with_scores = True
        else:
            raise command_error(SYNTAX_ERROR)
        index += 1
    if is_difference:
        entries = _difference(inputs)
    else:
        entries = (_union if name.startswith(b"ZUNION") else _intersection)(inputs, aggregate)
    # A single sort could not pause.
    runs = []
    while run := sorted([pack_score(score) + member for member, score in paced(islice(entries, SORT_RUN_MEMBERS))]):
        runs.append(run)
    return list(paced(merge(*runs))), with_scores


def _smallest_first(inputs: list[_Input]) -> list[_Input]:
    """Order the inputs as Redis does. The order affects the rounding of sums."""
    return sorted(inputs, key=lambda each: len(each.tree))


def _union(inputs: list[_Input], aggregate: Aggregate) -> Iterator[tuple[bytes, float]]:
    scores: dict[bytes, float] = {}
    for each in _smallest_first(inputs):
        for member, score in each.entries():
            scores[member] = aggregate(scores[member], score) if member in scores else score
    return iter(scores.items())


def _intersection(inputs: list[_Input], aggregate: Aggregate) -> Iterator[tuple[bytes, float]]:
    first, *others = _smallest_first(inputs)
    for member, total in first.entries():
        for other in others:
            if (score := other.score(member)) is None:
                break
            total = aggregate(total, score)
        else:
            yield member, total


def _difference(inputs: list[_Input]) -> Iterator[tuple[bytes, float]]:
    first, *others = inputs
    for member, score in first.entries():
        if all(other.score(member) is None for other in others):
            yield member, score
