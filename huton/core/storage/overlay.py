"""An in-memory write buffer, the overlay, for the changes that were applied since the last checkpoint.

    get, scan ──► active ──► sealed ──► base       the first layer that has the key wins
                  written    being      the latest durable
                  by apply   written    checkpoint

Each in-memory layer, called a generation, is a dict of changes in which None means a deletion. ``seal`` freezes the
active generation so that it can be written to disk while new commands are applied. ``drop_sealed`` discards it once its
checkpoint is durable and visible in the base.

Only one thread uses the overlay, except that any thread may call ``get``. Such a call may see a partly applied commit.

A point-in-time view from ``pin`` keeps references to the generations and pins the base. The active generation still
changes, so it records the previous values in an undo log for each such view.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import islice
from typing import Final, cast

from huton.core.statemachine import FIRST_KEY, STATE_KEY_BYTES_MAX
from huton.core.storage.interface import LiveState, PinnedState
from huton.core.storage.sorted_keys import KeyChange, SortedKeys, merge_changes

ENTRY_OVERHEAD_BYTES: Final = 200
"""The memory overhead of one change beyond its key and value: two bytes objects, a dict slot and a list slot."""

CACHED_KEYS_MAX: int = 1024
"""The maximum number of frequently read records that ``get_cached`` keeps in memory."""

CHUNK_READS: Final = 512
"""The number of reads by transactions between two calls of ``Overlay.between_chunks``: about 2 ms of applying."""


class _Missing:
    """The type of the sentinel that means "the key was not changed". None cannot be used: it means "deleted"."""


_MISSING: Final = _Missing()


class _Generation:
    """One layer of the in-memory write buffer: a dict of the changes made since a particular checkpoint began.

    A deletion is stored as None, so keys are never removed from the dict and the newest keys are always last.

    Attributes:
        undo_logs: one dict for each open view from ``Overlay.pin``. It holds the previous values of the keys that have
            changed since the view was created.
    """

    __slots__ = ("_sorted", "changes", "size", "undo_logs")

    def __init__(self) -> None:
        self.changes: dict[bytes, bytes | None] = {}
        self.undo_logs: list[dict[bytes, bytes | _Missing | None]] = []
        self.size = 0
        self._sorted = SortedKeys()

    def sorted_keys(self) -> SortedKeys:
        """Return all keys in byte order. The result is valid until the next commit."""
        new_count = len(self.changes) - len(self._sorted)
        if new_count:
            self._sorted.add(list(islice(reversed(self.changes), new_count)))
        return self._sorted

    def scan(self, start: bytes, stop: bytes | None, reverse: bool) -> Iterator[KeyChange] | None:
        """Return this layer's changes to the keys in ``start <= key < stop``, or None if there are no such changes."""
        keys = self.sorted_keys()
        return map(self._change, keys.between(start, stop, reverse)) if keys.has_any(start, stop) else None

    def _change(self, key: bytes) -> KeyChange:
        return key, self.changes[key]


