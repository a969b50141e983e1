"""Locks in the state machine: acquisition, expiry and queue order."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.core.kv.commands import (
    Acquire,
    AcquireAttempt,
    Clear,
    ForceRelease,
    Release,
    Renew,
    Set,
    TransactionCommand,
    Withdraw,
    encode_command,
)
from huton.core.kv.conditions import LockHeld
from huton.core.kv.coordination.locks import (
    CLAIM_WINDOW_NS,
    LEGACY_SWEEP_INTERVAL_NS,
    QUEUE_FULL,
    SWEEP_INTERVAL_NS_MAX,
    SWEEP_INTERVAL_TTLS,
    WAITERS_MAX,
    AcquirePart,
    ReleasePart,
    acquirable_at,
    get_lock,
    is_held,
    scan_locks,
)
from huton.core.kv.results import ChangeResult, LockResult, RevisionResult, TransactionResult
from huton.core.statemachine import ApplyContext, ChangeRecord
from huton.errors import CommandFailed
from tests.core.kv.machine_harness import MachineHarness
from tests.support.changes import all_changes

NAME = b"nightly"
TTL = 10 * CLAIM_WINDOW_NS


@pytest.fixture
def world() -> MachineHarness:
    return MachineHarness(6)


def acquire(
    world: MachineHarness, client: str, *, ttl: int = TTL, waits: bool = True, name: bytes = NAME
) -> LockResult:
    """Request the lock. *client* is a node name, optionally followed by a dot and a suffix."""
    result = world.apply(Acquire(name, client.encode(), ttl, client.partition(".")[0], client, waits))
    assert isinstance(result, LockResult)
    assert result.cluster_time == world.now
    return result


def release(world: MachineHarness, client: str) -> bool:
    result = world.apply(Release(NAME, client.encode()))
    assert isinstance(result, ChangeResult)
    return result.changed


def renew(world: MachineHarness, client: str, fence: int) -> LockResult:
    result = world.apply(Renew(NAME, client.encode(), fence))
    assert isinstance(result, LockResult)
    return result


def attempt(world: MachineHarness, client: str, request: str) -> int:
    """Apply an ``AcquireAttempt`` for *client* with the attempt id *request*, and return the fencing token."""
    result = world.apply(AcquireAttempt(NAME, client.encode(), TTL, "", client, True, request.encode()))
    assert isinstance(result, LockResult)
    return result.fence


def withdraw(world: MachineHarness, request: str) -> bool:
    result = world.apply(Withdraw(NAME, request.encode()))
    assert isinstance(result, ChangeResult)
    return result.changed


def queue(world: MachineHarness) -> Sequence[str]:
    lock = get_lock(world.state, NAME)
    return [] if lock is None else [requester.label for requester in lock.queue]


# ------------------------------------------------------------------------- holding


def test_lock_is_held_until_it_expires(world: MachineHarness) -> None:
    """It is free from the first entry with that cluster time, even before it is swept."""
    taken = acquire(world, "a")
    assert (taken.fence, taken.until) == (1, TTL)
    world.advance_time(TTL - 1)
    assert acquire(world, "b", waits=False) == LockResult(0, TTL, TTL - 1)
    assert is_held(world.state, NAME, taken.fence)

    world.advance_time(1)

    assert not is_held(world.state, NAME, taken.fence)
    assert acquire(world, "b", waits=False).fence > taken.fence


def test_renewal_resets_the_ttl_instead_of_adding_to_it(world: MachineHarness) -> None:
    """Otherwise a lock could long outlive its holder."""
    fence = acquire(world, "a").fence
    for _ in range(5):
        assert renew(world, "a", fence) == LockResult(fence, TTL, 0)
    world.advance_time(4)
    assert renew(world, "a", fence).until == TTL + 4


def test_lost_lock_cannot_be_renewed(world: MachineHarness) -> None:
    """L4: renewal fails for another client, for an old fencing token, and after expiry even if the lock is free."""
    fence = acquire(world, "a").fence
    assert renew(world, "b", fence).fence == 0
    world.advance_time(TTL)
    assert renew(world, "a", fence).fence == 0
    later = acquire(world, "a").fence
    assert renew(world, "a", fence).fence == 0
    assert renew(world, "a", later).fence == later


def test_repeated_acquire_is_idempotent(world: MachineHarness) -> None:
    """L12: a retry after a lost reply keeps the lock or queue position, and restarts the holder's TTL."""
    fence = acquire(world, "a").fence
    acquire(world, "b")
    acquire(world, "c")
    world.advance_time(5)

    assert acquire(world, "a") == LockResult(fence, TTL + 5, 5)
    assert acquire(world, "b").fence == 0
    assert queue(world) == ["b", "c"]


