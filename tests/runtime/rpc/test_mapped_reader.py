"""The publisher of changes and its reader, in one process.

``tests/guarantees/direct_reads`` runs them in separate processes.
"""

from __future__ import annotations

import errno
import os
import stat
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import pairwise
from pathlib import Path
from random import Random
from threading import Event
from zlib import crc32

import pytest

from huton._lmdb.env import create_environment
from huton._lmdb.mapped import layout
from huton._lmdb.mapped.publisher import VALUE_BYTES_MAX, ChangePublisher
from huton._lmdb.state import LmdbState
from huton._runtime.rpc import mapped_reader
from huton._runtime.rpc.mapped_reader import MappedReader
from huton._util.declined import DECLINED, Declined
from huton.core.kv.keyspace import BUCKET_COUNT, bucket_key, numbered_prefix, pack_header
from huton.core.kv.queries import (
    DIRECT_BYTES_MAX,
    DIRECT_RECORDS_MAX,
    BucketsQuery,
    DirectQueryState,
    EntriesQuery,
    PageQuery,
    ReadContext,
    ScanQuery,
    ValueQuery,
)
from huton.core.raft.types import DATA_VERSION, Index, Snapshot, Term
from huton.core.storage.long_keys import PLAIN_KEY_BYTES_MAX
from huton.core.storage.memory import MemoryState
from huton.core.storage.overlay import Overlay
from tests.core.storage.harness import CLUSTER_INFO
from tests.support.waiting import DEADLINE_S

PREFIX = numbered_prefix(1)
SNAPSHOT = Snapshot(Index(1), Term(1), 0, CLUSTER_INFO.configuration)


class Store:
    """The storage of a node with one bucket, `b`, and a reader of it."""

    def __init__(self, path: Path) -> None:
        self.path, self.file, self.revision = path, path / layout.CHANGES_FILE, 0
        self.states: list[LmdbState] = []
        self.overlay = Overlay(self.new_state({}).reader)
        self.publisher = ChangePublisher(path, self.overlay)
        self.reader = MappedReader(path)
        self.publish()

    def new_state(self, values: dict[bytes, bytes]) -> LmdbState:
        path = self.path / f"state.{len(self.states)}"
        create_environment(path, 1 << 26, {})
        self.states.append(state := LmdbState(path, len(self.states), 1 << 26))
        state.set_salt(5)
        records = [(PREFIX + key, pack_header(1, 1, 1, DATA_VERSION) + value) for key, value in values.items()]
        state.write([(bucket_key(b"b"), BUCKET_COUNT.pack(1) + PREFIX), *records], SNAPSHOT)
        return state

    def publish(self, *, is_linearizable: bool = True, data_version: int = DATA_VERSION) -> None:
        self.publisher.publish(self.revision, data_version, is_linearizable=is_linearizable)

    def write(self, values: dict[bytes, bytes | None], expiry: int = 0, kind: int = 0) -> None:
        transaction = self.overlay.begin()
        for key, value in values.items():
            if value is None:
                transaction.delete(PREFIX + key)
            else:
                transaction.put(PREFIX + key, pack_header(1, 1, 1, DATA_VERSION, expiry, kind=kind) + value)
        transaction.commit()
        self.revision += 1
        self.publish()

    def start_checkpoint(self) -> None:
        self.states[-1].write(self.overlay.seal().items(), SNAPSHOT)

    def checkpoint(self) -> None:
        self.start_checkpoint()
        self.overlay.drop_sealed()
        self.publish()

    def get(self, key: bytes, min_revision: int | None = None) -> bytes | Declined | None:
        return self.reader.try_get(b"b", key, min_revision)

    def overwrite(self, offset: int, data: bytes) -> None:
        with self.file.open("r+b") as file:
            os.pwrite(file.fileno(), data, offset)


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Store]:
    # A process does not see its own record locks.
    monkeypatch.setattr(mapped_reader, "process_lock_probe", lambda fd: lambda: os.fstat(fd).st_nlink)
    made = Store(tmp_path)
    yield made
    made.publisher.close()
    for state in made.states:
        state.environment.close()


