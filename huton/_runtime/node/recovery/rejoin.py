"""Set aside the data of a member that autopilot removed, so that the node can join again under a new id."""

from __future__ import annotations

import re
from contextlib import closing
from pathlib import Path
from typing import Final

from huton._lmdb.directory import PREVIOUS_DIRECTORY, DataDirectory
from huton._lmdb.markers import IDENTIFYING_FILE, REJOINED_FILE, read_rejoined
from huton._lmdb.permissions import inherit_access
from huton._runtime.eventloop.env import Env
from huton._util.system import files
from huton._util.system.fsync import sync_directory, sync_file
from huton.config import Config
from huton.core.storage.interface import Storage
from huton.errors import StorageError

INODES_MAX: Final = 1000
"""A process that shares the node can stay idle during this many removals; see ``DirectoryIdentity``."""


def required_cluster_id(config: Config) -> bytes | None:
    """Return the only cluster that an empty node may join: the pinned one, or the one from which it was removed."""
    cluster_id = config.cluster_id or next(iter(read_rejoined(config.data_dir)), "")
    return bytes.fromhex(cluster_id) if re.fullmatch("[0-9a-f]{32}", cluster_id) else None


def set_data_aside(env: Env, path: Path, storage: Storage, incarnation: bytes, *, rejoins: bool = True) -> Storage:
    """Close *storage*, atomically move its data to ``former/`` in *path*, and return an empty storage there. Blocks.

    Args:
        rejoins: whether the empty node may only join its former cluster.

    Raises:
        StorageError: the disk failed or is full. The next start tries again.
    """
    assert storage.cluster_info is not None, "only a member can be removed"
    name, cluster_id = storage.identity.name, storage.cluster_info.cluster_id.hex() if rejoins else "-"
    storage.close()
    try:
        with closing(DataDirectory(path, lambda: None)) as directory:
            inodes, previous = read_rejoined(path)[1:][-INODES_MAX:], path / PREVIOUS_DIRECTORY
            if _inode(previous) in inodes:
                files.remove_tree(previous)  # The data of earlier removals must not pile up.
            elif previous.exists():  # ``huton recover`` left it.
                files.replace(previous, previous.with_suffix(f".{incarnation.hex()[:8]}"))
            replacement = directory.prepare_replacement()
            env.open_storage(replacement, name, incarnation).close()
            reused = _inode(replacement)
            _write_rejoined(path, [cluster_id, *[each for each in inodes if each != reused], _inode(path)])
            directory.replace()
        return env.open_storage(path, name, incarnation)
    except OSError as error:
        raise StorageError(f"cannot set aside the data in {path}: {error.strerror or error}") from error


def _inode(directory: Path) -> str:
    database = directory / IDENTIFYING_FILE
    return str(database.stat().st_ino) if database.exists() else ""


def _write_rejoined(path: Path, lines: list[str]) -> None:
    temporary = path / f"{REJOINED_FILE}.new"
    with temporary.open("w", encoding="utf-8", newline="\n") as file:
        inherit_access(temporary)
        print(*lines, sep="\n", file=file, flush=True)
        sync_file(file.fileno())
    files.replace(temporary, path / REJOINED_FILE)
    sync_directory(path)
