"""Complete runs, and the safety and liveness checks at their end."""

from __future__ import annotations

import io
from typing import Any

import attrs
import pytest

from huton.errors import SafetyViolation
from huton.sim.checks import Violation
from huton.sim.faults.generator import draw_schedule
from huton.sim.options import SECOND, WorkloadOptions
from huton.sim.runner import simulate
from huton.sim.schedule import Fault, Schedule
from huton.sim.trace import Trace
from huton.sim.world import World
from tests.sim.worlds import calm_schedule

HEAL = 4 * SECOND


def schedule_healing_at(heal_at_ns: int = HEAL, **options: Any) -> Schedule:
    """Return a fault-free 8 s run. By default, every operation from 6 s on must succeed."""
    return calm_schedule(duration_ns=8 * SECOND, heal_at_ns=heal_at_ns, grace_ns=2 * SECOND, **options)


@pytest.mark.slow
def test_a_calm_run_serves() -> None:
    """Without faults, every operation gets a reply and the leader never changes."""
    report = simulate(schedule_healing_at())

    assert report.failure is None
    assert report.operations > 100
    assert report.unknown == 0
    assert report.happened["became_leader"] == 1
    assert report.happened["write_answered"] > 0 < report.happened["read_served"]


@pytest.mark.slow
def test_a_trace_changes_nothing() -> None:
    """Tracing a run must not affect its result."""
    plan = draw_schedule(5, duration_ns=5 * SECOND)
    out = io.StringIO()

    assert simulate(plan, trace=Trace(out)) == simulate(plan)
    assert out.getvalue().count("\n") > 1000


@pytest.mark.slow
@pytest.mark.parametrize(("profile", "seed"), [("clocks", 0), ("clocks", 1), ("everything", 5)])
def test_unused_fault_does_not_change_the_run(profile: str, seed: int) -> None:
    """Shrinking depends on this. Likewise, a run that is stopped early is a prefix of the full run."""
    schedule = draw_schedule(seed, profile=profile, duration_ns=4 * SECOND)
    late = Fault(id="late", do="isolate", at=90 * SECOND, node="n1", for_ns=SECOND)
    whole, begun = io.StringIO(), io.StringIO()

    report = simulate(schedule, trace=Trace(whole))
    simulate(schedule, trace=Trace(begun), until=2 * SECOND)

    assert simulate(attrs.evolve(schedule, faults=(late, *schedule.faults))).digest == report.digest
    assert len(begun.getvalue()) > 10_000
    assert whole.getvalue().startswith(begun.getvalue())


# ------------------------------------------------------------------ safety, at the end


@pytest.mark.slow
def test_states_that_differ_are_found() -> None:
    """The members' complete states are compared, so divergence is found even if no check saw it happen."""
    world = World(schedule_healing_at(), Trace(None))

    def tamper() -> None:
        world.members["n2"].storage._state.apply_changes([(b"planted", b"never written")])

    world.call_later(7 * SECOND, tamper)
    with pytest.raises(Violation, match=r"^equal-states: "):
        world.run()


@pytest.mark.slow
def test_logs_that_do_not_match_are_found() -> None:
    """If two logs agree in the term at an index, they are identical up to it. (Figure 3, Log Matching)"""
    world = World(schedule_healing_at(), Trace(None))

    def tamper() -> None:
        entries = world.members["n2"].storage._written.entries
        entries[3] = attrs.evolve(entries[3], data=b"another command")

    world.call_later(2 * SECOND, tamper)
    with pytest.raises(Violation, match=r"^log-matching: "):
        world.run()


@pytest.mark.slow
@pytest.mark.parametrize("check", ["witness", "linearizability"])
def test_a_wrong_answer_is_found(check: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A read of a value that was never written fails both history checks."""
    world = World(schedule_healing_at(), Trace(None))

    def tamper() -> None:
        for client in world.clients:
            for position, entry in enumerate(client.history):
                if entry.command is None and entry.operation.output is not None:
                    lie = attrs.evolve(entry.operation, output=b"never written")
                    client.history[position] = attrs.evolve(entry, operation=lie)
                    return

    if check == "linearizability":
        monkeypatch.setattr("huton.sim.consistency.log_order.check", lambda _, **__: None)
    world.call_later(7 * SECOND, tamper)
    with pytest.raises(Violation, match=f"^{check}: "):
        world.run()


# ------------------------------------------------------------------ liveness, at the end


def kill_permanently(world: World, name: str) -> None:
    """Crash member *name* after all faults have ended."""
    world.call_later(5 * SECOND, world.members[name].crash)


@pytest.mark.slow
def test_a_cluster_without_a_majority_fails_its_clients() -> None:
    """From ``heal_at + grace_ns`` on, no request may fail. This detects an election that never ends."""
    world = World(schedule_healing_at(), Trace(None))
    kill_permanently(world, "n1")
    kill_permanently(world, "n2")

    with pytest.raises(Violation, match=r"^serves-after-healing: c[0-9] got [A-Za-z]+ at .*down"):
        world.run()


@pytest.mark.slow
def test_a_member_that_is_left_behind_is_found() -> None:
    """The other members serve all clients, but the convergence check finds the missing replica."""
    world = World(schedule_healing_at(), Trace(None))
    kill_permanently(world, "n2")

    with pytest.raises(Violation, match=r"^converges-after-healing: .*down"):
        world.run()


@pytest.mark.slow
def test_an_operation_that_never_ends_is_found() -> None:
    """Every request must get a reply in bounded time."""
    # Use one client: a second one might read an unfinished write, which would fail another check.
    world = World(schedule_healing_at(workload=WorkloadOptions(clients=1)), Trace(None))

    def forget() -> None:
        for member in world.members.values():
            member._pending_requests = {id: lambda end: None for id in member._pending_requests}

    for at in range(int(6.5 * SECOND), 7 * SECOND, SECOND // 1000):
        world.call_later(at, forget)
    with pytest.raises(Violation, match=r"^answers: .*[0-9]+ .*operation"):
        world.run()


def test_livelock_is_found() -> None:
    """If virtual time stopped advancing, the run would never end."""
    world = World(schedule_healing_at(), Trace(None))

    def again() -> None:
        world.call_later(0, again)

    world.call_later(0, again)
    with pytest.raises(Violation, match=r"^progress: 100000 events within a second"):
        world.run()
    assert world.now < SECOND


# ------------------------------------------------------------------ reports


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "check", "failure"),
    [
        (Violation("election-safety", "two"), "election-safety", "safety"),
        (Violation("answers", "none"), "answers", "liveness"),
        (Violation("linearizability-unknown", "who knows"), "linearizability-unknown", "inconclusive"),
        (SafetyViolation("the core saw it"), "core-assertion", "safety"),
        (KeyError("a defect"), "unhandled-error", "safety"),
    ],
)
def test_exceptions_are_reported_by_failure_kind(
    error: Exception, check: str, failure: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An exception becomes a report, so that a campaign can continue and set its exit code."""

    def fail(world: World) -> None:
        raise error

    monkeypatch.setattr(World, "heal", fail)
    report = simulate(schedule_healing_at())

    assert (report.check, report.failure) == (check, failure)
    assert report.at == HEAL
    assert report.evidence in str(error) or str(error) in report.evidence
