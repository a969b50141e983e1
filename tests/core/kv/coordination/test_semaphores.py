"""Semaphores in the state machine: the number of holders, expiry, queue order and cleanup."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.core.kv.commands import Acquire, Release, TransactionCommand
from huton.core.kv.conditions import LockHeld
from huton.core.kv.coordination import locks
from huton.core.kv.coordination.locks import CLAIM_WINDOW_NS, QUEUE_FULL, SWEEP_INTERVAL_NS_MAX
from huton.core.kv.coordination.semaphores import (
    PERMITS_MAX,
    AcquirePermit,
    ForceReleasePermit,
    ReleasePermit,
    RenewPermit,
    permit_waiter_times,
    scan_semaphores,
)
from huton.core.kv.results import BAD_COMMAND, ChangeResult, LockResult
from huton.errors import CommandFailed
from huton.sim.checks.reference_limiters import SemaphoreModel
from tests.core.kv.machine_harness import MachineHarness

NAME = b"exports"
TTL = 10 * CLAIM_WINDOW_NS


@pytest.fixture
def world() -> MachineHarness:
    return MachineHarness(9)


def request(client: str, permits: int, ttl: int = TTL, *, waits: bool = True) -> AcquirePermit:
    """*client* is a node name, optionally followed by a dot and a suffix."""
    return AcquirePermit(NAME, client.encode(), ttl, client.partition(".")[0], client, waits, permits)


def acquire(world: MachineHarness, client: str, permits: int = 2) -> int:
    return world.apply(request(client, permits)).fence


def release(world: MachineHarness, *clients: str) -> None:
    for client in clients:
        assert world.apply(ReleasePermit(NAME, client.encode())) == ChangeResult(True)


def is_held(world: MachineHarness, fence: int) -> bool:
    return world.apply(TransactionCommand((LockHeld(NAME, fence),), ())).unmet is None


def test_free_permits_are_reserved_for_the_first_waiters(world: MachineHarness) -> None:
    assert [bool(acquire(world, client)) for client in "abcde"] == [True, True, False, False, False]
    release(world, "a")
    assert not acquire(world, "d")
    release(world, "b")
    assert [bool(acquire(world, client)) for client in "edc"] == [False, True, True]


def test_the_next_waiter_gets_a_full_window_after_crashed_waiters_are_dropped(world: MachineHarness) -> None:
    for client in ("a", "b", "dead.1", "dead.2", "c", "d", "e"):
        acquire(world, client)
    release(world, "a", "b")
    world.advance_time(CLAIM_WINDOW_NS - 1)
    assert not acquire(world, "c")
    world.advance_time(1)
    assert [bool(acquire(world, client)) for client in "ced"] == [True, False, True]


def test_the_smallest_number_of_permits_applies(world: MachineHarness) -> None:
    """A lower number applies at once, and a higher one as soon as the last caller with the lower number has left."""
    assert acquire(world, "a", 3)
    assert not acquire(world, "b", 1)
    assert not acquire(world, "c", 3)
    release(world, "a")
    assert acquire(world, "b", 1)
    assert not acquire(world, "c", 3)
    release(world, "b")
    assert all(acquire(world, client, 3) for client in "cde")


def test_a_lock_and_a_semaphore_with_one_name_are_independent(world: MachineHarness) -> None:
    permit, lock = acquire(world, "a", 1), world.apply(Acquire(NAME, b"a", TTL, "a", "")).fence
    assert (is_held(world, permit), is_held(world, lock)) == (True, True)
    world.apply(Release(NAME, b"a"))
    assert (is_held(world, permit), is_held(world, lock)) == (True, False)


def test_a_full_queue_refuses_more_waiters(world: MachineHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(locks, "WAITERS_MAX", 2)
    for client in "abcdd":
        acquire(world, client)
    with pytest.raises(CommandFailed) as failure:
        acquire(world, "e")
    assert failure.value.code == QUEUE_FULL


@pytest.mark.parametrize(("version", "permits"), [(8, 1), (9, 0), (9, PERMITS_MAX + 1)])
def test_invalid_or_too_new_commands_fail(version: int, permits: int) -> None:
    with pytest.raises(CommandFailed) as failure:
        acquire(MachineHarness(version), "a", permits)
    assert failure.value.code == BAD_COMMAND


STEPS = st.tuples(
    st.sampled_from(["acquire"] * 6 + ["try", "renew", "release", "release", "force"]),
    st.sampled_from(["a.1", "a.2", "b.1", "b.2", "c.1", "d.1", "e.1"]),
    st.sampled_from([0, 0, 0, 0, 1, CLAIM_WINDOW_NS // 2, CLAIM_WINDOW_NS - 1, CLAIM_WINDOW_NS]),
    st.sampled_from([CLAIM_WINDOW_NS, 3 * CLAIM_WINDOW_NS, TTL]),
)


@pytest.mark.slow
@given(st.lists(STEPS, min_size=20, max_size=50), st.sampled_from([(1,), (2,), (3,), (2, 3), (1, 2, 4)]))
def test_commands_match_the_model(steps: list[tuple[str, str, int, int]], permits: tuple[int, ...]) -> None:
    world, model, fences = MachineHarness(9), SemaphoreModel(), {}
    for action, client, pause, ttl in steps:
        world.advance_time(pause)
        world.sweep()
        model.advance(world.now)
        token, fence = client.encode(), fences.get(client, 0)
        if action == "renew":
            assert world.apply(RenewPermit(NAME, token, fence)).fence == model.renew(token, fence)
        elif action == "release":
            assert world.apply(ReleasePermit(NAME, token)).changed == model.release(token)
        elif action == "force":
            expected = model.holder(fence) is not None and model.release(token)
            assert world.apply(ForceReleasePermit(NAME, fence)).changed == expected
        else:
            command = request(client, permits[sum(token) % len(permits)], ttl, waits=action == "acquire")
            promised, result = permit_waiter_times(world.state, NAME).get(token), world.apply(command)
            assert isinstance(result, LockResult)
            was_queued = token in [waiter.token for waiter in model.queue]
            assert result.fence or model.is_available_from(command, result.until)
            assert result.fence == model.acquire(command, world.index)
            assert not was_queued or bool(result.fence) == (promised <= world.now)
            fences[client] = result.fence or fence
        assert all(len(model.holders) <= holder.request.permits for holder in model.holders)
        assert is_held(world, fence) == (model.holder(fence) is not None)
        model.advance(world.now)  # The command may have left a queue that has missed its turn.
        stored = [record.as_of(world.now) for _, record in scan_semaphores(world.state)]
        assert [waiter.token for record in stored for waiter in record.queue] == [each.token for each in model.queue]
    world.advance_time(SWEEP_INTERVAL_NS_MAX)
    world.sweep()
    assert world.contents() == []
