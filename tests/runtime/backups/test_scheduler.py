"""Scheduled backups of real nodes. tests/testing/test_scheduled_backups.py covers the schedule under faults."""

from __future__ import annotations

import json
import sys
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
import trio

import huton
from huton._runtime.backups import directory as backup_directory
from huton._runtime.backups import scheduler as backup_scheduler
from huton._runtime.backups.target import StoredBackups
from tests.support.agents import Agent, free_addresses, make_agents, stop_on_exit
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"backup_dir": 5}, "backup_dir: expected a path"),
        ({"backup_dir": "data/backups"}, "backup_dir: expected a directory outside"),
        ({"backup_dir": "b", "backup_interval": 0.5}, "backup_interval: expected 1 to"),
        ({"backup_dir": "b", "backup_interval": float("nan")}, "backup_interval: expected 1 to"),
        ({"backup_dir": "b", "backup_interval": "1h"}, "backup_interval: .* wrong type"),
        ({"backup_dir": "b", "backup_keep": 0}, "backup_keep: expected at least 1"),
        ({"backup_interval": 60}, "set backup_dir too"),
    ],
)
def test_invalid_settings_are_named(settings: dict[str, Any], message: str) -> None:
    with pytest.raises(huton.ConfigError, match=message):
        huton.Config(name="a", data_dir="data", **settings)


def test_missing_directory_is_reported_until_a_restorable_backup_exists(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    target, (http,) = tmp_path / "backups", free_addresses(1)
    with huton.sync.open(
        tmp_path / "data", shared=False, http=http, backup_dir=target, backup_interval=1, request_timeout=DEADLINE_S
    ) as db:
        db.bucket("b").set("k", b"v")
        wait_until(lambda: db.metrics().backups.failures > 0)
        lines = urlopen(f"http://{http}/metrics").read().splitlines()
        assert {b"huton_backup_age_seconds +Inf", b"huton_backup_failing 1"} <= set(lines)
        overview = json.load(urlopen(f"http://{http}/v1/overview"))
        assert f"main: {target}: the directory does not exist" in overview["advice"][0]["what"]
        assert "the directory does not exist" in caplog.text

        target.mkdir()
        wait_until(lambda: db.metrics().backups.file is not None)
        backups = db.metrics().backups
        assert (backups.error, backups.keys, db.buckets()) == (None, 1, [b"b"])
        assert 0 <= backups.age < DEADLINE_S

    with huton.sync.open(
        tmp_path / "restored", shared=False, restore=target / backups.file, request_timeout=DEADLINE_S
    ) as db:
        assert (db.bucket("b").get("k"), db.metrics().backups) == (b"v", None)


def test_hung_backup_disk_delays_no_write_and_closing_gives_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(backup_scheduler, "FINAL_BACKUP_TIMEOUT_S", 0.1)
    hangs, responds, waits = threading.Event(), threading.Event(), list[bool]()
    monkeypatch.setattr(backup_directory, "sync_file", lambda _: hangs.set() or waits.append(responds.wait(DEADLINE_S)))
    monkeypatch.setattr(backup_directory, "STALL_S", 10 * DEADLINE_S)
    monkeypatch.setattr(backup_directory, "CLEANUP_WAIT_S", 0.01)
    (target := tmp_path / "backups").mkdir()

    with huton.sync.open(tmp_path / "data", shared=False, backup_dir=target, request_timeout=DEADLINE_S) as db:
        assert hangs.wait(DEADLINE_S)
        db.bucket("b").set("k", b"v")
    assert not waits, "the disk still hangs"
    assert "the final backup failed" in caplog.text
    responds.set()

    wait_until(lambda: not list(target.iterdir()))


@pytest.mark.slow
def test_close_names_a_lost_directory_instead_of_waiting_for_the_log(tmp_path: Path) -> None:
    (target := tmp_path / "backups").mkdir()
    settings = {"backup_dir": target, "backup_log_interval": 5, "request_timeout": DEADLINE_S}

    async def main() -> None:
        async with huton.open(tmp_path / "data", shared=False, **settings) as db:
            await db.bucket("b").set("k", b"v")
            (tmp_path / "data").rename(tmp_path / "moved")

    with pytest.raises(huton.StorageError, match="was deleted, moved or replaced"):
        trio.run(main)


@pytest.mark.slow
def test_shared_node_backs_up_its_last_write_when_it_closes(tmp_path: Path) -> None:
    (target := tmp_path / "backups").mkdir()
    settings = {"backup_dir": target, "backup_interval": 300 * 86_400, "request_timeout": DEADLINE_S}
    with huton.sync.open(tmp_path / "data", **settings) as db:
        first = target / wait_until(lambda: db.metrics().backups.file)
        db.bucket("b").set("k", b"v")

    (final,) = wait_until(lambda: set(target.glob("*.backup")) - {first})
    with huton.sync.open(tmp_path / "restored", shared=False, restore=final, request_timeout=DEADLINE_S) as db:
        assert db.bucket("b").get("k") == b"v"


@pytest.mark.slow
def test_final_backup_has_every_write_that_a_remote_client_saw_succeed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (target := tmp_path / "backups").mkdir()
    (address,), save, outcomes = free_addresses(1), StoredBackups.save, list[object]()

    async def save_then_write(*args: Any) -> backup_directory.BackupFile:
        file = await save(*args)
        with trio.move_on_after(0.5), suppress(huton.HutonError):
            async with huton.connect(address) as client:
                outcomes.append(await client.bucket("b").set("k", b"too late"))
        outcomes.append(file.keys)
        return file

    monkeypatch.setattr(backup_scheduler, "FINAL_BACKUP_TIMEOUT_S", DEADLINE_S)
    settings = {"backup_dir": target, "backup_interval": 300 * 86_400, "request_timeout": DEADLINE_S}
    with huton.sync.open(tmp_path / "data", shared=False, bind=address, **settings) as db:
        wait_until(lambda: db.metrics().backups.file)
        db.bucket("b").set("k", b"v")
        monkeypatch.setattr(StoredBackups, "save", save_then_write)

    assert outcomes == [1]


def status_of(agent: Agent) -> dict[str, Any]:
    return json.load(urlopen(f"http://{agent.http}/v1/overview"))["backups"] or {}


@pytest.mark.slow
def test_another_agent_takes_over_after_kill(tmp_path: Path) -> None:
    """The agents share one directory, and keep two backups in it."""
    agents, target = make_agents(["a", "b", "c"], tmp_path), tmp_path / "backups"
    target.mkdir()
    settings = (f"HUTON_BACKUP_DIR={target}", "HUTON_BACKUP_INTERVAL=2s", "HUTON_BACKUP_KEEP=2")
    with stop_on_exit(agents):
        for agent in agents:
            agent.command = ("env", *settings, sys.executable, "-m", "huton")
            agent.start()
        for agent in agents:
            agent.wait_ready()
        wait_until(lambda: len(list(target.glob("*.backup"))) == 2)
        before = set(target.iterdir())
        name = wait_until(lambda: status_of(agents[0]).get("member"))
        (writer,) = [agent for agent in agents if agent.name == name]
        writer.kill()
        first, second = (agent for agent in agents if agent is not writer)

        wait_until(lambda: not before & set(target.iterdir()) and len(list(target.iterdir())) == 2)
        wait_until(lambda: status_of(first)["member"] in (first.name, second.name))
        wait_until(lambda: status_of(first)["written_at"] == status_of(second)["written_at"])
