"""Snapshot transfers, including corrupt snapshots and senders with a corrupt state."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing
from hashlib import blake2b
from itertools import pairwise
from pathlib import Path

import attrs
import lmdb
import msgspec
import pytest

from huton._lmdb.env import LmdbEnvironment
from huton._lmdb.snapshots import BLOCK_BYTES, SYNC_INTERVAL_BYTES
from huton._lmdb.state import state_headroom
from huton._lmdb.storage import LmdbStorage
from huton._util.system import files
from huton.core.storage.interface import SnapshotReader, SnapshotWriter, Storage
from huton.core.storage.memory import MemoryStorage
from huton.errors import CorruptRecord, NoSpace
from tests.core.storage.harness import (
    CLUSTER_INFO,
    IDENTITY,
    MAP_SIZE_BYTES,
    entry,
    open_lmdb_storage,
    persist,
    persist_term,
    snapshot_at,
)
from tests.support.open_files import open_files_stay_in_place  # noqa: F401  # an autouse fixture

Fill = Callable[[Storage], SnapshotReader]

ITEMS = [(b"%05d" % number, b"value %d" % number * (number % 50)) for number in range(3000)]
LARGE = [(b"large", bytes(range(256)) * 4096 * 5)]


@pytest.fixture(params=["memory", "lmdb"])
def storages(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Callable[..., Storage]]:
    """A factory for storages of one kind, which by default belong to the same cluster."""
    made: list[Storage] = []

    def make(cluster_id: bytes = CLUSTER_INFO.cluster_id) -> Storage:
        storage: Storage = MemoryStorage(IDENTITY)
        if request.param == "lmdb":
            storage = open_storage(tmp_path / str(len(made)))
        made.append(storage)
        storage.save_cluster_info(attrs.evolve(CLUSTER_INFO, cluster_id=cluster_id))
        return storage

    yield make
    for storage in made:
        storage.close()


def open_storage(path: Path) -> LmdbStorage:
    return open_lmdb_storage(path, IDENTITY.name, IDENTITY.incarnation, map_size_bytes=MAP_SIZE_BYTES)


@pytest.fixture
def filled() -> Iterator[Fill]:
    """A function that fills a storage with small and large values and returns a snapshot of it."""
    made: list[SnapshotReader] = []

    def fill(storage: Storage) -> SnapshotReader:
        storage.persist([persist_term(1), persist(*(entry(1),) * 9, first=1)])
        storage.checkpoint([*ITEMS, *LARGE], snapshot_at(5, 1))
        made.append(storage.read_snapshot())
        return made[-1]

    yield fill
    for reader in made:
        reader.close()


def send(data: bytes, writer: SnapshotWriter, piece: int = 1 << 20) -> None:
    for offset in range(0, len(data), piece):
        writer.write(data[offset : offset + piece])
    writer.finish()


def assert_refused(storage: Storage, reader: SnapshotReader, data: bytes, *, digest: bytes | None = None) -> None:
    """Check that *storage* rejects *data* as the snapshot announced by *reader*, and stays empty."""
    with pytest.raises(CorruptRecord):  # either call may raise
        writer = storage.write_snapshot(reader.snapshot, len(data) if digest else reader.size, digest or reader.digest)
        try:
            send(data, writer)
        finally:
            with pytest.raises(ValueError, match="finished"):
                storage.restore(writer)
            writer.close()
    assert list(storage.state().scan(b"", None)) == []


@pytest.mark.slow
@pytest.mark.parametrize("piece", [999, 1 << 16, 1 << 30])
def test_snapshot_is_restored_for_any_chunk_size(storages: Callable[..., Storage], piece: int, filled: Fill) -> None:
    """The receiver gets the sender's state as of the snapshot, and its log starts after that."""
    reader, receiver = filled(storages()), storages()
    writer = receiver.write_snapshot(reader.snapshot, reader.size, reader.digest)

    send(reader.read(0, reader.size), writer, piece)
    receiver.persist([persist_term(1)])
    receiver.restore(writer)

    assert list(receiver.state().scan(b"", None)) == [*ITEMS, *LARGE]
    assert receiver.recover().snapshot == snapshot_at(5, 1)


@pytest.mark.slow
@pytest.mark.parametrize("place", [0, 5, 30, 4000, 200_000, -1], ids=str)
def test_a_damaged_snapshot_is_refused(storages: Callable[..., Storage], place: int, filled: Fill) -> None:
    """A single flipped bit is detected at any position."""
    reader = filled(storages())
    data = bytearray(reader.read(0, reader.size))
    data[place] ^= 1

    assert_refused(storages(), reader, bytes(data))


