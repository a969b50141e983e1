"""Replacements for ``threading`` and ``ThreadPoolExecutor`` that run a simulated program's threads cooperatively.

Conditions, events, semaphores, queues and futures are built on locks, so they need no replacement of their own.
"""

from __future__ import annotations

import _thread
import queue
import threading
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, InterpreterPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from math import ceil
from typing import Any, Final, Protocol, cast

import outcome
import trio

from huton._runtime.backend.simulation_hook import SimulationHook, simulated_process
from huton.testing.runtime.cooperative_thread import NEVER, CooperativeThread, NotSimulated, current, unsimulated
from huton.testing.runtime.futures import WatchedFuture
from huton.testing.runtime.wall_clock import set_builtin_attributes


class SimulatedLock:
    """A ``threading.Lock`` on which a simulated thread waits in virtual time.

    Other threads can use it like an ordinary lock, so it keeps working after the simulation has ended.
    """

    def __init__(self) -> None:
        with unsimulated():
            self._lock = threading.Lock()
        self._waiters: list[CooperativeThread] = []

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        thread = current.thread
        if thread is None or not blocking:
            return self._lock.acquire(blocking, timeout)
        deadline = NEVER if timeout < 0 else min(NEVER, thread.now + ceil(timeout * 1e9))
        while not self._lock.acquire(blocking=False):
            if thread.now >= deadline:
                return False
            self._waiters.append(thread)
            try:
                thread.block(deadline)
            finally:
                self._waiters.remove(thread)
        return True

    def release(self) -> None:
        self._lock.release()
        for thread in self._waiters:
            thread.wake()

    def locked(self) -> bool:
        return self._lock.locked()

    def _at_fork_reinit(self) -> None:
        self._lock._at_fork_reinit()  # type: ignore[attr-defined]  # the standard library calls it after a fork

    __enter__ = acquire

    def __exit__(self, *exc_info: object) -> None:
        self.release()


class SimulatedProcess(SimulationHook, Protocol):
    """The part of ``UserProcess`` that the replacements use."""

    member: object
    program: Any
    resources: ExitStack
    joined_at_exit: dict[threading.Thread, None]

    def start_thread(
        self, function: Callable[[], object], os_thread: threading.Thread | None = None
    ) -> CooperativeThread: ...


def _calling_process() -> SimulatedProcess:
    process = simulated_process.get()
    if process is None:
        raise NotSimulated("a simulated program cannot start a thread from an empty contextvars.Context")
    return cast("SimulatedProcess", process)


def user_process() -> SimulatedProcess | None:
    """Return the calling process, if the calling thread runs a simulated program of the user."""
    thread = current.thread
    return cast("SimulatedProcess | None", simulated_process.get()) if thread and thread.in_user_code else None


# ------------------------------------------------------------------ queue.SimpleQueue


@contextmanager
def patch_simple_queue() -> Iterator[None]:
    """Make simulated threads wait for a ``SimpleQueue`` in virtual time. The class itself blocks in C."""
    real = {name: getattr(queue.SimpleQueue, name) for name in ("get", "put", "put_nowait")}
    waiters: dict[CooperativeThread, object] = {}

    def get(self: queue.SimpleQueue[Any], block: bool = True, timeout: float | None = None) -> Any:
        thread = current.thread
        if thread is None or not block or (timeout is not None and timeout < 0):
            return real["get"](self, block, timeout)
        deadline = NEVER if timeout is None else min(NEVER, thread.now + ceil(timeout * 1e9))
        while self.empty() and thread.now < deadline:
            waiters[thread] = self
            try:
                thread.block(deadline)
            finally:
                del waiters[thread]
        return self.get_nowait()

    def put(self: queue.SimpleQueue[Any], item: object, block: bool = True, timeout: float | None = None) -> None:
        real["put"](self, item)
        for thread, awaited in waiters.copy().items():
            if awaited is self:
                thread.wake()

    set_builtin_attributes(queue.SimpleQueue, get=get, put=put, put_nowait=put)
    try:
        yield
    finally:
        set_builtin_attributes(queue.SimpleQueue, **real)


# ------------------------------------------------------------------ trio's worker threads


def _start_trio_worker(
    thread: CooperativeThread, function: Callable[[], Any], deliver: Callable[[Any], object], name: Any = None
) -> None:
    """Replace ``trio.lowlevel.start_thread_soon``."""
    worker = _calling_process().start_thread(lambda: deliver(outcome.capture(function)))
    worker.trio_parent, worker.is_daemon = thread, True


# ------------------------------------------------------------------ threading.Thread

RUNNING_ATTRIBUTE: Final = "_huton_running"
"""The attribute of a simulated ``Thread`` that holds a lock, which is locked until the thread ends."""


def _init_thread(real: Callable[..., None], worker: threading.Thread, /, *args: Any, **kwargs: Any) -> None:
    """Inherit ``daemon`` from the simulated thread instead of its OS thread."""
    if kwargs.get("daemon") is None and current.thread is not None:
        kwargs["daemon"] = current.thread.is_daemon
    real(worker, *args, **kwargs)


