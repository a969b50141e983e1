"""``Worker``: takes the jobs of several queues, and runs them in threads or async tasks."""

from __future__ import annotations

import asyncio
import decimal
import threading
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from contextvars import Context, copy_context
from functools import partial, wraps
from math import inf
from typing import Any, Final

import trio

import huton
import huton.aio
import huton.sync
from huton._runtime.runs.records import pause_key
from huton.tasks._calls.attempt import current_attempt
from huton.tasks._calls.loops import AttemptExecutor, Loop
from huton.tasks._calls.runtimes import ASYNCIO, BLOCKING, TRIO, Runtime, complete, start_thread
from huton.tasks._calls.supervisor import ABANDONED_THREADS_MIN, HANDOVER_S, POLL_S, Supervisor
from huton.tasks._worker.application import Application, Delivery, Outcome
from huton.tasks._worker.execution import abandon, aexecute, execute, settle
from huton.tasks._worker.maintenance import maintenance
from huton.tasks.errors import TaskError
from huton.tasks.options import Seconds

PAUSE_CHECK_S: Final = 1.0
"""How often a worker reads whether a paused queue has been resumed."""

# Any, throughout this module: the arguments of ``Worker``, and the events of any runtime.


def work(application: Application, *, stop: threading.Event | None, **options: Any) -> None:
    Worker(application, **options).run(threading.Event() if stop is None else stop)


async def awork(application: Application, *, stop: Any, **options: Any) -> None:
    worker = Worker(application, **options)
    if application.library is ASYNCIO:
        await worker.run_on_asyncio(asyncio.Event() if stop is None else stop)
    elif isinstance(stop, trio.Event | None):
        await worker.run_on_trio(trio.Event() if stop is None else stop)
    else:
        raise huton.InvalidRequest(f"stop is {stop!r:.50}: expected a trio.Event")


