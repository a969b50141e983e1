"""The change history, and how changes are matched to watchers."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.revisions import Revisions
from huton.core.replica.sessions.encoding import NO_SESSION, encode_batch
from huton.core.replica.sessions.table import SessionTable
from huton.core.replica.watchers import (
    COALESCE_NS,
    COALESCE_THRESHOLD_NS,
    QUEUED_BATCHES_MAX,
    SCAN_CHANGES_MAX,
    Watcher,
    Watchers,
)
from huton.core.statemachine import CHANGE_OVERHEAD_BYTES, ApplyContext, StateWriter
from huton.core.storage.overlay import Overlay
from huton.errors import CommandFailed
from tests.core.storage.dict_state import DictState

PROGRESS_INTERVAL_NS = 5_000_000_000


class ChangeSource:
    """Records fake commands that change the keys that a test names."""

    def __init__(self, bytes_max: int = 1 << 30) -> None:
        self.revision = 0
        self.history = ChangeHistory(bytes_max)
        self.watchers = Watchers(self.history, lambda: self.revision, PROGRESS_INTERVAL_NS)

    def change(self, *keys: bytes, namespace: bytes = b"users") -> int:
        self.revision += 1
        for key in keys:
            self.history.newest.record(self.revision, "set", namespace, key, new=b"new", old=None)
        if self.history.newest.size > self.history.segment_bytes:
            self.history.start_segment()
        return self.revision

    def dispatch(self, now: int = 1) -> None:
        self.watchers.dispatch(now)


def pop_all(watcher: Watcher) -> list[int]:
    """Drain *watcher*, and return the revisions of its batches."""
    revisions = []
    while watcher.has_more and not watcher.compacted:
        number = watcher.pop()
        if number is not None:
            revisions.append(watcher.batch(number)[0])
    return revisions


@pytest.fixture
def feed() -> ChangeSource:
    return ChangeSource()


def test_a_watcher_gets_the_batches_in_which_a_key_begins_with_its_prefix(feed: ChangeSource) -> None:
    watcher = feed.watchers.add(b"users", b"a")
    everything = feed.watchers.add(b"users", b"")
    feed.change(b"ada", b"alan", b"bob")
    feed.change(b"bob")
    feed.change(b"ada", namespace=b"others")
    feed.change()
    feed.change(b"a")
    feed.dispatch()
    assert pop_all(watcher) == [1, 5]
    assert pop_all(everything) == [1, 2, 5]


def test_empty_key_matches_all_watchers_of_the_namespace(feed: ChangeSource) -> None:
    watchers = [feed.watchers.add(b"users", prefix) for prefix in (b"", b"a", b"bc")]
    other = feed.watchers.add(b"others", b"")
    feed.change(b"")
    feed.dispatch()
    assert [pop_all(watcher) for watcher in (*watchers, other)] == [[1], [1], [1], []]


def test_a_watch_since_a_revision_gets_all_after_it(feed: ChangeSource) -> None:
    for _ in range(5):
        feed.change(b"k")
    assert pop_all(feed.watchers.add(b"users", b"", since=3)) == [4, 5]
    assert pop_all(feed.watchers.add(b"users", b"", since=0)) == [1, 2, 3, 4, 5]
    assert pop_all(feed.watchers.add(b"users", b"", since=5)) == []


def test_watch_since_a_future_revision_is_compacted(feed: ChangeSource) -> None:
    """Such a revision must come from another cluster."""
    feed.change(b"k")
    assert feed.watchers.add(b"users", b"", since=2).compacted


def test_watch_can_only_start_within_the_retained_history() -> None:
    feed = ChangeSource(bytes_max=2_000)
    for _ in range(20):
        feed.change(b"k")
    since = feed.history.compacted_revision
    assert 0 < since < 20
    assert feed.watchers.add(b"users", b"", since=since - 1).compacted
    assert pop_all(feed.watchers.add(b"users", b"", since=since)) == list(range(since + 1, 21))


def test_the_newest_batch_is_kept_however_long_it_is() -> None:
    feed = ChangeSource(bytes_max=1)
    watcher = feed.watchers.add(b"users", b"")
    for revision in (1, 2, 3):
        feed.change(b"k")
        feed.dispatch()
        assert pop_all(watcher) == [revision]


def test_restored_snapshot_marks_all_watchers_as_compacted(feed: ChangeSource) -> None:
    """Even an idle watcher may have missed changes that the snapshot covers."""
    watcher = feed.watchers.add(b"users", b"")
    feed.change(b"k")
    feed.revision = 10
    feed.history.restore(10)
    feed.dispatch()
    assert watcher.compacted
    assert feed.watchers.add(b"users", b"", since=9).compacted
    assert not feed.watchers.add(b"users", b"", since=10).compacted
    watcher.reset()
    feed.change(b"k")
    feed.dispatch()
    assert pop_all(watcher) == [11]


@pytest.mark.slow
def test_slow_watcher_misses_nothing_while_the_history_has_its_changes(feed: ChangeSource) -> None:
    watcher, rare = feed.watchers.add(b"users", b""), feed.watchers.add(b"users", b"rare")
    count = QUEUED_BATCHES_MAX + 2 * SCAN_CHANGES_MAX
    for number in range(count):
        feed.change(b"rare" if number % 1000 == 0 else b"k", b"k")
        feed.dispatch()
    assert len(watcher._queued) <= QUEUED_BATCHES_MAX
    assert pop_all(rare) == list(range(1, count + 1, 1000))
    got = [watcher.batch(number)[0] for _ in range(100) if (number := watcher.pop()) is not None]
    feed.change(b"k")
    feed.dispatch()
    assert got + pop_all(watcher) == list(range(1, count + 2))


def test_watcher_whose_changes_were_discarded_is_compacted() -> None:
    feed = ChangeSource(bytes_max=2_000)
    watcher, quiet = feed.watchers.add(b"users", b"k"), feed.watchers.add(b"users", b"other")
    for _ in range(20):
        feed.change(b"k")
        feed.dispatch()
    assert watcher.pop() is None
    assert watcher.compacted
    assert quiet.pop() is None
    assert not quiet.compacted


def test_idle_watcher_gets_progress_notifications_when_the_revision_advances(feed: ChangeSource) -> None:
    watcher = feed.watchers.add(b"users", b"other")
    feed.dispatch(now=0)
    feed.change(b"k")
    feed.dispatch(now=PROGRESS_INTERVAL_NS - 1)
    assert not watcher.progress_due
    feed.dispatch(now=PROGRESS_INTERVAL_NS)
    assert watcher.progress_due
    watcher.progress_due = False
    feed.dispatch(now=3 * PROGRESS_INTERVAL_NS)
    assert not watcher.progress_due


def test_idle_watchers_get_progress_notifications_a_few_at_a_time(feed: ChangeSource) -> None:
    """Waking 1,000 at once would delay other requests. A watcher that got changes needs no notification."""
    quiet = [feed.watchers.add(b"users", b"quiet") for _ in range(1_000)]
    busy = feed.watchers.add(b"users", b"a")
    feed.dispatch(now=0)
    feed.change(b"a")

    feed.dispatch(now=PROGRESS_INTERVAL_NS)
    at_once = sum(watcher.progress_due for watcher in quiet)
    for _ in range(100):
        feed.dispatch(now=PROGRESS_INTERVAL_NS)

    assert 0 < at_once < 50
    assert all(watcher.progress_due for watcher in quiet)
    assert not busy.progress_due


def test_a_watcher_is_woken_once_for_each_time_that_it_waits(feed: ChangeSource) -> None:
    watcher = feed.watchers.add(b"locks", b"one")
    feed.dispatch(now=0)
    woken: list[str] = []
    watcher.wait(lambda: woken.append("first"))
    feed.change(b"another", namespace=b"locks")
    feed.dispatch(now=0)
    assert woken == []
    for _ in range(2):
        feed.change(b"one", namespace=b"locks")
        feed.dispatch(now=0)
    assert woken == ["first"]
    watcher.wait(lambda: woken.append("second"))
    assert woken == ["first", "second"]
    watcher.wait(lambda: woken.append("third"))
    feed.watchers.close()
    assert feed.watchers.closed
    assert woken == ["first", "second", "third"]


def test_wake_ups_of_a_busy_watcher_are_coalesced(feed: ChangeSource) -> None:
    """The last changes are delivered too, at the time that ``deadline`` returns."""
    woken: list[int] = []
    busy, quiet = feed.watchers.add(b"users", b"a"), feed.watchers.add(b"users", b"b")
    now, times = 10 * COALESCE_THRESHOLD_NS, 0

    def wait(watcher: Watcher, name: int) -> None:
        pop_all(watcher)
        feed.watchers.coalesce_if_busy(watcher)
        watcher.wait(lambda: woken.append(name))

    feed.dispatch(now)
    wait(busy, 1)
    wait(quiet, 2)
    for _ in range(100):
        now += COALESCE_NS // 10
        feed.change(b"a")
        feed.dispatch(now)
        if woken:
            wait(busy, woken.pop())
            times += 1
    assert 5 < times <= 10
    feed.change(b"b")
    feed.dispatch(now)
    assert woken == [2]
    deadline = feed.watchers.deadline()
    assert deadline is not None
    feed.dispatch(deadline)

    assert woken == [2, 1]
    assert len(pop_all(busy)) < 30
    assert feed.watchers.deadline() is None


def test_removed_watchers_leave_no_state(feed: ChangeSource) -> None:
    watchers = [feed.watchers.add(b"users", prefix) for prefix in (b"", b"a", b"a", b"bc")]
    for watcher in [*watchers, watchers[0]]:
        feed.watchers.remove(watcher)
    assert len(feed.watchers) == 0
    assert feed.watchers._namespaces == {}


KEYS = st.sampled_from([b"a", b"ab", b"abc", b"b", b""])


@given(st.lists(st.one_of(st.lists(KEYS, max_size=3), st.integers(0, 9)), max_size=60), st.integers(300, 3000))
def test_each_watcher_gets_its_batches_once_and_in_order_or_is_compacted(steps: list, bytes_max: int) -> None:
    """In *steps*, an integer selects a watcher that pops one batch, and a list is a command that changes keys."""
    feed = ChangeSource(bytes_max)
    prefixes = [b"", b"a", b"ab", b"b", b"c"]
    watchers = [feed.watchers.add(b"users", prefix, since=0) for prefix in (*prefixes, *prefixes)]
    got: list[list[int]] = [[] for _ in watchers]
    changes: list[list[int]] = [[] for _ in watchers]
    for step in steps:
        if isinstance(step, int):
            number = watchers[step].pop()
            if number is not None:
                got[step].append(watchers[step].batch(number)[0])
            continue
        revision = feed.change(*step)
        for number, watcher in enumerate(watchers):
            if any(not key or key.startswith(watcher.prefix) for key in step):
                changes[number].append(revision)
        if revision % 3:
            feed.dispatch()
    feed.dispatch()
    for number, watcher in enumerate(watchers):
        got[number] += pop_all(watcher)
        assert got[number] == changes[number][: len(got[number])]
        assert watcher.compacted or got[number] == changes[number]


class ChangeRecordingMachine:
    """A state machine whose commands record a change, even if they fail afterwards."""

    def apply(self, context: ApplyContext, command: bytes, state: StateWriter) -> bytes:
        context.changes.record(context.revision, "set", b"users", command, new=command, old=None)
        if command == b"fail":
            raise CommandFailed("as-asked", "as asked")
        return b""


def test_failed_command_records_no_changes() -> None:
    history, state = ChangeHistory(1 << 20), Overlay(DictState())
    sessions = SessionTable(ChangeRecordingMachine(), Revisions(), history, state, idle_ns=1, sessions_max=1)
    for index, command in enumerate((b"one", b"fail", b"two"), start=1):
        sessions.apply(index, 0, encode_batch([(NO_SESSION, 0, [(0, command)])]), state)
    assert [key for _, _, _, key in history.keys(history.first, history.end)] == [b"one", b"two"]
    assert history.newest.size == 2 * (CHANGE_OVERHEAD_BYTES + 3)
