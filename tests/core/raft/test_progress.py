"""The leader's progress tracking and flow control for one follower."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.core.raft.progress import Inflights, Progress, ProgressState
from huton.core.raft.types import Index


def make_progress(*, next_index: int = 5, match_index: int = 0, messages: int = 3, bytes_max: int = 100) -> Progress:
    return Progress(Inflights(messages, bytes_max), Index(next_index), Index(match_index))


def test_inflights_are_bounded_in_messages() -> None:
    """``inflight_messages_max`` limits the number of unacknowledged messages."""
    inflights = Inflights(2, 1000)
    inflights.add(Index(1), 1)
    assert not inflights.full
    inflights.add(Index(2), 1)
    assert inflights.full

    inflights.acknowledge(Index(1))

    assert not inflights.full
    assert len(inflights) == 1


def test_inflights_are_bounded_in_bytes() -> None:
    """``inflight_bytes_max`` limits the payload bytes; the last message may exceed it."""
    inflights = Inflights(100, 10)
    inflights.add(Index(1), 9)
    assert not inflights.full
    inflights.add(Index(2), 9)
    assert inflights.full

    inflights.acknowledge(Index(1))
    assert not inflights.full
    inflights.add(Index(3), 1)
    assert inflights.full
    inflights.clear()

    assert not inflights.full
    assert len(inflights) == 0


def test_window_grows_again_after_a_rejection() -> None:
    """It starts at one message and grows by one per acknowledgement up to the limit, like TCP slow start."""
    inflights = Inflights(5, 1000)
    inflights.reset_window()
    last, at_once = 0, []
    for _ in range(5):
        started = last
        while not inflights.full:
            last += 1
            inflights.add(Index(last), 1)
        at_once.append(last - started)
        inflights.acknowledge(Index(last))

    assert at_once == [1, 2, 4, 5, 5]


@given(st.lists(st.tuples(st.integers(1, 4), st.integers(0, 30)), max_size=12), st.integers(0, 40))
def test_an_acknowledgement_frees_all_that_it_covers(sent: list[tuple[int, int]], match: int) -> None:
    """An acknowledgement frees the slots and bytes of all messages that end at or below its index."""
    inflights = Inflights(1000, 50)
    last = 0
    left = []
    for count, size in sent:
        last += count
        inflights.add(Index(last), size)
        if last > match:
            left.append(size)

    inflights.acknowledge(Index(match))

    assert len(inflights) == len(left)
    assert inflights.full == (sum(left) >= 50)


def test_match_index_never_goes_back() -> None:
    """A delayed acknowledgement does not lower the match index."""
    progress = make_progress(next_index=9)

    assert progress.acknowledge(Index(6))
    assert not progress.acknowledge(Index(3))
    assert not progress.acknowledge(Index(6))

    assert progress.match_index == 6


@pytest.mark.parametrize("next_index", [0, 1, 4, 6, 7, 8])
def test_next_index_stays_above_match_index(next_index: int) -> None:
    """Invariant: 0 <= match_index < next_index, wherever a hint points."""
    progress = make_progress(next_index=9)
    progress.acknowledge(Index(6))

    progress.become_probe(Index(next_index))

    assert progress.next_index == max(next_index, 7)
    assert progress.state is ProgressState.PROBE


def test_an_acknowledgement_starts_the_pipeline() -> None:
    """The leader probes until the logs match, and then replicates from there."""
    progress = make_progress(next_index=5)
    progress.become_probe(Index(3))
    progress.probe_sent = True

    progress.acknowledge(Index(2))

    assert (progress.state, progress.probe_sent, progress.next_index) == (ProgressState.REPLICATE, False, 3)


def test_entries_that_the_follower_is_still_syncing_are_not_resent() -> None:
    """A new leader's probe matches, but the follower acknowledges less because its disk is behind."""
    progress = make_progress(next_index=5)

    progress.acknowledge(Index(2))

    assert (progress.match_index, progress.next_index) == (2, 5)


def test_acknowledgement_does_not_lower_next_index_while_pipelining() -> None:
    """A reply to an earlier message does not make the leader resend entries in flight."""
    progress = make_progress()
    progress.acknowledge(Index(4))
    progress.next_index = Index(9)

    progress.acknowledge(Index(6))

    assert progress.next_index == 9


def test_probe_clears_the_messages_in_flight() -> None:
    """After a rejection or a disconnect, those messages are considered lost."""
    progress = make_progress(messages=1)
    progress.acknowledge(Index(4))
    progress.inflights.add(Index(5), 10)
    progress.reading_from = Index(6)
    assert progress.inflights.full

    progress.become_probe(Index(5))

    assert not progress.inflights.full
    assert progress.reading_from is None
    assert not progress.probe_sent