def test_a_short_or_long_snapshot_is_refused(storages: Callable[..., Storage], filled: Fill) -> None:
    """The length differs by one byte or by the whole size."""
    reader, receiver = filled(storages()), storages()
    data = reader.read(0, reader.size)

    for other in (data[:-1], b"", data + b"\0", data + data):
        assert_refused(receiver, reader, other)


def test_snapshot_with_wrong_digest_is_refused(storages: Callable[..., Storage], filled: Fill) -> None:
    """The data is a valid snapshot, but not the announced one."""
    reader = filled(storages())
    data = reader.read(0, reader.size)

    assert_refused(storages(), reader, data, digest=blake2b(data[1:], digest_size=32).digest())


# -------------------------------------------------------------------------- LMDB: records


@pytest.fixture
def sender(tmp_path: Path) -> Iterator[LmdbStorage]:
    storage = open_storage(tmp_path / "sender")
    storage.save_cluster_info(CLUSTER_INFO)
    yield storage
    storage.close()


@pytest.fixture
def receiver(tmp_path: Path) -> Iterator[LmdbStorage]:
    storage = open_storage(tmp_path / "receiver")
    storage.save_cluster_info(CLUSTER_INFO)
    yield storage
    storage.close()


def digest_of(data: bytes) -> bytes:
    return blake2b(data, digest_size=32).digest()


def test_a_snapshot_of_another_cluster_is_refused(tmp_path: Path, receiver: LmdbStorage, filled: Fill) -> None:
    """The snapshot is refused although its digest and its records are valid."""
    foreign = open_storage(tmp_path / "foreign")
    foreign.save_cluster_info(attrs.evolve(CLUSTER_INFO, cluster_id=b"cluster 00000002"))
    reader = filled(foreign)

    assert_refused(receiver, reader, reader.read(0, reader.size))
    foreign.close()


def test_snapshot_that_differs_from_its_header_is_refused(
    sender: LmdbStorage, receiver: LmdbStorage, filled: Fill
) -> None:
    """The header must match the data, because the log would continue from the header's index."""
    reader = filled(sender)
    reader.snapshot = snapshot_at(6, 1)  # type: ignore[misc]  # writable in the file reader

    assert_refused(receiver, reader, reader.read(0, reader.size))


@pytest.mark.parametrize(
    "blocks",
    [
        [[(b"sb", b"2"), (b"sa", b"1")]],
        [[(b"sa", b"1"), (b"sa", b"1")]],
        [[(b"sb", b"2")], [(b"sa", b"1")]],
        ["text"],
        [[(b"sa",)]],
    ],
    ids=["descending keys", "duplicate key", "descending blocks", "not an array", "not a record"],
)
def test_malformed_snapshot_with_valid_digest_is_refused(
    sender: LmdbStorage, receiver: LmdbStorage, blocks: list[object], filled: Fill
) -> None:
    """The receiver never builds a tree from invalid records."""
    encoded = [msgspec.msgpack.encode(block) for block in blocks]
    data = b"".join(len(block).to_bytes(4, "big") + block for block in encoded)

    assert_refused(receiver, filled(sender), data, digest=digest_of(data))


def test_oversized_block_is_refused_from_its_length(sender: LmdbStorage, receiver: LmdbStorage) -> None:
    """The receiver would have to buffer the whole block in memory."""
    writer = receiver.write_snapshot(snapshot_at(5, 1), 1 << 20, bytes(32))

    with pytest.raises(CorruptRecord, match="got 4294967295"):
        writer.write(b"\xff\xff\xff\xff")
    writer.close()


