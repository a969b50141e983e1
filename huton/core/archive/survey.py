"""What one listing of a prefix shows. ``huton.core.archive.plan`` draws the conclusions."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import pairwise
from typing import Final

import attrs

from huton._util.object_url import ARCHIVE_NAME, archive_name
from huton.core.archive.catalog import (
    BASE,
    BASES,
    FORK,
    SEGMENT,
    SEGMENTS,
    Archived,
    Catalog,
    correct_times,
    parse_archived,
)
from huton.core.archive.history import TIMELINE_OBJECT, TIMELINES, History, Timeline
from huton.core.archive.lineage import Lineage, ListedBackup, archive_position, list_backups

BASES_PARSED: Final = 3

REVISION_MAX: Final = 10**16
"""huton did not write a name with a higher revision."""

POSITION: Final = re.compile(TIMELINES + r"([0-9]{20}-[0-9a-f]{32})\.([0-9]+)-([0-9]+)-([0-9]+)-([0-9]+)\.position")

TRIPWIRE_CLUSTER: Final = "ffffffff"
"""huton 0.5 cannot see timelines. It refuses to restore from a prefix that has the archive of this unreal cluster."""


@attrs.frozen(order=True)
class Source(ListedBackup):
    """A backup, or the end of an archive. Of two sources of one *cluster*, the greater one is better to restore.

    Attributes:
        revision: that of its last write.
        timeline: the name of its timeline, or "" if it has none, like the objects of huton 0.4 and 0.5.
        name: selects it in a URL or a path.
    """

    # All fields are repeated, because their order decides comparisons.
    revision: int
    is_archive: bool
    timeline: str
    written_s: int
    cluster: str
    name: str

    @classmethod
    def from_listed(cls, listed: ListedBackup, timeline: str = "") -> Source:
        is_archive = listed.name == archive_name(listed.cluster)
        return cls(listed.revision, is_archive, timeline, listed.written_s, listed.cluster, listed.name)


@attrs.frozen
class Position:
    """An empty object that gives the index and the cluster time of a log *entry* by which a backup was complete."""

    timeline: str
    written_s: int
    revision: int
    entry: tuple[int, int]

    @property
    def path(self) -> str:
        return f"{TIMELINES}{self.timeline}.{self.written_s}-{self.revision}-{self.entry[0]}-{self.entry[1]}.position"

    def describes(self, backup: Source) -> bool:
        return (self.revision, self.written_s, self.timeline) == (backup.revision, backup.written_s, backup.timeline)


class Survey:
    """The *names* directly under a prefix, and the *sizes* of the objects in its folder of timelines, by path.

    Args:
        is_brief: leave most segments before the last few bases unparsed. A day can have 86,400 of them, which would
            stall a running node. Such a survey cannot restore earlier moments.

    Attributes:
        paths: the keys of *sizes*, in order.
        claims: the floor of each claim, by path.
        history_sizes: the listed histories, by the name of their timeline.
        histories: those that were read. A damaged one is None.
        timelines: by name, in order. One that no history describes has the default attributes.
        described: the names of the others.
        objects: the objects in each timeline's own folder.
        unparsed: the paths of the other segments, by the folder of their timeline.
        backups: the scheduled backups, highest revision first.
        positions: where sole members wrote them.
        ends: the best source of each timeline that has one, in the order of the timelines.
        old_archives: the archives without a timeline, by cluster.
    """

    def __init__(self, names: Iterable[str], sizes: Mapping[str, int], *, is_brief: bool = False) -> None:
        self.names: Final = list(names)
        self.claims: Final[dict[str, int]] = {}
        self.history_sizes: Final[dict[str, int]] = {}
        self.histories: Final[dict[str, History | None]] = {}
        self.timelines: dict[str, Timeline] = {}
        self.described: Final[set[str]] = set()
        self.objects: Final[dict[str, list[Archived]]] = {}
        self.old_archives: Final[dict[str, Catalog]] = {}
        self.unparsed: Final[dict[str, list[str]]] = {}
        self.positions: Final[list[Position]] = []
        self.paths = paths = sorted(sizes)
        bases = [path for path in paths if path.endswith(BASE)]
        recent = bases[-BASES_PARSED].replace(BASES, SEGMENTS) if is_brief and len(bases) >= BASES_PARSED else ""
        for path, following in pairwise([*paths, ""]):
            folder, is_segment, _ = path.partition(SEGMENTS)
            if is_segment and path < recent and following.startswith(folder) and following.endswith(SEGMENT):
                self.unparsed.setdefault(folder, []).append(path)
            else:
                self._add_object(path, sizes[path])
        self._archive_ends = list(self._find_archive_ends())
        self._assign_backups()

    def _add_object(self, path: str, size: int) -> None:
        match = TIMELINE_OBJECT.match(path)
        if match is None:
            if position := POSITION.fullmatch(path):
                written_s, revision, index, stamp = map(int, position.groups()[1:])
                self.positions.append(Position(position[1], written_s, revision, (index, stamp)))
            return
        name, rest = match["timeline"], path[match.end() :]
        if match["kind"] + rest == "claim":
            self.claims[path] = int(match["floor"])
            return
        if match["kind"] + rest == "history":
            self.history_sizes[name] = size
        elif archived := parse_archived(rest, size, match[0]):
            self.objects.setdefault(name, []).append(archived)
        self.timelines[name] = Timeline(int(match["floor"]), match["id"])

    def _find_archive_ends(self) -> Iterator[Source]:
        for name, objects in self.objects.items():
            catalog, cluster = Catalog(objects), self.timelines[name].cluster
            if last := catalog.last:
                yield Source(
                    catalog.revision_at(last), True, name, last.time_ms // 1000, cluster, archive_name(cluster)
                )

    def add_history(self, name: str, history: History | None) -> None:
        """Add the *history* of the timeline *name*."""
        self.histories[name] = history
        if history is not None:
            described = {each.name: each for each in (*history.others, history.timeline)}
            self.timelines = dict(sorted((self.timelines | described).items()))
            self.described.update(described)
            self._assign_backups()

    def _assign_backups(self) -> None:
        of_cluster: dict[str, list[Timeline]] = {}
        for timeline in self.timelines.values():
            of_cluster.setdefault(timeline.cluster, []).append(timeline)
        self.backups: list[Source] = []
        for listed in list_backups(self.names):
            begun = [each.name for each in of_cluster.get(listed.cluster, []) if each.floor <= listed.revision]
            self.backups.append(Source.from_listed(listed, max(begun, default="")))
        ends = {each.timeline: each for each in sorted(self.backups + self._archive_ends) if each.timeline}
        self.ends = dict(sorted(ends.items()))

    def has_write(self, name: str) -> bool:
        """Return whether the timeline *name* has stored a write. Otherwise, it is *idle*."""
        timeline, end = self.timelines[name], self.ends.get(name)
        return end is not None and (timeline.counts_as_write or end.revision > timeline.floor)

    def has_base(self, name: str) -> bool:
        return any(each.kind == BASE for each in self.objects.get(name, []))

    def seen_by(self, name: str) -> dict[str, int]:
        history = self.histories.get(name)
        return {} if history is None else history.seen

    def last_writes(self) -> dict[str, int]:
        """Return the highest stored revision of each cluster."""
        sources = [*self.ends.values(), *map(Source.from_listed, self.lineage().last.values())]
        return {each.cluster: each.revision for each in sorted(sources)}

    def highest_number(self) -> int:
        """Return the highest revision or floor, or -1 if there is none."""
        floors = [*self.claims.values(), *[each.floor for each in self.timelines.values()]]
        return max([*floors, *[each for each in self.last_writes().values() if each < REVISION_MAX]], default=-1)

    def ancestry(self, name: str) -> Iterator[tuple[Timeline, list[Archived]]]:
        """Yield the timeline *name* and then its ancestors, each with those of its objects that lead to *name*."""
        fork = None
        while timeline := self.timelines.get(name):
            yield timeline, [each for each in self.objects.get(name, []) if fork is None or each.last < fork.index]
            name, fork = timeline.parent if timeline.parent < name else "", timeline.fork

    def catalog(self, name: str) -> Catalog:
        """Return the log of the timeline *name*, with what it shares with its ancestors."""
        objects: list[Archived] = []
        for timeline, own in self.ancestry(name):
            objects += own
            if (fork := timeline.fork) is None:
                break
            objects.append(
                Archived(fork.index, fork.index, fork.stamp, timeline.floor, fork.time_ms, FORK, 0, begins=timeline)
            )
        return Catalog(correct_times(sorted(objects)))

    # ------------------------------------------------------------------ clusters without a timeline

    def old_archive_clusters(self) -> list[str]:
        """Return the clusters that have an archive's folder directly under the prefix."""
        matches = [ARCHIVE_NAME.fullmatch(name[:-1]) for name in self.names if name.endswith("/")]
        return [match[1] for match in matches if match and match[1] != TRIPWIRE_CLUSTER]

    def old_names(self, time_ms: int | None = None) -> list[str]:
        """Return the names for ``Lineage``, as of the moment *time_ms* if that is given."""
        hidden = {
            each.name
            for each in self.backups
            if each.timeline or (time_ms is not None and each.written_s >= time_ms // 1000)
        }
        return [name for name in self.names if name not in hidden] + [
            archive_position(cluster, last.time_ms, catalog.revision_at(last))
            for cluster, catalog in self.old_archives.items()
            if (last := catalog.last_until(time_ms))
        ]

    def lineage(self) -> Lineage:
        return Lineage(self.old_names())
