"""Membership changes: paper §6, thesis chapter 4."""

from __future__ import annotations

import pytest

from huton.core.raft.effects import ChangeFinished, FailureReason
from huton.core.raft.events import PeerUnreachable, Receive
from huton.core.raft.messages import AppendEntries
from huton.core.raft.types import HardState, Index, MemberRole, NodeId, RequestId, Role, Term
from tests.core.raft.harness import HEARTBEAT_NS, N1, N2, N3, N4, N5, member_of
from tests.core.raft.membership_harness import (
    DATA_VERSION_WITH_CHANGES,
    done,
    make_cluster,
    reason,
    roles,
    run_heartbeats,
)
from tests.core.raft.minicluster import Cluster


def confirm(cluster: Cluster) -> None:
    """Deliver messages until N1 has appended its pending change of voters."""
    before = roles(cluster)
    while roles(cluster) == before:
        cluster.deliver()


def test_joining_node_catches_up_before_it_votes() -> None:
    """§4.2.1: 'the new server joins the cluster as a non-voting member'."""
    cluster = make_cluster()
    cluster.propose(N1, 5)
    cluster.settle()

    request = cluster.change_members(N1, member_of(N4, MemberRole.JOINING))
    assert roles(cluster)[N4] is MemberRole.JOINING
    cluster.settle()
    assert done(cluster, request)
    assert cluster.terms(N4) == cluster.terms(N1)
    run_heartbeats(cluster, 4)

    assert roles(cluster) == roles(cluster, N4) == dict.fromkeys((N1, N2, N3, N4), MemberRole.VOTER)


def test_learner_does_not_vote_until_promoted() -> None:
    """A learner does not campaign either."""
    cluster = make_cluster()
    cluster.change_members(N1, member_of(N4, MemberRole.LEARNER))
    cluster.settle()
    run_heartbeats(cluster, 4)
    assert roles(cluster)[N4] is MemberRole.LEARNER

    cluster.timeout(N4)
    assert cluster.servers[N4].role is Role.FOLLOWER
    run_heartbeats(cluster)
    assert done(cluster, cluster_change(cluster, member_of(N4)))


def test_demoted_voter_must_catch_up_again() -> None:
    cluster = make_cluster()
    cluster_change(cluster, member_of(N4, MemberRole.JOINING))
    run_heartbeats(cluster, 4)
    assert roles(cluster)[N4] is MemberRole.VOTER
    cluster.crash(N4)

    assert done(cluster, cluster_change(cluster, member_of(N4, MemberRole.LEARNER)))
    assert reason(cluster, cluster_change(cluster, member_of(N4))) is FailureReason.NOT_CAUGHT_UP


def cluster_change(cluster: Cluster, *put: object, remove: tuple[NodeId, ...] = ()) -> RequestId:
    request = cluster.change_members(N1, *put, remove=remove)  # type: ignore[arg-type]  # members
    cluster.settle()
    return request


def test_changing_several_voters_uses_joint_consensus() -> None:
    """Paper §6: 'the cluster first switches to a transitional configuration we call joint consensus'."""
    cluster = make_cluster()
    for new_member in (N4, N5):
        assert done(cluster, cluster_change(cluster, member_of(new_member, MemberRole.LEARNER)))
        run_heartbeats(cluster)

    request = cluster.change_members(N1, member_of(N4), member_of(N5), remove=(N2, N3))
    confirm(cluster)
    assert roles(cluster) == {
        N1: MemberRole.VOTER,
        N2: MemberRole.LEAVING,
        N3: MemberRole.LEAVING,
        N4: MemberRole.ENTERING,
        N5: MemberRole.ENTERING,
    }
    # These nodes are a majority of the new voters, but not of the old ones.
    cluster.settle(N1, N4, N5)
    assert not cluster.results[request]
    run_heartbeats(cluster, 1)

    assert done(cluster, request)
    assert roles(cluster) == dict.fromkeys((N1, N4, N5), MemberRole.VOTER)