class Overlay:
    """A ``LiveState`` that buffers changes in memory on top of *base*, one transaction at a time.

    The changes are kept in layers called generations, and new changes go into the active generation. ``seal`` freezes
    that generation so that a checkpoint can write it to disk, and starts a new active one. ``drop_sealed`` discards the
    sealed generation once the checkpoint is durable.

    Invariants:
        at most one generation is sealed;
        the active generation is newer than the sealed one, and both are newer than *base*.

    Args:
        base: the latest durable checkpoint. It may start to include the sealed generation at any time between ``seal``
            and ``drop_sealed``.

    Attributes:
        cluster_time: see ``StateReader``. The code that applies log entries sets it.
        change_count: the total number of record changes so far, counting repeated changes to a key.
        base_count: a counter that increases whenever *base* has changed or was replaced.
        skipped_deletions: how many deleted keys scans have passed since the last checkpoint.
        recorded, unhashed: if one of these is a dict, each commit also adds its changes to it.
        between_chunks: called regularly while transactions read or add keys, so that other work can run.
    """

    def __init__(self, base: LiveState) -> None:
        self.cluster_time = base.cluster_time
        self.change_count = 0
        self.base_count = 0
        self.skipped_deletions = 0
        self.recorded: dict[bytes, bytes | None] | None = None
        self.unhashed: dict[bytes, bytes | None] | None = None
        self.between_chunks: Callable[[], object] | None = None
        self._chunk_reads = 0
        self._base = base
        self._base_get = base.get
        self._commits = 0
        # The current values of the keys read through ``get_cached``.
        self._cache: dict[bytes, bytes | None] = {}
        self._active = _Generation()
        self._sealed: _Generation | None = None
        # Direct references to the dicts of buffered changes, because ``get`` is the node's most frequent call.
        self._active_changes = self._active.changes
        self._sealed_changes: dict[bytes, bytes | None] = {}

    @property
    def base(self) -> LiveState:
        """The stored state, which answers the reads of keys that have no buffered change."""
        return self._base

    def layers(self) -> tuple[Mapping[bytes, bytes | None], ...]:
        """Return the buffered changes, with the older layer first. The result is valid until the next commit."""
        return self._sealed_changes, self._active_changes

    @property
    def bytes_active(self) -> int:
        """The size in bytes of the buffered changes that no checkpoint has started to write.

        Each change counts as its key and value plus ``ENTRY_OVERHEAD_BYTES``.
        """
        return self._active.size

    @property
    def bytes_total(self) -> int:
        """The size in bytes of all buffered changes, including those that a checkpoint is writing.

        Each change counts as its key and value plus ``ENTRY_OVERHEAD_BYTES``.
        """
        return self._active.size + (0 if self._sealed is None else self._sealed.size)

    @property
    def changes_active(self) -> int:
        """The number of keys that have changed since the latest checkpoint began (with ``seal``)."""
        return len(self._active.changes)

    @property
    def changes_total(self) -> int:
        """The number of buffered changes, including those that a checkpoint is writing."""
        return len(self._active.changes) + (0 if self._sealed is None else len(self._sealed.changes))

    def get(self, key: bytes) -> bytes | None:
        value = self._active_changes.get(key, _MISSING)
        if value is _MISSING:
            value = self._sealed_changes.get(key, _MISSING)
            if value is _MISSING:
                return self._base_get(key)
        return value  # type: ignore[return-value]  # mypy does not narrow by identity with an instance

    def get_cached(self, key: bytes) -> bytes | None:
        if key in self._cache:
            return self._cache[key]
        if len(self._cache) >= CACHED_KEYS_MAX:
            self._cache.clear()
        value = self._cache[key] = self.get(key)
        return value

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield (key, value) for ``start <= key < stop``, as of the time of the call.

        Raises:
            RuntimeError: a transaction committed during the scan, so continuing would mix two states.
        """
        base = self._base.scan(max(start, FIRST_KEY), stop, reverse=reverse)
        sealed = None if self._sealed is None else self._sealed.scan(start, stop, reverse)
        active = self._active.scan(start, stop, reverse)
        if sealed is None and active is None:
            return base
        merged: Iterator[KeyChange] = base
        if sealed is not None:
            merged = merge_changes(sealed, merged, reverse)
        if active is not None:
            merged = merge_changes(active, merged, reverse)
        return _skip_deletions(partial(self._check_change, self._commits), merged)

    def _check_change(self, commits: int, change: KeyChange) -> bool:
        """Return whether *change* has a value. Raise an error if there have been more than *commits* commits."""
        if self._commits != commits:
            raise RuntimeError("the state changed during a scan")
        if change[1] is None:
            self.skipped_deletions += 1
        return change[1] is not None

    def pin(self) -> PinnedState:
        """Return a point-in-time view of the state.

        While the view is open, it keeps the buffered changes in memory and makes writes slightly slower.
        """
        generations = (self._active,) if self._sealed is None else (self._active, self._sealed)
        return _PinnedOverlay(self, generations)

    def begin(self) -> OverlayTransaction:
        """Start a transaction. Only one may be in use at a time."""
        return OverlayTransaction(self)

    def seal(self) -> Mapping[bytes, bytes | None]:
        """Freeze the buffered changes so that a checkpoint can write them, and return them in any order.

        Raises:
            RuntimeError: ``drop_sealed`` has not been called since the previous ``seal``.
        """
        if self._sealed is not None:
            raise RuntimeError("cannot seal (freeze) new changes: the previous checkpoint is not durable yet")
        sealed = self._sealed = self._active
        self._sealed_changes = self._active_changes
        self._active = _Generation()
        self._active_changes = self._active.changes
        return sealed.changes

    def reseal(self) -> Mapping[bytes, bytes | None]:
        """Like ``seal`` while a checkpoint is not durable yet: the result includes that checkpoint's changes."""
        # Views and the earlier checkpoint may still read the old generations.
        merged, sealed = _Generation(), self._sealed_changes
        keys = sealed.keys() & self._active_changes.keys()
        replaced = sum([len(key) + ENTRY_OVERHEAD_BYTES + len(sealed[key] or b"") for key in keys])
        merged.changes, merged.size = sealed | self._active_changes, self.bytes_total - replaced
        self._sealed, self._sealed_changes = merged, merged.changes
        self._active = _Generation()
        self._active_changes = self._active.changes
        return merged.changes

    def drop_sealed(self) -> None:
        """Discard the buffered changes that ``seal`` froze. Call this once a checkpoint has made them durable.

        The underlying state must already show those changes.

        Raises:
            RuntimeError: no changes are frozen.
        """
        if self._sealed is None:
            raise RuntimeError("cannot drop the changes of a checkpoint: seal() has not frozen any changes")
        self.base_count += 1
        self.skipped_deletions = 0
        self._sealed = None
        self._sealed_changes = {}

    def rebase(self, base: LiveState) -> None:
        """Read from *base*, which must equal the current base, and keep the buffered changes."""
        self._base, self._base_get = base, base.get
        self.base_count += 1

    def restore(self, base: LiveState) -> None:
        """Discard all buffered changes, and read from the state *base* from now on."""
        self._base = base
        self.base_count += 1
        self.skipped_deletions = 0
        self._cache.clear()
        self._commits += 1
        self._active = _Generation()
        self._sealed = None
        # Other threads read these fields. No call, at which the threads could switch, may come between the assignments.
        self.cluster_time = base.cluster_time
        self._base_get = base.get
        self._sealed_changes = {}
        self._active_changes = self._active.changes

    def _commit(self, changes: dict[bytes, bytes | None], start_commit: int) -> None:
        if start_commit != self._commits:
            raise RuntimeError("another transaction was committed since this one began")
        self._commits += 1
        self.change_count += len(changes)
        if self.recorded is not None:
            self.recorded.update(changes)
        if self.unhashed is not None:
            self.unhashed.update(changes)
        active, undo_logs, cache = self._active.changes, self._active.undo_logs, self._cache
        size = self._active.size
        for key, value in changes.items():
            old = active.get(key, _MISSING)
            for undo_log in undo_logs:
                undo_log.setdefault(key, old)
            if old is _MISSING:
                size += len(key) + ENTRY_OVERHEAD_BYTES
            elif old is not None:
                size -= len(old)  # type: ignore[arg-type]  # narrowed by the line before
            if value is not None:
                size += len(value)
            if key in cache:
                cache[key] = value
        active.update(changes)  # In one step, so that a read in another thread never sees a part of the changes.
        self._active.size = size


