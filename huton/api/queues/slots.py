"""The slots of a periodic job: the times at which it is due, in nanoseconds since the Unix epoch."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from datetime import UTC, datetime, tzinfo  # noqa: TID251  # converts times, and reads no clock
from itertools import islice, takewhile
from typing import Final, Protocol
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from huton.api.arguments import Seconds, ttl_ns
from huton.errors import InvalidRequest
from huton.kv.limits import describe_value

__all__ = ["Slots", "TimeZone", "format_slot", "parse_slots"]

TimeZone = str | tzinfo
"""A time zone, or its name in the IANA database."""

SECOND_NS: Final = 10**9

INTERVAL_NS_MIN: Final = SECOND_NS // 10
"""The shortest interval. Every process that runs a schedule makes a request for each slot."""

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
        except (ZoneInfoNotFoundError, ValueError, OSError):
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
    """The times that match a cron expression in a time zone."""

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
        try:
            first = self.next_after(0)
        except (CronSimError, ValueError) as error:
            raise InvalidRequest(f"cron is {describe_value(expression)}: {str(error).lower()}") from None
        if first is None:
            raise InvalidRequest(f"cron is {describe_value(expression)}: no date matches it")

    def next_after(self, time_ns: int) -> int | None:
        return next(self._after(time_ns), None)

    def latest(self, after_ns: int, until_ns: int, count: int) -> list[int]:
        # The backward search only bounds the work after a long outage. Where a local time occurs twice, it can differ
        # from the forward search, which defines the slots.
        earlier = takewhile(lambda slot: slot > after_ns, self._matches(until_ns, reverse=True))
        start_ns = next(islice(earlier, count + 1, None), after_ns)
        return list(deque(takewhile(lambda slot: slot <= until_ns, self._after(start_ns)), maxlen=count))

    def _after(self, time_ns: int) -> Iterator[int]:
        # From the second occurrence of a repeated hour, the parser can return a time in the first.
        return (slot for slot in self._matches(time_ns, reverse=False) if slot > time_ns)

    def _matches(self, time_ns: int, *, reverse: bool) -> Iterator[int]:
        start = datetime.fromtimestamp(time_ns // SECOND_NS, self._zone)
        return (int(match.timestamp()) * SECOND_NS for match in self._iterator(self._expression, start, reverse))
