"""Marks on absent keys: MarkAbsent and StayedAbsent."""

from __future__ import annotations

import pytest

from huton._runtime.backend.submit import submit, submit_transaction
from huton.core.kv.commands import (
    ENCODED_SWEEP,
    MARKS_SINCE,
    AddDecimal,
    Append,
    Clear,
    Command,
    CompareAndSet,
    Delete,
    Increment,
    IncrementWithTtl,
    MarkAbsent,
    Operation,
    Overwrite,
    Set,
    SetMany,
    SetWithOptions,
    TransactionCommand,
    encode_command,
)
from huton.core.kv.conditions import StayedAbsent
from huton.core.kv.results import DeleteResult, RevisionResult
from huton.errors import CommandFailed
from tests.runtime.backend.fake_backend import FakeBackend, run_now

TTL = 1_000


def mark(backend: FakeBackend) -> int:
    return run_now(submit(backend, MarkAbsent(b"b", b"k", TTL), RevisionResult)).revision


def stayed_absent(backend: FakeBackend, revision: int) -> bool:
    return (
        run_now(submit_transaction(backend, TransactionCommand((StayedAbsent(b"b", b"k", revision),), ()))).unmet
        is None
    )


@pytest.mark.parametrize(
    "create",
    [
        Set(b"b", b"k", b"1"),
        SetMany(b"b", ((b"j", b"1"), (b"k", b"1"))),
        SetWithOptions(b"b", ((b"k", b"1"),), 5),
        CompareAndSet(b"b", b"k", b"1", 0),
        Increment(b"b", b"k"),
        IncrementWithTtl(b"b", b"k", 1, 5),
        Append(b"b", b"k", b"1", 9),
        Overwrite(b"b", b"k", 0, b"1", 9),
        AddDecimal(b"b", b"k", b"1"),
    ],
    ids=lambda command: type(command).__name__,
)
def test_creating_the_key_removes_its_mark(create: Operation) -> None:
    """A later mark does not make the earlier one valid again."""
    backend = FakeBackend(MARKS_SINCE)
    first = mark(backend)

    run_now(submit_transaction(backend, TransactionCommand((), (create,))))
    assert not stayed_absent(backend, mark(backend))
    run_now(submit(backend, Delete(b"b", (b"k",)), DeleteResult))
    second = mark(backend)

    assert (stayed_absent(backend, first), stayed_absent(backend, second)) == (False, True)


def test_other_writes_and_later_marks_keep_a_mark() -> None:
    """Only creating the same key in the same bucket removes a mark."""
    backend = FakeBackend(MARKS_SINCE)
    first = mark(backend)

    others = (Set(b"b", b"kk", b"1"), Set(b"c", b"k", b"1"), Delete(b"b", (b"k", b"kk")), Clear(b"b"))
    run_now(submit_transaction(backend, TransactionCommand((), others)))
    backend.advance_time(TTL - 1)
    mark(backend)
    backend.advance_time(TTL - 1)

    assert stayed_absent(backend, first)


def test_a_mark_expires_and_leaves_no_record() -> None:
    """An expired mark is not extended, whether or not it was swept."""
    backend = FakeBackend(MARKS_SINCE)
    first = mark(backend)
    backend.advance_time(TTL)
    assert not stayed_absent(backend, first)
    mark(backend)
    assert not stayed_absent(backend, first)

    backend.advance_time(TTL)
    run_now(backend.submit(ENCODED_SWEEP))

    assert list(backend.state().scan(b"a", None)) == []


@pytest.mark.parametrize(
    "command",
    [
        MarkAbsent(b"b", b"k", TTL),
        TransactionCommand((), (), (MarkAbsent(b"b", b"k", TTL),)),
        TransactionCommand((StayedAbsent(b"b", b"k", 1),), ()),
    ],
)
def test_marks_fail_before_version_8_as_on_older_members(command: Command) -> None:
    """Otherwise the replicas of a mixed cluster would diverge."""
    with pytest.raises(CommandFailed, match="not a command of the key-value machine"):
        run_now(FakeBackend(MARKS_SINCE - 1).submit(encode_command(command)))
