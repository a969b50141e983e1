"""The range of each number and length in a request. Both ends must be accepted, and their neighbors refused."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from huton.core.kv import commands, limits
from huton.core.kv.conditions import ExpiryIs, RangeUnchanged
from huton.core.kv.receipts import PopWithReceipt
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.refusals import is_refusal
from huton.core.kv.redis.replies import FailureReply, decode_reply
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.kv.ttl import LONG_TTL_NS_MAX
from huton.core.storage.memory import MemoryState
from huton.errors import CommandFailed, InvalidRequest
from huton.sim.option_types import MS
from huton.sim.workloads.datatypes.generator import UNIX_TIME_NS
from tests.guarantees.boundaries.base import Trial

Range = tuple[int | None, int | None]
"""The lowest and the highest valid number. None stands for an end that is not tried."""

BUCKET: Final = b"ranges"
INT64: Final = (1 << 63) - 1
UINT64: Final = (1 << 64) - 1
VALUE_BYTES: Final = 6_000

DATA: Final = (
    "SET t 0",
    "HSET h f 0",
    "RPUSH l a b c d e",
    "SADD s a b",
    "ZADD z 1 a 2 b",
    "XADD x 5-5 f v",
    "XGROUP CREATE x g 0",
)

# fmt: off
COMMANDS: Final[Mapping[Range, tuple[str, ...]]] = {
    (-INT64 - 1, INT64): (
        "INCRBY t #", "HINCRBY h f #", "LINDEX l #", "SET t #; INCRBY t 0", "HSET h f #; HINCRBY h f 0",
    ),
    (None, INT64 - 1): ("INCR t; INCRBY t #", "HSET h f 1; HINCRBY h f #"),
    (-INT64, None): (
        "DECR t; INCRBY t #", "HSET h f -1; HINCRBY h f #", "DECRBY t #", "SRANDMEMBER none #", "HRANDFIELD none #",
        "ZRANDMEMBER none #",
    ),
    (-(INT64 // 2), INT64 // 2): ("HRANDFIELD none # WITHVALUES", "ZRANDMEMBER none # WITHSCORES"),
    (0, INT64): (
        "LPOP none #", "SPOP s #", "ZPOPMIN z #", "LPOS l a COUNT #", "LPOS l a MAXLEN #", "SINTERCARD 1 s LIMIT #",
        "ZINTERCARD 1 z LIMIT #", "XTRIM x MAXLEN #", "XTRIM x MAXLEN ~ 1 LIMIT #", "XTRIM x MAXLEN = #",
        "return redis.call('WAIT', 0, '#')",
    ),
    (0, None): ("XREAD BLOCK # STREAMS x 0", "BLPOP l #e-3", "SETRANGE t # v", "XDEL x 5-5; XSETID x 9 ENTRIESADDED #"),
    (1, None): (
        "SCAN 0 COUNT #", "LMPOP 1 l LEFT COUNT #", "SET t v PX #", "SETEX t # v", "GETEX t EXAT #", "XADD new 0-# f v",
        "XSETID x 9 ENTRIESADDED #", "XAUTOCLAIM x g c 0 0 COUNT #", "XRANGE x - (0-#",
    ),
    (-1, None): ("XGROUP SETID x g 0 ENTRIESREAD #",),
    (1, 1): ("LMPOP # l LEFT", "ZUNION # z", "SINTERCARD # s"),
    (-5, 4): ("LSET l # v",),
    (0, UINT64): ("XRANGE x # +", "XRANGE x - 1-#", f"XRANGE x {UINT64}-# +"),
    (0, UINT64 - 1): (
        f"XRANGE x ({UINT64}-# +", f"XADD x {UINT64}-# f v; XADD x * f v", "XADD x 6-# f v; XADD x 6-* f v",
    ),
    (5, UINT64): ("XSETID x 5-#", "XDEL x 5-5; XSETID x 5-#", "XSETID x 6-# MAXDELETEDID 6-5", "XADD x #-* f v"),
    (-323, 308): ("ZADD z 1e# a",),
    (None, INT64 // 16): ("XAUTOCLAIM x g c 0 0 COUNT #",),
    (None, INT64 - (1 << 40)): ("XREAD BLOCK # STREAMS x 0",),
    (1, 64): ("MOVE t @", "return redis.call('SELECT', '@')"),
}
"""Redis commands and scripts on ``DATA``, by range. ``#`` stands for the number, and ``@`` for that many zeros."""

