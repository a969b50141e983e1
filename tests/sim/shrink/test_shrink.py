"""Tests for shrinking a failing schedule to a minimal one with the same violation."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import attrs
import pytest
from click.testing import CliRunner

from huton.core.raft.types import Role
from huton.sim.__main__ import main
from huton.sim.campaign import CampaignConfig
from huton.sim.checks.monotonic import MonotonicTerm
from huton.sim.explain import record_run
from huton.sim.fault_kinds import Fault, Trigger
from huton.sim.options import SECOND
from huton.sim.runner import EVENTS_PER_TIME_CHECK, run_world, simulate
from huton.sim.schedule import Schedule, read_schedule, write_schedule
from huton.sim.shrink import NoFailureError, minimize_events, shrink
from huton.sim.shrink.oracle import Oracle, ddmin, is_harsher
from huton.sim.shrink.search import random_search
from huton.sim.shrink.simplify_options import with_nodes, with_option
from huton.sim.shrink.synthesize import synthesize_runs
from huton.sim.world import World
from tests.sim.worlds import calm_schedule


def schedule_for_seed(seed: int) -> Schedule:
    return CampaignConfig(profiles=("churn",), nodes=5, duration_ns=4 * SECOND).schedule(seed)


@pytest.fixture
def second_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a check fail when a leader commits in a later term, which needs a fault and two elections."""

    def committed(self: MonotonicTerm, member: object, state: object, before: int) -> None:
        if state.current_term > 1 and state.role.value == "leader" and state.commit_index > 2:  # type: ignore[attr-defined]
            raise self.violation("an entry is committed in a later term")

    monkeypatch.setattr(MonotonicTerm, "on_commit", committed, raising=False)


@pytest.mark.slow
def test_shrink_produces_a_small_schedule_that_still_fails(second_leader: None) -> None:
    """After a round trip through text, the small schedule still fails the check that it names."""
    schedule = schedule_for_seed(1)
    assert simulate(schedule).check == MonotonicTerm.name

    small = shrink(schedule, budget_s=60)

    left = read_schedule(write_schedule(small.schedule))
    assert left.found == MonotonicTerm.name
    assert simulate(left) == small.report
    assert small.report.check == MonotonicTerm.name
    assert left.options.nodes <= 3
    assert len(left.faults) <= 2
    assert left.calls is not None
    assert len(left.calls) <= 3
    assert len(left.deliveries) <= 25 < small.messages


def test_shrink_returns_the_best_schedule_when_time_runs_out(second_leader: None) -> None:
    """The first run always completes, so the result fails even if it could not be shrunk much."""
    ticks = iter(range(1000))

    small = shrink(schedule_for_seed(1), budget_s=5, clock=lambda: float(next(ticks)))

    assert not small.is_complete
    assert small.runs <= 5
    assert simulate(small.schedule).check == MonotonicTerm.name


def test_passing_schedule_cannot_be_shrunk(tmp_path: Path) -> None:
    """``shrink`` reports a passing schedule, and rejects a file that is not a schedule."""
    fine = calm_schedule(duration_ns=SECOND, heal_at_ns=0, grace_ns=0)
    with pytest.raises(NoFailureError):
        shrink(fine)
    (tmp_path / "fine.jsonl").write_text(write_schedule(fine))
    (tmp_path / "none.jsonl").write_text("none")

    said = CliRunner().invoke(main, ["shrink", str(tmp_path / "fine.jsonl")])
    refused = CliRunner().invoke(main, ["shrink", str(tmp_path / "none.jsonl")])

    assert (said.exit_code, said.output) == (0, "fine.jsonl: ok; this run passes, so there is nothing to shrink\n")
    assert refused.exit_code == 2
    assert "none.jsonl: line 1" in refused.output


