"""The contract tests for ``Storage``, run against every implementation."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from huton.core.raft.types import Configuration, EntryKind, HardState, Index, NodeId, Snapshot, Term, TermRun
from huton.core.statemachine import StateReader
from huton.core.storage.interface import ClusterInfo, Storage
from huton.errors import CorruptRecord, SafetyViolation, WrongIdentity
from tests.core.storage.harness import (
    CLUSTER_INFO,
    IDENTITY,
    Disk,
    LmdbDisk,
    MemoryDisk,
    entry,
    persist,
    persist_term,
    read_all,
    snapshot_at,
)

BYTES_MAX = 1 << 30


@pytest.fixture(params=["memory", "lmdb"])
def disk(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Disk]:
    """An empty disk of each kind."""
    if request.param == "memory":
        yield MemoryDisk()
    else:
        lmdb_disk = LmdbDisk(tmp_path / "data")
        yield lmdb_disk
        lmdb_disk.close()


@pytest.fixture
def storage(disk: Disk) -> Storage:
    """The storage of a newly bootstrapped node, in term 1."""
    storage = disk.open()
    storage.save_cluster_info(CLUSTER_INFO)
    storage.persist([persist_term(1)])
    return storage


def checkpoint(storage: Storage, index: int, *changes: tuple[bytes, bytes | None]) -> None:
    storage.checkpoint(changes, snapshot_at(index))


# -------------------------------------------------------------------------- identity, cluster info, promise


def test_identity_survives_restart(disk: Disk) -> None:
    assert disk.open().identity == IDENTITY
    assert disk.restart().identity == IDENTITY
    assert IDENTITY.node_id == NodeId("n1#" + IDENTITY.incarnation.hex())


def test_new_storage_is_not_bootstrapped(disk: Disk) -> None:
    """A new storage has no cluster info, no promise and no keys."""
    storage = disk.open()

    assert storage.cluster_info is None
    assert storage.promise is None
    assert storage.state().get(b"key") is None
    assert list(storage.state().scan(b"", None)) == []


@pytest.mark.parametrize(
    "call",
    [
        lambda storage: storage.recover(),
        lambda storage: storage.persist([persist_term(1)]),
        lambda storage: storage.read_log(Index(1), Index(1), 1),
        lambda storage: storage.checkpoint([], snapshot_at(0)),
        lambda storage: storage.read_snapshot(),
        lambda storage: storage.write_snapshot(snapshot_at(1), 0, b""),
        lambda storage: storage.save_peers(b""),
        lambda storage: storage.save_clock(b""),
    ],
    ids=["recover", "persist", "read_log", "checkpoint", "read_snapshot", "write_snapshot", "save_peers", "save_clock"],
)
def test_log_calls_fail_before_bootstrap(disk: Disk, call: Callable[[Storage], object]) -> None:
    storage = disk.open()

    with pytest.raises(ValueError, match="not bootstrapped"):
        call(storage)


def test_promise_is_durable_and_replaceable(disk: Disk) -> None:
    storage = disk.open()
    storage.save_promise(b"first")
    storage.save_promise(b"")
    assert storage.promise == b""
    storage = disk.restart()
    assert storage.promise == b""

    storage.save_promise(None)

    assert storage.promise is None
    assert disk.restart().promise is None


def test_saving_cluster_info_deletes_the_promise(disk: Disk) -> None:
    """Both changes are durable together."""
    storage = disk.open()
    storage.save_promise(b"promise")

    storage.save_cluster_info(CLUSTER_INFO)

    assert (storage.cluster_info, storage.promise) == (CLUSTER_INFO, None)
    storage = disk.restart()
    assert (storage.cluster_info, storage.promise) == (CLUSTER_INFO, None)


def test_peers_record_is_durable_and_replaceable(disk: Disk, storage: Storage) -> None:
    assert storage.peers is None
    storage.save_peers(b"first")
    storage.save_peers(b"second")
    assert storage.peers == b"second"

    assert disk.restart().peers == b"second"


def test_node_is_bootstrapped_only_once(disk: Disk) -> None:
    """A data directory that belongs to a cluster never joins another one."""
    storage = disk.open()
    storage.save_cluster_info(CLUSTER_INFO)
    storage.persist([persist_term(3)])

    storage.save_cluster_info(CLUSTER_INFO)  # Saving the same info again changes nothing.
    with pytest.raises(WrongIdentity):
        storage.save_cluster_info(ClusterInfo(bytes(16), CLUSTER_INFO.configuration))
    with pytest.raises(WrongIdentity):
        storage.save_cluster_info(ClusterInfo(CLUSTER_INFO.cluster_id, Configuration(())))

    storage = disk.restart()
    assert storage.cluster_info == CLUSTER_INFO
    assert storage.recover().hard_state.term == 3


def test_cluster_id_must_have_16_bytes(disk: Disk) -> None:
    storage = disk.open()

    with pytest.raises(ValueError, match="16 bytes"):
        storage.save_cluster_info(ClusterInfo(b"short", CLUSTER_INFO.configuration))

    assert storage.cluster_info is None


# -------------------------------------------------------------------------- bootstrap with initial data


RECORDS = [(b"%05d" % (number * 7919 % 30_000), b"value %d" % number * 30) for number in range(30_000)]


@pytest.mark.slow
def test_cluster_can_be_bootstrapped_with_initial_data(disk: Disk) -> None:
    """The data counts as entry 1, which is not in the log, so joining nodes need a snapshot."""
    storage = disk.open()
    storage.save_promise(b"promise")
    storage.save_cluster_info(CLUSTER_INFO, iter(RECORDS))
    for again in (False, True):
        opened = disk.restart() if again else storage
        boot = opened.recover()
        assert (boot.hard_state, boot.applied, boot.last_index) == (HardState(Term(1)), 1, 1)
        assert boot.snapshot == Snapshot(Index(1), Term(1), 0, CLUSTER_INFO.configuration)
        with closing(opened.read_snapshot()) as reader:
            assert reader.snapshot == boot.snapshot
        assert list(opened.state().scan(b"", None)) == sorted(RECORDS)
        assert (opened.cluster_info, opened.promise) == (CLUSTER_INFO, None)


def test_failed_initial_load_leaves_no_data(disk: Disk) -> None:
    """A cluster that is later bootstrapped in the same directory starts empty."""

    def broken() -> Iterator[tuple[bytes, bytes]]:
        yield from RECORDS
        raise ValueError("no more of it")

    storage = disk.open()
    storage.save_promise(b"promise")
    for _ in range(2):
        with pytest.raises(ValueError, match="no more of it"):
            storage.save_cluster_info(CLUSTER_INFO, broken())
        assert (storage.cluster_info, storage.promise) == (None, b"promise")
        storage = disk.restart()

    storage.save_cluster_info(CLUSTER_INFO)
    assert storage.recover().last_index == 0
    assert list(storage.state().scan(b"", None)) == []


# -------------------------------------------------------------------------- log


def test_new_member_recovers_an_empty_log(storage: Storage) -> None:
    """A new cluster starts at index 0, term 0, with its initial configuration."""
    boot = storage.recover()

    assert boot.snapshot == snapshot_at(0)
    assert (boot.term_runs, boot.last_index, boot.last_cluster_time, boot.applied) == ((), 0, 0, 0)


def test_persisted_log_is_recovered(disk: Disk, storage: Storage) -> None:
    """Recovery returns the hard state, the entries, their term runs and the last cluster time."""
    entries = (
        entry(1, cluster_time=5, kind=EntryKind.NOOP),
        entry(1, b"a", cluster_time=6),
        entry(4, b"", cluster_time=9),
    )
    storage.persist([persist(*entries, first=1, hard_state=HardState(Term(5), NodeId("n2#02")))])

    storage = disk.restart()

    boot = storage.recover()
    assert boot.hard_state == HardState(Term(5), NodeId("n2#02"))
    assert boot.term_runs == (TermRun(Index(1), Term(1)), TermRun(Index(3), Term(4)))
    assert (boot.last_index, boot.last_cluster_time, boot.applied) == (3, 9, 0)
    assert read_all(storage, 3) == entries


def test_new_term_clears_the_vote(disk: Disk, storage: Storage) -> None:
    """The term and vote are one record, so an old vote cannot survive a new term."""
    storage.persist([persist_term(2, "n2#02")])
    assert storage.recover().hard_state == HardState(Term(2), NodeId("n2#02"))

    storage.persist([persist_term(3)])

    assert disk.restart().recover().hard_state == HardState(Term(3), None)


def test_truncation_drops_the_tail(disk: Disk, storage: Storage) -> None:
    """Entries from ``truncate_from`` onward are deleted before the new entries are appended."""
    storage.persist([persist(*(entry(1, b"%d" % number) for number in range(1, 6)), first=1)])

    storage.persist([persist(entry(2, b"new"), first=3, truncate_from=3, hard_state=HardState(Term(2)))])

    assert [item.data for item in read_all(storage, 9)] == [b"1", b"2", b"new"]
    storage = disk.restart()
    assert [item.data for item in read_all(storage, 9)] == [b"1", b"2", b"new"]
    assert storage.recover().term_runs == (TermRun(Index(1), Term(1)), TermRun(Index(3), Term(2)))
    assert storage.recover().last_index == 3


def test_truncation_can_empty_the_log(disk: Disk, storage: Storage) -> None:
    """A follower's whole log may conflict with the leader's."""
    storage.persist([persist(entry(1), entry(1), first=1)])

    storage.persist([persist(truncate_from=1)])
    storage.persist([persist(truncate_from=1)])  # Truncating at the end of the log is a no-op.

    assert disk.restart().recover().last_index == 0


def test_batch_is_applied_in_order(disk: Disk, storage: Storage) -> None:
    """A later write in a batch can truncate the entries of an earlier one."""
    storage.persist(
        [
            persist(entry(1, b"1"), entry(1, b"2"), entry(1, b"3"), first=1),
            persist_term(2, "n1#01"),
            persist(entry(2, b"two"), first=2, truncate_from=2),
            persist(entry(3, b"three"), first=3, hard_state=HardState(Term(3))),
        ]
    )

    storage = disk.restart()

    assert [item.data for item in read_all(storage, 9)] == [b"1", b"two", b"three"]
    assert storage.recover().hard_state == HardState(Term(3), None)


def test_an_empty_batch_changes_nothing(disk: Disk, storage: Storage) -> None:
    storage.persist([])

    assert disk.restart().recover().last_index == 0


@pytest.mark.parametrize(
    ("first", "truncate_from"), [(1, None), (2, None), (4, None), (1, 2), (3, 2), (5, 5), (0, 0)], ids=str
)
def test_gap_or_overlap_is_rejected(storage: Storage, first: int, truncate_from: int | None) -> None:
    """No part of the rejected batch is written."""
    before = (entry(1, b"1"), entry(1, b"2"))
    storage.persist([persist(*before, first=1)])

    with pytest.raises((ValueError, SafetyViolation)):
        storage.persist([persist_term(7), persist(entry(1), first=first, truncate_from=truncate_from)])

    assert read_all(storage, 9) == before
    assert storage.recover().hard_state.term == 1
    storage.persist([persist(entry(1), first=3)])


def test_entry_with_term_above_hard_state_is_rejected(storage: Storage) -> None:
    """The term must be durable first; otherwise the node could vote in that term again after a crash."""
    with pytest.raises(ValueError, match="term 2 in term 1"):
        storage.persist([persist(entry(2), first=1)])

    storage.persist([persist_term(2), persist(entry(2), first=1)])


def test_applied_entries_cannot_be_truncated(storage: Storage) -> None:
    """Raft paper, Figure 3, State Machine Safety: an applied entry is never replaced."""
    storage.persist([persist(entry(1), entry(1), entry(1), first=1)])
    checkpoint(storage, 2)

    with pytest.raises(SafetyViolation):
        storage.persist([persist(truncate_from=2)])

    assert storage.recover().last_index == 3
    storage.persist([persist(truncate_from=3)])
    assert storage.recover().last_index == 2


@pytest.mark.parametrize(
    ("first", "last", "bytes_max", "expected"),
    [
        (1, 4, BYTES_MAX, [1, 2, 3, 4]),
        (1, 9, BYTES_MAX, [1, 2, 3, 4]),
        (2, 3, BYTES_MAX, [2, 3]),
        (1, 4, 0, [1]),
        (1, 4, 20, [1, 2]),
        (1, 4, 29, [1, 2]),
        (3, 4, 5, [3]),
        (4, 4, 100, [4]),
        (3, 1, 100, [3]),
    ],
)
def test_read_log_returns_at_least_one_and_stays_within_bytes(
    storage: Storage, first: int, last: int, bytes_max: int, expected: list[int]
) -> None:
    """``read_log`` returns the first entry regardless of its size, and more while they fit in ``bytes_max``."""
    entries = [entry(1, b"%010d" % number) for number in range(1, 5)]
    storage.persist([persist(*entries, first=1)])

    found = storage.read_log(Index(first), Index(last), bytes_max)

    assert [int(item.data) for item in found] == expected


@pytest.mark.parametrize("first", [0, 3, 100])
def test_read_log_of_missing_entry_raises_lookup_error(storage: Storage, first: int) -> None:
    storage.persist([persist(entry(1), entry(1), first=1)])

    with pytest.raises(LookupError):
        storage.read_log(Index(first), Index(100), BYTES_MAX)


def test_large_entries_are_stored(disk: Disk, storage: Storage) -> None:
    """The log holds a 1 MiB entry, and more entries than fit in one LMDB page."""
    entries = tuple(entry(1, bytes([number]) * (1 << 20 if number == 7 else 100)) for number in range(100))
    storage.persist([persist(*entries, first=1)])

    assert read_all(disk.restart(), 100) == entries


def test_decreasing_terms_are_corruption(storage: Storage) -> None:
    """Terms never decrease along a log, and the storage does not guess which entry is right."""
    storage.persist([persist_term(5), persist(entry(5), entry(4), entry(5), first=1)])

    with pytest.raises(CorruptRecord, match="entry 2"):
        storage.recover()


def test_exhausted_term_is_reported_with_advice(storage: Storage) -> None:
    """Older versions accepted the maximum term from any sender, then crashed on every start when incrementing it."""
    storage.persist([persist_term((1 << 64) - 1)])

    with pytest.raises(CorruptRecord, match=r"term 18446744073709551615.*join="):
        storage.recover()


# -------------------------------------------------------------------------- state


def test_checkpoint_is_visible_and_durable(disk: Disk, storage: Storage) -> None:
    """Existing readers, new readers and a restarted process all see the same changes."""
    storage.persist([persist(entry(1), entry(1), first=1)])
    reader = storage.state()
    checkpoint(storage, 1, (b"a", b"1"), (b"b", b""), (b"c", b"1"))
    checkpoint(storage, 2, (b"a", None), (b"c", b"2"), (b"nothing", None))

    def check(seen: StateReader) -> None:
        assert [seen.get(key) for key in (b"a", b"b", b"c", b"nothing")] == [None, b"", b"2", None]
        assert list(seen.scan(b"", None)) == [(b"b", b""), (b"c", b"2")]

    check(reader)
    check(storage.state())
    check(disk.restart().state())
    assert disk.restart().recover().applied == 2


@pytest.mark.parametrize("index", [0, 4])
def test_checkpoint_index_must_be_within_the_log(storage: Storage, index: int) -> None:
    """The index never decreases and never exceeds the log's last index."""
    storage.persist([persist(entry(1), entry(1), entry(1), first=1)])
    checkpoint(storage, 1)

    with pytest.raises(ValueError, match="checkpoint index"):
        checkpoint(storage, index, (b"a", b"1"))

    assert storage.state().get(b"a") is None
    assert storage.recover().applied == 1
    checkpoint(storage, 1, (b"a", b"1"))


