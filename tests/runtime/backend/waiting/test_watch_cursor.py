"""``WatchCursor``: its batches, checked against a simple model of the state after each command."""

from __future__ import annotations

from math import inf
from random import Random

import pytest
from pytest import MonkeyPatch

from huton._runtime.backend.changes import Batch, Change
from huton._runtime.backend.submit import put
from huton._runtime.backend.waiting import watch_cursor as module
from huton._runtime.backend.waiting.watch_cursor import PAGE_KEYS, WatchCursor
from huton.core.kv.commands import (
    Append,
    Clear,
    Command,
    Delete,
    Expire,
    Set,
    SetMany,
    SetWithOptions,
    TransactionCommand,
    encode_command,
)
from huton.core.kv.keyspace import record_value
from huton.core.kv.machine import KeyValueMachine
from huton.core.statemachine import context
from tests.runtime.backend.fake_backend import FakeBackend, run_now

SECOND = 1_000_000_000


def apply(backend: FakeBackend, command: Command) -> int:
    run_now(backend.submit(encode_command(command)))
    return backend.revision


def open_cursor(backend: FakeBackend, prefix: bytes = b"", since: int = 0, *, previous: bool = False) -> WatchCursor:
    cursor = WatchCursor(backend, b"b", prefix, since, previous=previous)
    run_now(cursor.open())
    return cursor


def drain(cursor: WatchCursor, backend: FakeBackend) -> list[Batch[bytes]]:
    backend.watchers.dispatch(0)
    batches = []
    while (batch := cursor.next_batch()) is not None or cursor.watcher.has_more:
        if batch is not None:
            batches.append(batch)
    return batches


def test_watch_sends_current_contents_and_then_changes() -> None:
    backend = FakeBackend()
    apply(backend, SetMany(b"b", ((b"ada", b"1"), (b"alan", b"2"), (b"bob", b"3"))))
    cursor = open_cursor(backend, b"a")
    assert drain(cursor, backend) == [
        Batch(1, (Change("set", b"ada", b"1", 1), Change("set", b"alan", b"2", 1)), reset=True)
    ]
    apply(backend, Set(b"b", b"bob", b"x"))
    apply(backend, SetMany(b"b", ((b"bob", b"y"), (b"ada", b"4"), (b"al", b"5"))))
    apply(backend, Delete(b"b", (b"ada", b"missing")))
    apply(backend, Clear(b"b"))
    assert drain(cursor, backend) == [
        Batch(3, (Change("set", b"ada", b"4", 3), Change("set", b"al", b"5", 3))),
        Batch(4, (Change("deleted", b"ada"),)),
        Batch(5, (Change("cleared", b""),)),
    ]


def test_only_changes_make_a_watch_busy_and_not_further_polls() -> None:
    backend = FakeBackend()
    cursor = open_cursor(backend, since=apply(backend, Set(b"b", b"k", b"")))
    is_delayed = []
    for now in (SECOND, 2 * SECOND, 2 * SECOND + 1):
        apply(backend, Set(b"b", b"k", b""))
        backend.watchers.dispatch(now)
        assert [cursor.next_batch() is None for _ in range(3)] == [False, True, True]
        is_delayed.append(cursor.watcher.coalescing)

    assert is_delayed == [False, False, True]


def test_empty_bucket_yields_an_immediate_reset() -> None:
    backend = FakeBackend()
    assert drain(open_cursor(backend), backend) == [Batch(0, reset=True)]
    apply(backend, Set(b"other", b"k", b"v"))
    assert drain(open_cursor(backend), backend) == [Batch(1, reset=True)]


def test_watch_since_a_revision_sends_all_later_changes() -> None:
    backend = FakeBackend()
    for value in (b"1", b"2", b"3"):
        apply(backend, Set(b"b", b"k", value))
    cursor = open_cursor(backend, since=1, previous=True)
    assert drain(cursor, backend) == [
        Batch(2, (Change("set", b"k", b"2", 2, previous=b"1"),)),
        Batch(3, (Change("set", b"k", b"3", 3, previous=b"2"),)),
    ]


@pytest.mark.parametrize("since", [1, 9], ids=["forgotten", "of another cluster"])
def test_unknown_revision_yields_a_reset(since: int) -> None:
    backend = FakeBackend(recent_bytes_max=1)
    for value in (b"1", b"2", b"3"):
        apply(backend, Set(b"b", b"k", value))
    assert drain(open_cursor(backend, since=since), backend) == [Batch(3, (Change("set", b"k", b"3", 3),), reset=True)]