def test_new_leader_completes_a_joint_configuration() -> None:
    """The original request is lost with the leader that started the change."""
    cluster = make_cluster(5, 0)
    request = cluster.change_members(N1, remove=(N4, N5))
    confirm(cluster)
    cluster.settle(N1, N2)
    cluster.crash(N1)
    cluster.elect(N2)
    run_heartbeats(cluster, leader=N2)

    assert request in cluster.lost
    assert roles(cluster, N2) == dict.fromkeys((N1, N2, N3), MemberRole.VOTER)


def test_truncating_a_configuration_entry_undoes_the_change() -> None:
    """§4.1: a server 'must be prepared to fall back to the previous configuration in its log'."""
    cluster = make_cluster()
    request = cluster.change_members(N1, remove=(N3,))
    confirm(cluster)
    assert N3 not in roles(cluster)
    cluster.network.clear()

    cluster.elect(N2, N3)
    run_heartbeats(cluster, leader=N2)

    assert roles(cluster) == roles(cluster, N2) == dict.fromkeys((N1, N2, N3), MemberRole.VOTER)
    assert reason(cluster, request) is FailureReason.UNDECIDED


def test_removed_leader_steps_down_once_its_removal_commits() -> None:
    """§4.2.2: it 'manages the cluster' until its removal is committed, and 'does not count itself in majorities'."""
    cluster = make_cluster()
    request = cluster.change_members(N1, remove=(N1,))
    confirm(cluster)
    cluster.sync(N1, 9)
    assert cluster.servers[N1].role is Role.LEADER
    assert not cluster.results[request]

    cluster.settle()

    assert done(cluster, request)
    assert (cluster.servers[N1].role, cluster.servers[N2].role) == (Role.FOLLOWER, Role.LEADER)
    assert roles(cluster, N2) == dict.fromkeys((N2, N3), MemberRole.VOTER)


def test_removed_leader_learns_of_its_removal_within_a_heartbeat() -> None:
    """Its callers wait until then, so this must not take an election timeout."""
    cluster = make_cluster()
    cluster.change_members(N1, remove=(N1,))
    cluster.settle()
    before = cluster.now

    cluster.timeout(N1)
    cluster.settle()

    assert cluster.servers[N1].removed
    assert cluster.now - before <= HEARTBEAT_NS


def test_removed_member_with_a_higher_term_is_notified() -> None:
    """Failed campaigns may have raised its term above that of all members."""
    cluster = make_cluster()
    cluster.crash(N3)
    cluster.servers[N3].hard_state = HardState(Term(99))
    assert done(cluster, cluster_change(cluster, remove=(N3,)))

    cluster.restart(N3)
    cluster.timeout(N3)
    cluster.settle()

    assert cluster.servers[N3].removed
    assert cluster.servers[N1].role is Role.LEADER


def test_removed_member_is_notified_and_does_not_disrupt_the_leader() -> None:
    """§4.2.3: the member learns of its removal whenever it comes back."""
    cluster = make_cluster()
    cluster.crash(N3)
    run_heartbeats(cluster, 12)
    assert done(cluster, cluster_change(cluster, remove=(N3,)))

    cluster.restart(N3)
    cluster.timeout(N3)
    cluster.settle()

    assert cluster.servers[N3].removed
    assert cluster.servers[N1].role is Role.LEADER


def test_node_waiting_to_be_added_is_not_removed() -> None:
    """The node is not yet a member, and must not conclude that it was removed."""
    cluster = make_cluster()
    for _ in range(3):
        cluster.timeout(N4)
        cluster.settle()

    assert not cluster.servers[N4].removed


def test_node_with_only_the_entries_before_its_addition_is_not_removed() -> None:
    """The leader may have lost the entry that adds the node, after it had sent the earlier ones."""
    cluster = make_cluster()
    leader = cluster.servers[N1]
    append = AppendEntries(
        term=leader.hard_state.term,
        prev_log_index=Index(0),
        prev_log_term=Term(0),
        leader_commit=Index(0),
        round=0,
        entries=tuple(leader.log),
    )
    cluster.step(N4, Receive(N1, append))
    cluster.settle()
    assert cluster.terms(N4) == cluster.terms(N1) != ()

    cluster.timeout(N4)
    cluster.settle()

    assert not cluster.servers[N4].removed


