"""Backups under a prefix in object storage: upload and prune scheduled ones.

Every node uploads its backups, even to a shared prefix. ``huton.node.backups.lineage`` decides which is the latest.
A node that restores from its own ``backup_url`` also writes its id to the object ``OWNER``. That lets only one of two
simultaneous restores succeed, and ends the backups of a replaced node of huton 0.4.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterable, Awaitable, Callable
from contextlib import aclosing, suppress
from typing import Final

from huton.base.object_url import parse_object_url
from huton.config import Config
from huton.errors import StorageError
from huton.node.backups.directory import BackupDirectory, BackupFile, expired_backups
from huton.node.backups.lineage import ListedBackup, list_backups
from huton.node.backups.markers import Markers
from huton.node.backups.object_store import ObjectStore
from huton.node.backups.restore import Origin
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
        self._store = ObjectStore(self.path)
        self._markers = Markers(self._store, cluster_id, origin)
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
            await self._markers.write(backup.revision, is_unchanged=is_unchanged)
            await self._store.upload(backup.name, backup.size, file.read)
            return backup

    async def prune(self, newest: BackupFile) -> None:
        names = await self._store.names()
        backups = [(each.name, each.written_s) for each in list_backups(names) if each.cluster == self._cluster]
        for name in expired_backups(backups, newest, self._config):
            await self._store.delete(name)
            log.info("deleted the old backup %s", self.path / name)
        await self._markers.prune(names)

    async def find_conflict(self) -> str | None:
        return await self._markers.find_conflict()

    async def _list(self) -> list[ListedBackup]:
        return [listed for listed in list_backups(await self._store.names()) if listed.cluster == self._cluster]


def staging_directory(config: Config) -> BackupDirectory:
    """Return the place for local copies. The node empties it at each start."""
    return BackupDirectory(config, "staged", config.data_dir.absolute() / SNAPSHOTS_DIRECTORY)
