"""Replacements that give each simulated program its own host name and process id, and protect the real process."""

from __future__ import annotations

import errno
import os
import platform
import re
import signal
import socket
import sys
import tempfile
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from multiprocessing.process import BaseProcess
from typing import Any, Final

from huton._util.system.forks import real_pid
from huton.testing.runtime.cooperative_thread import (
    CooperativeThread,
    NotSimulated,
    ProcessIdentity,
    current,
    unsimulated,
)

SIMULATED_PIDS: Final = range(5_000_000, 6_000_000)
"""These are above Linux's highest process id, so that none of them names another process."""

PID_POSITIONS: Final = {
    **dict.fromkeys(("getpgid", "getsid", "sched_getaffinity", "sched_setaffinity", "sched_getscheduler"), 0),
    **dict.fromkeys(("getpriority", "setpriority"), 1),
}
"""The position of the process id among the arguments of these functions of ``os``."""

PROC_PATH: Final = re.compile(r"/proc/([0-9]{7})(/.*)?")

HARMLESS_SIGNALS: Final = [getattr(signal, name, None) for name in ("SIGCHLD", "SIGCONT", "SIGURG", "SIGWINCH")]
"""A process without a handler ignores these."""


def _to_real_pid(pid: int | None) -> int:
    return real_pid() if pid is None or pid in SIMULATED_PIDS else pid


def _check_signal(identity: ProcessIdentity, number: int) -> None:
    """Warn that the test runner is about to get the signal *number*, or refuse it if it would end the runner."""
    if not number:
        return
    text = f"a program on {identity.host} signals itself or another simulated process, but signals are not simulated"
    handler = signal.getsignal(number)
    if handler in (signal.SIG_DFL, signal.default_int_handler, None) and number not in HARMLESS_SIGNALS:
        raise NotSimulated(f"{text}: return from the program, or use cluster.kill")
    assert current.thread is not None
    current.thread.report_unsimulated(f"{text}: the test runner gets the signal instead", None)


def _signal_thread(real: Callable[..., None], identity: ProcessIdentity, *args: int) -> None:
    _check_signal(identity, args[-1])
    real(*args)


def _signal_runner(identity: ProcessIdentity, number: int) -> None:
    _check_signal(identity, number)
    with unsimulated():
        if sys.platform == "win32":  # There, os.kill ends the process.
            signal.raise_signal(number)
        else:
            os.kill(real_pid(), number)


def _kill(real: Callable[[int, int], None], identity: ProcessIdentity, pid: int, number: int) -> None:
    if pid in SIMULATED_PIDS and not identity.is_alive(pid):
        raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH))
    if number and (pid in SIMULATED_PIDS or _includes_real_process(pid)):
        _signal_runner(identity, number)
    elif pid not in SIMULATED_PIDS:
        real(pid, number)


def _kill_group(real: Callable[[int, int], None], identity: ProcessIdentity, group: int, number: int) -> None:
    if number and (group in SIMULATED_PIDS or _includes_real_process(-group)):
        _signal_runner(identity, number)
    else:
        real(group, number)


def _includes_real_process(pid: int) -> bool:
    """Return whether ``os.kill`` would deliver a signal for *pid* to the process that runs the tests."""
    return pid in (real_pid(), 0, -1) or (sys.platform != "win32" and pid == -os.getpgrp())


def _pid_exists(real: Callable[[int], bool], identity: ProcessIdentity, pid: int) -> bool:
    return identity.is_alive(pid) if pid in SIMULATED_PIDS else real(pid)


def _call_with_real_pid(
    position: int, real: Callable[..., Any], identity: ProcessIdentity, /, *args: Any, **kwargs: Any
) -> Any:
    return real(*[_to_real_pid(arg) if index == position else arg for index, arg in enumerate(args)], **kwargs)


