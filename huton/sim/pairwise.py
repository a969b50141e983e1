"""Pairwise coverage, which measures how often rare conditions coincide. Many bugs need two or three at once.

A run records which factors (features, faults and rare events) were active at the same time. A feature is active for the
whole run, a fault for its duration, and an event for one election timeout. A campaign merges the records of its runs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from itertools import combinations
from typing import Final

import attrs

from huton.sim.events import EVENTS, SITUATIONS
from huton.sim.fault_kinds import FAULTS
from huton.sim.options import MS, SECOND, Options

FEATURES: Final[Mapping[str, Callable[[Options], bool]]] = {
    "five members": lambda options: options.nodes >= 5,
    "ill members": lambda options: bool(options.core),
    "lost messages": lambda options: options.network.loss > 0,
    "doubled messages": lambda options: options.network.double > 0,
    "late messages": lambda options: options.network.straggle > 0,
    "slow network": lambda options: options.network.delay_ns >= 20 * MS,
    "slow disks": lambda options: options.disk.slow > 0 or options.disk.sync_ns >= 10 * MS,
    "short log": lambda options: options.log_entries_kept <= 100 or options.log_bytes_kept <= 2_000,
    "slow transfers": lambda options: options.chunk_ns >= 20 * MS,
    "small messages": lambda options: options.append_bytes_max <= 1_000,
    "few in flight": lambda options: options.inflight_messages_max <= 8 or options.inflight_bytes_max <= 500,
    "brief sessions": lambda options: options.session_idle_ns <= 2 * SECOND,
    "unlike clocks": lambda options: options.clocks.drift > 0,
    "bursts": lambda options: options.workload.burst > 1,
}
"""The features (optional settings that last for a whole run), each with a function that detects it in the options."""

FREQUENT_EVENTS: Final = frozenset(
    {
        *("append_sent", "append_acked", "committed", "before_sync", "after_sync", "log_read", "compacted"),
        *("checkpoint_begun", "checkpoint_done", "write_answered", "forwarded", "read_served", "left_ill"),
        *SITUATIONS,
    }
)
"""The events that pairwise coverage omits, because they occur constantly or are combinations themselves."""

RARE_EVENTS: Final = tuple(event for event in EVENTS if event not in FREQUENT_EVENTS)
"""The events that pairwise coverage tracks."""

FACTORS: Final = (*FEATURES, *RARE_EVENTS, *FAULTS)
"""All tracked features, events and faults, in order of their bit numbers."""

FACTOR_INDEX: Final = {name: number for number, name in enumerate(FACTORS)}


MISSING_PAIRS_SHOWN: Final = 3
"""The maximum number of uncovered pairs that the coverage summary lists.

A pair of features, faults or events is uncovered if the two were never active at the same time.
"""


class PairwiseCoverage:
    """Records which factors (features, faults and rare events) were active at the same time in one run."""

    def __init__(self, options: Options) -> None:
        self._window_ns = options.election_timeout_ns
        self._feature_mask = sum(1 << FACTOR_INDEX[name] for name, has in FEATURES.items() if has(options))
        # For each event and fault: when it stops being active, and a bit mask of the factors it overlapped with.
        self._active_until = dict.fromkeys((*RARE_EVENTS, *FAULTS), -1)
        self._overlaps = dict.fromkeys((*RARE_EVENTS, *FAULTS), 0)

    def record(self, now: int, name: str, duration_ns: int = 0) -> None:
        """Record an occurrence of the fault or rare event *name*."""
        until = self._active_until
        covered = self._overlaps[name] | self._feature_mask
        for other, end in until.items():
            if end >= now:
                covered |= 1 << FACTOR_INDEX[other]
        self._overlaps[name] = covered | 1 << FACTOR_INDEX[name]
        until[name] = max(until[name], now + max(duration_ns, self._window_ns))

    def __str__(self) -> str:
        """Return a hexadecimal bit mask of the pairs of factors (features, faults or events) that were active together.

        Each factor also has a bit for the pair (factor, factor), which is set if the factor occurred at all. See
        ``CampaignCoverage`` for the layout.
        """
        rows = {number: self._feature_mask for number in range(len(FEATURES)) if self._feature_mask >> number & 1}
        rows |= {FACTOR_INDEX[name]: covered for name, covered in self._overlaps.items()}
        pairs = 0
        for number, covered in rows.items():
            for other in _set_bits(covered):
                pairs |= 1 << (max(number, other) * len(FACTORS) + min(number, other))
        return f"{pairs:x}"


@attrs.define
class CampaignCoverage:
    """The combinations of factors (features, faults and rare events) that the runs of a campaign have covered.

    Attributes:
        pairs: one bit per pair of factors, at position ``higher * len(FACTORS) + lower``, where *higher* and *lower*
            are the two indexes in ``FACTORS``.
        triples: for each pair of features, a bit mask of the events and faults seen in runs with both features.
    """

    pairs: int = 0
    triples: dict[tuple[int, int], int] = attrs.Factory(dict)

    def add(self, encoded: str) -> None:
        """Add the coverage of one run, given as the hexadecimal bit mask that ``PairwiseCoverage`` produces."""
        pairs = int(encoded, 16)
        self.pairs |= pairs
        present = _present_factors(pairs)
        features = [number for number in present if number < len(FEATURES)]
        event_mask = sum(1 << number for number in present[len(features) :])
        for pair in combinations(features, 2):
            self.triples[pair] = self.triples.get(pair, 0) | event_mask

    def missing_pairs(self) -> list[tuple[str, str]]:
        """Return the pairs of factors (features, faults or events) that both occurred, but never at the same time."""
        pairs = combinations(_present_factors(self.pairs), 2)
        return [
            (FACTORS[first], FACTORS[second])
            for first, second in pairs
            if not self.pairs >> _pair_bit(first, second) & 1
        ]

    def summary(self) -> str:
        """Return the coverage figures as one line of text."""
        present = _present_factors(self.pairs)
        features = sum(number < len(FEATURES) for number in present)
        pairs = len(present) * (len(present) - 1) // 2
        triples = features * (features - 1) // 2 * (len(present) - features)
        covered = sum(event_mask.bit_count() for event_mask in self.triples.values())
        missing = self.missing_pairs()
        never = (
            f"; missing: {', '.join(' and '.join(pair) for pair in missing[:MISSING_PAIRS_SHOWN])}" if missing else ""
        )
        return f"coverage: {pairs - len(missing):,} of {pairs:,} pairs, {covered:,} of {triples:,} triples{never}"


def _pair_bit(first: int, second: int) -> int:
    """Return the bit position of a pair of indexes into ``FACTORS``. *second* must not be lower than *first*."""
    return second * len(FACTORS) + first


def _present_factors(pairs: int) -> list[int]:
    """Return the indexes in ``FACTORS`` of the features, events and faults that the bit mask *pairs* records."""
    return [number for number in range(len(FACTORS)) if pairs >> _pair_bit(number, number) & 1]


def _set_bits(mask: int) -> Iterator[int]:
    while mask:
        lowest = mask & -mask
        yield lowest.bit_length() - 1
        mask ^= lowest