def test_reader_sees_changes_on_top_of_the_checkpoint(store: Store) -> None:
    store.write({b"kept": b"1", b"changed": b"2", b"deleted": b"3"})
    store.checkpoint()
    assert store.get(b"deleted") == b"3"
    store.write({b"changed": b"", b"deleted": None, b"new": b"4"})

    assert [store.get(key) for key in (b"kept", b"changed", b"deleted", b"new", b"no")] == [b"1", b"", None, b"4", None]
    assert store.reader.try_get(b"other", b"kept", None) is None


def test_reader_declines_until_a_written_checkpoint_is_published(store: Store) -> None:
    store.write({b"a": b"1"})
    assert store.get(b"b") is None
    store.start_checkpoint()
    store.write({b"c": b"2"})
    assert store.get(b"b") is DECLINED

    store.overlay.drop_sealed()
    store.publish()
    assert [store.get(key) for key in (b"a", b"b", b"c")] == [b"1", None, b"2"]


def test_reader_follows_a_restored_snapshot(store: Store) -> None:
    store.write({b"old": b"1"})
    assert store.get(b"old") == b"1"
    store.overlay.restore(store.new_state({b"new": b"2"}).reader)
    store.publish()

    assert (store.get(b"old"), store.get(b"new")) == (None, b"2")


def test_key_expires_by_the_published_time(store: Store) -> None:
    store.write({b"a": b"1"}, expiry=10)
    assert store.get(b"a") == b"1"
    store.overlay.cluster_time = 10
    store.publish()

    assert store.get(b"a") is None


def test_linearizable_read_needs_permission_and_other_reads_need_the_revision(store: Store) -> None:
    store.write({b"a": b"1"})
    store.publish(is_linearizable=False)

    assert [store.get(b"a", revision) for revision in (None, 1, 2)] == [DECLINED, b"1", DECLINED]


def test_read_takes_effect_while_it_has_permission(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mapped_reader, "get_value", lambda *_: store.publish(is_linearizable=False))

    assert [store.get(b"a"), store.get(b"a")] == [None, DECLINED]


def test_reader_declines_an_older_state_of_a_new_publisher(store: Store) -> None:
    store.write({b"a": b"1"})
    assert store.get(b"a", 0) == b"1"
    store.publisher.close()
    store.publisher, store.revision = ChangePublisher(store.path, store.overlay), 0
    store.publish()
    assert store.get(b"a", 0) is DECLINED

    store.write({b"a": b"2"})
    assert store.get(b"a", 0) == b"2"


def test_large_value_is_read_before_and_after_a_checkpoint(store: Store) -> None:
    large = b"x" * VALUE_BYTES_MAX
    store.write({b"a": large, b"b": b"1"})
    assert (store.get(b"a"), store.get(b"b")) == (large, b"1")

    store.checkpoint()
    store.write({b"b": large.upper()})
    assert (store.get(b"a"), store.get(b"b")) == (large, large.upper())


@pytest.mark.parametrize("is_published", [True, False])
def test_reader_rejects_another_value_with_the_same_checksum(
    store: Store, monkeypatch: pytest.MonkeyPatch, is_published: bool
) -> None:
    """All values of one size that end with their own CRC-32, as many frames do, have the same CRC-32."""
    first, second = (data + crc32(data).to_bytes(4, "little") for data in (b"1" * 2000, b"2" * 2000))
    store.write({b"a": first})
    store.start_checkpoint()
    store.write({b"b": second})
    store.overlay.base_count += 1
    store.publish()
    assert store.get(b"a") == first

    def read_after_rewrite(fd: int, size: int, offset: int) -> bytes:
        store.overlay.drop_sealed()
        (store.publish if is_published else store.publisher._rewrite_records)()
        return os.pread(fd, size, offset)

    monkeypatch.setattr("huton._util.system.files.pread", read_after_rewrite)

    assert store.get(b"a") is DECLINED


def test_published_files_shrink_with_the_state(store: Store) -> None:
    store.write({b"%d" % number: bytes(20 * number) for number in range(100)})
    store.checkpoint()
    store.write({b"a": bytes(2000)})
    assert min(file.stat().st_size for file in store.path.glob("shared.*")) > 8000
    store.overlay.rebase(store.new_state({}).reader)
    store.publish()

    assert sum(file.stat().st_size for file in store.path.glob("shared.*")) < 8000
    assert store.get(b"a") == bytes(2000)


