"""Count the time during which no leader advanced cluster time.

Each member extrapolates cluster time on its own clock, from the last value that it knew, and sends this *estimate* with
its vote. A new leader resumes from the highest time that a majority's estimates have reached, so one wrong clock
cannot move cluster time forward. An estimate is a time, not a duration, so no gap is counted twice.

The core only sees a monotonic clock. ``huton.core.replica.clock_record`` carries the estimate across a restart.

Source: docs/internals/raft.md, "Votes carry an estimate of cluster time"; specs/Expiry.tla.
"""

from __future__ import annotations

from typing import Final

import attr

from huton.core.raft.quorum import acknowledged_by_majority
from huton.core.raft.types import Index, NodeId

DOWNTIME_SINCE: Final = 10
"""The first data version in which time passes without a leader."""

GAP_NS_MIN: Final = 1_000_000_000
"""A sole voter writes no extra entry for a shorter pause. Its next entry includes that time."""

GAP_NS_MAX: Final = 3 * 365 * 86_400 * 1_000_000_000
"""The most that one election adds to cluster time. Members reject a time that is 6.8 years ahead of their own."""

TOLERANCE_NS: Final = 250_000_000
"""Smaller shifts between cluster time and a member's clocks count as noise, such as the delay of messages."""

NEVER: Final = 1 << 62
"""A reading that no monotonic clock reaches."""

Moment = tuple[int, int]
"""A term, and a cluster time that its leader reached. Later moments compare greater."""

Estimate = tuple[int, Moment]
"""A voter's estimate of cluster time, and the last moment that the voter knows of."""


@attr.s(auto_attribs=True)
class ClusterClock:
    """Relates cluster time to one member's monotonic clock.

    Attributes:
        offset: cluster time minus the member's clock, or None if it is unknown.
        term: the term in which this process last observed cluster time, or 0.
        steady_since: cluster time has kept pace with the member's monotonic clock since this moment. It may have
            stood still earlier, and a voter that missed such a pause overestimates it.
        highest_offset: the highest ``offset`` since that moment.
        estimates: candidate: the estimates that came with the votes of this term.
        suspended_after: if the next step is later than this, the member was suspended.
        stale_below: a message with a lower cluster time may have waited in a buffer while the member was suspended.
        gap_index, gap_time: sole voter: the index and the time of the entry that records the latest gap.
    """

    offset: int | None = None
    term: int = 0
    steady_since: Moment = (0, 0)
    highest_offset: int = 0
    estimates: dict[NodeId, Estimate] = attr.Factory(dict)
    suspended_after: int = NEVER
    stale_below: int = 0
    gap_index: Index = Index(0)
    gap_time: int = 0

    def observe(self, now: int, term: int, cluster_time: int) -> None:
        """Record that the leader of *term* has reached *cluster_time*."""
        if term == self.term and cluster_time < self.stale_below:
            return
        offset = cluster_time - now
        if not self.term or offset < self.highest_offset - TOLERANCE_NS:
            self.steady_since, self.highest_offset = (term, cluster_time), offset
        elif offset > self.highest_offset:
            self.highest_offset = offset
        self.offset, self.stale_below = offset, 0
        self.term = term  # Last, because the disk's thread must not see a new term with an old offset.

    def estimate(self, now: int) -> int:
        """Return the cluster time according to this member's clock, or 0 if the member cannot tell."""
        offset = self.offset
        return 0 if offset is None else min(max(0, now + offset), NEVER)

    def agreed_time(self, now: int, me: NodeId, quorums: tuple[tuple[NodeId, ...], ...], last_entry: Moment) -> int:
        """New leader: return the highest time that its own estimate and those of a majority have reached."""
        required = min(self.steady_since, last_entry)
        times = {voter: time for voter, (time, known) in self.estimates.items() if known >= required}
        times[me] = self.estimate(now)
        return min(times[me], acknowledged_by_majority(quorums, times, 0))
