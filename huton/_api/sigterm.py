"""Back up the last writes of a node with restore on start when its program gets SIGTERM.

A container signals only its first process, and kills the others once that one has exited. Servers such as uvicorn exit
without running exit handlers, so the node gets no chance to write its final backup.
"""

# ruff: noqa: TID251  # a signal handler runs outside the node, and is never simulated

from __future__ import annotations

import logging
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from types import FrameType
from typing import TYPE_CHECKING, Final, NamedTuple, cast
from weakref import WeakKeyDictionary, WeakSet

import trio

from huton._runtime.backend.simulation_hook import simulated_process
from huton._runtime.shared.directory import STOPPING_FILE, SharedDirectory
from huton._util.settings_table import FINAL_BACKUP_TIMEOUT_S
from huton._util.system import IS_WINDOWS
from huton._util.system.forks import register_at_fork
from huton._util.system.loggers import flush_log
from huton._util.system.signals import request_own_stop
from huton.config import Config, DirectoryConfig, make_directory_config, restores_on_start
from huton.errors import ConfigError

if TYPE_CHECKING:
    from huton._api.node import Node
    from huton._runtime.backend.local import LocalBackend


log: Final = logging.getLogger("huton.backup")

REPLY_TIMEOUT_S: float = FINAL_BACKUP_TIMEOUT_S + 1

WAKE_TIMEOUT_S: Final = 1.0
LOG_TIMEOUT_S: Final = 0.2
RETRY_DELAY_S: Final = 0.05

STILL_RUNNING_S: float = 5.0
"""When to warn that a program may expect this handler to end it. Docker kills a container after 10 seconds."""


class _Entry(NamedTuple):
    """A node, the event loop in which it was opened, and whether that loop runs in the main thread."""

    node: Node
    config: Config
    loop: trio.lowlevel.TrioToken
    is_in_main_thread: bool = False


_entries: Final[WeakKeyDictionary[object, _Entry]] = WeakKeyDictionary()
"""The nodes to back up, by their owners."""

_handlers: Final[WeakSet[_Handler]] = WeakSet()
"""The handlers that are installed, or that the program has saved."""

_connections: Final[list[int]] = []
"""A shared node treats this program as stopping until its connection ends, at the program's exit.

These are bare descriptors, because Python closes a socket object before it has run the last finalizers.
"""


def back_up_on_sigterm(owner: object, node: Node, config: Config, loop: trio.lowlevel.TrioToken) -> None:
    """Back up *node*, whose *loop* has a thread of its own, before the handler of SIGTERM runs, if *config* says so."""
    _add(owner, _Entry(node, config, loop))


@contextmanager
def backing_up_on_sigterm(node: Node, config: Config) -> Iterator[None]:
    """Like ``back_up_on_sigterm``, for a node in the caller's event loop, and only during the block."""
    _add(node, _Entry(node, config, trio.lowlevel.current_trio_token(), _is_main_thread()))
    try:
        yield
    finally:
        forget_node(node)


def expect_node(path: str | os.PathLike[str], settings: Mapping[str, object]) -> None:
    """Install the handler now if these arguments of ``open`` need it, because another thread may open the node."""
    if settings.get("restore") is not None:
        with suppress(ConfigError):  # ``open`` reports it.
            if _needs_handler(make_directory_config(path, dict(settings))) and _is_main_thread():
                _install_handler(is_permanent=True)


def _needs_handler(config: Config) -> bool:
    is_wanted = isinstance(config, DirectoryConfig) and config.handle_sigterm and restores_on_start(config)
    return is_wanted and not IS_WINDOWS and simulated_process.get() is None


def _add(owner: object, entry: _Entry) -> None:
    if not _needs_handler(entry.config):
        return
    _entries[owner] = entry
    if _is_main_thread():
        _install_handler()
    elif not _handlers:
        log.warning(
            "%s was opened outside the main thread, so SIGTERM may lose its last writes. Open it in the main thread, "
            "or close it before the program exits and pass handle_sigterm=False",
            entry.config.data_dir,
        )


