"""The slots of a periodic job: the times at which it is due, in nanoseconds since the Unix epoch."""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo  # noqa: TID251  # converts times, and reads no clock
from itertools import groupby, islice, takewhile
from typing import Final, Protocol
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from huton._api.arguments import Seconds
from huton._runtime.backend.ttl import ttl_ns
from huton.core.kv.limits import describe_value
from huton.errors import InvalidRequest

TimeZone = str | tzinfo

AwareDatetime = datetime
"""A ``datetime`` with a time zone."""
"""A time zone, or its name in the IANA database."""

SECOND_NS: Final = 10**9

INTERVAL_NS_MIN: Final = SECOND_NS // 10
"""The shortest interval. Every process that runs a schedule makes a request for each slot."""

SKIPPED_TIMES_MAX: Final = 3_000
SKIPPED_YEARS_MAX: Final = 50
"""A search ends after this many matches in a row, or years of matches, that clock changes skip."""

CLOCK_CHANGE_MINUTES_MAX: Final = 24 * 60
"""The largest clock change, which occurs when a country moves across the date line."""

CRON_ALIASES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


class Slots(Protocol):
    """An increasing sequence of times."""

    def next_after(self, time_ns: int) -> int | None:
        """Return the first slot that is later than *time_ns*, or None if there is none."""
        ...

    def latest(self, after_ns: int, until_ns: int, count: int) -> list[int]:
        """Return the last *count* slots for which ``after_ns < slot <= until_ns``, oldest first."""
        ...


def parse_slots(every: Seconds | None, cron: str | None, timezone: TimeZone | None) -> Slots:
    """Return the slots that the arguments of ``Queue.periodic`` describe.

    Raises:
        InvalidRequest: an argument is invalid.
        ImportError: *cron* is given, and the extra ``cron`` is not installed.
    """
    if (every is None) == (cron is None):
        raise InvalidRequest("expected either every= or cron=, got " + ("neither" if cron is None else "both"))
    if cron is not None:
        return _CronSlots(cron, _parse_timezone(timezone))
    if timezone is not None:
        raise InvalidRequest("timezone= applies only to cron=: an interval is the same in every time zone")
    interval_ns = ttl_ns(every, name="every")
    if interval_ns < INTERVAL_NS_MIN:
        raise InvalidRequest(f"every is {interval_ns / 1e9:g}: expected at least {INTERVAL_NS_MIN / 1e9:g} seconds")
    return _IntervalSlots(interval_ns)


