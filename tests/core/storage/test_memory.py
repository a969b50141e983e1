"""The simulated disk: unsynced writes, crashes and disk faults."""

from __future__ import annotations

import copy
from contextlib import closing

import pytest

from huton.core.raft.types import HardState, Index, Term
from huton.core.storage.memory import MemoryStorage
from huton.errors import CorruptRecord
from tests.core.storage.harness import CLUSTER_INFO, IDENTITY, entry, persist, persist_term, read_all, snapshot_at


@pytest.fixture
def storage() -> MemoryStorage:
    """A storage with entries a, b, c of term 1, all synced."""
    storage = MemoryStorage(IDENTITY, CLUSTER_INFO)
    storage.persist([persist_term(1), persist(entry(1, b"a"), entry(1, b"b"), entry(1, b"c"), first=1)])
    return storage


def data(storage: MemoryStorage) -> bytes:
    return b"".join(item.data for item in read_all(storage, 99))


def write_three(storage: MemoryStorage) -> None:
    """Make three unsynced writes, each of which modifies the result of the previous one."""
    storage.write([persist(entry(1, b"d"), entry(1, b"e"), first=4)])
    storage.write([persist(entry(2, b"B"), first=2, truncate_from=2, hard_state=HardState(Term(2)))])
    storage.write(
        [persist_term(3), persist(entry(3, b"C"), first=3), persist(entry(3, b"D"), first=1, truncate_from=1)]
    )


@pytest.mark.parametrize(("keep", "expected", "term"), [(0, b"abc", 1), (1, b"abcde", 1), (2, b"aB", 2), (3, b"D", 3)])
def test_a_crash_loses_a_suffix_of_the_unsynced_writes(
    storage: MemoryStorage, keep: int, expected: bytes, term: int
) -> None:
    """Each write is atomic. Losing one restores the entries that it truncated, and the earlier term and vote."""
    write_three(storage)
    assert (storage.unsynced, data(storage)) == (3, b"D")

    storage.crash(keep)

    assert (storage.unsynced, data(storage)) == (0, expected)
    assert storage.recover().hard_state.term == term


def test_a_crash_loses_nothing_that_was_synced(storage: MemoryStorage) -> None:
    """``sync`` makes all earlier writes durable."""
    write_three(storage)
    storage.sync()
    storage.write([persist(entry(3, b"lost"), first=2)])

    storage.crash()

    assert data(storage) == b"D"


def test_writes_that_survive_one_crash_survive_the_next(storage: MemoryStorage) -> None:
    """Writes that reached the disk are durable even though they were never synced."""
    write_three(storage)
    storage.crash(2)
    storage.crash()

    assert data(storage) == b"aB"


@pytest.mark.parametrize("writes", range(4))
def test_durable_accessors_predict_the_result_of_a_crash(storage: MemoryStorage, writes: int) -> None:
    """Checkers use these accessors to inspect durable data without crashing a member."""
    write_three(storage)
    storage.crash(writes)
    storage.write([persist_term(4), persist(entry(4, b"Z"), first=2, truncate_from=2)])
    storage.write([persist(entry(4, b"X"), entry(4, b"Y"), first=1, truncate_from=1)])
    crashed = copy.deepcopy(storage)
    crashed.crash()

    terms = {index + 1: item.term for index, item in enumerate(crashed.entries)}
    for index in range(1, 9):
        for term in range(1, 5):
            assert storage.has_durable_entry(Index(index), Term(term)) is (terms.get(index) == term)
    assert storage.durable_last_index == len(terms)
    assert storage.durable_hard_state == crashed.recover().hard_state
    assert data(storage) == b"".join(item.data for item in storage.entries) != data(crashed)


@pytest.mark.parametrize("keep", [-1, 1])
def test_crash_rejects_an_invalid_keep_count(storage: MemoryStorage, keep: int) -> None:
    """That would be a bug in the simulator, not a fault to inject."""
    with pytest.raises(ValueError, match="cannot keep"):
        storage.crash(keep)


def test_recover_syncs_the_data_that_it_returns(storage: MemoryStorage) -> None:
    """The node may acknowledge recovered entries, so they must be durable."""
    write_three(storage)
    storage.recover()

    storage.crash()

    assert data(storage) == b"D"


@pytest.mark.parametrize(("keep", "expected", "applied"), [(False, b"old", 1), (True, b"new", 3)])
def test_a_crash_loses_an_unsynced_checkpoint_or_keeps_all_of_it(
    storage: MemoryStorage, keep: bool, expected: bytes, applied: int
) -> None:
    """The data and the applied index are written in one transaction."""
    storage.checkpoint([(b"key", b"old")], snapshot_at(1))
    storage.write_checkpoint([(b"key", b"new")], snapshot_at(3))
    assert storage.state().get(b"key") == b"old"
    storage.sync()  # This syncs only the log.

    storage.crash(keep_checkpoint=keep)

    assert storage.state().get(b"key") == expected
    assert storage.recover().applied == applied
    storage.sync_checkpoint()  # The crash left no pending checkpoint.
    assert storage.state().get(b"key") == expected


