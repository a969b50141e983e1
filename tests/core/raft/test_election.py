"""Pre-vote, leader stickiness and check-quorum: huton's additions to §5.2 of the paper.

Source: thesis §9.6 (pre-vote), §4.2.3 (stickiness), §6.2 (check-quorum).
"""

from __future__ import annotations

from collections.abc import Callable

import pytest

from huton.core.raft import Raft
from huton.core.raft.effects import Persist, RoleChanged
from huton.core.raft.events import PeerRestarted, PeerUnreachable, Persisted, Receive, Timeout
from huton.core.raft.messages import AppendEntries, PreVote, PreVoteReply, RequestVote, RequestVoteReply
from huton.core.raft.types import HardState, NodeId, Role, Term
from tests.core.raft.harness import (
    BOOTED_AT,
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
    campaign,
    complete_persists,
    make_candidate,
    make_follower,
    make_leader,
    make_raft,
    make_working_leader,
    of_type,
    peers_of,
    pre_campaign,
    pre_vote,
    pre_vote_reply,
    propose,
    rejection,
    rejection_reply,
    request_vote,
    sent,
    success_reply,
    vote,
)
from tests.core.raft.minicluster import Cluster

# ------------------------------------------------------------ campaigning on a slow disk


def test_candidate_with_a_disk_slower_than_an_election_can_still_win() -> None:
    """R2: its own vote counts once durable. Restarting the campaign before that would delay the vote forever."""
    raft = make_raft(size=3)
    pre_campaign(raft)
    effects = raft.step(NOW, pre_vote_reply(N2, 1))
    (persist,) = of_type(effects, Persist)

    now = NOW
    for _ in range(5):
        now = raft.deadline() or now
        assert raft.step(now, Timeout()) == []
    assert raft.status().term == 1

    effects = raft.step(now, Persisted(persist.seq))
    assert [type(message) for message in sent(effects)] == [RequestVote, RequestVote]
    raft.step(now, vote(N2, 1))
    assert raft.status().role is Role.LEADER


# ------------------------------------------------------------ asking for pre-votes


def test_a_pre_candidate_asks_for_the_next_term_and_keeps_its_own() -> None:
    """Thesis §9.6: 'a candidate only increments its term if it first learns from a majority of the cluster that
    they would be willing to grant the candidate their votes.'
    """
    raft = make_raft(log_terms=(1, 2), term=4)

    effects = pre_campaign(raft)

    assert (raft.status().role, raft.status().term, raft.status().leader) == (Role.PRE_CANDIDATE, 4, None)
    for peer in peers_of(raft):
        [message] = sent(effects, peer)
        assert isinstance(message, PreVote)
        assert (message.term, message.last_log_index, message.last_log_term) == (5, 2, 2)


@pytest.mark.parametrize(("size", "needed"), [(1, 0), (2, 1), (3, 1), (4, 2), (5, 2)])
def test_a_majority_of_pre_votes_starts_the_campaign(size: int, needed: int) -> None:
    """Thesis §9.6: the pre-candidate needs a majority, and counts its own vote."""
    raft = make_raft(size=size)
    pre_campaign(raft)

    for peer in peers_of(raft)[:needed]:
        assert (raft.status().role, raft.status().term) == (Role.PRE_CANDIDATE, 0)
        raft.step(NOW, pre_vote_reply(peer, 1))

    assert (raft.status().role, raft.status().term) == (Role.CANDIDATE, 1)


def test_partitioned_member_does_not_raise_its_term() -> None:
    """Thesis §9.6: Pre-Vote 'prevents a partitioned server from disrupting the cluster when it rejoins'."""
    cluster = Cluster()
    cluster.elect(N1)
    for _ in range(20):
        cluster.timeout(N3)
        cluster.settle(N3)
    assert cluster.servers[N3].hard_state.term == 1
    cluster.elect(N1, N2)  # N1 has stepped down in the meantime
    term = cluster.servers[N1].hard_state.term

    for _ in range(20):
        cluster.timeout(N1)
        cluster.settle()

    assert cluster.servers[N1].role is Role.LEADER
    assert {server.hard_state.term for server in cluster.servers.values()} == {term}


