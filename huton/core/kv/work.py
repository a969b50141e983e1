"""Count the work that a command does, so that no command delays other writes for long.

Work is counted in units that depend only on the command and the state, never on time, so all members stop a command at
the same point. One unit is roughly the cost of visiting one element of a collection.
"""

from __future__ import annotations

from typing import Final

from huton._util.pacing import CHECK_UNITS, pace
from huton.core.kv.limits import RAISED_LIMITS_SINCE, limits_at
from huton.errors import CommandFailed

RECORD_WORK: Final = 10
BYTES_PER_UNIT: Final = 256
"""Reading or writing a record costs ``RECORD_WORK`` units, plus one unit for each ``BYTES_PER_UNIT`` of its value."""

KEY_SCAN_WORK: Final = 2_000
"""The work of starting a scan over records, which must first sort the earlier changes of its transaction."""

TOO_MUCH_WORK: Final = "too-much-work"
"""The error ``code`` of a command that would exceed a limit on its work or on the length of its reply."""


class WorkMeter:
    """Counts units of work, and stops the command at a limit.

    Attributes:
        spent: the units so far.
        limit: the most units that may be spent; by default, the limit of *data_version*.
        hits, misses: how many keys the commands have found, and not found. Only ``INFO`` uses these.
    """

    def __init__(self, limit: int | None = None, data_version: int = RAISED_LIMITS_SINCE) -> None:
        self.spent = 0
        self.hits = 0
        self.misses = 0
        self.limit = limits_at(data_version).work if limit is None else limit
        self._data_version = data_version
        self._written: dict[bytes, int] = {}
        self._written_bytes = 0
        self._paced = 0

    def spend(self, units: int) -> None:
        """Count *units* of work.

        Raises:
            CommandFailed: the total exceeds the limit; the code is ``TOO_MUCH_WORK``.
        """
        self.spent += units
        if self.spent > self.limit:
            reason = "the command would read or change too many elements at once"
            if self._data_version >= RAISED_LIMITS_SINCE:
                reason += f" (the limit is {self.limit:,} units of work)"
            raise CommandFailed(TOO_MUCH_WORK, f"{reason}; nothing was written")
        if self.spent - self._paced > CHECK_UNITS:
            self._paced = self.spent
            pace()

    def spend_on_record(self, size: int) -> None:
        """Count the work of reading or writing a record of *size* bytes. Raises as ``spend`` does."""
        self.spend(RECORD_WORK + size // BYTES_PER_UNIT)

    def count_written(self, changes: dict[bytes, bytes | None]) -> None:
        """Count the memory that the changed records occupy. A record that is written again counts only once.

        Raises:
            CommandFailed: the total exceeds ``Limits.written_bytes``; the code is ``TOO_MUCH_WORK``.
        """
        for key, record in changes.items():
            pace(1)
            size = len(key) + (0 if record is None else len(record))
            self._written_bytes += size - self._written.get(key, 0)
            self._written[key] = size
        limit = limits_at(self._data_version).written_bytes
        if self._written_bytes > limit:
            raise CommandFailed(TOO_MUCH_WORK, f"a write is limited to {limit} bytes of changes; nothing was written")
