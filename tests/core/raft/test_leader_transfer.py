"""Leadership transfer without an election timeout (thesis §3.10)."""

from __future__ import annotations

from huton.core.raft.effects import ChangeFinished, Committed, FailureReason
from huton.core.raft.messages import TimeoutNow
from huton.core.raft.types import Role
from tests.core.raft.harness import ELECTION_NS, HEARTBEAT_NS, N1, N2, N3, N4, MemberRole, member_of
from tests.core.raft.membership_harness import done, make_cluster, reason, run_heartbeats
from tests.core.raft.minicluster import Cluster, InFlightMessage


def test_leader_transfers_to_the_requested_member() -> None:
    """The transfer completes without any timeout expiring."""
    cluster = make_cluster()
    before = cluster.now

    request = cluster.transfer_leadership(N1, N3)
    cluster.settle()

    assert done(cluster, request)
    assert (cluster.servers[N1].role, cluster.servers[N3].role) == (Role.FOLLOWER, Role.LEADER)
    assert cluster.now == before


def test_target_gets_all_entries_before_the_transfer() -> None:
    """Commands that arrive during the transfer are rejected, to be sent to the new leader."""
    cluster = make_cluster()
    [early] = cluster.propose(N1)
    request = cluster.transfer_leadership(N1, N2)
    [late] = cluster.propose(N1)
    cluster.settle()

    assert done(cluster, request)
    assert isinstance(cluster.results[early][0], Committed)
    assert reason(cluster, late) is FailureReason.LEADERSHIP_TRANSFERRED


def test_transfer_that_times_out_keeps_the_leader() -> None:
    """After an election timeout the leader appends the commands that it held."""
    cluster = make_cluster()
    cluster.crash(N3)
    request = cluster.transfer_leadership(N1, N3)
    [command] = cluster.propose(N1)
    cluster.settle()
    assert not cluster.results[command]

    until = cluster.now + ELECTION_NS
    while cluster.now < until:
        cluster.timeout(N1)
        cluster.settle()

    assert reason(cluster, request) is FailureReason.TIMED_OUT
    assert isinstance(cluster.results[command][0], Committed)
    assert cluster.servers[N1].role is Role.LEADER


def test_invalid_transfer_requests_are_rejected() -> None:
    """Covers a learner as the target, a request to a follower, and a second request during a transfer."""
    cluster = make_cluster()
    cluster.change_members(N1, member_of(N4, MemberRole.LEARNER))
    cluster.settle()

    assert reason(cluster, cluster.transfer_leadership(N1, N4)) is FailureReason.UNKNOWN_MEMBER
    assert reason(cluster, cluster.transfer_leadership(N2, N3)) is FailureReason.NOT_LEADER
    cluster.transfer_leadership(N1)
    assert reason(cluster, cluster.transfer_leadership(N1)) is FailureReason.CHANGE_PENDING


def test_removed_leader_in_a_transfer_sends_only_one_timeout_now() -> None:
    """Two simultaneous campaigns would split the vote."""
    cluster = make_cluster()
    asked = []

    def note(flight: InFlightMessage) -> bool:
        asked.extend([flight.to] if isinstance(flight.message, TimeoutNow) else [])
        return False

    cluster.change_members(N1, remove=(N1,))
    cluster.transfer_leadership(N1, N3)
    cluster.settle(lose=note)

    assert asked == [N3]


def test_cluster_time_counted_by_an_isolated_leader_is_discarded() -> None:
    """If that node regains leadership with its own later time, recently written keys expire too early."""
    cluster = make_cluster()
    cluster.propose(N1)
    while cluster.servers[N1].role is Role.LEADER:
        cluster.timeout(N1)
        cluster.settle(N1)
    cluster.elect(N2, N3)
    cluster.propose(N2)
    written_at, written = cluster.now, cluster.servers[N2].log[-1]
    run_heartbeats(cluster, 1, leader=N2)

    cluster.transfer_leadership(N2, N1)
    cluster.settle()
    assert cluster.servers[N1].role is Role.LEADER
    cluster.propose(N1)

    assert cluster.servers[N1].log[-1].stamp - written.stamp <= cluster.now - written_at


def slow_writes(cluster: Cluster, time: int, rounds: int = 3) -> None:
    """Write entries that take *time* on the leader's disk, and no time on the followers' disks."""
    for _ in range(rounds):
        cluster.propose(N1)
        for id in (N2, N3):
            cluster.work(id)
        while cluster.network:
            flight = cluster.network[0]
            cluster.deliver()
            if flight.to != N1:
                cluster.work(flight.to)
        cluster.now += time
        cluster.work(N1)
        cluster.settle()


def test_leader_with_a_slow_disk_transfers_to_a_faster_member() -> None:
    """Every write waits for the leader's own disk (R7)."""
    cluster = make_cluster()
    slow_writes(cluster, HEARTBEAT_NS)
    for _ in range(12):
        if cluster.servers[N1].role is Role.LEADER:
            cluster.timeout(N1)
        cluster.settle()

    assert cluster.servers[N1].role is Role.FOLLOWER
    [leader] = [server for server in cluster.servers.values() if server.role is Role.LEADER]
    # The new leader has no reason to transfer leadership back.
    for _ in range(30):
        cluster.propose(leader.id)
        cluster.settle()
        cluster.timeout(leader.id)
        cluster.settle()
    assert leader.role is Role.LEADER


def test_leader_with_a_fast_disk_keeps_leadership() -> None:
    cluster = make_cluster()
    slow_writes(cluster, HEARTBEAT_NS // 100)
    run_heartbeats(cluster, 15)

    assert cluster.servers[N1].role is Role.LEADER
    assert not [
        answer for answers in cluster.results.values() for answer in answers if isinstance(answer, ChangeFinished)
    ]
