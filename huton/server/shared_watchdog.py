"""How the standby of a shared data directory notices that the owner hangs, and kills it.

The owner writes a heartbeat to a pipe while its event loop runs or waits for the disk. The standby counts only the
silence that it has witnessed, so time in which both are suspended does not count. After the kill, it takes over as
after a crash: the owner's file lock is free only when that process is dead.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
import time
import traceback
from contextlib import suppress
from typing import Final

from huton.system.process_usage import Activity, read_activity
from huton.system.processes import kill_process, read_available

__all__ = ["HANG_TIMEOUT_S", "Heartbeat", "Silence", "Watchdog"]

log = logging.getLogger("huton.owner")

HANG_TIMEOUT_S: Final = 30.0
"""The silence after which the standby kills the owner."""

RECOVERY_S: Final = 600.0
"""How long an owner that has replaced a hung one keeps its longer timeout."""

INTERVAL_S: Final = 1.0
"""The time between two heartbeats, and between two checks of the standby."""

DISK_MODULES: Final = ("huton.storage.", "huton.system.files.", "logging.")
"""The modules in which the event loop can block on the disk."""

IDLE_CPU_SHARE: Final = 0.02
"""A process that uses less of a core is waiting, not computing."""


class Heartbeat:
    """The owner's side.

    Attributes:
        has_loop_run: the event loop, which runs in the main thread, must set this more often than ``INTERVAL_S``.
    """

    def __init__(self) -> None:
        self.has_loop_run = True

    def open_pipe(self) -> int:
        """Return the read end of a new pipe, which receives heartbeats until that end is closed.

        Raises:
            OSError, RuntimeError: the process is out of descriptors or threads.
        """
        read_end, write_end = os.pipe()
        try:
            threading.Thread(target=self._send, args=(write_end,), name="huton-heartbeat", daemon=True).start()
        except RuntimeError:
            os.close(read_end)
            os.close(write_end)
            raise
        return read_end

    def _send(self, pipe: int) -> None:
        with suppress(OSError):
            while True:
                cpu_s = time.process_time()
                time.sleep(INTERVAL_S)
                is_idle = time.process_time() - cpu_s < IDLE_CPU_SHARE * INTERVAL_S
                if self.has_loop_run or (is_idle and _is_loop_in_disk_call()):
                    self.has_loop_run = False
                    os.write(pipe, b".")
        os.close(pipe)


def _is_loop_in_disk_call() -> bool:
    # Inspecting the stack costs nothing until the loop stalls, and needs no marker around each call.
    stack = traceback.walk_stack(sys._current_frames()[threading.main_thread().ident or 0])
    return any(f"{frame.f_globals.get('__name__')}.".startswith(DISK_MODULES) for frame, _ in stack)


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

    Attributes:
        next_timeout_s: the timeout for the next owner. It doubles after a kill, because the next owner applies the same
            log, and must eventually get through a step that is only very slow.
    """

    def __init__(self, pipe: int, pid: int, timeout_s: float) -> None:
        self.next_timeout_s = HANG_TIMEOUT_S
        self._pipe, self._pid = pipe, pid
        self._silence = Silence(timeout_s)

    def start(self) -> None:
        """Watch in a thread, until the owner has exited."""
        try:
            threading.Thread(target=self._watch, name="huton-watchdog", daemon=True).start()
        except RuntimeError as error:
            log.warning("cannot watch process %d for hangs: %s", self._pid, error)

    def _watch(self) -> None:
        while True:
            time.sleep(INTERVAL_S)
            heartbeats = read_available(self._pipe)
            if heartbeats is None:
                break  # The owner has exited, so its id may name another process.
            if heartbeats:
                self._silence.end()
            elif self._silence.extend(read_activity(self._pid)):
                self.next_timeout_s = 2 * self._silence.timeout_s
                kill_process(self._pid)
                log.error("killed process %d, which hung for %g s", self._pid, self._silence.timeout_s)
                break
        os.close(self._pipe)
