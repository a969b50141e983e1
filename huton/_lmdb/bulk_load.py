"""Bulk-load records into a new state directory, for example to restore a cluster from a backup."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from huton._lmdb.env import create_environment
from huton._lmdb.filter import KeyFilter
from huton._lmdb.state import LmdbState
from huton._util.system import files
from huton._util.system.fsync import sync_directory
from huton.core.raft.types import Snapshot

BATCH_BYTES: Final = 1 << 22
"""Records are written in batches of this many bytes. A batch's last record may take the batch over this size."""


def build_state(
    path: Path,
    snapshot: Snapshot,
    records: Iterable[tuple[bytes, bytes]],
    *,
    salt: int,
    map_size_bytes: int,
    check_free_space: Callable[[int], None],
) -> KeyFilter:
    """Create a synced state directory at *path* that contains *records*. On failure, remove the directory.

    Args:
        path: the directory to create.
        snapshot: the checkpoint metadata to store with the records.
        records: key-value pairs with unique keys, in any order.
        salt: the cluster's ``checksum_salt``.
        map_size_bytes: the maximum size of the state.
        check_free_space: raises if the disk has fewer than the given number of bytes free.

    Returns:
        The filter of the state's keys.
    """
    create_environment(path, map_size_bytes, {})
    try:
        state = LmdbState(path, 0, map_size_bytes)
        try:
            state.set_salt(salt)
            state.reader.key_filter.clear()
            state.write((), snapshot)
            batch: list[tuple[bytes, bytes]] = []
            size = 0
            for record in records:
                batch.append(record)
                size += len(record[0]) + len(record[1])
                if size >= BATCH_BYTES:
                    _write_batch(state, snapshot, batch, size, check_free_space)
                    batch, size = [], 0
            _write_batch(state, snapshot, batch, size, check_free_space)
        finally:
            state.environment.close()
        sync_directory(path)
        sync_directory(path.parent)
    except BaseException:
        files.remove_tree(path)
        raise
    return state.reader.key_filter


def _write_batch(
    state: LmdbState,
    snapshot: Snapshot,
    batch: list[tuple[bytes, bytes]],
    size: int,
    check_free_space: Callable[[int], None],
) -> None:
    # A record larger than half a page occupies whole pages, so allow for twice the size.
    check_free_space(2 * size)
    batch.sort()
    state.write(batch, snapshot)
