"""Implausible numbers are refused, so that one flipped bit on one member cannot exhaust the cluster's counters."""

from __future__ import annotations

from collections.abc import Callable

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.core.raft import Raft
from huton.core.raft.effects import DropSnapshot, Effect, MessageRefused, Persist
from huton.core.raft.events import Event, Propose, Receive, SnapshotReceived, Timeout
from huton.core.raft.messages import TimeoutNow
from huton.core.raft.types import Entry, EntryKind, Index, RequestId, Term
from huton.core.raft.validation import COUNT_BITS, NUMBER_BITS, is_implausible_jump
from tests.core.raft.harness import (
    ELECTION_NS,
    N2,
    N3,
    NOW,
    acknowledgement,
    append,
    complete_persists,
    make_follower,
    make_leader,
    make_raft,
    make_working_leader,
    of_type,
    pre_vote,
    pre_vote_reply,
    rejection,
    request_vote,
    snapshot_of,
    vote,
)

LAST = (1 << NUMBER_BITS) - 1
YEARS = 1 << 60


def refused(raft: Raft, event: Event, number: int) -> bool:
    """Return whether the only effect of *event* is that it is refused because of *number*."""
    before = raft.status()
    effects: list[Effect] = raft.step(NOW, event)
    assert raft.status() == before
    return [effect.number for effect in of_type(effects, MessageRefused)] == [number] and not of_type(effects, Persist)


@pytest.mark.parametrize("make", [make_follower, make_leader])
@pytest.mark.parametrize(
    "event",
    [
        append(N2, LAST),
        pre_vote(N2, LAST),
        pre_vote_reply(N2, LAST, granted=False),
        request_vote(N2, LAST),
        vote(N2, LAST, granted=False),
        acknowledgement(N2, LAST, 0),
        Receive(N2, TimeoutNow(term=Term(LAST))),
    ],
    ids=lambda event: type(event.message).__name__,
)
def test_implausibly_high_term_is_refused(make: Callable[[], Raft], event: Event) -> None:
    """A member that reached the last possible term could never take part in an election again."""
    assert refused(make(), event, LAST)


@given(st.integers(0, 1 << 40), st.integers(0, NUMBER_BITS - 1))
def test_accepted_bit_flip_leaves_enough_terms(term: int, bit: int) -> None:
    """An accepted term leaves range for all future elections, and lagging members still accept those terms."""
    flipped = term ^ 1 << bit
    if not is_implausible_jump(flipped, term):
        assert not is_implausible_jump(flipped + (1 << 40), 0)
        assert flipped >> COUNT_BITS == 0


def test_counter_above_the_jump_limit_can_still_advance_in_steps() -> None:
    """A member that has adopted a very high number keeps working."""
    far = (1 << COUNT_BITS) + 5

    assert is_implausible_jump(far, 7)
    assert not is_implausible_jump(far + 1, far)
    assert is_implausible_jump(2 * far, far)


def test_large_jump_in_cluster_time_is_refused() -> None:
    """It would expire every key with a TTL. A new member has no such keys, and accepts the time."""
    late = attrs.evolve(append(N2, 1).message, stamp=YEARS)
    entry = Entry(Term(1), EntryKind.NOOP, YEARS, b"")
    follower = make_follower()
    follower.step(NOW, Receive(N2, attrs.evolve(late, stamp=5)))

    assert refused(follower, Receive(N2, late), YEARS)
    assert refused(follower, Receive(N2, attrs.evolve(late, stamp=5, entries=(entry,))), YEARS)

    young = make_raft(log_terms=[1])
    young.state.cluster_time = young.state.log.last_cluster_time = 0
    assert refused(young, Receive(N2, late), YEARS)

    new_member = make_raft()
    assert not of_type(new_member.step(NOW, Receive(N2, late)), MessageRefused)


def test_cluster_time_stops_at_its_ceiling() -> None:
    """Nothing expires any more, but writes still work."""
    raft = make_working_leader(size=1)
    raft.state.cluster_time = LAST - 1
    complete_persists(raft, raft.step(NOW + ELECTION_NS, Timeout()), NOW + ELECTION_NS)
    effects = raft.step(NOW + ELECTION_NS, Propose(((RequestId(1), b"x"),)))

    assert [entry.stamp for persist in of_type(effects, Persist) for entry in persist.entries] == [LAST]


def test_reply_beyond_the_leaders_log_or_round_is_refused() -> None:
    """Otherwise the leader would replicate from beyond the end of its log, and crash."""
    leader = make_leader(log_terms=(1, 1), term=2)
    last = leader.status().last_index

    assert refused(leader, acknowledgement(N2, 2, last + 1), last + 1)
    assert refused(leader, rejection(N2, 2, LAST, hint=(1, 1)), LAST)
    assert refused(leader, acknowledgement(N2, 2, last, round=1), 1)
    assert not of_type(leader.step(NOW, acknowledgement(N2, 2, last)), MessageRefused)


def test_rejection_of_a_message_from_an_earlier_term_is_ignored() -> None:
    """The leader's log was longer in that term, so the rejection may name an index beyond its end."""
    leader = make_leader(log_terms=(1, 1), term=2)
    last = leader.status().last_index
    complete_persists(leader, leader.step(NOW, acknowledgement(N2, 2, last - 1)))
    before = leader.progress[N2].state, leader.progress[N2].next_index

    assert leader.step(NOW, rejection(N2, 2, last + 1, hint=(1, last - 1))) == []
    assert (leader.progress[N2].state, leader.progress[N2].next_index) == before


@pytest.mark.parametrize(
    ("term", "changed", "number"),
    [
        (LAST, {}, LAST),
        (2, {"term": Term(3)}, 3),
        (2, {"stamp": YEARS}, YEARS),
    ],
    ids=["its leader's term", "its own term", "its time"],
)
def test_snapshot_with_implausible_numbers_is_refused(term: int, changed: dict[str, int], number: int) -> None:
    """It would replace log and state. The core asks the driver to drop it."""
    follower = make_follower(term=2, log_terms=(1,))
    snapshot = attrs.evolve(snapshot_of(append(N2, 1, terms=(1, 1)).message.entries, 2), **changed)
    before = follower.status()

    effects = follower.step(NOW, SnapshotReceived(N2, Term(term), snapshot, 7))

    assert effects == [DropSnapshot(7, redundant=False), *of_type(effects, MessageRefused)]
    assert [effect.number for effect in of_type(effects, MessageRefused)] == [number]
    assert follower.status() == before


def test_member_in_contact_with_a_leader_ignores_removal_notices() -> None:
    """Otherwise one corrupt number in an unsolicited reply would stop the node."""
    follower = make_follower(log_terms=(1,))
    replies = pre_vote_reply(N3, 1, granted=False)
    replies = Receive(N3, attrs.evolve(replies.message, removed_at=Index(1 << 20)))

    assert follower.step(NOW, replies) == []
