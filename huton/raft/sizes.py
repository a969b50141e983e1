"""Where in the log its data lies: enough to say where its last so many bytes begin."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Final

from huton.raft.types import ZERO_INDEX, Index, SizeMark

__all__ = ["MARK_BYTES", "LogSizes"]

MARK_BYTES: Final = 64 << 10
"""How far apart the marks are, and so how exact the answers: a log of 256 MiB has 4,096 marks."""


class LogSizes:
    """Marks along a log, one at each entry that completes ``MARK_BYTES`` since the last.

    Args:
        marks: what ``marks`` returned for the same log before.
    """

    def __init__(self, marks: Sequence[SizeMark] = ()) -> None:
        # Apart, so that a search calls nothing: a long log is searched with each entry.
        self._indexes = [mark.index for mark in marks]
        self._bytes = [mark.bytes for mark in marks]
        self._total = self._bytes[-1] if marks else 0

    @property
    def marks(self) -> tuple[SizeMark, ...]:
        return tuple(map(SizeMark, self._indexes, self._bytes))

    @property
    def size(self) -> int:
        """How many bytes lie behind the first mark: no less than any ``size_before``."""
        return self._total - self._bytes[0] if self._bytes else 0

    def add(self, index: Index, size: int) -> None:
        """Entry *index*, the next one, has *size* bytes of data."""
        self._total += size
        if self._total - (self._bytes[-1] if self._bytes else 0) >= MARK_BYTES:
            self._indexes.append(index)
            self._bytes.append(self._total)

    def truncate(self, first: Index) -> None:
        """Entry *first* and all after it are gone."""
        position = bisect_left(self._indexes, first)
        del self._indexes[position:], self._bytes[position:]
        self._total = self._bytes[-1] if self._bytes else 0

    def compact(self, upto: Index) -> None:
        """Entry *upto* and all before it are gone."""
        position = bisect_right(self._indexes, upto)
        del self._indexes[:position], self._bytes[:position]

    def size_before(self, index: Index) -> int:
        """Return about how many bytes lie up to *index*: those between the first mark and the last one there."""
        position = bisect_right(self._indexes, index)
        return self._bytes[position - 1] - self._bytes[0] if position else 0

    def index_before(self, size: int) -> Index:
        """Return the last mark's index behind which at least *size* bytes lie; 0 if there is none."""
        position = bisect_right(self._bytes, self._total - size)
        return self._indexes[position - 1] if position else ZERO_INDEX
