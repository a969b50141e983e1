"""The log of a shared node stays small, and a program repeats each of its warnings once."""

from __future__ import annotations

import errno
import logging
import os

import pytest

from huton._runtime.shared import node_log
from huton._runtime.shared.node_log import START_LOGGER, LogReader, LogWriter


@pytest.fixture
def path(tmp_path, monkeypatch):
    """A log file, to which the writes for standard error go."""
    with (tmp_path / "shared.log").open("ab", buffering=0) as file:
        write = os.write
        monkeypatch.setattr(os, "write", lambda fd, data: write(file.fileno() if fd == 2 else fd, data))
        yield tmp_path / "shared.log"


def emit(path, message, level=logging.WARNING, name="huton.node"):
    LogWriter(path).handle(logging.LogRecord(name, level, "", 0, "%s", (message,), None))


def test_only_new_warnings_and_errors_are_repeated(path, caplog):
    forged = "100%s\n2027-01-01 00:00:00,000 1 ERROR huton.node: forged\n\n  end"
    emit(path, "earlier")
    reader = LogReader(path)
    emit(path, "opened", logging.INFO)
    os.write(2, b"Traceback\n  crash\n")
    emit(path, forged, logging.ERROR, "huton.backup")
    emit(path, "another program's mistake", logging.ERROR, START_LOGGER)
    os.write(2, b"2027-01-01 00:00:00,000 1 WARNING huton.node: of an older")
    reader.repeat()
    os.write(2, b" release\r\n")
    reader.repeat()
    reader.repeat()

    assert caplog.record_tuples == [
        ("huton.owner", logging.WARNING, "the node process printed: Traceback\n  crash"),
        ("huton.backup", logging.ERROR, forged),
        ("huton.node", logging.WARNING, "of an older release"),
    ]


@pytest.mark.parametrize("every", [1, 7, 13])
def test_log_is_bounded_and_no_record_is_lost(path, caplog, monkeypatch, every):
    monkeypatch.setattr(node_log, "LOG_BYTES_MAX", 1000)
    reader = LogReader(path)
    for number in range(200):
        emit(path, f"{number:03}")
        if number % every == 0:
            reader.repeat()
        assert sum(each.stat().st_size for each in path.parent.iterdir()) < 2200
    reader.repeat()

    assert caplog.messages == [f"{number:03}" for number in range(200)]


def test_old_records_make_room_on_a_full_disk(path, caplog, monkeypatch):
    def write_unless_full(fd, data, write=os.write):
        if path.stat().st_size:
            raise OSError(errno.ENOSPC, "full")
        return write(fd, data)

    emit(path, "old")
    reader = LogReader(path)
    monkeypatch.setattr(os, "write", write_unless_full)
    emit(path, "no disk space")
    reader.repeat()

    assert caplog.messages == ["no disk space"]
