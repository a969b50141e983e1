"""Recognize a copied data directory, and store what ``huton.core.raft.copies`` needs after a restart."""

from __future__ import annotations

from contextlib import suppress
from threading import Lock  # noqa: TID251  # starts no thread; the disk's threads call ``save_mark``
from typing import Final, NoReturn

import trio

from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.ticker import sleep_aligned
from huton._runtime.node.transport.address_store import AddressStore
from huton._util.system.loggers import get_logger
from huton.core.peers import AddressBook
from huton.core.raft import Raft
from huton.core.raft.types import NO_COMMIT_MARK
from huton.core.storage.interface import Storage
from huton.errors import StorageError

log = get_logger("huton.node")

MARK_INTERVAL_NS: Final = 1_000_000_000
"""How often a member that writes nothing stores a commit mark that has changed."""

UNCONFIRMED: Final = "unconfirmed"
"""The recorded ``file_id`` of a copy. No file has this id, so 0.8.0, which ignores the journal's, sees a copy too."""


class CopyGuard:
    """Keeps the evidence against old copies for the member that owns *storage*.

    The member's address *book* records the identity of the files on which it was last confirmed: the log's database and
    the journal. Either can change without the other, and a tool such as rsync puts back only the files that differ.
    A release drops the ids that it does not know at each start, so a directory that it has used is never mistaken for a
    new copy.

    Args:
        take_over: whether the operator has declared this directory authoritative.

    Attributes:
        is_copy: whether the files are a copy, and the member has not been confirmed on them yet.
    """

    def __init__(self, env: Env, storage: Storage, book: AddressBook, store: AddressStore, *, take_over: bool) -> None:
        self._env: Final = env
        self._storage: Final = storage
        self._book: Final = book
        self._store: Final = store
        self._lock: Final = Lock()
        self._raft: Raft | None = None
        self._saved_mark = NO_COMMIT_MARK
        self._file_id: Final = storage.file_id
        has_other_files = _differ(book.file_id, self._file_id) or _differ(book.journal_id, storage.journal_id)
        self.is_copy = has_other_files and not take_over
        self._started_as_copy: Final = self.is_copy
        if self.is_copy:
            book.file_id = UNCONFIRMED
        else:
            self._record_files()

    def attach(self, raft: Raft) -> None:
        """Follow the member's new Raft core."""
        self._raft = raft
        if self.is_copy and raft.other_voters:
            log.warning(
                "this data directory is a copy, which may be outdated: until this member has caught up with a leader, "
                "its vote counts only if all voters agree. If a voter cannot return, see take_over=True"
            )

    def save_mark(self) -> None:
        """Store the commit mark if it has changed. This blocks, and any thread may call it."""
        if self._is_mark_due():
            with self._lock:
                assert self._raft is not None
                self._saved_mark = self._raft.commit_mark
                self._storage.save_commit_mark(self._saved_mark)

    async def run(self) -> NoReturn:
        """Store the identity of the confirmed files, and keep the commit mark current while no entries are written."""
        assert self._raft is not None
        clock = self._env.clock
        if self._storage.peers is None and self._file_id and self._raft.peers:
            self._store.save_soon(self._book.encode())  # Only a restart or a new address would store it otherwise.
        while self.is_copy:
            await clock.sleep_until(clock.now() + self._raft.config.heartbeat_interval_ns)
            if self._note_confirmation():
                self._store.save_soon(self._book.encode())
        while self._file_id and not self._book.journal_id:  # The first write to a new log creates the journal.
            await clock.sleep_until(clock.now() + self._raft.config.heartbeat_interval_ns)
            self._record_files()
            if self._book.journal_id and self._raft.peers:
                self._store.save_soon(self._book.encode())
        while True:
            await sleep_aligned(clock, MARK_INTERVAL_NS)
            if self._is_mark_due():
                await self._env.offload.run_sync(self.save_mark)

    async def close(self) -> None:
        """Store what has changed since the last check. The member must have stopped."""
        with suppress(StorageError), trio.CancelScope(shield=True):
            if self._is_mark_due():
                await self._env.offload.run_sync(self.save_mark)
            self._note_confirmation()
            if self._started_as_copy and not self.is_copy:  # The stop may have cancelled the background write.
                await self._store.write(self._book.encode())

    def _is_mark_due(self) -> bool:
        # No other member can overwrite the log of the only one.
        raft = self._raft
        return (
            raft is not None
            and len(raft.log.configurations.newest.members) > 1
            and raft.commit_mark != self._saved_mark
        )

    def _note_confirmation(self) -> bool:
        """If the member has just been confirmed, update the address book and return True."""
        if not self.is_copy or self._raft is None or self._raft.is_unconfirmed:
            return False
        self.is_copy = False
        self._record_files()
        return True

    def _record_files(self) -> None:
        self._book.file_id, self._book.journal_id = self._file_id, self._storage.journal_id


def _differ(recorded_id: str, found_id: str) -> bool:
    """Return whether two file ids are both known, and belong to different files."""
    return bool(recorded_id and found_id and recorded_id != found_id)
