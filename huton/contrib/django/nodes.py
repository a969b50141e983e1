"""The nodes that the Django backends of this process use.

Django creates a backend object for each thread, and under ASGI for each request. All of these objects share one node
per location, which opens with the web server or on first use, and stays open until the process exits.

While Django's test environment is set up, every location is replaced by a temporary directory. Tests therefore cannot
read or clear the data of a development or production site.
"""

from __future__ import annotations

import itertools
import multiprocessing.util
import shutil
import sys
import tempfile
import threading
from pathlib import Path
from typing import Final

from asgiref.sync import sync_to_async

import huton.sync
from huton._util.system.forks import register_at_fork
from huton.contrib.django.locations import Location

TEST_SETTINGS: Final = ("max_value_bytes", "request_timeout", "shared")
"""The settings that also apply to the temporary directory that replaces a location in tests."""


class NodeSource:
    """Provides a backend with the node for *location*. This is the only place where the backends get their nodes.

    Args:
        location: where the node is.
        test_location: where the node is during tests; by default in a temporary directory.
    """

    def __init__(self, location: Location, test_location: Location | None = None) -> None:
        self.location: Final = location
        self._test_location: Final = test_location

    @property
    def is_under_test(self) -> bool:
        """Whether Django's test environment has replaced the location."""
        return _test_worker() is not None

    @property
    def is_open(self) -> bool:
        """Whether this process has opened the node."""
        return self._slot().node is not None

    @property
    def starts_with_server(self) -> bool:
        """Whether a web server opens the node before its first use."""
        location = self.location
        if location.directory is None or self.is_under_test or _current_process().is_simulated:
            return False
        # An exclusive node would lock out the process that needs it. A member must run in any case.
        return location.settings.get("shared", True) or location.is_member

    def get(self) -> huton.sync.Node:
        """Return the node, and open it if necessary. Raises the errors of ``Location.open``."""
        slot = self._slot()
        return slot.node or slot.open()

    async def aget(self) -> huton.sync.Node:
        """Like ``get``, but open the node in another thread, so that the event loop keeps running."""
        slot = self._slot()
        return slot.node or await sync_to_async(slot.open, thread_sensitive=False)()

    def _slot(self) -> _Slot:
        process = _current_process()
        if process.is_simulated or (worker := _test_worker()) is None:
            return process.slot(self.location)
        if self._test_location is not None:
            return process.slot(self._test_location)
        return process.slot(self.location, worker)


class _Process:
    """The nodes of the real process, or of one process that ``huton.testing`` simulates.

    A forked child keeps using its parent's nodes, which reconnect by themselves.
    """

    _numbers: Final = itertools.count()

    def __init__(self) -> None:
        self.is_simulated: Final = next(self._numbers) > 0  # ``process_local`` creates the real one first.
        self._slots: Final[dict[tuple[Location, int | None], _Slot]] = {}

    def slot(self, location: Location, test_worker: int | None = None) -> _Slot:
        """Return the slot for *location*, or for the temporary directory that replaces it in *test_worker*."""
        key = (location, test_worker)
        return self._slots.get(key) or self._slots.setdefault(key, _Slot(location, test_worker is not None))

    def after_fork(self) -> None:
        """In a forked child, replace the threading locks, because a thread of the parent may have held them."""
        for slot in self._slots.values():
            slot.lock = threading.Lock()


class _Slot:
    """Holds one node once it is open."""

    def __init__(self, location: Location, is_temporary: bool) -> None:
        self.node: huton.sync.Node | None = None
        self.lock = threading.Lock()
        self._location = location
        self._is_temporary = is_temporary
        self._error: Exception | None = None

    def open(self) -> huton.sync.Node:
        """Open the node unless it is open.

        Threads that wait for another thread's attempt share its error. Otherwise each of them would wait for the
        timeouts of all the threads before it.
        """
        earlier_error = self._error
        with self.lock:
            if self.node is None:
                if self._error is not None and self._error is not earlier_error:
                    raise self._error
                try:
                    self.node = _open_temporary(self._location) if self._is_temporary else self._location.open()
                except Exception as error:
                    self._error = error
                    raise
                self._error = None
            return self.node


def _test_worker() -> int | None:
    """Return the number of this process in a test run, which is 0 without ``--parallel``; None outside tests.

    Django has no public interface for either fact. ``mail.outbox`` does not identify a test run, because the in-memory
    email backend creates it too.
    """
    utils = sys.modules.get("django.test.utils")
    if utils is None or not hasattr(getattr(utils, "_TestState", None), "saved_data"):
        return None
    return int(getattr(sys.modules.get("django.test.runner"), "_worker_id", 0))


def _open_temporary(location: Location) -> huton.sync.Node:
    """Open a node in a new directory, which is deleted when this process exits."""
    directory = Path(tempfile.mkdtemp(prefix="huton-django-test-"))
    # Not atexit, which the workers of a parallel test run skip. Finalizers with a higher priority run first.
    multiprocessing.util.Finalize(None, shutil.rmtree, (directory,), {"ignore_errors": True}, exitpriority=0)
    settings = {name: value for name, value in location.settings.items() if name in TEST_SETTINGS}
    node = Location(directory, settings=settings).open()
    multiprocessing.util.Finalize(None, node.close, exitpriority=1)
    return node


_current_process: Final = huton.process_local(_Process)

register_at_fork(after_in_child=lambda: _current_process().after_fork())