def test_withdraw_undoes_only_its_own_attempt(world: MachineHarness) -> None:
    """It releases the queue position or the lock, unless the client also requested it in another attempt."""
    acquire(world, "a")
    for both in (False, True):
        attempt(world, "b", "1")
        attempt(world, "b", "1")
        if both:
            attempt(world, "b", "2")
        assert withdraw(world, "1") != both
        assert queue(world) == ["b"] * both
    release(world, "a")

    assert attempt(world, "b", "1")
    assert not withdraw(world, "1")
    assert not withdraw(world, "2")
    assert release(world, "b")
    assert attempt(world, "b", "3")
    assert withdraw(world, "3")


def test_force_release_requires_the_current_fence(world: MachineHarness) -> None:
    """The fencing token identifies one acquisition, regardless of the holder."""
    first = acquire(world, "a").fence
    release(world, "a")
    second = acquire(world, "a").fence

    assert world.apply(ForceRelease(NAME, first)) == ChangeResult(False)
    assert world.apply(ForceRelease(NAME, second)) == ChangeResult(True)
    assert world.apply(ForceRelease(NAME, second)) == ChangeResult(False)
    assert not is_held(world.state, NAME, second)


def test_watchers_are_notified_when_a_lock_is_released(world: MachineHarness) -> None:
    """They are also notified when a waiter leaves a free lock's queue, but not on renewals."""
    changes = []
    for command in (
        Acquire(NAME, b"a", TTL, "", ""),
        Acquire(NAME, b"b", TTL, "", "", True),
        Renew(NAME, b"a", 1),
        Release(NAME, b"b"),
        Acquire(NAME, b"c", TTL, "", "", True),
        Acquire(NAME, b"d", TTL, "", "", True),
        Release(NAME, b"a"),
        Release(NAME, b"c"),
    ):
        context = ApplyContext(1, cluster_time=0, version=5)
        transaction = world.state.begin()
        world.machine.apply(context, encode_command(command), transaction)
        transaction.commit()
        changes.append(all_changes(context.changes))

    assert changes == [[]] * 6 + [[ChangeRecord(1, "freed", b"", NAME, None, None)]] * 2


def test_clearing_buckets_frees_no_lock(world: MachineHarness) -> None:
    """Locks do not belong to a bucket, even to one with the same name."""
    fence = acquire(world, "a").fence
    world.apply(Set(NAME, NAME, b""))
    world.apply(Clear(NAME))
    world.sweep()

    assert is_held(world.state, NAME, fence)


def test_fenced_write_requires_the_current_acquisition(world: MachineHarness) -> None:
    """A stale holder cannot write after its lock expires or while another client holds it."""

    def writes(fence: int) -> bool:
        result = world.apply(TransactionCommand((LockHeld(NAME, fence),), (Set(b"b", b"k", b"v"),)))
        assert isinstance(result, TransactionResult)
        assert result.results == ((RevisionResult(result.revision),) if result.unmet is None else ())
        return result.unmet is None

    first = acquire(world, "a").fence
    assert writes(first)
    assert not writes(first + 1)
    world.advance_time(TTL)
    assert not writes(first)
    second = acquire(world, "b").fence
    assert (writes(first), writes(second)) == (False, True)
    release(world, "b")
    assert not writes(second)


# ------------------------------------------------------------------------- waiting


def test_waiters_acquire_in_arrival_order(world: MachineHarness) -> None:
    """The first waiter can acquire the lock on release, and each later one 1 s after the previous one."""
    acquire(world, "a")
    for client in ("b", "c", "d"):
        assert acquire(world, client).until == TTL + ("bcd".index(client) * CLAIM_WINDOW_NS)
    assert release(world, "a")

    assert acquire(world, "d").fence == acquire(world, "c").fence == acquire(world, "new").fence == 0
    assert acquire(world, "b").fence
    assert queue(world) == ["c", "d", "new"]


def test_crashed_waiters_on_one_node_share_one_claim_window(world: MachineHarness) -> None:
    """They do not delay the queue by a full TTL, and they are dropped after missing their window."""
    acquire(world, "a")
    for client in ("dead.1", "dead.2", "dead.3", "gone", "b"):
        acquire(world, client)
    world.advance_time(TTL + 2 * CLAIM_WINDOW_NS - 1)
    assert acquire(world, "b").fence == 0

    world.advance_time(1)

    assert acquire(world, "b").fence
    assert queue(world) == []


def test_releasing_waiter_leaves_the_queue(world: MachineHarness) -> None:
    """L11: later waiters do not wait for its claim window."""
    acquire(world, "a")
    acquire(world, "b")
    acquire(world, "c")
    assert release(world, "b")
    assert not release(world, "b")
    assert release(world, "a")

    assert acquire(world, "c").fence


@pytest.mark.slow
def test_queue_length_is_limited(world: MachineHarness) -> None:
    """Existing waiters can still retry when the queue is full."""
    acquire(world, "a")
    for number in range(WAITERS_MAX):
        acquire(world, f"b.{number}")
    with pytest.raises(CommandFailed) as caught:
        acquire(world, "late")

    assert caught.value.code == QUEUE_FULL
    assert acquire(world, "b.7").fence == 0
    assert acquire(world, "late", waits=False).fence == 0


