"""Apply commands to a member, and keep them with their effects."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from typing import Any

import msgspec

from huton.core.kv.commands import Sweep, TransactionCommand, decode_result
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.replies import FailureReply, decode_reply
from huton.core.kv.results import CallResult, FailureResult, TransactionResult
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.raft.types import DATA_VERSION
from huton.core.replica.sessions.encoding import NO_SESSION, encode_batch
from huton.core.statemachine import ApplyContext
from huton.core.wire.forwarding import WriteOutcome
from huton.errors import CommandFailed
from huton.sim.workloads.datatypes.generator import BUCKETS, UNIX_TIME_NS
from tests.compatibility.released.log.replay import Entry, Member, Section, to_pieces

BUCKET = BUCKETS[0]
SECOND = 10**9
MIB = 1 << 20

encode = msgspec.msgpack.encode

Writer = Callable[["Recorder"], None]

SECTIONS: dict[str, tuple[Section, Writer]] = {}


def section(**constants: str) -> Callable[[Writer], Writer]:
    """Declare a section. Each keyword is a module, with the names of its constants that the section meets."""

    def declare(write: Writer) -> Writer:
        names = [f"{module}.{name}" for module, names in constants.items() for name in names.split()]
        SECTIONS[write.__name__] = Section(DATA_VERSION, names), write
        return write

    return declare


def call(*words: object, kind: type[Call] = Call, **fields: Any) -> Call:
    encoded = tuple(word if isinstance(word, bytes) else str(word).encode() for word in words)
    return kind(BUCKET, encoded, UNIX_TIME_NS, 7, **fields)


def script(source: str | bytes, *arguments: object, **fields: Any) -> Call:
    return call("EVAL", source, 0, *arguments, kind=ScriptCall, **fields)


def multi(*operations: Any) -> TransactionCommand:
    """Return a MULTI with writes around *operations*. They show whether a failure aborts the transaction."""
    return TransactionCommand((), (call("INCR", "before"), *operations, call("INCR", "after")), (), True)


def in_script(function: str) -> Callable[..., Call]:
    source = (
        f"redis.call('INCR', 'before') local r = redis.{function}(unpack(ARGV)) redis.call('INCR', 'after') return r"
    )
    return lambda *words: script(source, *words)


WAYS = (call, lambda *words: multi(call(*words)), in_script("call"), in_script("pcall"))
"""The ways to run a row of the command table."""


def has_failed(result: object) -> bool:
    if isinstance(result, TransactionResult):
        return result.unmet is not None or any(map(has_failed, result.results))
    if isinstance(result, CallResult):
        return isinstance(decode_reply(result.reply), FailureReply)
    return isinstance(result, FailureResult)


class Recorder:
    """Records one section."""

    def __init__(self, version: int) -> None:
        self.member = Member(version)
        self.entries: list[Entry] = []

    def entry(self, data: bytes, after: int = 0) -> list[WriteOutcome]:
        """Record an entry, *after* so many nanoseconds."""
        outcomes, effect = self.member.apply(after, data)
        # Python's own messages differ between its versions.
        assert all(outcome.code != "machine-error" for outcome in outcomes), (data[:300], outcomes[-1])
        self.entries.append(Entry(after, to_pieces(data), effect))
        return outcomes

    def add(self, *commands: object, after: int = 0) -> Any:
        """Record *commands* as one entry, and return the last result."""
        last = self.entry(encode_batch([(NO_SESSION, 0, [(0, encode(command)) for command in commands])]), after)[-1]
        return FailureResult(last.code, last.message) if last.code else decode_result(last.data)

    def each_way(self, *words: object) -> None:
        self.add(*[way(*words) for way in WAYS])

    def sweep(self, after: int = 0) -> None:
        """Record sweeps until none is due."""
        self.add(Sweep(), after=after)
        while (due := self.entries[-1].effect.next_sweep) is not None and due <= self.member.state.cluster_time:
            self.add(Sweep())

    def limit(self, make: Callable[[int], object], low: int, high: int = 0) -> int:
        """Record both sides of a limit: ``make(n + 1)``, which must fail, and ``make(n)``, which must succeed.

        Returns:
            n, which is *low*, or the result of a search between *low* and *high*.
        """
        last = low + bisect_left(range(low + 1, high), True, key=lambda n: self._would_fail(make(n)))
        assert has_failed(self.add(make(last + 1))), f"{last + 1} is within the limit"
        result = self.add(make(last))
        assert not has_failed(result), f"{last} is beyond the limit: {result!r:.300}"
        return last

    def edge(self, make: Callable[[int], object], last: int) -> None:
        """Record both sides of a limit that is expensive to stay within.

        ``make(last)`` passes the limit, but should then fail for another reason, so that it has no large effect.
        """
        beyond, within = self.add(make(last + 1)), self.add(make(last))
        assert has_failed(beyond), f"{last + 1} is within the limit"
        assert within != beyond, f"{last} is beyond the limit: {within!r:.300}"

    def row_limit(self, words: Callable[[int], tuple[object, ...]], low: int, high: int = 0) -> None:
        """Record both sides of a limit of a table row in all ``WAYS``. Each starts without the key ``k``."""
        for way in WAYS:
            self.add(call("DEL", "k"))
            self.limit(lambda n, way=way: way(*words(n)), low, high)

    def lua_limit(self, source: Callable[[int], str], low: int, high: int = 0) -> None:
        """Record both sides of a limit of Lua: in a script, in a MULTI, and under ``pcall``."""
        last = self.limit(lambda n: script(source(n)), low, high)
        self.limit(lambda n: multi(script(source(n))), last)
        protected = "local ok, r = pcall(function() %s end) redis.call('INCR', 'after') return ok and r or {err = r}"
        self.limit(lambda n: script(protected % source(n)), low, high)

    def _would_fail(self, command: object) -> bool:
        member = self.member
        context = ApplyContext(0, member.state.cluster_time, member.revisions.last + 1, member.revisions.version)
        try:
            return has_failed(decode_result(member.machine.apply(context, encode(command), member.state.begin())))
        except CommandFailed:
            return True
