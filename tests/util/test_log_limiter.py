"""``RateLimitedLog`` logs each warning once a minute, at any rate and for any number of clients."""

from __future__ import annotations

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton._util.log_limiter import ADDRESSES_MAX, MINUTE_NS, OTHER_ADDRESSES, RateLimitedLog


def test_repeats_are_summarized_after_a_minute() -> None:
    """The summary is logged even if the repeats have stopped, and the next minute logs nothing."""
    logged: list[str] = []
    limiter = RateLimitedLog(logged.append)

    for now in range(42):
        limiter.add(now, "wrong password", "10.0.0.7")
    assert logged == ["wrong password from 10.0.0.7"]

    assert limiter.deadline() == MINUTE_NS
    limiter.timeout(MINUTE_NS - 1)
    assert len(logged) == 1
    limiter.timeout(MINUTE_NS)
    assert logged[1:] == ["wrong password from 10.0.0.7, 41 more in the last minute"]

    limiter.timeout(2 * MINUTE_NS)
    assert len(logged) == 2
    assert limiter.deadline() is None
    assert limiter.counts == {"wrong password": 42}


def test_each_kind_and_address_is_limited_separately() -> None:
    """One client's warnings cannot suppress another's."""
    logged: list[str] = []
    limiter = RateLimitedLog(logged.append)

    for kind in ("wrong password", "wrong token"):
        for address in ("10.0.0.7", "::1"):
            limiter.add(0, kind, address)

    assert logged == [
        "wrong password from 10.0.0.7",
        "wrong password from ::1",
        "wrong token from 10.0.0.7",
        "wrong token from ::1",
    ]


def test_many_addresses_fill_neither_log_nor_memory() -> None:
    """A client with its own network has more addresses than could be tracked in memory."""
    logged: list[str] = []
    limiter = RateLimitedLog(logged.append)

    for number in range(100 * ADDRESSES_MAX):
        limiter.add(number, "wrong password", f"2001:db8::{number:x}")

    assert len(logged) == len(limiter._windows) == ADDRESSES_MAX + 1
    assert logged[-1] == f"wrong password from {OTHER_ADDRESSES}"
    limiter.timeout(MINUTE_NS + 100 * ADDRESSES_MAX)
    assert logged[ADDRESSES_MAX + 1 :] == [
        f"wrong password from {OTHER_ADDRESSES}, {99 * ADDRESSES_MAX - 1} more in the last minute"
    ]
    assert len(limiter._windows) == 1


def test_client_text_is_escaped_and_truncated() -> None:
    """Otherwise a client could forge log lines."""
    logged: list[str] = []
    limiter = RateLimitedLog(logged.append)

    limiter.add(0, "refused", "10.0.0.7", "I am\nINFO ready\x1b[2J" + "x" * 10_000)

    assert logged[0].startswith("refused from 10.0.0.7: I am\\x0aINFO ready\\x1b[2Jxxx")
    assert len(logged[0]) < 400


@pytest.mark.slow
@given(st.lists(st.tuples(st.integers(0, MINUTE_NS // 2), st.integers(0, 4)), max_size=60))
def test_every_warning_is_counted_and_logged_at_most_once_a_minute(events: list[tuple[int, int]]) -> None:
    """Warnings arrive at random times, and ``timeout`` is called at each ``deadline``."""
    now = 0
    logged: dict[str, list[tuple[int, int]]] = {}

    def emit(line: str) -> None:
        address, _, more = line.removeprefix("wrong from ").partition(", ")
        logged.setdefault(address, []).append((now, int(more.split()[0]) if more else 1))

    limiter = RateLimitedLog(emit)

    def advance_time(until: int | None) -> None:
        nonlocal now
        while (deadline := limiter.deadline()) is not None and (until is None or deadline <= until):
            now = deadline
            limiter.timeout(now)
        now = now if until is None else until

    for pause, address in events:
        advance_time(now + pause)
        limiter.add(now, "wrong", str(address))
    advance_time(None)

    for address, lines in logged.items():
        assert sum(count for _, count in lines) == sum(str(other) == address for _, other in events)
        moments = [moment for moment, _ in lines]
        assert all(later - previous >= MINUTE_NS for previous, later in pairwise(moments))
    assert sum(limiter.counts.values()) == len(events)
