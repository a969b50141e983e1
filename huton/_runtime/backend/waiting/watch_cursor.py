"""Produce the batches that a watch delivers. Normally each batch contains the changes of one command.

If the node no longer has those changes, the watch sends the bucket's current contents in pages instead. This is called
a reset. Each page is read from the latest state, so no snapshot has to stay open. If a key changes after it was sent (a
dirty key), it is sent again before any new keys. So after each page, all keys sent so far are consistent with one
state.
"""

from __future__ import annotations

from collections.abc import Awaitable
from math import inf
from typing import Final

from huton._runtime.backend.changes import Batch, Change, ChangeKind
from huton._runtime.backend.submit import WatchBackend, linearizable_state
from huton.core.kv.keyspace import (
    get_with_expired,
    record_expiry,
    record_kind,
    record_revisions,
    record_value,
    scan_with_expired,
    to_key_value,
)
from huton.core.replica.watchers import Watcher, Watchers
from huton.core.statemachine import OMITTED
from huton.core.statemachine import ChangeRecord as RecordedChange
from huton.errors import Fenced, NoLeader

NO_CONTACT_MESSAGE: Final = "this member has lost contact with its cluster; resume the watch on another member"

PAGE_KEYS: Final = 1_000
PAGE_BYTES: int = 1 << 20
"""The limits on one page when a watch sends a bucket's contents: ``PAGE_KEYS`` keys and ``PAGE_BYTES`` bytes."""

DIRTY_KEYS_MAX: int = 10_000
"""The limit on keys that change after a watch has sent them, while it is sending a bucket's contents page by page.

If more keys than this change between two pages, the watch starts again from the first page.
"""


BATCH_CACHE_MAX: int = 256
CACHED_RECORD_BYTES_MAX: int = 4096
"""A change to a key is cached only if the key's old and new stored records are each at most this large.

Watches share a cache of up to ``BATCH_CACHE_MAX`` batches of changes. Only batches with a single change are cached.
"""


