"""Simulated processes: groups of tasks in one trio loop, each with its own id, environment, descriptors and signals.

Unix sockets, pipes, file locks and mapped files are real. They behave the same in each run, because only one thread
runs at a time. A process stops between two steps of its tasks, so a kill tears no write.
"""

from __future__ import annotations

import builtins
import fcntl
import io
import os
import select
import socket
import time
from contextlib import contextmanager, suppress
from contextvars import ContextVar, copy_context
from functools import partial
from hashlib import blake2b
from math import inf
from pathlib import Path

import lmdb
import trio
import trio.testing

from huton.testing.real_nodes.host import _fcntl
from tests.guarantees.restore_on_start.world import call_loop

FIRST_PID = 100
LOCK_POLL_S = 0.05

NO_SYNC = {"sync": False, "metasync": False}
"""The machine never loses power, so syncs would only take real time."""

current_process = ContextVar("current_process", default=None)


class Process:
    """Runs ``await main()``, and has the methods of ``Popen`` that huton calls. An error in *main* fails the run.

    Attributes:
        service: the name of its systemd unit or container. Children inherit it.
        on_sigterm: what ``terminate`` calls. The default action is to end.
        ended: set when it has exited or was killed.
        descriptors, sockets, databases: what the system closes when the process ends.
    """

    def __init__(self, kernel, main, *, service="", environ=()):
        self.kernel, self.pid = kernel, FIRST_PID + len(kernel.processes)
        self.service, self.environ = service, dict(environ)
        self.on_sigterm, self.ended = self.kill, trio.Event()
        self.started_at, self.ended_at = trio.current_time(), inf
        self.descriptors, self.sockets, self.databases = set(), [], []
        self.is_suspended, self.last_pipe = False, None
        self._held, self._scopes = [], []
        if (parent := current_process.get()) is not None and not parent.is_running:
            raise ProcessLookupError("a process that has ended starts no other")
        kernel.processes.append(self)
        self.start_soon(self._run_main, main)

    def __repr__(self):
        return f"process {self.pid}"

    @property
    def is_running(self):
        return not self.ended.is_set()

    def start_soon(self, function, *args):
        """Run ``await function(*args)`` in this process. As with a daemon thread, the process does not wait for it."""
        self._scopes.append(scope := trio.CancelScope())
        (context := copy_context()).run(current_process.set, self)
        context.run(self.kernel.nursery.start_soon, self._run, scope, function, args)

    def inherit(self, fd):
        """Return a descriptor of this process for the open file *fd* of another."""
        self.descriptors.add(copy := fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, 0))
        return copy

    def terminate(self):
        """Send SIGTERM."""
        if self.is_running:
            self.on_sigterm()

    def suspend(self):
        """Send SIGSTOP."""
        self.is_suspended = True

    def resume(self):
        """Send SIGCONT."""
        if self.is_running:
            self._release_tasks()

    def kill(self):
        """Send SIGKILL. No task of the process runs again, not even a ``finally``, until the simulation is over."""
        if not self.is_running:
            return
        self.is_suspended, self.ended_at = True, trio.current_time()
        self.ended.set()
        for database in self.databases:
            database.close()
        # The descriptors keep their numbers, so that the late cleanup cannot close those of another process.
        with Path(os.devnull).open("r+b") as null:
            for fd in sorted({*self.descriptors, *[each.fileno() for each in self.sockets]} - {-1}):
                os.dup2(null.fileno(), fd, inheritable=False)

    def poll(self):
        return None if self.is_running else 0

    wait = poll

    async def _run_main(self, main):
        await main()
        self.kill()

    async def _run(self, scope, function, args):
        try:
            with scope:
                if self.is_running:
                    await function(*args)
        except BaseException:
            if self.is_running:
                raise

    def hold(self, task):
        """Skip the step of *task* that is due, and keep its input for ``resume``.

        trio has no public way to stop a task without running it. Only this method uses private attributes of tasks.
        """
        self._held.append((task, task._next_send))
        task._next_send_fn = lambda _: _wait_for_resume().send(None)

    def _release_tasks(self):
        held, self._held, self.is_suspended = self._held, [], False
        for task, next_send in held:
            trio.lowlevel.reschedule(task, next_send)

    def unwind(self):
        """Let the tasks of an ended process finish, because trio's loop cannot end before them."""
        self._release_tasks()
        for scope in self._scopes:
            scope.cancel()