def _install_handler(*, is_permanent: bool = False) -> None:
    handler = signal.getsignal(signal.SIGTERM)
    # Python cannot call a handler that a host program has installed in C.
    if handler is not None and handler is not signal.SIG_IGN:
        if not isinstance(handler, _Handler):
            signal.signal(signal.SIGTERM, handler := _Handler())
            _handlers.add(handler)
        handler.is_permanent |= is_permanent


def forget_node(owner: object) -> None:
    """Put the previous handler back if *owner* had the last node that needed this one."""
    if _entries.pop(owner, None) is not None and not _entries and _is_main_thread():
        _remove_handler(keep_permanent=True)


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


class _Handler:
    """Backs up, and then does what the previous handler or the default action would have done.

    A later handler may call this one only because it is callable. Whether that handler would otherwise have exited, or
    relies on a graceful shutdown, cannot be seen from here. The default action would cut such a shutdown short, so this
    handler returns. It must be callable, because uvicorn restores it with ``signal.signal`` and repeats the signal.

    It compares equal to the previous handler, so a program that checks for ``SIG_DFL`` acts as it would without huton.
    """

    def __init__(self) -> None:
        self.previous: Final = signal.getsignal(signal.SIGTERM)
        self.is_permanent = self._is_repeated = False

    def __eq__(self, other: object) -> bool:
        return other is self or other == self.previous

    def __hash__(self) -> int:
        return id(self)  # With the hash of ``SIG_DFL``, an early Python 3.11 would return that from ``getsignal``.

    def __bool__(self) -> bool:
        return bool(self.previous)

    def __call__(self, number: int, frame: FrameType | None) -> None:
        if self._is_repeated:
            self._is_repeated = False
            self._call_previous(number, frame)
            return
        embedded = [entry for entry in _open_entries() if not entry.config.shared]
        interrupts_loop = any(entry.is_in_main_thread for entry in embedded)
        # The interrupted code may also be waking a loop. Until it continues, no worker thread can deliver its result.
        is_blocking = interrupts_loop or (bool(embedded) and _outlasts(partial(_wake_loops, embedded), WAKE_TIMEOUT_S))
        # A later handler, or one of asyncio, would get a repeated signal twice.
        may_repeat = (interrupts_loop or not callable(self.previous)) and signal.getsignal(number) is self
        if is_blocking and may_repeat and _start_thread(self._back_up_and_repeat):
            return
        try:
            if is_blocking:
                _start_thread(self._back_up_all)
            else:
                self._back_up_all()
        finally:
            self._call_previous(number, frame)

    def _back_up_all(self) -> None:
        is_fatal = not callable(self.previous) and signal.getsignal(signal.SIGTERM) is self
        for entry in _open_entries():
            _back_up(entry, is_fatal)

    def _back_up_and_repeat(self) -> None:
        try:
            self._back_up_all()
        finally:
            self._is_repeated = True
            request_own_stop()

    def _call_previous(self, number: int, frame: FrameType | None) -> None:
        if callable(self.previous):
            self.previous(number, frame)
        elif signal.getsignal(number) is self:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
        else:
            _start_thread(_warn_if_still_running)


def _warn_if_still_running() -> None:
    time.sleep(STILL_RUNNING_S)
    log.warning(
        "the program still runs after SIGTERM. Its handler has called huton's, which backs up but does not exit. "
        "If it should have exited, install that handler before you open the node"
    )


def _wake_loops(entries: list[_Entry]) -> None:
    for entry in entries:
        with suppress(trio.RunFinishedError):
            entry.loop.run_sync_soon(lambda: None)


def _start_thread(function: Callable[[], None]) -> bool:
    try:
        threading.Thread(target=function, daemon=True).start()
    except RuntimeError:  # An exiting interpreter starts no thread.
        return False
    return True


