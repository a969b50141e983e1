"""A bucket with a size limit evicts the right keys, and does a bounded amount of work in each command."""

from __future__ import annotations

from random import Random

import pytest

from huton.core.kv import size_limit
from huton.core.kv.buckets import BucketUsage, bucket_usage
from huton.core.kv.commands import (
    ENCODED_SWEEP,
    Append,
    Clear,
    Command,
    Expire,
    Get,
    Set,
    SetMany,
    SetSizeLimit,
    SetWithOptions,
    TransactionCommand,
    encode_command,
)
from huton.core.kv.conditions import AtRevision
from huton.core.kv.keyspace import get_value, scan
from huton.core.kv.size_limit import BATCH_KEYS, EVICTED_KEYS_MAX, KEY_OVERHEAD_BYTES, STEP_KEYS_MAX
from huton.core.raft.types import DATA_VERSION
from huton.core.statemachine import ApplyContext
from huton.errors import CommandFailed, ValueTooLarge
from huton.sim.checks.size_limits import CacheObserver
from huton.sim.workloads.cache import CACHE_BUCKET, draw_cache_commands
from tests.core.kv.machine_harness import MS, MachineHarness
from tests.support.changes import all_changes

CACHE = CACHE_BUCKET

UNIT = 6 + KEY_OVERHEAD_BYTES
"""The size of one item from ``items``."""


def items(count: int, first: int = 0) -> tuple[tuple[bytes, bytes], ...]:
    return tuple((b"%05d" % number, b"v") for number in range(first, first + count))


def cache_with(limit: int) -> MachineHarness:
    world = MachineHarness(DATA_VERSION)
    world.apply(SetSizeLimit(CACHE, limit))
    return world