@pytest.mark.slow
def test_both_sides_sync_a_snapshot_incrementally(
    sender: LmdbStorage, receiver: LmdbStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Members may share a disk, on which a log sync waits for all earlier unsynced writes."""
    at_once = SYNC_INTERVAL_BYTES + 2 * BLOCK_BYTES
    synced, committed, sent = [0], [0], 0

    def sync(fd: int) -> None:
        if "out-" in str(Path(f"/proc/self/fd/{fd}").readlink()):
            synced.append(os.fstat(fd).st_size)

    def write(state: LmdbEnvironment) -> AbstractContextManager[lmdb.Transaction[bytes]]:
        committed.append(sent)
        return commit(state)

    commit = LmdbEnvironment.write
    sender.persist([persist_term(1), persist(*(entry(1),) * 5, first=1)])
    sender.checkpoint([(b"%05d" % number, bytes(100_000)) for number in range(200)], snapshot_at(5, 1))
    monkeypatch.setattr(os, "fdatasync", sync)
    monkeypatch.setattr(LmdbEnvironment, "write", write)

    reader = sender.read_snapshot()
    writer = receiver.write_snapshot(reader.snapshot, reader.size, reader.digest)
    while sent < reader.size:
        data = reader.read(sent, 1 << 16)
        sent += len(data)
        writer.write(data)
    writer.finish()
    writer.close()
    reader.close()

    assert reader.size > 4 * at_once
    for marks in (synced, committed):
        assert max(later - earlier for earlier, later in pairwise([*marks, reader.size])) <= at_once


# -------------------------------------------------------------------------- LMDB: corrupt pages


PAGE_BYTES = 4096
LEAF = 2


def leaf_of(data: bytearray, key: bytes) -> int:
    """Return the offset of the page that contains *key*."""
    at = data.rindex(b"s" + key)
    return at - at % PAGE_BYTES


def drop_last(data: bytearray, page: int) -> None:
    """Remove the last key from the page."""
    lower = int.from_bytes(data[page + 12 : page + 14], "little")
    data[page + 12 : page + 14] = (lower - 2).to_bytes(2, "little")


def double_first(data: bytearray, page: int) -> None:
    """Make the page's second key a duplicate of its first."""
    data[page + 18 : page + 20] = data[page + 16 : page + 18]


def swap_first(data: bytearray, page: int) -> None:
    """Swap the page's first two keys."""
    data[page + 16 : page + 20] = data[page + 18 : page + 20] + data[page + 16 : page + 18]


def change_value(data: bytearray, page: int) -> None:
    """Flip a bit in one of the page's values."""
    data[data.rindex(b"value", page, page + PAGE_BYTES)] ^= 1


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (drop_last, "is damaged"),
        (double_first, "is damaged"),
        (swap_first, "is damaged"),
        (change_value, "checksum mismatch"),
    ],
)
def test_sender_with_corrupt_page_raises_and_sends_nothing(
    tmp_path: Path, sender: LmdbStorage, damage: Callable[[bytearray, int], None], message: str, filled: Fill
) -> None:
    """LMDB has no checksums, so it would return the page's contents without an error."""
    filled(sender).close()
    sender.close()
    file = tmp_path / "sender" / "state.0" / "data.mdb"
    data = bytearray(file.read_bytes())
    page = leaf_of(data, b"01500")
    assert data[page + 10] == LEAF
    damage(data, page)
    file.write_bytes(data)
    reopened = open_storage(tmp_path / "sender")

    with pytest.raises(CorruptRecord, match=message):
        reopened.read_snapshot()

    assert list((tmp_path / "sender" / "snapshots").iterdir()) == []
    reopened.close()


