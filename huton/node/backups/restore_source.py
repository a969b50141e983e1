"""Choose what to restore from a prefix or a directory, and turn it into a local backup file."""

from __future__ import annotations

import errno
import logging
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

import attrs
import trio
from msgspec.structs import replace
from trio.to_thread import run_sync  # noqa: TID251  # the thread calls back into the event loop

from huton.archive.catalog import Archived, Catalog, format_time, read_catalog
from huton.archive.replay import replay_archive
from huton.base.object_url import ARCHIVE_NAME, BACKUP_SUFFIXES, archive_name, parse_object_url
from huton.base.text import open_chunks
from huton.config import Config, restores_on_start
from huton.errors import BackupUnavailable, ConfigError, StorageError
from huton.eventloop.env import Env
from huton.kv.backup import empty_backup
from huton.node.backups.archive_store import Store, archive_positions, is_backup_target, open_store, read_catalogs
from huton.node.backups.claims import claim_numbers, highest_number
from huton.node.backups.lineage import ListedBackup, list_backups, select_backup
from huton.node.backups.object_store import ObjectStore
from huton.node.backups.objects import OWNER, staging_directory
from huton.node.backups.restore import make_origin, read_header, restore_error, save_origin
from huton.storage.interface import Storage
from huton.system import files

__all__ = ["fetch_restore", "list_choices", "record_file_origin", "replay_to_file"]

log: Final = logging.getLogger("huton.backup")


async def fetch_restore(config: Config, env: Env, storage: Storage, time_ms: int | None = None) -> Path | None:
    """Return a backup file with the state that ``config.restore`` selects, or None if no restore is needed.

    Args:
        time_ms: the moment to restore from an archive, instead of the latest state.

    Raises:
        ConfigError: the backup is missing, corrupt or forbidden, or the prefix has several heads.
        BackupUnavailable: the storage is down, or another node has restored the backup meanwhile.
    """
    assert config.restore is not None, "the caller has checked the setting"
    store, name = open_store(config.restore)
    before = parse_object_url(config.restore).before if isinstance(config.restore, str) else None
    source, is_latest = store.url / name, not name and before is None and time_ms is None
    is_automatic = is_latest and restores_on_start(config)
    # The store in which the node must claim the object ``OWNER``.
    own = store if isinstance(store, ObjectStore) and is_backup_target(store, config) else None
    if storage.cluster_info is not None:
        if not is_automatic:
            log.warning("%s is not restored, because the data directory already belongs to a cluster", source)
        return None
    path = listed = None
    names: list[str] = []
    try:
        condition = (await own.read_for_update(OWNER))[1] if own else None
        if name and not ARCHIVE_NAME.fullmatch(name):
            path, listed = await _download(config, store, name, []), next(iter(list_backups([name])), None)
        else:
            names, catalogs = await list_choices(store, name, before, time_ms)
            if is_automatic and not any(each.endswith((*BACKUP_SUFFIXES, ".archive")) for each in names):
                log.warning("%s has no backup yet: starting without data", source)
            else:
                listed = select_backup(names, before) if time_ms is None else _select_moment(names, catalogs, time_ms)
                if ARCHIVE_NAME.fullmatch(listed.name):
                    # The archive may have grown since the listing, so only the result can tell its revision.
                    path, listed = await replay_to_file(config, env, store.folder(listed.name), time_ms), None
                else:
                    path = await _download(config, store, listed.name, names)
        if own and condition is not None and not await own.update(OWNER, storage.identity.node_id.encode(), condition):
            raise BackupUnavailable(
                f"restore: another node has just started from {source}: run only one, and join the others"
            )
        highest = highest_number(names) if is_latest else await _find_highest(store)
        floor = await claim_numbers(store, env, highest) if is_automatic else None
        if path is None:
            if not floor:
                return None
            # An earlier start has stored nothing, but may have issued numbers.
            path = staging_directory(config).path / "empty.backup"
            await env.offload.run_sync(partial(path.write_bytes, empty_backup(env.clock.utc())))
    except OSError as error:
        raise restore_error(str(source), error) from error
    header = await env.offload.run_sync(partial(read_header, path))
    latest_of = str(source.absolute() if isinstance(source, Path) else source) if is_latest else ""
    origin = make_origin(header, listed, highest, latest_of)
    if floor is not None:
        # A renamed backup may have a higher revision than its name says.
        first_revision = floor if floor > header.revision else origin.first_revision
        origin = replace(origin, first_revision=first_revision, written_ns=header.written_ns)
    await env.offload.run_sync(partial(save_origin, config.data_dir, origin))
    return path


async def record_file_origin(data_dir: Path, path: Path, env: Env) -> None:
    """Record that the new *data_dir* is about to restore the file or pipe *path*."""
    origin = None
    if not await env.offload.run_sync(partial(files.is_stream, path)):
        highest = await _find_highest(open_store(path.parent)[0]) if list_backups([path.name]) else -1
        origin = make_origin(await env.offload.run_sync(partial(read_header, path)), None, highest)
    await env.offload.run_sync(partial(save_origin, data_dir, origin))


