"""Bound the staleness of a member's local copy; see "Local cache hits" in docs/reference/reads.md.

Each linearizable query leaves a ``Confirmation`` in its process. While that is at most ``max_staleness`` old, a cache
hit is a direct read that requires its revision and the process's own writes. Otherwise the hit is a linearizable read,
which renews the confirmation.
"""

from __future__ import annotations

from math import inf
from typing import NamedTuple


class Confirmation(NamedTuple):
    """What a linearizable read has shown: a state at *revision* has every write that completed before *started_at*.

    The reader takes the time from its own clock before the request, so that a late reply cannot extend the bound.
    """

    started_at: float = -inf
    revision: int = 0

    def min_revision(self, oldest_time: int) -> int | None:
        """Return a revision that has every write from before *oldest_time*, or None if the leader must be asked."""
        return self.revision if self.started_at >= oldest_time else None
