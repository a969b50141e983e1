"""A large sorted set of keys that supports insertion during iteration, and the merge of sorted changes."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator
from typing import Final

KeyChange = tuple[bytes, "bytes | None"]

CHUNK_KEYS_MAX: int = 1024
"""The maximum number of keys per chunk. An insertion shifts only the keys in one chunk."""

REBUILD_RATIO: Final = 16
"""When adding more than (set size / REBUILD_RATIO) keys, sorting all keys is faster than inserting each new one."""


class SortedKeys:
    """A sorted set of keys, stored as a list of chunks.

    Invariants:
        each chunk has 1 to ``CHUNK_KEYS_MAX`` keys;
        ``_last_keys`` holds the last key of each chunk.
    """

    def __init__(self) -> None:
        self._chunks: list[list[bytes]] = []
        self._last_keys: list[bytes] = []
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def add(self, new_keys: list[bytes]) -> None:
        """Add *new_keys*, which may be in any order and must not be in the set yet."""
        self._count += len(new_keys)
        if len(new_keys) * REBUILD_RATIO > self._count:
            self._rebuild(new_keys)
            return
        for key in new_keys:
            self._insert(key)

    def _rebuild(self, new_keys: list[bytes]) -> None:
        keys: list[bytes] = []
        for chunk in self._chunks:
            keys += chunk
        keys += new_keys
        keys.sort()
        # Fill the chunks halfway, to leave space for insertions.
        size = CHUNK_KEYS_MAX // 2
        self._chunks = [keys[start : start + size] for start in range(0, len(keys), size)]
        self._last_keys = [chunk[-1] for chunk in self._chunks]

    def _insert(self, key: bytes) -> None:
        chunk_index = min(bisect_left(self._last_keys, key), len(self._last_keys) - 1)
        chunk = self._chunks[chunk_index]
        insort(chunk, key)
        if len(chunk) > CHUNK_KEYS_MAX:
            half = len(chunk) // 2
            self._chunks[chunk_index : chunk_index + 1] = [chunk[:half], chunk[half:]]
            self._last_keys.insert(chunk_index, chunk[half - 1])
            chunk_index += 1
        self._last_keys[chunk_index] = self._chunks[chunk_index][-1]

    def has_any(self, start: bytes, stop: bytes | None) -> bool:
        """Return whether any key satisfies ``start <= key < stop``. A *stop* of None means no upper bound."""
        chunk_index = bisect_left(self._last_keys, start)
        if chunk_index == len(self._last_keys):
            return False
        chunk = self._chunks[chunk_index]
        return stop is None or chunk[bisect_left(chunk, start)] < stop

    def between(self, start: bytes, stop: bytes | None, reverse: bool) -> Iterator[bytes]:
        """Yield the keys in the range, descending if *reverse*. Keys added meanwhile may or may not be included."""
        return self._descending(start, stop) if reverse else self._ascending(start, stop)

    # Insertions shift positions, so both iterators yield from a copy of a chunk and find the next chunk by key.

    def _ascending(self, start: bytes, stop: bytes | None) -> Iterator[bytes]:
        while True:
            chunk_index = bisect_left(self._last_keys, start)
            if chunk_index == len(self._last_keys):
                return
            chunk = self._chunks[chunk_index]
            is_last = stop is not None and chunk[-1] >= stop
            part = chunk[bisect_left(chunk, start) : bisect_left(chunk, stop) if stop is not None else len(chunk)]
            yield from part
            if is_last:
                return
            assert part[-1] >= start, "the scan must make progress"
            start = part[-1] + b"\0"

    def _descending(self, start: bytes, stop: bytes | None) -> Iterator[bytes]:
        while True:
            chunk_index = (
                len(self._last_keys) - 1
                if stop is None
                else min(bisect_left(self._last_keys, stop), len(self._last_keys) - 1)
            )
            if chunk_index > 0 and stop is not None and self._chunks[chunk_index][0] >= stop:
                chunk_index -= 1
            if chunk_index < 0:
                return
            chunk = self._chunks[chunk_index]
            low = bisect_left(chunk, start)
            part = chunk[low : bisect_left(chunk, stop) if stop is not None else len(chunk)]
            if not part:
                return
            part.reverse()
            yield from part
            if low:
                return
            assert stop is None or part[-1] < stop, "the scan must make progress"
            stop = part[-1]


def merge_changes(upper: Iterator[KeyChange], lower: Iterator[KeyChange], reverse: bool) -> Iterator[KeyChange]:
    """Merge two iterators in key order (descending if *reverse*). If both have a key, *upper* wins."""
    low = next(lower, None)
    for high in upper:
        key = high[0]
        while low is not None and (low[0] > key if reverse else low[0] < key):
            yield low
            low = next(lower, None)
        if low is not None and low[0] == key:
            low = next(lower, None)
        yield high
    if low is not None:
        yield low
        yield from lower
