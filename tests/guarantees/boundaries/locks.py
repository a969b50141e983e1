"""A few tokens compete for one lock, one semaphore and one rate limiter."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, ClassVar, Final

import attrs

from huton.core.kv.commands import TransactionCommand, decode_result, encode_command
from huton.core.kv.conditions import LockHeld
from huton.core.kv.coordination.locks import Acquire, AcquireAttempt, ForceRelease, Release, Renew, Withdraw
from huton.core.kv.coordination.rate_limits import Hit
from huton.core.kv.coordination.semaphores import (
    AcquirePermit,
    ForceReleasePermit,
    ReleasePermit,
    RenewPermit,
    permit_waiter_times,
)
from huton.core.kv.coordination.turns import turn_lock_name
from huton.core.kv.leases import may_have_leases
from huton.core.kv.queries import TurnsQuery
from huton.core.kv.renewals import RenewalForecast
from huton.core.kv.results import ChangeResult
from huton.errors import CommandFailed
from huton.sim.checks.locks import LockModel
from huton.sim.checks.reference_limiters import SemaphoreModel, TokenBucketModel
from huton.sim.option_types import MS, SECOND
from tests.guarantees.boundaries.base import Trial

NAME: Final = turn_lock_name((b"bucket", b""))
TOKENS: Final = (b"ada", b"bob", b"eve", b"ian", b"joe")


class _LeaseTrial(Trial):
    steps = 200
    limit_choices: ClassVar[Mapping[str, Sequence[int]]] = {"lock_waiters": (2, 3, 9)}

    _forecast: RenewalForecast | None = None

    def _request(self) -> tuple[bytes, bytes, int, str, str, bool]:
        # ``ForceRelease`` takes a waiter for the former holder if all their fields and times are equal.
        ttl, label = self.pick(30 * MS, SECOND, 2 * SECOND), str(self.context.revision)
        return NAME, self.pick(*TOKENS), ttl, self.pick(*"abc"), label, self.below(4) > 0

    def _execute(self, command: Any) -> Any:
        """Apply *command*. A forecast from an earlier state may be unsure of its result, but never wrong."""
        is_fresh = self._forecast is None or self.below(4) == 0
        if is_fresh or self._forecast is None:
            self._forecast = RenewalForecast(self.state.pin())
        data = encode_command(command)
        self.expect(
            "the forecast for a skipped command",
            RenewalForecast(self.state).predict(data, self.now, will_run=False),
            None,
        )
        predicted, outcome = self._forecast.predict(data, self.now, will_run=True), self.apply(command)
        if predicted or (is_fresh and isinstance(command, Renew) and outcome.fence):
            self.expect("the forecast", predicted and decode_result(predicted), outcome)
        return outcome

    def _check_fences(self, fence: int, held: list[int]) -> None:
        self.expect("whether a lease is held", may_have_leases(self.state), bool(held))
        result = self.apply(TransactionCommand((LockHeld(NAME, fence),), ()))
        self.expect("whether the fence holds", result.unmet is None, fence in held)


class LockTrial(_LeaseTrial):
    """Compares results, wake-ups and fences with ``LockModel``."""

    versions = (*Trial.versions, 5, 6)

    def start(self) -> None:
        self._model = LockModel()

    def deadlines(self) -> Iterable[int]:
        return [self._model.expires_at + turn * SECOND for turn in (0, 1, 2, 3, 40)]

    def step(self) -> None:
        self.pass_time()
        lock, now, request = self._model, self.now, self._request()
        lock.advance(now)
        token, fence = self.pick(request[1], lock.token or request[1]), max(1, self.near(lock.fence))
        self._check_fences(fence, [lock.fence] * (now < lock.expires_at))
        is_wanted = any(lock.holds_or_waits(other, now) for other in TOKENS if other != token)
        self.expect("the list of contended locks", self.query(TurnsQuery(token)), [NAME] * is_wanted)
        attempt = request[1] + self.pick(b"1", b"1", b"2")
        command: Any = self.pick(
            *(Acquire(*request), *[AcquireAttempt(*request, attempt)] * 3, *[Renew(NAME, token, fence)] * 2),
            *(Release(NAME, token), Withdraw(NAME, attempt), ForceRelease(NAME, fence)),
        )
        if command.since > self.version:
            return
        outcome = self._execute(command)
        if not isinstance(command, Acquire | Renew):
            self.expect("the result", outcome, ChangeResult(lock.release(command, now)))
            self.expect("whether waiters are woken", bool(self.changes()), outcome.changed and now >= lock.expires_at)
        elif isinstance(command, Acquire) and lock.is_full_for(command, now, self.limits.lock_waiters):
            self.require(isinstance(outcome, CommandFailed), "a full queue accepts a waiter")
        else:
            self.expect("the fence", getattr(outcome, "fence", outcome), lock.hold(command, self.context.revision, now))
            if outcome.fence or isinstance(command, Acquire):
                until = lock.expires_at if outcome.fence else lock.available_at(command.token)
                self.expect("the end of the lease or wait", outcome.until, until)


class SemaphoreTrial(_LeaseTrial):
    """Compares results, wake-ups and fences with ``SemaphoreModel``."""

    def start(self) -> None:
        self._model = SemaphoreModel()
        self._permits = self.pick((1,), (2,), (1, 2, 3), (2, 3))

    def deadlines(self) -> Iterable[int]:
        turns = [(self._model.turn_at or 0) + turn * SECOND for turn in (1, 2, 3, 40)]
        return turns + [holder.until for holder in self._model.holders]

    def step(self) -> None:
        self.pass_time()
        model, request = self._model, AcquirePermit(*self._request(), self.pick(*self._permits))
        token, fence = self.pick((request.token, 1), *[(each.request.token, each.fence) for each in model.holders])
        model.advance(self.now)
        self._check_fences(fence, [holder.fence for holder in model.holders])
        command = self.pick(
            *(request, request, request, request, RenewPermit(NAME, self.pick(token, token, request.token), fence)),
            self.pick(ReleasePermit(NAME, request.token), ReleasePermit(NAME, token), ForceReleasePermit(NAME, fence)),
        )
        before, outcome = attrs.evolve(model), self._execute(command)
        if isinstance(command, ReleasePermit | ForceReleasePermit):
            token = command.token if isinstance(command, ReleasePermit) else token * bool(model.holder(fence))
            self.expect("the result", outcome, ChangeResult(model.release(token)))
            self.expect("whether waiters are woken", bool(self.changes()), outcome.changed and bool(before.queue))
            return
        if isinstance(command, RenewPermit):
            fence = model.renew(command.token, fence)
        else:
            fence = model.acquire(request, self.context.revision)
        if len(model.queue) > self.limits.lock_waiters:
            self._model = before
            self.require(isinstance(outcome, CommandFailed), "a full queue accepts a waiter")
            return
        self.expect("the fence", getattr(outcome, "fence", outcome), fence)
        self.require(fence == self.context.revision or not self.changes(), "waiters are woken without a reason")
        if holder := model.holder(fence):
            self.expect("the end of the lease", outcome.until, holder.until)
        elif command is request:
            self.require(before.is_available_from(request, outcome.until), f"{outcome} contradicts {before}")
        for waiter in model.queue[-1:]:
            time = permit_waiter_times(self.state, NAME).get(waiter.token)
            is_right = time is not None and (time <= self.now or model.is_available_from(waiter, time))
            self.require(is_right, f"the last waiter sleeps until {time}, which contradicts {model}")


class RateLimitTrial(Trial):
    """Compares hits with ``TokenBucketModel``, at the times that earlier results have named."""

    def start(self) -> None:
        self._rate = self.pick(1, 3, 7), self.pick(30 * MS, SECOND), self.pick(1, 2, 5)
        self._model, self._times = TokenBucketModel(self._rate[2]), [0]

    def deadlines(self) -> Iterable[int]:
        return self._times

    def step(self) -> None:
        self.pass_time()
        hit = Hit(NAME, *self._rate, self.pick(0, 1, 1, self._rate[2]))
        too_costly = self.apply(Hit(NAME, *self._rate, self._rate[2] + 1))
        self.require(isinstance(too_costly, CommandFailed), "a hit that can never succeed is accepted")
        expected = self._model.hit(hit, self.now)
        self.expect("the result", self.apply(hit), expected)
        self._times = [self.now + delay for delay in (expected.retry_after, expected.reset_after, 100 * SECOND)]
