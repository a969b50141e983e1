"""The fixture ``huton_tasks``: a test and its workers on one simulated node, whose clock skips idle time.

The test stays in pytest's thread, and drives the simulation whenever it waits. Simulating every timer of an idle day
would take minutes, so the node and its programs are paused until the next job, slot or timer is due. The workers'
own polls do not count as timers. They catch up after each skip, and leases are long enough to outlast one.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from traceback import walk_stack
from types import FrameType
from typing import Any, Final, Literal
from unittest import mock

from huton._api.bridge.trio_thread import signal_poll_interval
from huton._api.queues.slots import Slots, parse_slots
from huton._runtime.backend.leases import job_ledger
from huton._runtime.backend.simulation_hook import simulated_process
from huton._util.durations import Seconds, to_seconds
from huton.core.kv.queues.reads import scan_queue_names
from huton.core.kv.queues.state import DELAY_HEADS, LEASED, READY, index_time, read_queue
from huton.errors import InvalidRequest
from huton.sim.options import SECOND
from huton.tasks import Tasks, task
from huton.tasks._calls.retries import StepTries
from huton.tasks._calls.supervisor import POLL_S, Supervisor
from huton.tasks.run import dead_check_interval
from huton.testing.cluster import SyncCluster
from huton.testing.runtime.cooperative_thread import NEVER, CooperativeThread, DriverThread, current, unsimulated
from huton.testing.runtime.stdlib_patches import START_UNIX_TIME_S, patch_stdlib
from huton.testing.simulation import Simulation, TestFailed
from huton.testing.web.starlette_client import StarletteClients

LIMIT_S: Final = 20 * 365 * 86_400
"""The clock skips no further than this."""

QUIET_NS: Final = SECOND // 4
"""The clock skips once nothing was written for this long, and stops this long before its target."""

STUCK_NS: Final = 30 * SECOND
"""A test fails if nothing is due for this long. Workers need a part of that time to find a lost run."""

SKIPS_MAX: Final = 2_000
"""How often the clock skips in one test. With a schedule, something is always due."""

LEASE_S: Final = 100 * 86_400
"""The lease of every run. One skip uses at most half of it."""

RENEWAL_NS: Final = 10 * SECOND
"""How often workers renew these leases. That is how they notice a cancellation, so the clock stops for that."""

QUEUES_MAX: Final = 10_000

MONITOR: Final = "Supervisor._monitor"
"""A thread runs this function while any function of a task does."""

POLLS: Final = (MONITOR, "maintenance.<locals>.check_regularly", "_stop_thread", "_wait_in_thread", "_join")
"""The clock skips the timers of these functions of a worker."""

POLLS_WITH_DEADLINE: Final = (Supervisor._call.__code__, StepTries._back_off.__code__)
"""These poll until their variable ``deadline``, which is ``left`` seconds away."""


class SimulatedTasks:
    """Runs workers on virtual time. The test's own calls, such as ``enqueue`` and ``result``, use that time too."""

    def __init__(self, simulation: _SkippingSimulation) -> None:
        self._simulation: Final = simulation
        self._clients: Final = StarletteClients(self._activate, simulation.cleanup)
        self._clients.patch()

    def start(self, tasks: Tasks, *, loop: Literal["asyncio", "trio"] = "asyncio", **options: Any) -> None:
        """Run a worker for *tasks* until the test ends. *options* are those of ``Tasks.work``.

        Args:
            loop: the library that the async tasks use.
        """
        if not isinstance(tasks, Tasks):
            raise InvalidRequest(f"expected a huton.tasks.Tasks object, got {type(tasks).__name__}")
        simulation, queues = self._simulation, tasks._choose(options.get("queues"))
        schedules = [each.options.schedule for each in tasks.registered.values() if each.options.queue in queues]
        simulation.slots += [parse_slots(*map(each.get, ("every", "cron", "timezone"))) for each in schedules if each]
        work = partial(tasks.awork if loop == "trio" else tasks.work, **options)
        SyncCluster(simulation, simulation.test, "trio").start_main(work, loop=loop)
        self.sleep(QUIET_NS / SECOND)  # An invalid option raises its error here.

    def sleep(self, duration: Seconds) -> None:
        """Let *duration* pass, in seconds or as a ``timedelta``. The workers run whatever becomes due meanwhile."""
        self._simulation.test.main.sleep(to_seconds(duration))

    @contextmanager
    def _activate(self) -> Iterator[None]:
        """Give the calling thread the simulated node and clock. pytest's own code must not see them."""
        self._clients.patch()  # A fixture may have imported Starlette in the meantime.
        test, before = self._simulation.test, current.thread
        process = simulated_process.set(test)
        intervals = [each.set(LIMIT_S) for each in (dead_check_interval, signal_poll_interval)]
        try:
            current.thread = test.main
            yield
        finally:
            current.thread = before
            simulated_process.reset(process)
            for token in intervals:
                token.var.reset(token)


