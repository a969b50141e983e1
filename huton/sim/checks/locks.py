"""Check that a lock has one holder at a time, and that waiters acquire it in order of arrival.

Also check that a write which is conditional on holding a lock fails once the writer has lost the lock. A simple
reference model tracks each lock, using only the applied commands and their results.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import attr

from huton.core.kv.commands import (
    Acquire,
    AcquireAttempt,
    ForceRelease,
    Release,
    Renew,
    TransactionCommand,
    Withdraw,
    decode_command,
)
from huton.core.kv.conditions import LockHeld
from huton.core.kv.coordination.locks import AcquirePart, ReleasePart, get_lock, is_abandoned
from huton.core.kv.results import ChangeResult, LockResult, TransactionResult
from huton.core.raft.effects import Persist
from huton.core.raft.state import RaftState
from huton.core.replica import Event
from huton.core.statemachine import ApplyContext
from huton.sim.base_check import Check, blames_clocks, decode_outcome
from huton.sim.consistency.history import Operation
from huton.sim.options import SECOND
from huton.sim.run_state import ObservedRaftState, RunState
from huton.sim.workloads.locks import LOCK_NAMES, LockClient

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember

__all__ = ["LockLossDetected", "LockSafety", "blames_clocks", "decode_outcome"]

QUEUE_GRACE_NS: Final = SECOND
"""Time for which a free lock stays reserved for the waiting clients of one node.

After this time, the waiting clients of the next node get their turn.
"""

HOLD_COMMAND_TAGS: Final = (16, 17, 19)
"""Tags of the commands that acquire or renew a lock."""

LOCK_COMMAND_TAGS: Final = (11, 18, 20, 21, *HOLD_COMMAND_TAGS)
"""Tags of all commands that can involve a lock."""

"""Maximum clock drift that locks tolerate.

