"""The first state of a restored cluster, and the record of its origin."""

from __future__ import annotations

import errno
from contextlib import nullcontext

import pytest

from huton._runtime import object_store
from huton._runtime.node import restore
from huton._runtime.node.restore import Origin, check_restore, make_origin, read_header, read_origin, save_origin
from huton.config import Config
from huton.core.archive.history import History, Timeline
from huton.core.archive.lineage import ListedBackup
from huton.core.kv.backup import backup_blocks
from huton.core.kv.queues.state import LAST_JOB_ID_KEY
from huton.core.replica.revisions import revision_record
from huton.errors import BackupUnavailable, ConfigError, StorageError
from tests.core.storage.dict_state import DictState
from tests.runtime.backups.disk import Syncs, content

BUMP = 1 << 40


@pytest.fixture
def backup(tmp_path):
    (path := tmp_path / "backup").write_bytes(content(7))
    return path


@pytest.mark.parametrize(
    ("listed", "highest", "expected"),
    [
        (None, -1, Origin("abababab", 7, 7 + BUMP, "")),
        (None, 100, Origin("abababab", 7, 100 + BUMP, "")),
        (ListedBackup(3, 0, "cdcdcdcd", ""), 3, Origin("cdcdcdcd", 3, 7 + BUMP, "")),
    ],
)
def test_a_restored_cluster_starts_far_above_all_known_revisions(backup, listed, highest, expected):
    assert make_origin(read_header(backup), listed, highest) == expected


@pytest.mark.parametrize(("origin", "floor"), [(None, 7 + BUMP), (Origin("abababab", 7, 3 * BUMP, ""), 3 * BUMP)])
def test_revisions_and_job_ids_start_at_the_first_revision(backup, origin, floor):
    records = dict(restore.restored_state(backup, origin).records(bytes(16)))

    assert revision_record(floor) in records.items()
    assert int.from_bytes(records[LAST_JOB_ID_KEY], "big") == floor


@pytest.mark.parametrize(("history", "gap"), [(None, BUMP), (History(Timeline(1, ""), (), {}), 0)])
def test_job_ids_need_a_gap_unless_a_start_has_claimed_them(backup, history, gap):
    state = DictState({LAST_JOB_ID_KEY: (50).to_bytes(8, "big")})
    backup.write_bytes(b"".join(backup_blocks(state, revision=0, cluster_time=0, cluster_id=bytes(16), written_ns=0)))
    records = dict(restore.restored_state(backup, Origin("", 0, 1, ""), history).records(bytes(16)))

    assert int.from_bytes(records[LAST_JOB_ID_KEY], "big") == 50 + gap


def test_the_origin_is_durable_and_a_pipe_erases_that_of_an_interrupted_restore(tmp_path, monkeypatch):
    syncs, origin = Syncs(monkeypatch), Origin("abababab", 7, BUMP, "backups", 1)
    assert read_origin(tmp_path) is None

    save_origin(tmp_path, origin)
    assert read_origin(tmp_path) == origin
    assert syncs.is_durable(tmp_path, restore.ORIGIN_FILE)

    save_origin(tmp_path, None)
    assert read_origin(tmp_path) is None


def test_an_origin_that_cannot_be_saved_is_a_storage_error(tmp_path):
    with pytest.raises(StorageError, match=r": No such file or directory$"):
        save_origin(tmp_path / "missing", None)


@pytest.mark.parametrize(("number", "kind"), [(errno.EIO, BackupUnavailable), (errno.EACCES, ConfigError)])
def test_the_type_of_an_error_says_whether_a_restart_can_help(number, kind):
    error = restore.restore_error("backup", OSError(number, "the cause"))

    assert (type(error), str(error).endswith("backup: the cause")) == (kind, True)


@pytest.mark.parametrize("setting", ["restore", "backup_url"])
def test_a_url_needs_obstore_before_anything_is_created(tmp_path, monkeypatch, setting):
    monkeypatch.setattr(object_store, "find_spec", lambda _: None)
    with pytest.raises(ConfigError, match="needs obstore"):
        check_restore(Config(name="a", data_dir=tmp_path / "data", **{setting: "s3://bucket/prefix"}))


def test_an_observer_sees_the_verification_and_the_restore_of_a_file(backup, tmp_path, monkeypatch):
    steps = []
    monkeypatch.setattr(restore, "_observer", [None])
    restore.observe_restores(lambda step, file: steps.append(step) or nullcontext(file))

    assert check_restore(Config(name="a", data_dir=tmp_path / "data", restore=tmp_path))
    assert not check_restore(Config(name="a", data_dir=tmp_path / "data", restore=backup))
    read_header(backup)
    list(restore.restored_state(backup, None).records(bytes(16)))

    assert steps == ["verify", "restore"]
