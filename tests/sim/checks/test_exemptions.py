"""A check accepts a failure only if it has observed the cause."""

from pathlib import Path

import attrs
import pytest

from huton.core.kv import expiry
from huton.core.raft.progress import Inflights
from huton.core.replica import Send
from huton.core.replica.maintenance import LeaderMaintenance
from huton.core.wire.forwarding import OutcomeStatus, WriteAnswers, WriteOutcome
from huton.sim.base_check import blames_clocks
from huton.sim.checks.exemptions import FailureCauses
from huton.sim.fault_kinds import Fault
from huton.sim.faults.generator import draw_schedule
from huton.sim.faults.inject import inject_fault
from huton.sim.options import SECOND
from huton.sim.runner import simulate
from huton.sim.schedule import change_schedule, read_schedule
from huton.sim.violation import Violation
from huton.sim.workloads.long_commands_check import LongCommandsCheck
from huton.sim.world import World

SCHEDULES = Path(__file__).parents[3] / "sim" / "schedules"


def load(name, *changes):
    return change_schedule(read_schedule((SCHEDULES / f"{name}.jsonl").read_text()), changes=changes)


@pytest.mark.parametrize(("error", "is_write"), [("Overloaded", False), ("NoLeader", False), ("SessionExpired", True)])
def test_tiny_limits_alone_excuse_no_failure(error, is_write):
    world = World(load("0-sweeps-among-writes", "requests_max=2", "limits.waiting_reads=2", "results_bytes_max=1"))
    world.now = 10 * world.options.duration_ns
    with pytest.raises(Violation, match=f"c1 got {error}"):
        world.report_unserved("c1", world.options.duration_ns, error, is_write=is_write)


def test_a_fault_excuses_nothing_before_it_has_started_or_long_after_it():
    faults = (Fault(id="late", do="clock_jump", at=SECOND, for_ns=SECOND, node="n1"),)
    world = World(attrs.evolve(load("0-sweeps-among-writes", "long_commands=0.1", "clocks.drift=0"), faults=faults))
    check = world.checks.find(LongCommandsCheck)
    assert not blames_clocks(world)
    with pytest.raises(Violation, match="only disturbance"):
        check.require_fault("an election")

    inject_fault(world, faults[0])

    check.require_fault("an election")
    assert blames_clocks(world)
    assert world.checks.run_state.exemptions == {"long_command_after_fault": 1, "lease_after_clock_fault": 1}

    world.now = SECOND + world.options.grace_ns + 1
    check.require_fault("a failed request", since=SECOND)
    with pytest.raises(Violation, match="only disturbance"):
        check.require_fault("an election")


@pytest.mark.slow
@pytest.mark.long
def test_failure_with_an_observed_cause_is_counted():
    report = simulate(load("7341953-read-queue-stays-full"))
    assert report.failure is None, report.evidence
    assert report.exemptions["leader_read_queue_full"] > 0


@pytest.mark.slow
def test_a_read_on_a_throttled_follower_may_time_out():
    report = simulate(load("9-throttled-learner", "seed=69104"))
    assert report.failure is None, report.evidence
    assert report.exemptions["catch_up_throttled"] > 0


@pytest.mark.slow
def test_a_throttled_follower_excuses_no_read_until_a_request_times_out_on_it():
    world = World(load("9-throttled-learner", "seed=69104"))
    world.call_later(9 * SECOND, lambda: world.report_unserved("c0", world.now, "NoLeader", is_write=False))

    with pytest.raises(Violation, match="c0 got NoLeader"):
        world.run()
    assert world.checks.find(FailureCauses).has_throttled_follower()


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "window", "check"), [(9, 0, "converges"), (9, 1, "converges"), (69104, 1, "serves")])
def test_a_leader_that_leaves_its_window_unused_is_not_excused(seed, window, check, monkeypatch):
    """The schedule allows two messages in flight."""
    world = World(load("9-throttled-learner", f"seed={seed}"))
    is_full = property(lambda inflights: len(inflights) >= window)
    world.call_later(6 * SECOND, lambda: monkeypatch.setattr(Inflights, "full", is_full))

    with pytest.raises(Violation, match=f"^{check}-after-healing: .*an ack from n2"):
        world.run()
    assert world.now < 10.2 * SECOND


@pytest.mark.slow
def test_an_element_may_return_only_if_its_writes_were_slow(monkeypatch):
    report = simulate(load("16043907-slow-pop"))
    assert (report.failure, report.exemptions.get("receipt_confirmed_late")) == (None, None), report.evidence

    monkeypatch.setattr("huton._server.redis.deliveries.SLOW_TENTHS", 100)  # The node no longer undoes the slow pop.
    report = simulate(load("16043907-slow-pop"))
    assert report.failure is None, report.evidence
    assert report.exemptions["receipt_confirmed_late"] == 1

    monkeypatch.setattr("huton._server.redis.deliveries.HOLD_TENTHS", 10)
    assert "was delivered" in simulate(load("16043907-slow-pop")).evidence


def test_an_expired_session_needs_an_omitted_outcome_and_an_eviction():
    world = World(load("7320087-session-evicted-during-retries"))
    causes = world.checks.find(FailureCauses)
    world.now, world.healed = SECOND, True
    omitted = WriteAnswers(epoch=1, answers=((1, WriteOutcome(OutcomeStatus.APPLIED)),))
    causes.on_send(world.members["n1"], Send("n2", omitted))
    assert causes.find_exemption(SECOND, "SessionExpired", is_write=True) is None

    world.checks.run_state.ended_session_used_at = 2 * SECOND

    assert causes.find_exemption(SECOND, "SessionExpired", is_write=True) == "session_evicted_during_retries"
    assert causes.find_exemption(SECOND + 1, "SessionExpired", is_write=True) is None


@pytest.mark.slow
def test_count_may_omit_the_subscribers_of_a_removed_member():
    schedule = draw_schedule(2, profile="reconfigurations", duration_ns=5 * SECOND)
    report = simulate(
        change_schedule(schedule, changes=["workload.messengers=2", "data_version=10", "build_version=10"])
    )
    assert report.failure is None, report.evidence
    assert report.exemptions["subscriber_on_removed_member"] > 0


@pytest.mark.slow
def test_sweep_that_deletes_nothing_is_no_progress(monkeypatch):
    schedule = load("0-sweeps-among-writes", "limits.sweep_keys=1", "workload.clients=2", "workload.ahead=1")
    assert simulate(schedule).failure is None
    monkeypatch.setattr(expiry, "_sweep_expired", lambda *_: 0)
    assert simulate(schedule).check in ("swept", "swept-among-writes")


@pytest.mark.slow
def test_full_memory_excuses_late_sweeps_only_for_writes_already_in_the_log(monkeypatch):
    schedule = load("1186629-writes-span-several-checkpoints")
    assert simulate(schedule).failure is None
    monkeypatch.setattr(LeaderMaintenance, "_command_budget", lambda _: 0)
    assert simulate(schedule).check == "swept-among-writes"


def test_healing_excuses_a_timeout_only_if_it_has_lost_a_write():
    world = World(load("4113944-answer-lost-at-healing"))
    world.healed_at, world.now = SECOND, 2 * SECOND
    with pytest.raises(Violation, match="only disturbance"):
        world.report_unserved("c1", 0, "OutcomeUnknown", is_write=True)

    world.network.has_healing_lost_write = True

    world.report_unserved("c1", 0, "OutcomeUnknown", is_write=True)
    with pytest.raises(Violation, match="only disturbance"):
        world.report_unserved("c1", SECOND + 1, "OutcomeUnknown", is_write=True)
