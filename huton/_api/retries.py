"""Decide when ``transact`` tries again after a conflict. trio, asyncio and threads all use this policy.

For example, many callers increment one counter. With random backoff alone, a slow caller could lose every race:

1. A's first attempt conflicts. A sleeps for a random backoff, which is enough if conflicts are rare.
2. Its second attempt conflicts too. A joins a wait queue for the counter's key, and tries again when its *turn* comes
   (``huton._runtime.backend.transactions.turns``).
3. B arrives, and has had no conflict yet, but its commit would spoil A's turn. So B's attempt is *deferred*: it does
   not commit, and B joins the wait queue.

Turns only reduce conflicts. Each commit still checks what its transaction has read.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Any, Final

import trio

from huton._api.arguments import Seconds, check_timeout
from huton._api.transact import call_async
from huton._api.transactions import Transaction
from huton._runtime.backend.fencing import Fence, FencingToken
from huton._runtime.backend.interface import NodeBackend, TransactionBackend
from huton._runtime.backend.transactions.transaction_buffer import TransactionBuffer
from huton._runtime.backend.transactions.turns import POLL_INTERVAL_NS, Turn, Turns
from huton.core.kv.coordination.turns import Subject, turn_lock_name
from huton.core.kv.queries import ReadPoint
from huton.errors import Conflict

ATTEMPTS_MAX: Final = 50
"""The maximum number of attempts that ``transact`` makes when a transaction conflicts."""

BACKOFF_S: Final = 0.001
BACKOFF_S_MAX: Final = 0.25
"""The cap on the backoff between a transaction's attempts, in seconds.

Each delay is random. Its upper bound starts from ``BACKOFF_S``, and doubles after each attempt until it reaches this
cap.
"""

OPTIMISTIC_ATTEMPTS: Final = 2
"""After this many attempts, a caller takes a turn even if no other caller has asked for one."""

DEFERRALS_MAX: Final = 2
"""How often one call may be deferred. A function that picks other keys in each attempt would otherwise never commit."""

RETRIES_IN_TURN_MAX: Final = 3
"""How often one call may keep its turn after a conflict.

Other processes need a moment to notice a new turn. If conflicts continue, they come from writes that take no turns.
"""

TURNS_MAX: Final = 8
"""The maximum number of keys on which one call takes turns. It keeps the keys that it found contended last."""

TURN_S: Final = 1.0
TURN_S_MAX: Final = 10.0
"""A turn lasts at most twice as long as the caller's previous attempt, kept between ``TURN_S`` and this limit."""


async def run_with_retries(
    retry_policy: RetryPolicy, holding: FencingToken | None, finishing: object, function: Callable[..., Any], *args: Any
) -> Any:
    """Implement ``Node.transact`` on trio."""
    try:
        while True:
            try:
                async with retry_policy.new_attempt(holding, finishing) as transaction:
                    return await call_async(transaction._buffer, function, transaction, *args)
            except Conflict as conflict:
                await retry_policy.wait_before_retry(conflict)
    finally:
        retry_policy.finish(lambda end: end())


