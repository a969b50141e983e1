"""``Point``: the native timeouts of a workflow at rest, and how to recognize them after the code has changed."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Final

import attrs

__all__ = ["WAITS_MAX", "Point"]

WAITS_MAX: Final = 10


@attrs.frozen
class Point:
    """An entry of the journal.

    Attributes:
        counts: the number of running timeouts, by the name of their function.
        timeouts: by the name of each timeout that was new, its position among all, its function, and its position
            within that.
        waits: the keys of the last ``WAITS_MAX`` waits that were in progress.
        later_wait: the latest wait during which all these timeouts were still running.
    """

    counts: dict[str, int]
    timeouts: dict[str, tuple[int, str, int]]
    waits: list[str]
    later_wait: str | None = None

    @property
    def landmarks(self) -> list[str]:
        """The waits that show that a replay has come to this point."""
        return [each for each in (*self.waits[-1:], self.later_wait) if each is not None]

    def is_reached(self, waits: Collection[str]) -> bool:
        """Return whether a replay with these *waits* in progress is at this point. It may have lost a branch."""
        is_subset = bool(waits) and all(each in self.waits for each in waits)
        return not self.waits or is_subset or any(each in waits for each in self.landmarks)

    def match(self, functions: Sequence[str]) -> dict[int, str]:
        """Return the stored names by position, for running timeouts in these *functions*.

        A function that has as many timeouts as before keeps their names. If only the total is the same, functions
        were renamed, split or merged, and the positions decide. Any other timeout could be a new one.
        """
        counts = Counter(functions)
        if counts != self.counts and len(functions) == sum(self.counts.values()):
            return {position: name for name, (position, _, _) in self.timeouts.items()}
        positions: dict[str, list[int]] = {}
        for position, function in enumerate(functions):
            positions.setdefault(function, []).append(position)
        return {
            positions[function][index]: name
            for name, (_, function, index) in self.timeouts.items()
            if counts[function] == self.counts[function]
        }