def test_admitted_node_with_an_empty_log_is_notified_of_removal() -> None:
    """The node was admitted, so it knows that it is not still waiting to be added."""
    cluster = make_cluster(was_admitted=True)
    cluster.timeout(N4)
    cluster.settle()

    assert cluster.servers[N4].removed


def test_deposed_leader_sends_no_removal_notice() -> None:
    """It may not know of newly added members, and cannot confirm its leadership for the catch-up."""
    cluster = make_cluster(was_admitted=True)
    cluster.elect(N2, N3)
    assert cluster.servers[N1].role is Role.LEADER
    cluster.timeout(N4)
    cluster.settle(N4, N1)

    assert cluster.servers[N1].role is Role.LEADER
    assert not cluster.servers[N4].removed


def test_one_change_at_a_time() -> None:
    """No change starts before the leader has committed an entry of its term either (raft-dev, 2015)."""
    cluster = make_cluster()
    first, second = cluster.change_members(N1, remove=(N2,)), cluster.change_members(N1, remove=(N3,))
    assert reason(cluster, second) is FailureReason.CHANGE_PENDING
    cluster.settle()
    assert done(cluster, first)

    cluster = Cluster(3, version=DATA_VERSION_WITH_CHANGES, data_version=DATA_VERSION_WITH_CHANGES)
    cluster.elect(N1, N2, lose=lambda flight: cluster.servers[N1].role is Role.LEADER)
    assert reason(cluster, cluster.change_members(N1, remove=(N3,))) is FailureReason.CHANGE_PENDING


def test_change_that_would_lose_the_quorum_is_rejected() -> None:
    """A majority of the new voters must be responsive."""
    cluster = make_cluster()
    cluster.crash(N3)
    for _ in range(15):
        cluster.timeout(N1)
        cluster.settle()

    assert reason(cluster, cluster_change(cluster, remove=(N2,))) is FailureReason.QUORUM_LOST
    assert reason(cluster, cluster_change(cluster, remove=(N1, N2, N3))) is FailureReason.QUORUM_LOST
    assert reason(cluster, cluster_change(cluster, member_of(N4))) is FailureReason.NOT_CAUGHT_UP
    assert reason(cluster, cluster_change(cluster, remove=(N5,))) is FailureReason.UNKNOWN_MEMBER
    assert done(cluster, cluster_change(cluster, remove=(N3,)))
    assert done(cluster, cluster_change(cluster, member_of(N1)))
    assert roles(cluster) == dict.fromkeys((N1, N2), MemberRole.VOTER)


def test_disconnected_member_does_not_count_towards_the_new_quorum() -> None:
    """A crash breaks the connection immediately, and a quorum that needs this member would never form."""
    cluster = make_cluster()
    cluster.crash(N3)
    cluster.step(N1, PeerUnreachable(N3))

    assert reason(cluster, cluster_change(cluster, remove=(N2,))) is FailureReason.QUORUM_LOST
    cluster.restart(N3)
    run_heartbeats(cluster)
    assert done(cluster, cluster_change(cluster, remove=(N2,)))


@pytest.mark.parametrize(("size", "down", "removed"), [(3, (N3,), (N2,)), (4, (N3, N4), (N3, N4))], ids=["new", "old"])
def test_a_change_is_refused_if_a_quorum_has_just_gone_silent(
    size: int, down: tuple[NodeId, ...], removed: tuple[NodeId, ...]
) -> None:
    """The members answered the last heartbeat, and their connections are still open."""
    cluster = make_cluster(size, 0)
    before = roles(cluster)
    for id in down:
        cluster.crash(id)

    request = cluster_change(cluster, remove=removed)
    while not cluster.results[request]:
        run_heartbeats(cluster, 1)

    assert cluster.results[request] == [ChangeFinished(request, FailureReason.QUORUM_LOST, down)]
    assert roles(cluster) == before


def test_answers_to_earlier_heartbeats_do_not_confirm_a_change() -> None:
    cluster = make_cluster()
    cluster.timeout(N1)
    request = cluster.change_members(N1, remove=(N2,))
    earlier = cluster.network[0].message.round  # type: ignore[union-attr]  # a heartbeat
    cluster.settle(lose=lambda flight: flight.to == N3 and flight.message.round > earlier)  # type: ignore[union-attr]
    assert N2 in roles(cluster)

    run_heartbeats(cluster, 1)
    assert done(cluster, request)


