"""Indexes survive each kind of backup and restore, a recovery and a compaction, and the status shows them."""

from __future__ import annotations

import gzip
import json
import os
import shutil
from contextlib import nullcontext
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

import huton
from huton._runtime.node.recovery.force_new_cluster import force_new_cluster, open_salvaged_directories
from huton._util.version import DATA_VERSION_MIN
from huton.cli import main
from huton.core.kv.backup import iter_backup_records
from huton.core.kv.commands import SetMany
from huton.core.kv.index_commands import CreateIndex
from huton.core.kv.indexes.state import INDEXES_SINCE, Definition, Field
from huton.errors import CorruptRecord
from tests.core.kv.backups import blocks_of, read
from tests.core.kv.call_harness import CallHarness
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until

pytestmark = [pytest.mark.real_time, pytest.mark.usefixtures("steady_clock")]


@dataclass
class Booking:
    """Many bookings have the same room."""

    code: str
    room: str = "blue"


BY_CODE = huton.Index(Booking, "code", unique=True)
UNIQUE_ROOM = huton.Index(Booking, "room", unique=True)

CODES = [f"code-{number:03}" for number in range(300)]
"""More than one step of a build indexes. The keys have the opposite order."""

BOOKINGS = {f"{1_000 - number}": Booking(code) for number, code in enumerate(CODES)}


@pytest.fixture(autouse=True)
def _directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("huton._runtime.node.restore._observer", [lambda _step, file: nullcontext(file)])
    Path("backups").mkdir()


def open_node(path: str, **settings: Any) -> huton.sync.Node:
    return huton.sync.open(path, shared=False, request_timeout=DEADLINE_S, view_age_max=DEADLINE_S, **settings)


def bookings(node: huton.sync.Node) -> Any:
    return node.bucket("bookings", type=Booking)


def fill(node: huton.sync.Node) -> None:
    """Store the bookings with a complete index and a failed one."""
    bookings(node).set_many(BOOKINGS)
    bookings(node).create_index(BY_CODE)
    with pytest.raises(huton.UniqueViolation):
        bookings(node).create_index(UNIQUE_ROOM)


def check_index(node: huton.sync.Node) -> None:
    """The constraint holds for the first write, without a call of ``create_index``."""
    with pytest.raises(huton.UniqueViolation):
        bookings(node).set("duplicate", Booking(CODES[0]))
    assert [entry.value.code for entry in bookings(node).find(BY_CODE)] == CODES
    assert node.status().data_version == INDEXES_SINCE


def run(*words: str) -> str:
    result = CliRunner().invoke(main, words)
    assert result.exit_code == 0, result.output
    return result.output


def unfinished_build() -> CallHarness:
    harness, bucket = CallHarness(), b"bookings"
    items = [(key.encode(), json.dumps({"code": booking.code}).encode()) for key, booking in BOOKINGS.items()]
    harness.apply(SetMany(bucket, tuple(items)))
    harness.apply(CreateIndex(bucket, Definition((Field((b"code",), "text", False, None),), is_unique=True)))
    return harness


@pytest.mark.parametrize("source", ["file", "pipe"])
def test_backup_keeps_a_complete_index_and_drops_a_failed_one(source: str) -> None:
    with open_node("data") as node:
        fill(node)
        backup = b"".join(node.backup())
    assert backup.startswith(b"huton-backup 3\n")
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb"):
        with os.fdopen(writing, "wb") as pipe:
            pipe.write(gzip.compress(backup))
        Path("file").write_bytes(backup)

        with open_node("restored", restore="file" if source == "file" else f"/dev/fd/{reading}") as node:
            check_index(node)
            assert not bookings(node).drop_index(UNIQUE_ROOM)


def test_backup_with_only_a_failed_index_has_the_previous_format() -> None:
    with open_node("data") as node:
        fill(node)
        bookings(node).drop_index(BY_CODE)
        Path("file").write_bytes(b"".join(node.backup()))
    assert Path("file").read_bytes().startswith(b"huton-backup 2\n")
    with open_node("restored", restore="file") as node:
        assert node.status().data_version == DATA_VERSION_MIN


