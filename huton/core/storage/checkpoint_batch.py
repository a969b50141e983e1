"""The key changes that a checkpoint writes to disk. They are sorted lazily, in the thread that writes them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from heapq import merge

import attrs

from huton.core.storage.long_keys import PLAIN_KEY_BYTES_MAX, stored_key_bytes

CHUNK_KEYS: int = 2048
"""The number of keys that are sorted or measured between two calls of ``between_chunks``: about 1 ms of work."""


@attrs.frozen
class CheckpointBatch:
    """An iterable of changes in key order; a value of None deletes the key. Any thread may iterate it repeatedly.

    Attributes:
        sorted_head: changes that are already sorted, with keys below all those in ``unsorted``.
        unsorted: the remaining changes. The mapping must not be modified.
        between_chunks: called regularly while the keys are sorted or measured, so that other threads can run.
    """

    sorted_head: Sequence[tuple[bytes, bytes | None]]
    unsorted: Mapping[bytes, bytes | None]
    between_chunks: Callable[[], object] | None = None

    def __len__(self) -> int:
        return len(self.sorted_head) + len(self.unsorted)

    def __iter__(self) -> Iterator[tuple[bytes, bytes | None]]:
        yield from self.sorted_head
        unsorted = self.unsorted
        for key in merge(*[sorted(keys) for keys in self._key_chunks()]):
            yield key, unsorted[key]

    def sizes(self) -> Iterator[int]:
        """Yield the size in bytes of each change (key plus value), in no particular order."""
        for key, value in self.sorted_head:
            yield len(key) + len(value or b"")
        unsorted = self.unsorted
        for keys in self._key_chunks():
            for key in keys:
                size = len(key) if len(key) <= PLAIN_KEY_BYTES_MAX else stored_key_bytes(key)
                yield size + len(unsorted[key] or b"")

    def _key_chunks(self) -> Iterator[list[bytes]]:
        keys = list(self.unsorted)
        for start in range(0, len(keys), CHUNK_KEYS):
            if start and self.between_chunks is not None:
                self.between_chunks()
            yield keys[start : start + CHUNK_KEYS]
