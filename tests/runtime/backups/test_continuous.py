"""Continuous backup on real nodes. The simulator's profile "archives" checks the shipping under faults."""

from __future__ import annotations

import json
import logging
import re
import shutil
import time
import tracemalloc
from contextlib import nullcontext
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio
from click.testing import CliRunner, Result

import huton
from huton._runtime.backups.archive_store import DirectoryStore
from huton._server.http.diagnostics import _diagnose_backups
from huton._util.log_format import EscapingFormatter
from huton.cli.commands.backup import backup
from huton.cli.commands.restore import _parse_seconds, restore
from huton.core.archive import replay
from tests.runtime.node.cluster import local_cluster
from tests.support.agents import make_agents, stop_on_exit
from tests.support.memory_store import URL, MemoryStore, use_memory_store
from tests.support.releases import installed
from tests.support.waiting import DEADLINE_S, sleep_at_least, until, wait_until

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

SETTINGS = {"backup_log_interval": 0.1, "backup_interval": 300 * 86_400}


@pytest.fixture(autouse=True)
def _storage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("huton._runtime.node.restore._observer", [lambda _step, file: nullcontext(file)])
    use_memory_store(monkeypatch)
    Path("backups").mkdir()


def open_node(path: str, **settings: Any) -> huton.sync.Node:
    return huton.sync.open(path, shared=False, request_timeout=DEADLINE_S, **settings)


def start(path: str, **settings: Any) -> huton.sync.Node:
    return open_node(path, **(SETTINGS | {"restore": URL, "backup_url": URL} | settings))


def ship(db: huton.sync.Node, value: bytes) -> str:
    """Write *value*, wait until the archive has it, and return a time between this write and the next."""
    db.bucket("b").set("k", value)
    wait_until(lambda: not db.metrics().backups.log_lag)
    sleep_at_least(0.02)
    moment = datetime.now(UTC).isoformat()
    sleep_at_least(0.02)
    return moment


def run_restore(*arguments: str) -> Result:
    return CliRunner().invoke(restore, arguments)


def restored(source: str, *options: str) -> bytes | None:
    path = f"restored-{time.monotonic_ns()}"
    result = run_restore(source, "--data-dir", path, *options)
    assert result.exit_code == 0, result.output
    with open_node(path) as db:
        return db.bucket("b").get("k")


def last_good_time(*arguments: str) -> str:
    """Return the time that a failing restore names."""
    result = run_restore(*arguments, "--data-dir", "refused")
    assert (result.exit_code, "last good time" in result.output) == (2, True), result.output
    return re.search(r"last good time is (\S+Z)", result.output)[1]


def archived(pattern: str) -> list[Path]:
    return sorted(Path("backups").glob(f"*/*.archive/{pattern}"))


def test_a_restore_undoes_a_mistaken_clear(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replay, "OVERLAY_BYTES_MAX", 1)
    with open_node("data", backup_dir="backups", **SETTINGS) as db:
        ship(db, b"early")
        db.bucket("b").set("session", b"", ttl=10_000)
        db.bucket("b").as_deque("deque").append(b"element")
        moment = ship(db, b"good")
        db.bucket("b").clear()

    result = run_restore("backups", "--at", moment, "--data-dir", "undone")
    assert "with the writes up to 20" in result.output
    with open_node("undone") as db:
        bucket = db.bucket("b")
        assert (bucket.get("k"), bucket.count()) == (b"good", 3)
        assert 9_000 < bucket.ttl("session") < 10_000
    assert restored("backups") is None
    rows = map(json.loads, run_restore("backups", "--list", "--json").output.splitlines())
    (row,) = [row for row in rows if row["name"].endswith(".archive")]
    assert datetime.fromisoformat(row["from"]) < datetime.fromisoformat(moment) < datetime.fromisoformat(row["to"])


@pytest.mark.parametrize("damage", ["missing", "truncated", "flipped", "swapped"])
def test_a_bad_segment_is_an_error_that_names_the_last_good_time(damage: str) -> None:
    with open_node("data", backup_dir="backups", **SETTINGS) as db:
        ship(db, b"first")
        ship(db, b"good")
        ship(db, b"bad")
        *_, previous, path = archived("segments/*")
        ship(db, b"last")
    assert CliRunner().invoke(backup, ["--verify", "backups"]).output.startswith("1 key at revision")
    content = path.read_bytes()
    flipped = content[:-5] + bytes([content[-5] ^ 1]) + content[-4:]
    path.write_bytes({"truncated": content[:-1], "flipped": flipped}.get(damage, previous.read_bytes()))
    if damage == "missing":
        path.unlink()

    assert restored("backups", "--at", last_good_time("backups")) == b"good"
    result = CliRunner().invoke(backup, ["--verify", "backups"])
    assert (result.exit_code, "last good time" in result.output) == (2, True)