OWN_LIMITS: Final[Mapping[Range, tuple[str, ...]]] = {
    (None, 308): ("INCRBYFLOAT t 1e#", "HINCRBYFLOAT h f 1e#"),
    (None, 5_000): ("ZADD z @ a", "ZCOUNT z @ 1", "INCRBYFLOAT t @"),
    (1, 8_192): ("GET @", "SET @ v", "SADD @ a", "RENAME t @", "MSET a v @ v"),
    (None, 400): ("PUBLISH @ m",),
    (0, 4_096): ("return {ok = '@'}",),
    (0, VALUE_BYTES): ("SET t @", "RPUSH l @", "HSET h f @", "MSET a @ b v"),
    (None, VALUE_BYTES - 1): ("APPEND t @", "SETRANGE t # v"),
    (None, LONG_TTL_NS_MAX // MS): ("PEXPIRE t #", "SET t v PX #"),
}
"""The same for the limits that Redis does not have. Their failures are refusals, which abort a transaction."""

LOWERED: Final = (
    ("reply_elements", 4, 4, "LRANGE l -# -1"),
    ("reply_elements", 4, 4, "SRANDMEMBER s -#"),
    ("words", 4, 4, "return redis.call(unpack({'DEL', 1, 2, 3, 4}, 1, #))"),
    ("keys", 4, 4, "RPOP l #"),
    ("keys", 4, 4, "LTRIM l -# -1; COPY l new"),
    # MessagePack adds 2 bytes to a short string.
    ("result_bytes", 50, 48, "SET t @; GET t"),
    ("receipt_bytes", 50, 48, "RPUSH l @; RPOP l"),
    ("result_bytes", 50, 50, "SET t @; return redis.call('MGET', 't') and 1"),
    ("result_bytes", 50, 50, "HSET h f @; return redis.call('HMGET', 'h', 'f') and 1"),
    # The cost of a loop is not specified, so these numbers are far from the limit.
    ("lua_fuel", 1_000, 0, "for i = 0, # * 5000 do end return 1"),
    ("work", 5_000, 0, "for i = 0, # * 50000 do end return 1"),
)
"""A field of ``Limits`` that is too high to try, a lower value, the highest valid number with it, and the command."""

ARGUMENTS: Final[tuple[tuple[Range, Callable[[int], object]], ...]] = (
    ((1, 64), lambda size: limits.check_bucket_name("b" * size)),
    ((1, 400), lambda size: limits.check_lock_name("l" * size)),
    ((None, 100), lambda size: limits.check_label("l" * size)),
    ((1, 8_192), lambda size: limits.check_key(bytes(size))),
    ((None, 8_193), lambda size: limits.check_range(b"", bytes(size), None, None)),
    ((None, 9), lambda size: limits.check_value(bytes(size), 9)),
    ((1, None), lambda size: limits.check_keys([b"k"] * size)),
    ((1, None), lambda size: limits.check_items(dict.fromkeys([b"k"] * size, b""))),
    ((0, INT64), limits.check_revision),
    ((1, INT64), limits.check_size_limit),
)
"""The validation of the Python API's arguments."""

OLD_VERSIONS: Final[tuple[tuple[int, int, Callable[[int], commands.Command]], ...]] = (
    (9, 400, lambda size: commands.Set(BUCKET, bytes(size), b"")),
    (9, 401, lambda size: commands.TransactionCommand((RangeUnchanged(BUCKET, b"", bytes(size), 0, 0),), ())),
    (9, 10_000, lambda count: commands.TransactionCommand((RangeUnchanged(BUCKET, b"", None, count, 0),), ())),
    (6, INT64, lambda time: commands.TransactionCommand((ExpiryIs(BUCKET, b"k", time),), ())),
    (6, 1 << 62, lambda ttl: commands.Expire(BUCKET, b"k", ttl)),
)
"""A data version, its highest number, and the command with that number."""
# fmt: on


class RangeTrial(Trial):
    """Tries the ends of all ranges, each on the same data."""

    has_drills = False
    steps = 1
    versions = Trial.versions[:1]

    def start(self) -> None:
        for text in DATA:
            self._failure(text)
        self._data = self.state

    def step(self) -> None:
        for is_refused, table in enumerate((COMMANDS, OWN_LIMITS)):
            for bounds, texts in table.items():
                for text in texts:
                    self._try_command(text, bounds, is_refused=bool(is_refused))
        for field, limit, highest, text in LOWERED:
            production = getattr(limits.LIMITS, field)
            try:
                setattr(limits.LIMITS, field, limit)
                self._try_command(text, (None, highest), is_refused=True)
            finally:
                setattr(limits.LIMITS, field, production)
        for bounds, validate in ARGUMENTS:
            self._try_argument(bounds, validate)
        for version, highest, make in OLD_VERSIONS:
            self._try_version(version, highest, make)

    def _try_command(self, text: str, bounds: Range, *, is_refused: bool) -> None:
        for number, is_valid in _ends(bounds):
            if number >= 0 or "@" not in text:
                self.state = MemoryState(dict(self._data.scan(b"", None)), self.now)
                filled = text.replace("@", "0" * number) if "@" in text else text.replace("#", str(number))
                found = next(filter(None, map(self._failure, filled.split("; "))), None)
                expected = None if is_valid else "a refusal" if is_refused else "an error"
                self.expect(f"the failure of {text!r} with {number}", found, expected)

    def _failure(self, text: str) -> str | None:
        kind: type[Call] = ScriptCall if "return" in text else PopWithReceipt if "RPOP" in text else Call
        words = (b"EVAL", text.encode(), b"0") if kind is ScriptCall else tuple(text.encode().split(b" "))
        outcome = self.apply(kind(BUCKET, words, UNIX_TIME_NS, 0, VALUE_BYTES))
        if isinstance(outcome, CommandFailed):
            return "a refusal" if is_refusal(outcome) else "an error"
        return "an error" if isinstance(decode_reply(outcome.reply), FailureReply) else None

    def _try_argument(self, bounds: Range, validate: Callable[[int], object]) -> None:
        for number, is_valid in _ends(bounds):
            try:
                validate(number)
            except InvalidRequest as error:
                self.require(not is_valid, f"{number} is refused: {error}")
            else:
                self.require(is_valid, f"an argument with the range {bounds} accepts {number}")

    def _try_version(self, version: int, highest: int, make: Callable[[int], commands.Command]) -> None:
        for current in (version, *self.versions):
            self.version = current
            for number, is_valid in _ends((None, highest)):
                is_accepted = not isinstance(self.apply(make(number)), CommandFailed)
                self.expect("whether the command is accepted", is_accepted, is_valid or self.version > version)
                self.expect("a client's verdict", commands.v9_refusal(make(number)) is None, is_valid or version < 9)


def _ends(bounds: Range) -> Iterator[tuple[int, bool]]:
    for end, outward in zip(bounds, (-1, 1), strict=True):
        if end is not None:
            yield from ((end, True), (end + outward, False))
