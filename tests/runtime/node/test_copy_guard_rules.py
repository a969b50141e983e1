"""What ``CopyGuard`` stores, and when. The Raft core and the disk are fakes, on virtual time."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio

from huton._runtime.node.copy_guard import CopyGuard
from huton.core.peers import AddressBook
from huton.core.raft.types import NO_COMMIT_MARK
from huton.errors import StorageError
from tests.runtime.node.mock_time import MockTime, on_mock_time, run_for

MARK = (7, 2, 1000)


class Disk:
    """The storage and the address store of a member that was last confirmed on the files *confirmed_on*."""

    def __init__(self, file_id, confirmed_on=None):
        self.file_id, self.marks, self.fails = file_id, [], False
        self.journal_id = "journal" if file_id else ""
        self.peers = None if confirmed_on is None else AddressBook(file_id=confirmed_on).encode()

    def save_commit_mark(self, mark):
        self.marks.append(mark)

    def save_soon(self, record):
        self.peers = record

    async def write(self, record):
        await trio.lowlevel.checkpoint()
        if self.fails:
            raise StorageError("the disk failed")
        self.peers = record

    def open(self, *, take_over=False):
        async def run_sync(function):
            await trio.lowlevel.checkpoint()
            return function()

        env = SimpleNamespace(clock=MockTime(), offload=SimpleNamespace(run_sync=run_sync))
        self.book = AddressBook.decode(self.peers)
        return CopyGuard(env, self, self.book, self, take_over=take_over)


def attach(guard, members="abc"):
    """Give *guard* a Raft core, and return that."""
    raft = SimpleNamespace(
        log=SimpleNamespace(configurations=SimpleNamespace(newest=SimpleNamespace(members=members))),
        config=SimpleNamespace(heartbeat_interval_ns=10**8),
        peers=members[1:],
        other_voters=members[1:],
        commit_mark=NO_COMMIT_MARK,
        is_unconfirmed=guard.is_copy,
    )
    guard.attach(raft)
    return raft


@pytest.mark.parametrize(
    ("file_id", "confirmed_on", "take_over", "is_copy"),
    [
        ("new", "old", False, True),
        ("new", "old", True, False),
        ("old", "old", False, False),
        ("", "old", False, False),
        ("new", "", False, False),
    ],
)
@pytest.mark.parametrize("members", ["a", "abc"])
def test_only_other_files_are_a_copy(file_id, confirmed_on, take_over, is_copy, members, caplog):
    attach(guard := Disk(file_id, confirmed_on).open(take_over=take_over), members)

    assert guard.is_copy == is_copy
    assert ("take_over" in caplog.text) == (is_copy and members != "a")


@pytest.mark.parametrize(("file_id", "members"), [("old", "abc"), ("old", "a"), ("", "abc")])
@on_mock_time
async def test_a_member_with_peers_records_its_files_during_its_first_run(file_id, members):
    attach(guard := (disk := Disk(file_id)).open(), members)
    await run_for(0.01, guard.run)
    disk.file_id = "new"

    assert disk.open().is_copy == (disk.peers is not None) == bool(file_id and members != "a")


@pytest.mark.parametrize("is_new", [False, True], ids=["upgraded", "new"])
@on_mock_time
async def test_another_journal_alone_makes_a_copy(is_new):
    """A new member has no journal at first. The record of an upgraded one lacks the journal's id."""
    disk = Disk("old")
    if is_new:
        disk.journal_id = ""
    else:
        disk.peers = AddressBook(file_id="old").encode()
    attach(guard := disk.open())
    assert not guard.is_copy
    disk.peers = disk.peers and disk.book.encode()  # A member stores its book at each restart.
    await run_for(0.01, guard.run)
    disk.journal_id = "journal"
    await run_for(0.15, guard.run)
    assert not disk.open().is_copy

    disk.journal_id = "put back"

    assert disk.open().is_copy
    assert disk.book.file_id not in ("", disk.file_id), "0.8.0, which compares only this id, sees a copy too"


@pytest.mark.parametrize("ends_by", ["crash", "close"])
@pytest.mark.parametrize("is_confirmed", [True, False])
@on_mock_time
async def test_a_copy_stays_one_until_it_is_confirmed(is_confirmed, ends_by):
    raft = attach(guard := (disk := Disk("new", "old")).open())
    await run_for(1, guard.run)
    raft.is_unconfirmed = not is_confirmed
    with trio.move_on_after(0.15 if ends_by == "crash" else 0):
        await (guard.run() if ends_by == "crash" else guard.close())

    assert guard.is_copy == disk.open().is_copy == (not is_confirmed)
    disk.file_id = "third"
    assert disk.open().is_copy


@pytest.mark.parametrize("members", ["a", "ab"])
@on_mock_time
async def test_a_member_with_peers_stores_each_new_mark_once(members):
    raft = attach(guard := (disk := Disk("old", "old")).open(), members)
    await run_for(1.5, guard.run)
    for index, save in enumerate([lambda: run_for(2.5, guard.run), guard.close]):
        raft.commit_mark = (index + 1, 1, 1)
        await save()
    raft.commit_mark = MARK
    guard.save_mark()
    guard.save_mark()

    assert disk.marks == ([] if members == "a" else [(1, 1, 1), (2, 1, 1), MARK])


@on_mock_time
async def test_closing_needs_neither_a_raft_core_nor_a_working_disk():
    guard = (disk := Disk("new", "old")).open()
    await guard.close()
    attach(guard).is_unconfirmed, disk.fails = False, True
    await guard.close()

    assert disk.open().is_copy
