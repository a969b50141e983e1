"""How the standby of a shared data directory notices that the owner hangs, and kills it.

The owner writes a heartbeat to a pipe while its event loop runs or waits for the disk. The standby counts only the
silence that it has witnessed, so time in which both are suspended does not count. After the kill, it takes over as
after a crash: the owner's file lock is free only when that process is dead.

A process without a standby, such as an agent, applies the same rules to itself in a thread, and exits.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

from huton._lmdb.permissions import inherit_access
from huton._runtime.eventloop.ticker import IDLE_TICK_NS, sleep_aligned
from huton._runtime.node.system import system_clock
from huton._util.system.process_usage import Activity, read_activity, read_lock_wait
from huton._util.system.processes import kill_process, read_available, wait_readable
from huton._util.system.signals import exit_after

log = logging.getLogger("huton.owner")

HANG_TIMEOUT_S: Final = 30.0
"""The silence after which the standby kills the owner."""

RECOVERY_S: Final = 600.0
"""How long an owner that has replaced a hung one keeps its longer timeout."""

INTERVAL_S: Final = 3.0
"""The time between two heartbeats, and between two checks of the standby."""

NEEDED_HEARTBEAT: Final = b"!"

EXIT_TIMEOUT_S: Final = 5
"""How long a process that has hung tries to report that."""

TIMEOUT_FILE: Final = "shared.hung"
"""Holds the next process's timeout if no standby takes over after a hang; see ``Watchdog``."""

STORAGE_MODULES: Final = ("huton._lmdb.", "huton.core.storage.")

DEBUGGER_MODULES: Final = ("bdb.", "_pydevd_bundle.")
"""The modules in which pdb, debugpy and PyCharm hold a thread at a breakpoint."""

DISK_MODULES: Final = (*STORAGE_MODULES, "huton._util.system.files.", "logging.")
"""The modules in which the event loop can block on the disk."""

IDLE_CPU_SHARE: Final = 0.02
"""A process that uses less of a core is waiting, not computing."""


class Heartbeat:
    """The side of the process that runs the node, whose event loop is in the main thread."""

    def __init__(self) -> None:
        self._ticks = 0
        self._message = b"."
        self._thread: threading.Thread | None = None
        self._watch: Callable[[bool], None] | None = None
        self._pipe: int | None = None
        self._pipe_lock = threading.Lock()

    async def run(self, directory: Path, has_standby: Callable[[], bool] = lambda: False) -> NoReturn:
        """Show that the event loop runs. Until cancelled, exit with code 1 if the process hangs without a standby.

        Args:
            directory: the data directory.
            has_standby: is called in another thread.
        """
        self._watch = partial(_watch_self, directory, has_standby, Silence(load_timeout(directory)))
        clock = system_clock()
        try:
            self._start_thread()
        except RuntimeError as error:
            log.warning("cannot watch process %d for hangs: %s", os.getpid(), error)
        try:
            while True:
                self._ticks += 1
                await sleep_aligned(clock, IDLE_TICK_NS)
        finally:
            self._watch = None

    def send_to(self, pipe: int) -> None:
        """Write heartbeats to *pipe* from now on, and close the previous pipe.

        Raises:
            RuntimeError: the process is out of threads. The caller must close *pipe*.
        """
        self._start_thread()
        with self._pipe_lock:
            if self._pipe is not None:
                os.close(self._pipe)
            self._pipe = pipe

    def request_successor(self) -> None:
        """Tell the standby to take over if this process ends. Call this once the open node has a client.

        Until then, a forked standby exits instead, so that a node that fails while it starts is not restarted forever.
        """
        if self._message != NEEDED_HEARTBEAT:
            self._message = NEEDED_HEARTBEAT
            self._send()

    def _start_thread(self) -> None:
        if self._thread is None:
            thread = threading.Thread(target=self._report_regularly, name="huton-heartbeat", daemon=True)
            thread.start()
            self._thread = thread

    def _report_regularly(self) -> None:
        for is_alive in self._check_regularly():
            if is_alive:
                self._send()
            if (watch := self._watch) is not None:
                watch(is_alive)
            elif self._ticks:
                return  # ``run`` has ended.

    def _send(self) -> None:
        with self._pipe_lock, suppress(OSError):
            if self._pipe is not None:
                os.write(self._pipe, self._message)

    def _check_regularly(self) -> Iterator[bool]:
        """Yield every ``INTERVAL_S`` whether the node has run in that time, or is delayed by something else."""
        waits: dict[int, int] = {}
        while True:
            ticks, cpu_s = self._ticks, time.process_time()
            time.sleep(INTERVAL_S)
            is_idle = time.process_time() - cpu_s < IDLE_CPU_SHARE * INTERVAL_S
            earlier_waits, waits = waits, _find_storage_waits()
            if waits and waits == earlier_waits:
                yield False
            else:
                yield self._ticks != ticks or _is_loop_in(DEBUGGER_MODULES) or (is_idle and _is_loop_in(DISK_MODULES))


