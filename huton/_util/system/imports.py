"""Import modules late, without letting a fork, an interrupt or an upgrade leave them half imported."""

from __future__ import annotations

import os
import queue  # noqa: F401  # it binds ``time.monotonic``, which may be mocked during a late import
import signal
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from typing import Final

from huton._util.system.exit_handlers import FINALIZING_MESSAGE, exit_handlers
from huton._util.system.forks import register_at_fork
from huton._util.system.signals import block_signals, unblock_signals
from huton.errors import HutonError

QUIET_S: Final = 1.3
"""``import_soon`` begins once the program has imported nothing for this long.

Python can fail or deadlock if two threads import one package, and servers fork right after they load an application.
The value is not round, so that the imports do not coincide with the end of a typical ``sleep``.
"""

WAIT_MAX_S: Final = 30.0
"""How long an import, a fork or an exit waits for the late imports of another thread."""


class _Importer:
    def __init__(self) -> None:
        self._imported: set[str] = set()
        self._file_sizes = _loaded_file_sizes()
        self._scheduled: tuple[str, ...] = ()
        self._lock = threading.RLock()
        self._cancelled = threading.Event()

    def import_late(self, *modules: str) -> None:
        """Import *modules* in the calling thread.

        Raises:
            HutonError: huton's files have changed since the program started, or cannot be read.
        """
        if self._imported.issuperset(modules):
            return
        if sys.is_finalizing():
            raise HutonError(FINALIZING_MESSAGE)
        try:
            if not self._acquire():
                raise HutonError(f"another thread has been importing the rest of huton for {WAIT_MAX_S:g} s")
            if not all(name in sys.modules for name in modules):
                self._check_files()
            with _postponing_signals():
                self._import(modules)
        except OSError as error:  # For example, the process has no free descriptor.
            raise HutonError(f"cannot import the rest of huton: {error.strerror or error}") from error
        finally:
            self._release()

    def import_soon(self, *modules: str) -> None:
        """Import *modules* in the background after ``QUIET_S``, so that a later upgrade cannot affect this program."""
        if "uwsgi" in sys.modules:  # With ``py-call-osafterfork``, a fork would not wait for a background import.
            self.import_late(*modules)
        elif not (self._scheduled or self._imported.issuperset(modules)):
            self._scheduled = modules
            self._file_sizes = _loaded_file_sizes() | self._file_sizes
            with suppress(RuntimeError):  # The interpreter is exiting, or cannot start more threads.
                threading.Thread(target=self._import_when_quiet, name="huton-imports", daemon=True).start()

    def _check_files(self) -> None:
        if any(_file_size(path) != size for path, size in self._file_sizes.items()):
            raise HutonError("huton was upgraded or removed before this program had imported all of it: restart it")

    def _import(self, modules: Iterable[str]) -> None:
        before = set(sys.modules)
        # Importing trio needs the lock of ``logging``, which a fork takes too. The latest hook runs first.
        register_at_fork(before=self._acquire, after_in_parent=self._release)
        try:
            for name in modules:
                import_module(name)
        except BaseException:
            # Python drops a failed package, but keeps its submodules, which the next attempt would not bind again.
            for name in sorted(set(sys.modules) - before):
                if (package := name.rpartition(".")[0]) and package not in sys.modules:
                    sys.modules.pop(name, None)
            raise
        self._imported.update(modules)
        if self._scheduled and self._imported.issuperset(self._scheduled):
            self._cancelled.set()

    def _import_when_quiet(self) -> None:
        block_signals(signal.valid_signals())
        count = 0
        while count != (count := len(sys.modules)):
            if self._cancelled.wait(QUIET_S):
                return
        with suppress(Exception):  # The first call that needs the modules raises the error again.
            self.import_late("logging")
            import logging

            # Wait for a running ``dictConfig`` now, while this thread holds no lock that the program could need.
            logging.getLogger("huton")
            with self._lock:
                if not self._cancelled.is_set():
                    self.import_late(*self._scheduled)

    def _acquire(self) -> bool:
        return self._lock.acquire(timeout=WAIT_MAX_S)

    def _release(self) -> None:
        with suppress(RuntimeError):  # The wait for the lock did not succeed.
            self._lock.release()

    def after_fork_in_child(self) -> None:
        scheduled, self._scheduled = self._scheduled, ()
        self._lock, self._cancelled = threading.RLock(), threading.Event()
        self.import_soon(*scheduled)

    def at_exit(self) -> None:
        """Keep the interpreter from stopping the background thread in the middle of an import."""
        self._cancelled.set()
        self._acquire()
        self._release()


@contextmanager
def _postponing_signals() -> Iterator[None]:
    """Postpone the signals whose handlers could raise an exception, unless another thread receives them."""
    blocked = block_signals([number for number in signal.valid_signals() if callable(signal.getsignal(number))])
    try:
        yield
    finally:
        unblock_signals(blocked)


def _loaded_file_sizes() -> dict[str, int | None]:
    """Return the sizes of huton's loaded modules. Unlike timestamps, they survive a reinstallation of one version."""
    modules = [module for name, module in sys.modules.copy().items() if name.partition(".")[0] == "huton"]
    return {path: _file_size(path) for module in modules if (path := getattr(module, "__file__", None))}


def _file_size(path: str) -> int | None:
    try:
        return os.stat(path).st_size  # noqa: PTH116  # importing pathlib is slow
    except FileNotFoundError, NotADirectoryError:  # The module may come from an archive.
        return None


_importer: Final = _Importer()
import_late: Final = _importer.import_late
import_soon: Final = _importer.import_soon
register_at_fork(after_in_child=_importer.after_fork_in_child)
exit_handlers.append(_importer.at_exit)