@pytest.mark.parametrize("role", [Role.PRE_CANDIDATE, Role.CANDIDATE])
def test_majority_of_rejections_ends_the_campaign(role: Role) -> None:
    """The node becomes a follower, and campaigns again after a new timeout."""
    raft = make_candidate(size=3)
    refused = vote
    if role is Role.PRE_CANDIDATE:
        raft = make_raft(term=1)
        pre_campaign(raft)
        refused = pre_vote_reply

    raft.step(NOW, refused(N2, 1, granted=False))
    assert raft.status().role is role
    raft.step(NOW, refused(N3, 1, granted=False))

    assert (raft.status().role, raft.status().term) == (Role.FOLLOWER, 1)
    assert raft.deadline() == NOW + ELECTION_NS


def test_each_pre_vote_starts_with_no_votes() -> None:
    """Grants from an earlier pre-vote for the same term are discarded (etcd #8346)."""
    raft = make_raft(size=5)
    pre_campaign(raft)
    raft.step(NOW, pre_vote_reply(N2, 1))
    raft.step(NOW + ELECTION_NS, Timeout())
    assert raft.status().role is Role.PRE_CANDIDATE

    raft.step(NOW + ELECTION_NS, pre_vote_reply(N3, 1))
    assert raft.status().role is Role.PRE_CANDIDATE
    raft.step(NOW + ELECTION_NS, pre_vote_reply(N4, 1))

    assert raft.status().role is Role.CANDIDATE


def test_grants_for_another_term_do_not_count() -> None:
    """A pre-vote that was granted for another term does not count for this one."""
    raft = make_raft(term=5)
    pre_campaign(raft)

    for term in (1, 5, 7):
        raft.step(NOW, pre_vote_reply(N2, term))
        raft.step(NOW, pre_vote_reply(N3, term))

    assert (raft.status().role, raft.status().term) == (Role.PRE_CANDIDATE, 5)


def test_votes_from_an_earlier_campaign_do_not_count() -> None:
    """A candidate that times out starts a new pre-vote, and ignores late votes for its last term."""
    raft = make_candidate()
    raft.step(NOW + ELECTION_NS, Timeout())
    raft.step(NOW + ELECTION_NS, vote(N2, 1))
    assert raft.status().role is Role.PRE_CANDIDATE
    raft.step(NOW + ELECTION_NS, pre_vote_reply(N2, 2))
    assert (raft.status().role, raft.status().term) == (Role.CANDIDATE, 2)

    raft.step(NOW + ELECTION_NS, vote(N2, 1))
    raft.step(NOW + ELECTION_NS, vote(N3, 1))

    assert raft.status().role is Role.CANDIDATE


# ----------------------------------------------------------- answering pre-votes


@pytest.mark.parametrize(
    ("last_log", "granted"), [((2, 3), True), ((2, 4), True), ((3, 1), True), ((2, 2), False), ((1, 9), False)]
)
def test_pre_votes_go_to_logs_that_are_up_to_date(last_log: tuple[int, int], granted: bool) -> None:
    """Thesis §9.6: granted 'if the candidate's log is sufficiently up-to-date' (and there is no leader)."""
    raft = make_raft(log_terms=(1, 2, 2), term=2)

    [reply] = sent(raft.step(NOW, pre_vote(N2, 3, last_log=last_log)))

    assert reply == PreVoteReply(term=Term(3 if granted else 2), granted=granted)


def test_granting_a_pre_vote_changes_nothing() -> None:
    """Thesis §9.6: term, vote and timer are unchanged, and two nodes may get a grant for the same term."""
    raft = make_raft(term=1)
    raft.step(BOOTED_AT, Timeout())
    before, deadline = raft.status(), raft.deadline()

    effects = raft.step(NOW - 1, pre_vote(N2, 5))
    effects += raft.step(NOW - 1, pre_vote(N3, 5))

    granted = PreVoteReply(term=Term(5), granted=True)
    assert sent(effects) == [granted, granted]
    assert of_type(effects, Persist) == []
    assert (raft.status(), raft.deadline()) == (before, deadline)


def test_a_pre_vote_does_not_use_up_the_vote() -> None:
    """After granting a pre-vote, the node still votes for the first candidate that asks."""
    raft = make_raft(term=1)
    raft.step(NOW, pre_vote(N2, 2))

    effects = complete_persists(raft, raft.step(NOW, request_vote(N3, 2)))

    assert sent(effects) == [RequestVoteReply(term=Term(2), granted=True)]