def test_previous_format_cannot_have_an_index(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its restore would choose a data version at which an older release ignores the index."""
    with monkeypatch.context() as patch:
        patch.setattr("huton.core.kv.backup.INDEXED_FORMAT", 2)
        blocks = blocks_of(unfinished_build())
    with pytest.raises(CorruptRecord, match="malformed"):
        read(blocks)


def test_restored_cluster_finishes_a_build() -> None:
    harness = unfinished_build()
    assert not next(iter_backup_records(harness.state)).is_complete
    Path("file").write_bytes(b"".join(blocks_of(harness)))

    with open_node("restored", restore="file") as node:
        wait_until(lambda: bookings(node).find(BY_CODE, limit=1), ignoring=huton.IndexUnavailable)
        check_index(node)


@pytest.mark.slow
def test_archive_restores_each_moment_with_its_indexes_and_its_data_version() -> None:
    open_node("data", data_version=DATA_VERSION_MIN).close()
    moments = []
    with open_node("data", backup_dir="backups", backup_log_interval=0.1) as node:
        for step in (lambda node: bookings(node).set_many(BOOKINGS), fill, lambda node: bookings(node).clear()):
            step(node)
            wait_until(lambda: not node.metrics().backups.log_lag)
            sleep_at_least(0.02)
            moments.append(datetime.now(UTC).isoformat())
            sleep_at_least(0.02)

    run("restore", "backups", "--at", moments[0], "--data-dir", "before")
    run("restore", "backups", "--at", moments[1], "--data-dir", "after")

    with open_node("before") as node:
        assert (node.status().data_version, bookings(node).count()) == (DATA_VERSION_MIN, len(CODES))
    with open_node("after") as node:
        check_index(node)


@pytest.mark.slow
@pytest.mark.parametrize("interval", [None, 0.1], ids=["scheduled", "continuous"])
def test_restore_on_start_keeps_the_index(interval: float | None) -> None:
    settings = {"restore": "backups", "backup_dir": "backups", "backup_log_interval": interval}
    with open_node("data", data_version=DATA_VERSION_MIN, **settings) as node:
        bookings(node).set_many(BOOKINGS)
    for step in (fill, check_index, check_index):
        shutil.rmtree("data")
        with open_node("data", **settings) as node:
            step(node)


@pytest.mark.slow
def test_compaction_and_verification_cover_the_index() -> None:
    with open_node("data") as node:
        fill(node)
        assert " MiB -> " in run("compact", "--data-dir", "data")
        [member] = json.loads(run("verify", "--data-dir", "data", "--json"))["members"]
        assert member["records"] > 2 * len(CODES)
        check_index(node)


@pytest.mark.parametrize("is_damaged", [False, True], ids=["intact", "damaged"])
def test_recovery_keeps_the_index_and_replaces_a_damaged_entry(is_damaged: bool) -> None:
    with open_node("data") as node:
        fill(node)
    run("compact", "--data-dir", "data")  # The state now has the entries, each only once.
    [file] = Path("data").glob("state.*/data.mdb")
    before, entry, after = file.read_bytes().rpartition(b"\1code-007\0\1")
    assert entry
    if is_damaged:
        file.write_bytes(before + b"\1code-007\0\2" + after)

    [salvaged] = open_salvaged_directories([Path("data")], 1 << 30)
    assert salvaged.needs_repair == is_damaged
    force_new_cluster(salvaged, 1 << 30, os.urandom)

    with open_node("data") as node:
        check_index(node)


@pytest.mark.slow
def test_status_lists_the_indexes_without_their_keys() -> None:
    with open_node("data") as node:
        fill(node)
        assert run("status", "--data-dir", "data").splitlines()[-2:] == [
            "indexes    bookings (code), unique: ready",
            "           bookings (room), unique: failed (unique-violation); create_index retries it",
        ]
