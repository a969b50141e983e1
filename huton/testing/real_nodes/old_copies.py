"""Restart a member from an old copy of its files, which it must recognize as a copy.

All members are killed at that moment. So no leader or candidate remains, as ``huton.core.raft.copies`` assumes, and no
process remembers what the copy lacks. ``specs/Copies.tla`` has the same fault.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final

from huton._lmdb.borrowing import LOG_DIRECTORY
from huton._lmdb.directory import JOURNAL_FILE
from huton._lmdb.env import DATA_FILE
from huton.core.peers import AddressBook
from huton.core.raft.types import LEADER, ZERO_INDEX, ZERO_TERM, Index, Term
from huton.sim.options import MS, SECOND
from huton.sim.violation import Violation
from huton.testing.real_nodes.clients import History
from huton.testing.real_nodes.disk import skipping_unchanged
from huton.testing.real_nodes.host import DiskCopy, Host
from huton.testing.real_nodes.scheduler import Scheduler

POLL_INTERVAL_NS: Final = 5 * MS

RSYNC_CHANCE: Final = 0.5
"""How often the copy replaces only the files that have changed."""


def _log_files(host: Host) -> tuple[Path, Path]:
    return host.disk.path / LOG_DIRECTORY / DATA_FILE, host.disk.path / JOURNAL_FILE


class OldCopies:
    """Replaces the files of the voters on *hosts*, one at a time, and checks when those are confirmed."""

    def __init__(self, scheduler: Scheduler, hosts: list[Host], history: History) -> None:
        self._scheduler = scheduler
        self._hosts = hosts
        self._history = history
        self._is_pending = False
        # For each host on a copy, the last entry that was known to be committed when the copy started.
        self._committed: dict[Host, tuple[Index, Term]] = {}

    def inject(self, host: Host, age_ns: int) -> None:
        """Copy the files of *host* once it is at rest, and return to them *age_ns* later."""
        if not self._is_pending and self.are_confirmed():
            self._is_pending = True
            self._copy(host, age_ns)

    def are_confirmed(self) -> bool:
        """Return whether each member on a copy has recorded that it is confirmed."""
        for host in self._committed:
            if host.process is None or host.raft is None:
                return False
            book = AddressBook.decode(host.process.storage.peers)
            if [book.file_id, book.journal_id] != [host.disk.file_id(None, path) for path in _log_files(host)]:
                return False
        return True

    def check(self) -> None:
        """Check that only a copy is unconfirmed, and that a confirmed copy has the committed entries."""
        for host in self._hosts:
            if (raft := host.raft) is None:
                continue
            name = host.config.name
            if host not in self._committed:
                if raft.is_unconfirmed:
                    raise Violation("old-copy", f"{name} takes its own files for a copy")
            elif not raft.is_unconfirmed:
                index, term = self._committed[host]
                if host.durable_logs[0].last_index < index or raft.state.log.term_at(index) not in (term, None):
                    raise Violation("old-copy", f"{name} is confirmed, but its disk lacks committed entry {index}")

    def _copy(self, host: Host, age_ns: int) -> None:
        scheduler = self._scheduler
        if self._history.is_closing:
            return
        if host.process is None or not host.process.is_at_rest:
            scheduler.call_at(scheduler.now + POLL_INTERVAL_NS, partial(self._copy, host, age_ns))
            return
        # A minority is down meanwhile, so that the entries which the copy lacks are on as few disks as possible.
        followers = [each for each in self._hosts if each is not host and not (each.raft and each.raft.role is LEADER)]
        absent = scheduler.random.sample(followers, min(len(followers), (len(self._hosts) - 1) // 2))
        scheduler.call_at(scheduler.now + age_ns, partial(self._replace, host, host.copy_files(), absent))
        for each in absent:
            each.crash(age_ns + MS, loses_power=False)

    def _replace(self, host: Host, copy: DiskCopy, absent: list[Host]) -> None:
        scheduler, self._is_pending = self._scheduler, False
        if self._history.is_closing:
            return
        image, logs = copy
        if scheduler.random.random() < RSYNC_CHANCE:
            synced = skipping_unchanged(image, host.disk.image(loses_power=False))
            # A member that keeps both of these files has lost nothing, and would not be a copy.
            if not all(file_id for path, *_, file_id in synced if path in _log_files(host)):
                image = synced
        committed = [self._committed.get(host, (ZERO_INDEX, ZERO_TERM))]
        for each in self._hosts:
            if each.raft is not None:
                state = each.raft.state
                committed.append((state.commit_index, state.log.term_at(state.commit_index) or ZERO_TERM))
        self._committed[host] = max(committed)
        scheduler.record(f"fault: old copy {host.config.name}")
        for each in self._hosts:
            # The members that have those entries may return only after the others have tried to elect a leader.
            limit_ns = 100 * MS if each is host or each in absent else 3 * SECOND // 2
            each.crash(scheduler.draw_duration(limit_ns), loses_power=False)
        host.restore((image, logs))