def test_a_pending_change_is_refused_when_the_leader_steps_down() -> None:
    cluster = make_cluster()
    request = cluster.change_members(N1, remove=(N3,))
    cluster.network.clear()
    cluster.elect(N2, N3)
    run_heartbeats(cluster, leader=N2)

    assert reason(cluster, request) is FailureReason.NOT_LEADER
    assert N3 in roles(cluster)


def test_a_joining_member_that_goes_silent_is_not_promoted_and_can_be_removed() -> None:
    """With a vote it would stop a cluster that had one voter."""
    cluster = Cluster(1, spares=1, version=DATA_VERSION_WITH_CHANGES, data_version=DATA_VERSION_WITH_CHANGES)
    cluster.elect(N1)
    cluster_change(cluster, member_of(N2, MemberRole.JOINING))
    run_heartbeats(cluster, 1)
    cluster.crash(N2)
    run_heartbeats(cluster, 2)

    assert roles(cluster) == {N1: MemberRole.VOTER, N2: MemberRole.JOINING}
    assert done(cluster, cluster_change(cluster, remove=(N2,)))


def test_repeated_removal_is_pending_until_the_first_commits() -> None:
    """A caller that retries after a lost reply must not conclude that the removal is complete."""
    cluster = make_cluster()
    first, again = cluster.change_members(N1, remove=(N2,)), cluster.change_members(N1, remove=(N2,))
    assert reason(cluster, again) is FailureReason.CHANGE_PENDING

    cluster.settle()
    assert done(cluster, first)
    assert reason(cluster, cluster_change(cluster, remove=(N2,))) is FailureReason.UNKNOWN_MEMBER


def test_only_a_leader_changes_members() -> None:
    cluster = make_cluster()

    assert reason(cluster, cluster.change_members(N2, remove=(N3,))) is FailureReason.NOT_LEADER


def test_change_is_rejected_if_the_data_version_is_too_old() -> None:
    """The cluster still writes the last data version without membership changes."""
    cluster = Cluster(3, version=DATA_VERSION_WITH_CHANGES - 1, data_version=DATA_VERSION_WITH_CHANGES - 1)
    cluster.elect(N1)
    run_heartbeats(cluster)

    assert reason(cluster, cluster.change_members(N1, remove=(N3,))) is FailureReason.DATA_VERSION_TOO_OLD


def test_wiped_member_is_replaced_by_a_new_incarnation() -> None:
    """A wiped voter must not vote under its old id. One change replaces it, and it rejoins as a learner."""
    cluster = make_cluster()
    cluster.crash(N3)
    run_heartbeats(cluster)

    assert done(cluster, cluster_change(cluster, member_of(N4, MemberRole.JOINING), remove=(N3,)))
    run_heartbeats(cluster, 4)

    assert roles(cluster) == dict.fromkeys((N1, N2, N4), MemberRole.VOTER)


def test_members_survive_restarts_and_snapshots() -> None:
    """The configuration is recovered from the log or from its base snapshot."""
    cluster = Cluster(
        3,
        spares=1,
        version=DATA_VERSION_WITH_CHANGES,
        data_version=DATA_VERSION_WITH_CHANGES,
        log_entries_kept=1,
        compact_entries=1,
        window_bytes_max=1,
    )
    cluster.elect(N1)
    run_heartbeats(cluster)
    assert done(cluster, cluster_change(cluster, remove=(N3,)))
    for _ in range(9):
        cluster.propose(N1, 3, padding=9)
        cluster.settle()
        cluster.checkpoint(N1)
        cluster.checkpoint(N2)
    assert cluster.servers[N1].base > 3

    assert done(cluster, cluster_change(cluster, member_of(N4, MemberRole.JOINING)))
    run_heartbeats(cluster, 4)
    assert cluster.servers[N4].base > 3
    for id in (N1, N2, N4):
        cluster.crash(id)
        cluster.restart(id)

    assert (
        roles(cluster, N1) == roles(cluster, N2) == roles(cluster, N4) == dict.fromkeys((N1, N2, N4), MemberRole.VOTER)
    )
