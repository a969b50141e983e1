"""Schedule the threads of real nodes by a seed, and preempt them where CPython could switch threads."""

from __future__ import annotations

import sys
import threading
from collections.abc import Awaitable, Callable
from hashlib import blake2b
from heapq import heappop, heappush
from itertools import count
from math import ceil, inf
from random import Random
from types import FrameType
from typing import Final, cast

import trio

from huton._runtime.backend.simulation_hook import SimulationHook, simulated_process
from huton.sim.options import MS, SECOND
from huton.sim.trace import Trace
from huton.testing.runtime.cooperative_thread import NEVER, CooperativeThread, Killed, current, unwind

SHARED_MODULES: Final = dict.fromkeys(
    (
        *(
            "huton._runtime.node.direct_reads",
            "huton._runtime.node.cross_thread",
            "huton._runtime.node.thread_writes",
            "huton._runtime.node.disk",
        ),
        *(
            "huton._runtime.node.read_snapshots",
            "huton.core.storage.overlay",
            "huton._lmdb.journal",
            "huton._lmdb.storage",
        ),
        *("huton._lmdb.log", "huton._lmdb.state", "huton._lmdb.mapped.publisher"),
        *("huton._lmdb.mapped.tree", "huton._runtime.rpc.mapped_reader"),
    )
)
"""The modules whose data several threads or processes use at once. Threads are preempted only in these."""

PREEMPTIBLE_TURNS: Final = 0.3
"""The fraction of turns in which a thread can be preempted. The other turns run faster."""