def test_failed_checkpoint_writes_nothing(disk: Disk, storage: Storage) -> None:
    """The write is atomic even if the iterator of changes raises partway through."""
    storage.persist([persist(entry(1), first=1)])

    def broken() -> Iterator[tuple[bytes, bytes | None]]:
        yield b"a", b"1"
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        storage.checkpoint(broken(), snapshot_at(1))

    assert storage.state().get(b"a") is None
    storage = disk.restart()
    assert storage.state().get(b"a") is None
    assert storage.recover().applied == 0


def test_scan_sees_a_single_checkpoint(storage: Storage) -> None:
    """A scan in progress does not see a later checkpoint."""
    storage.persist([persist(entry(1), entry(1), first=1)])
    checkpoint(storage, 1, (b"a", b"1"), (b"b", b"1"), (b"c", b"1"))
    scan = storage.state().scan(b"", None)
    assert next(scan) == (b"a", b"1")

    checkpoint(storage, 2, (b"b", None), (b"c", b"2"), (b"d", b"2"))

    assert list(scan) == [(b"b", b"1"), (b"c", b"1")]
    assert list(storage.state().scan(b"", None)) == [(b"a", b"1"), (b"c", b"2"), (b"d", b"2")]


KEYS = st.binary(min_size=1, max_size=3).map(lambda key: bytes(b"\x00\x01sm\xff"[byte % 5] for byte in key))


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], max_examples=50)
@given(
    items=st.dictionaries(KEYS, st.binary(max_size=3), max_size=12),
    start=st.just(b"") | KEYS,
    stop=st.none() | st.just(b"") | KEYS,
    reverse=st.booleans(),
)
def test_scan_is_a_sorted_slice(
    storage: Storage, items: dict[bytes, bytes], start: bytes, stop: bytes | None, reverse: bool
) -> None:
    """A scan returns ``start <= key < stop`` in byte order; a *stop* of None means no upper bound."""
    reader = storage.state()
    clear: dict[bytes, bytes | None] = dict.fromkeys(key for key, _ in reader.scan(b"", None))
    checkpoint(storage, 0, *sorted((clear | items).items()))

    found = list(reader.scan(start, stop, reverse=reverse))

    expected = [(key, value) for key, value in items.items() if start <= key and (stop is None or key < stop)]
    assert found == sorted(expected, reverse=reverse)