class _SkippingSimulation(Simulation):
    def __init__(self) -> None:
        self.slots: list[Slots] = []
        self._look_at, self._revision, self._changed_at, self._skips = NEVER, 0, 0, 0
        self._jobs: list[tuple[int, ...]] = []
        self._renewed_by = 0
        self._timers: list[int] = []
        super().__init__(1, nodes=1, limit=LIMIT_S)
        (self._member,) = self.world.members.values()
        self.test: Final = self.start_driver(DriverThread("the test", lambda: self.world.now, self.drive), self._member)

    def drive(self, driver: CooperativeThread) -> None:
        self._look_at, self._changed_at = self.world.now + QUIET_NS, self.world.now
        with unsimulated():
            super().drive(driver)

    def _step(self) -> None:
        now = self.world.now
        if now >= self._look_at:
            self._look_at = now + QUIET_NS
            if (due := self._next_due()) is None:
                self._changed_at = now
            elif due < LIMIT_S * SECOND:
                self._skip(due - QUIET_NS)
            elif now - self._changed_at > STUCK_NS:
                raise TestFailed("the test would wait forever: does a run need an event, or a worker for its queue?")
        super()._step()

    def _skip(self, until: int) -> None:
        if until > self.world.now + QUIET_NS:
            # A running task may sleep as often as it likes.
            self._skips += until != self._renewed_by and until + QUIET_NS not in self._timers
            if self._skips > SKIPS_MAX:
                raise TestFailed(
                    f"the clock has skipped {SKIPS_MAX:,} times: does a run need an event or a worker? If a "
                    "schedule is too frequent for this test, leave its queue out of queues="
                )
            self._member.paused_until, self._look_at = until, until + 2 * QUIET_NS
            self._wake_at(until)

    def _next_due(self) -> int | None:
        """Return when the next job, slot or timer is due, or None while a worker is busy."""
        replica, now = self._member.replica, self.world.now
        assert replica is not None
        revision, self._revision = self._revision, replica.revision
        timers, self._timers = self._timers, self._timers_of_tasks()
        if revision != replica.revision or timers != self._timers or self.requests.pending_count:
            return None
        times = [*timers, *[thread.wake_at for thread in (self.test.main, *self.test.threads)]]
        halfway: list[int] = []
        jobs: list[tuple[int, ...]] = []
        for name, _ in scan_queue_names(replica.state, b"", QUEUES_MAX):
            if (queue := read_queue(replica.state, name)) is None:
                return None
            jobs.append((queue.record.added, len(queue.index(READY)), len(queue.index(LEASED))))
            if (delay := queue.first_key(DELAY_HEADS)) is not None:
                times.append(now + index_time(delay) - replica.cluster_time)
            if (timer := queue.next_timer()) is not None:
                times.append(now + timer - replica.cluster_time)
            if (lease := queue.first_key(LEASED)) is not None:
                halfway.append(now + (index_time(lease) - replica.cluster_time) // 2)
        if jobs != self._jobs:  # A run may have been cancelled.
            self._jobs, self._renewed_by = jobs, now + RENEWAL_NS
        if timers and now < self._renewed_by:
            times.append(self._renewed_by + QUIET_NS)
        if halfway and not timers:
            return None
        epoch = START_UNIX_TIME_S * SECOND
        slots = [each.next_after(epoch + now - QUIET_NS) for each in self.slots]
        due = min([*times, *[slot - epoch for slot in slots if slot is not None]])
        return min([due, *halfway]) if due < LIMIT_S * SECOND else due

    def _timers_of_tasks(self) -> list[int]:
        """While the function of a task is running, return when each thread of the workers is due."""
        stacks = {
            thread: [frame for frame, _ in walk_stack(thread.frame)] if thread.frame else []
            for process in self._processes
            for thread in process.threads
            if process is not self.test and (process._loop is None or thread is not process._loop.thread)
        }
        if not any(frame.f_code.co_qualname == MONITOR for stack in stacks.values() for frame in stack):
            return []
        return [_due_time(thread, stack) for thread, stack in stacks.items()]


def _due_time(thread: CooperativeThread, stack: list[FrameType]) -> int:
    for frame in stack:
        if frame.f_code.co_qualname in POLLS and frame.f_globals["__name__"].startswith("huton."):
            return NEVER
        if frame.f_code in POLLS_WITH_DEADLINE and frame.f_locals.get("left", 0) > POLL_S:
            return round(float(min(frame.f_locals["deadline"], LIMIT_S)) * SECOND)
    return thread.wake_at


@contextmanager
def open_tasks() -> Iterator[SimulatedTasks]:
    leases = mock.patch.object(task, "LEASE_MIN_S", LEASE_S)
    with patch_stdlib(keeps_travel=True), leases, mock.patch.object(job_ledger, "RENEWAL_MAX_NS", RENEWAL_NS):
        simulation = _SkippingSimulation()
        try:
            yield SimulatedTasks(simulation)
        finally:
            simulation.close()