class Worker:
    """Serves *queues*. The other arguments are those of ``Queue.work``, and apply to each queue.

    Attributes:
        taken: how many jobs this worker has taken.
        released: set if it has stopped, and has released unfinished jobs. Their functions may still be running.
        finished: set once it has stopped, and has called its hooks.
        failure: why the worker has given up, if it has. It then stops, and raises ``TaskError``.
        runs_tasks: False if other processes do.
        kill_functions: called after the grace period, to end the functions in those processes.
        on_failure: called once it has given up, in a thread that may block.
    """

    def __init__(
        self, application: Application, *, queues: Sequence[str], concurrency: int, grace: Seconds, burst: bool
    ) -> None:
        self.taken = 0
        self.released: Final = threading.Event()
        self.finished: Final = threading.Event()
        self.failure = ""
        self.runs_tasks = True
        self.kill_functions: Callable[[], object] = lambda: None
        self.on_failure: Callable[[], object] = lambda: None
        # ``Queue.work`` checks the concurrency.
        abandoned_max = max(ABANDONED_THREADS_MIN, concurrency) if type(concurrency) is int else 0
        self.supervisor: Final = Supervisor(application.library, abandoned_max=abandoned_max, give_up=self._give_up)
        self._stop: Callable[[], object] = lambda: None
        self._application: Final = application
        self._connection: Final = application.connection
        self._queues: Final = queues
        self._full_names: Final = [f"{application.connection.bucket}/{name}" for name in queues]
        self._options: Final[dict[str, Any]] = {"concurrency": concurrency, "grace": grace, "burst": burst}
        self._maintenance: Final = partial(maintenance, application, queues, concurrency, is_burst=burst)
        self._lock: Final = threading.Lock()
        self._running: Final[dict[Delivery, None]] = {}
        self._paused_at: Final[dict[str, float]] = {}  # When each queue was last seen to be paused.
        self._has_left = False

    # ------------------------------------------------------------------ threads

    def run(self, stop: threading.Event, call: Callable[[huton.sync.Job[bytes]], Outcome] | None = None) -> None:
        """Hold each job in a thread until *stop* is set. That thread runs the job, or passes it to *call*."""

        def call_here(job: huton.sync.Job[bytes]) -> Outcome:
            return execute(self._application, self.supervisor, Delivery.of(job), job.check)

        def handle(job: huton.sync.Job[bytes]) -> None:
            delivery, is_interrupted = self._begin(job), False
            try:
                own_context = _inherit(context) if self._application.inherits_context else copy_context()
                outcome = own_context.run(call or call_here, job)
                is_interrupted = outcome.action == "release" and stop.is_set()
            finally:
                self._end(delivery, is_interrupted)
            complete(self._settle(BLOCKING, job, outcome, stop))

        with self._serving(lambda: stop.set()), self._surroundings():  # *stop* is not checked yet
            context = copy_context()
            try:
                while True:
                    before = self.taken
                    self._serve_in_threads(handle, stop)
                    if stop.is_set() or self._is_drained(before):
                        return
            finally:
                self._release_unfinished()

    def _serve_in_threads(self, handle: Callable[[huton.sync.Job[bytes]], None], stop: threading.Event) -> None:
        errors: list[BaseException] = []
        if not (names := complete(self._names_to_serve(BLOCKING))):
            return
        first, *others = map(self._connection.node().queue, names)

        def serve(queue: huton.sync.Queue[bytes]) -> None:
            try:
                queue.work(handle, stop=stop, **self._options)
            except BaseException as error:
                errors.append(error)
                with suppress(AttributeError):  # The error says that *stop* is not an event.
                    stop.set()

        if not others:
            first.work(handle, stop=stop, **self._options)
            return
        threads = [threading.Thread(target=serve, args=(queue,), daemon=True) for queue in (first, *others)]
        try:
            for thread in threads:
                thread.start()
            _join(threads)
        except Exception, KeyboardInterrupt, SystemExit:
            stop.set()
            _join(threads)
            raise
        if errors:
            raise errors[0]

    # ------------------------------------------------------------------ async tasks

    async def run_on_asyncio(self, stop: Any) -> None:
        """Run each job in a task of the calling loop until *stop* is set."""
        caller = asyncio.current_task()
        assert caller is not None

        async def handle(job: huton.aio.Job[bytes]) -> None:
            delivery, is_interrupted = self._begin(job), False
            try:
                outcome = await aexecute(self._application, self.supervisor, job)
            except asyncio.CancelledError:
                is_interrupted = stop.is_set() or caller.cancelling() > 0
                raise
            finally:
                self._end(delivery, is_interrupted)
            await self._settle(ASYNCIO, job, outcome, stop)

        portal = ASYNCIO.portal()
        with self._serving(lambda: portal(stop.set)), _counting_threads(asyncio.get_running_loop()):
            async with ASYNCIO.spawner() as spawn:
                self.supervisor.loop = Loop(spawn)
                await self._serve_in_tasks(handle, stop)

    async def _serve_in_tasks(self, handle: Callable[[huton.aio.Job[bytes]], Awaitable[None]], stop: Any) -> None:
        node, stack = await self._connection.node_for(ASYNCIO), ExitStack()
        context = copy_context()  # The tasks see what the hooks set in it.
        enter = partial(context.run, stack.enter_context, self._surroundings())
        entering = asyncio.create_task(ASYNCIO.offload(enter))
        try:
            await asyncio.shield(entering)
            while True:
                before = self.taken
                async with asyncio.TaskGroup() as group:
                    for name in await self._names_to_serve(ASYNCIO):
                        serving = node.queue(name).work(handle, stop=stop, **self._options)
                        group.create_task(serving, context=context.copy())
                if stop.is_set() or self._is_drained(before):
                    return
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        finally:
            try:
                await asyncio.wait([entering])  # Otherwise the schedules could start after the stack has closed.
                await ASYNCIO.offload(self._release_unfinished)
            finally:
                await ASYNCIO.offload(partial(context.run, stack.close))

    async def run_on_trio(self, stop: Any) -> None:
        """Like ``run_on_asyncio``. Threads hold the jobs, because the node belongs to ``huton.sync``."""
        stop_threads, is_cancelled = threading.Event(), threading.Event()

        def call(job: huton.sync.Job[bytes]) -> Outcome:
            def check() -> None:
                if is_cancelled.is_set():
                    raise huton.LeaseLost("the worker was cancelled")
                job.check()

            outcome = execute(self._application, self.supervisor, Delivery.of(job), check)
            if outcome.action == "release":
                stop_threads.wait(POLL_S)  # A cancellation can reach the function before ``forward_stop``.
            return outcome

        async def forward_stop() -> None:
            try:
                await stop.wait()
                stop_threads.set()
                await trio.sleep_forever()
            finally:
                stop_threads.set()
                is_cancelled.set()

        async with TRIO.spawner() as spawn:
            self.supervisor.loop = Loop(spawn)
            spawn(forward_stop)
            with trio.CancelScope(shield=True):
                await TRIO.offload(partial(self.run, stop_threads, call))

    # ------------------------------------------------------------------ for all runtimes

    @contextmanager
    def _serving(self, stop: Callable[[], object]) -> Iterator[None]:
        self._stop = stop
        try:
            yield
        finally:
            self._has_left = True
        if self.failure:
            raise TaskError(f"the worker has stopped, and needs a new process: {self.failure}")

    @contextmanager
    def _surroundings(self) -> Iterator[None]:
        """Call the application's hooks, and look after the queues. Entering and leaving block the thread."""
        lifespan = self._application.lifespan(self.supervisor) if self.runs_tasks else nullcontext()
        try:
            with lifespan, self._maintenance():
                yield
        finally:
            self.finished.set()

    async def _names_to_serve(self, runtime: Runtime) -> list[str]:
        """Return the full names of the queues. A burst skips those that are paused."""
        if not self._options["burst"]:
            return self._full_names
        return [name for name in self._full_names if not await self._is_paused(runtime, name)]

    async def _is_paused(self, runtime: Runtime, queue: str) -> bool:
        bucket = (await self._connection.node_for(runtime)).bucket(self._connection.bucket)
        with suppress(huton.RequestError):  # The start of each run checks this too.
            return await runtime.call(bucket.get, pause_key(queue)) is not None
        return False

    async def _settle(
        self, runtime: Runtime, job: huton.sync.Job[bytes] | huton.aio.Job[bytes], outcome: Outcome, stop: Any
    ) -> None:
        if outcome.action == "release" and outcome.reason and not stop.is_set():  # A stopping worker reports a total.
            self._application.log.warning("%s", outcome.reason)
        if is_paused := outcome.action == "pause":
            job._inner._lease.counts_release = False  # Each slot releases this job once.
        await settle(self._connection, runtime, job, outcome)
        if is_paused:
            await self._sit_out_pause(runtime, job.queue, stop)

    async def _sit_out_pause(self, runtime: Runtime, queue: str, stop: Any) -> None:
        """Keep the caller from taking another job until *queue* is resumed. One caller reads for all."""
        self._paused_at[queue] = time.monotonic()
        while queue in self._paused_at and not stop.is_set() and not self._has_left:
            await runtime.sleep(POLL_S)
            if (now := time.monotonic()) - self._paused_at.get(queue, inf) >= PAUSE_CHECK_S:
                self._paused_at[queue] = now
                if not await self._is_paused(runtime, queue):
                    self._paused_at.pop(queue, None)

    def _give_up(self, reason: str) -> None:
        if not self.failure:
            self.failure = f"{reason}. Only --pool processes can end such functions"
            self._application.log.error("the worker stops, because %s", self.failure)
            self._stop()
            start_thread(self.on_failure)

    def _is_drained(self, taken_before: int) -> bool:
        """Return whether a burst is over. A task may have added another one to a queue that was empty already."""
        return len(self._queues) == 1 or self.taken == taken_before

    def _begin(self, job: huton.sync.Job[bytes] | huton.aio.Job[bytes]) -> Delivery:
        delivery = Delivery.of(job)
        with self._lock:
            self.taken += 1
            self._running[delivery] = None
        return delivery

    def _end(self, delivery: Delivery, is_interrupted: bool) -> None:
        if not is_interrupted:
            self._running.pop(delivery)

    def _release_unfinished(self) -> None:
        """Mark the runs of the jobs that ``Queue.work`` has released as ready."""
        if deliveries := list(self._running):
            self._application.log.warning("unfinished jobs that will run again: %d", len(deliveries))
            self.kill_functions()
            self.supervisor.wait_for_functions()
            release = partial(abandon, self._application, error=None, supervisor=self.supervisor)
            releasing = start_thread(lambda: [release(each) for each in deliveries])
            BLOCKING.event_of(releasing).wait(HANDOVER_S)
            self.released.set()
        self.supervisor.release_runs()


