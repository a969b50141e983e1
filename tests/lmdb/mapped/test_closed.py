"""A closed directory answers a read correctly, or leaves it to a node."""

from __future__ import annotations

import os
import random
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import pytest

import huton.sync
from huton._api.bridge import closable
from huton._lmdb import directory, markers
from huton._lmdb.env import create_environment
from huton._lmdb.mapped import closed
from huton._lmdb.mapped.closed import CLOSED_FILE, load_closed_state
from huton._lmdb.state import LmdbState
from huton._runtime.shared.directory import AGENT_FILE
from huton._util.declined import DECLINED
from huton.core.kv import keyspace, limits
from huton.core.raft.types import DATA_VERSION, Index, Snapshot, Term
from tests.core.storage.harness import CLUSTER_INFO
from tests.support.closed_directories import write_and_close
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.web_servers.server import kill, node_processes, wait_for_node_exit

pytestmark = [pytest.mark.real_time, pytest.mark.skipif(sys.platform == "win32", reason="always starts a node")]

DAY_NS = 86_400 * 10**9
OLD_KEYS = {b"old %d" % number: os.urandom(100) for number in range(600)}


async def fill(node: huton.Node) -> None:
    bucket = node.bucket("b")
    await bucket.set_many({"plain": b"1", "empty": b"", "k" * 3000: b"long"})
    await bucket.set("day", b"2", ttl=86_400)
    await bucket.set("expired", b"3", ttl=0.001)
    await bucket.as_set("set").add(b"member")
    await bucket.delete("old 1")
    while await bucket.get("expired") is not None:
        await bucket.set("tick", b"")


def make_directory(path: Path) -> Path:
    """Return a closed directory with ``OLD_KEYS`` in its checkpoint, and later changes."""

    async def fill_checkpoint(node: huton.Node) -> None:
        await node.bucket("b").set_many(OLD_KEYS)
        while (path / "state.0/data.mdb").stat().st_size < 60_000:
            await node.bucket("b").set("tick", b"")

    write_and_close(path, fill_checkpoint, checkpoint_bytes=1 << 16)
    write_and_close(path, fill)
    return path