def _start(real: Callable[..., None], worker: threading.Thread) -> None:
    if worker.ident is not None:
        return real(worker)  # Raises the usual error.
    function, running, process, is_daemon = worker.run, SimulatedLock(), _calling_process(), worker.daemon
    running.acquire()

    def run() -> None:
        try:
            function()
        except SystemExit:
            pass
        finally:
            process.joined_at_exit.pop(worker, None)
            running.release()

    caller, started = current.thread, process.start_thread(run, worker)
    started.is_daemon = is_daemon
    if not is_daemon:
        process.joined_at_exit[worker] = None
    if caller is not None:
        started.trio_parent = caller.trio_parent  # The new thread may call ``trio.from_thread`` too.
    vars(worker)[RUNNING_ATTRIBUTE] = running
    return None


def _join(real: Callable[..., None], worker: threading.Thread, timeout: float | None = None) -> None:
    running = vars(worker).get(RUNNING_ATTRIBUTE)
    if running is None:
        with unsimulated():
            real(worker, timeout)
    elif running.acquire(timeout=-1 if timeout is None else max(timeout, 0)):
        running.release()


def _is_alive(real: Callable[..., bool], worker: threading.Thread) -> bool:
    running = vars(worker).get(RUNNING_ATTRIBUTE)
    return real(worker) if running is None else bool(running.locked())


# ------------------------------------------------------------------ ThreadPoolExecutor


class _Pool:
    """The jobs and threads that one simulated process has in one ``ThreadPoolExecutor``.

    The executor's own threads are not used, because an executor in a library's module would share them between
    processes and between runs.
    """

    def __init__(self) -> None:
        self.jobs: Final[deque[tuple[Future[Any], Callable[[], Any]]]] = deque()
        self.workers: Final[list[threading.Thread]] = []

    def work(self, executor: ThreadPoolExecutor) -> None:
        """Run jobs until none is left."""
        executor._create_worker_context().initialize()  # The executor has no public way to run its initializer.
        while self.jobs:
            future, function = self.jobs.popleft()
            if future.set_running_or_notify_cancel():
                try:
                    result = function()
                except BaseException as error:
                    future.set_exception(error)
                else:
                    future.set_result(result)
        self.workers.remove(threading.current_thread())


def _new_pools() -> dict[ThreadPoolExecutor, _Pool]:
    return {}


def is_busy(executor: ThreadPoolExecutor) -> bool:
    """Return whether the calling process has unfinished jobs in *executor*."""
    process = simulated_process.get()
    return process is not None and bool(process.local(_new_pools).get(executor, _Pool()).workers)


def _submit(
    real: Callable[..., Future[Any]], executor: ThreadPoolExecutor, function: Any, /, *args: Any, **kwargs: Any
) -> Future[Any]:
    if isinstance(executor, InterpreterPoolExecutor):
        raise NotSimulated("a simulated program cannot use other interpreters: use a ThreadPoolExecutor in the test")
    if executor._shutdown:
        return real(executor, function)  # Raises the usual error.
    pool = _calling_process().local(_new_pools).setdefault(executor, _Pool())
    future: Future[Any] = WatchedFuture()
    pool.jobs.append((future, partial(function, *args, **kwargs)))
    if len(pool.workers) < executor._max_workers:
        pool.workers.append(threading.Thread(target=pool.work, args=(executor,), daemon=False))
        _start(threading.Thread.start, pool.workers[-1])
    return future


def _shutdown(
    real: Callable[..., None], executor: ThreadPoolExecutor, wait: bool = True, *, cancel_futures: bool = False
) -> None:
    real(executor, wait, cancel_futures=cancel_futures)
    pool = _calling_process().local(_new_pools).get(executor, _Pool())
    if cancel_futures:
        for future, _ in list(pool.jobs):
            future.cancel()
    if wait:
        for worker in list(pool.workers):
            worker.join()


# ------------------------------------------------------------------ anyio's worker threads


def _get(real: Callable[..., Any], jobs: queue.Queue[Any], block: bool = True, timeout: float | None = None) -> Any:
    """End an idle worker of anyio at once, by timing out its wait for the next job.

    anyio keeps one pool for all event loops, and would pass the job to a worker of another process, or of a dead one.
    """
    worker = threading.current_thread()
    is_idle_worker = worker.name == "AnyIO worker thread" and any(each is jobs for each in vars(worker).values())
    return real(jobs, block, 0 if is_idle_worker and timeout else timeout)


THREAD_FUNCTIONS: Final[dict[Any, Callable[..., Any]]] = {
    **dict.fromkeys((_thread.allocate_lock, threading.Lock), lambda thread: SimulatedLock()),
    threading.RLock: lambda thread: threading._PyRLock(),  # type: ignore[attr-defined]  # the version that uses Lock
    trio.lowlevel.start_thread_soon: _start_trio_worker,
}
"""The replacement of each function for simulated programs. A replacement takes the calling thread first."""

THREAD_METHODS: Final[dict[tuple[type, str], Callable[..., Any]]] = {
    (threading.Thread, "__init__"): _init_thread,
    (threading.Thread, "start"): _start,
    (threading.Thread, "join"): _join,
    (threading.Thread, "is_alive"): _is_alive,
    (queue.Queue, "get"): _get,
    (ThreadPoolExecutor, "submit"): _submit,
    (ThreadPoolExecutor, "shutdown"): _shutdown,
}
"""The replacement of each method for simulated programs. A replacement takes the original as its first argument."""
