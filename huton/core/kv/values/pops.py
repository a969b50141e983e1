"""Blocking pops as the state machine sees them, and the operation that undoes a pop.

The state machine never waits. Its function for a blocking command pops if it can, and otherwise replies with a null, as
Redis does inside MULTI. A node waits by running that function again: see ``huton._runtime.backend.waiting.waiters``.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from math import ceil
from typing import Annotated, Any, Final

import attrs
import msgspec

from huton.core.kv.declarations import Operation
from huton.core.kv.field_types import AtMostKeysMax, Key
from huton.core.kv.limits import INTEGER_MAX, V9_KEYS_MAX, VALUE_BYTES_MAX
from huton.core.kv.redis.arguments import parse_choice, parse_multi_pop
from huton.core.kv.redis.call_context import CallContext, CallEnvironment
from huton.core.kv.redis.command_table import CALLS_SINCE, NO_KEYS, Words, command
from huton.core.kv.redis.replies import NULL_ARRAY, Reply, TaggedReply, command_error
from huton.core.kv.results import ChangeResult
from huton.core.kv.scratch import ScratchState
from huton.core.kv.trees.collection import LIST, SORTED_SET
from huton.core.kv.values import lists, sorted_sets
from huton.core.kv.values.scores import pack_score, parse_score
from huton.core.kv.work import WorkMeter
from huton.core.statemachine import ApplyContext, StateWriter
from huton.errors import CommandFailed

BLOCKING_POPS: Final = tuple(b"BLMOVE BLMPOP BLPOP BRPOP BRPOPLPUSH BZMPOP BZPOPMAX BZPOPMIN".split())
PLAIN_POPS: Final = tuple(name[1:] for name in BLOCKING_POPS)

SEARCHED_ELEMENTS_MAX: Final = 10_000
"""To undo a move, ``put_back`` looks for the element among this many elements of the destination."""

_POP: Final = ("write", "blocking")
_MOVE: Final = ("write", "denyoom", "blocking")


@attrs.frozen
class BlockingPop:
    """What a blocking pop waits for.

    Attributes:
        keys: the keys to pop from, in order of preference.
        kind: the tag of the type that the keys must have.
        timeout_ns: the time to wait; 0 means no limit.
    """

    keys: Words
    kind: int
    timeout_ns: int


def parse_blocking_pop(words: Words) -> BlockingPop:
    """Parse one of ``BLOCKING_POPS``, which has a valid number of arguments, or raise ``CommandFailed``."""
    name = words[0].upper()
    kind, ends = (SORTED_SET.tag, sorted_sets.ENDS) if name.startswith(b"BZ") else (LIST.tag, lists.ENDS)
    if name.endswith(b"MPOP"):
        return BlockingPop(parse_multi_pop(words[2:], ends)[0], kind, parse_timeout(words[1]))
    if name == b"BLMOVE":
        parse_choice(words[3], ends)
        parse_choice(words[4], ends)
    return BlockingPop(
        words[1:2] if name in (b"BLMOVE", b"BRPOPLPUSH") else words[1:-1], kind, parse_timeout(words[-1])
    )


def parse_timeout(text: bytes) -> int:
    """Parse a timeout in seconds, and return it in nanoseconds. As in Redis, it is rounded up to milliseconds."""
    milliseconds = parse_score(text, "timeout is not a float or out of range") * 1000
    if milliseconds <= -1:
        raise command_error("timeout is negative")
    if milliseconds >= INTEGER_MAX:
        raise command_error("timeout is out of range")
    return ceil(milliseconds) * 1_000_000


@command("list", b"BLPOP", -3, "Remove and return the first element, or wait for one", _POP, (1, -2, 1))
@command("list", b"BRPOP", -3, "Remove and return the last element, or wait for one", _POP, (1, -2, 1))
def pop_element(call: CallContext, words: Words) -> Reply:
    """``BLPOP key [key ...] timeout`` and ``BRPOP``: reply with the key and the element."""
    for key in parse_blocking_pop(words).keys:
        if call.open(key, LIST):
            return [key, lists.pop(call, (words[0][1:], key))]
    return NULL_ARRAY


@command(sorted_sets.GROUP, b"BZPOPMAX", -3, "Pop the member with the highest score, or wait", _POP, (1, -2, 1))
@command(sorted_sets.GROUP, b"BZPOPMIN", -3, "Pop the member with the lowest score, or wait", _POP, (1, -2, 1))
def pop_member(call: CallContext, words: Words) -> Reply:
    """``BZPOPMIN key [key ...] timeout`` and ``BZPOPMAX``: reply with the key, the member and its score."""
    for key in parse_blocking_pop(words).keys:
        if call.open(key, SORTED_SET):
            member_and_score: Any = sorted_sets.pop_members(call, (words[0][1:], key))
            return [key, *member_and_score]
    return NULL_ARRAY


@command("list", b"BLMPOP", -5, "Pop from the first list that is not empty, or wait", _POP, NO_KEYS)
@command(sorted_sets.GROUP, b"BZMPOP", -5, "Pop from the first sorted set that is not empty, or wait", _POP, NO_KEYS)
def pop_from_first(call: CallContext, words: Words) -> Reply:
    """``BLMPOP timeout numkeys ...`` and ``BZMPOP``: the other arguments are those of LMPOP and ZMPOP."""
    module = lists if parse_blocking_pop(words).kind == LIST.tag else sorted_sets
    reply: Reply = module.pop_from_first(call, words[1:])
    return reply


@command("list", b"BLMOVE", 6, "Move an element to another list, or wait for one", _MOVE, (1, 2, 1))
@command("list", b"BRPOPLPUSH", 4, "Move the last element to the start of another list, or wait", _MOVE, (1, 2, 1))
def move(call: CallContext, words: Words) -> Reply:
    """``BLMOVE`` and ``BRPOPLPUSH``: the arguments of LMOVE or RPOPLPUSH, then a timeout."""
    parse_blocking_pop(words)
    return lists.move(call, words[:-1]) if len(words) == 6 else lists.move_last_to_first(call, words[:-1])


# ---------------------------------------------------------------------- undoing a pop


class Popped(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The elements that a command has popped.

    Attributes:
        key: the list or sorted set that held the elements.
        elements: the elements, in the order in which they were popped.
        scores: their scores if *key* is a sorted set, otherwise empty.
        right: whether they came from the right end of the list.
        destination: the list to which the command moved its element, if any.
        to_right: whether the command pushed the element onto the right end of *destination*.
    """

    key: Key
    elements: Annotated[tuple[bytes, ...], AtMostKeysMax]
    scores: Annotated[tuple[float, ...], AtMostKeysMax] = ()
    right: bool = False
    destination: Key | None = None
    to_right: bool = False

    def __post_init__(self) -> None:
        if len(self.scores) not in (0, len(self.elements)) or any(score != score for score in self.scores):  # noqa: PLR0124
            raise ValueError("expected no scores, or a number for each element")

    def split(self) -> Iterator[Popped]:
        """Yield parts that fit in one ``PutBack`` each. Putting them back in this order restores the original order."""
        starts: list[int] = []
        size = 0
        for position, element in enumerate(self.elements):
            size += len(element)
            if not starts or position - starts[-1] == V9_KEYS_MAX or size > VALUE_BYTES_MAX:
                starts.append(position)
                size = len(element)
        for part in reversed(list(map(slice, starts, [*starts[1:], None], strict=False))):
            yield msgspec.structs.replace(self, elements=self.elements[part], scores=self.scores[part])


