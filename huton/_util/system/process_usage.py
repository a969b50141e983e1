"""The memory, the CPU time and the activity of processes."""

from __future__ import annotations

import os
import re
import sys
import threading
from contextlib import suppress
from pathlib import Path
from typing import Literal

import attrs


@attrs.frozen
class ProcessUsage:
    """What the operating system reports about a process. A figure that it does not report is None.

    Attributes:
        heap_bytes: the resident memory without mapped files, such as LMDB's, which the system can reclaim.
    """

    user_s: float | None = None
    system_s: float | None = None
    heap_bytes: int | None = None
    resident_bytes: int | None = None
    peak_resident_bytes: int | None = None
    pid: int | None = None


def read_process_usage() -> ProcessUsage:
    """Return the current usage. The memory figures need Linux's ``/proc``."""
    try:
        status = Path("/proc/self/status").read_bytes()
    except OSError:
        status = b""
    sizes = {name: int(kib) << 10 for name, kib in re.findall(rb"(?m)^(\w+):\s+(\d+) kB$", status)}
    times = os.times()
    return ProcessUsage(
        times.user, times.system, sizes.get(b"RssAnon"), sizes.get(b"VmRSS"), sizes.get(b"VmHWM"), os.getpid()
    )


@attrs.frozen
class Activity:
    """What a process is doing, apart from the thread that asks.

    Attributes:
        state: ``held`` if the disk or a debugger holds one of its threads, otherwise ``running`` if one has or wants a
            core. A process that a signal has stopped is ``waiting``.
        cpu_s: the CPU time that it has used.
    """

    state: Literal["held", "running", "waiting"]
    cpu_s: float


def read_activity(pid: int) -> Activity | None:
    """Return the activity of the process *pid*, or None without Linux's ``/proc``."""
    if sys.platform == "linux":
        with suppress(OSError):
            process, states = Path("/proc", str(pid)), set()
            for thread in (process / "task").iterdir():
                if thread.name != str(threading.get_native_id()):
                    with suppress(OSError):  # The thread has ended.
                        states.add(_read_stat(thread)[0])
            cpu_s = sum(map(int, _read_stat(process)[11:13])) / os.sysconf("SC_CLK_TCK")
            return Activity("held" if states & {b"D", b"t"} else "running" if b"R" in states else "waiting", cpu_s)
    return None


def read_lock_wait(native_id: int) -> int | None:
    """If this process's thread *native_id* waits for a lock, return how often it has begun to wait for anything.

    Return None if it runs, if it waits for something else, such as the disk, or without Linux's ``/proc``.
    """
    with suppress(OSError):
        thread = Path("/proc/self/task", str(native_id))
        if b"futex" in (thread / "wchan").read_bytes():
            switches = re.search(rb"(?m)^voluntary_ctxt_switches:\s+(\d+)", (thread / "status").read_bytes())
            return None if switches is None else int(switches[1])
    return None


def _read_stat(directory: Path) -> list[bytes]:
    """Return the fields after the program's name; see proc_pid_stat(5)."""
    return (directory / "stat").read_bytes().rpartition(b")")[2].split()
