"""Run workflows without a node. A test costs about a tenth of what it does on a simulated cluster.

The contexts, the worker's ``execute`` and ``RunStore`` are the real ones. A dict takes the place of the bucket, and a
list that of the queue. Jobs run one at a time, on virtual time, and the test continues only between them. There are no
leases, limits, TTLs or time limits of tasks, and only a plain step may use a thread.
"""

from __future__ import annotations

import asyncio
import selectors
import time
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar, copy_context
from functools import partial
from itertools import count, groupby
from math import inf
from queue import SimpleQueue
from random import Random
from types import SimpleNamespace
from typing import NamedTuple
from unittest import mock
from uuid import UUID

import attrs
import trio
import trio.testing

import huton
from huton._runtime.runs.records import State, keys_of
from huton.tasks import Run, Tasks
from huton.tasks._calls.attempt import current_attempt
from huton.tasks._calls.connection import Connection
from huton.tasks._calls.loops import Running, adopt_running_loop
from huton.tasks._calls.runtimes import ASYNCIO, TRIO, start_thread
from huton.tasks._worker.application import Delivery
from huton.tasks._worker.execution import execute
from huton.tasks._worker.registered import RegisteredTasks

EPOCH = 1_767_225_600

LATENCY_S = 0.001
"""How long a request takes, and then its reply."""

REPLAY_S_MAX = 500
JOBS_MAX = 200

current = ContextVar("memory", default=None)
"""The ``Memory`` of the running test. Other threads of the process keep the real clock."""

_sleep_in_thread = ContextVar("sleep_in_thread", default=None)


