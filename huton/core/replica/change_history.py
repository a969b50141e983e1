"""A bounded history of the changes made by recent commands, for watchers.

The history is kept only in memory. After a restart it starts at the checkpoint and fills as the log is replayed.
Restoring a snapshot clears it, because a snapshot contains no history.

Commands append to a ``ChangeBuffer``. A change that no watcher reads costs nothing beyond that append. The history
stores changes in chunks, called segments, and discards a whole segment at a time.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from typing import Final

from huton.core.statemachine import ChangeBuffer, ChangeRecord

SEGMENT_COUNT: int = 64
"""The number of segments in a full history. Changes are discarded one segment at a time."""

ChangeBatch = tuple[int, int, list[ChangeRecord]]
"""The changes of one command, as a tuple of three items.

1. The command's revision.
2. The number of the next change in the history, after the command's last change.
3. The changes, in order.
"""


class ChangeHistory:
    """The most recent changes, numbered consecutively. A number is never reused.

    Args:
        bytes_max: the memory limit. The newest segment is kept even if it exceeds the limit.

    Attributes:
        newest: the segment to which commands append their changes.
        segment_bytes: the size of ``newest`` above which the caller should call ``start_segment``.
        compacted_revision: the history holds all changes after this revision.
        restore_count: how often a restored snapshot has cleared the history.
    """

    def __init__(self, bytes_max: int) -> None:
        self.newest = ChangeBuffer()
        self.segment_bytes: Final = bytes_max // SEGMENT_COUNT
        self.compacted_revision = 0
        self.restore_count = 0
        self._bytes_max = bytes_max
        # The segments, oldest first, and the number of the first change in each.
        self._segments: list[ChangeBuffer] = [self.newest]
        self._segment_starts = [0]
        # The size of all segments except the newest.
        self._size = 0
        self._hidden_from: int | None = None

    @property
    def first(self) -> int:
        """The number of the oldest change, or of the next change if the history is empty."""
        return self._segment_starts[0]

    @property
    def end(self) -> int:
        """The number that the first change of the next command will get."""
        return self._segment_starts[-1] + len(self.newest) if self._hidden_from is None else self._hidden_from

    def hide(self, revision: int | None) -> None:
        """Hide the changes from *revision* on, because their command is paused. None shows all changes again."""
        self._hidden_from = None if revision is None else self._segment_starts[-1] + self.newest.count_before(revision)

    def roll_back(self, revision: int) -> None:
        """Remove the changes from *revision* on, because their commands failed."""
        self.newest.roll_back(revision)

    def start_segment(self) -> None:
        """Start a new segment (a chunk of changes), and discard the oldest ones while the history is too large."""
        self._size += self.newest.size
        self.newest.freeze()
        end = self.end
        self.newest = ChangeBuffer()
        self._segments.append(self.newest)
        self._segment_starts.append(end)
        while self._size > self._bytes_max and len(self._segments) > 2:
            oldest = self._segments.pop(0)
            del self._segment_starts[0]
            self._size -= oldest.size
            self.compacted_revision = oldest.get(len(oldest) - 1).revision

    def restore(self, revision: int) -> None:
        """Clear the history after the state was replaced by a snapshot at *revision*."""
        self._segment_starts = [self.end]
        self.newest = ChangeBuffer()
        self._segments = [self.newest]
        self._size = 0
        self.compacted_revision = revision
        self.restore_count += 1

    def get(self, number: int) -> ChangeRecord:
        """Return the change with this *number*, which must still be in the history."""
        segment = bisect_right(self._segment_starts, number) - 1
        return self._segments[segment].get(number - self._segment_starts[segment])

    def batch(self, number: int) -> ChangeBatch:
        """Return the change with this *number*, and the later changes made by the same command.

        The change must still be in the history.
        """
        segment = bisect_right(self._segment_starts, number) - 1
        changes = self._segments[segment].batch(number - self._segment_starts[segment])
        return changes[0].revision, number + len(changes), changes

    def keys(self, start: int, end: int) -> Iterator[tuple[int, int, bytes, bytes]]:
        """Yield (number, revision, namespace, key) for each retained change with ``start <= number < end``."""
        segment = bisect_right(self._segment_starts, start) - 1
        while start < end:
            first = self._segment_starts[segment]
            for revision, namespace, key in self._segments[segment].keys(start - first, end - first):
                yield start, revision, namespace, key
                start += 1
            segment += 1

    def first_after(self, revision: int) -> int:
        """Return the number of the first change after *revision*. Requires ``revision >= compacted_revision``."""
        for segment in range(len(self._segments) - 1, -1, -1):
            revisions = self._segments[segment].revisions()
            if revisions and revisions[0] <= revision:
                return self._segment_starts[segment] + bisect_right(revisions, revision)
        return self.first
