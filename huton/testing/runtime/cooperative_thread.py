"""Cooperative threads for simulated processes. Only one of them runs at a time.

A program runs until all its tasks are blocked, then yields with ``CooperativeThread.wait``. The scheduler picks the
next thread with ``CooperativeThread.resume``. A crash is simulated by never resuming a thread.
"""

from __future__ import annotations

import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from types import FrameType
from typing import Final, NamedTuple, NoReturn, Protocol

from huton._util.public import public
from huton._util.system.boot_clock import thread_cpu_clock
from huton.errors import HutonError

NEVER: Final = 1 << 62
"""A deadline that is never reached."""

STUCK_TIMEOUT_S: Final = 100.0
"""Real seconds that a program may run without yielding before it is reported as stuck."""

BLOCKED_TIMEOUT_S: Final = 5.0
"""The same limit for a program that stays on one line and uses no CPU time."""

STUCK_POLL_S: Final = 0.25

IDLE_CPU_S: Final = 0.0005
"""A thread that uses less CPU time than this between two polls counts as idle."""

BUSY_CLOCK_READS: Final = 200_000
"""After a program has read the clock this often without waiting, each 100 further reads take a millisecond."""

BUSY_SLEEPS: Final = 1_000
"""After a thread has called ``sleep(0)`` this often at one virtual time, the next call takes a millisecond."""

SHUTDOWN_WAITS_MAX: Final = 1_000
"""How many times a simulated program's cleanup code may block while the program is being terminated.

If it blocks more often, the simulation abandons its thread.
"""


@public("huton.testing")
class NotSimulated(HutonError, RuntimeError):
    """A simulated program used a feature that the simulation does not support. The message names the feature."""

    def __init__(self, *args: object) -> None:
        super().__init__(*args)
        if current.thread is not None:  # The program may catch this error, so the test learns of it now.
            current.thread.report_unsimulated(str(self), self)


@public("huton.testing")
class StuckProgram(HutonError, RuntimeError):
    """A simulated program is in a long computation or a real blocking call, so virtual time cannot advance."""


class Killed(BaseException):
    """Raised in a terminated process to unwind its stack.

    It derives from ``BaseException``, so ``except Exception`` does not catch it.
    """


class ProcessIdentity(NamedTuple):
    """A program's host name and process id, and a function that returns the error of its host's wall clock."""

    host: str
    pid: int
    skew_ns: Callable[[], int]
    is_alive: Callable[[int], bool]
    """Returns whether the run has a process with the given id."""
    exit: Callable[[int], NoReturn]
    """Ends the process at once, with the given status."""


class _CurrentThread(threading.local):
    thread: CooperativeThread | None = None


current: Final = _CurrentThread()
"""``current.thread`` is the ``CooperativeThread`` that the calling OS thread runs, or None."""

activity: Final[ContextVar[str]] = ContextVar("activity", default="")
"""The name of the HTTP request that the calling code handles, such as "request 7", or an empty string."""

_blocked_at: Final[set[str]] = set()
"""The stacks at which programs were blocked. A search repeats a failed run many times, and waits in full only once."""


@contextmanager
def unsimulated() -> Iterator[None]:
    """Give the calling thread real locks, sockets and threads inside the block."""
    thread, current.thread = current.thread, None
    try:
        yield
    finally:
        current.thread = thread


def _is_debugger_attached() -> bool:
    """Return whether a debugger monitors this process or traces its new threads. Coverage.py is not a debugger.

    ``sys.gettrace`` would also report Hypothesis, which traces the calling thread after a failure.
    """
    if sys.monitoring.get_tool(sys.monitoring.DEBUGGER_ID) is not None:
        return True
    coverage = getattr(sys.modules.get("coverage"), "Coverage", None)
    return threading.gettrace() is not None and (coverage is None or coverage.current() is None)


