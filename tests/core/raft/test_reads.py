"""ReadIndex: linearizable reads without a log entry. Source: thesis §6.4."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from huton.core.raft import Raft
from huton.core.raft.effects import Effect, FailureReason, Persist, ReadReady, RequestRejected
from huton.core.raft.events import Persisted, Timeout
from huton.core.raft.messages import AppendEntriesReply
from huton.core.raft.reads import READS_MAX
from huton.core.raft.types import Index, NodeId, RequestId, Role
from tests.core.raft.harness import (
    ELECTION_NS,
    HEARTBEAT_NS,
    N1,
    N2,
    N3,
    N4,
    N5,
    NOW,
    acknowledgement,
    append,
    appends,
    complete_persists,
    make_candidate,
    make_follower,
    make_leader,
    make_raft,
    make_working_leader,
    of_type,
    pre_vote_reply,
    propose,
    read,
    rejection,
    sent,
    success_reply,
    vote,
)
from tests.core.raft.minicluster import Cluster


def ready(effects: list[Effect]) -> list[tuple[int, int]]:
    """Return (id, index) of the reads that *effects* answer."""
    return [(answer.id, answer.index) for answer in of_type(effects, ReadReady)]


def test_a_read_costs_one_round_and_no_log_entry() -> None:
    """Thesis §6.4: 'The leader needs to make sure it has not been superseded by a newer leader of which it is
    unaware. It issues a new round of heartbeats and waits for their acknowledgments from a majority.'
    """
    raft = make_working_leader()

    effects = raft.step(NOW, read(7))
    assert of_type(effects, Persist) == []
    assert [(message.round, message.entries) for message in appends(effects)] == [(1, ()), (1, ())]
    assert ready(effects) == []

    assert ready(raft.step(NOW, acknowledgement(N2, 1, 1, round=1))) == [(7, 1)]


def test_forwarded_read_needs_no_round_in_a_cluster_of_three() -> None:
    """The sender was in the leader's term after the reads began, so no majority had elected another leader."""
    raft = make_working_leader(term=3)

    effects = raft.step(NOW, read(7, 8, requester=N2, term=3))
    assert ready(effects) == [(7, raft.state.commit_index), (8, raft.state.commit_index)]
    assert appends(effects) == []


def test_other_reads_still_need_a_round() -> None:
    """Covers local reads, senders in another term, non-voting senders, and larger clusters."""
    three, five = make_working_leader(term=3), make_working_leader(term=3, size=5)
    for raft, event in (
        (three, read(1)),
        (three, read(2, requester=N2, term=2)),
        (three, read(3, requester=N2)),
        (three, read(4, requester=N4, term=3)),
        (five, read(5, requester=N2, term=3)),
    ):
        assert ready(raft.step(NOW, event)) == []
    assert len(three.state.reads_waiting) + len(three.state.read_rounds[0].requests) == 4


def test_forwarded_read_waits_for_a_commit_in_the_leaders_term() -> None:
    raft = make_leader(term=3, log_terms=(1, 2))

    assert ready(raft.step(NOW, read(7, requester=N2, term=3))) == []


def test_a_read_waits_for_a_commit_of_the_leaders_own_term() -> None:
    """Thesis §6.4, step 1: 'If the leader has not yet marked an entry from its current term committed, it waits
    until it has done so.' Before that it may not know what is committed.
    """
    raft = make_leader(term=3, log_terms=(1, 2))

    effects = raft.step(NOW, read(7))
    effects += raft.step(NOW, acknowledgement(N2, 3, 2))
    effects += raft.step(NOW, acknowledgement(N3, 3, 2))
    assert ready(effects) == []

    effects = raft.step(NOW, acknowledgement(N2, 3, 3))
    assert ready(effects) == []
    assert {message.round for message in appends(effects)} == {1}
    assert ready(raft.step(NOW, acknowledgement(N2, 3, 3, round=1))) == [(7, 3)]


def test_replies_to_earlier_rounds_do_not_confirm() -> None:
    """A reply to a heartbeat from before the read does not prove leadership after it (etcd #7331)."""
    raft = make_working_leader()
    raft.step(NOW, read(1))
    raft.step(NOW, acknowledgement(N2, 1, 1, round=1))

    raft.step(NOW, read(2))
    effects = raft.step(NOW, acknowledgement(N2, 1, 1, round=1))
    effects += raft.step(NOW, acknowledgement(N3, 1, 1, round=1))
    effects += raft.step(NOW, acknowledgement(N3, 1, 1, round=0))
    assert ready(effects) == []

    assert ready(raft.step(NOW, acknowledgement(N3, 1, 1, round=2))) == [(2, 1)]