class Entry(NamedTuple):
    """Stands for ``huton.KeyValue``."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    ttl: float = inf


class Bucket:
    """What ``RunStore`` needs of a bucket."""

    def __init__(self):
        self.entries, self.revision, self.changes = {}, 1, []

    def get(self, key):
        return self.get_many([key])[0] and self.entries[_encode(key)].value

    def get_many(self, keys):
        return [self.entries.get(_encode(key)) for key in keys]

    def scan(self, prefix, limit=None):
        return [entry for key, entry in sorted(self.entries.items()) if key.startswith(_encode(prefix))][:limit]

    def set(self, key, value, ttl=None):
        old = self.entries.get(key := _encode(key))
        self.entries[key] = Entry(key, value, old.create_revision if old else self.revision, self.revision)
        self.changes.append(SimpleNamespace(kind="set", key=key, value=value, mod_revision=self.revision))

    def set_many(self, items, ttl=None):
        for key, value in items.items():
            self.set(key, value)

    def delete(self, *keys):
        for key in keys:
            if entry := self.entries.pop(_encode(key), None):
                self.changes.append(
                    SimpleNamespace(kind="deleted", key=entry.key, value=None, mod_revision=self.revision)
                )

    def expire(self, key, ttl=None):
        pass

    persist = expire

    def watch(self, prefix, since):
        return Watch(
            [each for each in self.changes if each.key.startswith(prefix.encode()) and each.mod_revision > since]
        )


class Watch:
    """Delivers *changes*, in one batch for each revision."""

    def __init__(self, changes):
        self._batches = groupby(changes, lambda change: change.mod_revision)

    def __enter__(self):
        return self

    def next(self, timeout):
        for revision, changes in self._batches:
            return SimpleNamespace(reset=False, revision=revision, changes=list(changes))
        time.sleep(timeout)
        raise TimeoutError

    def close(self):
        pass


def _encode(key):
    return key if isinstance(key, bytes) else key.encode()


@attrs.define(eq=False)
class Job:
    """A job that is ready at the monotonic time *due*."""

    queue: str
    data: bytes
    due: float
    tries: int
    id: int
    attempt: int = 0


class Memory:
    """The node, its transactions, its clock, and the supervisor of its worker.

    Attributes:
        commits: how many transactions the worker has made.
        crash_at: after this many, the current job can commit nothing more, and is delivered again.
        latency_s: see ``LATENCY_S``.
    """

    loop = None

    def __init__(self):
        self.clock = trio.testing.MockClock(autojump_threshold=0)
        self.commits, self.crash_at, self.latency_s = 0, inf, LATENCY_S
        self._bucket, self._jobs, self._numbers = Bucket(), [], count(1)
        self._worker, self._style, self._is_working = None, "asyncio", False

    # The node

    def bucket(self, _name):
        return self._bucket

    def queue(self, name, tries=None, **_options):
        def put(data, delay, priority):
            self._jobs.append(Job(name, data, time.monotonic() + delay, tries, next(self._numbers)))

        return SimpleNamespace(put=put, delete=lambda _id: None)  # A worker skips an obsolete job.

    def transact(self, function, holding=None):
        if holding is not None and self.commits >= self.crash_at:
            raise huton.LeaseLost("the worker has crashed")
        entries, changes, jobs = self._bucket.entries.copy(), self._bucket.changes.copy(), self._jobs.copy()
        self._bucket.revision += 1
        try:
            return function(self)
        except BaseException:
            self._bucket.entries, self._bucket.changes, self._jobs = entries, changes, jobs
            raise
        finally:
            self.commits += holding is not None

    async def request(self, runtime, function):
        await runtime.sleep(self.latency_s)
        result = function()
        await runtime.sleep(self.latency_s)
        return result

    # The worker

    def start_worker(self, tasks, style="asyncio"):
        """Run jobs whenever the test sleeps, or waits for a result."""
        self._worker = tasks, style

    def work(self, tasks, style="asyncio", until=0, is_done=lambda: False):
        """Run the jobs that are due by now, or by the monotonic time *until*."""
        application = RegisteredTasks(tasks._connection, tasks.registered)
        for _ in range(JOBS_MAX):
            job = min(self._jobs, key=lambda job: job.due, default=None)
            if job is None or job.due > max(until, time.monotonic()) or is_done():
                return
            self.clock.jump(max(0, job.due - time.monotonic()))
            self._jobs.remove(job)
            self._style, self._is_working, job.attempt = style, True, job.attempt + 1
            token = huton.JobToken(job.queue.encode(), next(self._numbers), job.id)
            outcome = execute(application, self, Delivery(job.data, None, token, job.attempt, job.tries))
            self._is_working = False
            if outcome.action in ("retry", "release"):
                self.crash_at = inf if self.commits >= self.crash_at else self.crash_at
                job.due = time.monotonic() + (outcome.delay or 0)
                self._jobs.append(job)
        raise AssertionError(f"the worker is still busy after {JOBS_MAX} jobs")

    async def call(self, _runtime, attempt, _state, function):
        running = Running()

        def main():
            current_attempt.set(attempt)  # The task that calls this function is no part of the workflow.
            if self._style not in ("awork", "trio"):
                adopt_running_loop()
            return running.run(function.call)

        if function.is_async:
            (TRIO if self._style == "trio" else ASYNCIO).run(main)
        current_attempt.set(attempt)
        try:
            return running.future.result(0) if function.is_async else function.call(), None
        except BaseException as error:
            return None, error
        finally:
            attempt.is_over = True

    def is_running(self, _run_id):
        return False

    def dismiss(self, _attempt):
        pass

    # Time

    def sleep(self, seconds):
        if (sleep := _sleep_in_thread.get()) is not None:
            sleep(seconds)
            return
        end = time.monotonic() + seconds
        if self._worker and not self._is_working:
            self.work(*self._worker, until=end)
        self.clock.jump(max(0, end - time.monotonic()))

    def wait(self, run_id, deadline):
        def state():
            return State.decode(self._bucket.get(keys_of(run_id)[1]))

        if self._worker:
            self.work(*self._worker, until=deadline, is_done=lambda: state().is_finished)
        return state()

    def run_asyncio(self, main):
        clock, limit = self.clock, time.monotonic() + REPLAY_S_MAX

        class Selector(selectors.SelectSelector):
            def select(self, timeout=None):
                assert timeout is not None, "the replay hangs"
                assert time.monotonic() < limit, "the replay does not end"
                clock.jump(timeout)
                return []

        async def start():
            await asyncio.Task((context := copy_context()).run(main), context=context)

        with asyncio.Runner(loop_factory=lambda: _Loop(Selector())) as runner:
            runner.get_loop().run_until_complete(start())

    def run_trio(self, main):
        async def limit():
            await trio.sleep(REPLAY_S_MAX)
            raise AssertionError("the replay does not end")

        async def limited():
            trio.lowlevel.spawn_system_task(limit)  # A deadline around *main* would show in the workflow.
            await main()

        trio.run(limited, clock=self.clock)


class _Loop(asyncio.SelectorEventLoop):
    async def shutdown_default_executor(self, _timeout=None):
        """Leave that to ``close``. asyncio would use a real thread, for which the virtual clock does not wait."""


async def _offload(runtime, function):
    """Call *function* in a thread that runs only while the event loop stands still."""
    pauses, resumptions = SimpleQueue(), SimpleQueue()

    def sleep(seconds):
        pauses.put(seconds)
        resumptions.get()

    (context := copy_context()).run(_sleep_in_thread.set, sleep)
    (future := context.run(start_thread, function)).add_done_callback(lambda _: pauses.put(None))
    try:
        while (seconds := pauses.get()) is not None:
            await runtime.sleep(seconds)
            resumptions.put(None)
    finally:
        while not future.done():  # The caller was cancelled.
            resumptions.put(None)
            pauses.get()
    await runtime.sleep(0)
    return future.result()


@contextmanager
def open_memory():
    """Until the block ends, all ``Tasks`` objects use a new ``Memory``."""
    memory, ids = Memory(), count(1)

    def virtual(name, function):
        real = getattr(time, name)
        return mock.patch.object(time, name, lambda *args: (function if current.get() is memory else real)(*args))

    async def transact(connection, runtime, change, holding=None, _known=None):
        return await memory.request(runtime, partial(memory.transact, lambda it: change(connection.store(it)), holding))

    async def node_for(_connection, _runtime):
        return memory

    async def call(runtime, method, *args, **kwargs):
        return await memory.request(runtime, partial(method, *args, **kwargs))

    async def wait(run, _runtime, deadline, *_):
        return memory.wait(run.id, deadline)

    patches = [
        virtual("time", lambda: EPOCH + memory.clock.current_time()),
        virtual("monotonic", memory.clock.current_time),
        virtual("sleep", memory.sleep),
        mock.patch("huton.tasks.task.uuid", SimpleNamespace(uuid4=lambda: UUID(int=next(ids)))),
        mock.patch.multiple(Connection, node=lambda _: memory, node_for=node_for, transact=transact),
        mock.patch.object(Tasks, "work", lambda tasks, burst: memory.work(tasks)),
        mock.patch.object(Run, "_wait", wait),
        mock.patch.multiple(type(ASYNCIO), run=staticmethod(memory.run_asyncio), offload=_offload, call=call),
        mock.patch.multiple(type(TRIO), run=staticmethod(memory.run_trio), offload=_offload, call=call),
        mock.patch("huton.tasks._calls.loops.start_thread", lambda function: copy_context().run(function)),  # Dry runs.
        mock.patch.multiple("trio._core._run", _ALLOW_DETERMINISTIC_SCHEDULING=True, _r=Random(0)),
    ]
    with ExitStack() as stack:
        stack.callback(current.reset, current.set(memory))
        for patch in patches:
            stack.enter_context(patch)
        yield memory
