"""The limiter workload: clients write while they hold a permit of a semaphore, and hit rate limiters."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, ClassVar, Final

from huton._api.rate_limits import submit_hit
from huton._runtime.backend.leases.lock_lease import local_lease
from huton._runtime.backend.submit import submit
from huton.core.kv.conditions import LockHeld
from huton.core.kv.coordination.rate_limits import Hit
from huton.core.kv.coordination.semaphores import AcquirePermit, ForceReleasePermit, RenewPermit
from huton.core.kv.results import ChangeResult, LockResult
from huton.errors import NotUpgraded, Overloaded, RequestError
from huton.sim.options import MS, SECOND
from huton.sim.process_backend import ProcessBackend, ProcessDied, ProcessSleeper
from huton.sim.rng import UINT32_RANGE
from huton.sim.workloads.locks import ACQUIRE_TIMEOUT_MAX_NS, LATE_WRITE_NUMBER, TTLS_NS, LockClient, run_in_background

if TYPE_CHECKING:
    from huton.sim.model.member import SimMember


SEMAPHORES: Final = ((b"pool", 2), (b"pool", 2), (b"pool", 2), (b"pool", 3), (b"slots", 1), (b"slots", 3))
"""The semaphores' names and numbers of permits. The clients disagree about the numbers."""

RATE_LIMITS: Final = ((b"api", 3, SECOND, 3), (b"api", 7, 3 * SECOND, 2), (b"login", 1, 4 * SECOND, 2))
"""The limiters' names, limits, periods and bursts."""

PAUSE_MAX_NS: Final = 700 * MS
"""The maximum pause after a holder's write, and before a write with a fencing token that may be stale."""


class LimiterClient(LockClient):
    """A client that repeatedly takes a permit or hits a rate limiter, each time in a random member's process.

    Attributes:
        name: s1, s2, ...
    """

    letter: ClassVar[str] = "s"

    async def _use_lock(self, member: SimMember, numbers: Sequence[int]) -> None:
        world, called_at = self._world, self._world.now
        backend, sleeper = ProcessBackend(world, member, self.name), ProcessSleeper(world, member)
        try:
            if numbers[0] % 3:
                await self._use_permit(member, backend, sleeper, numbers[1:])
            else:
                await self._hit(backend, sleeper, numbers[1:])
        except NotUpgraded:
            pass
        except RequestError as error:
            world.report_unserved(self.name, called_at, type(error).__name__, is_write=True)

    async def _hit(self, backend: ProcessBackend, sleeper: ProcessSleeper, numbers: Sequence[int]) -> None:
        """Hit a rate limiter a few times. After a denied hit, wait as the result advises, within a limit."""
        limiter, count, *costs = numbers[:7]
        for cost in costs[: 1 + count % len(costs)]:
            if self._world.now >= self._world.ends_at:
                break
            result = await submit_hit(backend, Hit(*RATE_LIMITS[limiter % len(RATE_LIMITS)], cost % 3))
            await sleeper.wake_at(sleeper.now() + min(round(result.retry_after * SECOND), PAUSE_MAX_NS))

    async def _use_permit(
        self, member: SimMember, backend: ProcessBackend, sleeper: ProcessSleeper, numbers: Sequence[int]
    ) -> None:
        """Acquire a permit, write, and release it. Some requests time out, and some permits are abandoned."""
        world, incarnation = self._world, member.incarnation
        semaphore, ttl, waits, writes, gap, timeout, again, abandon, late, member_draw = numbers[:10]
        name, permits = SEMAPHORES[semaphore % len(SEMAPHORES)]
        token = b"%s.%d" % (self.name.encode(), self._count)
        command = AcquirePermit(name, token, TTLS_NS[ttl % 3], member.name, self.name, waits % 4 > 0, permits)
        lease, pause_ns = local_lease(backend, sleeper, command), PAUSE_MAX_NS * gap // UINT32_RANGE
        called_at, self._latest_request = world.now, (command, member)
        try:
            await self._run_with_timeout(
                lease.acquire(), None if timeout % 3 else ACQUIRE_TIMEOUT_MAX_NS * timeout // UINT32_RANGE
            )
            if lease.fence and again % 4 == 0:
                await lease.acquire()  # Retry, as if the reply had been lost.
            if lease.fence and again % 4 == 1 and command.ttl < PAUSE_MAX_NS:
                # The holder stalls until its permit has expired, and then continues as if it still held the permit.
                await sleeper.wake_at(sleeper.now() + command.ttl)
                self._expect_not_held(lease, "after a whole TTL without a renewal")
                await submit(backend, RenewPermit(name, token, lease.fence), LockResult)
                await self._guarded_write(backend, LockHeld(name, lease.fence), LATE_WRITE_NUMBER)
            elif lease.fence:
                self._held = lease, name, member, incarnation
                run_in_background(self._keep_alive(lease))
                run_in_background(lease.wait_for_expiry())
                if late % 2:
                    self._spawn(self._act_late(RenewPermit(name, token, lease.fence), late // 2, member_draw))
                for number in range(writes % 4):
                    if lease.ended or world.now >= world.ends_at:
                        break
                    await self._guarded_write(backend, LockHeld(name, lease.fence), number)
                    await sleeper.wake_at(sleeper.now() + pause_ns)
        except NotUpgraded:
            return
        except ProcessDied:
            self.abandoned_tokens[token] = None
            raise
        except RequestError as error:
            # With a lowered limit, the queue may be full.
            if not (isinstance(error, Overloaded) and world.options.limits.lock_waiters):
                world.report_unserved(self.name, called_at, type(error).__name__, is_write=True)
        lease.end()
        if abandon % (8 if lease.fence else 2) == 0 and not world.healed:
            self.abandoned_tokens[token] = None
        else:
            await self._release(lease, command, sleeper)

    async def _act_late(self, renewal: RenewPermit, draw: int, member_draw: int) -> None:
        """After a pause, write with a permit that may be lost. First renew it, release it by force, or do neither."""
        member = self._choose_member(member_draw)
        if member is None:
            return
        backend, sleeper = ProcessBackend(self._world, member, self.name), ProcessSleeper(self._world, member)
        await sleeper.wake_at(sleeper.now() + draw % PAUSE_MAX_NS)
        with suppress(RequestError):
            if draw % 4 == 0:
                await submit(backend, ForceReleasePermit(renewal.name, renewal.fence), ChangeResult)
            elif draw % 2:
                await submit(backend, renewal, LockResult)
        await self._guarded_write(backend, LockHeld(renewal.name, renewal.fence), LATE_WRITE_NUMBER)
