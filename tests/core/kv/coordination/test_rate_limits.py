"""Rate limiters in the state machine: exact refills, retry times and cleanup."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.core.kv.coordination.rate_limits import SWEEP_INTERVAL_NS, Hit
from huton.core.kv.limits import INTEGER_MAX, TTL_NS_MAX
from huton.core.kv.results import BAD_COMMAND, HitResult
from huton.errors import CommandFailed
from huton.sim.checks.reference_limiters import TokenBucketModel
from tests.core.kv.machine_harness import MachineHarness

SECOND = 10**9


@pytest.mark.slow
@given(
    limit=st.sampled_from([1, 3, 7, 10**12]),
    period=st.sampled_from([1, 10, SECOND, 60 * SECOND]),
    burst=st.integers(1, 6),
    steps=st.lists(st.tuples(st.sampled_from([0, 0, 1, 3, SECOND // 3, 7 * SECOND]), st.integers(0, 6)), max_size=30),
)
def test_hits_match_the_model(limit: int, period: int, burst: int, steps: list[tuple[int, int]]) -> None:
    world, model, taken = MachineHarness(9), TokenBucketModel(burst), 0
    result = HitResult(burst, 0, 0)
    for pause, cost in steps:
        world.advance_time(pause)
        world.sweep()
        command = Hit(b"api", limit, period, burst, min(cost, burst))
        result = world.apply(command)
        assert result == model.hit(command, world.now)
        taken += 0 if result.retry_after else command.cost
        assert (taken - burst) * period <= limit * world.now
    world.advance_time(result.reset_after + SWEEP_INTERVAL_NS)
    world.sweep()
    assert world.contents() == []


def test_a_denied_hit_writes_nothing_and_says_exactly_when_to_retry() -> None:
    world, command = MachineHarness(9), Hit(b"api", 3, SECOND, 1, 1)
    assert world.apply(command) == HitResult(0, 0, 333_333_334)
    contents = world.contents()
    world.advance_time(333_333_333)
    assert (world.apply(command), world.contents()) == (HitResult(0, 1, 1), contents)
    world.advance_time(1)
    assert world.apply(command).retry_after == 0


def test_hits_with_different_parameters_use_different_limiters() -> None:
    world = MachineHarness(9)
    hits = [Hit(b"a", 1, 9, 1, 1), Hit(b"b", 1, 9, 1, 1), Hit(b"a", 2, 9, 1, 1), Hit(b"a", 1, 8, 1, 1)]
    hits.append(Hit(b"a", 1, 9, 2, 2))
    assert not any(world.apply(command).retry_after for command in hits)
    assert all(world.apply(command).retry_after for command in hits)


def test_the_largest_parameters_do_not_overflow() -> None:
    world, command = MachineHarness(9), Hit(b"n" * 400, INTEGER_MAX, TTL_NS_MAX, INTEGER_MAX, INTEGER_MAX)
    world.advance_time(10**18)
    assert world.apply(command) == HitResult(0, 0, TTL_NS_MAX)
    assert world.apply(command) == HitResult(0, TTL_NS_MAX, TTL_NS_MAX)


@pytest.mark.parametrize(
    ("version", "command"),
    [
        (8, Hit(b"a", 1, 1, 1, 1)),
        (9, Hit(b"a", 0, 1, 1, 1)),
        (9, Hit(b"a", 1, 0, 1, 1)),
        (9, Hit(b"a", 1, 1, 1, 2)),
        (9, Hit(b"a", 1, 1, 1, -1)),
        (9, Hit(b"a", 1, TTL_NS_MAX, 2, 1)),
    ],
)
def test_invalid_or_too_new_commands_fail(version: int, command: Hit) -> None:
    with pytest.raises(CommandFailed) as failure:
        MachineHarness(version).apply(command)
    assert failure.value.code == BAD_COMMAND
