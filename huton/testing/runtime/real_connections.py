"""Report the real connections that C libraries open for a simulated program.

Such a socket causes no audit event. Python sees only the call of a driver's ``connect``, or a wait for the descriptor.
"""

from __future__ import annotations

import selectors
import socket
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial, wraps
from typing import Any, Final

import trio

from huton.testing.runtime.cooperative_thread import current, unsimulated
from huton.testing.runtime.sockets import FIRST_FILENO

DRIVERS: Final = (
    *("psycopg", "psycopg:Connection", "psycopg:AsyncConnection", "psycopg2"),
    *("MySQLdb", "mariadb", "pymssql", "pyodbc"),
)
"""The modules and classes whose ``connect`` opens a socket in C."""

_watched_drivers: Final[set[str]] = set()


def _report() -> None:
    if (thread := current.thread) is not None and thread.in_user_code:
        thread.report_unsimulated(
            f"{thread.name} uses a real connection, such as that of a database driver, which neither the seed nor "
            "the faults control: replace it with a stub, or test with real processes",
            None,
        )


def watch_drivers(undo: ExitStack) -> None:
    """Report the calls of those ``DRIVERS`` that have been imported by now, until *undo* is closed."""
    for name in DRIVERS:
        module, _, cls = name.partition(":")
        owner = getattr(sys.modules.get(module), cls, None) if cls else sys.modules.get(module)
        real = getattr(owner, "__dict__", {}).get("connect")
        # The test may have replaced it with a stub from another module.
        if name not in _watched_drivers and (getattr(real, "__module__", None) or "").startswith(module):
            watched = classmethod(_reporting(real.__func__)) if isinstance(real, classmethod) else _reporting(real)
            setattr(owner, "connect", watched)  # noqa: B010  # the owner has no static type
            _watched_drivers.add(name)
            undo.callback(_restore, name, owner, watched, real)


def _restore(name: str, owner: Any, watched: object, real: object) -> None:
    _watched_drivers.remove(name)
    if vars(owner).get("connect") is watched:
        owner.connect = real


def _reporting(connect: Any) -> Callable[..., Any]:
    @wraps(connect)
    def report_and_connect(*args: Any, **kwargs: Any) -> Any:
        _report()
        return connect(*args, **kwargs)

    return report_and_connect


def check_descriptor(file: object) -> None:
    """Report *file*, for which the caller is about to wait, if it is the descriptor of a real connection."""
    if isinstance(file, int) and 0 <= file < FIRST_FILENO and _is_connection(file):
        _report()


def _is_connection(descriptor: int) -> bool:
    with unsimulated(), suppress(OSError):  # It may be a pipe or a file.
        sock = socket.socket(fileno=descriptor)
        try:
            # The ends of a socket pair have no names.
            return sock.family in (socket.AF_INET, socket.AF_INET6) or bool(sock.getpeername())
        finally:
            sock.detach()
    return False


def _register(real: Callable[..., Any], selector: object, fileobj: object, *args: Any, **kwargs: Any) -> Any:
    check_descriptor(fileobj)
    return real(selector, fileobj, *args, **kwargs)


def _wait_on_trio(real: Callable[..., Any], thread: object, fd: object) -> Any:
    check_descriptor(fd)
    return real(fd)


SELECTOR_METHODS: Final[dict[tuple[type, str], Callable[..., Any]]] = {
    (getattr(selectors, name), "register"): _register
    for name in ("DefaultSelector", "SelectSelector", "PollSelector")
    if hasattr(selectors, name)
}

TRIO_WAIT_FUNCTIONS: Final[dict[Any, Callable[..., Any]]] = {
    real: partial(_wait_on_trio, real) for real in (trio.lowlevel.wait_readable, trio.lowlevel.wait_writable)
}
