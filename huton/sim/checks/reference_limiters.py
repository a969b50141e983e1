"""Simple reference models of a semaphore and of a token bucket, against which the state machine is checked.

The models step through time, whereas ``huton.core.kv.coordination.semaphores`` and
``huton.core.kv.coordination.rate_limits`` compute deadlines.
"""

from __future__ import annotations

from fractions import Fraction
from math import ceil, floor
from typing import Final

import attr

from huton.core.kv.coordination.rate_limits import Hit
from huton.core.kv.coordination.semaphores import AcquirePermit
from huton.core.kv.results import HitResult
from huton.sim.options import SECOND

CLAIM_WINDOW_NS: Final = SECOND
"""The time for which a free permit stays reserved for the waiters of one node."""


@attr.s(auto_attribs=True)
class PermitModel:
    """A held permit. *request* is the command that acquired it."""

    request: AcquirePermit
    fence: int
    ttl: int
    until: int


@attr.s(auto_attribs=True)
class SemaphoreModel:
    """One semaphore. Call ``advance`` before any other method.

    Attributes:
        turn_at: since when the first waiter could have claimed a permit, or None while no permit is free.
    """

    now: int = 0
    holders: list[PermitModel] = attr.Factory(list)
    queue: list[AcquirePermit] = attr.Factory(list)
    turn_at: int | None = 0

    def advance(self, now: int) -> None:
        """Let time pass until *now*: expire permits, and drop a queue whose waiters have all missed their turn."""
        for holder in sorted(self.holders, key=lambda holder: holder.until):
            if holder.until <= now:
                self.now = holder.until
                self._change([other for other in self.holders if other is not holder], self.queue)
        self.now = now
        if self._have_missed_turn(self.queue):
            self._change(self.holders, [])

    def acquire(self, request: AcquirePermit, revision: int) -> int:
        """Apply *request*, and return the fencing token, or 0 if the request gets no permit."""
        for holder in self.holders:
            if holder.request.token == request.token:
                holder.ttl, holder.until = request.ttl, self.now + request.ttl
                return holder.fence
        tokens = [waiter.token for waiter in self.queue]
        position = tokens.index(request.token) if request.token in tokens else len(tokens)
        ahead, behind, free = self.queue[:position], self.queue[position + 1 :], self._count_free([request])
        if free > 0 and self._have_missed_turn(ahead):
            ahead = []
        if free > len(ahead):
            holder = PermitModel(request, revision, request.ttl, self.now + request.ttl)
            self._change([*self.holders, holder], ahead + behind)
            return revision
        if request.waits and request.token not in tokens:
            self._change(self.holders, [*self.queue, request])
        return 0

    def is_available_from(self, request: AcquirePermit, time: int) -> bool:
        """Return whether *time* is the earliest time at which *request*, which holds no permit, would get one."""
        granted = []
        for now in (time - 1, time):
            future = attr.evolve(self)
            future.advance(max(now, self.now))
            granted.append(future.acquire(request, 1) != 0)
        return granted == [False, True]

    def renew(self, token: bytes, fence: int) -> int:
        """Renew a permit, and return its fencing token, or 0 if it is not held."""
        for holder in self.holders:
            if (holder.request.token, holder.fence) == (token, fence):
                holder.until = self.now + holder.ttl
                return fence
        return 0

    def release(self, token: bytes) -> bool:
        """Remove the holder or waiter with *token*, and return whether there was one."""
        count = len(self.holders) + len(self.queue)
        self._change(
            [holder for holder in self.holders if holder.request.token != token],
            [waiter for waiter in self.queue if waiter.token != token],
        )
        return len(self.holders) + len(self.queue) < count

    def holder(self, fence: int) -> PermitModel | None:
        """Return the permit that is held with the fencing token *fence*, if any."""
        return {holder.fence: holder for holder in self.holders}.get(fence)

    def _count_free(self, new_requests: list[AcquirePermit]) -> int:
        requests = [holder.request for holder in self.holders] + self.queue + new_requests
        return min([request.permits for request in requests], default=1) - len(self.holders)

    def _have_missed_turn(self, waiters: list[AcquirePermit]) -> bool:
        windows = len({waiter.node for waiter in waiters})
        return self.turn_at is not None and self.now >= self.turn_at + windows * CLAIM_WINDOW_NS

    def _change(self, holders: list[PermitModel], queue: list[AcquirePermit]) -> None:
        has_new_head = queue[:1] != self.queue[:1]
        self.holders, self.queue = holders, queue
        if self._count_free([]) <= 0:
            self.turn_at = None
        elif self.turn_at is None or has_new_head:
            self.turn_at = self.now


class TokenBucketModel:
    """One rate limiter, which counts its tokens as an exact fraction. It starts with *burst* tokens."""

    def __init__(self, burst: int) -> None:
        self._tokens = Fraction(burst)
        self._refilled_at = 0

    def hit(self, command: Hit, now: int) -> HitResult:
        """Apply *command* at the time *now*, and return its result."""
        rate = Fraction(command.limit, command.period)
        self._tokens = min(Fraction(command.burst), self._tokens + (now - self._refilled_at) * rate)
        self._refilled_at = now
        retry_after = max(0, ceil((command.cost - self._tokens) / rate))
        if self._tokens >= command.cost:
            self._tokens -= command.cost
        return HitResult(floor(self._tokens), retry_after, ceil((command.burst - self._tokens) / rate))
