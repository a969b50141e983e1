"""Child processes that end with their parent, even after SIGKILL, and take their own children with them.

The parent holds the only write end of a pipe, the *lifeline*. When it closes, the child's process group is killed.
On Windows, the parent holds a job object for that purpose, and closing the lifeline stands in for SIGTERM.
"""

from __future__ import annotations

import os
import signal
import struct
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from typing import Any, Final

from huton._util.system.child_reaper import reap_group
from huton._util.system.processes import Process, descriptor_of, handle_of, set_inheritable, wait_pipe_closed
from huton._util.system.signals import request_own_stop

if sys.platform == "win32":
    import _winapi
    from multiprocessing.connection import PipeConnection as Connection

    from huton._util.system.win32 import check, kernel32
else:
    import fcntl
    from multiprocessing.connection import Connection


VARIABLE: Final = "_HUTON_LIFELINE"
"""The environment variable with the handle of the pipe's read end."""

JOB_EXTENDED_LIMIT_INFORMATION: Final = 9
JOB_LIMITS: Final = struct.pack("16xI124x", 0x2000 | 0x800)
"""The flags ``KILL_ON_JOB_CLOSE`` and ``BREAKAWAY_OK``. The second lets a shared node outlive the job."""


class ChildProcess(Process):
    """Runs Python with *arguments* in a new session, which Ctrl-C cannot reach. It must call ``end_with_parent``."""

    def __init__(self, arguments: Sequence[str], *, handles: Sequence[int] = (), **options: Any) -> None:
        read_end, write_end = os.pipe()
        self._lock: Final = threading.Lock()
        self._lifeline: Final = os.fdopen(write_end, "wb")
        self._cleanup: Final = ExitStack()
        self._cleanup.enter_context(self._lifeline)
        try:
            handle = handle_of(read_end)
            env = {**os.environ, VARIABLE: str(handle)}
            super().__init__([sys.executable, *arguments], "child", env=env, handles=[handle, *handles], **options)
            self._cleanup.callback(self._kill_group)
            if sys.platform == "win32":
                self._assign_job()
        except BaseException:
            self._cleanup.close()
            raise
        finally:
            os.close(read_end)

    def request_stop(self) -> None:
        """Make the process receive SIGTERM."""
        if sys.platform == "win32":
            self._lifeline.close()
        else:
            self.terminate()

    def end(self, timeout: float = 0) -> None:
        """Wait up to *timeout* seconds for the process to exit, then kill what is left of its group. Idempotent."""
        with suppress(subprocess.TimeoutExpired):
            self.wait(timeout)
        with self._lock:
            self._cleanup.close()

    def _kill_group(self) -> None:
        with closing(self._lifeline), suppress(ProcessLookupError, PermissionError):
            if sys.platform == "win32":
                self.kill()
            else:
                os.killpg(self.pid, signal.SIGKILL)
        self.wait()
        reap_group(self.pid)  # As PID 1 of a container, this process inherits the rest of the group.

    if sys.platform == "win32":

        def _assign_job(self) -> None:
            check(job := kernel32.CreateJobObjectW(None, None))
            self._cleanup.callback(_winapi.CloseHandle, job)
            process = _winapi.OpenProcess(_winapi.PROCESS_ALL_ACCESS, False, self.pid)
            self._cleanup.callback(_winapi.CloseHandle, process)
            check(kernel32.SetInformationJobObject(job, JOB_EXTENDED_LIMIT_INFORMATION, JOB_LIMITS, len(JOB_LIMITS)))
            check(kernel32.AssignProcessToJobObject(job, process) or self.poll() is not None)


def end_with_parent() -> bool:
    """If this process is a ``ChildProcess``, watch its lifeline, and return True."""
    if VARIABLE not in os.environ:
        return False
    read_end = descriptor_of(int(os.environ.pop(VARIABLE)))
    if sys.platform == "linux":  # The kernel sends the signal itself, so this works while a task holds the GIL.
        fcntl.fcntl(read_end, fcntl.F_SETOWN, -os.getpgrp())
        fcntl.fcntl(read_end, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(read_end, fcntl.F_SETFL, os.O_ASYNC)

    def watch() -> None:
        wait_pipe_closed(read_end)
        if sys.platform == "win32":
            request_own_stop()
        else:
            os.killpg(os.getpgrp(), signal.SIGKILL)

    threading.Thread(target=watch, name="huton-lifeline", daemon=True).start()
    return True


def inherit_connection(handle: int) -> Connection[Any, Any]:
    """Return the end of a ``multiprocessing.Pipe`` whose ``fileno`` the parent has passed as *handle*."""
    set_inheritable(handle, False)
    return Connection(handle)


def describe_exit(code: int) -> str:
    """Describe a ``Popen.returncode``."""
    return f"exited with code {code}" if code >= 0 else f"was killed by signal {-code} ({signal.strsignal(-code)})"
