"""The arguments and the result of ``Node.rate_limit``."""

from __future__ import annotations

import attrs

from huton._api.arguments import Seconds
from huton._runtime.backend.submit import WriteBackend, submit
from huton._runtime.backend.ttl import ttl_ns
from huton._util.public import public
from huton.core.kv.coordination.rate_limits import Hit
from huton.core.kv.limits import INTEGER_MAX, TTL_NS_MAX, check_integer, check_lock_name
from huton.core.kv.results import HitResult
from huton.errors import InvalidRequest


@public("huton")
@attrs.frozen
class RateLimitResult:
    """The outcome of ``Node.rate_limit``. It is true if the hit was allowed.

    Attributes:
        allowed: whether the limiter had enough tokens. A denied hit takes none.
        remaining: the number of whole tokens that are left.
        retry_after: the seconds until the same hit would be allowed, unless other hits take the tokens first. It is 0
            if the hit was allowed.
        reset_after: the seconds until the limiter is full again, if there are no more hits.
    """

    allowed: bool
    remaining: int
    retry_after: float
    reset_after: float

    def __bool__(self) -> bool:
        return self.allowed


def hit_command(name: str | bytes, limit: int, per: Seconds, burst: int | None, cost: int) -> Hit:
    """Validate the arguments of ``Node.rate_limit``, and return the command for that hit.

    Raises:
        InvalidRequest: an argument has the wrong type or is out of range.
    """
    checked_name, period = check_lock_name(name, "rate limit"), ttl_ns(per, name="per")
    limit = check_integer("limit", limit, 1, INTEGER_MAX)
    burst = limit if burst is None else check_integer("burst", burst, 1, INTEGER_MAX)
    cost = check_integer("cost", cost, 0, INTEGER_MAX)
    if cost > burst:
        raise InvalidRequest(f"cost is {cost}, but the limiter holds at most {burst} tokens: raise burst or lower cost")
    if burst * period > TTL_NS_MAX * limit:
        raise InvalidRequest(f"burst is {burst}: expected a burst that refills within {TTL_NS_MAX // 10**9} seconds")
    return Hit(checked_name, limit, period, burst, cost)


async def submit_hit(backend: WriteBackend, command: Hit) -> RateLimitResult:
    """Execute the validated *command*, and return its outcome. See ``submit`` for errors."""
    result = await submit(backend, command, HitResult)
    return RateLimitResult(not result.retry_after, result.remaining, result.retry_after / 1e9, result.reset_after / 1e9)
