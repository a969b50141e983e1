"""Storage in forked children, which inherit their parent's open files (gunicorn --preload, multiprocessing)."""

from __future__ import annotations

import ctypes
import gc
import os
import sys
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from huton._lmdb.directory import DataDirectory
from huton._lmdb.storage import LmdbStorage
from huton.errors import DirectoryLocked, WrongProcess
from tests.core.storage.harness import CLUSTER_INFO, IDENTITY, MAP_SIZE_BYTES, open_lmdb_storage, snapshot_at
from tests.support.forking import FORKS, forked_child

pytestmark = pytest.mark.real_time

every_fork = pytest.mark.parametrize("fork", FORKS.values(), ids=FORKS)


@pytest.fixture
def storage(tmp_path: Path) -> Iterator[LmdbStorage]:
    storage = open_storage(tmp_path)
    storage.save_cluster_info(CLUSTER_INFO)
    storage.checkpoint([(b"%03d" % number, b"old") for number in range(200)], snapshot_at(0))
    yield storage
    storage.close()


def open_storage(path: Path) -> LmdbStorage:
    return open_lmdb_storage(path / "data", IDENTITY.name, IDENTITY.incarnation, map_size_bytes=MAP_SIZE_BYTES)


def test_directory_can_be_reopened_while_a_child_is_alive(tmp_path: Path, storage: LmdbStorage) -> None:
    """The child inherits the lock's descriptor, but closing in the parent still releases the lock."""
    with forked_child(lambda: None):
        storage.close()
        open_storage(tmp_path).close()


def test_child_does_not_keep_the_lock_of_a_killed_parent(tmp_path: Path, storage: LmdbStorage) -> None:
    """A killed process closes its descriptors without unlocking."""
    storage.close()
    directory = DataDirectory(tmp_path / "data", lambda: None)
    with forked_child(lambda: None):
        directory.close_handles()
        open_storage(tmp_path).close()


@every_fork
def test_child_cannot_release_its_parents_lock(tmp_path: Path, storage: LmdbStorage, fork: Callable[[], int]) -> None:
    """The directory stays locked even if the child closes the inherited storage."""
    with forked_child(storage.close, fork), pytest.raises(DirectoryLocked):
        open_storage(tmp_path)


@pytest.mark.slow
def test_closed_directory_is_garbage_collected(tmp_path: Path, storage: LmdbStorage) -> None:
    """The fork registry must not keep closed nodes in memory for the life of the process."""
    storage.close()
    directory = DataDirectory(tmp_path / "data", lambda: None)
    directory.close()
    gone = weakref.ref(directory)

    del directory
    gc.collect()

    assert gone() is None


@every_fork
def test_child_does_not_end_its_parents_read_transactions(storage: LmdbStorage, fork: Callable[[], int]) -> None:
    """If it did, or if it closed the map, LMDB would overwrite pages that the parent is reading."""
    pinned, scans = storage.state().pin(), [storage.state().scan(b"", None)]
    assert next(scans[0]) == (b"000", b"old")

    def unwind() -> None:
        pinned.close()
        scans.clear()  # That closes the scan's generators.
        storage.close()

    with forked_child(unwind, fork):
        for number in range(1, 6):
            storage.checkpoint([(b"%03d" % key, b"new %d" % number) for key in range(200)], snapshot_at(0))

        assert [value for _, value in pinned.scan(b"", None)] == [b"old"] * 200
        assert [value for _, value in scans[0]] == [b"old"] * 199
    pinned.close()


@pytest.mark.parametrize(
    "call",
    [
        lambda storage: storage.state(),
        lambda storage: storage.recover(),
        lambda storage: storage.checkpoint([], snapshot_at(0)),
        lambda storage: storage.free_space(),
    ],
    ids=["state", "recover", "checkpoint", "free_space"],
)
def test_using_inherited_storage_raises_wrong_process(
    storage: LmdbStorage, call: Callable[[LmdbStorage], object]
) -> None:
    """A read in the child would permanently occupy one of the parent's reader slots and prevent page reuse."""
    state, pinned = storage.state(), storage.state().pin()

    def refused() -> None:
        for use in (lambda: call(storage), lambda: state.get(b"000"), lambda: pinned.get(b"000")):
            with pytest.raises(WrongProcess, match="forked"):
                use()

    with forked_child(refused):
        pass
    pinned.close()


@pytest.mark.skipif(sys.platform != "linux", reason="requires /proc")
@every_fork
def test_child_releases_all_files_of_the_directory(
    tmp_path: Path, storage: LmdbStorage, fork: Callable[[], int]
) -> None:
    """Otherwise deleted files would use disk space, and the disk could not be unmounted, until the child exits."""

    def held() -> list[str]:
        files = [os.path.realpath(link) for link in Path("/proc/self/fd").iterdir()]
        mapped = Path("/proc/self/maps").read_text().splitlines()
        return [name for name in (*files, *mapped) if str(tmp_path) in name]

    def release() -> None:
        if fork is not os.fork:
            with pytest.raises(WrongProcess):
                storage.state()
        assert not held()

    assert len(held()) > 6
    with forked_child(release, fork):
        pass


def test_child_forked_without_python_hooks_cannot_write(storage: LmdbStorage) -> None:
    """The child would write to the same file offsets as its parent."""

    def refused() -> None:
        for write in (lambda: storage.persist([]), lambda: storage.checkpoint([], snapshot_at(0))):
            with pytest.raises(WrongProcess, match="fork hooks"):
                write()

    with forked_child(refused, ctypes.PyDLL(None).fork):
        pass