def _to_real_path(path: object, identity: ProcessIdentity) -> object:
    """If *path* is in the directory of a running program in ``/proc``, return the same path for the real process."""
    if not isinstance(path, str | bytes | os.PathLike) or not (match := PROC_PATH.fullmatch(os.fsdecode(path))):
        return path
    if not identity.is_alive(int(match[1])):
        return path
    real = f"/proc/{real_pid()}{match[2] or ''}"
    return os.fsencode(real) if isinstance(path, bytes) else real


def _call_with_real_path(real: Callable[..., Any], thread: CooperativeThread, /, *args: Any, **kwargs: Any) -> Any:
    if (identity := thread.identity) is not None:
        if args:
            args = (_to_real_path(args[0], identity), *args[1:])
        for name in kwargs.keys() & {"file", "path"}:
            kwargs[name] = _to_real_path(kwargs[name], identity)
    return real(*args, **kwargs)


def _os_uname(real: Callable[[], Any], identity: ProcessIdentity) -> Any:
    found = real()
    return type(found)((found.sysname, identity.host, *found[2:]))


def _platform_uname(real: Callable[[], Any], identity: ProcessIdentity) -> Any:
    with unsimulated():  # The module caches this result.
        found = real()
    return type(found)(found.system, identity.host, found.release, found.version, found.machine)


def _call_unsimulated(real: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    with unsimulated():
        return real(*args, **kwargs)


IDENTITY_FUNCTIONS: Final[dict[Any, Callable[..., Any]]] = {
    os.getpid: lambda real, identity: identity.pid,
    os.kill: _kill,
    os._exit: lambda real, identity, status: identity.exit(status),
    os.abort: lambda real, identity: identity.exit(-signal.SIGABRT),
    signal.raise_signal: _signal_thread,
    **{getattr(os, name): partial(_call_with_real_pid, at) for name, at in PID_POSITIONS.items() if hasattr(os, name)},
    socket.gethostname: lambda real, identity: identity.host,
    platform.uname: _platform_uname,
    # tempfile reseeds itself when the process id changes, which would consume the run's random numbers.
    **dict.fromkeys(
        (tempfile.mkstemp, tempfile.mkdtemp, tempfile.mktemp, tempfile.NamedTemporaryFile, tempfile.TemporaryFile),
        lambda real, identity, *args, **kwargs: _call_unsimulated(real, *args, **kwargs),
    ),
}
"""Maps each function to its replacement, whose first arguments are that function and the caller's identity."""

if sys.platform != "win32":
    IDENTITY_FUNCTIONS[os.uname] = _os_uname
    IDENTITY_FUNCTIONS[os.killpg] = _kill_group
    IDENTITY_FUNCTIONS[signal.pthread_kill] = _signal_thread
    # A program's handler is never installed, so a real alarm would end the test runner.
    IDENTITY_FUNCTIONS[signal.alarm] = lambda real, identity, seconds: 0
    IDENTITY_FUNCTIONS[signal.setitimer] = lambda real, identity, *args: (0.0, 0.0)

PROC_FUNCTIONS: Final[dict[Any, Callable[..., Any]]] = {}
"""The functions with which a program reads ``/proc/PID``. Their replacements take the caller's thread first."""

if sys.platform == "linux":
    _readers: list[Any] = [open, os.open, os.stat, os.lstat, os.access, os.listdir, os.scandir, os.readlink]
    PROC_FUNCTIONS.update({real: partial(_call_with_real_path, real) for real in _readers})

IDENTITY_METHODS: Final[dict[tuple[type, str], Callable[..., Any]]] = {
    # These methods assert that their caller is the parent process.
    (BaseProcess, "is_alive"): _call_unsimulated,
    (BaseProcess, "join"): _call_unsimulated,
}

with suppress(ImportError):
    IDENTITY_FUNCTIONS[import_module("psutil").pid_exists] = _pid_exists
    # A program that measures itself gets the figures of the real process.
    IDENTITY_METHODS[import_module("psutil").Process, "__init__"] = lambda real, self, pid=None: real(
        self, _to_real_pid(pid)
    )