def test_only_one_checkpoint_can_be_unsynced(storage: MemoryStorage) -> None:
    """This catches a missing ``sync_checkpoint`` call."""
    storage.write_checkpoint([], snapshot_at(1))

    with pytest.raises(RuntimeError, match="not synced yet"):
        storage.write_checkpoint([], snapshot_at(2))

    storage.sync_checkpoint()
    storage.write_checkpoint([], snapshot_at(2))


def test_crash_reopens_a_closed_storage(storage: MemoryStorage) -> None:
    """``crash`` also models the next process opening the storage."""
    storage.close()

    storage.crash()

    assert data(storage) == b"abc"
    assert storage.state().get(b"key") is None


def test_storage_can_be_created_bootstrapped() -> None:
    """The simulator uses this to skip the bootstrap protocol."""
    storage = MemoryStorage(IDENTITY, CLUSTER_INFO)

    assert storage.cluster_info == CLUSTER_INFO
    assert storage.recover().snapshot.configuration == CLUSTER_INFO.configuration


# ------------------------------------------------------------------ disk faults


def test_writes_after_a_failed_sync_are_readable_but_not_durable(storage: MemoryStorage) -> None:
    """The error is reported once. Reads see the new data until the next crash (Rebello and others, 2020)."""
    storage.write([persist(entry(1, b"d"), first=4)])
    storage.fail_sync()
    storage.sync()
    storage.persist([persist(entry(1, b"e"), first=5)])
    assert data(storage) == b"abcde"

    storage.crash()

    assert data(storage) == b"abc"
    storage.persist([persist(entry(1, b"d"), first=4)])
    storage.crash()
    assert data(storage) == b"abcd"


def test_data_left_by_a_failed_sync_must_be_rewritten(storage: MemoryStorage) -> None:
    """The next process can read the data, but only ``recover`` makes it durable; ``sync`` does not."""
    for recovered, expected in ((False, b"abc"), (True, b"abcde")):
        storage.write([persist(entry(1, b"d"), first=4)])
        storage.write([persist(entry(1, b"e"), first=5)])
        storage.write([persist(entry(1, b"f"), first=6)])
        storage.fail_sync()
        storage.crash(2)
        assert data(storage) == b"abcde"
        assert storage.durable_last_index == 3

        storage.sync()
        if recovered:
            storage.recover()

        storage.crash()
        assert data(storage) == expected


def test_snapshot_left_by_a_failed_sync_is_complete(storage: MemoryStorage) -> None:
    """It stays complete after the receiving process closes its writer."""
    storage.checkpoint([(b"k", b"v")], snapshot_at(3, 1))
    with closing(storage.read_snapshot()) as reader:
        received = storage.write_snapshot(snapshot_at(9, 1), reader.size, reader.digest)
        received.write(reader.read(0, reader.size))
    received.finish()
    storage.write_restore(received)
    storage.fail_sync()
    storage.crash(1)
    received.close()

    assert storage.recover().applied == 9
    assert storage.state().get(b"k") == b"v"


@pytest.mark.parametrize("byte", [3, -1])
def test_flipped_bit_is_detected(storage: MemoryStorage, byte: int) -> None:
    """The real checksums detect it: the header's during recovery, the data's when the entry is read."""

    def flip(record: bytes) -> bytes:
        damaged = bytearray(record)
        damaged[byte] ^= 1
        return bytes(damaged)

    storage.corrupt_entry(Index(2), flip)
    assert storage.read_log(Index(1), Index(1), 99) == (entry(1, b"a"),)
    with pytest.raises(CorruptRecord, match="entry 2"):
        storage.recover()
        data(storage)


def test_misplaced_record_is_detected(storage: MemoryStorage) -> None:
    """A misdirected write leaves an intact record under the wrong index."""
    storage.corrupt_entry(Index(1), lambda record: storage.record(Index(2)))

    with pytest.raises(CorruptRecord, match="entry 1"):
        storage.recover()


def test_overwriting_a_corrupt_record_repairs_it(storage: MemoryStorage) -> None:
    storage.corrupt_entry(Index(3), lambda record: b"")
    storage.persist([persist(entry(1, b"C"), first=3, truncate_from=3)])

    assert storage.recover().last_index == 3
    assert data(storage) == b"abC"
