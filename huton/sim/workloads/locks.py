"""The lock workload: clients take locks and write while they hold them.

Some clients also write after a delay, when their fencing token may be stale.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, ClassVar, Final

from huton._runtime.backend.leases.lock_lease import LockLease, local_lease
from huton._runtime.backend.submit import submit, submit_transaction
from huton._runtime.eventloop.coroutines import CallbackFuture, Coroutine
from huton.core.kv.commands import COMMAND_SINCE, Acquire, AcquireAttempt, Renew, Set, TransactionCommand
from huton.core.kv.conditions import LockHeld
from huton.core.kv.coordination.locks import CLAIM_WINDOW_NS, ReleasePart, lock_waiter_times
from huton.core.kv.coordination.semaphores import AcquirePermit, permit_waiter_times
from huton.core.kv.results import LockResult
from huton.errors import NotUpgraded, Overloaded, RequestError
from huton.sim.options import MS, SECOND
from huton.sim.process_backend import PAUSE_POLL_NS, ProcessBackend, ProcessDied, ProcessSleeper, process_has_ended
from huton.sim.rng import UINT32_RANGE
from huton.sim.violation import Violation
from huton.sim.workloads.long_commands_check import LongCommandsCheck

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


LOCK_NAMES: Final = (b"nightly", b"nightly", b"mail")
GUARDED_BUCKET: Final = b"held"

TTLS_NS: Final = (300 * MS, SECOND, 3 * SECOND)
WRITE_GAP_MAX_NS: Final = SECOND
"""The maximum pause between a lock holder's writes. A pause is also limited to the lock's TTL.

Long pauses force holders to renew their locks.
"""

LATE_WRITE_NUMBER: Final = 99
"""The sequence number that marks a delayed write, whose fencing token may be stale."""

ACQUIRE_TIMEOUT_MAX_NS: Final = SECOND
"""The maximum timeout for acquiring a lock. Only some acquisitions have a timeout."""

LATE_WRITE_DELAY_MAX_NS: Final = 2 * SECOND
"""The maximum delay before a late write, which another process makes with the lock holder's fencing token."""


