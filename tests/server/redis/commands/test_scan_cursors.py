"""SCAN cursors use bounded memory and are evicted in LRU order."""

from __future__ import annotations

from itertools import count

import attrs

from huton._server.redis.server_state import CURSORS_MAX, LONG_CURSOR_BYTES, LONG_CURSORS_MAX, ScanCursors, ScanPosition


def counting_cursors() -> ScanCursors:
    numbers = count(2, 2)
    return ScanCursors(lambda bits: next(numbers))


def test_cursor_resolves_to_its_position() -> None:
    """A cursor can be reused after a lost reply. An unknown cursor gives None."""
    cursors = counting_cursors()
    cursor = cursors.create(b"users", b"ada", previous=0)

    assert cursor > 0
    assert cursors.find(cursor) == cursors.find(cursor) == ScanPosition(b"users", b"ada", 0)
    assert cursors.find(cursor + 2) is None


def test_a_cursor_fits_into_a_double() -> None:
    """Clients in many languages store the cursor as a double, and would send back a rounded number."""
    most = ScanCursors(lambda bits: (1 << bits) - 1).create(b"users", b"ada", previous=0)

    assert int(float(most)) == most < 2**53


def test_long_scan_keeps_only_two_cursors() -> None:
    """One client's long scan must not evict the cursors of other clients."""
    cursors = counting_cursors()
    others = cursors.create(b"users", b"ada", previous=0)
    cursor = 0
    for step in range(2 * CURSORS_MAX):
        cursor = cursors.create(b"users", b"%d" % step, previous=cursor)

    assert len(cursors) == 3
    assert attrs.asdict(cursors.find(others) or ScanPosition(b"", b"", 0))["after"] == b"ada"


def test_least_recently_used_cursor_is_evicted() -> None:
    """This cleans up abandoned scans."""
    cursors = counting_cursors()
    first, second = (cursors.create(b"users", key, previous=0) for key in (b"1", b"2"))
    assert cursors.find(first)
    for _ in range(CURSORS_MAX - 1):
        cursors.create(b"users", b"3", previous=0)

    assert len(cursors) == CURSORS_MAX
    assert cursors.find(second) is None
    assert cursors.find(first)


def test_few_long_cursors_are_kept() -> None:
    """A cursor can be as long as a value, so 4,096 of them would take gigabytes."""
    cursors = counting_cursors()
    short = cursors.create(b"users", b"ada", previous=0)
    for _ in range(2 * LONG_CURSORS_MAX):
        newest = cursors.create(b"users", bytes(LONG_CURSOR_BYTES + 1), previous=0)
    assert len(cursors) == LONG_CURSORS_MAX + 1
    assert cursors.find(short)
    assert cursors.find(newest)