def test_500_byte_keys_and_1_mib_values_are_stored(disk: Disk, storage: Storage) -> None:
    """These are the longest keys that LMDB stores as they are."""
    key, value = b"k" * 500, bytes(range(256)) * 4096

    checkpoint(storage, 0, (b"\0", b"smallest"), (key, value), (b"\xff" * 500, b"largest"))

    reader = disk.restart().state()
    assert [reader.get(key) for key in (b"\0", key, b"\xff" * 500)] == [b"smallest", value, b"largest"]
    assert [key for key, _ in reader.scan(b"", None, reverse=True)] == [b"\xff" * 500, key, b"\0"]


# -------------------------------------------------------------------------- concurrency and closing


@pytest.mark.real_time
def test_log_writes_checkpoints_and_reads_run_concurrently(storage: Storage) -> None:
    """Each runs in its own thread, and readers never see a partial checkpoint."""
    rounds = 60
    storage.persist([persist(*(entry(1, b"0") for _ in range(10)), first=1)])
    checkpoint(storage, 0, *((b"%02d" % number, b"0") for number in range(50)))
    failures: list[BaseException] = []

    def in_thread(work: Callable[[int], None]) -> threading.Thread:
        def run() -> None:
            try:
                for number in range(1, rounds + 1):
                    work(number)
            except BaseException as error:  # reported by the assertion below
                failures.append(error)

        return threading.Thread(target=run, daemon=True)

    def write_log(number: int) -> None:
        storage.persist([persist(entry(1, b"%d" % number), first=10 + number)])

    def write_state(number: int) -> None:
        checkpoint(storage, 0, *((b"%02d" % key, b"%d" % number) for key in range(50)))

    threads = [in_thread(write_log), in_thread(write_state)]
    for thread in threads:
        thread.start()
    reader = storage.state()
    while any(thread.is_alive() for thread in threads):
        assert len({value for _, value in reader.scan(b"", None)}) == 1
        assert reader.get(b"07") is not None
        assert len(storage.read_log(Index(1), Index(10), BYTES_MAX)) == 10
    for thread in threads:
        thread.join()

    assert not failures
    assert reader.get(b"49") == b"%d" % rounds
    assert [item.data for item in storage.read_log(Index(11), Index(999), BYTES_MAX)] == [
        b"%d" % number for number in range(1, rounds + 1)
    ]


