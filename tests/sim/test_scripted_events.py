"""Scripted schedules, which list individual client operations and message deliveries."""

from __future__ import annotations

import attrs
import pytest

from huton.sim.campaign import CampaignConfig
from huton.sim.options import SECOND, WorkloadOptions
from huton.sim.schedule import Schedule, ScheduleError, change_schedule, read_schedule, write_schedule
from huton.sim.scripted_events import Deliveries
from huton.sim.world import World

HEADER = '{"v": 2, "seed": 5, "scripted": true, "nodes": 3, "duration": "3s", "workload": {"clients": 2}}\n'
CALL = '{"client": "c2", "does": "operation 4", "at": "1.5s", "node": "n1"}\n'
DELIVERY = '{"message": "RequestVote T2", "from": "n1", "to": "n3", "nth": 5, "arrives": ["1ms", "300ms"]}\n'


def run_with_recording(schedule: Schedule) -> World:
    """Return a world for *schedule* that records every message delivery."""
    world = World(schedule)
    world.network.deliveries = Deliveries(schedule.deliveries)
    return world


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 5], ids=["swarm", "members", "churn"])
def test_scripted_run_reproduces_the_original(seed: int) -> None:
    """Scripting all client operations and message deliveries gives the same digest."""
    schedule = CampaignConfig(duration_ns=2 * SECOND).schedule(seed)
    world = run_with_recording(schedule)
    assert world.network.deliveries is not None
    sent = world.network.deliveries.recorded
    world.run()
    assert world.script.started_calls
    assert sent

    silent = attrs.evolve(schedule.options.network, loss=1.0, double=0.0, straggle=0.0)
    told = attrs.evolve(
        schedule,
        calls=tuple(world.script.started_calls),
        deliveries=tuple(sent),
        options=attrs.evolve(schedule.options, network=silent),
    )
    again = World(read_schedule(write_schedule(told)))
    again.run()

    assert again.digest() == world.digest()


def remote_run(seed: int) -> Schedule:
    schedule = CampaignConfig(tier="wire", profiles=("churn",), duration_ns=3 * SECOND).schedule(seed)
    options = attrs.evolve(schedule.options, redis=2, programs=2, workload=WorkloadOptions(clients=0))
    return attrs.evolve(schedule, options=options)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, 2])
def test_redis_and_remote_clients_can_be_scripted(seed: int) -> None:
    """The full script reproduces the run. A partial script runs only its listed calls, and passes all checks."""
    schedule = remote_run(seed)
    world = World(schedule)
    world.run()
    calls = tuple(world.script.started_calls)
    assert {"r1", "r2", "p1", "p2"} <= {call.client for call in calls}

    again = World(read_schedule(write_schedule(attrs.evolve(schedule, calls=calls, all_scripted=True))))
    again.run()
    part = World(attrs.evolve(schedule, calls=calls[::3], all_scripted=True))
    part.run()

    assert again.digest() == world.digest()
    assert set(part.script.started_calls) <= set(calls[::3])
    assert any(call.is_remote for call in part.script.started_calls)


def test_redis_and_remote_clients_are_scripted_only_with_all() -> None:
    """Without ``"scripted": "all"``, these clients generate their own operations, and lines for them are rejected."""
    text = write_schedule(attrs.evolve(remote_run(0), calls=()))
    world = World(read_schedule(text))
    world.run()

    assert {call.client for call in world.script.started_calls} == {"r1", "r2", "p1", "p2"}
    with pytest.raises(ScheduleError, match='`scripted` to be "all"'):
        read_schedule(text + CALL.replace("c2", "p1"))


def test_clients_do_nothing_that_is_not_listed() -> None:
    """A scripted client starts each listed operation on time, unless that is after the end of the run."""
    world = World(read_schedule(HEADER + CALL + CALL.replace("1.5s", "3.1s").replace("4", "5")))
    world.run()

    assert [(call.client, call.number, call.at, call.node) for call in world.script.started_calls] == [
        ("c2", 4, SECOND * 3 // 2, "n1")
    ]
    quiet = World(read_schedule(HEADER))
    quiet.run()
    assert quiet.script.started_calls == []


def test_lines_of_a_script_survive_a_change_of_others() -> None:
    """``replay --set`` changes faults and options, but keeps the scripted lines."""
    schedule = read_schedule(HEADER + CALL + DELIVERY)

    changed = change_schedule(schedule, changes=["network.loss=0.5"])

    assert (changed.calls, changed.deliveries) == (schedule.calls, schedule.deliveries)
    assert changed.options.network.loss == 0.5


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (CALL.replace("c2", "c3"), "this run has no client 'c3'"),
        (CALL.replace("operation 4", "operation"), "invalid operation 'operation'"),
        (CALL.replace("n1", "n9"), "'n9' is not one of the 3 members"),
        (CALL.replace('"node"', '"ask"'), "unknown key 'ask'"),
        (DELIVERY.replace("RequestVote", "Request"), "unknown message 'Request T2'"),
        (DELIVERY.replace("5", "0"), "`nth` must be .* got 0"),
        (DELIVERY.replace('["1ms", "300ms"]', '"1ms"'), "`arrives` must be a list"),
        (DELIVERY.replace("1ms", "soon"), "invalid duration 'soon'"),
    ],
)
def test_invalid_scripted_line_is_rejected(line: str, message: str) -> None:
    """The error has the line number, as it does for faults."""
    with pytest.raises(ScheduleError, match=f"line 2: {message}"):
        read_schedule(HEADER + line)


def test_scripted_lines_require_matching_options() -> None:
    """Message lines require the core tier, and client lines require ``scripted``."""
    with pytest.raises(ScheduleError, match="tier='core'"):
        read_schedule(HEADER.replace('"nodes"', '"tier": "wire", "nodes"') + DELIVERY)
    with pytest.raises(ScheduleError, match="`scripted`"):
        read_schedule(HEADER.replace('"scripted": true, ', "") + CALL)
