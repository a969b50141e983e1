"""Fast failover when the election needs the vote of a member that runs an older version."""

from __future__ import annotations

import pytest

from huton.core.raft import Raft
from huton.core.raft.events import PeerUnreachable, Receive, Timeout
from huton.core.raft.messages import PreVoteReply, RequestVote, TimeoutNow
from huton.core.raft.types import DATA_VERSION, HardState, RaftConfig, Role
from tests.core.raft.harness import (
    ELECTION_NS,
    HEARTBEAT_NS,
    N1,
    N2,
    N3,
    N4,
    NOW,
    append,
    complete_persists,
    pre_vote,
    recovered_state_of,
    sent,
    vote,
)

MISSED = NOW + ELECTION_NS // 2


def make_pre_candidate(*, version=4, size=3, broken=False):
    """Return N1, whose last contact with leader N2 was at ``NOW``, and which starts a pre-vote at ``MISSED``."""
    config = RaftConfig(
        id=N1,
        election_timeout_ns=ELECTION_NS,
        heartbeat_interval_ns=HEARTBEAT_NS,
        silence_ns=ELECTION_NS // 2,
        data_version=DATA_VERSION,
    )
    raft = Raft(
        config, recovered_state_of((), HardState(1), size=size, version=version), lambda: ELECTION_NS, lambda _: False
    )
    raft.step(NOW, append(N2, 1))
    if broken:
        raft.step(NOW, PeerUnreachable(N2))
    raft.step(MISSED, Timeout())
    assert raft.status().role is Role.PRE_CANDIDATE
    return raft


def pre_vote_rejection(sender, **fields):
    return Receive(sender, PreVoteReply(term=1, granted=False, **fields))


def test_older_voters_refusal_counts_as_a_grant_and_its_vote_elects():
    raft = make_pre_candidate()

    effects = complete_persists(raft, raft.step(MISSED, pre_vote_rejection(N3)), MISSED)

    assert sent(effects, N3) == [RequestVote(term=2, last_log_index=0, last_log_term=0, handed_over=True)]
    assert raft.status().role is Role.CANDIDATE
    raft.step(MISSED, vote(N3, 2))
    assert raft.status().role is Role.LEADER


@pytest.mark.parametrize(
    ("setting", "at", "refusals"),
    [
        pytest.param({}, NOW + ELECTION_NS, [pre_vote_rejection(N3)], id="voter had contact since"),
        pytest.param({}, MISSED, [pre_vote_rejection(N3, data_version=5)], id="voter has fast failover"),
        pytest.param({}, MISSED, [pre_vote_rejection(N2), pre_vote_rejection(N3)], id="the leader answers"),
        pytest.param({}, MISSED, [pre_vote_rejection(N3, removed_at=1)], id="this node was removed"),
        pytest.param({"broken": True}, MISSED, [pre_vote_rejection(N3)], id="the connection broke"),
        pytest.param({"version": 1}, MISSED, [pre_vote_rejection(N3)], id="no transfer support"),
        pytest.param({"size": 5}, MISSED, [pre_vote_rejection(N3)], id="no majority"),
    ],
)
def test_refusal_is_respected_in_all_other_cases(setting, at, refusals):
    raft = make_pre_candidate(**setting)

    for refusal in refusals:
        raft.step(at, refusal)

    assert raft.status().term == 1


def test_first_older_voter_that_denies_its_vote_is_asked_to_campaign():
    raft = make_pre_candidate(size=5)
    raft.step(MISSED, pre_vote_rejection(N3))
    complete_persists(raft, raft.step(MISSED, pre_vote_rejection(N4)), MISSED)

    assert sent(raft.step(MISSED, vote(N4, 2, granted=False)), N4) == [TimeoutNow(term=2)]
    assert sent(raft.step(MISSED, vote(N3, 2, granted=False))) == []


def test_pre_vote_refusal_carries_the_data_version():
    raft = make_pre_candidate()
    raft.step(MISSED, append(N2, 1))

    [refusal] = sent(raft.step(MISSED, pre_vote(N3, 2)))

    assert refusal == PreVoteReply(term=1, granted=False, data_version=DATA_VERSION)
