"""Check semaphores and rate limits, using only the applied commands, their results and the clients' leases."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from huton.core.kv.commands import TransactionCommand, decode_command
from huton.core.kv.conditions import LockHeld
from huton.core.kv.coordination.rate_limits import Hit
from huton.core.kv.coordination.semaphores import AcquirePermit, ForceReleasePermit, ReleasePermit, RenewPermit
from huton.core.kv.results import ChangeResult, HitResult, LockResult, TransactionResult
from huton.core.statemachine import ApplyContext
from huton.sim.base_check import Check, decode_outcome
from huton.sim.checks.reference_limiters import CLAIM_WINDOW_NS, SemaphoreModel, TokenBucketModel
from huton.sim.consistency.history import Operation
from huton.sim.options import SECOND
from huton.sim.run_state import RunState
from huton.sim.workloads.limiters import LimiterClient

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


SEMAPHORE_COMMAND_TAGS: Final = (11, 27, 28, 29, 30)
"""Tags of all commands that can involve a semaphore."""

HIT_TAG: Final = 31


class SemaphoreSafety(Check):
    """A semaphore has at most n holders, grants permits in order of arrival, and fences writes with a lost permit."""

    name = "semaphores"
    source = "huton/core/kv/coordination/semaphores.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._semaphores: dict[bytes, SemaphoreModel] = {}
        self._last_revision = 0

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if context.revision <= self._last_revision or command[1] not in SEMAPHORE_COMMAND_TAGS:
            return
        self._last_revision = context.revision
        decoded, outcome, now = decode_command(command), decode_outcome(result), context.cluster_time
        if isinstance(decoded, TransactionCommand):
            if isinstance(outcome, TransactionResult) and len(decoded.conditions) == 1:
                self._check_guarded_write(decoded, outcome)
            return
        assert isinstance(decoded, AcquirePermit | RenewPermit | ReleasePermit | ForceReleasePermit)
        model = self._semaphores.setdefault(decoded.name, SemaphoreModel())
        model.advance(now)
        if outcome is None:
            matches = 0 < self.world.options.limits.lock_waiters == len(model.queue)  # Only a full queue fails.
        elif isinstance(decoded, AcquirePermit):
            if isinstance(outcome, LockResult) and outcome.fence == context.revision:
                self._check_grant(decoded, model)
            elif isinstance(outcome, LockResult) and not outcome.fence:
                self._check_refusal(decoded, outcome, model)
            matches = _is_lease(outcome, model, model.acquire(decoded, context.revision))
        elif isinstance(decoded, RenewPermit):
            matches = _is_lease(outcome, model, model.renew(decoded.token, decoded.fence))
        elif isinstance(decoded, ReleasePermit):
            was_blocked = model.turn_at is None
            matches = outcome == ChangeResult(model.release(decoded.token))
            if was_blocked and model.turn_at is not None and model.queue and not _wakes_waiters(context):
                raise self.violation(f"{decoded!r} frees a permit, but does not wake the waiters of {model!r}")
        else:
            holder = model.holder(decoded.fence)
            matches = outcome == ChangeResult(holder is not None and model.release(holder.request.token))
        if not matches or 0 < self.world.options.limits.lock_waiters < len(model.queue):
            raise self.violation(f"{decoded!r} returns {outcome!r} at time {now}, but the model has {model!r}")

    def _check_grant(self, request: AcquirePermit, model: SemaphoreModel) -> None:
        """Check that a permit is free, and that the first waiter in a healthy cluster did not wait needlessly."""
        permits = min([request.permits, *[holder.request.permits for holder in model.holders]])
        if len(model.holders) >= permits:
            raise self.violation(
                f"{request.label} becomes holder {len(model.holders) + 1} of {request.name!r}, but expected at most "
                f"{permits} holders: {model!r}"
            )
        world = self.world
        waited_ns = 0 if model.turn_at is None or model.queue[:1] != [request] else model.now - model.turn_at
        healthy = world.healed and world.now - waited_ns > world.healed_at + world.options.grace_ns
        if healthy and not world.quorum_lost and waited_ns > CLAIM_WINDOW_NS * 9 // 10:
            raise self.violation(
                f"{request.label} acquires a permit of {request.name!r} {waited_ns / SECOND:g} s after it became free, "
                f"but the first waiter in a healthy cluster must get it well within its claim window: {model!r}"
            )

    def _check_refusal(self, request: AcquirePermit, outcome: LockResult, model: SemaphoreModel) -> None:
        """Check the time until which *request* is refused. Waiters sleep until that time."""
        if not model.is_available_from(request, outcome.until):
            raise self.violation(f"{request!r} is refused until time {outcome.until}, but the model has {model!r}")

    def _check_guarded_write(self, command: TransactionCommand, outcome: TransactionResult) -> None:
        condition = command.conditions[0]
        if isinstance(condition, LockHeld) and condition.name in self._semaphores:
            model = self._semaphores[condition.name]
            holder = model.holder(condition.fence)
            holds = holder is not None and outcome.cluster_time < holder.until
            if (outcome.unmet is None) != holds:
                raise self.violation(
                    f"a write guarded by {condition!r} {'fails' if holds else 'succeeds'} at time "
                    f"{outcome.cluster_time}, but the model has {model!r}"
                )

    def on_run_end(self, history: Sequence[Operation]) -> None:
        """Check that, at the end of the run, no client holds or waits for a permit that it released or cancelled."""
        world = self.world
        if world.options.workload.silent or not world.options.grace_ns or world.quorum_lost:
            return  # Cluster time does not advance past the expiry, or the clients could not clean up.
        cluster_time = max(self.run_state.cluster_times, default=0)
        vanished = [token for client in world.workloads_of(LimiterClient) for token in client.abandoned_tokens]
        for name, model in self._semaphores.items():
            model.advance(max(cluster_time, model.now))
            for request in [holder.request for holder in model.holders] + model.queue:
                if request.token not in vanished:
                    raise self.violation(
                        f"{request.label} no longer wants a permit of {name!r}, but the model still has {model!r}"
                    )


def _wakes_waiters(context: ApplyContext) -> bool:
    """Return whether the command that was just applied has recorded a change for watchers."""
    return len(context.changes) > 0 and context.changes.get(len(context.changes) - 1).revision == context.revision


def _is_lease(outcome: object, model: SemaphoreModel, fence: int) -> bool:
    """Return whether *outcome* reports the model's permit with the token *fence*, or no permit if *fence* is 0."""
    holder = model.holder(fence)
    return isinstance(outcome, LockResult) and outcome.fence == fence and (not holder or outcome.until == holder.until)


