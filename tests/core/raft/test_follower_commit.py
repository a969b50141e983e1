"""Follower commit: when a follower commits by itself, and how the leader accounts for that."""

from __future__ import annotations

import attrs
import pytest

from huton.core.raft import Raft
from huton.core.raft.configurations import encode_configuration
from huton.core.raft.effects import Apply, Effect, ReadReady
from huton.core.raft.events import DiskSpaceChanged, PersistDeferred, Propose, Receive, Timeout
from huton.core.raft.messages import Stored
from huton.core.raft.types import Entry, EntryKind, Index, NodeId, RequestId, Role, Term
from tests.core.raft.harness import (
    ELECTION_NS,
    N2,
    N3,
    NOW,
    acknowledgement,
    append,
    complete_persists,
    configuration_of,
    make_follower,
    make_working_leader,
    of_type,
    read,
    sent,
    success_reply,
)


def stored(index: int, term: int = 1, sender: NodeId = N2) -> Receive:
    return Receive(sender, Stored(term=Term(term), index=Index(index)))


def forward(leader: Raft, *requesters: NodeId) -> list[Effect]:
    """Append entry 2 as a write that *requesters* forwarded."""
    return leader.step(NOW, Propose(((RequestId(1), b"write"),), requesters))


def announced_indexes(effects: list[Effect], to: NodeId | None = None) -> list[int]:
    return [message.index for message in sent(effects, to) if isinstance(message, Stored)]


def test_requester_gets_stored_once_the_entry_is_durable_on_the_leader() -> None:
    leader = make_working_leader()
    effects = forward(leader, N2)
    assert not announced_indexes(effects)

    effects = complete_persists(leader, effects)

    assert (announced_indexes(effects, N2), announced_indexes(effects, N3)) == ([2], [])


def test_stored_is_not_sent_if_committed_or_without_a_majority() -> None:
    leader = make_working_leader()
    effects = forward(leader, N2)
    leader.step(NOW, acknowledgement(N3, 1, 2))
    assert not announced_indexes(complete_persists(leader, effects))

    leader = make_working_leader(size=5)
    assert not announced_indexes(complete_persists(leader, forward(leader, N2)))


@pytest.mark.parametrize("first", ["own", "leader's"])
def test_a_follower_commits_what_is_on_both_disks(first: str) -> None:
    follower = make_follower()
    effects = follower.step(NOW, append(N2, 1, terms=(1, 1)))
    steps = [lambda: complete_persists(follower, effects), lambda: follower.step(NOW, stored(1))][
        :: 1 if first == "own" else -1
    ]

    steps[0]()
    assert follower.status().commit_index == 0

    assert [len(apply.entries) for apply in of_type(steps[1](), Apply)] == [1]


@pytest.mark.parametrize(
    ("size", "terms", "said"),
    [(5, (2,), stored(1, 2)), (3, (1, 2), stored(1, 2)), (3, (2,), stored(9, 2)), (3, (2,), stored(1, 2, N3))],
    ids=["no majority", "earlier term", "beyond its log", "not by the leader"],
)
def test_invalid_stored_message_commits_nothing(size: int, terms: tuple[int, ...], said: Receive) -> None:
    follower = make_follower(term=2, size=size)
    complete_persists(follower, follower.step(NOW, append(N2, 2, terms=terms)))

    follower.step(NOW, said)

    assert follower.status().commit_index == 0


def test_follower_with_a_full_disk_gets_no_stored_message() -> None:
    """Reads would wait for an entry that the follower cannot accept."""
    leader = make_working_leader()
    leader.step(NOW, Receive(N2, attrs.evolve(success_reply(1, 1), full=True)))

    assert not announced_indexes(complete_persists(leader, forward(leader, N2)))


def test_follower_commit_is_disabled_during_a_membership_change() -> None:
    follower = make_follower()
    change = Entry(Term(1), EntryKind.CONFIGURATION, 1, encode_configuration(configuration_of(2)))
    message = attrs.evolve(append(N2, 1).message, entries=(change,))
    complete_persists(follower, follower.step(NOW, Receive(N2, message)))

    follower.step(NOW, stored(1))

    assert (follower.status().durable_index, follower.status().commit_index) == (1, 0)


def test_previous_leaders_durable_index_is_discarded() -> None:
    """The follower had no space for the entry, and so may have voted for a leader that lacks it."""
    follower = make_follower()
    follower.step(NOW, append(N2, 1, terms=(1,)))
    follower.step(NOW, stored(1))
    complete_persists(follower, follower.step(NOW, PersistDeferred(1)))
    follower.step(NOW, DiskSpaceChanged(has_space=True))

    complete_persists(follower, follower.step(NOW, append(N3, 2, terms=(2,))))

    assert (follower.status().durable_index, follower.status().commit_index) == (1, 0)


@pytest.mark.parametrize("requester", [None, N3])
def test_reads_wait_for_what_a_follower_may_have_committed(requester: NodeId | None) -> None:
    leader = make_working_leader()
    complete_persists(leader, forward(leader, N2))

    effects = leader.step(NOW, read(7, requester=requester, term=1))
    effects += leader.step(NOW, acknowledgement(N3, 1, 1, round=1))
    assert not of_type(effects, ReadReady)

    assert of_type(leader.step(NOW, acknowledgement(N2, 1, 2)), ReadReady) == [ReadReady(RequestId(7), Index(2))]


@pytest.mark.parametrize(
    ("requesters", "full", "leads"), [((N2,), (N2, N3), False), ((N2,), (N2,), True), ((), (N2, N3), True)]
)
def test_leader_steps_down_if_full_disks_block_reads(requesters, full, leads) -> None:
    leader = make_working_leader()
    complete_persists(leader, forward(leader, *requesters))
    for peer in (N2, N3):
        leader.step(NOW, Receive(peer, attrs.evolve(success_reply(1, 1), full=peer in full)))

    leader.step(NOW + ELECTION_NS, Timeout())

    assert (leader.status().role is Role.LEADER) is leads
