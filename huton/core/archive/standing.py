"""Compare a data directory with the backups under its prefix.

Copies of a directory have the same cluster id, and issue the same revisions for different writes. Only their logs tell
them apart, because each entry has its own cluster time. The names of bases and segments identify an entry, and a
``Position`` does so for a scheduled backup. Without one, only a revision that is too high reveals another copy.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Literal

import attrs

from huton.core.archive.catalog import BASE
from huton.core.archive.history import History
from huton.core.archive.plan import choices, conflicts, head
from huton.core.archive.survey import TRIPWIRE_CLUSTER, Survey
from huton.core.bootstrap.force_new_cluster import REVISION_BUMP


@attrs.frozen
class LocalData:
    """What the data directory of the cluster *cluster_id* has.

    Attributes:
        history: that of the cluster's timeline, if it has one.
        last_write: see ``Revisions.last_write``.
        highest: the highest revision that a backup of this directory can have.
        has_entry: takes an index and a cluster time. It returns False if the log has another entry, or ends earlier.
        has_diverged: whether an earlier comparison has found that both it and a copy took writes.
        is_restored: whether the operator has created the directory with an explicit restore.
    """

    cluster_id: str
    history: History | None
    last_write: int
    highest: int
    has_entry: Callable[[int, int], Awaitable[bool]]
    has_diverged: bool = False
    is_restored: bool = False


@attrs.frozen
class Standing:
    """How a directory relates to its prefix. A *conflict* with an unrelated cluster does not count here.

    Attributes:
        is_outdated: whether the backups have continued without the directory.
        is_copy: whether a copy of the directory has continued them, under the same cluster id.
        is_backed_up: whether the backups provably have all writes of the outdated directory.
        has_source_continued: whether it is an explicit restore of the latest state, whose cluster has written since.
    """

    is_outdated: bool = False
    is_copy: bool = False
    is_backed_up: bool = False
    has_source_continued: bool = False


async def find_standing(survey: Survey, local: LocalData) -> Standing:
    """Compare *local* with *survey*, which includes its history. A brief survey may miss that it is backed up."""
    timeline, cluster = None if local.history is None else local.history.timeline, local.cluster_id[:8]
    if local.has_diverged and cluster in survey.last_writes():
        return Standing(is_outdated=True, is_copy=True)
    writer = next((name for name in reversed(survey.ends) if survey.has_write(name)), "")
    is_idle = timeline is not None and not timeline.counts_as_write and local.last_write <= timeline.floor
    stored = max(survey.last_writes().get(cluster, -1), survey.seen_by(writer).get(cluster, -1))
    is_copy, shared = await _compare_own_objects(survey, local)
    if is_copy:
        return Standing(is_outdated=True, is_copy=True, is_backed_up=is_idle or min(shared, stored) >= local.last_write)
    if _is_superseded(survey, local, writer):
        return Standing(is_outdated=True, is_backed_up=is_idle or stored >= local.last_write)
    return Standing()


def has_skipped_restore(survey: Survey, local: LocalData) -> bool:
    """Return whether *local* began empty and without backups, although the prefix has the data of another cluster."""
    # Each restore and each recovery raises the revisions, even in the releases without timelines.
    is_original = local.history is None and local.highest < REVISION_BUMP
    is_unknown = local.cluster_id[:8] not in survey.last_writes()
    return is_original and is_unknown and any(each.revision for each in choices(survey))


def compare_with_start(survey: Survey, history: History) -> Literal["behind", "level", "ahead"]:
    """Return where the backups end, relative to the state from which the timeline of *history* began.

    The timeline's own objects do not make them "ahead", and neither does anything else if it has no fork.
    """
    timeline, owner = history.timeline, head(survey)
    if timeline.fork is None:
        ends = [each for each in choices(survey) if not each.timeline or survey.has_write(each.timeline)]
        return "behind" if any(each.revision < history.seen.get(each.cluster, -1) for each in ends) else "level"
    if owner is None or owner.name < timeline.parent:
        return "behind"
    if owner.name != timeline.parent:
        return "level" if owner.name == timeline.name else "ahead"
    # Revisions cannot decide this. The fork's also counts expiries, and a segment's name may omit its own writes.
    last = survey.catalog(owner.name).last
    if last is None or last.last < timeline.fork.index - 1:
        return "behind"
    return "level" if last.last < timeline.fork.index else "ahead"


async def _compare_own_objects(survey: Survey, local: LocalData) -> tuple[bool, int]:
    """Return whether a copy has stored something that *local* lacks, and the last revision that both have stored."""
    own = {name for name, each in survey.timelines.items() if each.cluster_id == local.cluster_id}
    objects = sorted([each for name in own for each in survey.objects.get(name, [])], reverse=True)
    last_base = next((each.last for each in objects if each.kind == BASE), 0)
    # Segments may overlap, so a foreign one also hides those that end after its first entry.
    shared, foreign_from = -1, None
    for each in objects:
        if not await local.has_entry(each.last, each.stamp):
            foreign_from = min(each.first or each.last, foreign_from or each.last)
            shared = -1
        elif foreign_from is None or each.last < foreign_from:
            shared = max(shared, each.revision)
            if each.last <= last_base:
                break
    foreign_revision = -1
    for backup in survey.backups:
        if backup.cluster == local.cluster_id[:8] and (not backup.timeline or backup.timeline in own):
            positions = [each for each in survey.positions if each.describes(backup)]
            if backup.revision <= local.highest and all([await local.has_entry(*each.entry) for each in positions]):
                shared = max(shared, backup.revision)
                break
            foreign_revision = max(foreign_revision, backup.revision)
    if local.history is not None and not local.history.timeline.counts_as_write:
        shared = max(shared, local.history.timeline.floor)
    return foreign_from is not None or foreign_revision > shared, shared


def _is_superseded(survey: Survey, local: LocalData, writer: str) -> bool:
    """Return whether a related cluster has stored later writes. *writer* is the last timeline with a stored write."""
    cluster, last = local.cluster_id[:8], survey.timelines.get(writer)
    if last is not None and last.cluster_id == local.cluster_id:
        # Only a cluster without a timeline can have continued this one.
        return all(not each.timeline and each.cluster != cluster for each in choices(survey))
    if local.history is not None:
        timeline = local.history.timeline
        is_later = writer > timeline.name
        if last is not None and last.cluster == cluster and is_later:
            return True  # ``huton recover`` has replaced this cluster.
        # The operator has chosen the state of an explicit restore, although its source may have kept running.
        is_related = not timeline.counts_as_write and (is_later or not local.is_restored)
        if last is not None:
            if last.counts_as_write and survey.has_write(timeline.name):
                is_related = False  # It may have begun beside this cluster's backups, so its history decides.
            is_related |= cluster in survey.seen_by(writer) or last.line == timeline.line
            is_related |= is_later and _may_have_missed(survey.histories.get(writer), local.history)
        if is_related or last is not None:
            return is_related and bool(conflicts(survey, timeline))
    # A recovered cluster has the lost one's name, and supersedes its backups.
    if any(each.cluster == cluster and each.cluster_id != local.cluster_id for each in survey.timelines.values()):
        return False
    lineage = survey.lineage()
    successors = [lineage.first[each.cluster] for each in lineage.heads() if each.cluster != cluster]
    is_continued = cluster in lineage.last and any(lineage.continues(new, lineage.last[cluster]) for new in successors)
    return is_continued or cluster in survey.seen_by(writer)


def _may_have_missed(later: History | None, own: History) -> bool:
    """Return whether a *later* timeline may be a successor although its history does not say so. None is a lost one.

    A successor cannot see a cluster that has stored nothing yet. It then starts from the backups that *own* replaced.
    """
    was_latest = all(each.name < own.timeline.name for each in own.others)
    return was_latest and (later is None or not _sources(own).isdisjoint(_sources(later)))


def _sources(history: History) -> set[str | tuple[int, int]]:
    """Return the clusters that *history* continues or replaces, and their lines, which are remembered for longer."""
    lines = {each.line for each in history.others if each.cluster in history.seen}
    return (history.seen.keys() - {TRIPWIRE_CLUSTER}) | lines