class RetryPolicy:
    """Decides whether and when one ``transact`` call tries again after a conflict.

    The call waits either for a random backoff, or for its *turn* in a queue of the callers that contend for one key.

    Args:
        backend: the node.
        timeout: seconds after which no further attempt is made.
    """

    def __init__(self, backend: NodeBackend, timeout: Seconds | None = None) -> None:
        self._backend = backend
        timeout = check_timeout(timeout)
        self._deadline = inf if timeout is None else backend.clock.now() + timeout * 1e9
        self._attempts = 1
        self._attempt: _Attempt | None = None
        self._deferrals = self._retries_in_turn = 0
        # The names of the locks on which the next attempt needs turns, oldest first, and the turns requested so far.
        self._names: list[bytes] = []
        self._requested: list[Turn] = []

    @property
    def _turns(self) -> Turns:
        return Turns.of(self._backend)

    def new_attempt(self, holding: FencingToken | None, finishing: object) -> Transaction:
        """Return the transaction for the next attempt. Any thread may call this method."""
        return Transaction(self._backend, holding, self._new_buffer, finishing, has_scope=True)

    def _new_buffer(self, backend: TransactionBackend, fence_condition: Fence | None) -> _Attempt:
        self._attempt = _Attempt(backend, fence_condition, self)
        return self._attempt

    def finish(self, call_soon: Callable[[Callable[[], None]], object]) -> None:
        """Clean up after the ``transact`` call has ended: leave any queues that it joined for contended keys.

        Any thread may call this method. *call_soon* runs a function in the node's event loop.
        """
        self._attempt = None
        if self._attempts > 1:
            call_soon(self._end_turns)

    async def wait_before_retry(self, conflict: Conflict) -> None:
        """Wait before the next attempt, or raise *conflict* if no attempts are left.

        Raises:
            TimeoutError: the timeout has expired.
        """
        attempt, now = self._attempt, self._backend.clock.now()
        is_deferred = attempt is not None and bool(attempt.deferred_for)
        if not is_deferred and (now >= self._deadline or self._attempts >= ATTEMPTS_MAX):
            conflict.attempts = self._attempts
            tried = f"tried {self._attempts} times" if self._attempts > 1 else "tried once"
            conflict.args = (f"{conflict} ({tried})",)
            if now >= self._deadline:
                raise TimeoutError(
                    f"the transaction kept conflicting with other writes until the timeout ({tried})"
                ) from conflict
            raise conflict
        new_names = [] if attempt is None else self._new_names(attempt)
        backoff_s = min(BACKOFF_S * 2**self._attempts, BACKOFF_S_MAX)
        self._attempts += 1
        try:
            if new_names:
                self._names = (self._names + new_names)[-TURNS_MAX:]
                await self._take_turns()
            elif self._has_turns() and self._retries_in_turn < RETRIES_IN_TURN_MAX:
                self._retries_in_turn += 1
                await trio.sleep(POLL_INTERVAL_NS / 1e9)
            else:
                self._end_turns()
                # Jitter keeps the conflicting transactions from colliding again.
                await trio.sleep(self._backend.random.uniform(0, backoff_s))
                await self._take_turns()
        except BaseException:
            self._end_turns()
            raise
        previous_s = 0 if attempt is None else (now - attempt.began_at) / 1e9
        for turn in self._requested:
            turn.limit(min(max(TURN_S, 2 * previous_s), TURN_S_MAX))

    def _new_names(self, attempt: _Attempt) -> list[bytes]:
        """Return the additional queues that the ``transact`` call must join because *attempt* failed.

        Transactions that conflict on a key wait in a queue for that key. Each queue is identified by a lock name.
        """
        if attempt.deferred_for or attempt.changed is None:
            return attempt.deferred_for
        name = turn_lock_name(attempt.changed)
        if name not in self._names:
            return [name] if self._attempts >= OPTIMISTIC_ATTEMPTS or self._turns.is_contended(name) else []
        # A turn on a range does not hold back the callers that read only single keys in it.
        names = [turn_lock_name(subject) for subject in attempt.overwritten() if _is_key_in(subject, attempt.changed)]
        return [name for name in names if name not in self._names][: TURNS_MAX - len(self._names)]

    def _has_turns(self) -> bool:
        return bool(self._requested) and not any(turn.is_over for turn in self._requested)

    async def _take_turns(self) -> None:
        """Join the queue for each key that this call conflicts on, and wait to reach the front of each queue.

        Stop waiting when the timeout of the ``transact`` call expires.
        """
        self._end_turns()
        with trio.move_on_after(max(0, self._deadline - self._backend.clock.now()) / 1e9):
            # All callers take their turns in the same order, so they cannot deadlock.
            for name in sorted(self._names):
                self._requested.append(turn := self._turns.request(name))
                await turn.granted.wait()
                if turn.has_failed:
                    return  # Without a quorum, each further lock would take another request timeout.

    def _end_turns(self) -> None:
        while self._requested:
            self._requested.pop().end()

    def _names_to_defer_for(self, attempt: _Attempt) -> list[bytes]:
        """Return the queues that the transaction *attempt* would jump if it committed now.

        Transactions that conflict on a key wait in a queue for that key, identified by a lock name. The result has the
        names for the keys that *attempt* reads and writes without having joined their queues. Unless the result is
        empty, the attempt must not commit.
        """
        if (
            not self._turns.are_in_use
            or self._deferrals >= DEFERRALS_MAX
            or self._attempts >= ATTEMPTS_MAX
            or self._backend.clock.now() >= self._deadline
        ):
            return []
        names = dict.fromkeys(map(turn_lock_name, attempt.overwritten()))
        missing = [name for name in names if self._turns.is_contended(name) and name not in self._names]
        self._deferrals += bool(missing)
        return missing


def _is_key_in(subject: Subject, scanned: Subject) -> bool:
    """Return whether *subject* is a key and *scanned* is a range that contains it."""
    if len(subject) != 2 or len(scanned) != 3:
        return False
    bucket, start, stop = scanned
    return subject[0] == bucket and start <= subject[1] and (stop is None or subject[1] < stop)


class _Attempt(TransactionBuffer):
    """The reads and writes of one attempt of a ``transact`` call. *policy* decides when that call retries.

    Conflicting transactions queue for the contended key. ``begin`` polls for such queues, and ``commit`` checks and
    leaves them. Doing that here saves asyncio and threaded callers extra calls into the node's event loop.

    Attributes:
        began_at: when the transaction was opened.
        deferred_for: the lock names of the contended keys that the attempt should have queued for. If there are any,
            the attempt did not commit.
    """

    def __init__(self, backend: TransactionBackend, fence_condition: Fence | None, policy: RetryPolicy) -> None:
        super().__init__(backend, fence_condition)
        self.began_at = 0
        self.deferred_for: list[bytes] = []
        self._policy = policy

    async def begin(self) -> None:
        await super().begin()
        self.began_at = self._policy._backend.clock.now()
        self._policy._turns.poll_soon()

    def try_begin(self, read_point: ReadPoint, call_soon: Callable[[Callable[[], None]], object]) -> bool:
        if self.needs_loop or not super().try_begin(read_point, call_soon):
            return False
        self.began_at = self._policy._backend.clock.now()
        if (turns := self._policy._turns).is_poll_due:
            call_soon(turns.poll_soon)
        return True

    @property
    def needs_loop(self) -> bool:
        turns = self._policy._backend.held_leases.turns  # Only the event loop may create them.
        return super().needs_loop or not isinstance(turns, Turns) or turns.are_in_use or bool(self._policy._requested)

    async def commit(self) -> None:
        if self.is_open:
            self.deferred_for = self._policy._names_to_defer_for(self)
        if self.deferred_for:
            self.close()
            raise Conflict("other transactions are taking turns on a key that this one changes; nothing was written")
        await super().commit()
        self._policy._end_turns()
