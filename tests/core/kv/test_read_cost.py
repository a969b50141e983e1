"""The number of records that an operation reads does not grow with the size of the state.

``.ci/nightly`` runs these tests on the mypyc-compiled code, with the number of keys given by ``KEYS``. Compiled
code can return the same results as the Python source and still read more records.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Iterator
from types import SimpleNamespace
from typing import Any, Final

import pytest
import trio

from huton._server.common.paging import KeyRange, read_page
from huton._server.common.reply_budget import ReplyBudget
from huton._server.redis.commands.keys import random_key
from huton.core.kv.commands import Clear, Command, SetWithOptions, Sweep, encode_command
from huton.core.kv.keyspace import KeyValue, count_keys, scan
from huton.core.kv.limits import V9_LIMITS
from huton.core.kv.machine import KeyValueMachine
from huton.core.statemachine import ApplyContext
from huton.core.storage.memory import MemoryState
from huton.core.storage.overlay import Overlay

FEW: Final = 1_000
MANY: Final = int(os.environ.get("KEYS", "10000"))

DAY: Final = 86_400 * 10**9
BUCKET: Final = b"b"


class ReadCountingState:
    """Wraps a state and counts each record that it returns in ``reads[0]``."""

    def __init__(self, state: Any, reads: list[int]) -> None:
        self._state = state
        self._reads = reads

    def __getattr__(self, name: str) -> Any:
        return getattr(self._state, name)

    def get(self, key: bytes) -> bytes | None:
        self._reads[0] += 1
        return self._state.get(key)

    get_cached = get

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        for item in self._state.scan(start, stop, reverse=reverse):
            self._reads[0] += 1
            yield item

    def pin(self) -> ReadCountingState:
        return ReadCountingState(self._state.pin(), self._reads)


class ReadCostHarness:
    """A state of *size* keys with a TTL of 1 day. All are checkpointed, and each overlay layer overwrites some."""

    def __init__(self, size: int) -> None:
        self.reads = [0]
        self.machine = KeyValueMachine()
        self.index = 0
        keys = [b"key%09d" % number for number in range(size)]
        base = MemoryState()
        self.overlay = Overlay(ReadCountingState(base, self.reads))
        self.store(keys)
        base.apply_changes(self.overlay.seal().items())
        self.overlay.drop_sealed()
        self.store(keys[::3])
        self.overlay.seal()
        self.store(keys[::5])

    # The backend interface that the Redis and HTTP servers use.

    data_version = 2

    @property
    def cluster_time(self) -> int:
        return self.overlay.cluster_time

    async def confirm_read(self) -> None:
        pass

    def state(self) -> ReadCountingState:
        return ReadCountingState(self.overlay, self.reads)

    def store(self, keys: list[bytes], ttl: int = DAY) -> None:
        for start in range(0, len(keys), V9_LIMITS.keys):
            self.apply(
                SetWithOptions(BUCKET, tuple((key, b"value") for key in keys[start : start + V9_LIMITS.keys]), ttl)
            )

    def apply(self, command: Command) -> None:
        self.index += 1
        transaction = self.overlay.begin()
        context = ApplyContext(self.index, self.overlay.cluster_time, version=2)
        self.machine.apply(context, encode_command(command), ReadCountingState(transaction, self.reads))
        transaction.commit()

    def scan(self, prefix: bytes = b"", **options: Any) -> list[KeyValue]:
        return scan(self.state(), BUCKET, prefix, **options)


def count_reads(size: int, operation: Callable[[ReadCostHarness], object]) -> int:
    """Return the number of records that *operation* reads from a state of *size* keys."""
    world = ReadCostHarness(size)
    world.reads[0] = 0
    operation(world)
    return world.reads[0]


def wait_for(result: Callable[[], Awaitable[object]]) -> None:
    trio.run(result)


def read_view(world: ReadCostHarness) -> None:
    pinned = world.overlay.pin()
    assert len(scan(ReadCountingState(pinned, world.reads), BUCKET, limit=10)) == 10
    assert len(scan(ReadCountingState(pinned, world.reads), BUCKET, limit=10, reverse=True)) == 10
    pinned.close()


def expire_one(world: ReadCostHarness) -> None:
    """Expire one key and clear another bucket. A single ``Sweep`` handles both."""
    world.apply(SetWithOptions(b"other", ((b"key", b"value"),), DAY))
    world.apply(Clear(b"other"))
    world.store([b"soon"], ttl=1)
    world.overlay.cluster_time += 1
    before = count_keys(world.state(), BUCKET)
    world.apply(Sweep())
    assert count_keys(world.state(), BUCKET) == before - 1


def expire_all(world: ReadCostHarness) -> None:
    world.overlay.cluster_time += DAY
    before = count_keys(world.state(), BUCKET)
    world.apply(Sweep())
    world.apply(Sweep())
    assert count_keys(world.state(), BUCKET) == before - 512


def clear(world: ReadCostHarness) -> None:
    world.apply(Clear(BUCKET))
    assert world.scan() == []
    world.apply(Sweep())
    world.apply(Sweep())


def pick_random_key(world: ReadCostHarness) -> None:
    server = SimpleNamespace(random_bits=lambda bits: 1 << bits - 1, reply_budget=ReplyBudget())
    wait_for(lambda: random_key(SimpleNamespace(server=server, backend=world, bucket=BUCKET), [b"RANDOMKEY"]))


def scan_pages(world: ReadCostHarness) -> None:
    """Read pages of keys, as the HTTP API and Redis' SCAN and KEYS do."""

    async def read() -> None:
        for within in (KeyRange(), KeyRange(reverse=True), KeyRange(prefix=b"key"), KeyRange(start=b"key000000500")):
            page = await read_page(world, BUCKET, within, 50, ReplyBudget())
            assert len(page.entries) == 50
            assert page.has_more

    wait_for(read)


@pytest.mark.slow
@pytest.mark.parametrize(
    "operation",
    [
        lambda world: world.scan(limit=10),
        lambda world: world.scan(limit=10, reverse=True),
        lambda world: world.scan(b"key00000012"),
        lambda world: world.scan(start=b"key000000120", stop=b"key000000130", reverse=True),
        lambda world: count_keys(world.state(), BUCKET),
        read_view,
        expire_one,
        expire_all,
        clear,
        pick_random_key,
        scan_pages,
    ],
    ids=["first", "last", "prefix", "range", "count", "view", "one expires", "all expire", "clear", "random", "pages"],
)
def test_read_cost_does_not_grow_with_the_number_of_keys(operation: Callable[[ReadCostHarness], object]) -> None:
    """Reads block the node. The factor of 2 allows for RANDOMKEY, which picks a key one digit at a time."""
    few, many = count_reads(FEW, operation), count_reads(MANY, operation)

    assert 0 < many <= 2 * few < 10 * FEW
