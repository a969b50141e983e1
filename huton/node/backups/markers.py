"""Write one cluster's lineage markers, and find competing clusters. ``huton.node.backups.lineage`` explains both."""

from __future__ import annotations

from huton.bootstrap.force_new_cluster import REVISION_BUMP
from huton.config import Config
from huton.node.backups.archive_store import DirectoryStore, Store, archive_positions, read_catalogs
from huton.node.backups.directory import BackupDirectory, BackupFile, NewFile
from huton.node.backups.lineage import Lineage, replaces_marker, unchanged_marker
from huton.node.backups.restore import Origin

__all__ = ["MarkedDirectory", "Markers"]


class Markers:
    """The markers of the cluster *cluster_id* in *store*. Each method may raise ``OSError``.

    Args:
        origin: the backup from which this member's data directory was restored, if it was.
    """

    def __init__(self, store: Store, cluster_id: str, origin: Origin | None) -> None:
        self._store = store
        self._cluster = cluster_id[:8]
        self._origin = origin

    async def write(self, revision: int, *, is_unchanged: bool = False) -> None:
        """Write the markers for a backup or a base at *revision*, before that is stored.

        They have no effect without it, whereas without them it would be a head.

        Args:
            is_unchanged: whether the cluster has only the data that it has restored from this store.
        """
        origin = self._origin
        if origin is not None and 0 <= revision - origin.first_revision < REVISION_BUMP:
            await self._mark_origin(origin)
        if is_unchanged:
            await self._store.create_empty(unchanged_marker(self._cluster, revision))

    async def prune(self, names: list[str]) -> None:
        """Delete the outdated markers among the store's *names*."""
        for revision in sorted(Lineage(names).unchanged.get(self._cluster, []))[:-1]:
            await self._store.delete(unchanged_marker(self._cluster, revision))

    async def find_conflict(self) -> str | None:
        """Return why a restore could not choose this cluster's last backup, or None."""
        heads = (await self._with_archives(await self._store.names())).heads(self._cluster)
        others = [head.cluster for head in heads if head.cluster != self._cluster]
        if not others:
            return None
        return (
            f"cluster {others[0]} has backups here that this cluster does not continue, so a restore cannot choose. "
            "Restore its last backup by name, or stop it and move its backups and its archive away"
        )

    async def _with_archives(self, names: list[str]) -> Lineage:
        return Lineage(names + archive_positions(await read_catalogs(self._store, names)))

    async def _mark_origin(self, origin: Origin) -> None:
        """Write the markers that say what this cluster replaces, unless they exist."""
        names = await self._store.names()
        if origin.cluster in Lineage(names).replaced.get(self._cluster, {}):
            return
        lineage, replaced = await self._with_archives(names), {origin.cluster: origin.revision}
        if not origin.latest_of and origin.cluster in lineage.last:
            # The operator has preferred one of this store's backups to all the others.
            replaced |= {head.cluster: head.revision for head in (*lineage.heads(), lineage.last[origin.cluster])}
            replaced.pop(self._cluster, None)
        # The origin's marker is the last one, because it shows that all exist.
        for cluster, last in reversed(replaced.items()):
            await self._store.create_empty(replaces_marker(self._cluster, cluster, last))


class MarkedDirectory(BackupDirectory):
    """A backup directory with markers, so that a restore can choose its latest backup as under a prefix."""

    def __init__(self, config: Config, cluster_id: str, origin: Origin | None) -> None:
        super().__init__(config, cluster_id)
        self._store = DirectoryStore(self.path, config=config)
        self._markers = Markers(self._store, cluster_id, origin)

    async def publish(self, file: NewFile, backup: BackupFile, *, is_unchanged: bool) -> None:
        await self._markers.write(backup.revision, is_unchanged=is_unchanged)
        await super().publish(file, backup, is_unchanged=is_unchanged)

    async def prune(self, newest: BackupFile) -> None:
        await super().prune(newest)
        await self._markers.prune(await self._store.names())

    async def find_conflict(self) -> str | None:
        return await self._markers.find_conflict()