@pytest.fixture(scope="module")
def shared_path(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make_directory(tmp_path_factory.mktemp("closed") / "data")


@pytest.fixture
def path(tmp_path: Path) -> Path:
    write_and_close(tmp_path / "data", lambda node: node.bucket("b").set("plain", b"1"))
    assert load_closed_state(tmp_path / "data") is not None
    return tmp_path / "data"


PREFIX = keyspace.numbered_prefix(1)


def record(value: bytes, expiry: int = 0) -> bytes:
    return keyspace.pack_header(1, 1, 1, DATA_VERSION, expiry) + value


def build_directory(path: Path, changes: dict[bytes, bytes | None], **fields: int) -> closed.ClosedState | None:
    """Load a directory that no node has made, so that it can have any *changes*, and any *fields* in its summary."""
    (path / "log").mkdir()
    for name in ("format", "journal", closed.LOG_FILE):
        (path / name).write_bytes(bytes(1000))
    create_environment(path / "state.0", 1 << 20, {})
    state = LmdbState(path / "state.0", 0, 1 << 20)
    state.set_salt(5)
    stored = [(keyspace.bucket_key(b"b"), keyspace.BUCKET_COUNT.pack(1) + PREFIX), (PREFIX + b"old", record(b"old"))]
    state.write(stored, Snapshot(Index(1), Term(1), 0, CLUSTER_INFO.configuration))
    with state.environment.read() as transaction:
        summary = closed.Summary(DATA_VERSION, state.reader.checksum_seed, 500, 0, transaction.id(), 0, 100, 0)
    state.environment.close()
    parts = closed.encode_closed_state(str(path), "n\u00f6de", summary._replace(**fields), changes)
    (path / CLOSED_FILE).write_bytes(b"".join(parts))
    return load_closed_state(path)


def test_the_copied_constants_match_their_sources() -> None:
    assert CLOSED_FILE == directory.CLOSED_FILE
    assert closed.STRING_HEAD == keyspace.NO_TTL_PREFIX
    assert bytes((keyspace.EXPIRING_HEADER.size, keyspace.STRING_KIND)) == closed.EXPIRING_STRING_HEAD
    assert keyspace.BUCKET_COUNT.size == closed.BUCKET_COUNT_BYTES
    assert (closed.LOG_FILE, *closed.NEEDS_NODE) == (
        markers.IDENTIFYING_FILE,
        markers.REPLACEMENT_DIRECTORY,
        AGENT_FILE,
    )
    assert closable.PLAIN_NAME_BYTES_MAX == limits.BUCKET_NAME_BYTES_MAX
    assert closable.PLAIN_KEY_BYTES_MAX == limits.KEY_BYTES_MAX


@pytest.mark.slow
def test_it_reads_the_checkpoint_and_the_later_changes(shared_path: Path) -> None:
    state = load_closed_state(shared_path)
    expected = {**OLD_KEYS, b"old 1": None, b"plain": b"1", b"empty": b"", b"k" * 3000: b"long", b"day": b"2"}
    expected |= {b"expired": None, b"missing": None, b"set": DECLINED}

    assert {key: state.try_get(b"b", key) for key in expected} == expected
    assert OLD_KEYS[b"old 2"] not in (shared_path / CLOSED_FILE).read_bytes()
    assert state.try_get(b"no bucket", b"plain") is None
    assert state.try_get(b"b", b"plain", 1 << 62) is DECLINED


@pytest.mark.slow
@pytest.mark.parametrize(("shift_ns", "day"), [(DAY_NS // 2, b"2"), (DAY_NS, DECLINED), (-DAY_NS, b"2")])
def test_only_a_node_expires_a_key_and_no_clock_revives_one(
    shared_path: Path, monkeypatch: pytest.MonkeyPatch, shift_ns: int, day: object
) -> None:
    state, now = load_closed_state(shared_path), time.time_ns()
    monkeypatch.setattr(time, "time_ns", lambda: now + shift_ns)

    assert (state.try_get(b"b", b"day"), state.try_get(b"b", b"expired")) == (day, None)


@pytest.mark.slow
def test_a_damaged_byte_never_changes_an_answer(path: Path) -> None:
    intact = (path / CLOSED_FILE).read_bytes()
    flipped = [intact[:at] + bytes((intact[at] ^ 1,)) + intact[at + 1 :] for at in range(len(intact))]
    zeroed = [intact[:at].ljust(len(intact), b"\0") for at in range(0, len(intact), 7)]
    for damaged in (*flipped, *zeroed, *[intact[:at] for at in range(0, len(intact), 7)]):
        (path / CLOSED_FILE).write_bytes(damaged)
        state = load_closed_state(path)
        assert state is None or state.try_get(b"b", b"plain") in (b"1", DECLINED)


def test_each_change_is_found_in_its_group(tmp_path: Path) -> None:
    values = {b"%d" % number: None if number % 3 else b"v" * number for number in range(40)} | {b"old": None}
    changes = {PREFIX + key: None if value is None else record(value) for key, value in values.items()}
    state = build_directory(tmp_path, changes | {keyspace.bucket_key(b"v1"): keyspace.BUCKET_COUNT.pack(1)})

    assert {key: state.try_get(b"b", key) for key in values} == values
    assert (state.name, state.try_get(b"v1", b"0"), state.try_get(b"b", b"0", 1)) == ("n\u00f6de", DECLINED, DECLINED)


def test_a_key_expires_by_the_stored_time_and_is_in_doubt_shortly_before_the_current_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    last_in_doubt = 1000 + 50 + closed.CLOCK_MARGIN_NS
    expected = {1: None, 100: None, 101: DECLINED, last_in_doubt: DECLINED, last_in_doubt + 1: b"value"}
    changes = {PREFIX + b"%d" % expiry: record(b"value", expiry) for expiry in expected}
    state = build_directory(tmp_path, changes, wall_offset=50)
    monkeypatch.setattr(time, "time_ns", lambda: 1000)

    assert {expiry: state.try_get(b"b", b"%d" % expiry) for expiry in expected} == expected


def test_a_newer_data_version_is_left_to_a_node(tmp_path: Path) -> None:
    assert build_directory(tmp_path, {}, data_version=DATA_VERSION + 1) is None


def test_another_format_is_left_to_a_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(closed, "MAGIC", b"huton-c2")
        assert build_directory(tmp_path, {}) is not None

    assert load_closed_state(tmp_path) is None


def flip(path: Path, offset: int) -> None:
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, offset)[0] ^ 1]), offset)