@pytest.mark.slow
def test_shrink_command_explains_the_failure_and_writes_a_reproducer(second_leader: None, tmp_path: Path) -> None:
    """The command writes a small schedule, and a test that fails as long as the bug exists."""
    path = tmp_path / "run.jsonl"
    path.write_text(write_schedule(schedule_for_seed(1)))

    result = CliRunner().invoke(main, ["shrink", str(path), "--seconds", "1"])

    assert result.exit_code == 1, result.output
    assert result.output.startswith(f"{MonotonicTerm.name}: an entry is committed in a later term\nguarantee: ")
    small = tmp_path / "small" / "run.jsonl"
    assert f"python -m huton.sim replay {small}" in result.output
    assert simulate(read_schedule(small.read_text())).check == MonotonicTerm.name
    names: dict[str, Any] = {}
    exec((tmp_path / "small" / "test_run.py").read_text(), names)
    with pytest.raises(AssertionError, match="in a later term"):
        names["test_run"]()


def test_ddmin_finds_a_minimal_subset() -> None:
    """Delta debugging reduces 64 items to the three that cause the failure."""
    asked = []

    def fails(some: list[int]) -> bool:
        asked.append(some)
        return {3, 7, 11} <= {*some}

    assert ddmin(range(64), fails) == [3, 7, 11]
    assert len(asked) < 60
    assert ddmin([1, 2], lambda some: True) == []
    # ddmin must check the deadline itself: building thousands of candidates takes seconds, even if none is run.
    assert ddmin(range(64), fails, out_of_time=lambda: True) == list(range(64))


def test_slower_network_counts_as_harsher() -> None:
    """A slower network could cause a liveness failure without any bug, so the shrinker must not choose one."""
    usual = calm_schedule().options
    slow = attrs.evolve(usual, network=attrs.evolve(usual.network, delay_ns=usual.election_timeout_ns))

    assert is_harsher(slow, usual)
    assert not is_harsher(usual, slow)
    assert not is_harsher(slow, slow)


def test_shrinking_drops_options_that_a_correct_cluster_would_fail() -> None:
    """A correct cluster also fails with only two separated members, or with a transfer that its version lacks."""
    schedule = calm_schedule(seed=1)
    options = attrs.evolve(
        schedule.options, nodes=3, tier="wire", apart=("n1", "n2"), operators=1, last_orders=True, build_version=1
    )
    few = with_nodes(attrs.evolve(schedule, options=options), 2).options
    assert (few.apart, few.last_orders) == ((), False)
    short = with_option(attrs.evolve(schedule, options=options), ("log_entries_kept",), 0).options
    assert short.log_entries_kept == options.log_entries_kept


def test_triggered_faults_are_pinned_to_fixed_times(second_leader: None) -> None:
    """Once a fault has a fixed time, the events that triggered it can be removed."""
    waits = Fault(id="f1", do="crash", when=Trigger("became_leader"), node="$node", for_ns=SECOND)
    oracle = Oracle(attrs.evolve(calm_schedule(seed=1), faults=(waits,)), lambda: 0.0, 1.0)
    assert oracle.fails
    minimize_events.pin_fault_times(oracle)
    assert [fault.when for fault in oracle.best.schedule.faults] == [None] * len(oracle.best.schedule.faults)
    assert oracle.best.schedule.faults


@pytest.mark.slow
def test_random_search_alone_shrinks_a_failure(second_leader: None) -> None:
    """The random search finds a small failing schedule, and finds the same one each time."""
    one, other = (Oracle(busy_run(), lambda: 0.0, 1.0) for _ in range(2))
    assert not one.best.is_small

    random_search(one)
    random_search(other)

    assert one.best.is_small
    assert one.best.schedule == other.best.schedule
    assert simulate(read_schedule(write_schedule(one.best.schedule))).check == MonotonicTerm.name


def test_long_run_is_aborted_when_time_runs_out() -> None:
    """A single run can take longer than the whole shrink budget."""
    report = run_world(World(CampaignConfig(duration_ns=600 * SECOND).schedule(1)), out_of_time=lambda: True)

    assert (report.events, report.failure) == (EVENTS_PER_TIME_CHECK, None)


