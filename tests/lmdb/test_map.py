"""Maps grow with their data when the address space is limited."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import huton
from huton._lmdb import map as lmdb_map
from huton._lmdb.env import create_environment
from huton._lmdb.state import LmdbState, open_state
from huton.errors import NoSpace
from tests.core.storage.harness import snapshot_at
from tests.support.waiting import DEADLINE_S, wait_until

MIB = 1 << 20
QUOTA = 16 * MIB
VALUE = bytes(range(256)) * 100


def mapped_bytes(state: LmdbState) -> int:
    return state.environment.lmdb._environment.info()["map_size"]


@pytest.fixture
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LmdbState]:
    monkeypatch.setattr(lmdb_map, "SPARE_BYTES", 1 << 17)
    monkeypatch.setattr("huton._lmdb.state.HEADROOM_BYTES_MIN", 0)
    monkeypatch.setattr(lmdb_map, "free_address_space", lambda margin=0: 4 * QUOTA)
    create_environment(tmp_path / "state", QUOTA, {})
    opened = LmdbState(tmp_path / "state", 0, QUOTA)
    opened.set_salt(1)
    opened.write([(b"a", VALUE), (b"b", VALUE)], snapshot_at(1, 1))
    yield opened
    opened.environment.close()


def fill(state: LmdbState, size: int) -> None:
    for number in range(size // len(VALUE) // 4):
        state.write([(b"k%d.%d" % (number, part), VALUE) for part in range(4)], state.checkpoint)


def test_map_starts_small_and_grows_up_to_the_quota(state: LmdbState) -> None:
    assert mapped_bytes(state) < MIB

    with pytest.raises(NoSpace):
        fill(state, 2 * QUOTA)

    assert mapped_bytes(state) == QUOTA + QUOTA // 8


def test_checkpoint_without_memory_is_refused_and_can_be_repeated(state: LmdbState) -> None:
    def changes() -> Iterator[tuple[bytes, bytes]]:
        yield b"c", VALUE
        raise MemoryError

    class Changes:
        __iter__ = staticmethod(changes)

    with pytest.raises(NoSpace, match="ulimit -v"):
        state.write(Changes(), state.checkpoint)
    assert state.reader.get(b"c") is None

    state.write([(b"c", VALUE)], state.checkpoint)
    assert state.reader.get(b"c") == VALUE


def test_file_that_its_map_has_extended_is_trimmed_only_after_a_commit(
    state: LmdbState, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A killed process leaves such a file behind on Windows."""
    monkeypatch.setattr(lmdb_map, "MAP_EXTENDS_FILE", True)
    path = state.environment.path
    state.environment.close()
    os.truncate(path / "data.mdb", 2 * MIB)

    open_state(path, 0, QUOTA, 1).environment.close()
    assert (path / "data.mdb").stat().st_size == 2 * MIB

    for key in (b"c", b"d"):
        state = open_state(path, 0, QUOTA, 1)
        state.write([(key, VALUE)], state.checkpoint)
        assert state.reader.get(b"c") == VALUE
        state.environment.close()
        assert (path / "data.mdb").stat().st_size < MIB


def test_view_and_scan_survive_growth(state: LmdbState) -> None:
    view, scan, before = state.reader.pin(), state.reader.scan(b"", None), mapped_bytes(state)
    next(scan)

    state.write([(b"a", bytes(before)), (b"b", None)], state.checkpoint)
    for _ in range(3):
        state.write([(b"c", VALUE[::-1])], state.checkpoint)

    assert mapped_bytes(state) > before
    assert (view.get(b"a"), view.get(b"c"), list(scan)) == (VALUE, None, [(b"b", VALUE)])


def test_view_of_an_earlier_commit_postpones_growth(state: LmdbState, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lmdb_map, "READERS_TIMEOUT_S", 0)
    view = state.reader.pin()
    state.write([(b"a", b"new")], state.checkpoint)

    with pytest.raises(NoSpace, match="view or backup"):
        fill(state, MIB)

    assert view.get(b"a") == VALUE
    view.close()
    fill(state, MIB)


