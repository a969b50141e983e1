"""A compaction keeps the state and the log, whatever happens between its steps."""

from __future__ import annotations

import errno
import sys
import tempfile
from contextlib import closing, suppress
from itertools import count
from pathlib import Path

import attrs
import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule, run_state_machine_as_test

from huton._lmdb import compaction
from huton._lmdb import map as lmdb_map
from huton._lmdb.env import LmdbEnvironment
from huton._lmdb.storage import LmdbStorage
from huton._util.system import files, fsync
from huton.core.raft.types import HardState
from huton.errors import CorruptRecord, NoSpace, StorageError
from tests.core.storage.harness import CLUSTER_INFO, LmdbDisk, entry, persist, snapshot_at

KEYS = [b"k%d" % number for number in range(8)] + [b"k4" * 300 + b"%d" % number for number in range(3)]
DATA = {key: key[-2:] * 2500 for key in KEYS}

changes = st.dictionaries(st.sampled_from(KEYS), st.none() | st.sampled_from([0, 10, 5000]).map(bytes), min_size=2)


@pytest.fixture(autouse=True)
def _small_steps(monkeypatch):
    monkeypatch.setattr(compaction, "STEP_BYTES", 15_000)


def create(disk: LmdbDisk) -> LmdbStorage:
    storage = disk.open()
    storage.save_cluster_info(CLUSTER_INFO)
    storage.persist([persist(entry(1), first=1, hard_state=HardState(1))])
    storage.checkpoint(sorted(DATA.items()), snapshot_at(1, 1))
    return storage


def compact(storage: LmdbStorage) -> None:
    with closing(storage.start_compaction()) as copy:
        while not storage.continue_compaction(copy, lambda: None):
            pass
    storage.release_replaced()


def contents(storage: LmdbStorage) -> dict[bytes, bytes]:
    return dict(storage.state().scan(b"k", None))


class Compactions(RuleBasedStateMachine):
    """Interleaves the steps with checkpoints, views, snapshots, a full disk and kills."""

    def __init__(self) -> None:
        super().__init__()
        self.directory = tempfile.TemporaryDirectory()
        self.disk = LmdbDisk(Path(self.directory.name, "data"))
        self.storage, self.model, self.index = create(self.disk), dict(DATA), 1
        self.copy, self.view = None, None

    @initialize()
    def start(self):
        self.step()

    @rule()
    def step(self):
        self.copy = self.copy or self.storage.start_compaction()
        if self.storage.continue_compaction(self.copy, lambda: None):
            self.close_copy()
            self.storage.release_replaced()

    @rule(changes=changes)
    def checkpoint(self, changes):
        self.close_view()  # An older reader would keep a map from growing.
        self.index += 1
        self.storage.persist([persist(entry(1), first=self.index)])
        self.storage.checkpoint(sorted(changes.items()), snapshot_at(self.index, 1))
        self.storage.release_log_pages()
        self.model = {key: value for key, value in (self.model | changes).items() if value is not None}
        self.view = self.storage.state().pin()
        self.step()

    @rule(fault=st.sampled_from(["kill", "full disk", "snapshot"]))
    def interrupt(self, fault):
        if fault == "kill":
            self.close_view()
            self.storage = self.disk.restart()
            self.close_copy()
            assert self.storage.recover().applied == self.index
            assert len(list(self.disk.path.rglob("data.mdb"))) == 2
        elif fault == "full disk":
            with pytest.MonkeyPatch.context() as patch, suppress(NoSpace):
                patch.setattr(files, "free_disk_bytes", lambda path: 0)
                self.step()
            self.close_copy()
        else:
            with closing(self.storage.read_snapshot()) as reader:
                writer = self.storage.write_snapshot(reader.snapshot, reader.size, reader.digest)
                writer.write(reader.read(0, reader.size))
            with closing(writer):
                writer.finish()
                self.storage.repair(writer)

    @invariant()
    def has_the_data(self):
        assert contents(self.storage) == self.model
        assert [self.storage.state().get(key) for key in KEYS] == [self.model.get(key) for key in KEYS]
        assert self.view is None or dict(self.view.scan(b"k", None)) == self.model
        assert len(self.storage.read_log(1, self.index, 1 << 20)) == self.index

    def close_copy(self):
        self.copy = self.copy and self.copy.close()

    def close_view(self):
        self.view = self.view and self.view.close()

    def teardown(self):
        self.close_view()
        self.close_copy()
        self.disk.close()
        self.directory.cleanup()


