"""The entry point of the demo's child processes: runs ``huton`` and exits when standard input closes.

Standard input is a pipe whose write end the parent holds but never uses. The kernel closes that end when the parent
dies, even by SIGKILL, so no child is orphaned. A normal agent must not exit when standard input closes, because service
managers start it with an empty standard input.
"""

from __future__ import annotations

import os
import runpy
import threading
import time
from typing import Final

from huton._util.system.processes import wait_pipe_closed
from huton._util.system.signals import request_own_stop

STOP_TIMEOUT_S: Final = 5.0
"""Seconds allowed for a clean shutdown after the parent has exited."""


def exit_with_parent() -> None:
    """Wait for standard input to close, then stop this process. Force the exit after ``STOP_TIMEOUT_S``."""
    wait_pipe_closed(0)
    request_own_stop()
    time.sleep(STOP_TIMEOUT_S)
    os._exit(1)


if __name__ == "__main__":
    threading.Thread(target=exit_with_parent, name="end-with-parent", daemon=True).start()
    runpy.run_module("huton", run_name="__main__", alter_sys=True)
