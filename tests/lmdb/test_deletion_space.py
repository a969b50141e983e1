"""A checkpoint with many deletions fits a small disk, and needs no more space than the node expects."""

from __future__ import annotations

from bisect import bisect_left
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from huton._lmdb.env import DATA_FILE, create_environment
from huton._lmdb.state import LmdbState
from huton.core.raft.types import Configuration, Index, Snapshot, Term
from huton.core.replica import Checkpoint
from huton.core.replica.disk_queue import fits_by_deletions
from huton.core.storage.checkpoint_batch import CheckpointBatch
from huton.core.storage.interface import FreeSpace

SNAPSHOT = Snapshot(Index(1), Term(1), 1, Configuration(()))
KEYS = 12_000
STEP_BYTES = 1 << 16


@pytest.mark.slow
@pytest.mark.parametrize(("ranges", "size"), [(1, 300), (1, 3_000), (20, 300), (300, 300), (3_000, 300), (3_000, 10)])
def test_deletions_fit_the_expected_space(tmp_path: Path, ranges: int, size: int) -> None:
    """The file has no free pages, so it grows by all that the checkpoint needs."""
    random, path = Random(ranges), tmp_path / "state"
    create_environment(path, 1 << 30, {})
    state = LmdbState(path, 0, 1 << 30)
    with closing(state.environment):
        state.set_salt(1)
        state.write([(b"k%06d" % number, bytes(size)) for number in range(KEYS)], SNAPSHOT)
        ends = sorted(random.sample(range(KEYS), 2 * ranges)) if ranges > 1 else [0, KEYS]
        deleted = [b"k%06d" % number for at in range(0, len(ends), 2) for number in range(*ends[at : at + 2])]
        changes = CheckpointBatch([], dict.fromkeys([*deleted, *[key + b" never stored" for key in deleted]]))
        used, before = state.environment.used_bytes, (path / DATA_FILE).stat().st_size

        def fits(disk: int) -> bool:
            space = FreeSpace(0, 0, state_used=used, disk=disk, reserve=0, page=state.environment.page_bytes)
            return fits_by_deletions(Checkpoint(changes, SNAPSHOT), space, state.reader)

        expected = STEP_BYTES * bisect_left(range(0, 2 * used + (1 << 20), STEP_BYTES), True, key=fits)
        state.write(changes, SNAPSHOT)

        assert (path / DATA_FILE).stat().st_size - before <= expected
        assert ranges > 20 or expected < used / 5