def _outlasts(function: Callable[[], None], seconds: float) -> bool:
    """Call *function* in a thread, and return whether it is still running after *seconds*."""
    done = threading.Event()

    def call() -> None:
        function()
        done.set()

    return _start_thread(call) and not done.wait(seconds)


def _open_entries() -> list[_Entry]:
    return [entry for each in _entries.keyrefs() if (owner := each()) is not None and (entry := _entries.get(owner))]


def _back_up(entry: _Entry, is_fatal: bool) -> None:
    try:
        reason = _back_up_shared(entry.config) if entry.config.shared else _back_up_embedded(entry, is_fatal)
    except TimeoutError:
        reason = f"the node did not respond within {REPLY_TIMEOUT_S:g} seconds"
    except OSError as error:
        reason = str(error)
    if reason:
        log.error("the backup after SIGTERM failed, so the last writes may be only in the data directory: %s", reason)


def _back_up_embedded(entry: _Entry, is_fatal: bool) -> str | None:
    local_node, has_replied = cast("LocalBackend", entry.node._backend).core, threading.Event()
    replies: list[str | None] = []

    def reply(reason: str | None) -> None:
        replies.append(reason)
        has_replied.set()

    async def prepare() -> None:
        assert local_node.prepare_for_kill is not None, "the node has restore on start"
        reply(await local_node.prepare_for_kill(None if is_fatal else trio.Event()))

    def start() -> None:
        if local_node.guard.is_open:  # Otherwise, the loop may be ending, and refuse a new task.
            trio.lowlevel.spawn_system_task(prepare)
        else:
            reply(local_node.final_backup_error)

    with _deferring_log(), suppress(trio.RunFinishedError):
        entry.loop.run_sync_soon(start)
        if not has_replied.wait(REPLY_TIMEOUT_S):
            raise TimeoutError
        return replies[0]
    return local_node.final_backup_error


@contextmanager
def _deferring_log() -> Iterator[None]:
    """Log the backup's messages after the block, because the interrupted code may hold the lock of a log handler."""
    records: list[logging.LogRecord] = []

    def defer(record: logging.LogRecord) -> bool:
        records.append(record)
        return False

    def emit() -> None:
        for record in records:
            log.handle(record)
        flush_log()

    log.addFilter(defer)
    try:
        yield
    finally:
        log.removeFilter(defer)
        _outlasts(emit, LOG_TIMEOUT_S)


def _back_up_shared(config: Config) -> str | None:
    # The signal may have interrupted a call, so this uses a connection of its own.
    directory = SharedDirectory(config.data_dir)
    reason, deadline = (
        "no node with restore on start is running in the data directory",
        time.monotonic() + REPLY_TIMEOUT_S,
    )
    # An owner that hands over exits without a reply. Its successor listens by then.
    while (connection := directory.connect(STOPPING_FILE)) is not None:
        connection.settimeout(REPLY_TIMEOUT_S)
        with connection, connection.makefile(encoding="utf-8", errors="replace") as replies, suppress(ConnectionError):
            _connections.append(descriptor := os.dup(connection.fileno()))
            if reply := replies.readline():
                return reply.strip()
        _connections.remove(descriptor)
        os.close(descriptor)
        reason = "the node's process has exited"
        if time.monotonic() >= deadline:
            break
        time.sleep(RETRY_DELAY_S)
    return None if directory.is_agent_owned else reason


def _after_fork() -> None:
    _entries.clear()
    while _connections:
        os.close(_connections.pop())
    _remove_handler()


def _remove_handler(*, keep_permanent: bool = False) -> None:
    handler = signal.getsignal(signal.SIGTERM)
    if isinstance(handler, _Handler) and not (keep_permanent and handler.is_permanent):
        signal.signal(signal.SIGTERM, handler.previous)


register_at_fork(after_in_child=_after_fork)
