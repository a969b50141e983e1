"""``find`` equals a scan of a model, whichever client writes, across restarts and full stores.

``tests/core/kv/indexes/test_model.py`` checks many more commands on the state machine alone.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from random import Random

import pytest
import redis

import huton
import huton.sync
from huton.cli.client.http_client import HttpClient
from tests.core.kv.indexes.rows import (
    BY_CODE,
    BY_PRICE,
    BY_ROOM,
    ROOMS,
    has_duplicate,
    in_order,
    random_value,
    sort_key,
)
from tests.runtime.node.cluster import free_address
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@dataclass
class Row:
    """The class of the values of ``random_value``."""

    at: datetime
    price: Decimal
    code: str | None = None
    room: str = "a"


INDEXES = {
    BY_CODE: huton.Index(Row, "code", unique=True),
    BY_PRICE: huton.Index(Row, "price"),
    BY_ROOM: huton.Index(Row, "room", "at"),
}
BUCKET = "0"
SCRIPT = "for i, key in ipairs(KEYS) do redis.pcall('SET', key, ARGV[i]) end"
ERRORS = huton.RequestError, redis.RedisError

Rows = dict[bytes, bytes]


def is_full(error: object) -> bool:
    return isinstance(error, huton.StorageFull) or "STORAGEFULL" in str(error)


def eventually(write: Callable[[], object]) -> None:
    """A small store refuses even deletes while its log is compacted."""
    wait_until(lambda: [write()], ignoring=huton.StorageFull)


class World:
    """A node with its three kinds of clients, and the rows and complete indexes that it must have."""

    def __init__(self, directory: Path, seed: int) -> None:
        self.rng, self.seen, self.stack, self._directory = Random(seed), Counter[str](), ExitStack(), directory
        self.rows: Rows = {}
        self.complete: set[object] = set()
        self.restart()

    def restart(self) -> None:
        self.stack.close()
        resp, http = free_address(), free_address()
        settings = {"map_size_bytes": 4 << 20, "request_timeout": DEADLINE_S, "resp": resp, "http": http}
        self.node = self.stack.enter_context(huton.sync.open(self._directory, shared=False, **settings))
        self.raw, self.typed = self.node.bucket(BUCKET), self.node.bucket(BUCKET, type=Row, key_type=bytes)
        self.redis = self.stack.enter_context(redis.Redis(port=resp.port, retry=None, socket_timeout=DEADLINE_S))
        self.http = HttpClient(http, timeout=DEADLINE_S)

    def fill(self) -> None:
        """Write until the store keeps refusing. A checkpoint can end a refusal."""
        refusals = 0
        while refusals < 10:
            refusals += 1
            with suppress(huton.StorageFull):
                self.node.bucket("ballast").set(self.rng.randbytes(8), bytes(40_000))
                refusals = 0

    def make_room(self) -> None:
        """Delete the ballast, and wait until its space is free."""
        ballast = self.node.bucket("ballast")
        eventually(ballast.clear)
        eventually(lambda: ballast.set("probe", bytes(200_000)))

    def objects_to(self, definition: object, rows: Rows) -> bool:
        return has_duplicate(definition, rows) or not all(sort_key(definition, value) for value in rows.values())

    def expect(self, changes: Rows, error: object, removed: bytes = b"") -> None:
        """Check the outcome of an atomic write, which has failed with *error* unless that is None."""
        rows = {key: value for key, value in self.rows.items() if key != removed} | changes
        if is_full(error):
            self.seen["full"] += 1
        elif any(self.objects_to(definition, rows) for definition in self.complete):
            assert "does not fit" in str(error) or "cannot have the same" in str(error)
            self.seen["refused"] += 1
        else:
            assert error is None
            self.rows = rows

    def attempt(self, write: Callable[[], object], changes: Rows, removed: bytes = b"") -> None:
        try:
            write()
        except ERRORS as error:
            self.expect(changes, error, removed)
        else:
            self.expect(changes, None, removed)

    def transact(self, changes: Rows) -> None:
        with self.node.transaction() as transaction:
            for key, value in changes.items():
                self.raw.within(transaction).set(key, value)

    def multi(self, changes: Rows, *, transaction: bool) -> list[object]:
        pipeline = self.redis.pipeline(transaction=transaction)
        for key, value in changes.items():
            pipeline.set(key, value)
        return pipeline.execute(raise_on_error=transaction)

    def write(self) -> None:
        rng = self.rng
        keys = [b"k%d" % number for number in rng.sample(range(15), rng.choice([2, 2, 5]))]
        many = {key: random_value(rng, unfit=0.04) for key in keys}
        (key, value), other = next(iter(many.items())), keys[1]
        if rng.random() < 0.1:
            for item, reply in zip(many.items(), self.multi(many, transaction=False), strict=True):
                self.expect(dict([item]), None if reply is True else reply)
            return
        writes = [
            (lambda: self.raw.set(key, value), {key: value}),
            (lambda: self.raw.set_many(many, ttl=10 * DEADLINE_S), many),
            (lambda: self.transact(many), many),
            (lambda: self.http.set(BUCKET, key, value), {key: value}),
            (lambda: self.redis.mset(many), many),
            (lambda: self.multi(many, transaction=True), many),
            (lambda: self.redis.eval(SCRIPT, len(many), *many, *many.values()), many),
            (lambda: self.redis.append(key, b" "), {key: self.rows.get(key, b"") + b" "}),
            (lambda: self.raw.delete(key), {}, key),
        ]
        if key in self.rows:
            writes += [
                (lambda: self.redis.rename(key, other), {other: self.rows[key]}, key),
                (lambda: self.redis.copy(key, other, replace=True), {other: self.rows[key]}),
                (lambda: self.redis.pexpire(key, 1) and wait_until(lambda: self.raw.get(key) is None), {}, key),
            ]
        self.attempt(*rng.choice(writes))

    def create(self, definition: object) -> None:
        try:
            self.typed.create_index(INDEXES[definition])
        except huton.RequestError as error:
            assert is_full(error) or self.objects_to(definition, self.rows)
        else:
            self.complete.add(definition)

    def step(self) -> None:
        definition, draw = self.rng.choice(list(INDEXES)), self.rng.random()
        if draw < 0.12:
            self.create(definition)
        elif draw < 0.13:
            eventually(lambda: self.typed.drop_index(INDEXES[definition]))
            self.complete.discard(definition)
        elif draw < 0.15:
            eventually(self.raw.clear)
            self.rows = {}
        else:
            self.write()

    def check(self) -> None:
        assert {entry.key: entry.value for entry in self.raw.scan()} == self.rows
        for definition in self.complete:
            found = self.typed.find(INDEXES[definition])
            assert [entry.key for entry in found] == in_order(definition, self.rows)
            self.seen["rows compared"] += len(found)
        if BY_ROOM in self.complete:
            room = self.rng.choice(ROOMS)
            rows = {key: value for key, value in self.rows.items() if sort_key(BY_ROOM, value)[0] == (room.encode(),)}
            found = self.typed.find(INDEXES[BY_ROOM], room, reverse=True, limit=2)
            assert [entry.key for entry in found] == in_order(BY_ROOM, rows)[::-1][:2]


@pytest.mark.seeds([0], long=range(1, 4))
def test_find_equals_a_scan_of_the_model(tmp_path: Path, seed: int) -> None:
    world = World(tmp_path, seed)
    with world.stack:
        for event in (world.restart, world.fill, world.restart, world.make_room, tuple):
            for _ in range(60):
                world.step()
                world.check()
            event()
    if seed == 0:  # This checks the random commands, and another seed may miss a situation by chance.
        assert min(world.seen[each] for each in ("full", "refused", "rows compared")) > 0, world.seen