def test_large_command_does_not_retain_old_values(monkeypatch: MonkeyPatch) -> None:
    """A watch that needs previous values gets a reset. All watches do if one command rewrites a large value often."""
    monkeypatch.setattr(context, "COMMAND_CHANGES_BYTES_MAX", 1 << 10)
    backend = FakeBackend()
    names = [b"%03d" % number for number in range(100)]
    for name in names:
        apply(backend, Set(b"b", name, bytes(1 << 10)))
    cursor, with_previous = (
        open_cursor(backend, since=backend.revision),
        open_cursor(backend, since=backend.revision, previous=True),
    )
    revision = apply(backend, Delete(b"b", tuple(names)))
    assert sum([len(change.old or b"") for change in backend.last_changes]) < 1 << 12
    assert drain(cursor, backend) == [Batch(revision, tuple([Change("deleted", name) for name in names]))]
    assert drain(with_previous, backend) == [Batch(revision, reset=True)]

    revision = apply(backend, SetMany(b"b", tuple([(name, b"v" * 10) for name in names[:3]])))
    assert drain(cursor, backend) == [
        Batch(revision, tuple([Change("set", name, b"v" * 10, revision) for name in names[:3]]))
    ]
    apply(backend, TransactionCommand((), tuple([Append(b"b", b"k", bytes(1 << 10), 1 << 20)] * 9), ()))
    assert sum([len(change.new or b"") + len(change.old or b"") for change in backend.last_changes]) < 1 << 13
    (batch,) = drain(cursor, backend)
    assert (batch.reset, len(batch.changes)) == (True, 4)


def test_expired_keys_are_reported_when_they_are_removed() -> None:
    backend = FakeBackend()
    apply(backend, SetWithOptions(b"b", ((b"k", b"1"), (b"l", b"1")), ttl=5 * SECOND))
    cursor = open_cursor(backend, since=1, previous=True)
    apply(backend, Expire(b"b", b"k", 7 * SECOND))
    (batch,) = drain(cursor, backend)
    assert batch == Batch(2, (Change("ttl", b"k", b"1", 1, previous=b"1"),))
    assert batch.changes[0].ttl == 7
    backend.advance_time(6 * SECOND)
    assert drain(cursor, backend) == []
    again = drain(open_cursor(backend), backend)
    assert again == [Batch(2, (Change("set", b"k", b"1", 1), Change("set", b"l", b"1", 1)), reset=True)]
    assert [change.ttl for change in again[0].changes] == [1, 0.001]

    apply(backend, Set(b"b", b"l", b"2"))
    (batch,) = drain(cursor, backend)
    assert batch == Batch(3, (Change("expired", b"l", previous=b"1"), Change("set", b"l", b"2", 3)))
    assert batch.changes[1].ttl == inf
    backend.advance_time(6 * SECOND)
    due = KeyValueMachine().next_maintenance(backend.state())
    assert due is not None
    run_now(backend.submit(due[1]))
    assert drain(cursor, backend) == [Batch(4, (Change("expired", b"k", previous=b"1"),))]


def test_reset_pages_are_consistent_with_each_other() -> None:
    """This holds even if keys change between pages."""
    backend = FakeBackend()
    names = [b"%05d" % number for number in range(2 * PAGE_KEYS + 500)]
    apply(backend, SetMany(b"b", tuple((name, b"1") for name in names)))
    cursor = open_cursor(backend)
    first = cursor.next_batch()
    assert first is not None
    assert (len(first.changes), first.revision, first.reset, first.complete) == (PAGE_KEYS, 0, True, False)

    apply(backend, Delete(b"b", (names[3], names[-3])))
    apply(backend, SetMany(b"b", ((names[5], b"2"), (names[-5], b"2"), (b"0", b"new"), (b"9", b"new"))))
    second, third = cursor.next_batch(), cursor.next_batch()
    assert second is not None
    assert third is not None
    assert second.changes[:3] == (
        Change("deleted", names[3]),
        Change("set", names[5], b"2", 3),
        Change("set", b"0", b"new", 3),
    )
    assert (second.revision, second.reset, second.complete) == (0, False, False)
    assert (third.revision, third.reset, third.complete) == (3, False, True)
    known = {change.key: change.value for page in (first, second, third) for change in page.changes if change.value}
    del known[names[3]]
    assert known == {name: b"1" for name in names[:-3] + names[-2:] if name != names[3]} | {
        names[5]: b"2",
        names[-5]: b"2",
        b"0": b"new",
        b"9": b"new",
    }


def test_reset_pages_are_limited_in_bytes() -> None:
    backend = FakeBackend()
    run_now(put(backend, b"b", {b"%d" % number: bytes(500_000) for number in range(7)}))
    assert [len(batch.changes) for batch in drain(open_cursor(backend), backend)] == [3, 3, 1]


def test_idle_watch_receives_progress_batches() -> None:
    """A progress batch never overtakes pending changes."""
    backend = FakeBackend()
    cursor = open_cursor(backend, b"k")
    assert drain(cursor, backend) == [Batch(0, reset=True)]
    apply(backend, Set(b"b", b"k", b"1"))
    apply(backend, Set(b"other", b"k", b"1"))
    backend.watchers.dispatch(0)
    backend.watchers.dispatch(1 << 60)
    assert [cursor.next_batch() for _ in range(2)] == [Batch(1, (Change("set", b"k", b"1", 1),)), None]
    backend.watchers.dispatch(1 << 61)
    assert [cursor.next_batch() for _ in range(2)] == [Batch(2), None]
    apply(backend, Set(b"b", b"k", b"2"))
    assert cursor.next_batch() is None