def keys(world: MachineHarness) -> list[bytes]:
    return [entry.key for entry in scan(world.state, CACHE)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_random_commands_follow_the_model(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Sweeps are rare and small here, so writes often meet expired keys and a half-measured bucket."""
    monkeypatch.setattr(size_limit, "STEP_KEYS_MAX", 4 << seed)
    random, world = Random(seed), MachineHarness(DATA_VERSION)
    state, observer = world.state, CacheObserver(world.state)
    for unique in range(1, 300):
        numbers = [random.getrandbits(32) for _ in range(12)]
        commands = draw_cache_commands(numbers, unique, has_limit=observer.model.limit is not None)
        for data in [*map(encode_command, commands), *[ENCODED_SWEEP] * random.choice((0, 0, 1, 3))]:
            world.advance_time(random.choice((0, 20 * MS)))
            world.index += 1
            context, transaction = ApplyContext(world.index, world.now, version=DATA_VERSION), state.begin()
            try:
                world.machine.apply(context, data, transaction)
            except ValueTooLarge:
                observer.follow(context, data, was_refused=True, before=state)
            else:
                observer.follow(context, data, was_refused=False, before=state)
                transaction.commit()
        observer.compare(state)


def test_expired_keys_go_first_and_then_the_least_recently_written() -> None:
    """A new TTL is not a write."""
    world = cache_with(3 * (2 + KEY_OVERHEAD_BYTES))
    for key in (b"c", b"b", b"a", b"c"):
        world.apply(Set(CACHE, key, b"v"))
    world.apply(Expire(CACHE, b"b", 1_000 * MS))
    world.apply(Expire(CACHE, b"c", MS))
    world.advance_time(MS)

    world.apply(Set(CACHE, b"d", b"v"))
    assert keys(world) == [b"a", b"b", b"d"]
    world.apply(Set(CACHE, b"e", b"v"))
    assert keys(world) == [b"a", b"d", b"e"]


def test_value_larger_than_the_limit_is_refused() -> None:
    """The harness checks that a refused command writes nothing."""
    world = cache_with(1_000)
    largest = bytes(1_000 - 1 - KEY_OVERHEAD_BYTES)
    world.apply(Set(CACHE, b"k", largest))
    mixed = ((b"small", b""), (b"k", largest + b"!"))

    for command in (SetMany(CACHE, mixed), SetWithOptions(CACHE, mixed, MS), Append(CACHE, b"k", b"!", 1 << 20)):
        with pytest.raises(ValueTooLarge, match="need 1001 bytes"):
            world.apply(command)

    assert get_value(world.state, CACHE, b"k") == largest


def test_transaction_evicts_after_its_last_operation() -> None:
    """A later transaction that has read the evicted key finds it changed."""
    world = cache_with(UNIT)
    revision = world.apply(SetMany(CACHE, items(1))).revision

    result = world.apply(TransactionCommand((), (SetMany(CACHE, items(1, 1)), Get(CACHE, (b"00000",)))))

    assert result.results[1].found[0].value == b"v"
    assert keys(world) == [b"00001"]
    assert world.apply(TransactionCommand((AtRevision(CACHE, b"00000", (revision,)),), ())).unmet == 0


def test_batch_of_sets_equals_single_sets() -> None:
    """One key in the batch is expired, overwritten, evicted and created again."""

    def run(at_once: bool) -> object:
        world = cache_with(2 * UNIT)
        world.apply(SetWithOptions(CACHE, items(1), MS))
        world.advance_time(MS)
        commands = [encode_command(Set(CACHE, b"%05d" % (number % 3), b"v")) for number in range(7)]
        context, state = ApplyContext(9, world.now, version=DATA_VERSION), world.state.begin()
        if at_once:
            assert len(world.machine.apply_batch(context, commands, state, 1 << 20)) == len(commands)
        for command in () if at_once else commands:
            world.machine.apply(context, command, state)
            context.revision += 1
        state.commit()
        return list(world.state.scan(b"", None)), all_changes(context.changes)

    assert run(at_once=True) == run(at_once=False)


def test_large_bucket_is_measured_and_shrunk_in_steps() -> None:
    """The bucket was written in data version 1, which has other record headers and key prefixes."""
    world = MachineHarness(1)
    world.apply(SetMany(CACHE, items(500, 500)))
    world.apply(SetMany(CACHE, items(500)))
    world.version = DATA_VERSION

    world.apply(SetSizeLimit(CACHE, 100 * UNIT))
    assert bucket_usage(world.state, CACHE) == BucketUsage(1_000, None, 100 * UNIT)
    steps = world.sweep()

    assert max(steps) == STEP_KEYS_MAX
    assert keys(world) == [key for key, _ in items(100, 400)]
    assert bucket_usage(world.state, CACHE) == BucketUsage(100, 100 * UNIT, 100 * UNIT)


def test_write_evicts_one_batch_while_the_bucket_shrinks() -> None:
    world = cache_with(1_000 * UNIT)
    world.apply(SetMany(CACHE, items(1_000)))
    world.apply(SetSizeLimit(CACHE, UNIT))
    assert len(keys(world)) == 1_000 - STEP_KEYS_MAX

    world.apply(SetMany(CACHE, items(3, 1_000)))

    assert len(keys(world)) == 1_000 - STEP_KEYS_MAX + 3 - BATCH_KEYS


def test_sweeps_finish_what_a_huge_write_could_not_evict() -> None:
    count = EVICTED_KEYS_MAX + 100
    world = cache_with(count * UNIT)
    world.apply(SetMany(CACHE, items(EVICTED_KEYS_MAX)))
    world.apply(SetMany(CACHE, items(100, EVICTED_KEYS_MAX)))

    world.apply(Set(CACHE, b"huge", bytes((count - 1) * UNIT)))
    assert len(keys(world)) == 101
    world.sweep()

    assert keys(world) == [b"huge"]


@pytest.mark.parametrize(
    "ending", [[Clear(CACHE), SetSizeLimit(CACHE, None)], [SetSizeLimit(CACHE, None), Clear(CACHE)]]
)
def test_no_record_is_left_behind(ending: list[Command]) -> None:
    """The second limit is set while the index of the first one is still stored."""
    world = cache_with(1_000 * UNIT)
    world.apply(SetWithOptions(CACHE, items(300), 1_000 * MS))
    for command in (SetSizeLimit(CACHE, None), SetSizeLimit(CACHE, 1_000 * UNIT)):
        world.apply(command)
    world.sweep()
    assert bucket_usage(world.state, CACHE).size == 300 * UNIT

    for command in ending:
        world.apply(command)
    world.advance_time(1_000 * MS)
    world.sweep()

    assert [key for key, _ in world.state.scan(b"", None)] == [b"i"]


def test_older_data_version_refuses_a_limit() -> None:
    with pytest.raises(CommandFailed, match="not a command"):
        MachineHarness(8).apply(SetSizeLimit(CACHE, 1_000))
