"""The journal: entries that are not in LMDB yet survive a crash, even if the last record is torn."""

from __future__ import annotations

import os
import shutil
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from zlib import crc32

import attrs
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from huton._lmdb.journal import JOURNAL_BYTES, JOURNAL_SINCE, PREALLOCATE_CHUNK_BYTES, RANDOM_MARK_SINCE
from huton._lmdb.storage import LmdbStorage
from huton._util.system import files
from huton.core.raft.configurations import encode_configuration
from huton.core.raft.types import DATA_VERSION, Entry, EntryKind, Index, Term
from huton.errors import CorruptRecord
from tests.core.storage.harness import (
    CLUSTER_INFO,
    LmdbDisk,
    LossySyncOs,
    entry,
    persist,
    persist_term,
    read_all,
    snapshot_at,
)

FIRST = entry(1, b"the first")


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[LmdbDisk]:
    disk = LmdbDisk(tmp_path / "data")
    yield disk
    disk.close()


def open_with_journal(disk: LmdbDisk) -> LmdbStorage:
    """Return a storage with one entry in LMDB, and an empty journal."""
    storage = disk.open()
    storage.save_cluster_info(CLUSTER_INFO)
    storage.persist([persist_term(1), persist(FIRST, first=1)])
    return storage


def add(storage: LmdbStorage, *entries: Entry) -> None:
    storage.persist([persist(*entries, first=storage._log.bounds.last_index + 1)])


def count_journal_entries(storage: LmdbStorage) -> int:
    return len(storage._log._journal.pending[1])


