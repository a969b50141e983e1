"""Count the work that a command does, so that no command blocks a node for long.

Work is counted in units that depend only on the command and the state, never on time, so all members stop a command at
the same point. One unit is roughly the cost of visiting one element of a collection.
"""

from __future__ import annotations

from typing import Final

from huton.errors import CommandFailed

__all__ = ["BYTES_PER_UNIT", "KEY_SCAN_WORK", "TOO_MUCH_WORK", "WORK_MAX", "WorkMeter"]

WORK_MAX: Final = 2_000_000
"""The most units of work that one command may do."""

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
        limit: the most units that may be spent.
    """

    def __init__(self, limit: int = WORK_MAX) -> None:
        self.spent = 0
        self.limit = limit

    def spend(self, units: int) -> None:
        """Count *units* of work.

        Raises:
            CommandFailed: the total exceeds the limit; the code is ``TOO_MUCH_WORK``.
        """
        self.spent += units
        if self.spent > self.limit:
            raise CommandFailed(
                TOO_MUCH_WORK, "the command would read or change too many elements at once; nothing was written"
            )

    def spend_on_record(self, size: int) -> None:
        """Count the work of reading or writing a record of *size* bytes. Raises as ``spend`` does."""
        self.spend(RECORD_WORK + size // BYTES_PER_UNIT)
