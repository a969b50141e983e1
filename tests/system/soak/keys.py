"""The keys that the soak test's clients use, and the history of each.

Memory is bounded: the number of permanent keys is fixed, new write-once keys evict old ones, and each history is
checked and discarded once it is long enough.
"""

from __future__ import annotations

import itertools
import random
import threading
from collections import deque
from concurrent.futures import Future, ProcessPoolExecutor
from multiprocessing import get_context
from typing import Final, Literal

import attrs

from huton.sim.consistency.history import Operation
from tests.system.soak.histories import Increment, Window, check_window, unsettled
from tests.system.soak.report import Report

__all__ = ["Key", "KeyPool", "Kind", "NoKey"]

WINDOW_OPERATIONS: Final = 200
"""The number of operations on one key that are checked together."""

WAITING_MAX: Final = 200
"""The number of windows that may be queued for the checker process before clients block."""

Kind = Literal["register", "counter", "kept", "brief"]
"""Registers and counters are contended; a kept key is written once and deleted much later; a brief key expires."""

PERMANENT_KEY_COUNTS: Final[dict[Kind, int]] = {"register": 12, "counter": 4}
"""The number of keys of each kind that exist for the whole run."""


@attrs.define(eq=False)
class Key:
    """One key and its operations since its history was last checked.

    Attributes:
        kind: how it is used.
        name: the key itself.
        initial: its value at the start of the history.
        operations, increments: see ``Window``.
        users: the number of clients that are using it.
        retired: whether it is unavailable to clients until its history is checked.
        expires: when its TTL ends; only for brief keys.
    """

    kind: Kind
    name: bytes
    initial: bytes | None = None
    operations: list[Operation] = attrs.field(factory=list)
    increments: list[Increment] = attrs.field(factory=list)
    users: int = 0
    retired: bool = False
    expires: int = 0


class NoKey(Exception):
    """There is no key of this kind right now."""


class KeyPool:
    """All keys of the soak test. A client acquires a key, operates on it, records the result, and releases it.

    Args:
        kept_max: the number of kept keys above which the oldest are deleted.

    Attributes:
        histories_checked: the number of windows checked so far.
    """

    def __init__(self, report: Report, kept_max: int) -> None:
        self.histories_checked = 0
        self._report = report
        self._kept_max = kept_max
        self._kept = itertools.count()
        self._keys: dict[Kind, list[Key]] = {"kept": [], "brief": []}
        for kind, count in PERMANENT_KEY_COUNTS.items():
            self._keys[kind] = [Key(kind, b"%s/%d" % (kind.encode(), number)) for number in range(count)]
        # Retired keys that no client uses, and that await their final read.
        self._due: deque[Key] = deque()
        self._lock = threading.Lock()
        # The checker runs in another process, so that a long search does not block the clients and the proxy.
        self._checker_pool = ProcessPoolExecutor(1, mp_context=get_context("spawn"))
        self._checker_slots = threading.BoundedSemaphore(WAITING_MAX)

    def acquire(self, kind: Kind, rng: random.Random) -> Key:
        """Return a random key of this *kind*. The caller must release it.

        Raises:
            NoKey: there is none right now.
        """
        with self._lock:
            if not self._keys[kind]:
                raise NoKey
            key = rng.choice(self._keys[kind])
            key.users += 1
            return key

    def acquire_all(self, kind: Kind) -> list[Key]:
        """Return all active keys of this *kind*. The caller must release them."""
        with self._lock:
            for key in self._keys[kind]:
                key.users += 1
            return list(self._keys[kind])

    def acquire_due(self) -> Key | None:
        """Return a retired key that awaits its final read, or None.

        The caller must then call ``check_history`` or ``release``.
        """
        with self._lock:
            if not self._due:
                return None
            key = self._due.popleft()
            key.users += 1
            return key

    def next_kept(self) -> int:
        """Return how many kept keys were written before the next one."""
        return next(self._kept)

    def add(self, key: Key) -> None:
        """Make *key* available to clients. Retire the oldest kept key if there are too many."""
        with self._lock:
            keys = self._keys[key.kind]
            keys.append(key)
            if key.kind == "kept" and len(keys) > self._kept_max:
                self._retire(keys[0])

    def retire(self, key: Key) -> None:
        """Stop handing out *key* to clients."""
        with self._lock:
            self._retire(key)

    def _retire(self, key: Key) -> None:
        if not key.retired:
            key.retired = True
            self._keys[key.kind].remove(key)
            if not key.users:
                self._due.append(key)

    def release(self, *keys: Key) -> None:
        """Release acquired *keys*."""
        with self._lock:
            for key in keys:
                key.users -= 1
                if key.retired and not key.users:
                    self._due.append(key)
                elif (
                    key.kind in PERMANENT_KEY_COUNTS and len(key.operations) + len(key.increments) >= WINDOW_OPERATIONS
                ):
                    self._retire(key)

    def check_history(self, key: Key) -> None:
        """Check the history of *key*, whose last operation must be a read with no concurrent operations.

        A permanent key then returns to the pool with a new history.
        """
        window = Window(key.name, key.initial, tuple(key.operations), tuple(key.increments))
        if key.kind in PERMANENT_KEY_COUNTS:
            last = window.operations[-1].output
            assert not isinstance(last, bool)
            key.operations, key.increments = unsettled(window)
            key.initial, key.users, key.retired = last, 0, False
            with self._lock:
                self._keys[key.kind].append(key)
        self._checker_slots.acquire()
        self._checker_pool.submit(check_window, window).add_done_callback(self._on_verdict)

    def _on_verdict(self, verdict: Future[str | None]) -> None:
        self._checker_slots.release()
        self.histories_checked += 1
        wrong = verdict.exception() or verdict.result()
        if wrong:
            self._report.add_finding("history", str(wrong))

    def remaining_keys(self) -> list[Key]:
        """Return all keys, once no client is left."""
        return [*self._due, *(key for keys in self._keys.values() for key in keys)]

    def close(self) -> None:
        """Wait until all queued histories are checked."""
        self._checker_pool.shutdown()
