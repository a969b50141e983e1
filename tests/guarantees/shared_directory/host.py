"""One machine on which the real programs and node processes of a shared directory run, on virtual time from one seed.

    async def main():
        async with host.open() as node:      # The first process is a program too.
            host.start(other_program)
            host.owner.kill()
            await host.hand_over()

    (host := Host(tmp_path, seed)).run(main)

A program uses the trio API. A read that blocks its thread for the node's reply fails the run, so a transaction reads
through ``within``. The host has no TCP network, and needs Linux.
"""

from __future__ import annotations

import gc
import io
import logging
import os
import signal
import sys
import time
from contextlib import contextmanager
from functools import partial
from math import inf
from types import SimpleNamespace

import attrs
import trio

import huton
from huton._api import embedded
from huton._runtime import object_store
from huton._runtime.backend.remote import open as remote_open
from huton._runtime.eventloop import poller, slices
from huton._runtime.node import direct_reads, system
from huton._runtime.rpc import mapped_reader
from huton._runtime.shared import config as shared_config
from huton._runtime.shared import directory, node_log
from huton._server.shared import process as node_process
from huton._server.shared import watchdog
from huton.testing.real_nodes.host import _skip_task
from tests.guarantees.restore_on_start.world import Clock, Machine, World, current_machine, run_in_thread
from tests.guarantees.shared_directory.processes import Kernel, Process, current_process, in_loop, wait_readable

EPOCH = 1_800_000_000
RUN_S_MAX = 3600
INTERPRETER_START_S = (0.02, 0.3)


