"""A new leader counts the time without a leader, as far as a majority confirms it."""

import attrs
import pytest

from huton.core.raft import Raft
from huton.core.raft.cluster_clock import GAP_NS_MAX, TOLERANCE_NS, ClusterClock
from huton.core.raft.effects import ReadReady
from huton.core.raft.events import Receive, Timeout
from huton.core.raft.messages import RequestVoteReply
from huton.core.raft.types import HardState, RaftConfig, Role
from huton.core.replica.clock_record import changed_record, restore_clock
from tests.core.raft import harness
from tests.core.raft.harness import ELECTION_NS, N1, N2, N3, NOW, complete_persists, of_type

HOUR = 3600 * 10**9


def boot(*, size=3, version=10, log_terms=(1,)):
    entries, hard_state = harness.entries_of(log_terms), HardState(log_terms[-1], None)
    recovered = harness.recovered_state_of(entries, hard_state, size=size, version=version)
    config = RaftConfig(id=N1, election_timeout_ns=ELECTION_NS, counts_downtime=True)
    return Raft(config, recovered, lambda: ELECTION_NS, lambda _: False)


@pytest.mark.parametrize(
    ("version", "own", "other", "expected"),
    [
        (10, HOUR, 9 * HOUR, HOUR),
        (10, 9 * HOUR, HOUR, HOUR),
        (10, -HOUR, HOUR, 0),
        (10, HOUR, None, 0),
        (10, 9 * GAP_NS_MAX, 9 * GAP_NS_MAX, GAP_NS_MAX),
        (9, HOUR, HOUR, 0),
    ],
)
def test_leader_resumes_from_the_time_that_a_majority_has_reached(version, own, other, expected):
    raft = boot(version=version)
    raft.clock.offset = own - NOW
    complete_persists(raft, harness.campaign(raft))
    raft.step(NOW, Receive(N2, RequestVoteReply(term=2, granted=True, estimate=other and (other, (1, 0)))))
    assert raft.role is Role.LEADER
    assert raft.log.last_cluster_time // HOUR == expected // HOUR


@pytest.mark.parametrize(("known", "expected"), [((1, 9), 0), ((2, 5), HOUR)])
def test_voter_that_missed_a_standstill_confirms_nothing(known, expected):
    clock = ClusterClock(estimates={N2: (HOUR, known)})
    clock.observe(0, 1, 5)
    clock.observe(HOUR, 2, 5)
    assert clock.agreed_time(9 * HOUR, N1, ((N1, N2, N3),), (2, 7)) == expected


def test_suspended_leader_of_several_voters_steps_down_and_keeps_its_estimate():
    raft = boot()
    harness.win_election(raft)
    before = raft.cluster_time
    raft.step(NOW + HOUR, Timeout())
    assert (raft.role, raft.cluster_time, raft.clock.estimate(NOW + HOUR)) == (Role.FOLLOWER, before, before + HOUR)


def test_heartbeat_from_before_a_suspend_does_not_erase_the_gap():
    raft = boot()
    for now, stamp in (NOW, 5), (NOW + HOUR, 6):
        raft.step(now, Receive(N2, attrs.evolve(harness.append(N2, 1).message, stamp=stamp)))
    assert raft.clock.estimate(NOW + HOUR) == HOUR + 5


def test_sole_voter_commits_a_suspend_before_it_answers_a_read():
    raft = boot(size=1)
    complete_persists(raft, harness.win_election(raft))
    before, effects = raft.cluster_time, raft.step(NOW + HOUR, harness.read(1))
    assert not of_type(effects, ReadReady)
    assert of_type(complete_persists(raft, effects, NOW + HOUR), ReadReady) == [ReadReady(1, raft.log.last_index)]
    assert raft.log.last_cluster_time == before + HOUR


def test_record_changes_with_the_wall_clock_but_not_with_time():
    raft = boot()
    raft.clock.observe(0, 1, 0)
    record = changed_record(raft, None, 0, 0, b"")
    assert changed_record(raft, record, HOUR, HOUR, b"") is None
    assert changed_record(raft, record, HOUR, 2 * HOUR, b"").wall_offset == -HOUR


@pytest.mark.parametrize(("log_terms", "expected"), [((1,), HOUR - TOLERANCE_NS), ((1, 2), 0)])
def test_record_counts_unless_the_member_has_run_without_it(log_terms, expected):
    first, second = boot(), boot(log_terms=log_terms)
    first.clock.observe(0, 1, 0)
    restore_clock(second, changed_record(first, None, 0, 0, b""), HOUR, 0, b"")
    assert second.clock.estimate(0) == expected