@pytest.mark.slow
def test_state_near_its_quota_can_be_transferred(storages: Callable[..., Storage]) -> None:
    """The snapshot file and the new state do not count against the current state's quota."""
    sender, receiver = storages(), storages()
    for storage in (sender, receiver):
        storage.persist([persist_term(1), persist(entry(1), first=1)])
        storage.checkpoint([(b"%d" % key, bytes(MAP_SIZE_BYTES // 100)) for key in range(10, 70)], snapshot_at(1, 1))
    reader = sender.read_snapshot()
    writer = receiver.write_snapshot(reader.snapshot, reader.size, reader.digest)
    for offset in range(0, reader.size, 1 << 20):
        writer.write(reader.read(offset, 1 << 20))
    writer.finish()
    reader.close()
    receiver.restore(writer)

    assert receiver.state().get(b"69") is not None


def test_state_that_reaches_into_the_reserve_of_its_quota_can_be_sent(tmp_path: Path) -> None:
    """The quota does not apply to the temporary file."""
    quota = 1 << 20
    storage = open_lmdb_storage(tmp_path, "n1", IDENTITY.incarnation, map_size_bytes=quota, reserve_bytes=quota)
    with closing(storage):
        storage.save_cluster_info(CLUSTER_INFO)
        storage.persist([persist_term(1), persist(entry(1), first=1)])
        storage.checkpoint([(b"k", bytes(quota * 7 // 8))], snapshot_at(1, 1))
        assert storage.free_space().state < 0

        with closing(storage.read_snapshot()) as reader:
            assert reader.size > quota * 7 // 8
            assert len(list((tmp_path / "snapshots").iterdir())) == 1


def read_on_full_disk(storage: LmdbStorage) -> SnapshotReader:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(files, "free_disk_bytes", lambda path: 0)
        return storage.read_snapshot()


@pytest.mark.slow
def test_full_disk_sends_the_same_snapshot_without_a_file(tmp_path: Path, sender: LmdbStorage) -> None:
    """Any range can be read in any order, whatever later checkpoints write."""
    long_keys = [(b"%03d" % number * 300, bytes(3000)) for number in range(100)]
    sender.persist([persist_term(1), persist(*(entry(1),) * 9, first=1)])
    sender.checkpoint(sorted([*ITEMS, *long_keys, (b"large", bytes(3 * BLOCK_BYTES))]), snapshot_at(5, 1))
    with closing(sender.read_snapshot()) as file:
        data = file.read(0, file.size)

    with closing(read_on_full_disk(sender)) as reader:
        for index in (6, 7, 8):
            sender.checkpoint([(key, b"%d" % index) for key, _ in ITEMS[::10]], snapshot_at(index, 1))

        assert list((tmp_path / "sender" / "snapshots").iterdir()) == []
        assert (reader.snapshot, reader.size, reader.digest) == (file.snapshot, file.size, file.digest)
        assert reader.read(0, len(data) + 1) == data
        for offset in (len(data) + 1, *range(len(data), 0, -50_001)):
            for size in (0, 1, 2 * BLOCK_BYTES):
                assert reader.read(offset, size) == data[offset : offset + size]


def test_snapshot_without_a_file_keeps_a_replaced_state(sender: LmdbStorage) -> None:
    """The old state is deleted only after the reader is closed."""
    sender.persist([persist_term(1), persist(entry(1), first=1)])
    sender.checkpoint(ITEMS, snapshot_at(1, 1))
    reader = read_on_full_disk(sender)
    data = reader.read(0, reader.size)
    with closing(sender.write_snapshot(reader.snapshot, reader.size, reader.digest)) as writer:
        send(data, writer)
        sender.restore(writer)

    assert not sender.release_replaced()
    assert reader.read(0, reader.size) == data
    reader.close()
    reader.close()
    assert sender.release_replaced()


def test_snapshot_without_a_file_outlives_its_storage_safely(sender: LmdbStorage) -> None:
    sender.persist([persist_term(1), persist(entry(1), first=1)])
    sender.checkpoint(ITEMS, snapshot_at(1, 1))

    with closing(read_on_full_disk(sender)) as reader:
        sender.close()
        with pytest.raises(ValueError, match="closed"):
            reader.read(0, 1)


@pytest.mark.parametrize("eighths", [7, 8, 24])
def test_full_state_fits_a_receiver_with_the_same_quota(tmp_path: Path, eighths: int) -> None:
    """The state may reach into the reserve of its quota, and into the headroom beyond it."""
    quota = 2 << 20
    sender, receiver = [
        open_lmdb_storage(tmp_path / name, "n1", IDENTITY.incarnation, map_size_bytes=quota, reserve_bytes=quota)
        for name in ("sender", "receiver")
    ]
    with closing(sender), closing(receiver):
        for storage in (sender, receiver):
            storage.save_cluster_info(CLUSTER_INFO)
            storage.persist([persist_term(1), persist(entry(1), first=1)])
        sender.checkpoint([(b"%d" % key, bytes(quota // 8)) for key in range(eighths)], snapshot_at(1, 1))

        with closing(sender.read_snapshot()) as reader:
            with closing(receiver.write_snapshot(reader.snapshot, reader.size, reader.digest)) as writer:
                send(reader.read(0, reader.size), writer)
                receiver.restore(writer)
            with pytest.raises(NoSpace, match="quota"):
                receiver.write_snapshot(reader.snapshot, 2 * quota + state_headroom(quota), reader.digest)

        assert receiver.state().get(b"6") == bytes(quota // 8)


def test_snapshot_may_use_half_of_the_disk_reserve(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    storage = open_lmdb_storage(tmp_path, "n1", IDENTITY.incarnation, map_size_bytes=1 << 20, reserve_bytes=1000)
    with closing(storage):
        storage.save_cluster_info(CLUSTER_INFO)
        monkeypatch.setattr(files, "free_disk_bytes", lambda path: 2000)

        storage.write_snapshot(snapshot_at(1, 1), 1500, b"").close()
        with pytest.raises(NoSpace, match="1501 bytes needed, 1500 available"):
            storage.write_snapshot(snapshot_at(1, 1), 1501, b"")