class Host(World):
    """The programs share the directory ``data``. See ``World`` for the backups.

    Args:
        can_fork: whether a node process forks its standby, as on Linux, or launches it later.

    Attributes:
        machine: its attributes make the backup storage fail or slow.
        on_send: called with a program, the bytes that it sends to its node, and whether they have arrived yet.
        on_log: called with each process and the ``LogRecord`` that it logs.
        trace: after ``run``, a hash of every step of every process. One seed gives one trace.
    """

    def __init__(self, root, seed, storage="directory", *, can_fork=True):
        super().__init__(root, seed, storage, EPOCH)
        self.data, self.can_fork, self.machine, self.kernel = root / "data", can_fork, Machine(self), Kernel()
        self.on_send = self.on_log = lambda *_: None
        self.trace, self._deployer = "", None

    @property
    def now(self):
        return self.clock.current_time()

    @property
    def nodes(self):
        """The running node processes: the owner, its standby, and a successor that is starting."""
        return [each for each in self.kernel.processes if isinstance(each, NodeProcess) and each.is_running]

    @property
    def owner(self):
        """The process that runs the node, or None."""
        return self.kernel.find(directory.SharedDirectory(self.data).owner_pid())

    def open(self, path=None, **settings):
        """Like ``huton.open``, in the calling process."""
        return huton.open(path or self.data, **settings)

    def start(self, main, *args, service="", environ=()):
        """Start a program that runs ``await main(*args)``."""
        return Program(self.kernel, partial(main, *args), service=service, environ=environ)

    def kill_nodes(self):
        """Kill the owner together with its standby."""
        for each in self.nodes:
            each.kill()

    async def hand_over(self, **settings):
        """Make the node move to a new process, and wait until that has opened it.

        A further program adds a setting to the node's *settings*, and stays until the next call. The other programs
        must not pass ``log_entries_kept``.
        """

        async def deploy():
            async with self.open(**settings, log_entries_kept=5000 + os.getpid()):
                await trio.sleep_forever()

        if self._deployer is not None:
            self._deployer.kill()
        deployer = self._deployer = self.start(deploy)
        while self.owner is None or self.owner.config.log_entries_kept != 5000 + deployer.pid:
            await trio.sleep(0.01)

    def run(self, main):
        """Return the result of ``await main()``, which runs as a program. Then kill all processes."""

        async def run_main():
            with trio.fail_after(RUN_S_MAX):
                try:
                    return await main()
                finally:
                    self.trace = self.kernel.trace

        async def run_kernel():
            current_machine.set(self.machine)
            with self.kernel.replacing_system(self.patch), self._routing_log():
                return await self.kernel.run(partial(Program, self.kernel), run_main)

        gc.disable()  # When the collector runs, and with it the finalizers, depends on all earlier tests.
        try:
            return super().run(run_kernel)
        finally:
            gc.enable()

    @contextmanager
    def _routing_log(self):
        """Give each record to the process that logs it."""

        def emit(record):
            if (process := current_process.get()) is not None and process.is_running:
                self.on_log(process, record)
                process.log(record)

        handler, loggers = logging.Handler(), [logging.getLogger("huton"), logging.getLogger("huton.owner")]
        handler.emit, levels = emit, [each.level for each in loggers]
        self.patch.setattr(loggers[0], "handlers", [handler])
        self.patch.setattr(loggers[0], "propagate", False)
        try:
            yield
        finally:
            for logger, level in zip(loggers, levels, strict=True):
                logger.setLevel(level)

    def _replace_system(self, patch):
        network = system._TcpNetwork
        super()._replace_system(patch)
        self.patch, clock, poll = patch, Clock(self), poller._EpollPoller.poll
        patch.setattr(system, "_TcpNetwork", network)  # Its poller serves the Unix sockets too.
        patch.setattr(poller._EpollPoller, "poll", lambda self, wait_s=0: poll(self))
        for module in (direct_reads, mapped_reader):
            patch.setattr(module, "boot_clock_ns", clock.now)
        patch.setattr(slices, "time", Replaced(time, monotonic=lambda: self.now))
        patch.setattr(slices, "thread_time", lambda: self.now)
        patch.setattr(embedded, "serve_inspection_socket", _skip_task)
        patch.setattr(
            remote_open, "stream_from_socket", lambda sock: TappedStream(self, system.stream_from_socket(sock))
        )

        # The global state of a process.
        own_os = Replaced(os, environ=Own("environ"))
        patch.setattr(shared_config, "os", own_os)
        patch.setattr(node_log, "_readers", OwnReaders())
        patch.setattr(object_store, "_used_by_pids", set())

        patch.setattr(directory, "Process", self._launch)
        patch.setattr(directory, "reap_launched", lambda _: None)
        for name, replacement in {
            "os": own_os,
            "sys": Replaced(sys, argv=Own("argv"), stdin=Own("stdin")),
            "signal": Replaced(signal, signal=_in_node("ignore_sigterm")),
            "trio": Replaced(trio, open_signal_receiver=_in_node("receive_sigterm")),
            "logging": Replaced(logging, basicConfig=_in_node("configure_log")),
            "LogWriter": lambda path: node_log.LogWriter(path, current_process.get().stderr),
            "Watchdog": _in_node("create_watchdog"),
            "descriptor_of": lambda handle: current_process.get().handles[handle],
            "can_fork_safely": lambda: self.can_fork,
            "fork": _in_node("fork"),
            "exit_after": _in_node("exit_after"),
            "exit_at_once": _in_node("exit_at_once"),
            "tune_interpreter": lambda: None,
        }.items():
            patch.setattr(node_process, name, replacement)
        for name, replacement in {
            "threading": Replaced(watchdog.threading, Thread=_in_node("create_thread")),
            "time": Replaced(time, process_time=lambda: 0),
            "wait_readable": wait_readable,
            "read_activity": lambda _: None,
            "kill_process": lambda pid: in_loop(self.kernel.find(pid).kill),
            "_read_stacks": lambda: {watchdog.threading.main_thread().ident: []},
        }.items():
            patch.setattr(watchdog, name, replacement)

    def _launch(self, command, _kind, *, env, handles, stderr, **_):
        arguments = ["-c", *command[command.index("-c") + 2 :]]
        return NodeProcess(self, arguments, env, handles, stderr, self.random.uniform(*INTERPRETER_START_S))


class Program(Process):
    """A process that may open the directory.

    Attributes:
        records: what has reached its ``logging``.
        latency_s: how long each message to its node takes.
    """

    def __init__(self, *args, **options):
        super().__init__(*args, **options)
        self.records, self.log_readers, self.latency_s = [], {}, 0
        self.log = self.records.append


