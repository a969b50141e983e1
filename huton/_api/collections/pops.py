"""Pops that keep an element which the codec cannot decode.

A pop first decodes the element that it is about to take, from a local read. If that fails, it writes nothing. Checking
and taking in one transaction would make all consumers and producers conflict, so the pop can still get another element,
from a race or after a wait. If that one does not decode, the pop puts it back. Any member of a set will do, so that pop
removes exactly the member that it has decoded.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final, NamedTuple

import attrs

from huton._api.codecs import Coder
from huton._api.collections.arguments import Command, score_word
from huton._api.collections.target import Target
from huton._runtime.backend.fencing import FencingToken
from huton.errors import InvalidRequest

# Any, throughout this module: replies, decoded elements, and the ``AsyncAccess``, which imports this module.

type Element = list[Any]
"""What a pop returns: nothing, an element, or a member and its score."""

type PopSteps = Generator[tuple[Any, ...], Any, Element]
"""Yields the async methods to call in the node's event loop, each with its arguments, and receives their results."""

SHOWN_BYTES_MAX: Final = 2_000
"""An error shows a member of a set if it has at most this size."""


class _Kind(NamedTuple):
    peek: Command
    put_back: Command
    removal: str


KINDS: Final = {
    b"LPOP": _Kind((b"LRANGE", b"0", b"0"), (b"LPUSH",), "as_deque({key!r}).popleft()"),
    b"RPOP": _Kind((b"LRANGE", b"-1", b"-1"), (b"RPUSH",), "as_deque({key!r}).pop()"),
    b"ZPOPMIN": _Kind((b"ZRANGE", b"0", b"0"), (b"ZADD", b"NX"), "as_ranking({key!r}).pop_min()"),
    b"ZPOPMAX": _Kind((b"ZRANGE", b"-1", b"-1"), (b"ZADD", b"NX"), "as_ranking({key!r}).pop_max()"),
    b"SPOP": _Kind((b"SRANDMEMBER", b"1"), (b"SADD",), "as_set({key!r}).discard({member})"),
    b"HDEL": _Kind((b"HMGET",), (b"HSETNX",), "as_dict({key!r}).delete({field[0]!r})"),
}
"""For each command that pops: the read whose result it would take, the write that undoes it, and the advice."""


@attrs.frozen
class Pop:
    """A pop with the command *name*. For a dict, *field* has the field."""

    name: bytes
    coder: Coder[Any, Any]
    field: tuple[bytes, ...] = ()

    @property
    def commands(self) -> list[Command]:
        """The commands that pop. The first reply has the element."""
        return [(b"HGET", *self.field), (self.name, *self.field)] if self.field else [(self.name,)]

    @property
    def peek(self) -> Command:
        return *KINDS[self.name].peek, *self.field

    def steps(self, access: Any, wait: float | None, holding: FencingToken | None) -> PopSteps:
        """Pop an element, and return it decoded. *wait* is the timeout of a blocking pop."""
        if wait != 0 and holding is not None:
            raise InvalidRequest("a pop cannot both wait and be fenced: pass either timeout= or holding=")
        popped: Element = []
        target = access.target
        try:
            seen, decoded = yield from self._decode_next(access, wait, (0, None))
            while seen and self.name == b"SPOP":
                if (yield access._write, [(b"SREM", *seen)], holding)[0]:
                    return decoded
                seen, decoded = yield from self._decode_next(access, wait, (None,))
            if wait == 0:
                popped = as_element((yield access._write, self.commands, holding)[0])
            else:
                popped = yield access._wait_and_pop, self.name, wait
            return [*decoded[:1], *popped[1:]] if popped[:1] == seen[:1] else self.decode(target, popped)
        except InvalidRequest:  # From the codec, because the errors of the methods do not enter this generator.
            if popped:
                scores = map(score_word, popped[1:])
                yield access._put_back, (*KINDS[self.name].put_back, *self.field, *scores, popped[0])
            if wait != 0:
                yield access._pause, wait
            raise

    def _decode_next(
        self, access: Any, wait: float | None, min_revisions: tuple[int | None, ...]
    ) -> Generator[tuple[Any, ...], Any, tuple[Element, Element]]:
        """Return the element that the pop would take, as stored and decoded. A stale read causes no error."""
        for min_revision in () if self.coder.is_raw else min_revisions:
            seen = yield access._peek if wait == 0 else access._peek_briefly, self, min_revision
            try:
                return seen, self.decode(access.target, seen)
            except InvalidRequest:
                if min_revision is None:
                    raise
        return [], []

    def decode(self, target: Target, element: Element) -> Element:
        """Decode the first item of *element*, if it has one."""
        try:
            return [*[self.coder.decode((*self.field, target.key)[0], data) for data in element[:1]], *element[1:]]
        except InvalidRequest as error:
            data = element[0]
            member = repr(data) if len(data) <= SHOWN_BYTES_MAX else f"the member of {len(data):,} bytes"
            call = KINDS[self.name].removal.format(key=target.key, field=self.field, member=member)
            raise InvalidRequest(
                f"{error}; the element stays. To remove it, use the bucket without a codec: "
                f"node.bucket({target.bucket!r}).{call}"
            ) from error.__cause__


def as_element(reply: Any) -> Element:
    """Convert the *reply* to a pop."""
    return [] if reply is None else reply if isinstance(reply, list) else [reply]
