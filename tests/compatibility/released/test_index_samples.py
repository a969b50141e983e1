"""The indexes that 0.9.0 stored at data version 13, and in backups of format 3, are complete and usable."""

import tarfile
from dataclasses import replace
from pathlib import Path

import pytest

import huton.sync
from huton._runtime.node.recovery.force_new_cluster import close_all, open_salvaged_directories
from huton.core.kv.record_families import audit_state
from tests.compatibility.released.index_samples import INDEXES, ROWS, SAMPLE, Row
from tests.compatibility.released.log.replay import first_difference
from tests.compatibility.released.wall_clock import DAY_S, set_wall_clock
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.real_time, pytest.mark.usefixtures("steady_clock")]


@pytest.fixture(autouse=True)
def samples(tmp_path, monkeypatch):
    """Extract the samples into the working directory, a day after they were written."""
    with tarfile.open(SAMPLE) as files:
        files.extractall(tmp_path)
    monkeypatch.chdir(tmp_path)
    set_wall_clock(monkeypatch, int(Path("written-at").read_text()) + DAY_S)


def expected_keys(fields):
    def order(key):
        return [(getattr(ROWS[key], name) is not None, getattr(ROWS[key], name)) for name in fields], key

    return sorted(ROWS, key=order)


@pytest.mark.slow
@pytest.mark.parametrize("sample", ["killed", "stopped", "archive", "backup"])
def test_the_same_declarations_find_the_stored_rows(sample):
    where = {"path": sample} if sample in ("killed", "stopped") else {"path": "restored", "restore": sample}
    with huton.sync.open(**where, shared=False, request_timeout=DEADLINE_S) as node:
        rows = node.bucket("rows", type=Row, key_type=int)
        for fields, index in INDEXES.items():
            assert [entry.key for entry in rows.find(index)] == expected_keys(fields), fields
            assert 7 in [entry.key for entry in rows.find(index, *[getattr(ROWS[7], name) for name in fields])]
        with pytest.raises(huton.UniqueViolation):
            rows.set(-1, ROWS[7])
        rows.set(7, replace(ROWS[7], room="green"))
        assert [entry.key for entry in rows.find(INDEXES["room", "price"], "green")] == [7]


def test_stored_entries_are_those_that_this_code_computes():
    [stopped] = directories = open_salvaged_directories([Path("stopped")], 1 << 30)
    try:
        assert len(list(stopped.state().scan(b"J", b"K"))) == len(ROWS) * len(INDEXES)
        assert list(audit_state(stopped.state())) == []
    finally:
        close_all(directories)


def test_samples_have_the_new_formats():
    assert Path("backup").read_bytes().startswith(b"huton-backup 3\n")
    assert Path("killed/format").read_text() == Path("stopped/format").read_text() == "huton-data 13\n"


@pytest.mark.slow
def test_commands_of_indexes_replay_as_recorded():
    difference = first_difference(Path("log.zip"), "indexes")
    assert difference is None, difference
