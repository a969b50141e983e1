"""Choose among the backups of clusters without a timeline, as huton 0.5 did. These rules must not change.

Such backups come from huton 0.4 and 0.5, or from a node that only has a ``backup_dir``. Only huton 0.5 wrote markers.

Each restore creates a new cluster, so a prefix collects the backups of several. Revisions order the backups of one
cluster. Two kinds of empty objects, the *markers*, relate the clusters:

    huton-NEW-replaces-OLD-REVISION.lineage    NEW supersedes the backups of OLD up to REVISION
    huton-NEW-unchanged-REVISION.lineage       up to REVISION, NEW has only the data that it restored

A *head* is the last backup of a cluster that nothing supersedes. If a prefix has several heads, each may hold writes
that the others lack, and only the operator can choose.

The end of an archive counts as a backup. The caller passes it as the name of one, but with the suffix ``.archive``.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import datetime  # noqa: TID251  # only parses a given time
from typing import Final

import attrs

from huton._util.object_url import archive_name
from huton.core.archive.catalog import format_time
from huton.core.bootstrap.force_new_cluster import REVISION_BUMP

BACKUP: Final = re.compile(r"huton-([0-9a-f]{8})-([0-9]{8}T[0-9]{6}Z)-([0-9]+)\.(backup|archive)")
REPLACES: Final = re.compile(r"huton-([0-9a-f]{8})-replaces-([0-9a-f]{8})-([0-9]+)\.lineage")
UNCHANGED: Final = re.compile(r"huton-([0-9a-f]{8})-unchanged-([0-9]+)\.lineage")

CHOICES_MAX: Final = 10
"""How many heads an error lists."""


def archive_position(cluster: str, time_ms: int, revision: int) -> str:
    """Return the name that stands for a position in an archive."""
    return f"huton-{cluster}-{re.sub('[-:]', '', format_time(time_ms)[:19])}Z-{revision}.archive"


@attrs.frozen(order=True)
class ListedBackup:
    """What the name of a backup says. Within one cluster, the order holds even if the wall clock has jumped."""

    revision: int
    written_s: int
    cluster: str
    name: str


def list_backups(names: Iterable[str]) -> list[ListedBackup]:
    """Return the backups among *names*, highest revision first."""
    backups = []
    for name in names:
        if match := BACKUP.fullmatch(name):
            with suppress(ValueError):
                written_s = int(datetime.fromisoformat(match[2]).timestamp())
                stored_as = name if match[4] == "backup" else archive_name(match[1])
                backups.append(ListedBackup(int(match[3]), written_s, match[1], stored_as))
    return sorted(backups, reverse=True)


def select_backup(names: Iterable[str], before: float | None = None) -> ListedBackup:
    """Return the latest backup among *names*, or the latest one from *before* that time.

    Raises:
        OSError: there is no backup, or there are several heads.
    """
    return only_choice(Lineage(names, before).heads(), is_limited=before is not None)


def only_choice[B: ListedBackup](heads: Sequence[B], *, is_limited: bool = False) -> B:
    """Return the only one of *heads*, or raise ``OSError``. *is_limited* says that later backups were left out."""
    if not heads:
        which = "from before the given time" if is_limited else "named huton-CLUSTER-TIME-REVISION.backup"
        raise FileNotFoundError(errno.ENOENT, f"there is no backup {which}")
    if len(heads) > 1:
        choices = ", ".join([head.name for head in heads[:CHOICES_MAX]])
        raise OSError(
            errno.EINVAL,
            f"there are backups of {len(heads)} clusters, and none continues all the others. "
            f"Choose one, and add its name to the URL or path: {choices}{', ...' if len(heads) > CHOICES_MAX else ''}",
        )
    return heads[0]


class Lineage:
    """The relations between the clusters that wrote *names*. Backups from the time *before* on do not count.

    Attributes:
        first, last: each cluster's backups with the lowest and the highest revision.
        replaced: for each cluster with such markers, the clusters that it supersedes, and up to which revision.
        unchanged: the revisions in each cluster's markers of that kind.
    """

    def __init__(self, names: Iterable[str], before: float | None = None) -> None:
        names = list(names)
        backups = [backup for backup in list_backups(names) if before is None or backup.written_s < before]
        self.first: Final = {backup.cluster: backup for backup in backups}
        self.last: Final = {backup.cluster: backup for backup in reversed(backups)}
        self.replaced: Final[dict[str, dict[str, int]]] = {}
        self.unchanged: Final[dict[str, list[int]]] = {}
        for name in names:
            if match := REPLACES.fullmatch(name):
                revisions = self.replaced.setdefault(match[1], {})
                revisions[match[2]] = max(int(match[3]), revisions.get(match[2], 0))
            elif match := UNCHANGED.fullmatch(name):
                self.unchanged.setdefault(match[1], []).append(int(match[2]))

    def heads(self) -> list[ListedBackup]:
        """Return the heads, highest revision first."""
        changed = [cluster for cluster in self.last if not self._is_unchanged(cluster)]
        # An unchanged cluster counts only if its data is nowhere else.
        present = self.last.keys() | self._superseded(changed).keys()
        clusters = [each for each in self.last if each in changed or present.isdisjoint(self.replaced.get(each, {}))]
        superseded = self._superseded(clusters)
        unmarked = [cluster for cluster in clusters if cluster not in self.replaced]
        heads = [
            old
            for old in clusters
            if self.last[old].revision > superseded.get(old, -1)
            and not any(self.continues(self.first[new], self.last[old]) for new in unmarked)
        ]
        # Markers that contradict each other decide nothing.
        return sorted([self.last[cluster] for cluster in heads or self.last], reverse=True)

    def _is_unchanged(self, cluster: str) -> bool:
        return self.last[cluster].revision <= max(self.unchanged.get(cluster, [-1]))

    def _superseded(self, clusters: list[str]) -> dict[str, int]:
        """Return up to which revision *clusters* supersede each other one, also through clusters without backups."""
        superseded: dict[str, int] = {}
        pending = list(clusters)
        while pending:
            for old, revision in self.replaced.get(pending.pop(), {}).items():
                if old not in superseded:
                    pending.append(old)
                superseded[old] = max(revision, superseded.get(old, 0))
        return superseded

    def continues(self, first: ListedBackup, last: ListedBackup) -> bool:
        """Return whether the cluster whose first backup is *first* supersedes *last*, another cluster's last one.

        Without markers, a cluster's revisions tell how many restores led to it. They do not tell what was restored, so
        the times must agree. A wrong clock can thus prevent a choice, but cannot select an ancestor.
        """
        if first.cluster in self.replaced:
            return last.revision <= self._superseded([first.cluster]).get(last.cluster, -1)
        return first.revision // REVISION_BUMP > last.revision // REVISION_BUMP and first.written_s >= last.written_s
