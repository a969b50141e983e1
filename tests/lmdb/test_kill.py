"""Acknowledged writes survive ``kill -9`` under heavy write load."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest

from huton._lmdb.storage import LmdbStorage
from tests.core.storage.harness import CLUSTER_INFO, IDENTITY, MAP_SIZE_BYTES, open_lmdb_storage, read_all
from tests.lmdb import write_storm

pytestmark = pytest.mark.real_time

KILLS = 8


def run_and_kill_writer(path: Path, number: int, lines: int) -> tuple[int, int]:
    """Run the writer and kill it after *lines* lines of output. Return its last acknowledged batch and checkpoint."""
    acknowledged = {"log": number - 1, "state": 0}
    child = subprocess.Popen(
        [sys.executable, write_storm.__file__, str(path), str(number)],
        stdout=subprocess.PIPE,
        env=os.environ | {"PYTHONPATH": str(Path(__file__).parents[2])},
    )
    assert child.stdout is not None
    with child:
        for count, line in enumerate(child.stdout, 1):
            what, value = line.split()
            acknowledged[what.decode()] = int(value)
            if count == lines:
                child.kill()  # SIGKILL; the loop still reads the remaining output
    assert child.returncode == -9
    return acknowledged["log"], acknowledged["state"]


def open_storage(path: Path) -> LmdbStorage:
    return open_lmdb_storage(path, IDENTITY.name, IDENTITY.incarnation, map_size_bytes=MAP_SIZE_BYTES)


def check_log(storage: LmdbStorage, acknowledged: int) -> int:
    """Check that the log matches the last acknowledged batch or the one in progress. Return that batch's number."""
    boot = storage.recover()
    found = boot.hard_state, list(read_all(storage, boot.last_index))
    if found == write_storm.log_after(acknowledged):
        return acknowledged
    assert found == write_storm.log_after(acknowledged + 1)
    return acknowledged + 1


def check_state(storage: LmdbStorage, acknowledged: int) -> int:
    """Check that the state is a complete checkpoint, no older than the acknowledged one. Return its index."""
    applied = storage.recover().applied
    assert applied >= acknowledged
    expected = [(key, value) for key, value in write_storm.changes_at(applied) if value is not None]
    assert list(storage.state().scan(b"", None)) == (expected if applied else [])
    return applied


@pytest.mark.slow
def test_a_killed_process_loses_nothing_that_it_acknowledged(tmp_path: Path) -> None:
    """A child process that writes to real LMDB is killed repeatedly, at random points."""
    path = tmp_path / "data"
    random = Random(20)
    storage = open_storage(path)
    storage.save_cluster_info(CLUSTER_INFO)
    storage.close()
    number = applied = 0

    for _ in range(KILLS):
        last_batch, last_checkpoint = run_and_kill_writer(path, number, lines=random.randrange(1, 150))

        storage = open_storage(path)  # The kill released the lock.
        number = check_log(storage, last_batch) + 1
        applied = check_state(storage, max(applied, last_checkpoint))
        storage.close()

    assert number > KILLS
    assert applied > 0