def test_overwriting_one_large_value_does_not_grow_its_file(store: Store) -> None:
    for number in range(40):
        store.write({b"a": b"%100000d" % number})
        assert store.get(b"a") == b"%100000d" % number

    assert (store.path / layout.VALUES_FILE).stat().st_size < 1_500_000


def test_reader_catches_up_in_bounded_steps_with_the_largest_records(store: Store) -> None:
    value = b"x" * (VALUE_BYTES_MAX - 26)
    store.write({b"%08192d" % number: value for number in range(15)})

    assert [store.get(b"%08192d" % 0) for _ in range(5)] == [DECLINED] * 4 + [value]


def test_reader_keeps_up_with_cached_pages(store: Store) -> None:
    store.write({b"%d" % number: bytes(10_000) for number in range(100)})

    assert store.get(b"0") == bytes(10_000)


def test_prefetch_takes_several_steps(store: Store) -> None:
    store.write({b"%d" % number: b"x" * 900 for number in range(70)})

    store.reader.prefetch()

    assert store.get(b"0") == b"x" * 900


def test_overwriting_one_key_does_not_grow_the_file(store: Store) -> None:
    for number in range(400):
        store.write({b"a": b"%10000d" % number})
        assert store.get(b"a") == b"%10000d" % number

    assert store.file.stat().st_size < 1_100_000


def test_partly_visible_header_or_record_is_declined(store: Store) -> None:
    """Each byte is tried as the one store that has not become visible yet."""
    store.write({b"a": b"1"})
    data = store.file.read_bytes()
    for offset in (*range(layout.HEADER_BYTES), *range(layout.RECORDS_OFFSET, len(data))):
        reader = MappedReader(store.path)
        store.overwrite(offset, bytes([data[offset] ^ 1]))
        assert reader.try_get(b"b", b"a", None) is DECLINED
        store.overwrite(offset, data[offset : offset + 1])
        assert reader.try_get(b"b", b"a", None) == b"1"


def test_outdated_record_in_the_place_of_a_new_one_is_declined(store: Store) -> None:
    store.write({b"a": b"1"})
    outdated = store.file.read_bytes()[layout.RECORDS_OFFSET :]
    store.checkpoint()
    store.write({b"a": b"2"})
    store.overwrite(layout.RECORDS_OFFSET, outdated)

    assert store.get(b"a") is DECLINED


def test_corrupt_value_in_the_checkpoint_is_declined(store: Store) -> None:
    store.write({b"a": b"precious"})
    store.checkpoint()
    with (store.path / "state.0" / "data.mdb").open("r+b") as file:
        os.pwrite(file.fileno(), b"P", file.read().index(b"precious"))

    assert store.get(b"a") is DECLINED


def test_newer_data_version_is_declined(store: Store) -> None:
    """When `DATA_VERSION` is raised, check that the reader understands the new layout before raising its limit."""
    assert layout.DATA_VERSION_MAX == DATA_VERSION
    store.publish(data_version=layout.DATA_VERSION_MAX + 1)

    assert store.get(b"a") is DECLINED


@pytest.mark.parametrize("is_short_write", [False, True])
def test_publisher_withdraws_after_a_disk_error_until_the_next_checkpoint(
    store: Store, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, is_short_write: bool
) -> None:
    def fail(*_: object) -> int:
        if is_short_write:
            return 1
        raise OSError(errno.ENOSPC, "No space left on device")

    assert store.get(b"a") is None
    with monkeypatch.context() as patch:
        patch.setattr("huton._util.system.files.pwrite", fail)
        store.write({b"a": b"1"})
    store.write({b"b": b"2"})
    assert store.get(b"a") is DECLINED
    assert (list(store.path.glob("shared.*")), len(caplog.records), store.overlay.recorded) == ([], 1, None)

    store.checkpoint()
    assert store.get(b"a") == b"1"