@pytest.mark.slow
@pytest.mark.parametrize("has_address_limit", [False, True])
def test_the_state_survives_any_interleaving(has_address_limit, monkeypatch):
    if has_address_limit:
        monkeypatch.setattr(lmdb_map, "SPARE_BYTES", 1 << 17)
        monkeypatch.setattr(lmdb_map, "free_address_space", lambda margin=0: 1 << 28)
    run_state_machine_as_test(Compactions, settings=settings(max_examples=15, stateful_step_count=20))


@pytest.mark.slow
def test_a_disk_error_at_any_step_loses_nothing(tmp_path):
    def failing(function):
        def call(*args, **kwargs):
            if next(calls) == fatal:
                raise OSError(errno.ENOSPC, "No space left on device")
            return function(*args, **kwargs)

        return call

    targets = (LmdbEnvironment, "write"), (LmdbEnvironment, "__init__"), (files, "replace"), (fsync.os, "fsync")
    for fatal in count():
        with closing(LmdbDisk(tmp_path / f"data{fatal}")) as disk:
            storage, calls = create(disk), count()
            with pytest.MonkeyPatch.context() as patch, suppress(OSError):
                for owner, name in targets:
                    patch.setattr(owner, name, failing(getattr(owner, name)))
                compact(storage)
                break
            assert contents(storage) == DATA
            assert not list(disk.path.glob("snapshots/*"))
            compact(storage := disk.restart())
            assert contents(storage) == DATA
    assert fatal > 8


@pytest.mark.parametrize("mark", [lambda storage: storage.quarantine(1), lambda storage: storage.save_dispute(("n2",))])
def test_a_state_that_is_marked_meanwhile_is_not_replaced(tmp_path, mark, monkeypatch):
    monkeypatch.setattr(compaction, "STEP_BYTES", 1 << 20)
    with closing(create(LmdbDisk(tmp_path))) as storage, closing(storage.start_compaction()) as copy:
        mark(storage)
        with pytest.raises(StorageError, match="huton verify"):
            storage.continue_compaction(copy, lambda: None)
        assert not storage.is_trusted


def test_a_damaged_record_is_not_copied(tmp_path):
    with closing(create(LmdbDisk(tmp_path))) as storage, (tmp_path / "state.0/data.mdb").open("r+b", 0) as file:
        file.seek(file.read().index(DATA[b"k7"]))
        file.write(b"x")
        with pytest.raises(CorruptRecord):
            compact(storage)
    assert [path.name for path in tmp_path.glob("state.*")] == ["state.0"]


@pytest.mark.skipif(sys.platform != "linux", reason="needs holes in files")
def test_the_log_returns_its_free_pages_and_can_use_them_again(tmp_path, monkeypatch):
    monkeypatch.setattr("huton._lmdb.compaction.SPARE_PAGES", 16)
    large = [entry(1, bytes([number]) * 100_000) for number in range(1, 31)]
    with closing(LmdbDisk(tmp_path / "data")) as disk:
        storage = create(disk)
        storage.persist([persist(*large, first=2)])
        storage.checkpoint((), snapshot_at(29, 1))
        storage.persist([attrs.evolve(persist(), compact_to=snapshot_at(29, 1))])
        assert storage.disk_usage()[0] > 3_000_000

        storage.release_log_pages()

        assert storage.disk_usage()[0] < 500_000
        for first in (32, 62):
            storage.persist([persist(*large, first=first)])
        assert list(disk.restart().read_log(30, 91, 1 << 30)) == large[-2:] + 2 * large


@pytest.mark.skipif(sys.platform != "linux", reason="needs holes in files")
def test_the_next_small_writes_to_a_log_with_holes_need_no_space(tmp_path):
    """A node makes such writes when it starts, even on a full disk."""
    with closing(LmdbDisk(tmp_path / "data")) as disk:
        storage = create(disk)
        storage.persist([persist(*[entry(1, bytes(200_000))] * 30, first=2)])
        storage.checkpoint((), snapshot_at(31, 1))
        storage.persist([attrs.evolve(persist(), compact_to=snapshot_at(31, 1))])
        for _ in range(2):
            storage.save_clock(b"")  # LMDB cannot reuse the pages that the latest commits have freed.
        for _ in range(6):
            storage.release_log_pages()
            size = storage.disk_usage()[0]
            for _ in range(10):
                storage.save_clock(b"")

            assert storage.disk_usage()[0] < min(size + 20_000, 3_000_000)