@pytest.mark.real_time
def test_interrupted_read_postpones_growth(state: LmdbState, monkeypatch: pytest.MonkeyPatch) -> None:
    """A signal handler writes through the node's threads, while its own thread is in a read."""
    monkeypatch.setattr(lmdb_map, "READERS_TIMEOUT_S", 0)

    with ThreadPoolExecutor() as pool, state.environment.lmdb.lock, pytest.raises(NoSpace, match="signal handler"):
        pool.submit(fill, state, MIB).result()

    fill(state, MIB)


@pytest.mark.real_time
def test_node_logs_why_its_map_cannot_grow(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog) -> None:
    def refuse(*_: object) -> None:
        raise NoSpace("the map cannot grow")

    with huton.sync.open(tmp_path, shared=False, checkpoint_bytes=1 << 16, request_timeout=DEADLINE_S) as node:
        with monkeypatch.context() as patch:
            patch.setattr(LmdbState, "write", refuse)
            node.bucket("b").set("key", VALUE * 3)

            wait_until(lambda: "a checkpoint" in caplog.text)

        assert "the map cannot grow" in caplog.text
        assert "no disk space" not in caplog.text


@pytest.mark.slow
@pytest.mark.real_time
def test_threads_read_while_the_map_grows(state: LmdbState, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lmdb_map, "READERS_TIMEOUT_S", 200)
    done = threading.Event()

    def read() -> None:
        while not done.is_set():
            assert state.reader.get(b"a") == VALUE
            assert list(state.reader.scan(b"b", b"c")) == [(b"b", VALUE)]
            with state.environment.read_buffers() as transaction, transaction.cursor() as cursor:
                assert cursor.set_range(b"sa")
                assert bytes(cursor.value()).endswith(VALUE)

    with ThreadPoolExecutor() as pool:
        readers = [pool.submit(read) for _ in range(3)]
        try:
            fill(state, QUOTA // 2)
        finally:
            done.set()
    for reader in readers:
        reader.result()


def test_exhausted_address_space_counts_as_full(state: LmdbState, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(lmdb_map, "free_address_space", lambda margin=0: 0)
        assert state.environment.free_space() < MIB
        with pytest.raises(NoSpace, match="ulimit -v"):
            fill(state, MIB)

    fill(state, MIB)


LIMITED = """
import itertools, resource, sys, threading, time
resource.setrlimit(resource.RLIMIT_AS, (int(sys.argv[3]),) * 2)
import huton, huton.sync

def open():
    return huton.sync.open(sys.argv[1], shared=sys.argv[2] == "True", request_timeout=120)

with open() as db:
    db.bucket("b").set("key", b"value")
    assert db.bucket("b").get("key") == b"value"
"""

FILL = """
with open() as db:
    bucket, done, seen = db.bucket("b"), threading.Event(), set()

    def read():
        while not done.wait(0.001):
            seen.add(bucket.get("key"))
        seen.add("finished")

    reader = threading.Thread(target=read, daemon=True)
    reader.start()
    try:
        for count in itertools.count():
            bucket.set(str(count), bytes(1 << 20))
    except huton.StorageFull as error:
        assert "ulimit -v" in str(error)
    done.set()
    reader.join()
    print(count, "MiB")
    assert count > 400 and seen == {b"value", "finished"}
with open() as db:
    bucket = db.bucket("b")
    for number in range(count):
        assert bucket.get(str(number)) == bytes(1 << 20)
    assert bucket.delete("0")
"""


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("shared", [False, True])
def test_default_settings_work_in_4_gib(tmp_path: Path, shared: bool) -> None:
    subprocess.run([sys.executable, "-c", LIMITED, tmp_path, str(shared), str(4 << 30)], check=True, timeout=200)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("shared", [False, True])
def test_store_at_the_limit_refuses_writes_and_loses_nothing(tmp_path: Path, shared: bool) -> None:
    subprocess.run([sys.executable, "-c", LIMITED + FILL, tmp_path, str(shared), str(2 << 30)], check=True, timeout=280)
