"""Back up the last writes of a node with restore on start when its program gets SIGTERM.

A container signals only its first process, and kills the others once that one has exited. Servers such as uvicorn exit
without running exit handlers, so the node gets no chance to write its final backup.
"""

from __future__ import annotations

import logging
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from socket import socket
from types import FrameType
from typing import TYPE_CHECKING, Final, cast
from weakref import WeakKeyDictionary, WeakSet

import trio

from huton.base.settings_table import FINAL_BACKUP_TIMEOUT_S
from huton.bridge.trio_thread import run_in_task
from huton.errors import HutonError
from huton.rpc.shared_directory import STOPPING_FILE, SharedDirectory
from huton.system import IS_WINDOWS
from huton.system.forks import register_at_fork
from huton.system.signals import request_own_stop

if TYPE_CHECKING:
    from huton.api.node import Node
    from huton.backend.local import LocalBackend
    from huton.bridge.lifecycle import NodeRunner
    from huton.config import Config

__all__ = ["back_up_on_sigterm", "forget_node"]

log: Final = logging.getLogger("huton.backup")

REPLY_TIMEOUT_S: float = FINAL_BACKUP_TIMEOUT_S + 1

WAKE_TIMEOUT_S: Final = 1.0
LOG_TIMEOUT_S: Final = 0.2

_nodes: Final[WeakKeyDictionary[NodeRunner, Callable[[NodeRunner], str | None]]] = WeakKeyDictionary()
"""For each node, the function that backs it up and returns the reason for a failure."""

_embedded: Final[WeakSet[NodeRunner]] = WeakSet()

_connections: Final[list[socket]] = []
"""A shared node treats this program as stopping until its connection ends, at the program's exit."""


def back_up_on_sigterm(node: Node, config: Config, runner: NodeRunner) -> None:
    """Back up *node* before the current handler of SIGTERM runs. Only the main thread can install a handler."""
    _nodes[runner] = partial(_back_up_shared, config) if config.shared else partial(_back_up_embedded, node)
    if not config.shared:
        _embedded.add(runner)
    previous = signal.getsignal(signal.SIGTERM)
    # Python cannot call a handler that a host program has installed in C.
    can_chain = not IS_WINDOWS and previous is not None and previous is not signal.SIG_IGN
    if can_chain and threading.current_thread() is threading.main_thread() and not isinstance(previous, _Handler):
        signal.signal(signal.SIGTERM, _Handler())


def forget_node(runner: NodeRunner) -> None:
    """Put the previous handler back if *runner* had the last node that needed this one."""
    if _nodes.pop(runner, None) is not None and not _nodes and threading.current_thread() is threading.main_thread():
        _remove_handler()


class _Handler:
    def __init__(self) -> None:
        self.previous: Final = signal.getsignal(signal.SIGTERM)

    def __call__(self, number: int, frame: FrameType | None) -> None:
        # A later handler that calls this one would not have called the default action.
        is_fatal = not callable(self.previous) and signal.getsignal(number) is self
        # The interrupted code may be waking the loop. Until it continues, no worker thread can deliver its result.
        is_blocking = bool(_embedded) and _outlasts(_wake_loops, WAKE_TIMEOUT_S)
        if is_blocking and is_fatal:
            threading.Thread(target=_repeat_signal, daemon=True).start()
            return
        try:
            if is_blocking:
                threading.Thread(target=_back_up_all, daemon=True).start()
            else:
                _back_up_all()
        finally:
            if callable(self.previous):
                self.previous(number, frame)
            elif is_fatal:
                signal.signal(number, signal.SIG_DFL)
                signal.raise_signal(number)


def _outlasts(function: Callable[[], None], seconds: float) -> bool:
    """Call *function* in a thread, and return whether it is still running after *seconds*."""
    done = threading.Event()

    def call() -> None:
        function()
        done.set()

    try:
        threading.Thread(target=call, daemon=True).start()
    except RuntimeError:  # An exiting interpreter starts no thread.
        return False
    return not done.wait(seconds)


def _open_runners() -> list[NodeRunner]:
    return [runner for each in _nodes.keyrefs() if (runner := each()) is not None and not runner.is_closed]


def _wake_loops() -> None:
    for runner in _open_runners():
        if runner in _embedded:
            with suppress(trio.RunFinishedError):
                runner.loop.token.run_sync_soon(lambda: None)


def _repeat_signal() -> None:
    _wake_loops()
    request_own_stop()


def _back_up_all() -> None:
    for runner in _open_runners():
        _back_up(runner)


def _back_up(runner: NodeRunner) -> None:
    try:
        reason = _nodes[runner](runner)
    except TimeoutError:
        reason = f"the node did not respond within {REPLY_TIMEOUT_S:g} seconds"
    except (OSError, HutonError) as error:
        reason = str(error)
    if reason:
        log.error("the backup after SIGTERM failed, so the last writes may be only in the data directory: %s", reason)


def _back_up_embedded(node: Node, runner: NodeRunner) -> str | None:
    prepare = cast("LocalBackend", node._backend).core.prepare_for_kill
    assert prepare is not None, "the node has restore on start"
    with _deferring_log():
        return run_in_task(runner.loop, lambda: prepare(trio.Event()), REPLY_TIMEOUT_S, REPLY_TIMEOUT_S)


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

    log.addFilter(defer)
    try:
        yield
    finally:
        log.removeFilter(defer)
        _outlasts(emit, LOG_TIMEOUT_S)


def _back_up_shared(config: Config, _runner: NodeRunner) -> str | None:
    # The signal may have interrupted a call, so this uses a connection of its own.
    directory = SharedDirectory(config.data_dir)
    if (connection := directory.connect(STOPPING_FILE)) is None:
        return None if directory.is_agent_owned else "no node with restore on start is running in the data directory"
    _connections.append(connection)
    connection.settimeout(REPLY_TIMEOUT_S)
    with connection.makefile(encoding="utf-8", errors="replace") as replies:
        return (replies.readline() or "the node's process has exited").strip()


def _after_fork() -> None:
    _nodes.clear()
    while _connections:
        _connections.pop().close()
    _remove_handler()


def _remove_handler() -> None:
    if isinstance(handler := signal.getsignal(signal.SIGTERM), _Handler):
        signal.signal(signal.SIGTERM, handler.previous)


register_at_fork(after_in_child=_after_fork)