class OverlayTransaction:
    """A ``StateWriter`` that collects changes and adds them to an ``Overlay`` at ``commit``.

    The transaction can read its own writes before the commit, but other readers cannot. Dropping the transaction
    discards its writes. It becomes invalid once it or any other transaction commits.
    """

    __slots__ = ("_changes", "_overlay", "_start_commit")

    def __init__(self, overlay: Overlay) -> None:
        self._overlay = overlay
        self._start_commit = overlay._commits
        self._changes: dict[bytes, bytes | None] = {}

    @property
    def cluster_time(self) -> int:
        return self._overlay.cluster_time

    def get(self, key: bytes) -> bytes | None:
        if key in self._changes:
            return self._changes[key]
        overlay = self._overlay
        if overlay.between_chunks is not None:
            overlay._chunk_reads = (overlay._chunk_reads + 1) % CHUNK_READS
            if not overlay._chunk_reads:
                overlay.between_chunks()
        return overlay.get(key)

    def get_cached(self, key: bytes) -> bytes | None:
        if key in self._changes:
            return self._changes[key]
        cache = self._overlay._cache
        return cache[key] if key in cache else self._overlay.get_cached(key)

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield (key, value) as of the time of the call. The scan does not see later writes."""
        below = self._overlay.scan(start, stop, reverse=reverse)
        local = sorted(
            (item for item in self._changes.items() if start <= item[0] and (stop is None or item[0] < stop)),
            reverse=reverse,
        )
        if not local:
            return below
        return _skip_deletions(_has_value, merge_changes(iter(local), below, reverse))

    def put(self, key: bytes, value: bytes) -> None:
        # Inline the check, so that a valid key costs no function call.
        if len(key) > STATE_KEY_BYTES_MAX or key < FIRST_KEY:
            _check_key(key)
        self._changes[key] = value
        if not len(self._changes) % CHUNK_READS and self._overlay.between_chunks is not None:
            self._overlay.between_chunks()

    def delete(self, key: bytes) -> None:
        _check_key(key)
        self._changes[key] = None

    def commit(self) -> None:
        """Make every change visible at once.

        Raises:
            RuntimeError: this or another transaction was committed since this one began.
        """
        self._overlay._commit(self._changes, self._start_commit)


class _PinnedOverlay:
    """A point-in-time view of an ``Overlay``, the in-memory write buffer.

    Reads look in the layers of buffered changes (*generations*, newest first), and then in the stored state.
    """

    def __init__(self, overlay: Overlay, generations: tuple[_Generation, ...]) -> None:
        self.cluster_time = overlay.cluster_time
        self._overlay, self._base_count = overlay, overlay.base_count
        self._base = overlay.base.pin()
        self._cache: dict[bytes, bytes | None] = {}
        self._layers: list[tuple[_Generation, dict[bytes, bytes | _Missing | None]]] = []
        for generation in generations:
            undo_log: dict[bytes, bytes | _Missing | None] = {}
            generation.undo_logs.append(undo_log)
            self._layers.append((generation, undo_log))

    def get(self, key: bytes) -> bytes | None:
        for generation, undo_log in self._layers:
            value = undo_log[key] if key in undo_log else generation.changes.get(key, _MISSING)
            if not isinstance(value, _Missing):
                return value
        return self._base.get(key)

    def get_cached(self, key: bytes) -> bytes | None:
        if key not in self._cache:
            if len(self._cache) >= CACHED_KEYS_MAX:
                self._cache.clear()
            self._cache[key] = self.get(key)
        return self._cache[key]

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        merged: Iterator[KeyChange] = self._base.scan(max(start, FIRST_KEY), stop, reverse=reverse)
        for generation, undo_log in reversed(self._layers):
            merged = merge_changes(_scan_pinned(generation, undo_log, start, stop, reverse), merged, reverse)
        return _skip_deletions(self._has_value, merged)

    def _has_value(self, change: KeyChange) -> bool:
        overlay = self._overlay
        # Another checkpoint would not help an older view.
        if change[1] is None and overlay.base_count == self._base_count:
            overlay.skipped_deletions += 1
        return change[1] is not None

    def close(self) -> None:
        for generation, undo_log in self._layers:
            generation.undo_logs[:] = [other for other in generation.undo_logs if other is not undo_log]
        self._layers.clear()
        self._base.close()


def _scan_pinned(
    generation: _Generation,
    undo_log: dict[bytes, bytes | _Missing | None],
    start: bytes,
    stop: bytes | None,
    reverse: bool,
) -> Iterator[KeyChange]:
    """Yield the buffered changes in a key range, as they were when a point-in-time view was created.

    *generation* is the layer that holds the changes. *undo_log* holds the previous values of the keys that have changed
    since the view was created.
    """
    keys = generation.sorted_keys().between(start, stop, reverse)
    return filter(None, map(partial(_pinned_change, generation, undo_log), keys))


def _pinned_change(
    generation: _Generation, undo_log: dict[bytes, bytes | _Missing | None], key: bytes
) -> KeyChange | None:
    value = undo_log[key] if key in undo_log else generation.changes[key]
    return None if isinstance(value, _Missing) else (key, value)


def _skip_deletions(
    has_value: Callable[[KeyChange], bool], changes: Iterator[KeyChange]
) -> Iterator[tuple[bytes, bytes]]:
    return cast("Iterator[tuple[bytes, bytes]]", filter(has_value, changes))


def _has_value(change: KeyChange) -> bool:
    return change[1] is not None


def _check_key(key: bytes) -> None:
    # An invalid key that is rejected here fails only its command. If it reached a checkpoint, it would crash every
    # member on every start.
    if not 0 < len(key) <= STATE_KEY_BYTES_MAX:
        raise ValueError(f"expected a key of 1 to {STATE_KEY_BYTES_MAX} bytes, got {len(key)}")
    if key < FIRST_KEY:
        raise ValueError(f"a key must not begin with byte 0, got {key!r}")
