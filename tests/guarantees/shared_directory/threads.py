"""Threads for simulated programs, so that they can use ``huton.sync`` and ``huton.tasks``.

Each thread takes turns with the event loop, and gives up its turn whenever it would block.
"""

from __future__ import annotations

import sys
import threading
import time
from contextvars import copy_context
from functools import partial
from math import inf

import outcome
import trio

import huton.sync
import huton.tasks._worker.worker
from huton._api.bridge import lifetime, single_command
from huton._api.bridge.call_queue import CallQueue
from huton._api.bridge.trio_thread import TrioLoop
from huton._runtime.eventloop.thread_guard import ThreadGuard
from tests.guarantees.restore_on_start.world import call_loop, run_in_thread
from tests.guarantees.shared_directory.host import Replaced
from tests.guarantees.shared_directory.processes import current_process, in_loop, replace_in_processes

THREADED_MODULES = ("huton.tasks.", "huton._api.bridge.", "huton._runtime.rpc.blocking_client")


def replace_threads(patch, host):
    """Make the programs of *host* use the classes of this module."""
    replace, loops, conditions = partial(replace_in_processes, patch), {}, {}

    def enter_loop(_):
        if (process := current_process.get()) not in loops:
            loops[process] = in_loop(ProcessLoop, process)
        return loops[process]

    def process_local(factory):
        values = {}
        return lambda: values.get(key := current_process.get()) or values.setdefault(key, factory())

    def wait(real, condition, timeout=None):
        if trio.lowlevel.in_trio_run():
            return real(condition, timeout)  # The loop waits for a real thread to start.
        conditions.setdefault(condition, []).append(notified := trio.Event())
        condition.release()
        try:
            return _wait(notified, timeout)
        finally:
            condition.acquire()

    def notify(real, condition, count=1):
        real(condition, count)
        for each in conditions.pop(condition, ()):
            in_loop(each.set)

    for name, module in sys.modules.copy().items():
        if name.startswith(THREADED_MODULES) and hasattr(module, "threading"):
            patch.setattr(module, "threading", Replaced(threading, Lock=Lock, Thread=Thread))
    replace(TrioLoop, "enter", enter_loop)
    replace(threading.Condition, "wait", wait)
    replace(threading.Condition, "notify", notify)
    replace(time, "monotonic", lambda _: host.now)
    replace(trio.to_thread, "run_sync", lambda _, function, *args, **__: _offload(partial(function, *args)))
    patch.setattr(huton, "process_local", process_local)
    patch.setattr(single_command, "_writer_of", lambda _: None)  # Its connection has locks and polls of its own.
    patch.setattr(lifetime, "_close_when_unreferenced", lambda _: None)


class ProcessLoop(TrioLoop):
    """The background loop of ``huton.sync`` in *process*. Its tasks run in the host's loop until the process ends."""

    def __init__(self, process):
        self.guard, self.token = ThreadGuard(), trio.lowlevel.current_trio_token()
        self.guard.check_may_wait = lambda: None  # The program's own tasks run in the same thread.
        self._is_ready = trio.Event()
        self._calls = CallQueue(partial(in_loop, process.start_soon, self._call))
        process.start_soon(self._serve)

    async def _serve(self):
        async with trio.open_nursery() as self._call_nursery, trio.open_nursery() as self.node_nursery:
            self._is_ready.set()
            await trio.sleep_forever()

    async def _call(self, function):
        await self._is_ready.wait()
        function()

    def run_sync(self, function, *args, **kwargs):
        return in_loop(function, *args, **kwargs)

    def release(self):
        pass


class Lock:
    """Like ``threading.Lock``."""

    def __init__(self):
        self._released = None

    def acquire(self, blocking=True, timeout=-1):
        while self._released is not None:
            if not blocking or not _wait(self._released, None if timeout < 0 else timeout):
                return False
        self._released = trio.Event()
        return True

    def release(self, *_):
        released, self._released = self._released, None
        in_loop(released.set)

    def locked(self):
        return self._released is not None

    __enter__, __exit__ = acquire, release


class Thread:
    """Like a daemon ``threading.Thread`` of the calling process."""

    def __init__(self, target, args=(), **_):
        self._run, self._ended = partial(target, *args), trio.Event()

    def start(self):
        in_loop(current_process.get().start_soon, self._main)

    async def _main(self):
        try:
            await run_in_thread(self._run)
        finally:
            self._ended.set()

    def is_alive(self):
        return not self._ended.is_set()

    def join(self, timeout=None):
        _wait(self._ended, timeout)


async def _offload(function):
    """Like ``trio.to_thread.run_sync`` with ``abandon_on_cancel``."""
    results = []
    thread = Thread(copy_context().run, (lambda: results.append(outcome.capture(function)),))
    thread.start()
    await thread._ended.wait()
    return results[0].unwrap()


def _wait(event, timeout):
    async def wait():
        with trio.move_on_after(inf if timeout is None else max(0, timeout)):
            await event.wait()
        return event.is_set()

    assert not trio.lowlevel.in_trio_run(), "a blocking call in the event loop would stop all simulated processes"
    return call_loop(wait)