# ------------------------------------------------------------------------- cleanup


def test_released_lock_leaves_no_record(world: MachineHarness) -> None:
    """Only the shared record with the next sweep time remains."""
    acquire(world, "a")
    release(world, "a")

    assert [key[:1] for key, _ in world.contents()] == [b"d"]


def test_abandoned_locks_are_swept(world: MachineHarness) -> None:
    """A lock is swept after all claim windows have passed. Locks that are still held are kept."""
    acquire(world, "a")
    acquire(world, "b")
    kept = acquire(world, "a", name=b"other", ttl=100 * TTL)
    world.advance_time(SWEEP_INTERVAL_TTLS * TTL)
    assert world.sweep() == [1]

    assert [(name, lock.fence) for name, lock in scan_locks(world.state)] == [(b"other", kept.fence)]
    world.advance_time(SWEEP_INTERVAL_NS_MAX)
    world.sweep()
    assert world.contents() == []


class Model:
    """A simple model of one lock."""

    def __init__(self) -> None:
        self.holder = ""
        self.until = 0
        self.waiting: list[str] = []

    def acquirable_at(self, client: str) -> int:
        in_front = self.waiting[: self.waiting.index(client)] if client in self.waiting else self.waiting
        return self.until + len({other[0] for other in in_front}) * CLAIM_WINDOW_NS

    def is_abandoned(self, now: int) -> bool:
        """Return whether all claim windows have passed, so that the lock counts as nonexistent."""
        return now >= self.until + len({other[0] for other in self.waiting}) * CLAIM_WINDOW_NS


people = st.sampled_from(["a.1", "a.2", "b.1", "c.1", "d.1"])
steps = st.one_of(
    st.tuples(st.just("acquire"), people, st.booleans()),
    st.tuples(st.sampled_from(["release", "renew"]), people, st.just(False)),
    st.tuples(
        st.just("wait"),
        st.sampled_from([CLAIM_WINDOW_NS // 2, CLAIM_WINDOW_NS, 3 * CLAIM_WINDOW_NS, LEGACY_SWEEP_INTERVAL_NS]),
        st.booleans(),
    ),
)


@pytest.mark.slow
@given(st.lists(steps, max_size=40), st.integers(0, 40))
def test_locks_match_the_model(done: list[tuple[str, str | int, bool]], upgraded: int) -> None:
    """Check mutual exclusion, increasing fencing tokens, FIFO order and cleanup while clients come, go and crash."""
    world, model = MachineHarness(5), Model()
    fences = {"": 0}
    newest = 0
    for number, (what, client, waits) in enumerate(done):
        now, world.version = world.now, 5 + (number >= upgraded)
        if isinstance(client, int):
            world.advance_time(client)
            if waits:
                world.sweep()
            if model.is_abandoned(world.now):
                model = Model()
            continue
        holds = model.holder == client and now < model.until
        if what == "renew":
            assert bool(renew(world, client, fences.get(client, 0)).fence) == holds
            model.until = now + 2 * CLAIM_WINDOW_NS if holds else model.until
        elif what == "release":
            assert release(world, client) == (holds or client in model.waiting)
            if holds:
                model.until = now
            elif client in model.waiting:
                model.waiting.remove(client)
        else:
            free_at = model.acquirable_at(client)
            result = acquire(world, client, ttl=2 * CLAIM_WINDOW_NS, waits=waits)
            assert bool(result.fence) == (holds or now >= free_at)
            if holds:
                assert result.fence == fences[client] == newest
            elif result.fence:
                assert result.fence > newest
                newest = fences[client] = result.fence
                model.waiting = model.waiting[model.waiting.index(client) + 1 :] if client in model.waiting else []
                model.holder = client
            else:
                assert result.until == free_at
                if waits and client not in model.waiting:
                    model.waiting.append(client)
            model.until = now + 2 * CLAIM_WINDOW_NS if result.fence else model.until
        if model.is_abandoned(world.now):
            model = Model()
            continue
        assert queue(world) == model.waiting
        assert acquirable_at(get_lock(world.state, NAME), b"new") == model.acquirable_at("new")
    world.advance_time(10 * LEGACY_SWEEP_INTERVAL_NS)
    world.sweep()
    assert world.contents() == []


def test_a_transaction_acquires_and_releases_a_lock() -> None:
    world = MachineHarness(11)
    first, second = (TransactionCommand((), (AcquirePart(NAME, token, TTL, "", ""),)) for token in (b"a", b"b"))
    result = world.apply(first)
    assert result.results[0].fence == result.revision

    with pytest.raises(CommandFailed, match="another client holds the lock"):
        world.apply(second)
    assert world.apply(TransactionCommand((), (ReleasePart(NAME, b"a"),))).results == (ChangeResult(True),)
    assert world.apply(second).results[0].fence > result.revision


def test_locks_in_a_transaction_need_data_version_11() -> None:
    with pytest.raises(CommandFailed):
        MachineHarness(10).apply(TransactionCommand((), (ReleasePart(NAME, b"a"),)))