def test_snapshot_installation_resets_the_watch() -> None:
    """A reset that is in progress starts again."""
    backend = FakeBackend()
    apply(backend, SetMany(b"b", tuple((b"%05d" % number, b"1") for number in range(PAGE_KEYS + 1))))
    cursor = open_cursor(backend)
    page = cursor.next_batch()
    assert page is not None
    assert not page.complete
    backend.replace_state()
    assert [(batch.reset, batch.complete) for batch in drain(cursor, backend)] == [(True, False), (False, True)]
    backend.replace_state()
    assert [(batch.reset, batch.complete) for batch in drain(cursor, backend)] == [(True, False), (False, True)]


def test_reopened_cursor_resumes() -> None:
    """If it was closed during a reset, the reset starts again."""
    backend = FakeBackend()
    apply(backend, SetMany(b"b", tuple((b"%05d" % number, b"1") for number in range(PAGE_KEYS + 1))))
    cursor = open_cursor(backend)
    cursor.next_batch()
    cursor.close()
    apply(backend, Delete(b"b", (b"00000",)))
    run_now(cursor.open())
    assert [(batch.reset, len(batch.changes)) for batch in drain(cursor, backend)] == [(True, PAGE_KEYS)]
    cursor.close()
    apply(backend, Delete(b"b", (b"00001",)))
    run_now(cursor.open())
    assert drain(cursor, backend) == [Batch(3, (Change("deleted", b"00001"),))]


def test_closing_a_cursor_unregisters_its_watcher() -> None:
    backend = FakeBackend()
    cursor = open_cursor(backend)
    cursor.close()
    cursor.close()
    assert len(backend.watchers) == 0


KEYS = (b"a", b"ab", b"abc", b"b", b"ba", b"c")


def random_command(random: Random) -> Command:
    some = tuple(random.choices(KEYS, k=random.randint(1, 4)))
    value = b"%d" % random.randint(1, 99)
    return random.choice(
        [
            Set(b"b", some[0], value),
            Set(b"other", some[0], value),
            SetWithOptions(b"b", ((some[0], value),), random.randint(1, 9)),
            SetMany(b"b", tuple((key, value) for key in some)),
            Delete(b"b", some),
            Expire(b"b", some[0], random.randint(1, 9)),
            Clear(b"b"),
        ]
    )


@pytest.mark.slow
@pytest.mark.parametrize("bytes_max", [400, 2_000, 1 << 20])
def test_mirror_matches_the_state_after_each_complete_batch(bytes_max: int, monkeypatch: MonkeyPatch) -> None:
    """The mirror equals the state at the batch's revision, and revisions only increase."""
    for seed in range(100):
        random = Random(seed)
        monkeypatch.setattr(module, "PAGE_KEYS", random.randint(1, 3))
        backend = FakeBackend(recent_bytes_max=bytes_max)
        run_now(backend.submit(encode_command(Set(b"other", b"k", b"v"))))
        readers = [Reader(backend, prefix) for prefix in (b"", b"a", b"")]
        # The contents after each command, derived from the changes. An expired key remains until its change event.
        content: dict[bytes, bytes] = {}
        history = {backend.revision: {}}
        for _ in range(100):
            step = random.random()
            if step < 0.5:
                random.choice(readers).take(history)
            elif step < 0.6:
                backend.watchers.dispatch(backend.revision * SECOND)
            elif step < 0.62:
                backend.replace_state()
            else:
                backend.advance_time(1)
                due = KeyValueMachine().next_maintenance(backend.state())
                sweeps = due is not None and due[0] <= backend.cluster_time and random.random() < 0.3
                run_now(
                    backend.submit(due[1] if sweeps and due is not None else encode_command(random_command(random)))
                )
                for change in backend.last_changes:
                    if change.namespace == b"b":
                        apply_change(
                            content, change.kind, change.key, None if change.new is None else record_value(change.new)
                        )
                history[backend.revision] = dict(content)
        backend.watchers.dispatch(1 << 61)
        backend.watchers.dispatch(1 << 62)
        for reader in readers:
            while reader.take(history):
                pass
            assert reader.last == backend.revision


class Reader:
    """A watch consumer that mirrors the bucket as the documentation describes."""

    def __init__(self, backend: FakeBackend, prefix: bytes) -> None:
        self.cursor = open_cursor(backend, prefix)
        self.known: dict[bytes, bytes] = {}
        self.last = 0

    def take(self, history: dict[int, dict[bytes, bytes]]) -> bool:
        batch = self.cursor.next_batch()
        if batch is None:
            return self.cursor.watcher.has_more
        batch.update(self.known)
        if batch.complete:
            content, prefix = history[batch.revision], self.cursor.watcher.prefix
            assert self.known == {key: value for key, value in content.items() if key.startswith(prefix)}
            assert batch.reset or batch.revision > self.last
            self.last = batch.revision
        else:
            assert batch.revision == 0
        return True


def apply_change(known: dict[bytes, bytes], kind: str, key: bytes, value: bytes | None) -> None:
    if kind == "cleared":
        known.clear()
    elif value is None:
        known.pop(key, None)
    else:
        known[key] = value
