"""``ChangeBuffer`` returns what was recorded and accounts for its memory."""

from __future__ import annotations

import pytest

from huton.core.statemachine import (
    CHANGE_OVERHEAD_BYTES,
    COMMAND_CHANGES_BYTES_MAX,
    OMITTED,
    ChangeBuffer,
    ChangeRecord,
)


@pytest.fixture
def buffer() -> ChangeBuffer:
    buffer = ChangeBuffer()
    buffer.record(1, "set", b"users", b"a", new=b"12", old=None)
    buffer.record(2, "set", b"users", b"a", new=b"345", old=b"12")
    buffer.record(2, "deleted", b"teams", b"b", new=None, old=b"6")
    return buffer


def test_readers_get_the_recorded_fields(buffer: ChangeBuffer) -> None:
    first = ChangeRecord(revision=1, kind="set", namespace=b"users", key=b"a", new=b"12", old=None)

    assert buffer.batch(0) == [first]
    assert [change.kind for change in buffer.batch(1)] == ["set", "deleted"]
    assert list(buffer.keys(1, 9)) == [(2, b"users", b"a"), (2, b"teams", b"b")]
    assert buffer.revisions() == [1, 2, 2]


def test_roll_back_removes_changes_and_their_size(buffer: ChangeBuffer) -> None:
    assert (len(buffer), buffer.size) == (3, 3 * CHANGE_OVERHEAD_BYTES + 8)
    buffer.roll_back(2)
    assert (len(buffer), buffer.size) == (1, CHANGE_OVERHEAD_BYTES + 2)
    buffer.roll_back(1)
    assert (len(buffer), buffer.size) == (0, 0)


@pytest.mark.parametrize(
    ("size", "new", "old"),
    [
        (COMMAND_CHANGES_BYTES_MAX, b"new", b"old"),
        (2 * COMMAND_CHANGES_BYTES_MAX, b"new", OMITTED),
        (2 * COMMAND_CHANGES_BYTES_MAX + 1, OMITTED, OMITTED),
    ],
)
def test_a_full_buffer_omits_old_records_first(size: int, new: bytes, old: bytes) -> None:
    buffer = ChangeBuffer()
    buffer.size = size
    buffer.record(1, "set", b"users", b"a", new=b"new", old=b"old")

    assert (buffer.get(0).new, buffer.get(0).old) == (new, old)