Up to this drift, a holder detects that its lock has expired before another client can acquire the lock.
"""


@attr.s(auto_attribs=True)
class LockModel:
    """The reference model of one lock: its holder, fencing token, expiry time, waiters and acquire attempts."""

    token: bytes = b""
    fence: int = 0
    expires_at: int = 0
    ttl: int = 0
    queue: list[tuple[bytes, str]] = attr.Factory(list)
    attempts: dict[bytes, list[bytes]] = attr.Factory(dict)

    def holds_or_waits(self, token: bytes, now: int) -> bool:
        """Return whether the client identified by *token* holds the lock or is waiting for it."""
        return (self.token == token and now < self.expires_at) or any(token == other for other, _ in self.queue)

    def token_with_only_attempt(self, attempt: bytes) -> bytes:
        """Return the token of the client whose only attempt to acquire the lock has the id *attempt*.

        Return b"" if there is no such client.
        """
        return next((token for token, attempts in self.attempts.items() if set(attempts) == {attempt}), b"")

    def available_at(self, token: bytes) -> int:
        """Return the earliest time, on the replicated clock, at which the client with *token* may acquire the lock.

        The result is the lock's expiry time plus a grace period for the clients that are ahead in the queue. The grace
        period is 1 s for each distinct node that those clients use.
        """
        nodes: list[str] = []
        for other, node in self.queue:
            if other == token:
                break
            if node not in nodes:
                nodes.append(node)
        return self.expires_at + len(nodes) * QUEUE_GRACE_NS

    def advance(self, now: int) -> None:
        """Drop the waiters if all their grace periods have passed."""
        if now >= self.available_at(b""):
            self.queue.clear()

    def is_full_for(self, acquire: Acquire, now: int, waiters_max: int) -> bool:
        """Return whether *acquire* would join a queue that has reached a lowered limit."""
        joins = acquire.waits and not self.holds_or_waits(acquire.token, now) and now < self.available_at(acquire.token)
        return joins and 0 < waiters_max <= len(self.queue)

    def hold(self, command: Acquire | Renew, revision: int, now: int) -> int:
        """Apply *command*, and return the fencing token, or 0 if its client does not hold the lock afterwards."""
        token = command.token
        holds = self.token == token and now < self.expires_at
        if isinstance(command, Renew):
            fence, ttl = self.fence if holds and self.fence == command.fence else 0, self.ttl
        else:
            fence, ttl = self.fence if holds else revision if now >= self.available_at(token) else 0, command.ttl
            is_new = not self.holds_or_waits(token, now)
            if is_new:
                self.attempts[token] = []
            if fence or command.waits:
                self.attempts[token].append(command.attempt if isinstance(command, AcquireAttempt) else b"")
            if fence and not holds:
                self.dequeue(token, with_predecessors=True)
            elif is_new and command.waits and not fence:
                self.queue.append((token, command.node))
        if fence:
            self.token, self.fence, self.expires_at, self.ttl = token, fence, now + ttl, ttl
        return fence

    def release(self, command: Release | Withdraw | ForceRelease, now: int) -> bool:
        """Apply *command*, and return whether it frees the lock or removes a waiter."""
        if isinstance(command, ForceRelease):
            token = self.token if command.fence == self.fence and now < self.expires_at else b""
        else:
            token = command.token if isinstance(command, Release) else self.token_with_only_attempt(command.attempt)
        if self.token == token and now < self.expires_at:
            self.expires_at = now
            return True
        return self.dequeue(token, with_predecessors=False)

    def dequeue(self, token: bytes, *, with_predecessors: bool) -> bool:
        """Remove the client identified by *token* from the queue of waiters, and return whether it was queued."""
        for position, (other, _) in enumerate(self.queue):
            if other == token:
                del self.queue[0 if with_predecessors else position : position + 1]
                return True
        if with_predecessors:
            self.queue.clear()
        return False


class LockSafety(Check):
    """A lock is granted, and a write that requires the lock succeeds, exactly when the lock's rules allow it."""

    name = "locks"
    source = "huton/core/kv/coordination/locks.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._locks: dict[bytes, LockModel] = {}
        # The locks that commands have used since the model was last compared with a member's state.
        self._uncompared: dict[bytes, None] = {}
        self._last_revision = 0

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if context.revision <= self._last_revision:
            return
        self._last_revision = context.revision
        if command[1] not in LOCK_COMMAND_TAGS:
            return
        decoded, now = decode_command(command), context.cluster_time
        if isinstance(decoded, TransactionCommand):
            for position, condition in enumerate(decoded.conditions):
                # Any other name belongs to a semaphore, which has its own check.
                if isinstance(condition, LockHeld) and condition.name in self._locks:
                    self._check_guarded_write(condition, position, result, now)
            self._check_lock_parts(decoded, result, context)
            return
        assert isinstance(decoded, Acquire | Renew | Release | Withdraw | ForceRelease)
        lock = self._locks.setdefault(decoded.name, LockModel())
        self._uncompared[decoded.name] = None
        lock.advance(now)
        outcome = decode_outcome(result)
        if isinstance(decoded, Release | Withdraw | ForceRelease):
            before = repr(lock)
            if outcome != ChangeResult(lock.release(decoded, now)):
                raise self.violation(f"{command!r} returns {outcome!r} at time {now}, but the model has {before}")
            return
        waiters_max = self.world.options.limits.lock_waiters
        if (outcome is None) != (isinstance(decoded, Acquire) and lock.is_full_for(decoded, now, waiters_max)):
            raise self.violation(f"{command!r} returns {result!r} at time {now}, but the model has {lock!r}")
        if outcome is None:
            return
        assert isinstance(outcome, LockResult)
        if isinstance(decoded, Acquire) and outcome.fence == context.revision and decoded.name in LOCK_NAMES:
            self._check_prompt_handover(decoded, lock, now)
        fence = lock.hold(decoded, context.revision, now)
        if outcome.fence != fence or (fence and outcome.until != lock.expires_at):
            raise self.violation(f"{command!r} returns {outcome!r}, but the model has {lock!r}")

    def _check_lock_parts(self, transaction: TransactionCommand, result: bytes, context: ApplyContext) -> None:
        """Check that *transaction* acquires or releases its lock, and that it fails if the lock is unavailable."""
        outcome, now = decode_outcome(result), context.cluster_time
        is_unmet = isinstance(outcome, TransactionResult) and outcome.unmet is not None
        for position, part in enumerate(transaction.otherwise if is_unmet else transaction.then):
            if not isinstance(part, AcquirePart | ReleasePart):
                continue
            lock = self._locks.setdefault(part.name, LockModel())
            lock.advance(now)
            if not isinstance(outcome, TransactionResult):
                is_correct = len(transaction.then) > 1 or now < lock.available_at(part.token)
            elif isinstance(part, ReleasePart):
                # The transaction's condition has shown that its client holds the lock.
                is_correct = lock.release(part, now) and outcome.results[position] == ChangeResult(True)
            else:
                fence = lock.hold(part, context.revision, now)
                is_correct = fence > 0 and outcome.results[position] == LockResult(fence, lock.expires_at, now)
            if not is_correct:
                raise self.violation(f"{part!r} returns {outcome!r} at time {now}, but the model has {lock!r}")

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        """Compare the stored queues with the model's. A lost waiter would change a result only when its turn comes."""
        replica = member.replica
        if not self._uncompared or replica is None or replica.revision < self._last_revision:
            return
        now = replica.state.cluster_time
        for name in self._uncompared:
            model, stored = self._locks[name], get_lock(replica.state, name)
            found = () if stored is None or is_abandoned(stored, now) else stored.queue
            queue = [(waiter.token, waiter.node) for waiter in found]
            if queue != (model.queue if now < model.available_at(b"") else []):
                raise self.violation(f"{member.name} has the waiters {queue} for {name!r}, but the model has {model!r}")
        self._uncompared.clear()

    def _check_prompt_handover(self, acquire: Acquire, lock: LockModel, now: int) -> None:
        """Check that, in a healthy cluster, the first waiter acquires the lock promptly after it becomes free."""
        world = self.world
        waited_ns = now - lock.expires_at
        healthy = world.healed and world.now - waited_ns > world.healed_at + world.options.grace_ns
        if (
            healthy
            and not world.quorum_lost
            and waited_ns > QUEUE_GRACE_NS
            and lock.queue[:1] == [(acquire.token, acquire.node)]
        ):
            raise self.violation(
                f"{acquire.label} acquires {acquire.name!r} {waited_ns / SECOND:g} s after it became free, but "
                f"the first waiter in a healthy cluster must get it within {QUEUE_GRACE_NS / SECOND:g} s: {lock!r}"
            )

    def _check_guarded_write(self, condition: LockHeld, position: int, result: bytes, now: int) -> None:
        """Check the verdict on *condition*, which is at *position* among the conditions of a transaction."""
        outcome, lock = decode_outcome(result), self._locks[condition.name]
        unmet = outcome.unmet if isinstance(outcome, TransactionResult) else None
        holds = lock.fence == condition.fence and now < lock.expires_at
        if (unmet is None or unmet >= position) and (unmet != position) != holds:
            raise self.violation(
                f"a write guarded by {condition!r} {'fails' if holds else 'succeeds'} at time {now}, but the "
                f"model has {lock!r}"
            )

    def on_run_end(self, history: Sequence[Operation]) -> None:
        """Check that, at the end of the run, no client holds or waits for a lock that it released or cancelled."""
        if self.world.options.workload.silent:
            return  # Without writes, no log entry advances cluster time past the expiry.
        if not self.world.options.grace_ns:
            return  # The clients had no time to clean up.
        cluster_time = max(self.run_state.cluster_times, default=0)
        vanished = [token for client in self.world.workloads_of(LockClient) for token in client.abandoned_tokens]
        for name in LOCK_NAMES:
            lock = self._locks.get(name, LockModel())
            left = [token for token, _ in lock.queue if cluster_time < lock.available_at(b"")]
            left += [lock.token] if cluster_time < lock.expires_at else []
            if not self.world.quorum_lost and not all(token in vanished for token in left):
                raise self.violation(
                    f"no client wants lock {name!r} at time {cluster_time}, but the model still has {lock!r}"
                )


