"""Store, find and prune a cluster's scheduled backups, in a directory or in object storage."""

from __future__ import annotations

import errno
import math
from collections.abc import AsyncIterable, Awaitable, Callable, Collection, Sequence
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Final

import attrs

from huton._runtime.backups.archive_store import open_target
from huton._runtime.backups.directory import BackupDirectory, BackupFile, staging_directory
from huton._runtime.backups.outdated import IS_COPY, CopyGuard
from huton._util.system.loggers import get_logger
from huton.config import Config
from huton.core.archive.history import Timeline
from huton.core.archive.lineage import ListedBackup, list_backups
from huton.core.archive.plan import shares_retention
from huton.core.archive.prefix import ClusterArchive
from huton.core.archive.survey import Position
from huton.errors import RequestError, StorageError

log: Final = get_logger("huton.backup")


class StoredBackups:
    """The scheduled backups of the cluster *cluster_id*, where *config* says. Each method may raise ``OSError``.

    Args:
        archive: the cluster's timeline. Without one, the directory may have the backups of any number of clusters.
        guard: that of the running member.
    """

    def __init__(self, config: Config, cluster_id: str, archive: ClusterArchive | None, guard: CopyGuard) -> None:
        self._store = open_target(config)
        self.path: Final = self._store.url
        self._config = config
        self._cluster = cluster_id[:8]
        self._archive = archive
        self._guard = guard
        self._directory = BackupDirectory(config, cluster_id, self.path) if isinstance(self.path, Path) else None
        # With a local file in between, a slow upload does not keep the node's snapshot open.
        self._staging = self._directory or staging_directory(config)

    async def remove_incomplete(self, member: str | None = None) -> None:
        """See ``BackupDirectory``. An incomplete upload is not an object."""
        if self._directory is not None:
            await self._directory.remove_incomplete(member)

    async def find(self, start_ns: int, stop_ns: int) -> BackupFile | None:
        """Return a backup that was written between the two wall-clock times and passes verification, or None."""
        for listed in await self._list():
            if start_ns // 10**9 <= listed.written_s <= (stop_ns - 1) // 10**9:
                with suppress(StorageError):
                    backup = await self._verify(listed.name)
                    if backup.name == listed.name and start_ns <= backup.written_ns < stop_ns:
                        return backup if await self._guard.prepare_backup() and not self._guard.alias else None
        return None

    async def has(self, revision: int) -> bool:
        """Return whether a backup has this member's state at *revision*."""

        async def is_listed() -> bool:
            return any(listed.revision == revision for listed in await self._list())

        if not self._guard.may_be_copy and not await is_listed():
            return False
        return not await self._guard.prepare_backup() or await is_listed()

    async def save(self, blocks: AsyncIterable[bytes], confirm: Callable[[], Awaitable[None]]) -> BackupFile:
        """Compress and verify *blocks*, and store the backup unless *confirm* raises.

        Raises:
            StorageError: the file does not read back as a complete backup.
        """
        if not await self._guard.prepare_backup():
            raise OSError(errno.EEXIST, IS_COPY)
        history, alias = None, self._guard.alias
        if self._archive is not None and not alias:
            with suppress(RequestError):  # A timeline needs a quorum to begin, but a final backup does not.
                history = await self._archive.store_history()
        async with self._staging.stage(blocks, compress=True) as (file, staged):
            await confirm()
            backup = attrs.evolve(staged, name=staged.name.replace(self._cluster, alias or self._cluster, 1))
            if history is not None:
                await self._store_position(history.timeline, backup)
            if self._directory is not None:
                await self._directory.publish(file, backup)
            else:
                await self._store.upload(backup.name, backup.size, file.read)
            return backup

    async def _store_position(self, timeline: Timeline, backup: BackupFile) -> None:
        is_idle = not timeline.counts_as_write and backup.revision <= timeline.floor  # All copies have that state.
        if not is_idle and (entry := await self._guard.find_entry(timeline.name, backup.revision)):
            position = Position(timeline.name, backup.written_ns // 10**9, backup.revision, entry)
            await self._store.create_empty(position.path)

    async def prune(self, newest: BackupFile) -> None:
        """Delete the ``expired_backups`` of this cluster and of those that it continues, and prune the archive."""
        await self._delete_expired(newest, spared=0)

    async def trim(self, newest: BackupFile) -> None:
        """Delete only the oldest of those backups, until twice ``backup_keep`` are left."""
        limit = 2 * self._config.backup_keep
        if len(list_backups(await self._store.names())) > limit:
            await self._delete_expired(newest, spared=limit)

    async def _delete_expired(self, newest: BackupFile, spared: int) -> None:
        earlier = set()
        history = survey = None
        with suppress(RequestError):  # The node is stopping before its timeline has begun.
            history = None if self._archive is None or self._guard.alias else await self._archive.get_history()
        if self._archive is not None and history is not None:
            survey = await self._archive.survey()
            earlier = {each.cluster for each in shares_retention(survey, history.timeline)}
            if not spared:
                await self._archive.prune(survey)
            # A backup that has appeared since the survey may be a conflict.
            earlier = {each.name for each in survey.backups if each.cluster in earlier}
        # Revisions order the backups even if the wall clock has jumped. A higher one may belong to another history.
        listed = [each for each in await self._list(earlier) if each.revision <= newest.revision]
        expired = expired_backups([(each.name, each.written_s) for each in listed], newest, self._config)
        expired = expired[::-1][: max(0, len(listed) - spared)]
        for name in expired:
            await self._store.delete(name)
            log.info("deleted the old backup %s", self.path / name)
        if survey is not None:
            kept = [each for each in survey.backups if each.name not in expired]
            for position in survey.positions:
                if not any(map(position.describes, kept)):
                    await self._store.delete(position.path)

    async def find_conflict(self) -> str | None:
        """Return why a restore could not choose this cluster's last backup, or None."""
        if self._guard.alias:
            return self._guard.describe_conflict()
        return None if self._archive is None else await self._archive.find_conflict()

    async def _list(self, others: Collection[str] = ()) -> list[ListedBackup]:
        """Return this cluster's backups and those named in *others*, highest revision first. Skip renamed files."""
        return [
            each
            for each in list_backups(await self._store.names())
            if (each.cluster == (self._guard.alias or self._cluster) or each.name in others)
            and (self._directory is None or self._guard.alias or await self._directory.is_genuine(each.name))
        ]

    async def _verify(self, name: str) -> BackupFile:
        if self._directory is not None:
            return await self._directory.verify(name)
        async with aclosing(self._store.download(name)) as parts, self._staging.stage(parts) as (_, backup):
            return backup


def expired_backups(backups: Sequence[tuple[str, int]], newest: BackupFile, config: Config) -> list[str]:
    """Return the names to delete, given the name and time in seconds of a cluster's *backups*, highest revision first.

    The last ``backup_keep`` backups stay, *newest* among them. So does the first backup of each of that many intervals.
    Otherwise, a node that is stopped often would push the whole history out with its final backups.
    """
    others = [backup for backup in backups if backup[0] != newest.name]
    # A name has whole seconds, so a backup may appear up to a second before the start of its interval.
    first_of_interval = {
        math.ceil((written_s + 1) / config.backup_interval): name
        for name, written_s in [(newest.name, newest.written_ns // 10**9), *others]
    }
    kept = list(first_of_interval.values())[: config.backup_keep]
    return [name for name, _ in others[config.backup_keep - 1 :] if name not in kept]