class CooperativeThread:
    """One thread of a simulated process.

    Args:
        name: the name shown in messages.
        body: the function that the thread runs.
        now: returns the virtual time, in nanoseconds.

    Attributes:
        wake_at: the virtual time at which the thread becomes runnable.
        callbacks: functions that other threads have queued to run in this thread.
        done: whether the thread has finished. ``error`` holds its exception, if any.
        terminating: whether the thread is unwinding. Its cleanup code has no effect on the cluster.
        in_user_code: whether it is running the user's program, as opposed to setting up or closing its event loop.
            Only user code is barred from using sockets, subprocesses and so on.
        is_sync: whether it has no event loop. Such a thread is terminated by raising ``Killed``.
        is_blocked: whether it is waiting for another thread, in ``block``.
        is_daemon: whether its process can end while it runs. The OS thread is always a daemon.
        has_breakpoint: whether it has started a debugger, whose trace function other threads cannot see.
        trio_parent: the thread whose trio event loop started this thread as a worker, if any.
        identity: that of its process, or None for the test itself.
        report_unsimulated: tells the test what the thread has tried, and with which error that was refused, if any.
    """

    def __init__(self, name: str, body: Callable[[CooperativeThread], object], now: Callable[[], int]) -> None:
        self.name: Final = name
        self.wake_at = 0
        self.callbacks: list[Callable[[], object]] = []
        self.done = False
        self.terminating = False
        self.in_user_code = False
        self.is_sync = False
        self.is_blocked = False
        self.is_daemon = False
        self.has_breakpoint = False
        self.trio_parent: CooperativeThread | None = None
        self.identity: ProcessIdentity | None = None
        self.report_unsimulated: Callable[[str, NotSimulated | None], None] = lambda text, refusal: None
        self.error: BaseException | None = None
        self._body = body
        self._now = now
        self._wake_on_callback = True
        self._skipped_ns = 0
        self._shutdown_waits = 0
        self._clock_reads = 0
        self._empty_sleeps = self._slept_at = 0
        self._os_thread: threading.Thread | None = None
        self._cpu_seconds: Callable[[], float] = time.process_time
        self._is_killed = False
        with unsimulated():
            self._resume_lock = threading.Lock()
            self._yield_lock = threading.Lock()
        self._resume_lock.acquire()
        self._yield_lock.acquire()

    @property
    def now(self) -> int:
        """The virtual time, in nanoseconds.

        A thread that is terminating does not really wait. Its waits return immediately, and this clock jumps ahead by
        the time that they would have taken.
        """
        return self._now() + self._skipped_ns

    @property
    def skew_ns(self) -> int:
        """How far the wall clock of this thread's host is ahead."""
        return 0 if self.identity is None else self.identity.skew_ns()

    # ------------------------------------------------------------------ called by the scheduler

    @property
    def is_runnable(self) -> bool:
        """Whether the thread is ready to run."""
        return not self.done and (self.wake_at <= self._now() or (self._wake_on_callback and bool(self.callbacks)))

    @property
    def frame(self) -> FrameType | None:
        """The innermost frame of the thread, if it is running or waiting."""
        return None if self._os_thread is None else sys._current_frames().get(self._os_thread.ident or 0)

    def resume(self) -> None:
        """Run the thread until it waits or finishes.

        Raises:
            StuckProgram: the thread did neither within ``STUCK_TIMEOUT_S`` or ``BLOCKED_TIMEOUT_S``.
        """
        if self._os_thread is None:
            self.start_in(threading.Thread(name=f"huton: {self.name}"))
        assert self._os_thread is not None
        self._clock_reads = 0
        self._resume_lock.release()
        # Counting polls keeps a suspended or starved process from looking stuck.
        waited_s = idle_s = cpu_s = 0.0
        where = ""
        while not self._yield_lock.acquire(timeout=STUCK_POLL_S):
            if self.has_breakpoint or _is_debugger_attached():
                continue
            is_idle = self._cpu_seconds() - cpu_s < IDLE_CPU_S
            before, where = where, "".join(traceback.format_stack(self.frame, limit=6))
            waited_s += STUCK_POLL_S
            idle_s = idle_s + STUCK_POLL_S if is_idle and self.in_user_code and where == before else 0
            if idle_s >= (STUCK_POLL_S if where in _blocked_at else BLOCKED_TIMEOUT_S):
                _blocked_at.add(where)
                self._abandon(
                    f"is blocked in a real call at\n{where}Create locks and database connections inside the "
                    "simulation, and replace other blocking calls with stubs"
                )
            if waited_s >= STUCK_TIMEOUT_S:
                self._abandon(
                    f"has not yielded for {STUCK_TIMEOUT_S:g} real seconds, at\n{where}"
                    "If it waits in a loop, add a short sleep, so that other threads can run"
                )
            cpu_s = self._cpu_seconds()

    def _abandon(self, problem: str) -> NoReturn:
        """Give up on this thread, because a running thread cannot be stopped."""
        self.done = True
        raise StuckProgram(f"{self.name} {problem}")

    def start_in(self, os_thread: threading.Thread) -> None:
        """Start *os_thread* as the OS thread of this thread. It does nothing until the first ``resume``."""
        with unsimulated():
            os_thread.daemon = True
            vars(os_thread)["run"] = self._run
            os_thread.start()
        self._os_thread = os_thread

    def terminate(self) -> None:
        """Make the thread unwind when it is resumed. Its ``finally`` blocks run but have no effect on the cluster.

        A thread that is waiting for another thread keeps waiting, because it may be an idle worker that the cleanup
        code needs. ``kill`` ends that wait.
        """
        self.terminating = True
        self.wake_at = NEVER if self.is_blocked else 0

    def kill(self) -> None:
        """Make this terminating thread raise ``Killed`` instead of waiting for another thread."""
        self._is_killed = True
        self.wake()

    def wake(self) -> None:
        """End this thread's wait in ``block``."""
        self.wake_at = 0

    def send(self, callback: Callable[[], object] = lambda: None) -> None:
        """Queue *callback* to run in this thread. Only the currently running thread may call this."""
        self.callbacks.append(callback)

    # ------------------------------------------------------------------ called in the thread itself

    def _run(self) -> None:
        current.thread = self
        self._cpu_seconds = thread_cpu_clock()
        self._resume_lock.acquire()
        try:
            self._body(self)
        except Killed:
            pass
        except BaseException as error:
            self.error = error
        finally:
            self.done = True
            current.thread = None
            self._yield_lock.release()

    def wait(self, until: int, *, wake_on_callback: bool = True) -> None:
        """Yield to the scheduler until the virtual time *until*.

        If *wake_on_callback* is true, return earlier when another thread queues a callback for this thread.
        """
        if not self.terminating:
            self.wake_at, self._wake_on_callback = until, wake_on_callback
            self._yield_to_scheduler()
        elif not self.is_sync:
            self._skip_wait(until)
        if self.terminating and self.is_sync:
            raise Killed

    def block(self, until: int) -> None:
        """Yield to the scheduler until another thread calls ``wake``, or until the virtual time *until*."""
        if not self._is_killed:
            self.wake_at, self._wake_on_callback = NEVER if self.terminating else until, False
            self.is_blocked = True
            self._yield_to_scheduler()
            self.is_blocked = False
        if self._is_killed:
            raise Killed

    def let_others_run(self) -> None:
        """Yield to the scheduler but stay runnable, even if this thread is terminating."""
        self.wake_at = 0
        self._yield_to_scheduler()

    def _yield_to_scheduler(self) -> None:
        self._yield_lock.release()
        self._resume_lock.acquire()

    def _skip_wait(self, until: int) -> None:
        """Advance this thread's clock to *until* instead of waiting.

        This is used while the thread is terminating. The scheduler would never wake the thread from a real wait, and
        the thread's requests get no replies.
        """
        self._shutdown_waits += 1
        if self._shutdown_waits > SHUTDOWN_WAITS_MAX:
            self.done = True
            while True:
                self._yield_to_scheduler()
        if self.callbacks:
            return
        if until < NEVER:
            self._skipped_ns += max(0, until - self.now)
        else:
            # Only a worker thread can end this wait. If none does, the thread is abandoned.
            self.wake_at, self._wake_on_callback = NEVER, True
            self._yield_to_scheduler()

    def sleep(self, seconds: float) -> None:
        """Block for *seconds* of virtual time, like ``time.sleep``."""
        now = self.now
        self._empty_sleeps, self._slept_at = self._empty_sleeps + 1 if now == self._slept_at else 0, now
        if seconds <= 0 and self._empty_sleeps > BUSY_SLEEPS:
            seconds = 0.001
        # A loop that sleeps until a deadline can be left with less than a nanosecond.
        until = now + (max(1, round(seconds * 1e9)) if seconds > 0 else 0)
        while True:
            self.wait(until, wake_on_callback=False)
            if self.now >= until:
                return

    def read_clock(self) -> int:
        """Return ``now`` to the program. Time passes for a program that polls the clock in a busy loop."""
        self._clock_reads = reads = self._clock_reads + 1
        if reads > BUSY_CLOCK_READS and reads % 100 == 0 and self.in_user_code:
            self.sleep(0.001)
            self._clock_reads = reads
        return self.now

    def run_callbacks(self) -> None:
        """Run the callbacks that other threads have queued."""
        callbacks, self.callbacks = self.callbacks, []
        for callback in callbacks:
            callback()


