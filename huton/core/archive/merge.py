"""Merge small segments. With restore on start, each commit stores one, and a start has to list and fetch them.

A merged segment is an ordinary one that overlaps its sources, so it may be stored at any time.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping
from contextlib import suppress
from typing import BinaryIO, Final

import attrs
from msgspec.structs import replace

from huton.core.archive.catalog import SEGMENT, Archived
from huton.core.archive.formats import (
    SegmentHeader,
    compress_entries,
    encode_entries,
    encode_header,
    read_entries,
    read_header,
    wall_time_ms,
)
from huton.core.archive.survey import Survey
from huton.core.raft.types import Entry
from huton.errors import CorruptRecord, FormatTooNew

MERGED_BYTES: int = 4 << 20
"""A merge takes no further segment once its sources, or their entries, have this size."""

OFFSET_NS_MAX: Final = 1_000_000
"""A segment has one offset for the wall-clock times of its entries. Those of its sources differ by at most this."""


def plan_merges(survey: Survey, timeline: str, finished: Container[str]) -> list[list[Archived]]:
    """Return groups of adjacent segments of *timeline* and its ancestors, without those whose paths are *finished*."""
    groups: list[list[Archived]] = []
    for owner, objects in survey.ancestry(timeline):
        # A timeline ignores those of its parent's segments that reach beyond the fork.
        forks = {each.fork.index for each in survey.timelines.values() if each.fork and each.parent == owner.name}
        # The last segment stays. A listing that misses both a merge and its sources then shows a gap, and no early end.
        tail = max([each for each in objects if each.kind == SEGMENT], default=None)
        end = size = -1
        for each in sorted(objects, key=lambda each: (each.first, -each.last, each)):
            if tail is None or each.kind != SEGMENT or each.last >= tail.first or each.path in finished:
                continue
            if each.first > end and (each.first > end + 1 or each.first in forks or size >= MERGED_BYTES):
                groups.append([])
                size = 0
            groups[-1].append(each)
            end, size = max(end, each.last), size + each.size
    for group in groups:
        # A large segment is rewritten only if that at least doubles it.
        while len(group) > 1 and group[0].last < group[1].first and 2 * group[0].size > sum(s.size for s in group):
            del group[0]
    return [group for group in groups if len(group) > 1]


@attrs.define
class Merge:
    """The entries of the *sources*, which continue or repeat each other.

    Attributes:
        is_full: whether a later merge could not append to the result either.
    """

    sources: list[Archived]
    header: SegmentHeader
    entries: list[Entry]
    size: int
    is_full: bool = False

    def agrees_with(self, header: SegmentHeader, entries: list[Entry]) -> bool:
        """Return whether a segment that begins within the entries, or right after them, is part of the same log."""
        start = header.first - self.header.first
        stamp = self.entries[start - 1].stamp if start else self.header.previous_stamp
        repeated = self.entries[start : start + len(entries)]
        is_continuous = (header.cluster_id, header.previous_stamp) == (self.header.cluster_id, stamp)
        return is_continuous and repeated == entries[: len(repeated)]

    def add(self, segment: Archived, header: SegmentHeader, entries: list[Entry]) -> None:
        self.sources.append(segment)
        if new := entries[self.header.last + 1 - header.first :]:
            self.entries += new
            self.size += sum([len(each.data) for each in new])
            old = self.header
            self.header = replace(
                header, first=old.first, previous_stamp=old.previous_stamp, wall_offset=old.wall_offset
            )

    def encode(self) -> tuple[Archived, bytes]:
        """Return the merged segment and its content, or the first source and b"" if that has all the entries."""
        first, stamp = self.sources[0], self.entries[-1].stamp
        if first.last == self.header.last:
            return first, b""
        content = encode_header(self.header) + compress_entries([encode_entries(self.entries)])
        revision, time_ms = max([each.revision for each in self.sources]), wall_time_ms(stamp, self.header.wall_offset)
        merged = attrs.evolve(first, last=self.header.last, stamp=stamp, revision=revision, time_ms=time_ms)
        return attrs.evolve(merged, size=len(content)), content


def merge_group(contents: Mapping[Archived, BinaryIO | None]) -> Iterator[Merge]:
    """Yield the merges of a result of ``plan_merges``, with the *contents* of its segments. None is a missing one.

    They end before a damaged segment, which may have the name that a merge of the later ones would get.
    """
    merge: Merge | None = None
    for segment, content in contents.items():
        if content is None:
            continue
        if (decoded := decode_segment(segment, content)) is None:
            return
        header, entries = decoded
        if merge is not None and header.first <= merge.header.last + 1:
            if not merge.agrees_with(header, entries):
                return  # Two copies of a directory have stored them, and only a replay can tell which one counts.
            has_jumped = abs(header.wall_offset - merge.header.wall_offset) > OFFSET_NS_MAX
            if not has_jumped and (header.first <= merge.header.last or merge.size < MERGED_BYTES):
                merge.add(segment, header, entries)
                continue
        if merge is not None:
            merge.is_full = True
            yield merge
        merge = Merge([segment], header, entries, sum([len(each.data) for each in entries]))
    if merge is not None:
        yield merge


def decode_segment(segment: Archived, file: BinaryIO) -> tuple[SegmentHeader, list[Entry]] | None:
    with suppress(CorruptRecord, FormatTooNew):
        header, entries = read_header(file, SegmentHeader), read_entries(file)
        if (header.first, header.last, len(entries)) == (segment.first, segment.last, segment.last - segment.first + 1):
            return header, entries
    return None