def test_reads_that_come_during_a_round_wait_for_the_next() -> None:
    """Reads are batched: one round is in progress, and all later reads share the next one."""
    raft = make_working_leader()

    effects = raft.step(NOW, read(1, 2))
    effects += raft.step(NOW, read(3))
    effects += raft.step(NOW, read(4))
    assert {message.round for message in appends(effects)} == {1}

    effects = raft.step(NOW, acknowledgement(N2, 1, 1, round=1))
    assert ready(effects) == [(1, 1), (2, 1)]
    assert {message.round for message in appends(effects)} == {2}
    assert ready(raft.step(NOW, acknowledgement(N3, 1, 1, round=2))) == [(3, 1), (4, 1)]


@pytest.mark.parametrize(("size", "needed"), [(2, 1), (3, 1), (4, 2), (5, 2)])
def test_a_majority_confirms(size: int, needed: int) -> None:
    """Thesis §6.4: 'acknowledgments from a majority of the cluster', which includes the leader."""
    raft = make_working_leader(size=size)
    raft.step(NOW, read(1))

    peers = [N2, N3, N4, N5][:needed]
    for peer in peers[:-1]:
        assert ready(raft.step(NOW, acknowledgement(peer, 1, 1, round=1))) == []
    for _ in range(3):  # repeated replies from one follower count once
        for peer in peers[:-1]:
            assert ready(raft.step(NOW, acknowledgement(peer, 1, 1, round=1))) == []

    assert ready(raft.step(NOW, acknowledgement(peers[-1], 1, 1, round=1))) == [(1, 1)]


def test_non_members_do_not_confirm() -> None:
    """Thesis §6.4: only members count towards the majority."""
    raft = make_working_leader(size=3)
    raft.step(NOW, read(1))

    effects = raft.step(NOW, acknowledgement(N4, 1, 1, round=1))
    effects += raft.step(NOW, acknowledgement(N5, 1, 1, round=1))

    assert ready(effects) == []


def test_a_rejection_confirms_as_well() -> None:
    """Any reply in the same term that echoes the round confirms it. A follower that rejects an entry has not
    voted for another leader either.
    """
    raft = make_working_leader()
    raft.step(NOW, propose(b"x"))
    raft.step(NOW, read(1))

    assert ready(raft.step(NOW, rejection(N2, 1, 2, hint=(1, 1), round=1))) == [(1, 1)]


def test_reply_from_an_earlier_term_does_not_confirm() -> None:
    """Round numbers restart in every term."""
    raft = make_working_leader(term=4)
    raft.step(NOW, read(1))

    effects = raft.step(NOW, acknowledgement(N2, 3, 1, round=9))
    effects += raft.step(NOW, acknowledgement(N3, 3, 1, round=9))

    assert ready(effects) == []


def test_a_read_sees_what_was_committed_when_it_was_asked() -> None:
    """Thesis §6.4, step 2: 'The leader saves its current commit index in a local variable readIndex.'"""
    raft = make_working_leader()
    complete_persists(raft, raft.step(NOW, propose(b"x")))
    raft.step(NOW, acknowledgement(N2, 1, 2))

    raft.step(NOW, read(1))

    assert ready(raft.step(NOW, acknowledgement(N3, 1, 1, round=1))) == [(1, 2)]


def test_a_single_voter_answers_at_once() -> None:
    """A sole voter is a majority by itself."""
    raft = make_leader(size=1)

    assert ready(raft.step(NOW, read(1, 2))) == [(1, 1), (2, 1)]


def test_a_single_voter_still_waits_for_its_own_terms_commit() -> None:
    """Thesis §6.4, step 1: with one voter, that commit depends only on the disk."""
    raft = make_raft(size=1)
    raft.step(NOW - ELECTION_NS, Timeout())
    raft.step(NOW, Timeout())
    raft.step(NOW, Persisted(1))
    assert raft.status().role is Role.LEADER

    assert ready(raft.step(NOW, read(1))) == []

    assert ready(raft.step(NOW, Persisted(2))) == [(1, 1)]


@pytest.mark.parametrize("make", [make_raft, make_follower, make_candidate])
def test_non_leaders_reject_reads(make: Callable[[], Raft]) -> None:
    """The rejection names the leader, if the node knows it."""
    raft = make()

    effects = raft.step(NOW, read(1, 2))

    assert of_type(effects, RequestRejected) == [
        RequestRejected(RequestId(id), FailureReason.NOT_LEADER, raft.status().leader) for id in (1, 2)
    ]