PREEMPTIONS_NS: Final = (MS // 10, MS, 5 * MS, 20 * MS, 80 * MS)

BUSY_CLOCK_READS: Final = 5_000
"""An event loop that reads its clock this often without waiting lets time pass, so that a busy loop ends the run."""


class Scheduler:
    """Runs one thread or timer at a time, on virtual time.

    Attributes:
        events: the number of timers fired and of turns given to threads.
    """

    def __init__(self, seed: int, trace: Trace | None) -> None:
        self.random: Final = Random(seed)
        self.now = SECOND
        self.events = 0
        self.processes: Final[list[Process]] = []
        self.digest: Final = blake2b(digest_size=16)
        self._trace = trace
        self._timers: list[tuple[int, int, Callable[[], object]]] = []
        self._timer_ids = count()
        self._visits: dict[tuple[str, str, str], int] = {}

    def record(self, text: str) -> None:
        """Add *text* to the run's digest and trace."""
        self.digest.update(f"{self.now} {text}".encode())
        if self._trace is not None:
            self._trace.write_line(self.now, text)

    def timestamp(self) -> int:
        """Return the time, which is later than that of any earlier call."""
        self.now += 1
        return self.now

    def draw_duration(self, *limits_ns: int) -> int:
        """Return a random duration up to one of *limits_ns*."""
        return self.random.randint(1, self.random.choice(limits_ns))

    def call_at(self, time: int, function: Callable[[], object]) -> None:
        heappush(self._timers, (time, next(self._timer_ids), function))

    def step(self, deadline: int) -> None:
        """Run a timer or a thread that is due, or else advance the clock, at most to *deadline*."""
        timer_at = self._timers[0][0] if self._timers else NEVER
        if timer_at <= self.now:
            self.events += 1
            heappop(self._timers)[2]()
            return
        threads = [(each, thread) for each in self.processes if not each.is_suspended for thread in each.threads]
        if runnable := [pair for pair in threads if pair[1].is_runnable]:
            self.events += 1
            process, thread = self.random.choice(runnable)
            process.resume(thread)
            if thread.error is not None:
                raise thread.error
        else:
            self.now = min(deadline, timer_at, *[thread.wake_at for _, thread in threads])

    def start_turn(self) -> None:
        """Decide whether the calling thread can be preempted until its next wait."""
        sys.setprofile(self._preempt if self.random.random() < PREEMPTIBLE_TURNS else None)

    def _preempt(self, frame: FrameType, event: str, argument: object) -> None:
        if frame.f_globals.get("__name__") not in SHARED_MODULES or event == "c_call":
            return
        place = frame.f_code.co_qualname, event, getattr(argument, "__name__", "") if event == "c_return" else ""
        visits = self._visits[place] = self._visits.get(place, 0) + 1
        # A place that a run rarely reaches needs a higher probability.
        if self.random.random() < 0.002 + 1 / (15 + 2 * visits):
            process = calling_process()
            process.preempted_count += 1
            process.pause("preemption", self.draw_duration(*PREEMPTIONS_NS), " ".join(place))
            process.preempted_count -= 1


class Process:
    """The threads of one process. *on_moment* is told when one of them reaches a named point, such as a sync."""

    def __init__(self, scheduler: Scheduler, name: str, on_moment: Callable[[str], None] = lambda _: None) -> None:
        self.scheduler: Final = scheduler
        self.name: Final = name
        self.on_moment: Final = on_moment
        self.threads: Final[list[CooperativeThread]] = []
        self.is_dead = self.is_suspended = self.is_loop_idle = False
        self.preempted_count = self.paused_count = 0
        self._thread_ids = count()
        scheduler.processes.append(self)

    def start_thread(
        self, function: Callable[[], object], os_thread: threading.Thread | None = None
    ) -> CooperativeThread:
        """Run *function* in a new thread, which uses *os_thread* if one is given."""

        def run(thread: CooperativeThread) -> None:
            simulated_process.set(cast("SimulationHook", self))  # The replacements of ``threading`` call this method.
            self.scheduler.start_turn()
            try:
                function()
            finally:
                sys.setprofile(None)

        thread = CooperativeThread(f"{self.name}.{next(self._thread_ids)}", run, lambda: self.scheduler.now)
        thread.terminating = self.is_dead
        if os_thread is not None:
            thread.start_in(os_thread)
        self.threads.append(thread)
        return thread

    def resume(self, thread: CooperativeThread) -> None:
        thread.resume()
        if thread.done:
            self.threads.remove(thread)

    def pause(self, moment: str, duration_ns: int, detail: str = "") -> None:
        """Let other threads run, and faults strike, while the calling thread spends *duration_ns* at *moment*."""
        thread = current.thread
        if thread is not None and not self.is_dead:
            self.scheduler.record(f"{thread.name} {moment} {detail}")
            self.on_moment(moment)
            self.paused_count += moment != "view"
            thread.wait(thread.now + duration_ns, wake_on_callback=False)
            self.paused_count -= moment != "view"

    def kill(self) -> None:
        """Unwind all threads. Their cleanup code runs, so the disk and the network must ignore a dead process."""
        self.is_dead = True
        self.scheduler.processes.remove(self)
        for thread in self.threads:
            thread.terminate()
        unwind([self])


def calling_process() -> Process:
    return cast("Process", simulated_process.get())


def run_trio(function: Callable[[], Awaitable[None]]) -> None:
    """Run *function* in an event loop of the calling thread, until it returns or the process is killed."""
    assert current.thread is not None
    clock = _LoopClock(current.thread, calling_process())

    async def main() -> None:
        with clock.scope:
            await function()

    trio.run(main, clock=clock)


class _LoopClock(trio.abc.Clock):
    """Waits in virtual time where trio would sleep. Unlike a ``MockClock``, it advances while a sync blocks trio."""

    def __init__(self, thread: CooperativeThread, process: Process) -> None:
        self.scope: Final = trio.CancelScope()
        self._thread = thread
        self._process = process
        self._reads = 0

    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        self._reads += 1
        if self._reads % BUSY_CLOCK_READS == 0:
            if self._process.is_dead:
                raise Killed
            self._process.pause("busy", SECOND)
        return self._thread.now / 1e9

    def deadline_to_sleep_time(self, deadline: float) -> float:
        thread = self._thread
        if thread.terminating and not self.scope.cancel_called:
            self.scope.cancel()
        elif deadline > thread.now / 1e9 and not (
            thread.callbacks or trio.lowlevel.current_statistics().run_sync_soon_queue_size
        ):
            # A dead process must let its workers end, instead of skipping from one timer to the next.
            has_workers = thread.terminating and any(other.trio_parent for other in self._process.threads)
            self._process.is_loop_idle = True
            thread.wait(NEVER if deadline == inf or has_workers else ceil(deadline * 1e9) + 1)
            self._process.is_loop_idle, self._reads = False, 0
            self._process.scheduler.start_turn()
        thread.run_callbacks()
        return 0
