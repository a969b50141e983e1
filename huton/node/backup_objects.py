"""Backups under a prefix in object storage: upload and prune scheduled ones.

Every node uploads its backups, even to a shared prefix. ``huton.node.backup_lineage`` decides which is the latest.
A node that restores from its own ``backup_url`` also writes its id to the object ``OWNER``. That lets only one of two
simultaneous restores succeed, and ends the backups of a replaced node of huton 0.4.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterable, Awaitable, Callable
from contextlib import aclosing, suppress
from typing import Final

from huton.base.object_url import parse_object_url
from huton.bootstrap.force_new_cluster import REVISION_BUMP
from huton.config import Config
from huton.errors import StorageError
from huton.node.archive_store import archive_positions, read_catalogs
from huton.node.backup_directory import BackupDirectory, BackupFile, expired_backups
from huton.node.backup_lineage import (
    Lineage,
    ListedBackup,
    list_backups,
    replaces_marker,
    unchanged_marker,
)
from huton.node.object_store import ObjectStore
from huton.node.restore import Origin
from huton.storage.directory import SNAPSHOTS_DIRECTORY

__all__ = ["BackupObjects", "staging_directory"]

log: Final = logging.getLogger("huton.backup")

OWNER: Final = "huton-owner"


class BackupObjects:
    """The scheduled backups of the cluster *cluster_id* under ``config.backup_url``.

    ``BackupDirectory`` documents the methods.

    Args:
        origin: the backup from which this member's data directory was restored, if it was.
    """

    def __init__(self, config: Config, cluster_id: str, origin: Origin | None = None) -> None:
        assert config.backup_url is not None, "backups are scheduled"
        self.path: Final = parse_object_url(config.backup_url)
        self._config = config
        self._cluster = cluster_id[:8]
        self._origin = origin
        self._store = ObjectStore(self.path)
        self._staging = staging_directory(config)

    async def remove_incomplete(self, member: str | None = None) -> None:
        """Do nothing: an incomplete upload is not an object."""

    async def find(self, start_ns: int, stop_ns: int) -> BackupFile | None:
        for listed in await self._list():
            if start_ns // 10**9 <= listed.written_s <= stop_ns // 10**9:
                with suppress(StorageError):
                    async with (
                        aclosing(self._store.download(listed.name)) as parts,
                        self._staging.stage(parts) as (_, backup),
                    ):
                        if backup.name == listed.name and start_ns <= backup.written_ns < stop_ns:
                            return backup
        return None

    async def has(self, revision: int) -> bool:
        return any(listed.revision == revision for listed in await self._list())

    async def save(self, blocks: AsyncIterable[bytes], confirm: Callable[[], Awaitable[bool]]) -> BackupFile:
        """*confirm* returns whether the cluster has only the data that it has restored from this prefix."""
        # With a local file in between, a slow upload does not keep the node's snapshot open.
        async with self._staging.stage(blocks) as (file, backup):
            is_unchanged = await confirm()
            # The markers come first. They have no effect without a backup, whereas a backup without them is a head.
            await self.mark_origin(backup.revision)
            if is_unchanged:
                await self._store.create_empty(unchanged_marker(self._cluster, backup.revision))
            await self._store.upload(backup.name, backup.size, file.read)
            return backup

    async def prune(self, newest: BackupFile) -> None:
        names = await self._store.names()
        backups = [(each.name, each.written_s) for each in list_backups(names) if each.cluster == self._cluster]
        for name in expired_backups(backups, newest, self._config):
            await self._store.delete(name)
            log.info("deleted the old backup %s", self.path / name)
        for revision in sorted(Lineage(names).unchanged.get(self._cluster, []))[:-1]:
            await self._store.delete(unchanged_marker(self._cluster, revision))

    async def find_conflict(self) -> str | None:
        heads = Lineage(await self._with_archives(await self._store.names())).heads(self._cluster)
        others = [head.cluster for head in heads if head.cluster != self._cluster]
        if not others:
            return None
        return (
            f"cluster {others[0]} has backups here that this cluster does not continue, so a restore cannot choose. "
            f"Restore its last backup by name, or stop it and move its backups and its archive away"
        )

    async def _list(self) -> list[ListedBackup]:
        return [listed for listed in list_backups(await self._store.names()) if listed.cluster == self._cluster]

    async def _with_archives(self, names: list[str]) -> list[str]:
        return names + archive_positions(await read_catalogs(self._store, names))

    async def mark_origin(self, revision: int) -> None:
        origin = self._origin
        if origin is None or not 0 <= revision - origin.first_revision < REVISION_BUMP:
            return
        names = await self._store.names()
        if origin.cluster in Lineage(names).replaced.get(self._cluster, {}):
            return
        lineage = Lineage(await self._with_archives(names))
        replaced = {origin.cluster: origin.revision}
        if not origin.latest_of and origin.cluster in lineage.last:
            # The operator has preferred one of this prefix's backups to all the others.
            replaced |= {head.cluster: head.revision for head in (*lineage.heads(), lineage.last[origin.cluster])}
            replaced.pop(self._cluster, None)
        # The origin's marker is the last one, because it shows that all exist.
        for cluster, last in reversed(replaced.items()):
            await self._store.create_empty(replaces_marker(self._cluster, cluster, last))


def staging_directory(config: Config) -> BackupDirectory:
    """Return the place for local copies. The node empties it at each start."""
    return BackupDirectory(config, "staged", config.data_dir.absolute() / SNAPSHOTS_DIRECTORY)
