"""Checks of buckets under concurrent clients.

The checks record when each operation is called and when it returns. They take these times from a counter instead of a
clock. All clients run on one event loop, so the counter orders the calls and returns exactly.
"""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from itertools import count
from random import Random
from typing import Final

from huton._api.protocols import BucketProtocol
from huton.errors import CompareFailed
from huton.sim.consistency.history import OperationKind
from huton.testing.conformance.harness import TICK_NS, expect, run_clients
from huton.testing.consistency import Operation, SeenTransaction, check_linearizable, check_serializable

RACES: Final = 3
"""How many times each race between clients is repeated."""

STEPS: Final = 15
"""The number of steps that each client takes in a recorded history."""

READS_PER_WRITE: Final = 4
"""A client that only reads takes this many times more steps, because reads are faster than writes."""


async def check_concurrent_clients(buckets: Sequence[BucketProtocol]) -> None:
    """Check *buckets*, which are handles to one empty bucket, and leave that bucket empty."""
    for _ in range(RACES):
        await _check_races(buckets)
    await _check_single_key_history(buckets)
    await buckets[0].clear()
    await _check_multi_key_history(buckets)
    await buckets[0].clear()


async def _check_races(buckets: Sequence[BucketProtocol]) -> None:
    """Let all clients attempt the same conditional write at once. Exactly one may succeed."""
    won = await run_clients(lambda _, bucket: _succeeds(bucket.set("a", b"", only_if="absent")), buckets)
    expect("winners among concurrent calls of set with only_if absent", sum(won), 1)
    revision = await buckets[0].set("a", b"")
    won = await run_clients(
        lambda _, bucket: _succeeds(bucket.compare_and_set("a", b"", expected_revision=revision)), buckets
    )
    expect("winners among concurrent calls of compare_and_set", sum(won), 1)
    revision = await buckets[0].set("a", b"")
    won = await run_clients(
        lambda _, bucket: _succeeds(bucket.compare_and_delete("a", expected_revision=revision)), buckets
    )
    expect("winners among concurrent calls of compare_and_delete", sum(won), 1)
    sums = await run_clients(lambda _, bucket: bucket.increment("a"), buckets)
    expect("results of concurrent increments", sorted(sums), list(range(1, len(sums) + 1)))
    revisions = await run_clients(lambda number, bucket: bucket.set("a", b"%d" % number), buckets)
    expect("distinct revisions of concurrent writes", len(set(revisions)), len(revisions))
    expect("the value of the highest revision", await buckets[-1].get("a"), b"%d" % revisions.index(max(revisions)))
    deleted = await run_clients(lambda _, bucket: bucket.delete("a"), buckets)
    expect("keys removed by concurrent deletes of one key", sum(deleted), 1)


async def _succeeds(write: Awaitable[object]) -> bool:
    try:
        await write
    except CompareFailed:
        return False
    return True


async def _check_single_key_history(buckets: Sequence[BucketProtocol]) -> None:
    history: list[Operation] = []
    clock = count(step=TICK_NS)

    async def client(number: int, bucket: BucketProtocol) -> None:
        random = Random(number)
        for step in range(STEPS):
            kind: OperationKind = random.choice(("set", "get", "get", "delete", "cas"))
            key = random.choice((b"a", b"b"))
            value = b"%d.%d" % (number, step) if kind in ("set", "cas") else None
            # Each value is written once, so comparing revisions is equivalent to comparing values.
            entry = await bucket.get_entry(key) if kind == "cas" else None
            output: bytes | bool | None = None
            call = next(clock)
            if value is None:
                output = await bucket.get(key) if kind == "get" else bool(await bucket.delete(key))
            elif kind == "set":
                await bucket.set(key, value)
            else:
                revision = 0 if entry is None else entry.mod_revision
                output = await _succeeds(bucket.compare_and_set(key, value, expected_revision=revision))
            history.append(
                Operation(
                    client=f"client {number}",
                    kind=kind,
                    key=key,
                    value=value,
                    expected=None if entry is None else entry.value,
                    call=call,
                    returned=next(clock),
                    output=output,
                )
            )

    await run_clients(client, buckets)
    check_linearizable(history)


async def _check_multi_key_history(buckets: Sequence[BucketProtocol]) -> None:
    """Check that ``set_many``, ``get_many`` and ``scan`` each take effect at one instant."""
    clock, keys = count(step=TICK_NS), (b"a", b"b", b"c")
    await buckets[0].set_many(dict.fromkeys(keys, b"first"))
    history = [SeenTransaction("setup", next(clock), next(clock), {}, {(b"", key): b"first" for key in keys})]

    async def client(number: int, bucket: BucketProtocol) -> None:
        # Each client keeps to one method. Otherwise all clients would soon be waiting for a write at the same time.
        kind = ("set_many", "get_many", "scan")[number % 3]
        for step in range(STEPS if kind == "set_many" else STEPS * READS_PER_WRITE):
            call = next(clock)
            reads: dict[bytes, bytes | None] = {}
            writes: dict[bytes, bytes] = {}
            if kind == "set_many":
                writes = dict.fromkeys(keys, b"%d.%d" % (number, step))
                await bucket.set_many(writes)
            else:
                entries = await (bucket.get_many(keys) if kind == "get_many" else bucket.scan())
                reads = dict.fromkeys(keys) | {entry.key: entry.value for entry in entries if entry is not None}
            history.append(
                SeenTransaction(
                    f"client {number}: {kind}",
                    call,
                    next(clock),
                    {(b"", key): value for key, value in reads.items()},
                    {(b"", key): value for key, value in writes.items()},
                )
            )

    await run_clients(client, buckets)
    check_serializable(history)