async def _wait_for_resume():
    await trio.lowlevel.wait_task_rescheduled(lambda _: trio.lowlevel.Abort.FAILED)


class Kernel(trio.abc.Instrument):
    """Keeps suspended processes from running, and records a trace of every step of the others.

    Attributes:
        processes: all that have ever started.
        steps: the number of steps that their tasks have taken.
    """

    def __init__(self):
        self.processes, self.steps, self.nursery = [], 0, None
        self._digest, self._alarms = blake2b(digest_size=8), {}

    @property
    def trace(self):
        """A hash of each step so far with its time, and of all that ``record`` has received."""
        return self._digest.hexdigest()

    def record(self, *values):
        self._digest.update(repr((trio.current_time(), *values)).encode())

    async def wait_steps(self, count):
        """Wait for *count* steps of other tasks, or for a second. Unlike a sleep, this can end at any step."""
        with trio.move_on_after(1):
            await self._alarms.setdefault(self.steps + count, trio.Event()).wait()

    def find(self, pid):
        return next((each for each in self.processes if each.pid == pid and each.is_running), None)

    async def run(self, start, main):
        """Return the result of ``await main()``, in a process that *start* creates. Then kill all processes."""
        results = []

        async def run_main():
            results.append(await main())

        await self._check_trio()
        try:
            async with trio.open_nursery() as self.nursery:
                try:
                    await start(run_main).ended.wait()
                finally:
                    for each in self.processes:
                        each.kill()
                    for each in self.processes:
                        each.unwind()
        except BaseExceptionGroup as group:
            error = group
            while isinstance(error, BaseExceptionGroup):
                error = error.exceptions[0]
            raise error from error.__cause__
        return results[0]

    async def _check_trio(self):
        """Fail unless a suspended process stands still, and then continues with the value for which it was waiting."""
        send, receive = trio.open_memory_channel(0)
        received, task = [], trio.lowlevel.current_task()
        message = f"Process.hold must be adapted to the private attributes of tasks in trio {trio.__version__}"
        assert hasattr(task, "_next_send"), message
        assert hasattr(task, "_next_send_fn"), message

        async def wait():
            received.append(await receive.receive())

        trio.lowlevel.add_instrument(self)
        async with trio.open_nursery() as self.nursery:
            process = Process(self, wait)
            await trio.testing.wait_all_tasks_blocked()
            process.suspend()
            send.send_nowait("value")
            await trio.testing.wait_all_tasks_blocked()
            early = list(received)
            process.resume()
        assert (early, received) == ([], ["value"]), message
        self.processes.clear()

    def before_task_step(self, task):
        if (process := task.context.get(current_process)) is None:
            return
        if process.is_suspended:
            process.hold(task)
            return
        self.steps += 1
        self.record(process.pid, task.name.partition(" at 0x")[0][:40])
        if (alarm := self._alarms.pop(self.steps, None)) is not None:
            alarm.set()

    @contextmanager
    def replacing_system(self, patch):
        """Replace the system calls that would confuse the processes with each other, or block all of them."""
        replace = partial(replace_in_processes, patch)
        close = os.close

        def own(real, *args, **kwargs):
            current_process.get().descriptors.add(fd := real(*args, **kwargs))
            return fd

        def open_pipe(real):
            process = current_process.get()
            process.last_pipe = real()
            process.descriptors.update(process.last_pipe)
            return process.last_pipe

        def disown(fd):
            for each in self.processes:  # A finalizer may run in any process.
                each.descriptors.discard(fd)

        def open_file(real, file, *args, **kwargs):
            opened = real(file, *args, **kwargs)
            disown(opened.fileno())  # The file object closes it, even if it came from ``os.open``.
            return opened

        def open_database(real, *args, **kwargs):
            current_process.get().databases.append(database := real(*args, **kwargs | NO_SYNC))
            return database

        def open_socket(real, sock, *args, **kwargs):
            real(sock, *args, **kwargs)
            current_process.get().sockets.append(sock)

        def connect(real, sock, address):
            assert sock.family == socket.AF_UNIX, "simulated processes have no network"
            return real(sock, address)

        def receive(real, sock, *args):
            if (timeout_s := sock.gettimeout()) != 0 and not wait_readable(sock.fileno(), timeout_s):
                raise TimeoutError
            return real(sock, *args)

        def receive_descriptors(real, *args):
            current_process.get().descriptors.update((result := real(*args))[1])
            return result

        def flock(real, fd, operation):
            while not operation & fcntl.LOCK_NB:
                with suppress(BlockingIOError):
                    return real(fd, operation | fcntl.LOCK_NB)
                time.sleep(LOCK_POLL_S)
            return real(fd, operation)

        def spawn_system_task(real, function, *args, name=None, context=None):
            async def run():
                await current_process.get()._run(scope, function, args)

            current_process.get()._scopes.append(scope := trio.CancelScope())
            return real(run, name=name, context=context or copy_context())

        replace(os, "getpid", lambda _: current_process.get().pid)
        replace(os, "open", own)
        replace(os, "dup", own)
        replace(os, "pipe", open_pipe)
        patch.setattr(os, "close", lambda fd: (disown(fd), close(fd))[1])
        replace(io, "open", open_file)
        replace(builtins, "open", open_file)
        for name in ("fsync", "fdatasync"):
            replace(os, name, lambda *_: None)
        replace(lmdb, "open", open_database)
        replace(socket.socket, "__init__", open_socket)
        replace(socket.socket, "connect", connect)
        for name in ("recv", "recv_into", "recvmsg"):
            replace(socket.socket, name, receive)
        replace(socket, "recv_fds", receive_descriptors)
        replace(fcntl, "flock", flock)
        replace(fcntl, "lockf", lambda _, *args: fcntl.flock(*args))  # In one real process, only these locks conflict.
        replace(fcntl, "fcntl", _fcntl)
        replace(time, "sleep", lambda _, seconds: _block(trio.sleep, seconds))
        replace(trio.lowlevel, "spawn_system_task", spawn_system_task)
        try:
            yield
        finally:
            for process in self.processes:
                for sock in process.sockets:
                    sock.close()
                while process.descriptors:
                    close(process.descriptors.pop())


def replace_in_processes(patch, owner, name, replacement):
    """Make simulated processes call ``replacement(original, ...)`` instead of the function ``owner.name``."""
    real = getattr(owner, name)

    def call(*args, **kwargs):
        return real(*args, **kwargs) if current_process.get() is None else replacement(real, *args, **kwargs)

    patch.setattr(owner, name, call)


def wait_readable(fd, timeout_s):
    """Block the calling thread until *fd* is readable, and return False if *timeout_s* passes first."""

    async def wait():
        with trio.move_on_after(inf if timeout_s is None else timeout_s):
            await trio.lowlevel.wait_readable(fd)
            return True
        return False

    (poller := select.poll()).register(fd, select.POLLIN)
    return bool(poller.poll(0)) or _block(wait)


def in_loop(function, *args, **kwargs):
    """Call *function* in the thread of the event loop. No other task runs meanwhile."""

    async def call():
        return function(*args, **kwargs)

    return function(*args, **kwargs) if trio.lowlevel.in_trio_run() else call_loop(call)


def _block(function, *args):
    assert not trio.lowlevel.in_trio_run(), "a blocking call in the event loop would stop all simulated processes"
    return call_loop(function, *args)
