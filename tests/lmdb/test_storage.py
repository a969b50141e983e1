"""LMDB storage behaviour that needs a real directory: locks, formats, corruption, full maps and disk errors."""

from __future__ import annotations

import errno
import os
import resource
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from zlib import crc32

import lmdb
import pytest

from huton._lmdb import bulk_load
from huton._lmdb.directory import DataDirectory
from huton._lmdb.env import READERS_MAX
from huton._lmdb.storage import LmdbStorage
from huton._lmdb.verify import open_file_tree
from huton.core.raft.types import DATA_VERSION, HardState, Index, NodeId, Term
from huton.core.storage import layout
from huton.core.storage.interface import ClusterInfo
from huton.errors import CorruptRecord, DirectoryLocked, FormatTooNew, StorageError, WrongIdentity
from tests.core.storage.harness import (
    CLUSTER_INFO,
    IDENTITY,
    MAP_SIZE_BYTES,
    LmdbDisk,
    LossySyncOs,
    entry,
    open_lmdb_storage,
    persist,
    persist_term,
    read_all,
    snapshot_at,
)
from tests.support.waiting import DEADLINE_S

SALT = layout.checksum_salt(CLUSTER_INFO.cluster_id)
NODE_SALT = layout.checksum_salt(IDENTITY.incarnation)
ENTRIES = tuple(entry(2, b"data of entry %d" % number, cluster_time=number) for number in range(1, 4))
VOTE = HardState(Term(2), NodeId("n2#02"))


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "data"