def find_popped(words: Words, reply: Any) -> Popped | None:
    """Return what the command *words* has popped, given its decoded *reply*. Return None if it popped nothing."""
    name = words[0].upper()
    if isinstance(reply, TaggedReply):
        reply = reply.value
    if reply is None or reply == [] or name.removeprefix(b"B") not in PLAIN_POPS:
        return None
    if name.endswith((b"LMOVE", b"RPOPLPUSH")):
        source, target = (words[3].upper(), words[4].upper()) if name.endswith(b"LMOVE") else (b"RIGHT", b"LEFT")
        return Popped(words[1], (reply,), (), source == b"RIGHT", words[2], target == b"RIGHT")
    if name.endswith(b"MPOP"):
        key, found = reply
    else:
        key, found = (reply[0], reply[1:]) if name in BLOCKING_POPS else (words[1], reply)
    if b"Z" in name:
        members, scores = zip(*([found] if isinstance(found[0], bytes) else found), strict=True)
        return Popped(key, members, scores)
    if name.endswith(b"MPOP"):
        right = parse_multi_pop(words[2 if name in BLOCKING_POPS else 1 :], lists.ENDS)[1]
    else:
        right = name.endswith(b"RPOP")
    return Popped(key, (found,) if isinstance(found, bytes) else tuple(found), (), right)


class PutBack(Operation, frozen=True, tag=43):
    """Return popped elements to their list or sorted set, because the client that asked for them has gone."""

    popped: Popped

    since = CALLS_SINCE

    @property
    def key_count(self) -> int:
        return SEARCHED_ELEMENTS_MAX if self.popped.destination else len(self.popped.elements)

    def execute(self, context: ApplyContext, state: StateWriter) -> ChangeResult:
        return ChangeResult(put_back(context, state, self.bucket, self.popped))


def put_back(context: ApplyContext, state: StateWriter, bucket: bytes, popped: Popped) -> bool:
    """Undo a pop in *bucket*, and return whether that was possible. The caller must evict from *bucket* afterwards.

    It is impossible if a key has got another type since, or if the collection would exceed the bucket's size limit.
    """
    scratch, change_count = ScratchState(state), len(context.changes)
    with suppress(CommandFailed):
        call = CallContext(CallEnvironment(context, WorkMeter(INTEGER_MAX), 0, 0, VALUE_BYTES_MAX), scratch, bucket)
        if _restore(call, popped):
            call.save()
            scratch.write_to(state)
            return True
    context.changes.truncate(change_count)
    return False


def _restore(call: CallContext, popped: Popped) -> bool:
    if popped.scores:
        members = call.open(popped.key, SORTED_SET)
        for member, score in zip(popped.elements, popped.scores, strict=True):
            if members.score(member) is None:  # A member that was added again keeps its new score.
                members.set_score(member, pack_score(score), None)
        return True
    if popped.destination is not None:
        moved = call.open(popped.destination, LIST)
        searched = enumerate(islice(moved.values(reverse=popped.to_right), SEARCHED_ELEMENTS_MAX))
        step = next((step for step, element in searched if (element,) == popped.elements), None)
        if step is None:
            return False  # A client has taken the element from the destination, so it is not lost.
        moved.pop(len(moved) - 1 - step if popped.to_right else step)
    elements = call.open(popped.key, LIST)
    for element in reversed(popped.elements):
        elements.insert(len(elements) if popped.right else 0, b"", element)
    return True
