"""One ``LockLease`` at a time, whose requests are sometimes lost, against another holder."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from types import SimpleNamespace
from typing import Any, ClassVar, Final

from huton._runtime.backend.leases.lock_lease import LockLease, local_lease
from huton._runtime.eventloop.coroutines import start_coroutine
from huton.core.kv.commands import Acquire, decode_command, encode_result
from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.watchers import Watchers
from huton.errors import NoLeader
from huton.sim.option_types import MS, SECOND
from tests.guarantees.boundaries.base import Trial

RETRY_NS: Final = 100 * MS
REQUESTS_MAX: Final = 100


class HolderTrial(Trial):
    """Checks when a holder sends its requests, and until when it believes in its lease. A wait advances the clock."""

    has_drills = False
    steps = 30
    limit_choices: ClassVar[Mapping[str, Sequence[int]]] = {"lock_waiters": (2,)}

    def step(self) -> None:
        self._sent: list[int] = []
        self._failures = 0
        watchers = Watchers(ChangeHistory(0), lambda: 0, SECOND)
        self._backend: Any = SimpleNamespace(
            submit=self._submit, data_version=self.version, watchers=watchers, state=lambda: self.state
        )
        name, ttl, waits = b"%d" % self.context.revision, self.pick(150, 600) * MS, self.below(4) > 0
        sleeper: Any = SimpleNamespace(now=lambda: self.now, wake_at=self._wake_at, loop=None)
        lease = local_lease(self._backend, sleeper, Acquire(name, b"own", ttl, "a", "", waits))
        self.require(not lease.discard_late_grant(), "a lock is discarded before its grant")
        rivals, wait, began_at = self.below(3), self.below(4) > 0, self.now
        for rival in range(rivals):
            self.apply(Acquire(name, b"%d" % rival, 50 * MS, "b", "", waits=True))
        is_granted = not rivals or (waits and wait)
        self.expect("whether the lock is acquired", self._run(lease.acquire(wait=wait)), is_granted)
        turns = [began_at + 50 * MS + (rivals - 1) * SECOND] * bool(rivals and is_granted)
        self.expect("the list of requests", self._sent, [began_at, *turns])
        if is_granted:
            self.pick(self._stall, self._renew)(lease, ttl)
        self._failures, began_at = self.pick(0, 1, REQUESTS_MAX), self.now
        attempts = range(began_at, began_at + ttl + RETRY_NS, RETRY_NS)[: self._failures + 1]
        self._run(lease.release())
        self.expect("the list of releases", self._sent, [*attempts] * (is_granted or waits))

    def _stall(self, lease: LockLease, ttl: int) -> None:
        ends_at = self.now + ttl * 99 // 100
        self.state.cluster_time = self.near(ends_at, ends_at - ttl // 3)
        self.expect("is_held", lease.is_held, self.now < ends_at)
        self.expect("whether the grant is too late", lease.discard_late_grant(), 3 * (ends_at - self.now) < ttl)
        lease.ended, now = self.below(2) > 0, self.now
        expected = now if lease.ended else max(now, ends_at)
        self._run(lease.wait_for_expiry())
        self.expect("the end of the wait for the expiry", self.now, expected)

    def _renew(self, lease: LockLease, ttl: int) -> None:
        """Renewals fail until the lock has expired."""
        self._failures, due_at = 6, self.now + ttl // 3
        self._run(lease.keep_alive())
        pause_ns = {150 * MS: 50 * MS, 600 * MS: RETRY_NS}[ttl]
        self.expect("the list of renewals", self._sent, [due_at + turn * pause_ns for turn in range(7)])

    def _run(self, call: Awaitable[object]) -> object:
        self._sent, self._backend.cluster_time, results = [], self.now, list[object]()
        start_coroutine(call, results.append)
        return results[0]

    async def _submit(self, source: Callable[[], bytes]) -> bytes:
        self._sent.append(self.now)
        self.require(len(self._sent) < REQUESTS_MAX, "a holder repeats its request endlessly")
        if len(self._sent) <= self._failures:
            raise NoLeader("the request is lost")
        return encode_result(self.apply(decode_command(source())))

    async def _wake_at(self, deadline: int, watcher: object = None) -> None:
        self.require(deadline > self.now, "a holder waits for a time that has come")
        self._backend.cluster_time = self.state.cluster_time = deadline