class LockLossDetected(Check):
    """A holder detects that it has lost a lock before another client can acquire the lock, unless the holder is paused.

    The guarantee also assumes that the holder's clock does not jump, and drifts by at most ``DRIFT_MAX``.
    """

    name = "lock-told"
    source = "huton/_runtime/backend/leases/lock_lease.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._last_revision = 0
        # ``_written_at`` maps each log entry timestamp to the real time at which it was last written. ``_free_at`` maps
        # each lock to its fencing token and the real time at which it expires.
        self._written_at: dict[int, int] = {}
        self._free_at: dict[bytes, tuple[int, int]] = {}

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if context.revision <= self._last_revision:
            return
        self._last_revision = context.revision
        if command[1] in HOLD_COMMAND_TAGS:
            decoded, outcome = decode_command(command), decode_outcome(result)
            assert isinstance(decoded, Acquire | Renew)
            if isinstance(outcome, LockResult) and outcome.fence:
                written = self._written_at.get(outcome.cluster_time, self.world.now)
                self._free_at[decoded.name] = outcome.fence, written + outcome.until - outcome.cluster_time
        for name, (fence, free_at) in self._free_at.items():
            for client in self.world.workloads_of(LockClient):
                self._check_holder(client, name, fence, free_at)

    def _check_holder(self, client: LockClient, name: bytes, fence: int, free_at: int) -> None:
        held = client.held_lease(name)
        if held is None:
            return
        lease, member = held
        if lease.fence < fence and not blames_clocks(self.world):
            raise self.violation(
                f"{client.name} believes that it holds lock {name!r}, which another client has acquired"
            )
        ends_at = member.clock.time_of(lease.expires_at)
        ends_late = lease.fence == fence and ends_at > free_at and ends_at > self._predicted_free_at(fence)
        if ends_late and not blames_clocks(self.world):
            raise self.violation(
                f"{client.name} believes that it holds lock {name!r} until {ends_at}, but other clients can "
                f"acquire it at {free_at}"
            )

    def _predicted_free_at(self, fence: int) -> int:
        """Return when the lease *fence* ends according to the renewals that were answered early, or 0."""
        free_at = 0
        for time, _, result in self.run_state.predictions:
            outcome = decode_outcome(result)
            if isinstance(outcome, LockResult) and outcome.fence == fence:
                free_at = max(free_at, self._written_at[time] + outcome.until - time)
        return free_at

    def on_append(self, member: SimMember, state: RaftState, persist: Persist) -> None:
        for entry in persist.entries:
            self._written_at[entry.stamp] = self.world.now
