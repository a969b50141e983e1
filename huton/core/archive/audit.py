"""Check that a restore would choose the writes that a member has shipped.

A write can conflict with another cluster's. A sole member lists the prefix after each upload, so it finds a conflict
that its write causes before its lag becomes zero. A larger cluster checks its uploads only once in ``FLEET_INTERVALS``
intervals, and may report no lag until its next check. Periodic surveys find the remaining conflicts.
"""

from __future__ import annotations

import errno
import logging
from collections.abc import Callable
from typing import Final

from huton.core.archive.plan import head
from huton.core.archive.prefix import ClusterArchive
from huton.errors import HutonError

CONFLICT_POLL_NS: Final = 60_000_000_000
"""How soon a node notices that the operator has resolved a conflict."""

FLEET_INTERVALS: Final = 12
"""No start replaces a cluster of several members, so it checks its uploads only once in this many intervals."""


class Audit:
    """The checks of a member that ships to *archive* every *interval_ns*.

    Attributes:
        error: the conflict, or why the last check failed.
        lacks_objects: whether a survey has missed an object that a restore needs. The shipper resets this.
    """

    def __init__(self, archive: ClusterArchive, interval_ns: int, now: Callable[[], int], log: logging.Logger) -> None:
        self.error: Exception | None = None
        self.lacks_objects = False
        self._archive = archive
        self._interval_ns = interval_ns
        self._now = now
        self._log = log
        self._checked_at = self._surveyed_at = now()
        self._pause_ns = 2 * interval_ns
        # The times of the oldest writes that await the next check, and that have not passed one.
        self._waiting_since: int | None = None
        self._doubted_since: int | None = None
        self._has_conflict = False
        # The later timelines' objects at the last survey, if it showed this cluster as the head with a write.
        self._harmless: list[str] | None = None

    @property
    def unconfirmed_since(self) -> int | None:
        """The time of the oldest shipped write that a restore may not choose."""
        if self._doubted_since is not None:
            return self._doubted_since
        return self._surveyed_at if self.lacks_objects else self._waiting_since

    def note_shipped(self, since: int, *, is_alone: bool) -> None:
        """Record that the archive has new writes, of which the first is from the time *since*."""
        is_overdue = self._now() - self._checked_at >= FLEET_INTERVALS * self._interval_ns
        if self._waiting_since is None and (is_alone or is_overdue or self._harmless is None):
            self._waiting_since = since

    def is_due(self, *, is_shipping: bool) -> bool:
        """Return whether to call ``check``. A member that leaves the shipping to another leaves it the surveys too."""
        if self.error is not None and self._now() - self._checked_at < self._interval_ns:
            return False
        if self._has_conflict:
            return self._is_survey_due()
        is_waiting = self._waiting_since is not None or self.error is not None
        return is_waiting or (is_shipping and self._is_survey_due())

    def _is_survey_due(self) -> bool:
        pause_ns = min(self._pause_ns, CONFLICT_POLL_NS) if self._has_conflict else self._pause_ns
        return self._now() - self._surveyed_at >= pause_ns

    async def check(self, restorable: int) -> None:
        """Check the writes so far. The shipper expects a restore to reach the entry *restorable*."""
        self._doubted_since, self._waiting_since = self.unconfirmed_since, None
        try:
            is_needed = self._harmless is None or self._is_survey_due()
            is_needed = is_needed or await self._archive.list_later() != self._harmless
            conflict = await self._survey(restorable) if is_needed else None
        except (OSError, HutonError) as error:
            self.error = self.error if self._has_conflict else error
            return
        finally:
            self._checked_at = self._now()
        if conflict and not self._has_conflict:
            self._log.error("%s", conflict)
        self._has_conflict = bool(conflict)
        self.error = OSError(errno.EEXIST, conflict) if conflict else None
        self._doubted_since = (self._doubted_since or self._now()) if conflict else None

    async def _survey(self, restorable: int) -> str | None:
        archive = self._archive
        survey, history = await archive.survey(), await archive.get_history()
        conflict = archive.describe_conflict(survey)
        if self._is_survey_due():
            # Two clusters usually diverge because one has just started, so the surveys become rarer.
            self._pause_ns = min(2 * self._pause_ns, archive.retention.interval_ns)
        self._surveyed_at, name = self._now(), history.timeline.name
        is_head = survey.has_write(name) and head(survey) == history.timeline
        self.lacks_objects |= restorable >= 0 and not survey.catalog(name).leading_to(restorable)
        self._harmless = await archive.list_later(survey) if is_head and not conflict else None
        return conflict
