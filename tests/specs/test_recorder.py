"""The recorder sees every step of every core, and changes nothing."""

from __future__ import annotations

import pytest

from huton.core.raft.events import Applied, Persisted
from huton.core.raft.types import Role
from huton.sim.options import SECOND
from huton.sim.runner import simulate
from huton.sim.world import World
from specs.recorder import StepRecorder
from tests.sim.worlds import calm_schedule, with_faults


@pytest.mark.slow
def test_a_recorded_run_is_the_same_run() -> None:
    schedule = calm_schedule(duration_ns=2 * SECOND)

    assert simulate(schedule, trace=StepRecorder()).digest == simulate(schedule).digest


def test_a_member_that_could_not_start_has_no_core() -> None:
    """A member that finds its disk corrupt exits before there is anything to record."""
    recorder = StepRecorder()

    recorder.on_start(World(calm_schedule(), recorder).members["n1"])

    assert recorder.records == []


@pytest.mark.slow
def test_steps_within_a_step_are_recorded() -> None:
    """The core steps within one replica step, such as ``Applied``, are recorded individually."""
    recorder = StepRecorder()
    simulate(calm_schedule(duration_ns=2 * SECOND), trace=recorder)

    assert any(isinstance(record.event, Applied) for record in recorder.records)
    assert any(isinstance(record.event, Persisted) for record in recorder.records)
    assert len(recorder.nodes) == 3
    times = [record.at for record in recorder.records]
    assert times == sorted(times)


@pytest.mark.slow
def test_restarted_process_is_recorded_with_its_durable_state() -> None:
    """A restarted leader has its vote, term and log, but is a follower (R10)."""
    schedule = with_faults(
        calm_schedule(duration_ns=4 * SECOND),
        '{"id": "f1", "do": "crash", "at": "1s", "node": "$leader", "for": "20ms"}',
    )
    recorder = StepRecorder()
    simulate(schedule, trace=recorder)

    again = [record for record in recorder.records if record.event is None][3:]
    assert len(again) == 1
    after = again[0].after
    before = [record.after for record in recorder.records if record.node == again[0].node and record.at < again[0].at]
    assert before[-1].role is Role.LEADER
    assert after.role is Role.FOLLOWER
    assert (after.term, after.voted_for) == (before[-1].term, before[-1].voted_for)
    assert after.term_runs
    assert after.last_index >= before[-1].durable_index