def test_a_voter_that_has_voted_may_grant_a_pre_vote_for_a_later_term() -> None:
    """A vote is binding only in its own term."""
    raft = make_raft(term=1, voted_for=N3)

    assert sent(raft.step(NOW, pre_vote(N2, 2))) == [PreVoteReply(term=Term(2), granted=True)]


@pytest.mark.parametrize("term", [1, 2, 3])
def test_pre_vote_for_a_past_term_is_rejected_with_the_current_term(term: int) -> None:
    """The lagging sender learns the current term from the reply."""
    raft = make_raft(term=3)

    assert sent(raft.step(NOW, pre_vote(N2, term, last_log=(9, 9)))) == [PreVoteReply(term=Term(3), granted=False)]


@pytest.mark.parametrize("make", [make_follower, make_leader])
def test_pre_vote_is_rejected_while_in_contact_with_a_leader(make: Callable[[], Raft]) -> None:
    """Thesis §9.6: a grant requires that 'the voters have not received heartbeats from a valid leader for at least
    a baseline election timeout'. The leader itself always rejects.
    """
    raft = make()

    [reply] = sent(raft.step(NOW + ELECTION_NS - 1, pre_vote(N3, 2, last_log=(9, 9))), N3)

    assert reply == PreVoteReply(term=Term(1), granted=False)


def test_a_follower_grants_once_its_leader_was_silent_for_a_minimum_timeout() -> None:
    """§4.2.3: the *minimum* election timeout applies, not this follower's longer random one."""
    raft = make_raft(term=1, timeouts=lambda: 2 * ELECTION_NS)
    raft.step(NOW, append(N2, 1))

    [reply] = sent(raft.step(NOW + ELECTION_NS, pre_vote(N3, 2)))

    assert raft.status().role is Role.FOLLOWER
    assert reply == PreVoteReply(term=Term(2), granted=True)


