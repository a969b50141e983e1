"""Detect changes to a key under WATCH even if they cancel out, such as creating the key and deleting it again.

EXEC submits a transaction with conditions on the watched keys. Those conditions compare only the current state, so they
miss changes that cancel out. Two more checks detect such changes:

1. From WATCH on, this node follows the changes that it applies (``KeyWatches``). EXEC makes a linearizable read, and
   then checks whether a watched key was written.
2. Before that read, EXEC stores a mark in the replicated state for each watched key that does not exist
   (``huton.core.kv.absence_marks``). The transaction commits only if the marked keys have stayed absent. This check
   covers the time from the read until the transaction is applied, and needs data version 8.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import Final

from huton._runtime.backend.submit import ReadWriteBackend, WatchBackend, linearizable_state, submit_transaction
from huton._runtime.eventloop.coroutines import call_when_done
from huton._server.redis.watched_key import unchanged_conditions
from huton.core.kv.bucket_writer import CHANGED, SET, TTL
from huton.core.kv.commands import COMMAND_SINCE, MarkAbsent, TransactionCommand
from huton.core.kv.conditions import Condition, StayedAbsent
from huton.core.kv.keyspace import get_entry, get_expiry
from huton.core.replica.watchers import Watcher
from huton.errors import NoLeader, OutcomeUnknown, StorageFull

MARK_TTL_NS: Final = 60_000_000_000
"""How long the cluster tracks that a watched key has stayed absent. An EXEC that takes longer is aborted."""


class KeyWatch:
    """One key that one connection watches.

    Attributes:
        absent: whether the key was absent at WATCH.
        conditions: transaction conditions that hold if the key is the same as at WATCH.
        changed: whether this node has applied a write to the key since then.
    """

    def __init__(self, backend: ReadWriteBackend, bucket: bytes, key: bytes) -> None:
        state = backend.state()
        entry = get_entry(state, bucket, key)
        self.bucket: Final = bucket
        self.key: Final = key
        self.absent: Final = entry is None
        self.conditions: Final = unchanged_conditions(bucket, key, entry, get_expiry(state, bucket, key))
        self.changed = False


class KeyWatches:
    """The watched keys of all connections of one server."""

    def __init__(self, backend: WatchBackend) -> None:
        self._backend = backend
        # One watcher per bucket, however many keys are watched in it.
        self._watchers: dict[bytes, Watcher] = {}
        self._watches: dict[bytes, dict[bytes, list[KeyWatch]]] = {}

    def add(self, bucket: bytes, key: bytes) -> KeyWatch:
        """Watch *key* from the current state on. The caller must ``remove`` the watch."""
        if bucket in self._watchers:
            self._catch_up(bucket)
        else:
            watcher = self._watchers[bucket] = self._backend.watchers.add(bucket, b"")
            self._watches[bucket] = {}
            self._follow_changes(watcher, None)
        watch = KeyWatch(self._backend, bucket, key)
        self._watches[bucket].setdefault(key, []).append(watch)
        return watch

    def remove(self, watches: Collection[KeyWatch]) -> None:
        """Stop tracking changes to the keys of *watches*."""
        for watch in watches:
            keys = self._watches[watch.bucket]
            keys[watch.key].remove(watch)
            if not keys[watch.key]:
                del keys[watch.key]
            if not keys:
                del self._watches[watch.bucket]
                self._backend.watchers.remove(self._watchers.pop(watch.bucket))

    async def conditions(self, watches: Collection[KeyWatch]) -> list[Condition] | None:
        """Return the conditions for EXEC's transaction, or None if a watched key has changed already.

        Raises:
            NoLeader, Overloaded: the cluster could not be reached.
        """
        if not watches:
            return []
        marked = await self._mark_absent([watch for watch in watches if watch.absent])
        await linearizable_state(self._backend)
        conditions: list[Condition] = []
        for watch in watches:
            self._catch_up(watch.bucket)
            if watch.changed:
                return None
            if watch.absent and marked is not None:
                conditions.append(StayedAbsent(watch.bucket, watch.key, marked))
            else:
                conditions += watch.conditions
        return conditions

    async def _mark_absent(self, absent: list[KeyWatch]) -> int | None:
        """Ask the cluster to track whether any of the watched keys in *absent*, which do not exist, gets created.

        Return the revision at which the tracking starts. Return None, and track nothing, if *absent* is empty, if the
        cluster's data format is too old, or if the cluster's storage is full.
        """
        if not absent or self._backend.data_version < COMMAND_SINCE[MarkAbsent]:
            return None
        marks = tuple(MarkAbsent(watch.bucket, watch.key, MARK_TTL_NS) for watch in absent)
        try:
            return (await submit_transaction(self._backend, TransactionCommand((), marks))).revision
        except StorageFull:
            return None  # A full cluster creates no keys, and must still accept transactions that delete some.
        except OutcomeUnknown:
            raise NoLeader("the watched keys could not be checked in time; nothing was written") from None

    def _follow_changes(self, watcher: Watcher, result: object) -> None:
        """Process changes to the watched keys as they arrive, before the replica drops them from its change history."""
        if self._watchers.get(watcher.namespace) is watcher and not isinstance(result, Exception):
            self._catch_up(watcher.namespace)
            call_when_done(self._backend.wait_for_wakeup(watcher), partial(self._follow_changes, watcher))

    def _catch_up(self, bucket: bytes) -> None:
        """Mark each watch in *bucket* as changed if its key has been written.

        Deletions and expiry are not handled here, because the conditions of EXEC's transaction detect them.
        """
        watcher, keys = self._watchers[bucket], self._watches[bucket]
        self._backend.watchers.catch_up()
        while watcher.has_more and not watcher.compacted:
            number = watcher.pop()
            for change in () if number is None else watcher.batch(number)[2]:
                if change.namespace == bucket and change.kind in (SET, CHANGED, TTL):
                    for watch in keys.get(change.key, ()):
                        watch.changed = True
        if watcher.compacted:
            # A snapshot replaced the state, for example: an absent key may have existed in the meantime.
            watcher.reset()
            for watches in keys.values():
                for watch in watches:
                    watch.changed |= watch.absent
