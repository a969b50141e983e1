"""Storage needs a 64-bit address space."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from huton._lmdb import storage as lmdb
from huton.errors import StorageError


def test_a_32_bit_python_is_refused_before_anything_is_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lmdb, "sys", SimpleNamespace(maxsize=2**31 - 1))

    with pytest.raises(StorageError, match="64-bit"):
        lmdb.open_lmdb_storage(tmp_path / "data", "a", bytes(16), map_size_bytes=1 << 20, randbytes=os.urandom)
    assert not (tmp_path / "data").exists()