@pytest.mark.parametrize(
    ("name", "offset"), [("format", 999), ("journal", 999), (closed.LOG_FILE, 700), ("state.0/data.mdb", 250)]
)
def test_a_write_is_noticed_without_file_times(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, offset: int
) -> None:
    """A reader that is already open watches only the log, which each node writes first."""
    monkeypatch.setattr(closed, "_identify", lambda file: (os.stat(file).st_ino, 0, 0, 0))  # noqa: PTH116
    state = build_directory(tmp_path, {})

    flip(tmp_path / name, offset)
    assert load_closed_state(tmp_path) is None
    answer = state.try_get(b"b", b"old")
    flip(tmp_path / name, offset)

    assert answer == state.try_get(b"b", b"old") == (DECLINED if name == closed.LOG_FILE else b"old")


@pytest.mark.parametrize("event", ["touched", "replaced", "deleted", "replaced by a file", "closed"])
def test_an_open_reader_notices_what_happens_to_its_directory(tmp_path: Path, event: str) -> None:
    (path := tmp_path / "data").mkdir()
    state = build_directory(path, {})
    assert (state.try_get(b"b", b"old"), state.is_lost()) == (b"old", False)

    if event == "touched":
        os.utime(path / closed.LOG_FILE, (1, 1))
    elif event == "closed":
        state.close()
    else:
        path.rename(tmp_path / "moved")
    if event == "replaced":
        shutil.copytree(tmp_path / "moved", path)
    elif event == "replaced by a file":
        path.touch()

    assert (state.try_get(b"b", b"old"), state.is_lost()) == (DECLINED, event not in ("touched", "closed"))


CHANGES = {
    "a missing journal": lambda path: (path / "journal").unlink(),
    "a truncated state": lambda path: os.truncate(path / "state.0/data.mdb", 100),
    "a newer format": lambda path: (path / "format").write_text("huton-data 99\n"),
    "a mark of damage": lambda path: (path / "state.0/damaged").touch(),
    "an agent": lambda path: (path / AGENT_FILE).touch(),
    "a recovery": lambda path: (path / "successor").mkdir(),
}


@pytest.mark.slow
@pytest.mark.parametrize("change", CHANGES)
def test_a_changed_directory_is_left_to_a_node(path: Path, change: str) -> None:
    CHANGES[change](path)

    assert load_closed_state(path) is None


