"""Open the storage of a stopped agent."""

from __future__ import annotations

from pathlib import Path
from random import SystemRandom

from huton._lmdb.storage import LmdbStorage, open_lmdb_storage

MAP_SIZE_BYTES = 1 << 30


def open_storage(path: Path, name: str) -> LmdbStorage:
    random = SystemRandom().randbytes
    return open_lmdb_storage(path, name, bytes(16), map_size_bytes=MAP_SIZE_BYTES, randbytes=random)