@pytest.mark.parametrize(("method", "suffix"), [("download", ".base"), ("read", ".segment")])
def test_pruning_during_a_restore_is_a_temporary_failure(
    method: str, suffix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with open_node("data", backup_dir="backups", **SETTINGS) as db:
        ship(db, b"first")
        ship(db, b"last")
    for path in Path("backups").glob("*.backup"):
        path.unlink()
    fetch = getattr(DirectoryStore, method)

    def prune_and_fetch(store: DirectoryStore, name: str, size: int) -> Any:
        if name.endswith(suffix):
            (store.url / name).unlink()
        return fetch(store, name, size)

    monkeypatch.setattr(DirectoryStore, method, prune_and_fetch)
    with pytest.raises(huton.BackupUnavailable, match="deleted during the restore"):
        open_node("restored", restore="backups")


@pytest.mark.parametrize(
    "damage",
    [Path.unlink, lambda path: path.write_bytes(b""), lambda path: path.write_bytes(bytes(path.stat().st_size))],
    ids=["missing", "truncated", "zeroed"],
)
def test_a_node_repairs_its_history(damage: Any) -> None:
    settings = {"restore": "backups", "backup_dir": "backups", "backup_url": None}
    for name in ("old", "new"):
        with start(name, **settings) as db:
            ship(db, b"early")
    damage(max(Path("backups").glob("*/*.history")))
    with start("new", **settings) as db:
        ship(db, b"late")

    assert restored("backups") == b"late"


def test_at_accepts_the_times_that_huton_prints(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "WEST5")
        time.tzset()
        logged = EscapingFormatter("%(asctime)s").format(logging.makeLogRecord({"created": 1769832000}))
    time.tzset()
    texts = [logged, "2026-01-31 04:00:00 UTC", "2026-01-31 05:00:00+0100", "20260131T040000Z", "1769832000.0"]

    assert set(map(_parse_seconds, [*texts, "2026-01-31 04:00"])) == {1769832000}
    assert time.time() - 600 <= _parse_seconds("10m ago") <= time.time() - 600


def test_a_damaged_base_is_replaced_by_the_previous_one(caplog: pytest.LogCaptureFixture) -> None:
    with open_node("data", backup_dir="backups", backup_log_interval=0.1, backup_interval=1, backup_keep=10_000) as db:
        wait_until(lambda: ship(db, b"early") and len(archived("bases/*.base")) > 1)
        moment = ship(db, b"late")
    for path in [*archived("bases/*.base")[1:], *Path("backups").glob("*.backup")]:
        path.write_bytes(path.read_bytes()[:-1])

    assert restored(str(archived("bases")[0].parent), "--at", moment) == b"late"
    wait_until(lambda: "an older base was replayed" in caplog.text)
    archived("bases/*.base")[0].write_bytes(b"huton-archive 2\n")
    assert "newer version of huton" in run_restore(str(archived("bases")[0].parent), "--data-dir=refused").output


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["backups", "--at", "2020-01-01"], "no continuous backup covers 2020-01-01T00:00:00.000Z"),
        (["backups", "--at", "2999-01-01"], "in the future"),
        (["backups", "--at", "yesterday"], "expected a time such as"),
        (["file.backup", "--at", "2020-01-01"], "needs an existing directory"),
        ([f"{URL}?before=2020-01-01", "--at", "2020-01-01"], "without 'before'"),
        (["backups"], "there is no backup"),
    ],
)
def test_bad_arguments_are_named(arguments: list[str], text: str) -> None:
    result = run_restore(*arguments, "--data-dir", "data")
    assert (result.exit_code, text in result.output) == (2, True), result.output


