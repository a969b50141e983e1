"""The key changes that a checkpoint writes to disk. They are sorted lazily, in the thread that writes them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from heapq import merge
from time import sleep  # noqa: TID251  # reads no clock; only used to release the GIL
from typing import Final

import attrs

__all__ = ["CheckpointBatch"]

CHUNK_KEYS: Final = 2048
"""The number of keys that the checkpoint thread sorts or measures before it releases the GIL: about 1 ms of work.

Without these releases, an event loop in another thread would wait 5 ms for the GIL after each of its system calls. In
the compiled build, which is never preempted, the event loop would wait until the whole batch is done.
"""


@attrs.frozen
class CheckpointBatch:
    """An iterable of changes in key order; a value of None deletes the key. Any thread may iterate it repeatedly.

    Attributes:
        sorted_head: changes that are already sorted, with keys below all those in ``unsorted``.
        unsorted: the remaining changes. The mapping must not be modified.
    """

    sorted_head: Sequence[tuple[bytes, bytes | None]]
    unsorted: Mapping[bytes, bytes | None]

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
                yield len(key) + len(unsorted[key] or b"")

    def _key_chunks(self) -> Iterator[list[bytes]]:
        """Yield the keys of ``unsorted`` in chunks, and let other threads run between the chunks."""
        keys = list(self.unsorted)
        for start in range(0, len(keys), CHUNK_KEYS):
            if start:
                sleep(0)
            yield keys[start : start + CHUNK_KEYS]