def busy_run() -> Schedule:
    schedule = schedule_for_seed(1)
    workload = attrs.evolve(schedule.options.workload, think_ns=SECOND // 50)
    return attrs.evolve(schedule, options=attrs.evolve(schedule.options, workload=workload))


@pytest.mark.slow
def test_synthesized_runs_replace_writes_with_smaller_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    """If all operations are needed to fill the log, none can be removed without also lowering the log limit."""

    def committed(self: MonotonicTerm, member: object, state: Any, before: int) -> None:
        if state.log.base_index:
            raise self.violation("a log has dropped entries")

    monkeypatch.setattr(MonotonicTerm, "on_commit", committed, raising=False)
    calm = calm_schedule(seed=1, log_entries_kept=20, compact_entries=20)
    options = attrs.evolve(calm.options, disk=attrs.evolve(calm.options.disk, overlay_bytes_max=1_000))
    one, other = (Oracle(attrs.evolve(calm, options=options), lambda: 0.0, 1.0) for _ in range(2))
    assert len(one.best.calls) > 40

    synthesize_runs(one)
    synthesize_runs(other)

    assert one.best.is_small
    assert one.best.schedule == other.best.schedule
    assert one.best.schedule.options.log_entries_kept == 0
    assert simulate(read_schedule(write_schedule(one.best.schedule))).check == MonotonicTerm.name


@pytest.mark.slow
def test_synthesized_runs_pass_without_the_bug(second_leader: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """A synthesized run ends when its faults end, which must not count as a failure to recover."""
    oracle, tried = Oracle(busy_run(), lambda: 0.0, 1.0), []
    monkeypatch.setattr(oracle, "try_candidate", lambda candidate, **_: tried.append(candidate))
    monkeypatch.setattr(oracle, "out_of_time", lambda: len(tried) >= 12)
    synthesize_runs(oracle)
    monkeypatch.undo()

    assert [simulate(read_schedule(write_schedule(one))).evidence for one in tried] == [""] * 12


@pytest.mark.slow
def test_shrink_makes_periodic_checks_run_after_every_step(monkeypatch: pytest.MonkeyPatch) -> None:
    """With a check after every step, the explanation ends with the step that caused the violation."""

    def surveyed(self: MonotonicTerm, members: Any) -> None:
        if self.world.leader() is not None:
            raise self.violation("a leader was elected")

    monkeypatch.setattr(MonotonicTerm, "on_full_check", surveyed, raising=False)

    small = shrink(calm_schedule(seed=1), budget_s=3)

    last = record_run(small.schedule)[0].steps[-1]
    assert (last.before.role, last.after.role) == (Role.CANDIDATE, Role.LEADER)


@pytest.mark.long
def test_shrink_benchmark_saves_its_results(tmp_path: Path) -> None:
    """``mutants --shrink --to`` saves the schedule, explanation and page, so that they can be reviewed."""
    result = CliRunner().invoke(main, ["mutants", "R3-", "--shrink", "--to", str(tmp_path)])

    assert result.output.endswith("1 of 1 failures met the shrink target\n")
    assert sorted(path.suffix for path in tmp_path.iterdir()) == [".html", ".jsonl", ".txt"]
    assert CliRunner().invoke(main, ["mutants", "R3-", "--to", str(tmp_path)]).exit_code == 2


@pytest.mark.slow
def test_keep_one_topic_drops_operations_on_other_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    """The step needs one run per key, regardless of the number of operations."""

    def applied(self: MonotonicTerm, member: object, context: object, command: bytes, answer: bytes) -> None:
        if b"k2" in command and self.world.now > 2 * SECOND:
            raise self.violation("k2 is written late")

    monkeypatch.setattr(MonotonicTerm, "on_apply", applied, raising=False)
    oracle = Oracle(calm_schedule(seed=1), lambda: 0.0, 1.0)
    assert len({call.topic for call in oracle.best.calls}) > 2

    minimize_events.keep_one_topic(oracle)

    assert {call.topic for call in oracle.best.calls} == {"k2"}


def test_last_orders_run_in_a_scripted_schedule() -> None:
    """Operators send their final requests in a scripted run too; otherwise such failures could not be shrunk."""
    head = '{"v": 2, "seed": 1, "scripted": true, "operators": 1, "last_orders": true, "duration": "8s", '

    report = simulate(read_schedule(head + '"data_version": 7, "build_version": 7}'))

    assert (report.failure, report.happened["handed_over"]) == (None, 1)