@pytest.mark.parametrize("source", [URL, "backups"])
def test_each_replacement_continues_the_archive_and_old_moments_stay_restorable(source: str) -> None:
    """A process that only reads ships nothing, and a rollback supersedes what it has left out."""

    def start(path: str) -> huton.sync.Node:
        return open_node(path, restore=source, **SETTINGS, **{"backup_url" if source == URL else "backup_dir": source})

    with start("first") as db:
        first = ship(db, b"1")
        with start("reader") as reader:
            assert reader.bucket("b").get("k") == b"1"
            wait_until(lambda: reader.metrics().backups.file)
        wait_until(lambda: ship(db, b"2"), ignoring=huton.Fenced)
    with start("second") as db:
        assert db.bucket("b").increment("k") == 3
        second = ship(db, b"4")
        ship(db, b"mistake")
    assert run_restore(source, "--list").output.count(".archive") == 1
    assert (restored(source, "--at", first), restored(source)) == (b"1", b"mistake")

    for path, moment, value in (("third", second, b"4"), ("fourth", first, b"1")):
        assert run_restore(source, "--at", moment, "--data-dir", path).exit_code == 0
        start(path).close()
        assert restored(source) == value


def test_ttls_do_not_count_down_between_the_command_and_the_first_start() -> None:
    with open_node("data") as db:
        db.bucket("b").set("k", b"", ttl=10_000)
        Path("file").write_bytes(b"".join(db.backup()))
        written_ttl = db.bucket("b").ttl("k")
    started_at = time.monotonic()
    assert run_restore("file", "--data-dir=restored").exit_code == 0
    closed_at = time.monotonic()
    sleep_at_least(1.5)
    opened_at = time.monotonic()

    with open_node("restored") as db:
        ttl = db.bucket("b").ttl("k")
        assert ttl >= written_ttl - (closed_at - started_at) - (time.monotonic() - opened_at)


def test_a_node_replaces_a_deleted_segment_with_a_base() -> None:
    with open_node("data", backup_dir="backups", **SETTINGS) as db:
        ship(db, b"first")
        ship(db, b"deleted")
        archived("segments/*")[-1].unlink()

    assert restored("backups") == b"deleted"


def test_a_start_keeps_rate_limits_and_stores_no_base() -> None:
    with start("first") as db:
        ship(db, bytes(1_000_000))
        assert db.rate_limit("logins", limit=1, per=10_000).allowed
    bases = [name for name in MemoryStore.objects if name.endswith(".base")]
    with start("second") as db:
        assert not db.rate_limit("logins", limit=1, per=10_000).allowed
        quiet = datetime.now(UTC).isoformat()
        sleep_at_least(0.02)
        ship(db, b"mistake")

    assert [name for name in MemoryStore.objects if name.endswith(".base")] == bases
    assert (restored(URL, "--at", quiet), restored(URL)) == (bytes(1_000_000), b"mistake")


def test_bases_and_backups_are_compressed() -> None:
    with open_node("data") as db:
        db.bucket("b").set("k", bytes(3_000_000))
    with start("data") as db:
        wait_until(lambda: db.metrics().backups.file)

    assert sum(map(len, MemoryStore.objects.values())) < 100_000
    assert restored(URL) == bytes(3_000_000)


@pytest.mark.parametrize("has_written", [False, True])
def test_a_start_restores_over_a_directory_only_if_it_never_took_a_write(has_written: bool) -> None:
    with start("lost") as db:
        ship(db, b"backed up")
    with open_node("data") as db:
        if has_written:
            db.bucket("b").set("k", b"own")

    if has_written:
        with pytest.raises(huton.ConfigError, match="is not restored"):
            start("data")
    with (open_node if has_written else start)("data") as db:
        assert db.bucket("b").get("k") == (b"own" if has_written else b"backed up")


def test_a_restored_copy_claims_its_numbers_at_its_first_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("huton._runtime.backups.service.CLAIM_WAIT_S", DEADLINE_S)
    with start("first") as db:
        ship(db, b"good")
        Path("file").write_bytes(b"".join(db.backup()))
    numbers = []
    for path in ("second", "third"):
        assert run_restore("file", "--data-dir", path).exit_code == 0
        with start(path) as db:
            numbers.append((db.bucket("b").set("k", path.encode()), db.queue("q").put(b"")))

    assert max(numbers[0]) < min(numbers[1])
    assert restored(URL) == b"third"


def test_diverged_archives_are_listed_as_choices() -> None:
    with start("service", restore=None) as service:
        ship(service, b"common")
        with start("job") as job:
            ship(job, b"job")
            choice = f"huton-{job.status().cluster_id[:8]}.archive"
        service.bucket("b").set("k", b"service")
        wait_until(lambda: "a restore cannot choose" in (service.metrics().backups.log_error or ""))
        assert service.metrics().backups.log_lag

    with pytest.raises(huton.ConfigError, match=f"2 clusters.*huton-{choice[6:14]}"):
        start("refused")
    assert restored(f"{URL}/{choice}") == b"job"