def _watch_self(directory: Path, has_standby: Callable[[], bool], silence: Silence, is_alive: bool) -> None:
    """Record one check of this process, and exit if it hangs without a standby."""
    if is_alive or has_standby():
        was_longer = silence.timeout_s > HANG_TIMEOUT_S
        silence.end()
        if was_longer and silence.timeout_s == HANG_TIMEOUT_S:
            with suppress(OSError):
                (directory / TIMEOUT_FILE).unlink()
    elif silence.extend(read_activity(os.getpid())):
        exit_after(EXIT_TIMEOUT_S)
        _save_timeout(directory, 2 * silence.timeout_s)
        stack = "".join(traceback.format_stack(sys._current_frames()[threading.main_thread().ident or 0]))
        log.error("exiting after a hang of %g s; the event loop is at:\n%s", silence.timeout_s, stack.rstrip())
        os._exit(1)


def _is_loop_in(modules: tuple[str, ...]) -> bool:
    # Inspecting the stack needs no marker around each call.
    return any(name.startswith(modules) for name in _read_stacks()[threading.main_thread().ident or 0])


def _find_storage_waits() -> dict[int, int]:
    """If every thread in storage code waits for a lock there, return their ``read_lock_wait``. Otherwise return {}.

    Only storage code releases those locks, so the same result twice shows a deadlock. With a slow disk, one of the
    threads waits for the disk instead.
    """
    waits = {}
    native_ids = {thread.ident: thread.native_id for thread in threading.enumerate()}
    for ident, stack in _read_stacks().items():
        in_storage = [name.startswith(STORAGE_MODULES) for name in stack]
        if any(in_storage):
            native_id = native_ids.get(ident)
            if not in_storage[0] or native_id is None or (switches := read_lock_wait(native_id)) is None:
                return {}
            waits[native_id] = switches
    return waits


def _read_stacks() -> dict[int, list[str]]:
    """Return the modules on each thread's stack, the innermost first, each with a dot at the end.

    No frame may outlive this call. It would keep its variables alive, such as a transaction that pins pages.
    """
    return {
        ident: [f"{caller.f_globals.get('__name__')}." for caller, _ in traceback.walk_stack(frame)]
        for ident, frame in sys._current_frames().items()
    }


def load_timeout(directory: Path) -> float:
    """Return the silence that counts as a hang for a process that has not replaced another one as its standby."""
    try:
        return max(HANG_TIMEOUT_S, float((directory / TIMEOUT_FILE).read_bytes()))
    except OSError, ValueError:
        return HANG_TIMEOUT_S


def _save_timeout(directory: Path, timeout_s: float) -> None:
    with suppress(OSError):
        (directory / TIMEOUT_FILE).write_text(f"{timeout_s}\n", encoding="utf-8")
        inherit_access(directory / TIMEOUT_FILE, shared=True)


class Silence:
    """Decides whether the owner hangs, from one check every ``INTERVAL_S``. No I/O.

    Attributes:
        timeout_s: the silence that counts as a hang. It returns to ``HANG_TIMEOUT_S`` after ``RECOVERY_S`` of
            heartbeats.
    """

    def __init__(self, timeout_s: float) -> None:
        self.timeout_s = timeout_s
        self._silent_s = self._healthy_s = 0.0
        self._cpu_s: float | None = None

    def end(self) -> None:
        """Record a check that has found a heartbeat."""
        self._silent_s, self._cpu_s = 0.0, None
        self._healthy_s += INTERVAL_S
        if self._healthy_s >= RECOVERY_S:
            self.timeout_s = HANG_TIMEOUT_S

    def extend(self, activity: Activity | None) -> bool:
        """Record a check without a heartbeat, and return whether the owner hangs. *activity* is None if unknown."""
        if activity is None or activity.state == "waiting":
            self._silent_s += INTERVAL_S
        elif activity.state == "running" and self._cpu_s is not None:
            # On an overloaded machine, a short computation can take any time.
            self._silent_s += min(INTERVAL_S, activity.cpu_s - self._cpu_s)
        self._cpu_s = None if activity is None else activity.cpu_s
        return self._silent_s >= self.timeout_s


class Watchdog:
    """The standby's side. It watches the process *pid*, which holds the only write end of *pipe*.

    Args:
        directory: the data directory.
        is_needed: whether the standby takes over even if no heartbeat has said so; see ``Heartbeat.request_successor``.

    Attributes:
        next_timeout_s: the timeout for the next owner. It doubles after a kill, because the next owner applies the same
            log, and must eventually get through a step that is only very slow.
    """

    def __init__(self, directory: Path, pipe: int, pid: int, timeout_s: float, *, is_needed: bool) -> None:
        self.next_timeout_s = HANG_TIMEOUT_S
        self._directory, self._pipe, self._pid = directory, pipe, pid
        self._is_needed = is_needed
        self._silence = Silence(timeout_s)

    def watch(self) -> bool:
        """Block until the owner has exited, or was killed for hanging. Return whether the standby should take over."""
        while True:
            wait_readable(self._pipe, INTERVAL_S)
            heartbeats = read_available(self._pipe)
            if heartbeats is None:
                break  # The owner has exited, so its id may name another process.
            if heartbeats:
                self._is_needed |= NEEDED_HEARTBEAT in heartbeats
                self._silence.end()
            elif self._silence.extend(read_activity(self._pid)):
                self.next_timeout_s = 2 * self._silence.timeout_s
                if not self._is_needed:
                    _save_timeout(self._directory, self.next_timeout_s)
                kill_process(self._pid)
                log.error("killed process %d, which hung for %g s", self._pid, self._silence.timeout_s)
                break
        os.close(self._pipe)
        return self._is_needed