@pytest.mark.parametrize(
    "call",
    [
        lambda storage, _: storage.persist([persist_term(2)]),
        lambda storage, _: storage.recover(),
        lambda storage, _: storage.save_promise(b"promise"),
        lambda storage, _: storage.checkpoint([], snapshot_at(0)),
        lambda storage, _: storage.read_log(Index(1), Index(1), 1),
        lambda storage, _: storage.state(),
        lambda _, reader: reader.get(b"key"),
        lambda _, reader: list(reader.scan(b"", None)),
    ],
    ids=["persist", "recover", "save_promise", "checkpoint", "read_log", "state", "get", "scan"],
)
def test_after_close_every_call_fails(storage: Storage, call: Callable[[Storage, object], object]) -> None:
    """Calls raise ``ValueError`` after ``close``, and closing twice is allowed."""
    reader = storage.state()

    storage.close()
    storage.close()

    with pytest.raises(ValueError, match="closed"):
        call(storage, reader)


def test_unfinished_scan_fails_after_close(disk: Disk, storage: Storage) -> None:
    """The scan must not access the unmapped file, which would crash the process."""
    checkpoint(storage, 0, *((b"%03d" % number, b"v" * 100) for number in range(500)))
    scan = storage.state().scan(b"", None)
    next(scan)

    storage.close()

    if isinstance(disk, LmdbDisk):
        with pytest.raises(ValueError, match="closed"):
            list(scan)
