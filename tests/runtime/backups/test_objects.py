"""Real nodes that follow each other on one prefix, which is a dictionary.

tests/runtime/backups/s3_check.py uses a real server.
"""

from __future__ import annotations

import errno
from pathlib import Path
from typing import Any

import pytest

import huton
from huton._runtime.backups.directory import backup_name
from huton.core.archive.lineage import list_backups
from tests.support.memory_store import URL, MemoryStore, use_memory_store
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.fixture(autouse=True)
def _memory_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    use_memory_store(monkeypatch)


def start(path: str, **settings: Any) -> huton.sync.Node:
    defaults = {"restore": URL, "backup_url": URL, "backup_interval": 300 * 86_400}
    return huton.sync.open(path, shared=False, request_timeout=DEADLINE_S, **(defaults | settings))


def restored_value(path: str) -> bytes | None:
    with start(path) as db:
        return db.bucket("b").get("k")


def wait_for_backup(db: huton.sync.Node) -> str:
    return wait_until(lambda: db.metrics().backups.file)


def wait_for_error(db: huton.sync.Node, text: str) -> None:
    wait_until(lambda: text in (db.metrics().backups.error or ""))
    assert db.metrics().backups.failures > 0


def test_each_replacement_has_the_last_write_whatever_the_clock_said() -> None:
    """The names of the first backups also disagree with their headers."""
    with start("first", restore=None) as db:
        wait_for_backup(db)
        db.bucket("b").set("k", b"1")
    for listed in list_backups(MemoryStore.objects):
        tomorrow = backup_name("00000000", listed.written_s + 86_400, listed.revision + 100)
        MemoryStore.objects[tomorrow] = MemoryStore.objects.pop(listed.name)
    with start("second") as db:
        db.bucket("b").increment("k")

    assert restored_value("third") == b"2"


@pytest.mark.parametrize("job_backs_up", [False, True])
def test_process_that_only_reads_leaves_the_prefix_to_the_service(job_backs_up: bool) -> None:
    """The expiry of a key is not a write."""
    with start("service") as service:
        service.bucket("b").set("k", b"early")
        service.bucket("b").set("session", b"", ttl=1)
    with start("service") as service:
        with start("job") as job:
            if job_backs_up:
                wait_until(lambda: job.bucket("b").count() == 1)
                wait_for_backup(job)
        wait_until(lambda: service.bucket("b").set("k", b"late"), ignoring=huton.Fenced)

    assert restored_value("replacement") == b"late"


def test_diverged_nodes_both_back_up_and_the_operator_chooses() -> None:
    with start("service", backup_interval=1, restore=None) as service:
        wait_for_backup(service)
        with start("job") as job:
            job.bucket("b").set("k", b"job")
        service.bucket("b").set("k", b"service")
        wait_for_error(service, "a restore cannot choose")
    with pytest.raises(huton.ConfigError, match="2 clusters") as caught:
        start("refused")
    assert not isinstance(caught.value, huton.BackupUnavailable)

    # The choice holds although it is made without backup_url, and has the lower revision.
    choice = str(caught.value).rpartition(" ")[2]
    start("chosen", restore=f"{URL}/{choice}", backup_url=None, backup_interval=3600).close()
    with start("chosen") as db:
        wait_for_backup(db)
    assert restored_value("replacement") == b"service"


def test_new_cluster_on_a_used_prefix_raises_an_alarm() -> None:
    with start("lost") as db:
        db.bucket("b").set("k", b"v")
        lost = db.status().cluster_id[:8]
    with start("empty", restore=None) as db:
        wait_for_error(db, f"cluster {lost} has backups here")

    with pytest.raises(huton.ConfigError, match=f"2 clusters.*huton-{lost}"):
        start("restored")


def test_rollback_to_a_file_becomes_the_latest_backup() -> None:
    with start("first") as db:
        db.bucket("b").set("k", b"good")
        Path("file").write_bytes(b"".join(db.backup()))
        db.bucket("b").set("k", b"mistake")
    start("second", restore="file").close()

    assert restored_value("third") == b"good"


def test_unavailable_storage_has_its_own_error(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(_: MemoryStore) -> None:
        raise OSError(errno.EAGAIN, "the storage replied 503")

    monkeypatch.setattr(MemoryStore, "names", fail)
    with pytest.raises(huton.BackupUnavailable, match="503"):
        start("data")
