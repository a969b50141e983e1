"""The rate limit command, and the replicated state of rate limiters.

    state key                                   state value
    "r" limit u64 period u64 burst u64 name     full_at u128, then the time at which the record is swept u64

A limiter is a token bucket. It holds up to *burst* tokens, and gains *limit* tokens per *period*. Its state is one
number, the time at which the bucket is full again (the generic cell rate algorithm). Refills therefore need no command,
and a limiter without a record is full. The parameters are part of the state key, so hits with different parameters use
different limiters.

This module measures time in *ticks* of 1 / *limit* nanoseconds. One token takes exactly *period* ticks to refill, so
the arithmetic has no rounding errors.
"""

from __future__ import annotations

from struct import Struct
from typing import Annotated, Final

import msgspec

from huton.core.kv.bucket_writer import schedule_expiry
from huton.core.kv.coordination.locks import round_up
from huton.core.kv.declarations import LogCommand
from huton.core.kv.field_types import LockName, Revision, Ttl
from huton.core.kv.limits import INTEGER_MAX, TTL_NS_MAX
from huton.core.kv.results import BAD_COMMAND, HitResult
from huton.core.statemachine import ApplyContext, StateWriter
from huton.errors import CommandFailed

SWEEP_INTERVAL_NS: int = 5_000_000_000
"""The record of a full limiter is deleted when the cluster's replicated clock next reaches a multiple of this value.

One ``Sweep`` command can then delete many records, and a busy limiter rarely has to reschedule its deletion.
"""

_PARAMETERS: Final = Struct(">QQQ")

_Tokens = Annotated[int, msgspec.Meta(ge=1, le=INTEGER_MAX)]


class Hit(LogCommand, frozen=True, tag=31):
    """Take *cost* tokens from a rate limiter, if it has that many.

    The limiter holds up to *burst* tokens, and gains *limit* tokens per *period* nanoseconds. A denied hit changes
    nothing. Fail with ``BAD_COMMAND`` if *cost* exceeds *burst*, or if a complete refill takes longer than
    ``TTL_NS_MAX``.
    """

    name: LockName
    limit: _Tokens
    period: Ttl
    burst: _Tokens
    cost: Revision

    since = 9

    def execute(self, context: ApplyContext, state: StateWriter) -> HitResult:
        capacity, cost = self.burst * self.period, self.cost * self.period
        if cost > capacity or capacity > TTL_NS_MAX * self.limit:
            raise CommandFailed(BAD_COMMAND, "the cost exceeds the burst, or the refill takes too long")
        key = b"r" + _PARAMETERS.pack(self.limit, self.period, self.burst) + self.name
        record = state.get(key) or b""
        full_at, old_swept_at = int.from_bytes(record[:16], "big"), int.from_bytes(record[16:], "big")
        now = context.cluster_time * self.limit
        spent = max(0, full_at - now)
        shortfall = max(0, spent + cost - capacity)
        if cost and not shortfall:
            spent += cost
            swept_at = round_up(self._to_ns(now + spent), SWEEP_INTERVAL_NS)
            state.put(key, (now + spent).to_bytes(16, "big") + swept_at.to_bytes(8, "big"))
            if swept_at != old_swept_at:
                schedule_expiry(state, key, b"", old_swept_at, swept_at)
        return HitResult((capacity - spent) // self.period, self._to_ns(shortfall), self._to_ns(spent))

    def _to_ns(self, ticks: int) -> int:
        """Convert *ticks* to nanoseconds. Round up, so that a caller that waits for this long is not early."""
        return -(-ticks // self.limit)
