"""The slots of periodic jobs."""

import sys
from datetime import datetime, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from huton import InvalidRequest
from huton._api.queues.slots import format_slot, parse_slots

SECOND = 10**9
HOUR = 3600 * SECOND


def at(text):
    return int(datetime.fromisoformat(text).timestamp()) * SECOND


def between(slots, start, stop):
    found = [start]
    while (slot := slots.next_after(found[-1])) <= stop:
        found.append(slot)
    return found[1:]


@pytest.mark.parametrize(
    ("cron", "night", "expected"),
    [
        ("30 2 * * *", "2027-03-28", ["01:00"]),
        ("30 2 * * *", "2027-10-31", ["00:30"]),
        ("*/30 2 * * *", "2027-03-28", []),
        ("*/30 2 * * *", "2027-10-31", ["00:00", "00:30", "01:00", "01:30"]),
    ],
)
def test_daylight_saving_time_follows_debian_cron(cron, night, expected):
    start = at(f"{night}T00:00Z") - HOUR
    found = between(parse_slots(None, cron, "Europe/Berlin"), start, start + 6 * HOUR)
    assert list(map(format_slot, found)) == [f"{night}T{time}:00+00:00" for time in expected]


@pytest.mark.parametrize(
    ("zone", "change"),
    [
        ("America/Nuuk", "2027-03-28T01:00Z"),
        ("America/Nuuk", "2027-10-31T01:00Z"),
        ("America/Havana", "2027-11-07T05:00Z"),
        ("America/Santiago", "2027-09-05T04:00Z"),
        ("Australia/Lord_Howe", "2027-04-03T15:00Z"),
        ("Australia/Lord_Howe", "2027-10-02T15:30Z"),
        ("Pacific/Chatham", "2027-09-25T14:00Z"),
        ("Antarctica/Troll", "2027-10-31T01:00Z"),
        ("Pacific/Apia", "2011-12-30T10:00Z"),
    ],
)
@pytest.mark.parametrize(
    ("cron", "matches"),
    [
        ("0 * * * 5,6", lambda time: time.minute == 0 and time.isoweekday() in (5, 6)),
        ("*/30 0,2,23 * * *", lambda time: time.minute % 30 == 0 and time.hour in (0, 2, 23)),
    ],
)
def test_search_agrees_with_watching_the_clock_through_unusual_changes(zone, change, cron, matches):
    slots, times = parse_slots(None, cron, zone), range(at(change) - 30 * HOUR, at(change) + 6 * HOUR, HOUR // 4)
    expected = [time for time in times[1:] if matches(datetime.fromtimestamp(time // SECOND, ZoneInfo(zone)))]
    assert between(slots, times[0], times[-1]) == expected
    for now in times[-40:]:
        assert slots.latest(times[0], now, 2) == [slot for slot in expected if slot <= now][-2:]


@pytest.mark.slow
def test_search_ends_if_the_clock_skips_every_match():
    slots, now = parse_slots(None, "* 2 * 3 0L", "Europe/Berlin"), at("2027-01-01T00:00Z")
    assert (slots.next_after(now), slots.latest(now - HOUR, now, 1)) == (None, [])


@pytest.mark.slow
@settings(max_examples=150)
@given(
    arguments=st.sampled_from(
        [
            (1234.5, None, None),
            *((None, cron, "Europe/Berlin") for cron in ("30 2 * * *", "15,45 1-3 * * *", "@hourly")),
        ]
    ),
    change=st.sampled_from([at("2027-03-28T01:00Z"), at("2027-10-31T01:00Z")]),
    quarters=st.tuples(st.integers(-200, 8), st.integers(-8, 8)),
    nudge=st.sampled_from([-1, 0, 1]),
    count=st.integers(1, 4),
)
def test_latest_slots_do_not_depend_on_when_a_process_looks(arguments, change, quarters, nudge, count):
    slots = parse_slots(*arguments)
    after, until = (change + number * HOUR // 4 + nudge for number in quarters)
    expected = [slot for slot in between(slots, change - 60 * HOUR, until) if slot > after]
    assert slots.latest(after, until, count) == expected[-count:]


@pytest.mark.parametrize("arguments", [(60, None, None), (None, "* * * * *", "Asia/Tokyo")])
def test_outage_of_decades_is_not_searched_slot_by_slot(arguments):
    now = at("2027-01-01T00:00Z")
    assert parse_slots(*arguments).latest(0, now, 2) == [now - 60 * SECOND, now]


@pytest.mark.parametrize("zone", ["Asia/Tokyo", ZoneInfo("Asia/Tokyo"), timezone(timedelta(hours=9))])
def test_time_zone_is_a_name_or_an_object(zone):
    assert parse_slots(None, " @Daily\n", zone).next_after(at("2027-01-01T00:00Z")) == at("2027-01-01T15:00Z")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ((None, None, None), "got neither"),
        ((1, "@daily", None), "got both"),
        ((0.01, None, None), "at least 0.1"),
        ((float("nan"), None, None), "every is nan"),
        ((1, None, "UTC"), "only to cron"),
        ((None, 5, None), "expected a string"),
        ((None, "* * * * * *", None), "five fields"),
        ((None, "61 * * * *", None), "bad minute"),
        ((None, "² * * * *", None), "cron is"),
        ((None, "0 0 30 2 *", None), "bad day-of-month"),
        ((None, "0 0 */20 * 1#2", None), "no date matches"),
        *(((None, "@daily", zone), "timezone is") for zone in ("Mars/Olympus", "Europe", "", "../x", "\0", 1)),
    ],
)
def test_invalid_schedule_is_rejected(arguments, message):
    with pytest.raises(InvalidRequest, match=message):
        parse_slots(*arguments)


def test_only_cron_needs_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "cronsim", None)
    assert parse_slots(timedelta(minutes=1), None, None).next_after(0) == 60 * SECOND
    with pytest.raises(ImportError, match="the extra `cron`"):
        parse_slots(None, "@daily", None)