def format_slot(slot: int) -> str:
    """Return *slot* in UTC, in a form that ``datetime.fromisoformat`` accepts."""
    seconds, nanoseconds = divmod(slot, SECOND_NS)
    return datetime.fromtimestamp(seconds, UTC).replace(microsecond=nanoseconds // 1000).isoformat()


def _parse_timezone(timezone: object) -> tzinfo:
    if timezone is None or timezone == "UTC":
        return UTC
    if isinstance(timezone, tzinfo):
        # A pytz zone gives wrong offsets with datetime.replace(), so load the zone of the same name instead.
        name = getattr(timezone, "zone", None)
        return _parse_timezone(name) if isinstance(name, str) else timezone
    if isinstance(timezone, str):
        try:
            return ZoneInfo(timezone)
        except ZoneInfoNotFoundError, ValueError, OSError:
            pass
    raise InvalidRequest(
        f"timezone is {describe_value(timezone)}: expected a tzinfo, or a name such as 'Europe/Berlin'"
    )


class _IntervalSlots:
    """The multiples of an interval."""

    def __init__(self, interval_ns: int) -> None:
        self._interval_ns = interval_ns

    def next_after(self, time_ns: int) -> int:
        return (time_ns // self._interval_ns + 1) * self._interval_ns

    def latest(self, after_ns: int, until_ns: int, count: int) -> list[int]:
        return list(range(self.next_after(after_ns), until_ns + 1, self._interval_ns)[-count:])


class _CronSlots:
    """The times that match a cron expression in a time zone.

    The parser searches only naive local times, because its own handling of clock changes can loop forever. As in Debian
    cron, a *fixed* time (with no leading ``*`` in minute or hour) runs once even if the clock skips or repeats it.
    """

    def __init__(self, expression: object, zone: tzinfo) -> None:
        try:
            from cronsim import CronSim, CronSimError
        except ImportError as error:
            raise ImportError("cron= needs the package cronsim: install huton with the extra `cron`") from error
        if not isinstance(expression, str):
            raise InvalidRequest(f"cron is {describe_value(expression)}: expected a string such as '0 9 * * MON'")
        self._iterator, self._zone = CronSim, zone
        self._expression = CRON_ALIASES.get(expression.strip().lower(), expression)
        # Parsers disagree on what a sixth field means: seconds at the start, seconds at the end, or the year.
        if len(self._expression.split()) != len(CRON_ALIASES["@daily"].split()):
            raise InvalidRequest(
                f"cron is {describe_value(expression)}: expected five fields (minute, hour, day, month, weekday)"
            )
        self._is_fixed = not any(field.startswith("*") for field in self._expression.split()[:2])
        try:
            first = self.next_after(0)
        except (CronSimError, ValueError) as error:
            raise InvalidRequest(f"cron is {describe_value(expression)}: {str(error).lower()}") from None
        if first is None:
            raise InvalidRequest(f"cron is {describe_value(expression)}: no date matches it")

    def next_after(self, time_ns: int) -> int | None:
        return next(self._after(time_ns), None)

    def latest(self, after_ns: int, until_ns: int, count: int) -> list[int]:
        # The backward search only bounds the work after a long outage. The forward search defines the slots.
        matches = self._matches(self._local_time(until_ns // SECOND_NS), reverse=True)
        earlier = takewhile(lambda slot: slot > after_ns, (slots[0] for slots, _ in groupby(matches)))
        start_ns = next(islice(earlier, count + 1, None), after_ns)
        return list(deque(takewhile(lambda slot: slot <= until_ns, self._after(start_ns)), maxlen=count))

    def _after(self, time_ns: int) -> Iterator[int]:
        start = self._local_time(time_ns // SECOND_NS)
        # If the clock is about to be set back, earlier local times will occur again.
        occurrences = self._occurrences(start) or [0]
        start -= timedelta(seconds=(occurrences[-1] - occurrences[0]) // SECOND_NS)
        pending: list[int] = []
        for slots in self._matches(start, reverse=False):
            pending = sorted(pending + slots)
            while pending and pending[0] <= slots[0]:
                if (slot := pending.pop(0)) > time_ns:
                    time_ns = slot
                    yield slot

    def _matches(self, start: datetime, *, reverse: bool) -> Iterator[list[int]]:
        """Yield the slots, one or two, of each matching local time after or before *start*."""
        skipped, year = 0, start.year
        for local in self._iterator(self._expression, start, reverse):
            slots = self._occurrences(local)
            if self._is_fixed:
                slots = (slots or self._end_of_gap(local))[:1]
            if slots:
                skipped, year = 0, local.year
                yield slots
            elif (skipped := skipped + 1) > SKIPPED_TIMES_MAX or abs(local.year - year) > SKIPPED_YEARS_MAX:
                return

    def _end_of_gap(self, skipped: datetime) -> list[int]:
        """Return the occurrences of the first minute that exists after the *skipped* local time."""

        def later(minutes: int) -> list[int]:
            return self._occurrences(skipped + timedelta(minutes=minutes))

        return later(bisect_left(range(CLOCK_CHANGE_MINUTES_MAX), True, key=lambda minutes: bool(later(minutes))))

    def _occurrences(self, local: datetime) -> list[int]:
        """Return the times at which the clock shows *local*: none, one or two."""
        candidates = {int(local.replace(tzinfo=self._zone, fold=fold).timestamp()) for fold in (0, 1)}
        return [seconds * SECOND_NS for seconds in sorted(candidates) if self._local_time(seconds) == local]

    def _local_time(self, seconds: int) -> datetime:
        return datetime.fromtimestamp(seconds, self._zone).replace(tzinfo=None)