@pytest.mark.parametrize(("directory_mode", "file_mode"), [(0o700, 0o600), (0o755, 0o600), (0o770, 0o660)])
def test_file_is_accessible_to_the_users_who_may_write_to_the_directory(
    store: Store, directory_mode: int, file_mode: int
) -> None:
    store.publisher.close()
    store.path.chmod(directory_mode)
    store.checkpoint()

    assert [stat.S_IMODE(file.stat().st_mode) for file in store.path.glob("shared.*")] == [file_mode] * 2


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_does_not_keep_the_files(store: Store) -> None:
    assert store.get(b"a") is None
    store.states[0].environment.close()
    if not (pid := os.fork()):
        os._exit(str(store.path) in Path("/proc/self/maps").read_text())

    assert os.waitpid(pid, 0)[1] == 0


def test_closed_reader_declines(store: Store) -> None:
    assert store.get(b"a") is None
    store.reader.close()

    assert store.get(b"a") is DECLINED


@pytest.mark.real_time
def test_reader_imports_neither_raft_nor_lmdb() -> None:
    program = "import sys, huton._runtime.rpc.mapped_reader; print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()

    assert not {"huton.core.raft", "lmdb"} & set(modules)


def test_key_that_expired_during_a_suspend_is_left_to_the_node(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    store.overlay.cluster_time = 5
    store.write({b"expired": b"0"}, expiry=5)
    store.write({b"short": b"1"}, expiry=10)
    store.write({b"long": b"2"}, expiry=11)
    store.publisher.publish(store.revision, DATA_VERSION, is_linearizable=True, clock_offset=-90)
    monkeypatch.setattr(mapped_reader, "boot_clock_ns", lambda: 100)

    keys = (b"short", b"long", b"missing", b"expired")
    assert [store.get(key) for key in keys] == [DECLINED, b"2", None, None]
    assert [store.reader.try_query(ValueQuery(b"b", key), None) for key in keys] == [DECLINED, b"2", None, None]


def scan(prefix: bytes = b"", limit: int | None = None, *, reverse: bool = False) -> ScanQuery:
    return ScanQuery(b"b", prefix, None, None, limit, reverse)


@pytest.mark.parametrize("seed", range(3))
def test_queries_equal_those_of_the_node(store: Store, seed: int) -> None:
    rng, keys = Random(seed), [b"%d" % number for number in range(60)]
    for _ in range(40):
        store.write({key: rng.choice([None, rng.randbytes(9), rng.randbytes(3000)]) for key in rng.sample(keys, 9)})
        if rng.random() < 0.15:
            store.checkpoint()
        start, stop, reverse = rng.choice(keys), rng.choice([None, *keys]), rng.random() < 0.5
        for query in (
            scan(start[: rng.randrange(2)], rng.choice([None, 0, 3]), reverse=reverse),
            PageQuery(b"b", b"", start, stop, reverse, False),
            PageQuery(b"b", b"", start, stop, reverse, False, 2),
            EntriesQuery(b"b", tuple(rng.sample(keys, 5))),
        ):
            assert store.reader.try_query(query, None) == query.evaluate(ReadContext(store.overlay, 0))


@pytest.mark.parametrize(("count", "size"), [(DIRECT_RECORDS_MAX + 1, 1), (3, DIRECT_BYTES_MAX // 2)])
def test_large_scan_is_not_attempted_again_for_a_while(store: Store, count: int, size: int) -> None:
    store.write({b"%03d" % number: bytes(size) for number in range(count)})
    assert store.reader.try_query(scan(), None) is DECLINED
    store.write({b"000": None})
    store.checkpoint()

    assert len(store.reader.try_query(scan(b"001"), None)) == 1
    assert store.reader.try_query(scan(b"001", DIRECT_RECORDS_MAX + 1), None) is DECLINED
    assert all(store.reader.try_query(scan(), None) is DECLINED for _ in range(mapped_reader.SKIPPED_QUERIES))
    assert len(store.reader.try_query(scan(), None)) == count - 1


def test_large_page_leaves_expired_keys_and_the_limits_to_the_node(store: Store, monkeypatch) -> None:
    """A page counts whole lists of records at once. It must decline wherever a count of each record would."""
    monkeypatch.setattr(mapped_reader, "boot_clock_ns", lambda: 100)
    store.overlay.cluster_time = 5
    store.write({b"%c%03d" % (prefix, number): b"" for prefix in b"abc" for number in range(400)})
    store.write({b"b200": b""}, expiry=10)
    store.write({b"c%03d" % number: b"" for number in range(250)}, expiry=5)
    store.write({b"d%d" % number: bytes(DIRECT_BYTES_MAX // 2) for number in range(4)})
    store.checkpoint()
    store.publisher.publish(store.revision, DATA_VERSION, is_linearizable=True, clock_offset=-90)

    def read(prefix, limit=None):
        return store.reader.try_query(PageQuery(b"b", prefix, None, None, False, True, limit), None)

    assert read(b"a") == ([(b"a%03d" % number, b"") for number in range(400)], False)
    assert read(b"b", 150)[1] is True
    assert (read(b"b"), read(b"c", 100), read(b"d"), store.reader.try_query(scan(b"a"), None)) == (DECLINED,) * 4


def test_scan_does_not_return_a_deleted_key_behind_many_others(store: Store) -> None:
    keys = [b"%03d" % number for number in range(2 * DIRECT_RECORDS_MAX)]
    store.write(dict.fromkeys(keys, b""))
    store.checkpoint()
    store.write(dict.fromkeys(keys))

    assert store.reader.try_query(scan(limit=1), None) is DECLINED
    store.checkpoint()
    assert store.reader.try_query(scan(limit=1), None) == []


@pytest.mark.parametrize(("event", "expected"), [("write", b"old"), ("read", b"new"), ("checkpoint", None)])
def test_scan_sees_one_state(store: Store, monkeypatch: pytest.MonkeyPatch, event: str, expected: bytes | None) -> None:
    """A write alone does not disturb a scan. Another thread's read restarts it, and a checkpoint ends it."""
    store.write({b"b": b"old", b"d": b"old"})
    store.checkpoint()
    store.write({b"a": b"old", b"c": b"old"})
    actions = [{"write": lambda: None, "read": store.reader.prefetch, "checkpoint": store.start_checkpoint}[event]]

    check = DirectQueryState._checked

    def after_record(state: DirectQueryState, key: bytes, record: bytes | None) -> bytes | None:
        if actions:
            store.write(dict.fromkeys([b"a", b"b", b"c", b"d"], b"new"))
            actions.pop()()
        return check(state, key, record)

    monkeypatch.setattr(DirectQueryState, "_checked", after_record)
    found = store.reader.try_query(scan(), None)

    assert found is DECLINED if expected is None else [entry.value for entry in found] == [expected] * 4


def test_deletions_delay_the_next_attempt_at_a_scan_only_until_the_checkpoint(store: Store) -> None:
    store.write(dict.fromkeys([b"%03d" % number for number in range(DIRECT_RECORDS_MAX + 1)]))
    assert store.reader.try_query(scan(limit=1), None) is DECLINED
    store.write({b"0": b""})

    assert store.reader.try_query(scan(limit=1), None) is DECLINED
    store.checkpoint()
    assert len(store.reader.try_query(scan(limit=1), None)) == 1


def test_reader_remembers_a_limited_number_of_large_queries(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mapped_reader, "LARGE_SHAPES_MAX", 2)
    keys = [b"key%03d" % number for number in range(DIRECT_RECORDS_MAX + 1)]
    store.write(dict.fromkeys(keys, b""))
    queries = [scan(b"key"[:length]) for length in range(4)]
    assert [store.reader.try_query(query, None) for query in queries] == [DECLINED] * 4

    store.write(dict.fromkeys(keys))
    store.checkpoint()

    assert [store.reader.try_query(query, None) for query in queries] == [[], [], DECLINED, DECLINED]


def test_errors_and_other_queries_are_left_to_the_node(store: Store) -> None:
    store.write({b"collection": b""}, kind=1)

    assert store.get(b"collection") is store.reader.guess(b"b", b"collection") is DECLINED
    assert store.reader.try_query(BucketsQuery(), None) is DECLINED


def test_guess_follows_the_writes_without_permission_for_linearizable_reads(store: Store) -> None:
    store.publish(is_linearizable=False)
    assert store.reader.guess(b"b", b"a") is None
    store.write({b"a": b"1"})
    store.publish(is_linearizable=False)
    assert [store.reader.guess(b"b", b"a") for _ in range(2)] == [b"1", b"1"]

    store.start_checkpoint()

    assert store.reader.guess(b"b", b"missing") is DECLINED


def during_catch_up(store: Store, monkeypatch: pytest.MonkeyPatch, action: Callable[[], object]) -> None:
    """Let the reader read a new change, and call *action* in the middle of that."""

    def read(fd: int, size: int, offset: int) -> bytes:
        actions.pop()()
        return os.pread(fd, size, offset)

    actions = [action]
    store.write({b"a": b"new"})
    with monkeypatch.context() as patch:
        patch.setattr("huton._util.system.files.pread", read)
        store.reader.prefetch()
    assert not actions


def test_signal_handler_does_not_wait_for_the_read_that_it_interrupts(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    results = []

    during_catch_up(store, monkeypatch, lambda: results.extend([store.get(b"a"), store.reader.guess(b"b", b"a")]))

    assert (results, store.get(b"a")) == ([DECLINED, DECLINED], b"new")


@pytest.mark.real_time
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("method", ["try_get", "guess"])
def test_child_that_was_forked_during_a_read_can_read(
    store: Store, monkeypatch: pytest.MonkeyPatch, method: str
) -> None:
    def fork() -> None:
        if not (pid := os.fork()):
            try:
                monkeypatch.setattr("huton._util.system.files.pread", os.pread)
                os._exit(read() != b"new")
            finally:
                os._exit(2)
        statuses.append(os.waitpid(pid, 0)[1])

    statuses, read = [], partial(store.get, b"a") if method == "try_get" else partial(store.reader.guess, b"b", b"a")

    during_catch_up(store, monkeypatch, fork)

    assert statuses == [0]


@pytest.mark.real_time
def test_guess_of_a_worker_thread_waits_for_the_thread_that_reads_the_changes(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start_guess() -> None:
        guesses.append(pool.submit(store.reader.guess, b"b", b"a"))
        assert is_waiting.wait(DEADLINE_S)

    guesses, is_waiting = [], Event()
    monkeypatch.setattr(mapped_reader, "CATCH_UP_WAIT_S", DEADLINE_S)
    monkeypatch.setattr(mapped_reader, "main_thread", is_waiting.set)
    with ThreadPoolExecutor(1) as pool:
        during_catch_up(store, monkeypatch, start_guess)

    assert guesses[0].result() == b"new"
    store.write({b"a": b"newer"})
    assert store.get(b"a") == b"newer"


@pytest.mark.parametrize("damage", ["changed", "truncated"])
def test_damaged_large_value_is_declined(store: Store, damage: str) -> None:
    store.write({b"a": b"x" * 2000})
    path = store.path / layout.VALUES_FILE
    data = path.read_bytes()

    path.write_bytes(data[:-1] + (b"y" if damage == "changed" else b""))

    assert store.get(b"a") is DECLINED


def test_large_value_is_read_although_the_node_publishes_meanwhile(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.write({b"a": bytes(2000)})
    store.reader.prefetch()
    monkeypatch.setattr("huton._util.system.files.pread", lambda *place: store.write({b"b": b""}) or os.pread(*place))

    assert (store.get(b"a"), store.revision) == (bytes(2000), 2)


@pytest.mark.parametrize("name", [layout.CHANGES_FILE, "state.0/data.mdb"])
def test_empty_or_missing_file_is_declined(store: Store, name: str) -> None:
    (store.path / name).rename(store.path / "moved")
    assert store.get(b"a") is DECLINED
    (store.path / name).touch()
    assert store.get(b"a") is DECLINED


def test_reader_does_not_follow_a_node_into_a_replaced_directory(store: Store) -> None:
    reader = MappedReader(store.path, lambda: False)

    assert [reader.try_get(b"b", b"a", None) for _ in range(2)] == [DECLINED] * 2


def open_files(path: Path) -> set[str]:
    """Return the names of the files below *path* that this process has open or mapped."""
    links = [os.path.realpath(f"/proc/self/fd/{fd}") for fd in os.listdir("/proc/self/fd")]  # noqa: PTH208
    lines = [*links, *Path("/proc/self/maps").read_text().splitlines()]
    return {line.partition(f"{path}/")[2].removesuffix(" (deleted)") for line in lines} - {""}


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.parametrize("event", ["compaction", "node stops", "node stops during a read", "reader closes"])
def test_files_are_released_once_they_are_of_no_use(store: Store, event: str) -> None:
    """Otherwise an idle program would keep their disk space."""
    store.reader.release_replaced()
    assert store.get(b"a") is None
    store.states[0].environment.close()
    store.reader.release_replaced()
    assert "state.0/data.mdb" in open_files(store.path)

    if event == "compaction":
        store.overlay.rebase(store.new_state({}).reader)
        store.publish()
    else:
        store.publisher.close()
    if event == "reader closes":
        store.reader.close()
    elif event == "node stops during a read":
        assert store.get(b"a") is DECLINED
    else:
        store.reader.release_replaced()

    names = open_files(store.path)
    assert "state.0/data.mdb" not in names if event == "compaction" else not names
    for name in (layout.CHANGES_FILE, layout.VALUES_FILE):
        assert (store.path / name).exists() == (event == "compaction")


@pytest.mark.parametrize("checkpoints", range(3))
def test_publisher_replaces_the_files_of_a_former_one_which_leaves_them_alone(store: Store, checkpoints: int) -> None:
    for _ in range(checkpoints):
        store.checkpoint()
    former, store.publisher = store.publisher, ChangePublisher(store.path, store.overlay)
    store.write({b"a": bytes(2000)})

    former.close()

    assert store.get(b"a") == bytes(2000)


def test_state_outside_lmdb_is_not_published(store: Store) -> None:
    store.overlay.restore(MemoryState())
    store.publish()

    assert (store.get(b"a"), store.file.exists()) == (DECLINED, False)


def test_each_write_is_published_once(store: Store) -> None:
    """Readers copy all that is appended."""
    sizes = []
    for number in range(4):
        store.write({b"%d" % number: bytes(100)})
        sizes.append(store.file.stat().st_size)

    assert len({later - earlier for earlier, later in pairwise(sizes)}) == 1


def test_reader_catches_up_with_many_small_changes_in_one_write(store: Store) -> None:
    """No record may exceed what a reader takes in one step."""
    store.write({b"%d" % number: None for number in range(4000)} | {b"a": b"1"})

    store.reader.prefetch()

    assert store.get(b"a") == b"1"


def test_record_is_ignored_until_the_header_covers_it(store: Store) -> None:
    store.write({b"a": b"1"})
    header = store.file.read_bytes()[: layout.HEADER_BYTES]
    store.write({b"a": b"2"})
    store.overwrite(0, header)

    assert store.get(b"a") == b"1"


def test_no_header_equals_an_earlier_one(store: Store) -> None:
    """A reader concludes from an equal header that nothing has happened in between."""
    header = store.file.read_bytes()
    store.publish()

    assert store.file.read_bytes() != header


def test_long_keys_are_read_from_the_checkpoint(store: Store) -> None:
    lengths = [PLAIN_KEY_BYTES_MAX - len(PREFIX) + excess for excess in (0, 1, 3000)]
    store.write({b"k" * length: b"%d" % length for length in lengths})
    store.checkpoint()

    assert [store.get(b"k" * length) for length in (*lengths, 2000)] == [*(b"%d" % length for length in lengths), None]


def test_lease_permits_linearizable_reads_of_one_state_until_it_ends(store: Store, monkeypatch) -> None:
    monkeypatch.setattr(mapped_reader, "boot_clock_ns", lambda: now)
    now = 10
    store.write({b"k": b"v"})
    store.publish(is_linearizable=False)
    assert store.get(b"k") is DECLINED

    store.publisher.publish_lease(20)
    assert store.get(b"k") == b"v"
    now = 20
    assert store.get(b"k") is DECLINED
    store.publisher.publish_lease(30)
    assert store.get(b"k") == b"v"
    store.publish(is_linearizable=False)
    assert store.get(b"k") is DECLINED