class WatchCursor:
    """Produces the batches of changes for one watch, without blocking.

    Args:
        backend: the node to watch.
        bucket, prefix: the keys to watch, already validated.
        since: the revision after which to start. With 0, the cursor starts with a reset: it sends the bucket's current
            contents in pages.
        previous: whether to include previous values.
        cluster_id: the cluster that *since* belongs to, if known. If the node belongs to a different cluster, the
            cursor starts with a reset.
        stream: whether the reader is a network client that can fail over to another member. If so, ``next_batch``
            raises when this member loses contact with its cluster.

    Attributes:
        cluster_id: the cluster that the revision of the last batch belongs to.
        watcher: woken when ``next_batch`` may have a batch. Set by ``open``.
        page_keys: the maximum number of keys per batch while the cursor sends the bucket's current contents.
    """

    watcher: Watcher

    def __init__(
        self,
        backend: WatchBackend,
        bucket: bytes,
        prefix: bytes,
        since: int = 0,
        *,
        previous: bool = False,
        cluster_id: str | None = None,
        stream: bool = False,
    ) -> None:
        self.page_keys = PAGE_KEYS
        self.cluster_id = cluster_id
        self._stream = stream
        self._was_opened = False
        self._backend = backend
        self._bucket = bucket
        self._prefix = prefix
        self._previous = previous
        self._revision = since
        self._drained_revision = -1
        # Saved for ``close``, because ``backend.watchers`` is unavailable once the node is closed.
        self._watchers: Watchers
        # The next key to send during a reset; None outside a reset.
        self._next_key: bytes | None = None
        # Keys before ``_next_key`` that have changed since they were sent.
        self._dirty_keys: dict[bytes, None] = {}

    @property
    def in_contact(self) -> bool:
        """Whether the member is in contact with its cluster. Safe to read from any thread."""
        return self._was_opened and self._watchers.in_contact

    @property
    def has_more(self) -> bool:
        """Whether the node has recorded changes that this cursor has not read."""
        return self.watcher.has_more

    def wait(self) -> Awaitable[object]:
        """Wait until ``next_batch`` may have a batch."""
        return self._backend.wait_for_wakeup(self.watcher)

    async def open(self) -> None:
        """Start or resume the watch, once this node has applied all writes committed before this call.

        Raises:
            NoLeader, Overloaded: the read can't be served.
        """
        await linearizable_state(self._backend)
        self._watchers = self._backend.watchers
        if self.cluster_id is None:
            self.cluster_id = self._watchers.cluster_id
        elif self.cluster_id != self._watchers.cluster_id:
            self._revision = 0
        # Both assignments are in one statement, so that an interrupt cannot come between them.
        self.watcher, self._was_opened = self._watchers.add(self._bucket, self._prefix, self._revision), True
        if not self._revision:
            self._next_key = None
            self.watcher.compacted = True

    def close(self) -> None:
        """Unregister the watcher, and wake any task that waits on it. Idempotent."""
        if not self._was_opened:
            return
        self._watchers.remove(self.watcher)
        self.watcher.stop_coalescing()
        self.watcher.wake()

    def next_batch(self) -> Batch[bytes] | None:
        """Return the next batch of changes, or None if there is none yet.

        Raises:
            NoLeader: the node has discovered a second cluster, and has stopped serving until an operator chooses one.
                A cursor with *stream* set also raises this when it has no batches left and the member has lost contact
                with its cluster. That cursor can be read again once contact is restored.
            Fenced: no batch is left, and the node is fenced. The cursor can be read again once the node resumes.
            Closed, WrongThread, WrongProcess: as for every call on a node.
        """
        watcher = self.watcher
        if self._next_key is None and not watcher.compacted:
            number = watcher.pop()
            if number is not None:
                batch = self._build_batch(number)
                if batch is not None:
                    self._revision = batch.revision
                    return batch
                watcher.compacted = True
        watchers = self._backend.watchers
        if self._next_key is not None or watcher.compacted:
            return self._next_reset_page()
        if watcher.progress_due and not watcher.has_more:
            watcher.progress_due = False
            if watchers.revision > self._revision:
                self._revision = watchers.revision
                return Batch(self._revision)
        if not watcher.has_more:
            if watchers.fence is not None:
                raise Fenced(watchers.fence)
            if self._stream and not watchers.in_contact:
                raise NoLeader(NO_CONTACT_MESSAGE)
            # A remote client's next poll gets here again without a change, which does not make the watch busy.
            if self._drained_revision != self._revision:
                self._drained_revision = self._revision
                watchers.coalesce_if_busy(watcher)
        return None

    def _build_batch(self, number: int) -> Batch[bytes] | None:
        """Build the batch of changes that starts at position *number* in the node's history of recent changes.

        Return None if the batch needs a value that was too large to be kept in that history.
        """
        cache, cache_key = self._watchers.batch_cache, 2 * number + self._previous
        cached: Batch[bytes] | None = cache.get(cache_key)
        if cached is not None:
            return cached
        revision, _, changes = self.watcher.batch(number)
        matching = [change for change in changes if self._matches(change)]
        if self._has_omitted_values(matching):
            return None
        batch = Batch(revision, tuple([self._convert_change(change) for change in matching]))
        # Don't cache a change with a TTL: its remaining time differs for later readers.
        if len(changes) == 1 and batch.changes[0].ttl == inf and _record_size(changes[0]) <= CACHED_RECORD_BYTES_MAX:
            if len(cache) >= BATCH_CACHE_MAX:
                cache.clear()
            cache[cache_key] = batch
        return batch

    def _matches(self, change: RecordedChange) -> bool:
        return change.namespace == self._bucket and (not change.key or change.key.startswith(self._prefix))

    def _has_omitted_values(self, changes: list[RecordedChange]) -> bool:
        """Return whether this watch needs a value from *changes* that was too large for the change history to keep."""
        return bool([1 for change in changes if change.new == OMITTED or (self._previous and change.old == OMITTED)])

    def _convert_change(self, change: RecordedChange) -> Change[bytes]:
        old = change.old if self._previous else None
        previous = None if old is None or record_kind(old) else record_value(old)
        return self._change_from_record(change.kind, change.key, change.new, previous)  # type: ignore[arg-type]  # a bucket's kinds

    def _change_from_record(
        self, kind: ChangeKind, key: bytes, record: bytes | None, previous: bytes | None = None
    ) -> Change[bytes]:
        if record is None:
            return Change(kind, key, previous=previous)
        if not record_expiry(record) and not record_kind(record):
            return Change(kind, key, record_value(record), record_revisions(record)[1], inf, previous)
        entry = to_key_value(key, record, self._backend.cluster_time)
        if entry.length is not None:
            return Change("changed", key, None, entry.mod_revision, entry.ttl, previous, entry.type, entry.length)
        return Change(kind, key, entry.value, entry.mod_revision, entry.ttl, previous)

    # ------------------------------------------------------------------ resets

    def _next_reset_page(self) -> Batch[bytes]:
        """Return the next page of a reset, in which the watch sends all current keys instead of individual changes."""
        self._watchers.catch_up()
        state = self._backend.state()
        is_first_page = not self._track_dirty_keys()
        if is_first_page:
            self.watcher.reset()
            self._dirty_keys.clear()
            self._next_key, self._revision = self._prefix, 0
            self.cluster_id = self._watchers.cluster_id
        assert self._next_key is not None
        page: list[Change[bytes]] = []
        remaining_bytes = PAGE_BYTES
        while self._dirty_keys and remaining_bytes > 0 and len(page) < self.page_keys:
            key = next(iter(self._dirty_keys))
            del self._dirty_keys[key]
            record = get_with_expired(state, self._bucket, key)
            page.append(self._change_from_record("deleted" if record is None else "set", key, record))
            remaining_bytes -= len(key) + len(record or b"")
        if self._dirty_keys:
            return Batch(0, tuple(page), reset=is_first_page, complete=False)
        for key, record in scan_with_expired(state, self._bucket, self._prefix, self._next_key):
            if remaining_bytes <= 0 or len(page) >= self.page_keys:
                self._next_key = key
                return Batch(0, tuple(page), reset=is_first_page, complete=False)
            page.append(self._change_from_record("set", key, record))
            remaining_bytes -= len(key) + len(record)
        self._next_key = None
        self._revision = self._watchers.revision
        return Batch(self._revision, tuple(page), reset=is_first_page)

    def _track_dirty_keys(self) -> bool:
        """Record the keys that have changed after the watch sent their values, so that the watch sends them again.

        This applies during a reset, in which the watch lists all current keys in pages before it streams changes.
        Return False if that listing must start again from the first page.
        """
        watcher, next_key = self.watcher, self._next_key
        if next_key is None:
            return False
        while watcher.has_more and not watcher.compacted:
            number = watcher.pop()
            for change in () if number is None else watcher.batch(number)[2]:
                key = change.key
                if self._matches(change) and key < next_key:
                    if not key or len(self._dirty_keys) >= DIRTY_KEYS_MAX:
                        return False
                    self._dirty_keys[key] = None
        return not watcher.compacted


def _record_size(change: RecordedChange) -> int:
    return max(len(change.new or b""), len(change.old or b""))