class DriverThread(CooperativeThread):
    """The thread that runs the simulation's scheduler, for example the thread of the test function.

    Whenever this thread waits, it runs the other simulated threads.

    Args:
        drive: runs the other threads until this one is runnable.
    """

    def __init__(self, name: str, now: Callable[[], int], drive: Callable[[CooperativeThread], None]) -> None:
        super().__init__(name, lambda thread: None, now)
        self._drive = drive

    def wait(self, until: int, *, wake_on_callback: bool = True) -> None:
        if not self.terminating:
            self.wake_at, self._wake_on_callback = until, wake_on_callback
            self._drive(self)

    def block(self, until: int) -> None:
        self.wait(until, wake_on_callback=False)


class _Process(Protocol):
    @property
    def threads(self) -> Sequence[CooperativeThread]: ...

    def resume(self, thread: CooperativeThread) -> None: ...


def unwind(processes: Sequence[_Process]) -> None:
    """Run the terminating threads of *processes* until all have finished, or the remaining ones can never finish."""
    for _ in range(2 * SHUTDOWN_WAITS_MAX):
        threads = [(process, thread) for process in processes for thread in process.threads if not thread.done]
        runnable = [(process, thread) for process, thread in threads if thread.is_runnable]
        blocked = [thread for _, thread in threads if thread.is_blocked]
        if not runnable and not blocked:
            return
        for process, thread in runnable:
            process.resume(thread)
        if not runnable:
            for thread in blocked:
                thread.kill()
