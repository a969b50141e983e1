"""What ``huton worker`` and Django's ``huton_worker`` share: their options, signals and exit."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final, Literal

import attrs
import trio

import huton
from huton._util.system.lifeline import end_with_parent
from huton._util.system.signals import STOP_SIGNALS
from huton.tasks._calls.loops import adopt_running_loop, handles_signals
from huton.tasks._calls.runtimes import BLOCKING, current_runtime, start_thread
from huton.tasks._calls.supervisor import POLL_S
from huton.tasks._worker.application import Application
from huton.tasks._worker.processes import ProcessPool, flush_output
from huton.tasks._worker.reloader import restart_on_changes
from huton.tasks._worker.worker import Worker
from huton.tasks.errors import TaskError
from huton.tasks.options import check_integer, to_seconds

LOG_FORMAT: Final = "%(asctime)s %(levelname)s %(message)s"

CONCURRENCY_MAX: Final = 10_000

CLEANUP_S: Final = 20.0
"""The process exits this long after its grace period at the latest, even if a task blocks the event loop."""

CANCELLATION_S: Final = 2.0
"""How long the async pool waits for the functions that it has cancelled after the grace period."""


@attrs.frozen(kw_only=True)
class WorkerCommand:
    """The options of the command line. Raises ``InvalidRequest`` if one is invalid.

    Attributes:
        owns_process: whether the command may end the process to get rid of tasks that it cannot stop.
    """

    pool: Literal["threads", "async", "processes"]
    concurrency: int
    max_jobs: int | None
    grace: float
    burst: bool
    reload: bool
    loop: Literal["asyncio", "trio"] = "asyncio"
    owns_process: bool = True

    def __attrs_post_init__(self) -> None:
        if self.pool not in ("threads", "async", "processes"):
            raise huton.InvalidRequest(f"--pool is {self.pool!r}: expected threads, async or processes")
        check_integer("--concurrency", self.concurrency, 1, CONCURRENCY_MAX)
        to_seconds("--grace", self.grace)
        if self.max_jobs is not None:
            check_integer("--max-jobs", self.max_jobs, 1, 10**9)
            if self.pool != "processes":
                raise huton.InvalidRequest("--max-jobs must be used with --pool processes")
        if self.reload and (self.burst or not self.owns_process):
            raise huton.InvalidRequest("--reload must be used on the command line, and without --burst")

    def supervise(self, root: Path, log: logging.Logger) -> None:
        """Run the worker in a child process, and restart it whenever a file below *root* changes."""
        with _stopping_on_signals(lambda _: None) as stop:
            restart_on_changes(root, stop, self.grace + CLEANUP_S, log)

    def must_supervise(self) -> bool:
        """Return whether this process must call ``supervise`` instead of ``run``. Call this once."""
        return self.reload and not end_with_parent()

    def run(
        self, application: Application, load: Callable[[], Application], queues: Sequence[str], name: str, place: str
    ) -> None:
        """Serve *queues* until SIGTERM or SIGINT. See ``ProcessPool`` for *load*. *name* and *place* are logged."""
        log = application.log
        worker = Worker(application, queues=queues, concurrency=self.concurrency, grace=self.grace, burst=self.burst)
        application.connection.node()
        worker.on_failure = partial(self._limit_stopping, worker, log)

        def on_signal(name: str) -> None:
            advice = "another signal exits at once"
            log.info("received %s; running tasks have %g s to finish, and %s", name, self.grace, advice)
            self._limit_stopping(worker, log)

        with _stopping_on_signals(on_signal, is_supervised=self.reload) as stop, ExitStack() as stack:
            names = ", ".join(queues)
            log.info("worker %s started on %s; queues: %s; concurrency: %d", name, place, names, self.concurrency)
            try:
                if self.pool == "threads":
                    worker.run(stop)
                elif self.pool == "processes":
                    with closing(ProcessPool(application, load, self.max_jobs, self.grace + CLEANUP_S)) as pool:
                        worker.runs_tasks, worker.kill_functions = False, pool.stop
                        pool.start(stop)
                        worker.run(stop, pool.call)
                elif self.loop == "trio":
                    trio.run(worker.run_on_trio, _AsyncEvent(stop))
                else:
                    stack.enter_context(asyncio.Runner()).run(_run_on_asyncio(worker, stop))
            except TaskError:
                if not (worker.failure and self.owns_process):
                    raise
            log.info("worker %s stopped; jobs taken: %d", name, worker.taken)
            if self.owns_process and self.pool != "processes":
                worker.supervisor.prepare_exit()
                if worker.released.is_set() or worker.failure:
                    # A normal exit would wait for the tasks' threads, while other workers run the same tasks.
                    _exit(1 if worker.failure else 0)

    def _limit_stopping(self, worker: Worker, log: logging.Logger) -> None:
        """End the process of a *worker* that has begun to stop, if it does not exit by itself."""
        if not self.owns_process:
            return
        deadline = time.monotonic() + self.grace + CLEANUP_S
        if not worker.released.wait(self.grace + CLEANUP_S):
            log.error("the worker is still running %g s after its grace period, and exits now", CLEANUP_S)
            _exit(1)
        if self.pool == "async":
            worker.finished.wait(max(0, deadline - time.monotonic()))
            time.sleep(CANCELLATION_S)
            releasing = start_thread(worker.supervisor.prepare_exit)
            BLOCKING.event_of(releasing).wait(CANCELLATION_S)
            _exit(1 if worker.failure else 0)


async def _run_on_asyncio(worker: Worker, stop: threading.Event) -> None:
    adopt_running_loop()
    await worker.run_on_asyncio(_AsyncEvent(stop))


@contextmanager
def _stopping_on_signals(then: Callable[[str], None], *, is_supervised: bool = False) -> Iterator[threading.Event]:
    """Provide an event that the first SIGTERM or SIGINT sets. A second signal kills the process.

    Args:
        then: called with the signal's name, in a daemon thread.
        is_supervised: ignore further signals. systemd and Ctrl-Break signal both a worker and its supervisor, which
            passes the signal on. A second signal to the supervisor still kills both.
    """
    stop = threading.Event()
    if threading.current_thread() is not threading.main_thread():
        yield stop
        return

    def begin_to_stop(number: int) -> None:
        stop.set()
        then(signal.Signals(number).name)

    def on_signal(number: int, _frame: object) -> None:
        for each in STOP_SIGNALS:
            signal.signal(each, (lambda *_: None) if is_supervised else signal.SIG_DFL)
        # The interrupted thread may hold the lock of the event or of the log's stream.
        threading.Thread(target=begin_to_stop, args=(number,), daemon=True).start()

    previous = [signal.signal(number, on_signal) for number in STOP_SIGNALS]
    handles_signals.set()
    try:
        yield stop
    finally:
        handles_signals.clear()
        for number, handler in zip(STOP_SIGNALS, previous, strict=True):
            signal.signal(number, handler)


class _AsyncEvent:
    """Lets asyncio and trio wait for the *event* of a thread."""

    def __init__(self, event: threading.Event) -> None:
        self.is_set: Final = event.is_set
        self.set: Final = event.set

    async def wait(self) -> None:
        while not self.is_set():
            await current_runtime().sleep(POLL_S)


def _exit(code: int) -> None:
    logging.shutdown()
    flush_output()
    os._exit(code)