class NodeProcess(Process):
    """Runs the ``main`` of a node process in a thread, which takes turns with the event loop.

    Attributes:
        handles: its own descriptor for each that it has inherited, by the parent's number.
    """

    def __init__(self, host, argv, environ, handles, stderr, start_s):
        super().__init__(
            host.kernel, partial(self._main, start_s), service=current_process.get().service, environ=environ
        )
        self.host, self.argv, self.is_forked, self._watchdog = host, argv, False, None
        self._settings, self._handlers, self._alarm = io.BytesIO(), [], trio.CancelScope()
        self.stdin = SimpleNamespace(
            write=self._settings.write, close=lambda: None, buffer=SimpleNamespace(read=self._settings.getvalue)
        )
        self.handles, self.stderr = {each: self.inherit(each) for each in handles}, self.inherit(stderr)

    @property
    def config(self):
        return shared_config.decode_settings(self._settings.getvalue())[0]

    async def _main(self, start_s):
        await trio.sleep(start_s)
        await run_in_thread(node_process.main)

    def fork(self):
        """Start the forked standby from the top of ``main``, with the arguments of a launched one."""
        (config, lock), read_end = shared_config.decode_settings(self._settings.getvalue()), self.last_pipe[0]
        timeout_s = watchdog.load_timeout(config.data_dir) if self._watchdog is None else self._watchdog.next_timeout_s
        argv = ["-c", directory.Role.STANDBY, self.argv[2], str(read_end), str(self.pid), str(timeout_s)]
        child = NodeProcess(self.host, argv, self.environ, [self.handles[lock], read_end], self.stderr, 0)
        child.stdin.write(shared_config.encode_settings(attrs.evolve(config, take_over=False), self.handles[lock]))
        child.is_forked = True
        child.ignore_sigterm()
        return child

    def create_watchdog(self, *args, is_needed):
        self._watchdog = watchdog.Watchdog(*args, is_needed=is_needed and not self.is_forked)
        return self._watchdog

    def create_thread(self, target, **_):
        return SimpleNamespace(start=partial(in_loop, self.start_soon, run_in_thread, target))

    def configure_log(self, handlers, **_):
        self._handlers = handlers

    def log(self, record):
        for handler in self._handlers:
            handler.handle(record)

    def ignore_sigterm(self, *_):
        self.on_sigterm = lambda: None

    @contextmanager
    def receive_sigterm(self, number):
        send, receive = trio.open_memory_channel(inf)
        self.on_sigterm = partial(send.send_nowait, number)
        yield receive

    def exit_after(self, seconds):
        async def ring(alarm):
            with alarm:
                await trio.sleep(seconds)
                self.kill()

        self._alarm.cancel()
        if seconds:
            self._alarm = trio.CancelScope()
            self.start_soon(ring, self._alarm)

    def exit_at_once(self):
        self.kill()
        raise SystemExit


def _in_node(method):
    return lambda *args, **kwargs: in_loop(getattr(current_process.get(), method), *args, **kwargs)


@attrs.frozen
class Own:
    """Stands for the attribute *name* of the calling process."""

    name: str


class Replaced:
    """Stands for *module*, with other values for some of its names."""

    def __init__(self, module, **replacements):
        self._module, self._replacements = module, replacements

    def __getattr__(self, name):
        value = self._replacements[name] if name in self._replacements else getattr(self._module, name)
        return getattr(current_process.get(), value.name) if isinstance(value, Own) else value


class OwnReaders:
    """Stands for the dict of log readers of the calling process."""

    def __getattr__(self, name):
        return getattr(current_process.get().log_readers, name)


class TappedStream(trio.abc.Stream):
    """A program's connection to its node."""

    def __init__(self, host, stream):
        self._host, self._stream = host, stream

    async def send_all(self, data):
        program, data = current_process.get(), bytes(data)
        self._host.on_send(program, data, False)
        if program.latency_s:
            with trio.CancelScope(shield=True):  # A socket takes a small message at once.
                await trio.sleep(program.latency_s)
        await self._stream.send_all(data)
        self._host.on_send(program, data, True)

    async def receive_some(self, max_bytes=None):
        return await self._stream.receive_some(max_bytes)

    async def wait_send_all_might_not_block(self):
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self):
        await self._stream.aclose()
