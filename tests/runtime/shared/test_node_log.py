"""The log of a shared node stays small, and a program repeats each of its warnings once."""

from __future__ import annotations

import errno
import logging
import os
import sys

import pytest

from huton._runtime.shared import node_log
from huton._runtime.shared.node_log import START_LOGGER, LogReader, LogWriter

posix_only = pytest.mark.skipif(sys.platform == "win32", reason="needs links, or removes an open file")


@pytest.fixture
def path(tmp_path, monkeypatch):
    """A log file, to which the writes for standard error go."""
    with (tmp_path / "shared.log").open("ab", buffering=0) as file:
        write = os.write
        monkeypatch.setattr(os, "write", lambda fd, data: write(file.fileno() if fd == 2 else fd, data))
        yield tmp_path / "shared.log"


def emit(path, message, level=logging.WARNING, name="huton.node"):
    with path.open("ab") as file:
        LogWriter(path, file.fileno()).handle(make_record(message, level, name))


def make_record(message, level=logging.WARNING, name="huton.node"):
    return logging.LogRecord(name, level, "", 0, "%s", (message,), None)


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


def test_other_output_is_escaped_and_bounded(path, caplog):
    reader = LogReader(path)
    os.write(2, b"\x1b[2J" + b"x" * 100_000 + b"\n")
    reader.repeat()

    assert caplog.messages[0].isprintable()
    assert len(caplog.messages[0]) < 70_000


@posix_only
@pytest.mark.parametrize("action", ["delete", "rename", "rename and create"])
def test_warnings_arrive_after_the_log_was_removed(path, caplog, action):
    with path.open("ab") as file:
        writer, reader = LogWriter(path, file.fileno()), LogReader(path)
        writer.handle(make_record("before"))
        reader.repeat()
        path.unlink() if action == "delete" else path.rename(path.with_name("old"))
        if action == "rename and create":
            path.touch()
        writer.handle(make_record("after"))
    reader.repeat()

    assert caplog.messages == ["before", "after"]


@posix_only
def test_no_log_is_created_in_a_directory_that_is_gone(path):
    record = make_record("deleted")
    record.is_directory_gone = True
    with path.open("ab") as file:
        path.unlink()
        LogWriter(path, file.fileno()).handle(record)

    assert not path.exists()


@posix_only
def test_redirected_log_is_neither_read_nor_emptied(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(node_log, "LOG_BYTES_MAX", 1)
    path, target = tmp_path / "shared.log", tmp_path / "application.log"
    target.write_text("the program's own output\n")
    path.symlink_to(target)
    reader = LogReader(path)
    emit(path, "redirected")
    reader.repeat()

    assert not caplog.messages
    assert len(target.read_text().splitlines()) == 2


@posix_only
def test_rotation_keeps_the_end_of_a_huge_log_and_follows_no_link(path, monkeypatch):
    monkeypatch.setattr(node_log, "LOG_BYTES_MAX", 1000)
    older, other = path.with_name("shared.log.1"), path.with_name("other")
    other.write_text("unrelated")
    older.symlink_to(other)
    path.write_bytes(b"old\n" * 10_000 + b"last\n")
    node_log.rotate_if_full(path)

    assert other.read_text() == "unrelated"
    assert older.stat().st_size == 2000
    assert older.read_bytes().endswith(b"last\n")