def test_a_missing_permission_is_left_to_a_node(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Root has every permission, so the refusal is imitated."""
    for name in ("data", "journal", "lock.mdb"):
        monkeypatch.setattr(
            os, "access", lambda file, _, effective_ids, name=name: not (effective_ids and file.endswith(name))
        )
        assert load_closed_state(path) is None


@pytest.mark.slow
def test_a_member_of_a_larger_cluster_leaves_no_closed_state(tmp_path: Path) -> None:
    async def add_learner(node: huton.Node) -> None:
        config = huton.Config(name="two", data_dir=tmp_path / "two", bind="127.0.0.1:0", join=[node.address])
        async with huton.open_node(config) as other:
            await other.wait_ready()

    write_and_close(tmp_path / "one", add_learner, bind="127.0.0.1:0")

    assert not (tmp_path / "one" / CLOSED_FILE).exists()


WRITER = f"""
import sys, huton.sync
with huton.sync.open(sys.argv[1], shared=sys.argv[2] == "shared", request_timeout={DEADLINE_S}) as node:
    node.bucket("b").set(sys.argv[3], sys.argv[4].encode())
    print(flush=True)
    sys.stdin.read()
"""

KEYS = (b"a", b"b", b"c")


class Model:
    """Changes directories at random, and checks after each step that no reader, however old, gets a wrong answer."""

    def __init__(self, root: Path, seed: int) -> None:
        self.root, self.random = root, random.Random(seed)
        self.path, self.data = root / "data", {}
        self.readers: list[closed.ClosedState] = []
        self.files: list[bytes] = []
        self.copies: list[tuple[Path, dict[bytes, bytes]]] = []
        self.counts: Counter[bool] = Counter()

    def check(self) -> None:
        if state := load_closed_state(self.path):
            self.readers.append(state)
            self.files.append((self.path / CLOSED_FILE).read_bytes())
        for reader in self.readers:
            key = self.random.choice(KEYS)
            value = reader.try_get(b"b", key)
            assert value is DECLINED or value == self.data.get(key)
            self.counts[value is DECLINED] += 1

    def next_write(self) -> tuple[bytes, bytes]:
        """Choose a write that changes every key's answer soon. All values have one size, so no file grows."""
        key, value = self.random.choice(KEYS), b"%08x" % self.random.getrandbits(32)
        self.data[key] = value
        return key, value

    def write(self) -> None:
        async def change(node: huton.Node) -> None:
            self.check()
            await node.bucket("b").set(*self.next_write())
            if self.random.random() < 0.3:
                await node.bucket("b").delete(key := self.random.choice(KEYS))
                self.data.pop(key, None)
            self.check()
            if self.random.random() < 0.5:  # Cause a checkpoint.
                await node.bucket("other").set("k", bytes(100_000))

        write_and_close(self.path, change, checkpoint_bytes=1 << 16)

    def run_writer(self, mode: str, *, is_killed: bool) -> None:
        command = [sys.executable, "-c", WRITER, self.path, mode, *self.next_write()]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
            assert writer.stdout.readline() == b"\n"
            self.check_all_keys()
            if is_killed:
                writer.send_signal(signal.SIGKILL)
                writer.wait()
                wait_until(lambda: not [kill(process) for process in node_processes(self.path)])
        wait_for_node_exit(self.path)

    def check_all_keys(self) -> None:
        for _ in range(4 * len(KEYS)):
            self.check()

    def embedded_node_writes(self) -> None:
        self.run_writer("embedded", is_killed=False)

    def embedded_node_is_killed(self) -> None:
        self.run_writer("embedded", is_killed=True)

    def program_writes(self) -> None:
        self.run_writer("shared", is_killed=self.random.random() < 0.5)

    def program_reads(self) -> None:
        with huton.sync.open(self.path) as node:
            assert {key: node.bucket("b").get(key) for key in KEYS} == {key: self.data.get(key) for key in KEYS}
        wait_for_node_exit(self.path)

    def old_file_returns(self) -> None:
        """As after a power loss, because the file's removal is not synced."""
        (self.path / CLOSED_FILE).unlink(missing_ok=True)
        (self.path / CLOSED_FILE).write_bytes(self.random.choice(self.files))

    def copy(self) -> None:
        copy = self.root / f"copy-{len(self.copies)}"
        shutil.copytree(self.path, copy, ignore=shutil.ignore_patterns("shared.socket", "*.release", "*.handover"))
        self.copies.append((copy, dict(self.data)))

    def restore(self) -> None:
        """Put a copy back, either over the same files or as a new directory."""
        if not self.copies:
            return self.copy()
        copy, data = self.random.choice(self.copies)
        if self.random.random() < 0.5:
            shutil.rmtree(self.path)
        shutil.copytree(copy, self.path, dirs_exist_ok=True)
        self.data = dict(data)
        return None


CHEAP_STEPS = ("write", "write", "old_file_returns", "copy", "restore")
PROCESS_STEPS = ("embedded_node_writes", "program_writes", "program_reads")


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="finds node processes in /proc")
@pytest.mark.parametrize(
    ("seed", "has_file_times", "process_steps"),
    [
        (0, False, ("embedded_node_is_killed",)),
        pytest.param(1, True, PROCESS_STEPS * 2, marks=pytest.mark.long),
        pytest.param(2, False, PROCESS_STEPS * 2, marks=pytest.mark.long),
    ],
)
def test_no_reader_gets_a_stale_answer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int, has_file_times: bool, process_steps: tuple[str, ...]
) -> None:
    if not has_file_times:  # The coarsest file system.
        monkeypatch.setattr(closed, "_identify", lambda file: (os.stat(file).st_ino, 0, 0, 0))  # noqa: PTH116
    model = Model(tmp_path, seed)
    for process_step in process_steps:
        for step in ("write", *model.random.choices(CHEAP_STEPS, k=12), "write", process_step):
            getattr(model, step)()
            model.check_all_keys()

    assert min(model.counts[True], model.counts[False]) > 20