def test_failing_storage_shows_as_lag_and_delays_no_write(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Compaction overtakes the shipper meanwhile, so the archive has a gap."""
    with start("data", restore=None, log_bytes_kept=1 << 16, checkpoint_bytes=4096) as db:
        ship(db, b"before")
        with monkeypatch.context() as patch:
            patch.setattr(MemoryStore, "refuses", staticmethod(lambda name: "/" in name))
            db.bucket("b").set("k", b"lost")
            within = datetime.now(UTC).isoformat()
            while "has a gap" not in caplog.text:
                db.bucket("b").set("other", bytes(1_000))
            # The gap ends one error, and the base begins the next.
            wait_until(lambda: re.search("backup is failing.*403", str(list(_diagnose_backups(db.metrics())))))
            assert db.metrics().backups.log_lag > 0
        ship(db, b"after")
        assert wait_until(lambda: db.metrics().backups.log_error is None)

    before = last_good_time(URL, "--at", within)
    assert (restored(URL, "--at", before), restored(URL)) == (b"before", b"after")


def test_an_outdated_copy_of_the_data_directory_does_not_extend_the_archive() -> None:
    with start("data") as db:
        ship(db, b"copied")
    shutil.copytree("data", "copy")
    with start("data") as db:
        for _ in range(3):
            ship(db, b"original")
    archive = {name for name in MemoryStore.objects if "/" in name}

    with pytest.raises(huton.ConfigError, match="is outdated"):
        start("copy", restore=None)
    assert {name for name in MemoryStore.objects if "/" in name} == archive


@pytest.mark.anyio
async def test_a_follower_ships_if_the_leader_does_not(tmp_path: Path) -> None:
    async with local_cluster(tmp_path, start=False, steady=False) as cluster:
        cluster.configs["n3"] = attrs.evolve(cluster.configs["n3"], backup_dir=tmp_path / "backups", **SETTINGS)
        await cluster.start()
        await cluster.nodes["n1"].transfer_leadership("n1")
        shipper = cluster.nodes["n3"]
        await shipper.bucket("b").set("k", b"v")
        await shipper.bucket("b").get("k")

        async def has_no_lag() -> bool:
            return not (await shipper.metrics()).backups.log_lag

        await until(has_no_lag)
        shutil.copytree(archived("bases")[0].parent, "copy/huton-00000000.archive")

    assert await trio.to_thread.run_sync(restored, "copy") == b"v"


@pytest.mark.long
def test_the_archive_continues_through_an_upgrade_and_failovers(tmp_path: Path) -> None:
    agents = make_agents("abc", tmp_path)
    current = ("/usr/bin/env", f"HUTON_BACKUP_DIR={tmp_path / 'backups'}", "HUTON_BACKUP_LOG_INTERVAL=0.1")
    current += agents[0].command
    old, moments = installed(tmp_path / "old"), {}
    with stop_on_exit(agents):
        for agent in agents:
            agent.command = old
            agent.start()
        for number, agent in enumerate([*agents, *agents]):
            for each in agents:
                each.wait_ready()
            agent.kill()
            agent.command = current
            agent.start()
            agent.wait_ready()
            wait_until(lambda: agent.client.set("b", b"k", b"%d" % number), ignoring=huton.HutonError)  # noqa: B023
            wait_until(lambda: re.search(r"(?m)^huton_backup_log_lag_seconds 0\.000$", agent.client.metrics()))  # noqa: B023
            sleep_at_least(1)
            moments[datetime.now(UTC).isoformat()] = b"%d" % number

    assert {moment: restored("backups", "--at", moment) for moment in moments} == moments


@pytest.mark.long
def test_a_replay_needs_no_more_memory_for_more_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replay, "OVERLAY_BYTES_MAX", 1 << 20)
    with open_node("data", backup_dir="backups", **SETTINGS) as db:
        ship(db, b"")
        for number in range(1_500):
            db.bucket("b").set(f"{number}", bytes(100_000))
        ship(db, b"last")
    assert len(archived("bases/*")) == 1

    tracemalloc.start()
    try:
        assert restored(str(archived("bases")[0].parent)) == b"last"
        assert tracemalloc.get_traced_memory()[1] < 50 << 20
    finally:
        tracemalloc.stop()
