"""Read the initial state of a restored cluster from a backup file."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from io import BufferedIOBase
from pathlib import Path
from typing import BinaryIO, Final

from huton.base.text import open_decompressed
from huton.bootstrap.force_new_cluster import initial_state_records
from huton.config import Config
from huton.errors import ConfigError, StorageError
from huton.kv.backup import BackupReader
from huton.node.object_store import require_obstore
from huton.storage.directory import is_data_directory
from huton.system.files import is_stream, open_from_start

__all__ = ["check_restore", "observe_restores", "restored_state"]

log = logging.getLogger("huton.node")

RestoreObserver = Callable[[str, BufferedIOBase], AbstractContextManager[BufferedIOBase]]
"""Takes the name of a step, "verify" or "restore", and the backup file. Yields the file that the step reads."""

_observer: Final[list[RestoreObserver]] = [lambda _step, file: nullcontext(file)]


def observe_restores(observer: RestoreObserver) -> None:
    """Pass the backup file of each restore in this process through *observer*, which may show the progress."""
    _observer[0] = observer


def check_restore(config: Config) -> None:
    """Validate the whole backup before a new data directory is created for it.

    A backup that comes from a pipe can be read only once. It is skipped here, and ``restored_state`` validates it
    during the restore. ``fetch_restore`` validates a backup in object storage.

    Raises:
        ConfigError: the backup is corrupt or unreadable, or a URL in *config* needs a package that is missing.
    """
    if config.backup_url is not None or isinstance(config.restore, str):
        require_obstore()
    if isinstance(config.restore, Path) and not is_data_directory(config.data_dir) and not is_stream(config.restore):
        with _open_backup(config.restore, "verify") as file:
            BackupReader(file).check()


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
def _open_backup(path: Path, step: str) -> Iterator[BinaryIO]:
    try:
        with open_from_start(path) as file, _observer[0](step, file) as observed:
            yield open_decompressed(observed)
    except StorageError as error:
        raise ConfigError(f"restore: {path}: {error}") from error
    except OSError as error:
        raise ConfigError(f"restore: cannot read {path}: {error.strerror or error}") from error