class LockClient:
    """A client that repeatedly takes a lock, each time in a random member's process.

    Attributes:
        name: l1, l2, ...
        open: the number of the client's tasks in progress.
        abandoned_tokens: the tokens of the acquisitions, granted or still waiting, that the client never released.
    """

    letter: ClassVar[str] = "l"

    def __init__(self, world: BaseWorld, number: int) -> None:
        self._world = world
        self.name = f"{self.letter}{number}"
        self._count = 0
        self.open = 0
        # The lease that the client believes it holds, the lock's name, and the member and process in which the client
        # runs.
        self._held: tuple[LockLease, bytes, SimMember, int] | None = None
        self._latest_request: tuple[Acquire, SimMember] | None = None
        self.abandoned_tokens: dict[bytes, None] = {}
        self._schedule_next()

    def has_later_turn(self) -> bool:
        """Return whether the client waits in a queue, and its turn has not passed yet."""
        if not self.open or self._latest_request is None:
            return False
        command, member = self._latest_request
        if (replica := member.replica) is None:
            return False
        read_times = permit_waiter_times if isinstance(command, AcquirePermit) else lock_waiter_times
        turn = read_times(replica.state, command.name).get(command.token)
        return turn is not None and replica.cluster_time < turn + CLAIM_WINDOW_NS

    def held_lease(self, name: bytes) -> tuple[LockLease, SimMember] | None:
        """Return (lease, member) if this client believes that it holds the lock *name*, and otherwise None.

        The client runs inside the process of the returned member. While that process is paused, this method returns
        None.
        """
        if self._held is None:
            return None
        lease, held_name, member, incarnation = self._held
        if lease.ended or name != held_name or process_has_ended(self._world, member, incarnation):
            return None
        # A process that has just resumed needs a moment to check its clock.
        return (lease, member) if self._world.now > member.paused_until + PAUSE_POLL_NS else None

    def _schedule_next(self) -> None:
        if self._world.script.is_scripted:
            return
        self._count += 1
        numbers = self._world.rng.numbers("lock", self.name, self._count)
        self._world.call_later(
            self._world.options.workload.think_ns * numbers[0] // UINT32_RANGE + 1,
            lambda: self._start_next(numbers[1:]),
        )

    def _start_next(self, numbers: Sequence[int]) -> None:
        world = self._world
        if world.now >= world.ends_at:
            return
        names = world.serving_members()
        member = world.members[names[numbers[0] * len(names) // UINT32_RANGE]]
        if member.replica is None:
            self._schedule_next()
        else:
            self._start_operation(member, numbers[1:])

    def perform(self, draw_key: str, number: int, member: SimMember) -> None:
        """Start an operation on *member*, as scripted in the run's schedule; see ``ScriptedClient.perform``."""
        self._count = number
        self._start_operation(member, self._world.rng.numbers(draw_key, self.name, number)[2:])

    def _start_operation(self, member: SimMember, numbers: Sequence[int]) -> None:
        self._world.script.record_call(self.name, "lock", self._count, member)
        self._spawn(self._use_lock(member, numbers), last=True)

    def _spawn(self, awaitable: Awaitable[None], *, last: bool = False) -> None:
        """Run *awaitable* in the background. If *last* is set, schedule the next operation when it finishes."""
        self.open += 1

        def end(_: object) -> None:
            self.open -= 1
            if last:
                self._held = None
                self._schedule_next()

        run_in_background(awaitable, end)

    async def _use_lock(self, member: SimMember, numbers: Sequence[int]) -> None:
        """Acquire a lock, write, and release it. Some acquisitions time out, and some locks are abandoned."""
        world, called_at = self._world, self._world.now
        backend, sleeper, incarnation = (
            ProcessBackend(world, member, self.name),
            ProcessSleeper(world, member),
            member.incarnation,
        )
        name, ttl, waits, writes, gap, late, late_by, member_draw, timeout, again, abandon, earlier_attempt = numbers[
            :12
        ]
        token = b"%s.%d" % (self.name.encode(), self._count)
        command = Acquire(LOCK_NAMES[name % 3], token, TTLS_NS[ttl % 3], member.name, self.name, waits % 4 > 0)
        lease, self._latest_request = local_lease(backend, sleeper, command), (command, member)
        self._expect_not_held(lease, "before it is acquired")
        if uses_transactions := not command.waits:
            lease.transaction = TransactionCommand((), ())
        if earlier_attempt % 3 == 0 and backend.data_version >= COMMAND_SINCE[AcquireAttempt]:
            self._spawn(
                self._attempt_on_other_member(command, LATE_WRITE_DELAY_MAX_NS * late_by // UINT32_RANGE, member_draw)
            )
        try:
            await self._run_with_timeout(
                lease.acquire(), None if timeout % 3 else ACQUIRE_TIMEOUT_MAX_NS * timeout // UINT32_RANGE
            )
            if lease.fence and again % 4 == 0:
                # Retry, as if the reply had been lost. Another client may hold the lock by now.
                await lease.acquire()
            if lease.fence:
                self._held = lease, command.name, member, incarnation
                # Both tasks end on their own, though possibly after the run does.
                run_in_background(self._keep_alive(lease))
                run_in_background(self._wait_for_expiry(lease, lease.expires_at - sleeper.now() > command.ttl // 2))
                if late % 3 == 0 and world.now < world.ends_at:
                    renewal = Renew(command.name, token, lease.fence)
                    self._spawn(
                        self._write_late(renewal, LATE_WRITE_DELAY_MAX_NS * late_by // UINT32_RANGE, member_draw)
                    )
                for number in range(writes % 5):
                    if lease.ended or world.now >= world.ends_at:
                        break
                    await self._guarded_write(backend, LockHeld(command.name, lease.fence), number)
                    await sleeper.wake_at(sleeper.now() + min(command.ttl, WRITE_GAP_MAX_NS) * gap // UINT32_RANGE)
                if uses_transactions and backend.data_version >= ReleasePart.since:
                    lease.end()
                    await lease.finish_with(TransactionCommand((LockHeld(command.name, lease.fence),), ()))
        except NotUpgraded:
            return
        except ProcessDied:
            self.abandoned_tokens[token] = None
            raise
        except RequestError as error:
            # With a lowered limit, the lock's queue may be full.
            if not (isinstance(error, Overloaded) and world.options.limits.lock_waiters):
                world.report_unserved(self.name, called_at, type(error).__name__, is_write=True)
        lease.end()
        self._expect_not_held(lease, "after it has ended")
        if abandon % 8 == 0 and not world.healed:
            self.abandoned_tokens[token] = None
        else:
            await self._release(lease, command, sleeper)

    def _expect_not_held(self, lease: LockLease, when: str) -> None:
        if lease.is_held:
            raise Violation("lock-told", f"{self.name} is told that its lease is held {when}")

    async def _release(self, lease: LockLease, command: Acquire, sleeper: ProcessSleeper) -> None:
        """Release *lease*. The request may remain if the process crashes, or if the release gives up after a TTL."""
        gives_up_at = sleeper.now() + command.ttl
        try:
            await lease.release()
        except ProcessDied:
            self.abandoned_tokens[command.token] = None
            raise
        if sleeper.now() >= gives_up_at:
            self.abandoned_tokens[command.token] = None

    async def _keep_alive(self, lease: LockLease) -> None:
        """Keep renewing *lease*. Fail the simulation run if the renewals stop before the lease has ended."""
        await lease.keep_alive()
        if not lease.ended:
            raise Violation("lock-told", f"{self.name} stopped renewing its lock but still believes it holds it")

    async def _wait_for_expiry(self, lease: LockLease, was_granted_in_time: bool) -> None:
        await lease.wait_for_expiry()
        check = self._world.checks.find(LongCommandsCheck)
        if check is not None and was_granted_in_time and lease.loss_reason == "it could not be renewed in time":
            check.require_fault(f"{self.name} lost its lock")

    async def _attempt_on_other_member(self, command: Acquire, for_ns: int, member_draw: int) -> None:
        """Simulate an earlier attempt by the same client to acquire the lock, made through another member.

        The client has since disconnected from that member. The member notices the disconnection within *for_ns* and
        cancels the attempt. If the lock was granted, the cancellation releases it.
        """
        member = self._choose_member(member_draw)
        if member is not None:
            attempt = AcquireAttempt.from_acquire(command, b"before " + command.token)
            sleeper = ProcessSleeper(self._world, member)
            lease = local_lease(ProcessBackend(self._world, member, self.name), sleeper, attempt)
            try:
                with suppress(RequestError):
                    await self._run_with_timeout(lease.acquire(), for_ns)
                await self._release(lease, command, sleeper)
            except ProcessDied:
                self.abandoned_tokens[command.token] = None
                raise

    def _choose_member(self, member_draw: int) -> SimMember | None:
        """Pick a random member that clients may contact. Return None if that member is down or clients have stopped."""
        names = self._world.serving_members()
        member = self._world.members[names[member_draw * len(names) // UINT32_RANGE]]
        return member if member.replica is not None and self._world.now < self._world.ends_at else None

    async def _guarded_write(self, backend: ProcessBackend, guard: LockHeld, number: int) -> None:
        """Submit a write guarded by the fencing token, without first checking that the lock is still held."""
        called_at = self._world.now
        value = b"%s.%d.%d" % (self.name.encode(), guard.fence, number)
        try:
            await submit_transaction(backend, TransactionCommand((guard,), (Set(GUARDED_BUCKET, guard.name, value),)))
        except NotUpgraded:
            pass  # A late write may use a member that has yet to apply the upgrade. A real node would catch up first.
        except RequestError as error:
            self._world.report_unserved(self.name, called_at, type(error).__name__, is_write=True)

    async def _run_with_timeout(self, awaitable: Awaitable[object], timeout_ns: int | None) -> None:
        """Run *awaitable*, and cancel it after *timeout_ns* unless that is None."""
        world, done = self._world, False

        def start_wait(resume: Callable[[Exception | None], None]) -> None:
            def end(result: object) -> None:
                nonlocal done
                if not done:
                    done = True
                    resume(result if isinstance(result, Exception) else None)

            def abort() -> None:
                if not done:
                    coroutine.stop()
                    end(None)

            coroutine = Coroutine(awaitable, end, end)
            if timeout_ns is not None:
                world.call_later(timeout_ns, abort)
            coroutine.resume()

        await CallbackFuture[None](start_wait)

    async def _write_late(self, renewal: Renew, after_ns: int, member_draw: int) -> None:
        """Simulate a lock holder that acts late, when its fencing token may be stale.

        After *after_ns*, renew the lock through a random member, and then submit a write that is guarded by the token.
        """
        world = self._world
        await CallbackFuture[None](lambda resume: world.call_later(after_ns, lambda: resume(None)))
        member = self._choose_member(member_draw)
        if member is not None:
            backend = ProcessBackend(world, member, self.name)
            with suppress(RequestError):
                await submit(backend, renewal, LockResult)
            await self._guarded_write(backend, LockHeld(renewal.name, renewal.fence), LATE_WRITE_NUMBER)


def run_in_background(awaitable: Awaitable[None], end: Callable[[object], None] = lambda _: None) -> None:
    """Run *awaitable* in the background, and call *end* when it finishes or its process crashes."""

    def fail(error: Exception) -> None:
        if not isinstance(error, ProcessDied):
            raise error
        end(None)

    Coroutine(awaitable, end, fail).resume()