@pytest.mark.parametrize("leader", [None, N3])
def test_leader_that_steps_down_rejects_pending_reads(leader: NodeId | None) -> None:
    """Each read gets exactly one result, whether it is in the current round or waits for the next."""
    raft = make_working_leader()
    raft.step(NOW, read(1, 2))
    raft.step(NOW, read(3))

    effects = raft.step(NOW, append(N3, 2) if leader else vote(N3, 2, granted=False))
    effects += raft.step(NOW, acknowledgement(N2, 1, 1, round=1))

    assert sorted(of_type(effects, RequestRejected), key=lambda answer: answer.id) == [
        RequestRejected(RequestId(id), FailureReason.NOT_LEADER, leader) for id in (1, 2, 3)
    ]
    assert ready(effects) == []


def test_a_lost_round_is_repeated_by_heartbeats() -> None:
    """Every message carries the newest round."""
    raft = make_working_leader()
    raft.step(NOW, read(1))

    effects = raft.step(NOW + HEARTBEAT_NS, Timeout())

    assert [message.round for message in appends(effects)] == [1, 1]
    assert ready(raft.step(NOW + HEARTBEAT_NS, acknowledgement(N2, 1, 1, round=1))) == [(1, 1)]


def test_entries_carry_the_round_too() -> None:
    """A busy leader needs no extra heartbeats, because replies to entries confirm the round."""
    raft = make_working_leader()
    raft.step(NOW, read(1))

    [message] = appends(raft.step(NOW, propose(b"x")), N2)

    assert (message.round, len(message.entries)) == (1, 1)


def test_followers_echo_the_newest_round_of_their_leader() -> None:
    """The reply carries the highest round received from this leader, even after a delayed older message."""
    raft = make_follower()

    effects = raft.step(NOW, append(N2, 1, round=4))
    effects += raft.step(NOW, append(N2, 1, round=3))
    effects += raft.step(NOW, append(N2, 1, prev=(1, 9), round=5))

    assert [m.round for m in sent(effects) if isinstance(m, AppendEntriesReply)] == [4, 4, 5]


def test_a_new_leaders_rounds_start_over() -> None:
    """A round received from a previous leader is not echoed to the new one."""
    raft = make_follower()
    raft.step(NOW, append(N2, 1, round=40))

    effects = complete_persists(raft, raft.step(NOW, append(N3, 2, round=1)))

    assert sent(effects) == [success_reply(2, 0, round=1)]


def test_waiting_reads_are_limited() -> None:
    """A leader that cannot commit rejects reads beyond ``READS_MAX``; they can be retried."""
    raft = make_leader()
    taken = raft.step(NOW, read(*range(1, READS_MAX)))
    assert of_type(taken, RequestRejected) == []

    over = raft.step(NOW, read(READS_MAX, READS_MAX + 1, READS_MAX + 2))

    assert [(rejected.id, rejected.reason) for rejected in of_type(over, RequestRejected)] == [
        (READS_MAX + 1, FailureReason.NOT_LEADER),
        (READS_MAX + 2, FailureReason.NOT_LEADER),
    ]


def test_candidate_echoes_no_round_from_an_earlier_term() -> None:
    """The previous leader may win the new term, and would mistake the echo for a confirmation."""
    raft = make_raft(log_terms=(1,), term=1)
    raft.step(NOW, append(N2, 1, prev=(1, 1), round=50))
    late = append(N2, 1, prev=(1, 1), round=50)
    timeout = raft.deadline()
    assert timeout is not None
    raft.step(timeout, Timeout())
    complete_persists(raft, raft.step(timeout, pre_vote_reply(N3, 2)), timeout)
    assert raft.status().role is Role.CANDIDATE

    (refused,) = sent(raft.step(timeout, late))

    assert isinstance(refused, AppendEntriesReply)
    assert (refused.term, refused.success, refused.round) == (2, False, 0)


def test_deposed_leader_cannot_serve_a_read() -> None:
    """This holds even before it knows that another leader was elected."""
    cluster = Cluster()
    cluster.elect(N1)
    cluster.network.clear()
    cluster.timeout(N2)
    cluster.settle(N2, N3)
    while cluster.servers[N2].role is not Role.LEADER:
        cluster.timeout(N2)
        cluster.settle(N2, N3)
    cluster.propose(N2)
    cluster.settle(N2, N3)

    [request] = cluster.read(N1)
    cluster.settle()

    [answer] = cluster.results[request]
    assert isinstance(answer, RequestRejected)
    assert cluster.servers[N1].role is Role.FOLLOWER


def test_the_read_index_may_be_ahead_of_what_is_applied() -> None:
    """The core emits ``ReadReady`` without waiting for the index to be applied; the caller waits for that."""
    raft = make_working_leader(applies=False)

    raft.step(NOW, read(1))

    assert raft.status().applied == 0
    assert of_type(raft.step(NOW, acknowledgement(N2, 1, 1, round=1)), ReadReady) == [ReadReady(RequestId(1), Index(1))]
    assert raft.status().leader == N1
