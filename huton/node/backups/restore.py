"""Read the initial state of a restored cluster from a backup file, and remember which backup that was."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from io import BufferedIOBase
from pathlib import Path
from typing import BinaryIO, Final

import msgspec

from huton.base.text import open_decompressed
from huton.bootstrap.force_new_cluster import REVISION_BUMP, initial_state_records
from huton.config import Config
from huton.errors import BackupUnavailable, ConfigError, StorageError
from huton.kv.backup import BackupReader
from huton.node.backups.lineage import ListedBackup
from huton.node.backups.object_store import is_temporary, require_obstore
from huton.storage.directory import is_data_directory
from huton.system.files import is_stream, open_file, open_from_start
from huton.system.fsync import sync_directory, sync_file

__all__ = [
    "Origin",
    "check_restore",
    "observe_restores",
    "read_origin",
    "restore_error",
    "restored_state",
    "save_origin",
]

log = logging.getLogger("huton.node")

ORIGIN_FILE: Final = "restored"

RestoreObserver = Callable[[str, BufferedIOBase], AbstractContextManager[BufferedIOBase]]
"""Takes the name of a step, "verify" or "restore", and the backup file. Yields the file that the step reads."""

_observer: Final[list[RestoreObserver]] = [lambda _step, file: nullcontext(file)]


class Origin(msgspec.Struct, frozen=True):
    """The backup from which a data directory was created. ``huton.node.backups.objects`` turns it into markers.

    Attributes:
        cluster, revision: as in the backup's generated name.
        first_revision: the revision at which the restored cluster starts.
        latest_of: the prefix whose latest backup this was, or "" if the operator chose the backup.
    """

    cluster: str
    revision: int
    first_revision: int
    latest_of: str


def save_origin(data_dir: Path, backup: Path, listed: ListedBackup | None = None, latest_of: str = "") -> None:
    """Record that the new *data_dir* is about to restore *backup*, unless that is a pipe, which can be read only once.

    Args:
        listed: what the backup's generated name says. Lineage relates names, so that overrides the header.

    Raises:
        ConfigError: the backup is corrupt or unreadable.
        StorageError: the disk failed.
    """
    content = b""
    if not is_stream(backup):
        with _open_backup(backup, None) as source:
            header = BackupReader(source)
        cluster, revision = header.cluster_id.hex()[:8], header.revision
        if listed is not None:
            cluster, revision = listed.cluster, listed.revision
        content = msgspec.json.encode(Origin(cluster, revision, header.revision + REVISION_BUMP, latest_of))
    try:
        with open(data_dir / ORIGIN_FILE, "wb", opener=open_file) as file:
            file.write(content)
            file.flush()
            sync_file(file.fileno())
        sync_directory(data_dir)
    except OSError as error:
        raise StorageError(f"{data_dir / ORIGIN_FILE}: {error.strerror or error}") from error


def read_origin(data_dir: Path) -> Origin | None:
    """Return what ``save_origin`` has recorded. That restore may have been interrupted, and never repeated."""
    with suppress(OSError, msgspec.DecodeError):
        return msgspec.json.decode((data_dir / ORIGIN_FILE).read_bytes(), type=Origin)
    return None


def restore_error(subject: str, error: OSError) -> ConfigError:
    """Return the error of a restore that *error* has ended. Its type says whether a restart can help."""
    kind = BackupUnavailable if is_temporary(error) else ConfigError
    return kind(f"restore: {subject}: {error.strerror or error}")


def observe_restores(observer: RestoreObserver) -> None:
    """Pass the backup file of each restore in this process through *observer*, which may show the progress."""
    _observer[0] = observer


def check_restore(config: Config) -> bool:
    """Validate the whole backup before a new data directory is created for it. Return whether it must be fetched.

    A backup that comes from a pipe can be read only once. It is skipped here, and ``restored_state`` validates it
    during the restore. ``fetch_restore`` validates what it takes from object storage or a directory.

    Raises:
        ConfigError: the backup is corrupt or unreadable, or a URL in *config* needs a package that is missing.
    """
    if config.backup_url is not None or isinstance(config.restore, str):
        require_obstore()
    if config.restore is None:
        return False
    if isinstance(config.restore, str) or os.path.isdir(config.restore):  # noqa: PTH112  # hides all errors
        return True
    if not is_data_directory(config.data_dir) and not is_stream(config.restore):
        with _open_backup(config.restore, "verify") as file:
            BackupReader(file).check()
    return False


def restored_state(path: Path) -> Iterator[tuple[bytes, bytes]]:
    """Read the backup at *path*, and yield the records that make up the restored cluster's initial state.

    Raises:
        ConfigError: the backup is corrupt or unreadable.
    """
    with _open_backup(path, "restore") as file:
        backup = BackupReader(file)
        yield from initial_state_records(backup.records(), backup.revision)
    log.info("restored %s, a backup of cluster %s at revision %d", path, backup.cluster_id.hex(), backup.revision)


@contextmanager
def _open_backup(path: Path, step: str | None) -> Iterator[BinaryIO]:
    try:
        with open_from_start(path) as file, _observer[0](step, file) if step else nullcontext(file) as observed:
            yield open_decompressed(observed)
    except StorageError as error:
        raise ConfigError(f"restore: {path}: {error}") from error
    except OSError as error:
        raise restore_error(f"cannot read {path}", error) from error