async def list_choices(
    store: Store, archive: str = "", before: float | None = None, time_ms: int | None = None
) -> tuple[list[str], dict[str, Catalog]]:
    """Return the names for ``select_backup``, and the catalogs. If *archive* is given, list only that one."""
    names = [f"{archive}/"] if archive else await store.names()
    catalogs = {} if before is not None else await read_catalogs(store, names, whole=time_ms is not None)
    return names + archive_positions(catalogs, time_ms), catalogs


async def _find_highest(store: Store) -> int:
    """Return the ``highest_number`` in *store*. The operator may have access to only one backup."""
    try:
        return highest_number((await list_choices(store))[0])
    except OSError as error:
        log.warning("cannot list %s, so the revisions of a later cluster may repeat: %s", store.url, error.strerror)
        return -1


def _select_moment(names: list[str], catalogs: dict[str, Catalog], time_ms: int) -> ListedBackup:
    """Return the archive of the cluster that was the latest at *time_ms*, or a backup that is newer than its end."""
    backups = [each for each in list_backups(names) if not ARCHIVE_NAME.fullmatch(each.name)]
    later = {each.name for each in backups if each.written_s >= time_ms // 1000}
    starts = [run[0].time_ms for catalog in catalogs.values() for run in catalog.ranges if run[0].time_ms > time_ms]
    good = [f"The next good time is {format_time(min(starts))}"] if starts else []
    with suppress(FileNotFoundError):
        head = select_backup([name for name in names if name not in later])
        catalog = catalogs.get(head.cluster)
        if catalog is not None and (position := catalog.last_until(time_ms)):
            if position != catalog.last or position.time_ms == time_ms:
                return attrs.evolve(head, name=archive_name(head.cluster))
            # The archive ends earlier, so it may lack writes if any cluster has gone on.
            if not starts and all(each.written_s <= time_ms // 1000 for each in backups):
                return head
            good.insert(0, f"The last good time is {format_time(position.time_ms)}")
    reason = f"no continuous backup covers {format_time(time_ms)}"
    raise FileNotFoundError(errno.ENOENT, ". ".join([reason, *good]) if good else f"{reason}: set backup_log_interval")


async def _download(config: Config, store: Store, name: str, names: list[str]) -> Path:
    """Copy the backup *name*, which was chosen among *names* if there are any."""
    url, staging = store.url, staging_directory(config)
    log.info("downloading %s", url / name)
    try:
        async with aclosing(store.download(name)) as parts:
            return staging.path / (await staging.save(parts)).name
    except FileNotFoundError as error:
        if not names:
            raise
        raise BackupUnavailable(f"restore: {url / name} was deleted during the restore") from error
    except StorageError as error:
        # An older backup lacks writes, so the operator decides whether to use it.
        advice = ""
        with suppress(OSError):
            previous = select_backup([other for other in names if other != name])
            advice = f". To restore the previous backup, add /{previous.name} to the prefix"
        raise ConfigError(f"restore: {url / name}: {error}{advice}") from error


async def replay_to_file(config: Config, env: Env, archive: Store, time_ms: int | None) -> Path:
    """Replay *archive* up to *time_ms* or to its end, and write the result to a backup file."""
    log.info("replaying %s", archive.url)
    catalog, staging = await read_catalog(archive), staging_directory(config).path
    position = catalog.last_until(time_ms)
    path, scratch, incarnation = staging / "replayed.backup", staging / "replay", env.random.randbytes(16)

    @contextmanager
    def open_object(archived: Archived) -> Iterator[BinaryIO]:
        parts = archive.download(archived.name, archived.size)
        try:
            yield open_chunks(iter(partial(trio.from_thread.run, _next_part, parts), b""))
        finally:
            trio.from_thread.run(parts.aclose)

    @contextmanager
    def new_storage() -> Iterator[Storage]:
        try:
            with closing(env.open_storage(scratch, config.name, incarnation)) as storage:
                yield storage
        finally:
            files.discard_tree(scratch)

    def write_backup() -> None:
        with (
            replay_archive(catalog, open_object, new_storage, position.last if position else -1, time_ms) as replay,
            open(path, "wb", opener=files.open_file) as file,
        ):
            for block in replay.backup_blocks(time_ms):
                trio.from_thread.check_cancelled()
                file.write(block)
            if replay.skipped:
                log.warning("%s: %s, so an older base was replayed", archive.url, replay.skipped)
            log.info("replayed the writes up to %s", format_time(replay.time_ms))

    try:
        await run_sync(write_backup)
    except StorageError as error:
        raise ConfigError(f"restore: {archive.url}: {error}") from error
    return path


async def _next_part(parts: AsyncIterator[bytes]) -> bytes:
    return await anext(parts, b"")