def test_meta_pages_are_rewritten_on_open(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The meta page write failed and the process was killed, so a vote is in the page cache but not on disk."""
    disk = LmdbDisk(path)
    storage = disk.open()
    storage.save_cluster_info(CLUSTER_INFO)
    storage.persist([persist_term(1)])
    before = (path / "log" / "data.mdb").read_bytes()
    storage.persist([persist_term(2, "n2#02")])
    system = LossySyncOs(path, "log/data.mdb")
    first = 2 * storage._environment.page_bytes
    system.on_disk[:first] = before[:first]
    system.install(monkeypatch)

    expected = disk.restart().recover().hard_state
    disk.close()
    (disk.path / "log" / "data.mdb").write_bytes(system.on_disk)
    assert disk.open().recover().hard_state == expected == HardState(Term(2), NodeId("n2#02"))
    disk.close()


@pytest.mark.parametrize("write", ["vote", "large entry", "checkpoint"])
def test_a_commit_ends_with_a_full_sync_on_macos(path: Path, write: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without ``F_FULLFSYNC``, the meta page is only in the drive's cache. After a failure, nothing is retried."""
    storage = open_storage(path)
    storage.save_cluster_info(CLUSTER_INFO)
    storage.persist([persist_term(1), persist(entry(1), first=1)])
    file = path / ("state.0" if write == "checkpoint" else "log") / "data.mdb"
    change = {
        "vote": lambda: storage.persist([persist_term(2, "n2#02")]),
        "large entry": lambda: storage.persist([persist(entry(1, bytes(100_000)), first=2)]),
        "checkpoint": lambda: storage.checkpoint([(b"k", b"v")], snapshot_at(1, 1)),
    }[write]
    before, synced = file.read_bytes(), []

    def full_sync(fd: int, command: int) -> None:
        assert (command, os.path.samestat(os.fstat(fd), file.stat())) == (51, True)
        synced.append(file.read_bytes())
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr("fcntl.F_FULLFSYNC", 51, raising=False)
        patch.setattr("fcntl.fcntl", full_sync)
        with pytest.raises(OSError, match="Input/output error"):
            change()
        with pytest.raises(OSError, match="an earlier write failed"):
            change()

    assert synced == [file.read_bytes()] != [before]
    storage.close()


OPEN_IN_CHILD = """
import pathlib, sys
from huton._lmdb.storage import open_lmdb_storage
open_lmdb_storage(pathlib.Path(sys.argv[1]), "n1", bytes(16), map_size_bytes=1 << 26, randbytes=bytes)
"""


def open_storage(path: Path, *, name: str = "n1", map_size_bytes: int = MAP_SIZE_BYTES) -> LmdbStorage:
    return open_lmdb_storage(path, name, IDENTITY.incarnation, map_size_bytes=map_size_bytes)


def write_samples(path: Path) -> None:
    """Create a directory with one record of each kind, except a promise, which members do not have."""
    storage = open_storage(path)
    storage.save_cluster_info(CLUSTER_INFO)
    storage.persist([persist(*ENTRIES, first=1, hard_state=VOTE)])
    storage.checkpoint([(b"key", b"value"), (b"other", b"value 2")], snapshot_at(2))
    storage.close()


def test_directory_name_need_not_be_utf_8(tmp_path: Path) -> None:
    """File names are bytes, and older disks often use other encodings."""
    path = tmp_path / os.fsdecode(b"donn\xe9es")

    write_samples(path)

    assert read_all(open_storage(path), 3) == ENTRIES


def contents(path: Path) -> dict[str, tuple[bytes, int]]:
    """Return the contents and modification time of every file and directory below *path*."""
    found = {}
    for file in sorted([path, *path.rglob("*")]):
        found[str(file)] = (file.read_bytes() if file.is_file() else b"", file.stat().st_mtime_ns)
    return found


# -------------------------------------------------------------------------- lock, format, identity


@pytest.mark.real_time
def test_directory_cannot_be_opened_twice(path: Path) -> None:
    """The lock excludes both other processes and a second open in the same process."""
    storage = open_storage(path)
    with pytest.raises(DirectoryLocked, match="another process"):
        open_storage(path)
    child = subprocess.run(
        [sys.executable, "-c", OPEN_IN_CHILD, str(path)],
        capture_output=True,
        text=True,
        check=False,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
    )
    assert "DirectoryLocked" in child.stderr

    storage.close()
    storage.close()

    open_storage(path).close()


@pytest.mark.parametrize("text", [b"huton-data %d\n" % (DATA_VERSION + 1), b"huton-data 17\nand more\n"])
def test_newer_format_is_rejected_without_changing_files(path: Path, text: bytes) -> None:
    write_samples(path)
    (path / "format").write_bytes(text)
    before = contents(path)

    with pytest.raises(FormatTooNew, match=f"up to {DATA_VERSION}"):
        open_storage(path)

    assert contents(path) == before


@pytest.mark.parametrize("text", [b"", b"huton-data 0\n", b"huton-data 1", b"huton-data x\n", b"\xff" * 100])
def test_invalid_format_file_is_corruption(path: Path, text: bytes) -> None:
    write_samples(path)
    (path / "format").write_bytes(text)

    with pytest.raises(CorruptRecord, match="format"):
        open_storage(path)


def test_opening_with_another_node_name_is_rejected(path: Path) -> None:
    write_samples(path)

    with pytest.raises(WrongIdentity, match="'n1', not 'n2'"):
        open_storage(path, name="n2")

    open_storage(path).close()  # The failed open released the lock.


def test_an_existing_directory_keeps_its_incarnation(path: Path) -> None:
    """The incarnation argument is used only when the directory is created."""
    write_samples(path)

    storage = open_lmdb_storage(path, "n1", bytes(16), map_size_bytes=MAP_SIZE_BYTES)

    assert storage.identity == IDENTITY
    storage.close()


def test_only_the_owner_may_read_the_data(path: Path) -> None:
    """The directories have mode 0700 and the data file 0600."""
    write_samples(path)

    assert [oct(directory.stat().st_mode & 0o777) for directory in (path, path / "log", path / "state.0")] == [
        "0o700"
    ] * 3
    assert oct((path / "log" / "data.mdb").stat().st_mode & 0o777) == "0o600"


# -------------------------------------------------------------------------- creating a directory


class Killed(Exception):
    """Simulates a kill while a directory is being created."""


def make_parts(path: Path, count: int) -> Callable[[], None]:
    """Return a ``populate`` function that raises ``Killed`` after *count* steps."""
    steps: list[Callable[[], object]] = [
        lambda: (path / "log").mkdir(),
        lambda: (path / "log" / "data.mdb").write_bytes(b"half a page"),
        lambda: (path / "state.0").mkdir(),
    ]

    def make() -> None:
        for step in steps[:count]:
            step()
        raise Killed

    return make


@pytest.mark.parametrize("count", range(4))
def test_crash_during_directory_creation_is_recovered(path: Path, count: int) -> None:
    """The directory was never used, so it is created again from scratch."""
    with pytest.raises(Killed):
        DataDirectory(path, make_parts(path, count))

    write_samples(path)

    assert sorted(file.name for file in path.iterdir()) == ["format", "journal", "log", "snapshots", "state.0"]


def test_a_crash_before_the_first_byte_is_recovered(path: Path) -> None:
    """A directory with only an empty ``format.new`` counts as new."""
    path.mkdir()
    (path / "format.new").touch()

    write_samples(path)


def test_data_without_format_file_is_left_unchanged(path: Path) -> None:
    """Losing the format file must not cause the data to be deleted."""
    write_samples(path)
    (path / "format").unlink()
    before = contents(path)

    with pytest.raises(StorageError, match="'format' is missing"):
        open_storage(path)

    assert contents(path) == before


def test_unrelated_files_in_new_directory_are_kept(path: Path) -> None:
    """The directory may already contain a file such as the process's log."""
    path.mkdir()
    (path / "agent.log").write_text("hello")

    write_samples(path)

    assert (path / "agent.log").read_text() == "hello"


def test_interrupted_bootstrap_leaves_node_unbootstrapped(path: Path, tmp_path: Path) -> None:
    """The state is written first. Until the log has the cluster info, the node may still join another cluster."""
    open_storage(path).close()
    bootstrapped = open_storage(tmp_path / "bootstrapped")
    bootstrapped.save_cluster_info(CLUSTER_INFO)
    bootstrapped.close()
    shutil.rmtree(path / "state.0")
    shutil.copytree(tmp_path / "bootstrapped" / "state.0", path / "state.0")

    storage = open_storage(path)
    assert storage.cluster_info is None
    storage.save_cluster_info(ClusterInfo(bytes(16), CLUSTER_INFO.configuration))

    assert storage.recover().applied == 0
    storage.close()


# -------------------------------------------------------------------------- corruption


def flip(path: Path, record: bytes, position: int) -> None:
    """Flip one bit at *position* in every copy of *record* in the environment at *path*."""
    data = bytearray((path / "data.mdb").read_bytes())
    at = data.find(record)
    assert at >= 0
    while at >= 0:
        data[at + position] ^= 0x10
        at = data.find(record, at + 1)
    (path / "data.mdb").write_bytes(data)


def use_everything(path: Path) -> None:
    storage = open_storage(path)
    try:
        storage.recover()
        read_all(storage, 3)
        storage.state().get(b"key")
    finally:
        storage.close()


RECORDS = {
    "log: identity": ("log", layout.encode_identity(IDENTITY)),
    "log: cluster info": ("log", layout.encode_cluster_info(NODE_SALT, CLUSTER_INFO)),
    "log: hard state": ("log", layout.encode_hard_state(SALT, VOTE)),
    "log: entry 2": ("log", layout.encode_entry(SALT, layout.entry_key(Index(2)), ENTRIES[1])[:26]),
    "log: data of entry 2": ("log", ENTRIES[1].data),
    "state: checkpoint": ("state.0", layout.encode_checkpoint(SALT, snapshot_at(2))),
    "state: value of key b'key'": ("state.0", layout.encode_value(layout.value_checksum_seed(SALT), b"key", b"value")),
}


@pytest.mark.parametrize("place", RECORDS)
def test_flipped_bit_is_reported_with_the_record_name(path: Path, place: str) -> None:
    directory, record = RECORDS[place]
    for position in sorted({0, 1, len(record) // 2, len(record) - 1}):
        shutil.rmtree(path, ignore_errors=True)
        write_samples(path)
        use_everything(path)

        flip(path / directory, record, position)

        with pytest.raises(CorruptRecord) as caught:
            use_everything(path)
        assert str(caught.value).startswith(place)


@pytest.mark.parametrize("directory", ["log", "state.0"])
def test_out_of_bounds_node_offset_is_reported(path: Path, directory: str) -> None:
    """LMDB would follow the offset and crash the process."""
    write_samples(path)
    file = path / directory / "data.mdb"
    data = bytearray(file.read_bytes())
    with open_file_tree(file) as tree:
        data[tree._root * 4096 + 17] ^= 0x20  # the offset of the page's first node
    file.write_bytes(data)

    with pytest.raises(CorruptRecord, match=rf"{directory}/data\.mdb: page \d+ is damaged"):
        use_everything(path)


def test_corrupt_entry_data_does_not_affect_other_entries(path: Path) -> None:
    """Recovery checks only headers. An entry's data is checked when it is read."""
    write_samples(path)
    flip(path / "log", ENTRIES[1].data, 0)
    storage = open_storage(path)

    assert storage.recover().last_index == 3
    assert storage.read_log(Index(3), Index(3), 100) == ENTRIES[2:]
    with pytest.raises(CorruptRecord, match="data of entry 2"):
        storage.read_log(Index(1), Index(3), 100)
    storage.close()


def test_scan_stops_at_a_corrupt_value(path: Path) -> None:
    """The scan yields the earlier keys, then raises."""
    write_samples(path)
    flip(path / "state.0", b"value 2", 0)
    storage = open_storage(path)

    scan = storage.state().scan(b"", None)
    assert next(scan) == (b"key", b"value")
    with pytest.raises(CorruptRecord, match="b'other'"):
        next(scan)
    with pytest.raises(CorruptRecord, match="b'other'"):
        next(storage.state().scan(b"", None, reverse=True))
    storage.close()


@contextmanager
def raw_transaction(path: Path) -> Iterator[lmdb.Transaction[bytes]]:
    """Open a write transaction on an environment directly, bypassing huton."""
    with lmdb.open(str(path), map_size=MAP_SIZE_BYTES) as environment, environment.begin(write=True) as transaction:
        yield transaction


@pytest.mark.parametrize(
    ("directory", "key", "place"),
    [
        ("log", layout.IDENTITY_KEY, "log: identity is missing"),
        ("log", layout.CLUSTER_INFO_KEY, "log: cluster info is missing"),
        ("log", layout.HARD_STATE_KEY, "log: hard state is missing"),
        ("log", layout.entry_key(Index(1)), "log: entry 1 is missing"),
        ("log", layout.entry_key(Index(2)), "log: entry 2 is missing"),
        ("state.0", layout.CHECKPOINT_KEY, "state: checkpoint is missing"),
    ],
)
def test_a_missing_record_is_corruption(path: Path, directory: str, key: bytes, place: str) -> None:
    """A missing required record is treated like a corrupt one."""
    write_samples(path)
    with raw_transaction(path / directory) as transaction:
        assert transaction.delete(key)

    with pytest.raises(CorruptRecord, match=place):
        use_everything(path)


def test_a_log_that_ends_before_the_state_is_corruption(path: Path) -> None:
    """Recovery requires first_index - 1 <= applied <= last_index."""
    write_samples(path)
    with raw_transaction(path / "log") as transaction:
        transaction.delete(layout.entry_key(Index(3)))
        transaction.delete(layout.entry_key(Index(2)))

    with pytest.raises(CorruptRecord, match="up to 2, but the log ends at 1"):
        use_everything(path)


@pytest.mark.parametrize(
    ("position", "value", "message"), [(0, 2, "unknown record version 2"), (1, 9, "unknown entry kind 9")]
)
def test_entry_with_unknown_version_or_kind_is_rejected(path: Path, position: int, value: int, message: str) -> None:
    """The checksum is valid, as if a newer version had written the entry."""
    write_samples(path)
    key = layout.entry_key(Index(2))
    head = bytearray(layout.encode_entry(SALT, key, ENTRIES[1])[:22])
    head[position] = value
    record = bytes(head) + crc32(head, crc32(key, SALT)).to_bytes(4, "big") + ENTRIES[1].data
    with raw_transaction(path / "log") as transaction:
        transaction.put(key, record)

    with pytest.raises(CorruptRecord, match=f"entry 2: {message}"):
        use_everything(path)


def test_a_hard_state_below_the_log_is_corruption(path: Path) -> None:
    """A term is durable no later than its entries, so a lower term means that a stale record has reappeared."""
    write_samples(path)
    with raw_transaction(path / "log") as transaction:
        transaction.put(layout.HARD_STATE_KEY, layout.encode_hard_state(SALT, HardState(Term(1))))

    with pytest.raises(CorruptRecord, match=r"term 1 is below .* 2"):
        use_everything(path)


def test_a_gap_in_the_log_is_corruption(path: Path) -> None:
    """With entries 1 to 3 and entry 9, entries 4 to 8 are missing."""
    write_samples(path)
    with raw_transaction(path / "log") as transaction:
        transaction.put(layout.entry_key(Index(9)), b"")

    storage = open_storage(path)
    with pytest.raises(CorruptRecord, match="entry 4 is missing"):
        storage.recover()
    storage.close()


def test_unknown_key_after_the_entries_is_corruption(path: Path) -> None:
    write_samples(path)
    with raw_transaction(path / "log") as transaction:
        transaction.put(b"zebra", b"")

    with pytest.raises(CorruptRecord, match="zebra"):
        use_everything(path)


def test_a_state_of_another_cluster_is_corruption(path: Path, tmp_path: Path) -> None:
    """Checksums cover the cluster id, so a file from another cluster is detected."""
    write_samples(path)
    foreign = open_storage(tmp_path / "foreign")
    foreign.save_cluster_info(ClusterInfo(bytes(16), CLUSTER_INFO.configuration))
    foreign.close()
    shutil.copy(tmp_path / "foreign" / "state.0" / "data.mdb", path / "state.0" / "data.mdb")

    with pytest.raises(CorruptRecord, match="state: checkpoint"):
        use_everything(path)


@pytest.mark.parametrize("directory", ["log", "state.0"])
@pytest.mark.parametrize("left", [None, 0, 100, 4096, 2 * 4096])
def test_missing_or_truncated_file_is_corruption(path: Path, directory: str, left: int | None) -> None:
    """LMDB would recreate a missing file as empty, and crash with SIGBUS past the end of a truncated one."""
    write_samples(path)
    file = path / directory / "data.mdb"
    if left is None:
        file.unlink()
    else:
        os.truncate(file, left)

    with pytest.raises(CorruptRecord, match=r"data\.mdb|MDB_"):
        use_everything(path)


# -------------------------------------------------------------------------- bounds and failures


def test_full_map_rejects_the_write_and_keeps_existing_data(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The failed write has no effect, and smaller writes still succeed."""
    monkeypatch.setattr("huton._lmdb.state.HEADROOM_BYTES_MIN", 0)
    storage = open_storage(path, map_size_bytes=1 << 20)
    storage.save_cluster_info(CLUSTER_INFO)
    storage.persist([persist_term(2), persist(*ENTRIES, first=1)])
    large = entry(2, bytes(1 << 20))

    with pytest.raises(StorageError, match="full"):
        storage.persist([persist_term(3), persist(large, first=4)])
    with pytest.raises(StorageError, match="full"):
        storage.checkpoint([(b"key", bytes(5 << 18))], snapshot_at(1))

    storage.persist([persist(entry(2, b"small"), first=4)])
    storage.close()
    storage = open_storage(path)
    boot = storage.recover()
    assert (boot.hard_state.term, boot.last_index, boot.applied) == (2, 4, 0)
    storage.persist([persist(large, first=5)])
    storage.close()


def test_every_commit_is_synced(path: Path) -> None:
    """Check LMDB's flags, because only a power failure could reveal a missing sync from outside."""
    storage = open_storage(path)

    for environment in (storage._environment, storage._state.environment):
        flags = environment.lmdb.flags()
        assert (flags["sync"], flags["metasync"], flags["writemap"], flags["lock"]) == (True, True, False, True)
    storage.close()


@contextmanager
def failing_disk(file: Path) -> Iterator[None]:
    """Simulate a failing disk by limiting this process's file size to the current size of *file*."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (file.stat().st_size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def test_failed_write_rejects_later_writes(path: Path) -> None:
    """Rule D6: a sync error is never retried in the same process."""
    storage = open_storage(path)
    storage.save_cluster_info(CLUSTER_INFO)
    storage.persist([persist_term(2), persist(*ENTRIES, first=1)])

    with failing_disk(path / "log" / "data.mdb"), pytest.raises(OSError, match="large"):
        storage.persist([persist(entry(2, bytes(1 << 20)), first=4)])

    with pytest.raises(OSError, match="earlier write failed"):
        storage.persist([persist(entry(2, b"small"), first=4)])
    with pytest.raises(OSError, match="earlier write failed"):
        storage.save_promise(None)
    storage.close()
    storage = open_storage(path)
    assert storage.recover().last_index == 3
    storage.close()


def test_exceeding_the_reader_limit_raises_storage_error(path: Path) -> None:
    """The ``READERS_MAX`` open scans keep working."""
    storage = open_storage(path)
    storage.save_cluster_info(CLUSTER_INFO)
    storage.checkpoint([(b"key", b"value"), (b"other", b"value")], snapshot_at(0))
    scans = [storage.state().scan(b"", None) for _ in range(READERS_MAX)]
    for scan in scans:
        next(scan)

    with pytest.raises(StorageError, match="READERS_FULL"):
        storage.state().get(b"key")

    assert next(scans[0]) == (b"other", b"value")
    scans.clear()
    del scan
    assert storage.state().get(b"key") == b"value"
    storage.close()


def test_address_space_error_mentions_the_quota(path: Path) -> None:
    """The map reserves its full size up front, which "Cannot allocate memory" does not explain."""
    with pytest.raises(OSError, match="map_size_bytes") as raised:
        open_storage(path, map_size_bytes=1 << 62)

    assert raised.value.errno == errno.ENOMEM


def test_free_space_reports_the_system_page_size(path: Path) -> None:
    """Some systems use 16 KiB pages."""
    storage = open_storage(path)

    assert storage.free_space().page == os.sysconf("SC_PAGESIZE")
    storage.close()


@pytest.mark.real_time
def test_concurrent_aborted_writes_do_not_deadlock(tmp_path: Path) -> None:
    """This runs in a subprocess, because some versions of the lmdb package block all threads."""
    program = """
import sys, threading
from contextlib import suppress
from pathlib import Path
from huton._lmdb.env import LmdbEnvironment, create_environment

def fail():
    for _ in range(300):
        with suppress(LookupError), environment.write() as transaction:
            transaction.put(b"k", b"v")
            raise LookupError

create_environment(Path(sys.argv[1]), 1 << 20, {})
environment = LmdbEnvironment(Path(sys.argv[1]), 1 << 20, readahead=True)
threads = [threading.Thread(target=fail) for _ in range(2)]
for each in threads:
    each.start()
for each in threads:
    each.join()
"""
    subprocess.run([sys.executable, "-c", program, str(tmp_path / "log")], timeout=DEADLINE_S, check=True)


def test_partly_built_state_is_deleted_after_a_kill(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It could use as much disk space as the state that replaces it."""
    storage = open_storage(path)
    with monkeypatch.context() as patched:
        patched.setattr(bulk_load, "files", SimpleNamespace(remove_tree=lambda _: None))
        with pytest.raises(TypeError):
            storage.save_cluster_info(CLUSTER_INFO, [(b"k", b"v"), None])  # type: ignore[list-item]
    storage.close()
    assert (path / "state.1").exists()

    storage = open_storage(path)
    assert not (path / "state.1").exists()
    storage.close()