class RateLimitSafety(Check):
    """In any interval, a limiter allows at most its burst plus its refill. It denies no hit that it has tokens for."""

    name = "rate-limits"
    source = "huton/core/kv/coordination/rate_limits.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # For each limiter: its model, and the time and cost of each allowed hit.
        self._limiters: dict[tuple[bytes, int, int, int], tuple[TokenBucketModel, list[tuple[int, int]]]] = {}
        self._last_revision = 0

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if context.revision <= self._last_revision or command[1] != HIT_TAG:
            return
        self._last_revision = context.revision
        hit, outcome, now = decode_command(command), decode_outcome(result), context.cluster_time
        assert isinstance(hit, Hit)
        assert isinstance(outcome, HitResult)
        key = hit.name, hit.limit, hit.period, hit.burst
        model, allowed = self._limiters.setdefault(key, (TokenBucketModel(hit.burst), []))
        if not outcome.retry_after:
            allowed.append((now, hit.cost))
            taken = 0
            for since, cost in reversed(allowed):
                taken += cost
                if (taken - hit.burst) * hit.period > (now - since) * hit.limit:
                    raise self.violation(f"{hit!r} has allowed {taken} tokens within {(now - since) / SECOND:g} s")
        expected = model.hit(hit, now)
        if outcome != expected:
            raise self.violation(f"{hit!r} returns {outcome!r} at time {now}, but the model returns {expected!r}")
