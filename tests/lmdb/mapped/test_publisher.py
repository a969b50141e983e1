"""The files for direct reads leave the disk space that a checkpoint needs."""

from __future__ import annotations

from pathlib import Path

import pytest

from huton._lmdb.env import create_environment
from huton._lmdb.mapped.layout import VALUES_FILE
from huton._lmdb.mapped.publisher import ChangePublisher
from huton._lmdb.state import LmdbState
from huton.core.raft.types import DATA_VERSION
from huton.core.storage.overlay import Overlay

MIB = 1 << 20


@pytest.mark.parametrize(("free_mib", "is_published"), [(1000, True), (70, False)])
def test_large_changes_are_published_only_if_the_disk_has_room(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, free_mib: int, is_published: bool
) -> None:
    monkeypatch.setattr("huton._util.system.files.free_disk_bytes", lambda _: free_mib * MIB)
    create_environment(tmp_path / "state", MIB, {})
    state = LmdbState(tmp_path / "state", 0, MIB)
    overlay = Overlay(state.reader)
    publisher = ChangePublisher(tmp_path, overlay)
    transaction = overlay.begin()
    transaction.put(b"key", bytes(5 * MIB))
    transaction.commit()

    publisher.publish(1, DATA_VERSION, is_linearizable=True)

    assert (tmp_path / VALUES_FILE).exists() is is_published
    publisher.close()
    state.environment.close()
