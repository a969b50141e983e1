"""What an archive can restore. The names of its objects are the only input.

    bases/LAST-0-STAMP-REVISION-TIME.base              the state after the entry LAST
    segments/LAST-FIRST-STAMP-REVISION-TIME.segment    the entries FIRST to LAST

Objects never change, and segments may overlap. A segment ends in ``.pending`` instead if its writer was still uploading
the base that it follows. Its entries did not count as shipped then, so a restore may ignore it if that base is missing.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta  # noqa: TID251  # only formats and parses given times
from itertools import accumulate, pairwise
from typing import Final

import attrs

from huton.core.archive.history import Timeline

BASE: Final = "base"
SEGMENT: Final = "segment"
PENDING: Final = "pending"
FORK: Final = "fork"

BASES: Final = "bases/"
SEGMENTS: Final = "segments/"

NAME: Final = re.compile(
    r"(?:bases|segments)/(\d{20})-(\d+)-(\d+)-(\d+)-(\d{8}T\d{6}\.\d{3}Z)\.(base|segment|pending)", re.ASCII
)

JUMP_MS: Final = 1_000
"""A larger change between the wall clock and cluster time is a jump."""

COURSES_MAX: Final = 16
"""A clock that has jumped this often is no longer expected to return."""

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
MILLISECOND: Final = timedelta(milliseconds=1)


def format_time(time_ms: int) -> str:
    """Return a Unix time in the form that ``huton restore --at`` accepts."""
    return (EPOCH + time_ms * MILLISECOND).isoformat(timespec="milliseconds").replace("+00:00", "Z")


@attrs.frozen(order=True)
class Archived:
    """One object of an archive.

    Attributes:
        last, first: the indexes of its last and first entry. *first* is 0 for a base.
        stamp: the cluster time of the last entry. It tells the entries of two copies of a data directory apart.
        revision: a lower bound on the revision of the last write.
        time_ms: the wall-clock time of the last entry, since 1970.
        size: in bytes.
        correction_ms: what ``correct_times`` has added to the time in the name.
        folder: the path of the archive in which it was listed.
        begins: for the kind ``FORK``, the timeline whose first entry this stands for. No such object is stored.
    """

    last: int
    first: int
    stamp: int
    revision: int
    time_ms: int
    kind: str
    size: int
    correction_ms: int = 0
    folder: str = attrs.field(default="", eq=False)
    begins: Timeline | None = attrs.field(default=None, eq=False)

    @property
    def path(self) -> str:
        return self.folder + self.name

    @property
    def name(self) -> str:
        time = format_time(self.time_ms - self.correction_ms).replace("-", "").replace(":", "")
        folder = BASES if self.kind == BASE else SEGMENTS
        return f"{folder}{self.last:020}-{self.first}-{self.stamp}-{self.revision}-{time}.{self.kind}"


def parse_archived(name: str, size: int, folder: str = "") -> Archived | None:
    """Return what the *name* of an object says, or None if huton did not write it."""
    if match := NAME.fullmatch(name):
        with suppress(ValueError):
            last, first, stamp, revision = map(int, match.groups()[:4])
            time_ms = (datetime.fromisoformat(match[5]) - EPOCH) // MILLISECOND
            return Archived(last, first, stamp, revision, time_ms, match[6], size, 0, folder)
    return None


def replay_cost(objects: Sequence[Archived]) -> int:
    """Return how many entries take as long as the replay of a base and its segments, which are the *objects*."""
    commands = sum([max(0, new.revision - old.revision) for old, new in pairwise(objects) if new.kind != FORK])
    # 8 batched commands, 10 kB of a segment or 1/200 of its request take as long as an entry.
    transfers = sum([200 + each.size // 10_000 for each in objects[1:] if each.kind != FORK])
    return objects[-1].last - objects[0].last + commands // 8 + transfers


def correct_times(objects: list[Archived]) -> list[Archived]:
    """Return the ordered *objects* with the times that a wall clock would have given them without leaving its course.

    The wall clock normally keeps its offset from cluster time. If it returns to an earlier offset, it was wrong since.
    """
    offsets: list[int] = []
    # The offsets that the clock may yet return to, each with the number of objects up to its last one.
    courses: list[tuple[int, int]] = []
    for each in objects:
        offset = each.time_ms - each.stamp // 10**6
        level = next((n for n, course in enumerate(courses) if abs(course[0] - offset) <= JUMP_MS), len(courses))
        if level < len(courses) - 1:
            offsets[courses[level][1] :] = [offset] * (len(offsets) - courses[level][1])
        offsets.append(offset)
        courses[level:] = [(offset, len(offsets))]
        del courses[:-COURSES_MAX]
    times = [each.stamp // 10**6 + offset for each, offset in zip(objects, offsets, strict=True)]
    return [
        each if time == each.time_ms else attrs.evolve(each, time_ms=time, correction_ms=time - each.time_ms)
        for each, time in zip(objects, times, strict=True)
    ]


class Catalog:
    """The *objects* of one archive.

    Attributes:
        bases, segments: ordered by their last entries.
        ranges: the runs of objects without a gap. Each begins with a base.
        last: the object that a restore of the latest state must reach. It is in no range if another one is missing.
    """

    def __init__(self, objects: Iterable[Archived]) -> None:
        self._objects = sorted(objects)
        self.bases: Final = [each for each in self._objects if each.kind == BASE]
        self.segments: Final = [each for each in self._objects if each.kind != BASE]
        self._ends = [segment.last for segment in self.segments]
        self.ranges: Final[list[list[Archived]]] = []
        for each in sorted(self._objects, key=lambda each: each.first or each.last + 0.5):
            self._extend_ranges(each)
        shipped = [each for each in self.segments if each.kind == SEGMENT]
        self.last: Final = max([*shipped[-1:], *[run[-1] for run in self.ranges]], default=None)

    def _extend_ranges(self, each: Archived) -> None:
        """Add an object that begins no earlier than those before it."""
        if self.ranges and (each.first - 1 if each.first else each.last) <= self.ranges[-1][-1].last:
            if each.last > self.ranges[-1][-1].last:
                self.ranges[-1].append(each)
        elif each.kind == BASE:
            # A segment may begin before the base, and end after it.
            self.ranges.append([each, *sorted(self.containing(each.last + 1))[-1:]])

    def containing(self, index: int) -> Iterator[Archived]:
        """Yield the segments that have the entry *index*."""
        for position in range(bisect_right(self._ends, index - 1), len(self.segments)):
            if self.segments[position].first <= index:
                yield self.segments[position]

    def revision_at(self, position: Archived) -> int:
        """Return a lower bound on the revision of the last write up to the end of *position*."""
        return max(each.revision for each in self._objects if each.last <= position.last)

    def leading_to(self, index: int) -> list[Archived]:
        """Return the nearest base and the segments that a replay up to *index* reads, or [] if one is missing."""
        base = max([each for each in self.bases if each.last <= index], default=None)
        if base is None or not any(run[0].last <= base.last and index <= run[-1].last for run in self.ranges):
            return []
        return [base, *[each for each in self.segments if base.last < each.last <= index]]

    def last_until(self, time_ms: int | None) -> Archived | None:
        """Return the last object that ends by *time_ms*, or ``last`` for None.

        After a lasting jump of the wall clock, the times may disagree with the order of the log. The result is then
        the position that the fewest objects contradict.
        """
        if time_ms is None or self.last is None:
            return self.last
        objects = [each for each in self._objects if each.last <= self.last.last]
        votes = list(accumulate([1 if each.time_ms <= time_ms else -1 for each in objects], initial=0))
        count = max(range(len(votes)), key=votes.__getitem__)
        return objects[count - 1] if count else None