def test_silent_leader_is_detected_in_less_than_an_election_timeout() -> None:
    """Both the campaign timer and leader stickiness use the shorter ``silence_ns``."""
    raft = make_raft(term=1, timeouts=lambda: 3 * ELECTION_NS // 2, silence_ns=ELECTION_NS // 2)
    raft.step(NOW, append(N2, 1))

    [refused] = sent(raft.step(NOW + ELECTION_NS // 2 - 1, pre_vote(N3, 2)))
    [granted] = sent(raft.step(NOW + ELECTION_NS // 2, pre_vote(N3, 2)))

    assert (refused.granted, granted.granted) == (False, True)
    assert raft.deadline() == NOW + 9 * ELECTION_NS // 16
    raft.step(raft.deadline(), Timeout())
    assert raft.deadline() == NOW + 9 * ELECTION_NS // 16 + 3 * ELECTION_NS // 2


@pytest.mark.parametrize(
    ("silence", "longest"),
    [(ELECTION_NS // 2, 5 * ELECTION_NS // 8), (ELECTION_NS, 2 * ELECTION_NS)],
    ids=["half", "paper"],
)
def test_maximum_timeout_for_a_silent_leader(silence, longest) -> None:
    raft = make_raft(term=1, timeouts=lambda: 2 * ELECTION_NS, silence_ns=silence)

    raft.step(NOW, append(N2, 1))

    assert raft.deadline() == NOW + longest


@pytest.mark.parametrize(
    ("rival", "last_log", "continues"),
    [(N1, (1, 1), False), (N3, (1, 1), True), (N3, (1, 2), False), (N1, (0, 0), True), (N4, (1, 2), True)],
    ids=["lower id", "higher id", "longer log", "shorter log", "no voter"],
)
def test_pre_vote_tie_is_broken_by_log_and_node_id(rival, last_log, continues) -> None:
    raft = make_raft(N2, log_terms=(1,))
    pre_campaign(raft)

    raft.step(NOW, pre_vote(rival, 2, last_log=last_log))
    raft.step(NOW, pre_vote_reply(N3, 2))

    assert raft.status().role is (Role.CANDIDATE if continues else Role.FOLLOWER)


@pytest.mark.parametrize("event", [PeerUnreachable(N2), PeerRestarted(N2)])
def test_follower_disconnected_from_its_leader_grants_votes_and_campaigns_early(
    event: PeerUnreachable | PeerRestarted,
) -> None:
    """A crashed process drops all its connections, so followers need not wait for an election timeout."""
    raft = make_follower(leader=N2)
    raft.step(NOW + 1, event)

    [reply] = sent(raft.step(NOW + 2, pre_vote(N3, 2)), N3)
    raft.step(NOW + 1 + 2 * HEARTBEAT_NS - 1, Timeout())
    assert raft.status().role is Role.FOLLOWER
    effects = raft.step(NOW + 1 + 2 * HEARTBEAT_NS, Timeout())

    assert reply == PreVoteReply(term=Term(2), granted=True)
    assert isinstance(sent(effects, N3)[0], PreVote)


def test_campaigns_after_a_disconnect_are_staggered() -> None:
    """Each follower waits for a random time, but never longer than its normal timeout."""
    deadlines = []
    for timeout in (ELECTION_NS, 3 * ELECTION_NS // 2, 2 * ELECTION_NS):
        raft = make_raft(term=1, timeouts=lambda timeout=timeout: timeout)
        raft.step(NOW, append(N2, 1))
        raft.step(NOW, PeerUnreachable(N2))
        deadlines.append(raft.deadline())

    assert deadlines == [NOW + 2 * HEARTBEAT_NS + part * ELECTION_NS // 16 for part in (0, 1, 2)]


def test_message_from_the_leader_cancels_the_early_campaign() -> None:
    """Only the outgoing connection broke; the leader's messages arrive on another one."""
    raft = make_follower(leader=N2)
    raft.step(NOW + 1, PeerUnreachable(N2))
    raft.step(NOW + 2, append(N2, 1))

    [reply] = sent(raft.step(NOW + 3, pre_vote(N3, 2)), N3)

    assert reply == PreVoteReply(term=Term(1), granted=False)
    assert raft.deadline() == NOW + 2 + ELECTION_NS


def test_disconnect_from_another_follower_is_ignored() -> None:
    """It does not indicate that the leader has failed."""
    raft = make_follower(leader=N2)
    raft.step(NOW + 1, PeerUnreachable(N3))

    [reply] = sent(raft.step(NOW + 2, pre_vote(N3, 2)), N3)

    assert reply == PreVoteReply(term=Term(1), granted=False)
    assert raft.deadline() == NOW + ELECTION_NS


def test_candidates_grant_pre_votes() -> None:
    """Without a leader, any up-to-date log gets the pre-vote, even from another candidate."""
    for raft in (make_candidate(), make_raft(term=1)):
        if raft.status().role is Role.FOLLOWER:
            pre_campaign(raft)
        assert sent(raft.step(NOW, pre_vote(N3, 2))) == [PreVoteReply(term=Term(2), granted=True)]


@pytest.mark.parametrize("role", [Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE, Role.LEADER])
def test_rejected_pre_vote_conveys_the_higher_term(role: Role) -> None:
    """A lagging member adopts the term from the rejection, in any role (openraft #1796)."""
    raft = make_raft(term=1)
    if role is Role.PRE_CANDIDATE:
        pre_campaign(raft)
    elif role is not Role.FOLLOWER:
        raft = make_candidate() if role is Role.CANDIDATE else make_leader()
    assert raft.status().role is role

    effects = raft.step(NOW, pre_vote_reply(N2, 7, granted=False))

    assert (raft.status().role, raft.status().term) == (Role.FOLLOWER, 7)
    assert [persist.hard_state for persist in of_type(effects, Persist)] == [HardState(Term(7), None)]


def test_granted_pre_vote_does_not_change_the_term() -> None:
    """The reply carries the requested term, which no node has entered yet."""
    raft = make_leader()

    assert raft.step(NOW, pre_vote_reply(N2, 7)) == []
    assert (raft.status().role, raft.status().term) == (Role.LEADER, 1)


@pytest.mark.parametrize("make", [make_candidate, make_leader, make_follower])
def test_a_pre_vote_never_changes_the_term(make: Callable[[], Raft]) -> None:
    """etcd: 'Never change our term in response to a PreVote.'"""
    raft = make()
    before = raft.status()

    raft.step(NOW, pre_vote(N2, 99, last_log=(98, 98)))

    assert raft.status() == before


# ------------------------------------------------------------------ stickiness


@pytest.mark.parametrize(("after", "granted"), [(0, False), (ELECTION_NS - 1, False), (ELECTION_NS, True)])
def test_votes_are_denied_while_in_contact_with_a_leader(after: int, granted: bool) -> None:
    """Thesis §4.2.3: 'if a server receives a RequestVote request within the minimum election timeout of hearing
    from a current leader, it does not update its term or grant its vote.'
    """
    raft = make_raft(term=1, timeouts=lambda: 2 * ELECTION_NS)
    raft.step(NOW, append(N2, 1))

    complete_persists(raft, raft.step(NOW + after, request_vote(N3, 2)))

    assert (raft.status().term, raft.status().voted_for) == ((2, N3) if granted else (1, None))


def test_rejected_append_still_resets_the_election_timer() -> None:
    """§5.2: any AppendEntries from the current leader counts, even one that does not match."""
    raft = make_raft(term=1)
    raft.step(BOOTED_AT, Timeout())

    raft.step(NOW - 1, append(N2, 1, prev=(1, 5)))

    assert (raft.status().leader, raft.deadline()) == (N2, NOW - 1 + ELECTION_NS)


def test_no_vote_in_a_term_whose_leader_is_known() -> None:
    """§5.2: that term's election is decided, even though this node did not vote in it."""
    raft = make_follower(leader=N2)

    effects = complete_persists(raft, raft.step(NOW + ELECTION_NS, request_vote(N3, 1, last_log=(9, 9))))

    assert sent(effects) == [RequestVoteReply(term=Term(1), granted=False)]
    assert raft.status().voted_for is None


# ------------------------------------------------------------- stepping down


def test_check_quorum_leader_without_a_majority_steps_down() -> None:
    """Thesis §6.2: 'a leader in Raft steps down if an election timeout elapses without a successful round of
    heartbeats to a majority of its cluster.'
    """
    raft = make_leader(size=5)
    effects = []

    for beat in range(1, 11):
        effects = raft.step(NOW + beat * HEARTBEAT_NS, Timeout())
        raft.step(NOW + beat * HEARTBEAT_NS, acknowledgement(N2, 1, 0))

    assert raft.status().role is Role.FOLLOWER
    assert of_type(effects, RoleChanged) == [RoleChanged(Role.FOLLOWER, Term(1), None)]
    assert raft.status().term == 1


def test_check_quorum_counts_only_replies_since_the_last_check() -> None:
    """Thesis §6.2: old replies do not show that the followers are still reachable."""
    raft = make_working_leader(size=3)

    for beat in range(1, 21):
        raft.step(NOW + beat * HEARTBEAT_NS, Timeout())

    assert raft.status().role is Role.FOLLOWER


@pytest.mark.parametrize("success", [True, False])
def test_check_quorum_any_answer_of_a_majority_keeps_the_leader(success: bool) -> None:
    """Thesis §6.2: a rejection also shows that a follower is alive."""
    raft = make_leader(size=5)

    for beat in range(1, 50):
        now = NOW + beat * HEARTBEAT_NS
        raft.step(now, Timeout())
        for peer in (N2, N3):
            reply = acknowledgement(peer, 1, 0) if success else rejection(peer, 1, 0, hint=(0, 0))
            raft.step(now, reply)

    assert raft.status().role is Role.LEADER


def test_check_quorum_ignores_replies_from_non_members() -> None:
    """§6.2: 'a majority of its cluster'."""
    raft = make_leader(size=3)

    for beat in range(1, 21):
        raft.step(NOW + beat * HEARTBEAT_NS, Timeout())
        if raft.status().role is Role.LEADER:
            raft.step(NOW + beat * HEARTBEAT_NS, acknowledgement(N4, 1, 0))
            raft.step(NOW + beat * HEARTBEAT_NS, acknowledgement(N5, 1, 0))

    assert raft.status().role is not Role.LEADER


@pytest.mark.parametrize("log_terms", [(), (1, 1)])
def test_sole_voter_campaigns_immediately_and_waits_only_for_its_disk(log_terms: tuple[int, ...]) -> None:
    """§5.2: timeouts only separate competing candidates. R2: the vote counts once it is durable."""
    raft = make_raft(size=1, log_terms=log_terms)

    effects = raft.step(BOOTED_AT, Timeout())

    assert raft.status().role is Role.CANDIDATE
    (persist,) = of_type(effects, Persist)
    assert persist.hard_state == HardState(raft.status().term, N1)
    raft.step(BOOTED_AT, Persisted(persist.seq))
    assert raft.status().role is Role.LEADER


def test_sole_voter_retries_only_after_a_timeout() -> None:
    """It does not retry in a tight loop while its vote is still being written."""
    raft = make_raft(size=1)

    raft.step(BOOTED_AT, Timeout())

    assert raft.deadline() == BOOTED_AT + ELECTION_NS


def test_a_single_voter_never_steps_down() -> None:
    """A sole voter is a majority by itself."""
    raft = make_leader(size=1)

    for beat in range(1, 50):
        raft.step(NOW + beat * HEARTBEAT_NS, Timeout())

    assert raft.status().role is Role.LEADER


def test_leader_with_a_stalled_disk_steps_down() -> None:
    """A leader that cannot commit steps down, even though all followers reply (LeaseGuard's "faux leader",
    openraft #1651).
    """
    raft = make_working_leader()
    raft.step(NOW, propose(b"x"))

    for beat in range(1, 12):
        now = NOW + beat * HEARTBEAT_NS
        raft.step(now, Timeout())
        if raft.status().role is Role.LEADER:
            raft.step(now, acknowledgement(N2, 1, 1))
            raft.step(now, acknowledgement(N3, 1, 1))

    assert raft.status().role is Role.FOLLOWER


def test_sole_voter_with_a_stalled_disk_keeps_leading() -> None:
    """An election would need two more syncs, and no reads would be served meanwhile."""
    raft = make_leader(size=1)
    raft.step(NOW, propose(b"x"))

    for beat in range(1, 50):
        raft.step(NOW + beat * HEARTBEAT_NS, Timeout())
        assert raft.status().role is Role.LEADER


def test_leader_with_a_slow_disk_does_not_step_down() -> None:
    """A disk is not stalled if it completes each write within an election timeout, however long its queue is."""
    raft = make_working_leader()
    seq = 2
    for beat in range(1, 50):
        now = NOW + beat * HEARTBEAT_NS
        raft.step(now, Timeout())
        raft.step(now, propose(b"x", first_id=beat))
        raft.step(now, acknowledgement(N2, 1, 1))
        if beat > 5:
            seq += 1
            raft.step(now, Persisted(seq))

    assert raft.status().role is Role.LEADER


def test_stuck_candidate_with_a_higher_term_makes_the_leader_step_down() -> None:
    """etcd ``TestFreeStuckCandidate``: stickiness denies the node any votes, so its reply to the leader's
    AppendEntries must make the leader step down. Otherwise the node could never rejoin.
    """
    leader = make_working_leader()
    stuck = make_raft(N3, term=4)
    assert leader.step(NOW, request_vote(N3, 5)) == []  # disregarded

    [heartbeat, *_] = sent(leader.step(NOW + HEARTBEAT_NS, Timeout()), N3)
    [answer] = sent(stuck.step(NOW, Receive(N1, heartbeat)), N1)
    assert answer.term == 4
    leader.step(NOW + HEARTBEAT_NS, Receive(N3, answer))

    assert (leader.status().role, leader.status().term) == (Role.FOLLOWER, 4)


def test_stuck_candidate_rejoins_the_cluster() -> None:
    """After one more election, all members follow one leader in a higher term."""
    cluster = Cluster(3, terms=(1, 1, 7))
    cluster.elect(N1, N2)

    for _ in range(40):
        cluster.timeout(min(cluster.servers, key=lambda each: deadline_of(cluster, each)))
        cluster.settle()

    roles = sorted(str(server.role) for server in cluster.servers.values())
    assert roles == ["Role.FOLLOWER", "Role.FOLLOWER", "Role.LEADER"]
    [term] = {server.hard_state.term for server in cluster.servers.values()}
    assert term > 7


def deadline_of(cluster: Cluster, id: NodeId) -> int:
    raft = cluster.servers[id].raft
    assert raft is not None
    deadline = raft.deadline()
    assert deadline is not None
    return deadline


def test_reelected_leader_resets_follower_progress() -> None:
    """Figure 2: the leader's volatile state is 'Reinitialized after election'."""
    raft = make_working_leader()
    assert [index for _, index in raft.status().match_index] == [1, 1]
    complete_persists(raft, raft.step(NOW, vote(N3, 5, granted=False)), NOW)
    assert raft.status().match_index == ()
    now = NOW + ELECTION_NS

    raft.step(now, Timeout())
    raft.step(now, pre_vote_reply(N2, 6))
    seq = 4  # vote, no-op, term 5, vote
    raft.step(now, Persisted(seq))
    raft.step(now, vote(N2, 6))

    assert raft.status().role is Role.LEADER
    assert raft.status().match_index == ((N2, 0), (N3, 0))


def test_a_vote_is_kept_when_a_candidate_steps_down_in_its_term() -> None:
    """§5.2: following a leader of the same term does not allow a second vote (akka-raft #56)."""
    raft = make_candidate()

    effects = raft.step(NOW, append(N2, 1))

    assert (raft.status().role, raft.status().voted_for) == (Role.FOLLOWER, N1)
    assert of_type(effects, Persist) == []


# ------------------------------------------------------------ timers


def test_early_timeouts_do_no_harm() -> None:
    """A ``Timeout`` event before the deadline has no effect."""
    raft = make_raft()
    raft.step(BOOTED_AT, Timeout())

    for now in range(BOOTED_AT, NOW, ELECTION_NS // 10):
        assert raft.step(now, Timeout()) == []

    assert (raft.status().role, raft.deadline()) == (Role.FOLLOWER, NOW)


def test_a_booted_core_waits_a_whole_timeout_from_its_first_event() -> None:
    """§5.2: the timer starts at the first event. The initial deadline is in the past, to trigger that event."""
    raft = make_raft()
    deadline = raft.deadline()
    assert deadline is not None
    assert deadline <= BOOTED_AT

    raft.step(BOOTED_AT, Timeout())

    assert raft.status().role is Role.FOLLOWER
    assert raft.deadline() == NOW


@pytest.mark.parametrize("size", [2, 3, 5])
def test_member_with_the_shortest_timeout_wins(size: int) -> None:
    """§5.2: 'Raft uses randomized election timeouts to ensure that split votes are rare'."""
    waits = iter([ELECTION_NS + 5, ELECTION_NS + 1, ELECTION_NS + 9, ELECTION_NS + 7, ELECTION_NS + 3] * 10)
    cluster = Cluster(size, timeouts=lambda: next(waits))
    first = min(cluster.servers, key=lambda each: deadline_of(cluster, each))

    cluster.timeout(first)
    cluster.settle()

    assert first == N2
    assert cluster.servers[N2].role is Role.LEADER
    assert all(server.hard_state.term == 1 for server in cluster.servers.values())


def test_every_change_of_role_is_announced() -> None:
    """``RoleChanged`` is emitted exactly when the role, term or known leader changes."""
    raft = make_raft(term=1)
    announced = []
    for now, event in (
        (BOOTED_AT, Timeout()),
        (NOW, Timeout()),
        (NOW, pre_vote_reply(N2, 2)),
        (NOW, Persisted(1)),
        (NOW, vote(N2, 2)),
        (NOW, acknowledgement(N2, 2, 0)),
        (NOW, append(N3, 3)),
    ):
        announced += of_type(raft.step(now, event), RoleChanged)

    assert announced == [
        RoleChanged(Role.FOLLOWER, Term(1), None),
        RoleChanged(Role.PRE_CANDIDATE, Term(1), None),
        RoleChanged(Role.CANDIDATE, Term(2), None),
        RoleChanged(Role.LEADER, Term(2), N1),
        RoleChanged(Role.FOLLOWER, Term(3), N3),
    ]


def test_non_member_does_not_campaign() -> None:
    """A node that is not in the configuration sends no pre-votes."""
    raft = make_raft(N5, size=3)

    effects = pre_campaign(raft)

    assert (raft.status().role, sent(effects)) == (Role.FOLLOWER, [])


def test_append_from_a_stale_leader_is_rejected_with_the_new_term() -> None:
    """The reply must not look like an acknowledgement, even though the logs match."""
    raft = make_raft(log_terms=(1, 1), term=3)

    assert sent(raft.step(NOW, append(N2, 2, prev=(1, 2)))) == [rejection_reply(3, 2, hint=(1, 2))]
    assert success_reply(3, 2) not in sent(raft.step(NOW, append(N2, 2, prev=(1, 2))))


def test_vote_requests_are_sent_once_per_campaign() -> None:
    """§5.2: 'issues RequestVote RPCs in parallel'. Lost requests are only repeated by the next campaign."""
    raft = make_raft()

    effects = complete_persists(raft, campaign(raft))
    effects += raft.step(NOW + ELECTION_NS // 2, Timeout())

    assert len([message for message in sent(effects) if isinstance(message, RequestVote)]) == 2
    assert not [message for message in sent(effects) if isinstance(message, AppendEntries)]
