"""Restart a worker when its source files change."""

from __future__ import annotations

import logging
import os
import sys
import threading
from contextlib import suppress
from importlib.util import cache_from_source
from pathlib import Path
from typing import Final

from huton._util.system.lifeline import ChildProcess, describe_exit

SCAN_INTERVAL_S: Final = 0.5

SKIPPED_DIRECTORIES: Final = ("__pycache__", "node_modules", "site-packages")


def restart_on_changes(root: Path, stop: threading.Event, timeout: float, log: logging.Logger) -> None:
    """Run this program's command line in a child until *stop* is set. After SIGTERM, a child has *timeout* seconds."""
    log.info("watching the Python files in %s", root)
    known = _scan(root)
    while not stop.is_set():
        child = ChildProcess(sys.orig_argv[1:])
        try:
            while not stop.wait(SCAN_INTERVAL_S):
                if changed := known ^ _scan(root):
                    log.info("%s has changed; restarting the worker", min(changed)[0])
                    break
                if child.returncode is None and (code := child.poll()) is not None:
                    child.end()
                    log.error("the worker %s; it restarts when a file changes", describe_exit(code))
        finally:
            child.request_stop()
            child.end(timeout)
        before, known = known, _scan(root)
        for path, *_ in known - before:
            with suppress(OSError):  # Python's cache misses a change of equal size within the same second.
                Path(cache_from_source(path)).unlink()


def _scan(root: Path) -> set[tuple[str, int, int]]:
    """Return the path, modification time and size of each Python file below *root*."""
    found = set()
    for directory, below, names in os.walk(root):
        below[:] = [name for name in below if not name.startswith(".") and name not in SKIPPED_DIRECTORIES]
        for name in names:
            if name.endswith(".py") and not name.startswith("."):
                with suppress(OSError):
                    status = (path := Path(directory, name)).stat()
                    found.add((str(path), status.st_mtime_ns, status.st_size))
    return found