def test_appended_entries_are_recovered_from_the_journal(disk: LmdbDisk) -> None:
    storage = open_with_journal(disk)
    added = [entry(1, b"entry %d" % number, cluster_time=number) for number in range(10)]
    for one in added:
        add(storage, one)
    assert count_journal_entries(storage) == 10

    storage = disk.restart()
    assert storage.recover().last_index == 11
    assert storage.recover().last_cluster_time == 9
    assert read_all(storage, 11) == (FIRST, *added)
    assert storage.read_log(Index(7), Index(8), 100) == tuple(added[5:7])
    assert count_journal_entries(storage) == 10


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux caches large ranges as one unit")
def test_journal_is_cached_page_by_page(disk: LmdbDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    """This applies on creation and after a restart, because each sync processes a whole cache unit."""
    sizes, advice, pwrite = [], [], os.pwrite
    monkeypatch.setattr(files, "pwrite", lambda fd, data, at: sizes.append(len(data)) or pwrite(fd, data, at))
    monkeypatch.setattr(os, "posix_fadvise", lambda fd, *how: advice.append((os.fstat(fd).st_size, *how)))

    open_with_journal(disk).close()
    assert sizes.count(PREALLOCATE_CHUNK_BYTES) >= JOURNAL_BYTES // PREALLOCATE_CHUNK_BYTES

    disk.open()
    assert (JOURNAL_BYTES, 0, 0, os.POSIX_FADV_RANDOM) in advice


def test_clean_close_empties_the_journal(disk: LmdbDisk) -> None:
    storage = open_with_journal(disk)
    add(storage, entry(1, b"more"))
    storage.close()

    storage = disk.open()
    assert count_journal_entries(storage) == 0
    assert read_all(storage, 2) == (FIRST, entry(1, b"more"))


def test_other_log_writes_move_the_journal_to_lmdb(disk: LmdbDisk) -> None:
    """Votes, truncations and compactions are written to LMDB, together with the journal's entries."""
    storage = open_with_journal(disk)
    expected = [FIRST]

    def add_two() -> None:
        for _ in range(2):
            expected.append(entry(1, b"entry %d" % len(expected)))
            add(storage, expected[-1])
        assert count_journal_entries(storage) == 2

    add_two()
    storage.persist([persist_term(2, "n2#02")])
    assert count_journal_entries(storage) == 0
    add_two()
    storage.persist([persist(entry(2, b"instead"), first=5, truncate_from=5)])
    expected[4:] = [entry(2, b"instead")]
    assert count_journal_entries(storage) == 0
    storage = disk.restart()
    assert read_all(storage, 5) == tuple(expected)
    add(storage, entry(2, b"last"))
    storage.checkpoint([], snapshot_at(6, 2))
    storage.persist([attrs.evolve(persist(), compact_to=snapshot_at(5, 2))])
    assert count_journal_entries(storage) == 0
    storage = disk.restart()
    assert storage.recover().snapshot.index == 5
    assert storage.read_log(Index(6), Index(6), 100) == (entry(2, b"last"),)


def test_full_journal_is_reused(disk: LmdbDisk) -> None:
    """The journal wraps three times, with restarts in between. Records of earlier rounds are never read."""
    storage = open_with_journal(disk)
    expected = [FIRST]
    numbers = set()
    while len(numbers) < 4:
        if len(expected) % 100 == 0:
            storage = disk.restart()
        expected += [entry(1, b"%d" % (len(expected) + number) * 300) for number in range(3)]
        add(storage, *expected[-3:])
        numbers.add(storage._log._journal.pending[0])

    assert (disk.path / "journal").stat().st_size == JOURNAL_BYTES
    storage = disk.restart()
    assert read_all(storage, len(expected)) == tuple(expected)


def fake_journal_records(number: int) -> bytes:
    """Return a value that mimics records of journal *number* at many offsets, using only what a client knows."""
    mark = crc32(number.to_bytes(8, "big"), crc32(CLUSTER_INFO.cluster_id)).to_bytes(4, "big")
    return b"".join(
        mark + bytes(4) + crc32(bytes(4) + at.to_bytes(4, "big") + mark).to_bytes(4, "big")
        for at in (begin + 12 * begin for begin in range(5000))
    )


def test_client_value_is_never_mistaken_for_a_record(disk: LmdbDisk) -> None:
    """This covers both stale data after the journal's end and a write that a crash tore."""
    storage = open_with_journal(disk)
    expected = [
        FIRST,
        entry(1, fake_journal_records(2)),
        *(entry(1, bytes(60_000)) for _ in range(4)),
        entry(1, b"last"),
    ]
    for one in expected[1:]:
        add(storage, one)
    assert storage._log._journal.pending[0] == 2
    storage = disk.restart()
    assert read_all(storage, len(expected)) == tuple(expected)

    end = storage._log._journal.used_bytes
    add(storage, entry(1, fake_journal_records(2)))
    with (disk.path / "journal").open("r+b") as file:
        file.seek(end + 40)
        file.write(b"cut off")
    storage = disk.restart()
    assert read_all(storage, len(expected)) == tuple(expected)


def test_old_journal_is_read_and_replaced_by_one_with_a_random_mark(disk: LmdbDisk) -> None:
    storage = disk.open()
    previous = attrs.evolve(CLUSTER_INFO.configuration, version=RANDOM_MARK_SINCE - 1)
    storage.save_cluster_info(attrs.evolve(CLUSTER_INFO, configuration=previous))
    storage.persist([persist_term(1), persist(FIRST, first=1)])
    add(storage, entry(1, b"in the journal"))
    assert count_journal_entries(storage) == 1
    storage = disk.restart()
    assert count_journal_entries(storage) == 1

    latest = attrs.evolve(previous, version=DATA_VERSION)
    add(storage, Entry(Term(1), EntryKind.CONFIGURATION, 0, encode_configuration(latest)))
    assert count_journal_entries(storage) == 0
    add(storage, entry(1, fake_journal_records(2)))
    assert count_journal_entries(storage) == 1
    storage = disk.restart()
    assert storage.read_log(Index(2), Index(2), 100) == (entry(1, b"in the journal"),)
    assert storage.recover().last_index == 4


def test_large_entries_bypass_the_journal(disk: LmdbDisk) -> None:
    storage = open_with_journal(disk)
    add(storage, entry(1, b"small"))
    add(storage, entry(1, bytes(JOURNAL_BYTES)))

    assert count_journal_entries(storage) == 0
    assert storage.read_log(Index(2), Index(2), 100) == (entry(1, b"small"),)


def test_no_journal_is_used_before_data_version_4(disk: LmdbDisk) -> None:
    """A version without journal support would open the directory and miss the latest writes."""
    storage = disk.open()
    previous = attrs.evolve(CLUSTER_INFO.configuration, version=JOURNAL_SINCE - 1)
    storage.save_cluster_info(attrs.evolve(CLUSTER_INFO, configuration=previous))
    storage.persist([persist_term(1), persist(FIRST, first=1)])
    add(storage, FIRST)

    assert count_journal_entries(storage) == 0
    assert not (disk.path / "journal").exists()
    assert (disk.path / "format").read_text() == f"huton-data {JOURNAL_SINCE - 1}\n"


@pytest.mark.slow
@settings(max_examples=30, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(sizes=st.lists(st.integers(0, 600), min_size=1, max_size=5), data=st.data())
def test_torn_write_loses_only_that_write(
    tmp_path_factory: pytest.TempPathFactory, sizes: list[int], data: st.DataObject
) -> None:
    """Any part of the unsynced record may be on disk. The restarted process overwrites it."""
    disk = LmdbDisk(tmp_path_factory.mktemp("crash") / "data")
    storage = open_with_journal(disk)
    expected = [FIRST, *(entry(1, bytes(size)) for size in sizes)]
    for one in expected[1:]:
        add(storage, one)
    end = storage._log._journal.used_bytes
    add(storage, entry(1, b"under way" * data.draw(st.integers(1, 300))))
    after = storage._log._journal.used_bytes
    lost = data.draw(st.sets(st.integers(end, after - 1), min_size=1, max_size=4))
    written = bytearray((disk.path / "journal").read_bytes())
    if data.draw(st.booleans()):
        written[min(lost) : after] = bytes(after - min(lost))
    else:
        for at in lost:
            written[at] ^= 0xFF
    (disk.path / "journal").write_bytes(written)

    for _ in range(2):
        storage = disk.restart()
        assert storage.recover().last_index == len(expected)
        assert read_all(storage, len(expected)) == tuple(expected)
        expected.append(entry(1, b"later"))
        add(storage, expected[-1])
    disk.close()


def test_damage_before_an_intact_record_is_reported(disk: LmdbDisk) -> None:
    """A crash cannot cause this: the damaged record was synced and acknowledged."""
    storage = open_with_journal(disk)
    for number in range(3):
        add(storage, entry(1, b"entry %d" % number))
    killed = disk.path.with_name("killed")
    shutil.copytree(disk.path, killed)
    written = (killed / "journal").read_bytes()
    for at in (0, 5, 9, 12, 20, written.index(b"entry 1")):
        (killed / "journal").write_bytes(written[:at] + bytes([written[at] ^ 1]) + written[at + 1 :])
        with pytest.raises(CorruptRecord, match=r"journal: the record at byte \d+ is damaged"):
            LmdbDisk(killed).open()


@pytest.mark.parametrize("left", [None, 0, JOURNAL_BYTES - 1])
def test_missing_or_truncated_journal_is_reported(disk: LmdbDisk, left: int | None) -> None:
    add(open_with_journal(disk), entry(1))
    if left is None:
        (disk.path / "journal").unlink()
    else:
        os.truncate(disk.path / "journal", left)

    with pytest.raises(CorruptRecord, match=r"journal is (missing|truncated)"):
        disk.restart()


def test_failed_journal_write_rejects_later_writes(disk: LmdbDisk) -> None:
    """Rule D6 applies to both the journal and the log in LMDB."""
    storage = open_with_journal(disk)
    os.close(storage._log._journal._fd)

    with pytest.raises(OSError, match="Bad file descriptor"):
        add(storage, entry(1, b"lost"))
    for change in (persist(entry(1), first=2), persist_term(2)):
        with pytest.raises(OSError, match="earlier write failed"):
            storage.persist([change])
    storage._log._journal._fd = -1


def test_records_left_by_a_failed_sync_are_rewritten(disk: LmdbDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    """The next process reads them from the page cache and acknowledges them, so they must survive power loss."""
    storage = open_with_journal(disk)
    add(storage, entry(1, b"safe"))
    system = LossySyncOs(disk.path, "journal")
    system.install(monkeypatch)
    system.fails = True
    with pytest.raises(OSError, match="Input/output"):
        add(storage, entry(1, b"lost"))
    system.fails = False

    storage = disk.restart()
    expected = read_all(storage, storage.recover().last_index)
    assert expected == (FIRST, entry(1, b"safe"), entry(1, b"lost"))
    killed = disk.path.with_name("without power")
    shutil.copytree(disk.path, killed)
    (killed / "journal").write_bytes(system.on_disk)
    after = LmdbDisk(killed)
    assert read_all(after.open(), 3) == expected
    after.close()


@pytest.mark.slow
@pytest.mark.real_time
def test_entries_can_be_read_during_writes(disk: LmdbDisk) -> None:
    """A reader thread never sees a gap when the journal is reset."""
    storage = open_with_journal(disk)
    written = 1
    failures = []

    def read() -> None:
        while written < 1500:
            last = written
            try:
                found = storage.read_log(Index(max(1, last - 20)), Index(last), 1 << 20)
                if found[-1].data != b"%d" % last and last > 1:
                    failures.append((last, found[-1].data))
            except LookupError as error:
                failures.append((last, error))

    reader = threading.Thread(target=read, daemon=True)
    reader.start()
    while written < 1500:
        add(storage, *(entry(1, b"%d" % number) for number in range(written + 1, written + 11)))
        written += 10
        if written % 200 == 1:
            storage.persist([persist_term(written)])
    reader.join()
    assert failures == []
