"""Read the initial state of a restored cluster from a backup file."""

from __future__ import annotations

import logging
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from huton.base.text import open_decompressed
from huton.bootstrap.force_new_cluster import initial_state_records
from huton.config import Config
from huton.errors import ConfigError, StorageError
from huton.kv.backup import BackupReader
from huton.storage.directory import is_data_directory

__all__ = ["check_restore", "restored_state"]

log = logging.getLogger("huton.node")


def check_restore(config: Config) -> None:
    """Validate the whole backup before a new data directory is created for it.

    A backup that comes from a pipe can be read only once. It is skipped here, and ``restored_state`` validates it
    during the restore.

    Raises:
        ConfigError: the backup is corrupt or unreadable.
    """
    if config.restore is not None and not is_data_directory(config.data_dir) and not _is_stream(config.restore):
        with _open_backup(config.restore) as file:
            BackupReader(file).check()


def _is_stream(path: Path) -> bool:
    try:
        return stat.S_IFMT(path.stat().st_mode) in (stat.S_IFIFO, stat.S_IFCHR, stat.S_IFSOCK)
    except OSError:
        return False  # The error is reported when the file is opened.


def restored_state(path: Path) -> Iterator[tuple[bytes, bytes]]:
    """Read the backup at *path*, and yield the records that make up the restored cluster's initial state.

    Raises:
        ConfigError: the backup is corrupt or unreadable.
    """
    with _open_backup(path) as file:
        backup = BackupReader(file)
        yield from initial_state_records(backup.records(), backup.revision)
        log.info("restored %s, a backup of cluster %s at revision %d", path, backup.cluster_id.hex(), backup.revision)


@contextmanager
def _open_backup(path: Path) -> Iterator[BinaryIO]:
    try:
        with path.open("rb") as file:
            if file.seekable():
                file.seek(0)  # On macOS, /dev/stdin keeps its offset when it is opened again.
            yield open_decompressed(file)
    except StorageError as error:
        raise ConfigError(f"restore: {path}: {error}") from error
    except OSError as error:
        raise ConfigError(f"restore: cannot read {path}: {error.strerror or error}") from error
