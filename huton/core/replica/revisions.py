"""Revisions: increasing numbers assigned to commands, which users compare and use as fencing tokens.

How revisions are assigned depends on the cluster's data version (the format of its log and state). In version 1, a
command's revision is its log index. From version 2 on, an entry may hold many commands, so revisions come from a
counter. The counter starts at the index of the entry that upgrades the version, so no revision is ever reused.
"""

from __future__ import annotations

from typing import Final

from huton.core.kv.timeline import TIMELINES_SINCE
from huton.core.statemachine import RESERVED_PREFIX, StateReader
from huton.errors import CorruptRecord

COUNTED_SINCE: Final = 2
"""The first data version (format of log and state) in which revisions come from a counter, not from log indexes."""

LAST_WRITE_KEY: Final = RESERVED_PREFIX + b"q"
REVISION_KEY: Final = RESERVED_PREFIX + b"r"


def revision_record(last: int) -> tuple[bytes, bytes]:
    """Return the key and value of the state record that stores *last* as the highest revision."""
    return REVISION_KEY, last.to_bytes(8, "big")


class Revisions:
    """The revision counter. It is part of the replicated state, and equal on all members.

    Attributes:
        version: the data version as of the last applied entry.
        last: the highest revision so far.
        last_write: the revision of the last successful command of an application, but at least the floor of the
            cluster's timeline. Before ``TIMELINES_SINCE``, it is a local upper bound.
    """

    def __init__(self) -> None:
        self.version = 1
        self.last = 0
        self.last_write = 0
        self._changed = False

    @property
    def is_counted(self) -> bool:
        """Whether revisions come from the counter instead of log indexes."""
        return self.version >= COUNTED_SINCE

    def restore(self, base: StateReader, index: int, version: int) -> None:
        """Load the revision counter from the stored state *base*.

        That state includes the log entries up to *index*, and its data version (its format) is *version*.

        Raises:
            CorruptRecord: the state lacks the counter.
        """
        record = base.get(REVISION_KEY)
        self.version, self._changed = version, False
        if not self.is_counted:
            self.last = index
        elif record is not None and len(record) == 8:
            self.last = int.from_bytes(record, "big")
        elif index == 0:
            # The first checkpoint must store the counter, even if no command precedes it.
            self.last, self._changed = 0, True
        else:
            raise CorruptRecord("state: the record of the revision counter is missing")
        last_write = base.get(LAST_WRITE_KEY)
        self.last_write = self.last if last_write is None else int.from_bytes(last_write, "big")

    def change_version(self, index: int, version: int) -> None:
        """Switch to the data version *version* at entry *index*.

        If the cluster used log indexes as revisions until now, and *version* uses a counter, start the counter at
        *index*.
        """
        if not self.is_counted and version >= COUNTED_SINCE:
            self.last, self._changed = index, True
        if self.version < TIMELINES_SINCE <= version:
            self.last_write = self.last
        self.version = version

    def raise_to(self, floor: int) -> None:
        """Continue above *floor*. The current command has allocated a revision."""
        self.last, self.last_write = max(self.last, floor), max(self.last_write, floor)

    def allocate(self, index: int) -> int:
        """Allocate and return the revision of the next command, which is in entry *index*."""
        if self.version >= COUNTED_SINCE:
            self.last += 1
            self._changed = True
        else:
            self.last = index
        return self.last

    def pop_dirty_records(self) -> list[tuple[bytes, bytes | None]]:
        """Return the counter's state records for the next checkpoint, if the counter changed since the last call."""
        changed, self._changed = self._changed, False
        if not (changed and self.is_counted):
            return []
        if self.version < TIMELINES_SINCE:
            return [revision_record(self.last)]
        return [(LAST_WRITE_KEY, self.last_write.to_bytes(8, "big")), revision_record(self.last)]
