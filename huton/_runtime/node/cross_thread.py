"""Let threads other than the event loop's thread read single keys.

These threads may not scan a key range, because a scan could see half-applied changes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NoReturn

from huton._runtime.eventloop.thread_guard import ThreadGuard
from huton.core.raft.effects import Persist
from huton.core.raft.types import Entry, Index
from huton.core.statemachine import StateReader
from huton.core.storage.interface import FreeSpace, Storage


class CrossThreadReader:
    """A ``StateReader`` for other threads that supports only single-key lookups in *state*."""

    def __init__(self, guard: ThreadGuard, state: Callable[[], StateReader]) -> None:
        self._guard = guard
        self._state = state

    @property
    def cluster_time(self) -> int:
        return self._state().cluster_time

    def get(self, key: bytes) -> bytes | None:
        guard = self._guard
        guard.check_usable()
        with guard.read_lock:
            # The node may have been closed while this thread waited for the lock.
            guard.check_usable()
            return self._state().get(key)

    # Bypass the cache, which only the event loop may use.
    get_cached = get

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> NoReturn:
        self._guard.raise_wrong_context()


class GuardedStorage:
    """Wraps *storage*, and delays the deletion of a replaced database until other threads have finished reading it.

    The database that holds the key-value state is replaced when the node installs a snapshot.

    *check_directory* fails a write to a data directory that was deleted, moved or replaced. The *savers* store the
    clock and the commit mark. They run before each write to the log, in the thread that writes.
    """

    def __init__(
        self,
        storage: Storage,
        guard: ThreadGuard,
        check_directory: Callable[[], None],
        savers: Sequence[Callable[[], None]],
    ) -> None:
        self._check_directory = check_directory
        self._savers = savers
        self._storage = storage
        self._guard = guard

    def __getattr__(self, name: str) -> Any:  # Any: the type depends on the storage attribute
        return getattr(self._storage, name)

    def persist(self, batch: Sequence[Persist]) -> None:
        """Check the directory and run the savers, then call ``Storage.persist``."""
        self._check_directory()
        for save in self._savers:
            save()
        self._storage.persist(batch)

    def append(self, index: Index, entry: Entry) -> bool:
        """Check the directory, then call ``Storage.append``.

        A term's first entry and the first one after a pause go through ``persist``. Between them, the clock's record
        changes only if the wall clock is set, which a periodic check notices.
        """
        self._check_directory()
        return self._storage.append(index, entry)

    def free_space(self) -> FreeSpace:
        """Check the directory, then call ``Storage.free_space``."""
        self._check_directory()
        return self._storage.free_space()

    def release_replaced(self) -> bool:
        """Wait for reads in other threads to finish, then call ``Storage.release_replaced``."""
        self._guard.wait_for_reads()
        return self._storage.release_replaced()
