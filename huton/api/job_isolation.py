"""Decide which suspects the workers of one process may take, across all its queues. This module does no I/O.

A *suspect* is a job that was running when its worker died or was blocked (``huton.kv.queues.state.isolation_level``).
A process runs one suspect at a time. If another crash could make the suspect dead, it runs no other job meanwhile.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from huton.kv.queues.fields import ALONE, APART, TOGETHER

if TYPE_CHECKING:
    from huton.api.job_ledger import Lease, Ledger

__all__ = ["Isolation"]

ISOLATION_NS: Final = 300_000_000_000
"""A job that has run for this long no longer delays others. It may hang, or wait for one of them."""


class Isolation:
    """The jobs that the workers of one process run.

    Attributes:
        ledgers: the process's ledgers. Each adds itself, and its driver removes it.
    """

    def __init__(self) -> None:
        self.ledgers: Final[dict[Ledger, None]] = {}
        # The start of each job that is running, or whose end is unconfirmed. The newest comes last.
        self._started_at: dict[Lease, int] = {}
        self._suspect: Lease | None = None
        self._level = TOGETHER

    def offer(self, ledger: Ledger) -> int | None:
        """Return the highest isolation level that a take of *ledger* can offer, or None if it must take nothing."""
        suspect = self._suspect
        used = self._level if suspect is not None and self._is_active(suspect, ledger) else TOGETHER
        first, is_taking = None, False
        for each in self.ledgers:
            if each is not ledger and each.offered is not None:
                used, is_taking = max(used, each.offered), True
            if each.waiting and each.has_slots and (first is None or each.waiting > first.waiting):
                first = each
        if first is not None and first is not ledger:
            used = max(used, first.waiting)  # Otherwise a busy queue would keep that suspect waiting forever.
        if used:
            return None if used == ALONE else TOGETHER
        return ALONE if ledger.waiting == ALONE and not is_taking and self._is_idle(ledger) else APART

    def _is_idle(self, ledger: Ledger) -> bool:
        return not any(self._is_active(lease, ledger) for lease in reversed(self._started_at))

    def _is_active(self, lease: Lease, ledger: Ledger) -> bool:
        """Return whether the job of *lease* could share a crash with one that the next command of *ledger* takes."""
        if lease.ledger is ledger and not lease.is_running:
            return False  # That command carries its ending.
        return ledger.now() - self._started_at[lease] < ISOLATION_NS

    def start(self, lease: Lease, level: int, now: int) -> None:
        """Record that a worker starts the job of *lease*, which has the isolation *level*."""
        lease.is_running, self._started_at[lease] = True, now
        lease.on_done.append(self._forget_if_ended)
        if level:
            self._suspect, self._level = lease, level

    def stop(self, lease: Lease) -> None:
        """Record that the job's function has returned. A thread can outlive its lease."""
        lease.is_running = False
        self._forget_if_ended(lease)

    def _forget_if_ended(self, lease: Lease) -> None:
        if lease.is_done and not lease.is_running:
            self._started_at.pop(lease, None)
            if lease is self._suspect:
                self._suspect = None
            self.notify()

    def notify(self) -> None:
        """Tell the ledgers whose workers were held back that ``offer`` may have changed."""
        for ledger in self.ledgers:
            if ledger.is_held_back:
                ledger.on_change()
