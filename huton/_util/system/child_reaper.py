"""Reap the background processes that run the node of a shared data directory, so that they do not become zombies.

These processes are daemons, so the kernel makes them children of the nearest subreaper or of PID 1. In a container,
PID 1 is often this program, which must then reap them.

A node process shares one process group with the standby processes that wait to replace it. A thread in this program
waits for that group only, so the program can still collect the exit statuses of its other children.
"""

from __future__ import annotations

import os
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import trio

CREDENTIALS: Final = struct.Struct("iII")  # pid, uid, gid

_groups: Final[set[int]] = set()
"""The process groups for which a thread is waiting."""


def reap_launched(launcher: subprocess.Popen[bytes]) -> None:
    """Reap the child process *launcher*, which leads a new process group.

    Also reap the other processes in that group if they become children of this process.
    """
    _start_reaper(launcher.pid, launcher.wait)


def reap_peer(connection: socket.socket) -> None:
    """If this process is PID 1, reap the process group of the node at the other end of *connection*.

    This is needed even if another process, such as a forked worker, launched the node, because the node is a daemon and
    so becomes a child of PID 1.
    """
    if os.getpid() != 1:
        return
    with suppress(OSError):
        peer = peer_pid(connection)
        group = os.getpgid(peer) if peer else 0
        if group and group != os.getpgrp() and group not in _groups:
            _start_reaper(group, lambda: None)


def peer_pid(connection: socket.socket | trio.socket.SocketType) -> int | None:
    """Return the process id at the other end: 0 in another PID namespace, and None if the system does not tell."""
    if not hasattr(socket, "SO_PEERCRED"):
        return None
    return int(CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, CREDENTIALS.size))[0])


def reap_group(group: int) -> None:
    """Wait for all children of this process in the process group *group*."""
    if sys.platform != "win32":  # Windows has no zombies.
        with suppress(ChildProcessError):
            while True:
                os.waitpid(-group, 0)


def _start_reaper(group: int, wait_for_launcher: Callable[[], object]) -> None:
    def reap() -> None:
        wait_for_launcher()
        reap_group(group)
        _groups.discard(group)

    _groups.add(group)
    try:
        threading.Thread(target=reap, name="huton-reaper", daemon=True).start()
    except RuntimeError:  # The interpreter is exiting, or out of threads.
        _groups.discard(group)