_workers_by_loop: Final = Counter[asyncio.AbstractEventLoop]()


@contextmanager
def _counting_threads(loop: Any) -> Iterator[None]:
    """Give the tasks in *loop* an ``AttemptExecutor``. A replaced default executor could not be restored."""
    original, own = loop.run_in_executor, AttemptExecutor()

    def run_in_executor(executor: object, func: Callable[..., object], *args: object) -> Any:
        return original(own if executor is None and current_attempt.get() is not None else executor, func, *args)

    if not _workers_by_loop[loop]:
        loop.run_in_executor = wraps(original)(run_in_executor)
    _workers_by_loop[loop] += 1
    try:
        yield
    finally:
        _workers_by_loop[loop] -= 1
        if not _workers_by_loop[loop]:
            del _workers_by_loop[loop]
            loop.run_in_executor = getattr(loop.run_in_executor, "__wrapped__", loop.run_in_executor)


def _join(threads: Sequence[threading.Thread]) -> None:
    for thread in threads:
        while thread.is_alive():
            thread.join(POLL_S)


def _inherit(worker: Context) -> Context:
    """Return a copy of the context *worker* that keeps this thread's variables, such as the lease of its job."""
    context = worker.copy()
    for variable, value in copy_context().items():
        context.run(variable.set, value)
    # Programs change the precision and the rounding in place, and expect that to affect only their thread.
    context.run(lambda: decimal.setcontext(decimal.getcontext().copy()))
    return context
