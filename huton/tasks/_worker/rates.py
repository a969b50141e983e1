"""``RateCheck``: the request that a try needs for its ``rate`` while the legacy limiter is in use, and soon after."""

from __future__ import annotations

import time
from functools import partial
from typing import Final

import huton
from huton._runtime.runs.legacy_limits import Limit
from huton._runtime.runs.records import Call, derive_id
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.retries import fraction
from huton.tasks._calls.runtimes import WAIT_MIN_S, Runtime
from huton.tasks._worker.application import growing_delay

BURST_SHARE: Final = 10
"""One in this many starts may come at once. That makes up for the time that a worker takes to come back."""

POLLS_PER_START: Final = 4
"""Runs that compete for a rate spread their requests, to about this many for each start."""

RECHECKS_MAX: Final = 20
RECHECK_MIN_S: Final = 10.0
"""A run asks again this many times in a period, at least this far apart, because a deployment may raise the rate."""


class RateCheck(Exception):
    """Leaves the transaction that would start *call*, because a transaction cannot count a hit against a *rate*.

    Args:
        has_limiter: whether the queue counts the starts now, so that only those of the legacy limiter matter.
    """

    def __init__(self, call: Call, rate: tuple[int, float], has_started: bool, *, has_limiter: bool) -> None:
        self._call: Final = call
        self._rate: Final = rate
        self._has_started: Final = has_started
        self._has_limiter: Final = has_limiter

    async def delay(self, runtime: Runtime, attempt: Attempt) -> float:
        """Return 0 if the run may start, or else when to ask again. Without a limiter, count the start."""
        call, (starts, seconds) = self._call, self._rate
        limit = None if call.limit is None else Limit(*call.limit)
        name = f"{attempt.connection.bucket}/{derive_id(call.name, None) if limit is None else limit.id}"
        burst, node = max(1, starts // BURST_SHARE), await attempt.connection.node_for(runtime)
        # A full bucket and its refill together must not exceed the rate.
        request = partial(runtime.call, node.rate_limit, name, starts - burst + 1, per=seconds, burst=burst)

        async def time_to_refill() -> float:
            try:
                return float((await request(cost=0)).reset_after)
            except huton.StorageFull:  # Workers must be able to drain a full store.
                return 0

        if self._has_limiter:
            return await attempt.persist(runtime, time_to_refill)
        if (result := await attempt.persist(runtime, request)).allowed:
            return 0
        spread = growing_delay(time.time() - call.enqueued_at)
        if limit is not None and not (limit.is_for_rate and self._has_started):  # Only runs with a slot compete.
            spread = min(spread, (limit.slots - 1) * seconds / starts / POLLS_PER_START)
        wait_s = min(float(result.retry_after), max(seconds / RECHECKS_MAX, RECHECK_MIN_S))
        return max(WAIT_MIN_S, wait_s + spread * fraction(attempt.token.fence))
