"""Commands, reads and transactions on strings, in each data version and at the moments when keys expire."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, ClassVar, TypeVar

from huton.api.bucket_view import BucketView
from huton.api.transaction_bucket import TransactionBucket
from huton.backend.transactions.transaction_buffer import TransactionBuffer
from huton.errors import CommandFailed
from huton.eventloop.coroutines import start_coroutine
from huton.kv.commands import TransactionCommand, decode_command, encode_result
from huton.kv.limits import VALUE_BYTES_MAX
from huton.kv.queries import PageQuery, Query
from huton.sim.rng import KeyedRandom
from huton.sim.workloads.app.arguments import Draw
from huton.sim.workloads.app.client import (
    ITERATORS,
    READS,
    WRITES,
    call_in_transaction,
    equal_with_ttls,
    without_messages,
)
from huton.sim.workloads.app.commands import CONDITIONS, OPERATIONS, execute
from huton.sim.workloads.app.history import Failed, outcome_of
from huton.sim.workloads.app.model import BUCKETS, BucketModel, StoreModel, TransactionModel, read_store
from huton.sim.workloads.trials.base import Trial

__all__ = ["BucketTrial"]

R = TypeVar("R")


class BucketTrial(Trial):
    """Compares results and stored keys with ``StoreModel``. The trial is also the backend of its transactions."""

    check = "app-model"
    versions = (*Trial.versions, 5, 6, 7, 8)
    limit_choices: ClassVar[Mapping[str, Sequence[int]]] = {
        "range_expired_keys": (1, 100, 100),
        "page_keys": (1, 2, 100),
        "page_bytes": (1, 1 << 20),
    }
    value_bytes_max = VALUE_BYTES_MAX

    def start(self) -> None:
        self.data_version = self.version
        self._store, self._rng = StoreModel(), KeyedRandom(self.below(1 << 32))

    def deadlines(self) -> Iterable[int]:
        keys = [stored.expiry for bucket in self._store.buckets.values() for stored in bucket.values()]
        return keys + [expiry for _, expiry in self._store.marks.values()]

    def step(self) -> None:
        self.pass_time()
        draw = Draw(self._rng, (self.below(1 << 32),), self._copy(), self.version)
        self._read(draw)
        if self.below(3) == 0 and self.limits.range_expired_keys > 1:
            self._transact(draw)
        else:
            self._command(draw)
        found, expected = read_store(self.state), self._copy()
        self.expect("the stored data", (found.buckets, found.marks), (expected.buckets, expected.marks))

    def sweep(self) -> None:
        super().sweep()
        for change in self.changes():
            self.require(
                self._store.buckets[change.namespace].pop(change.key).expiry <= self.now, "a live key is swept"
            )
        self.require(len(self.changes()) <= self.limits.sweep_keys, "a sweep exceeds its limit")
        has_expired = any(each.expiry <= self.now for keys in self._store.buckets.values() for each in keys.values())
        self.require(not has_expired or (self.is_sweep_due() and self.limits.sweep_keys < 100), "a sweep skips a key")

    def _copy(self) -> StoreModel:
        return self._store.copy(self.context.revision, self.now)

    def _command(self, draw: Draw) -> None:
        def some(kinds: Iterable[type]) -> tuple[Any, ...]:
            return tuple([draw.struct(self.pick(*kinds)) for _ in range(self.pick(0, 1, 1, 2))])

        command: Any = draw.struct(self.pick(*OPERATIONS))
        if self.below(2):
            command = TransactionCommand(
                some(CONDITIONS), (command, *some(OPERATIONS)), some(OPERATIONS), not self.below(2)
            )
        outcome, store = self.apply(command), self._copy()
        expected = outcome_of(partial(execute, store, command, self.version, self.limits.range_expired_keys))
        self.expect(
            "the result",
            Failed(outcome.code) if isinstance(outcome, CommandFailed) else without_messages(outcome),
            expected,
        )
        if not isinstance(expected, Failed):
            self._store = store

    def _read(self, draw: Draw) -> None:
        call = draw.call(BucketView, self.pick(*READS))
        model = BucketModel(self._copy(), call.bucket)
        found, expected = call.on(BucketView(self, call.bucket)), call.on(model)
        if not equal_with_ttls(found := list(found) if call.method in ITERATORS else found, expected):
            self.require(False, f"{call} returns {found}, expected {expected}")
        items, size = model.items(), min(self.limits.page_keys, self.limits.page_bytes)
        page = self.query(PageQuery(call.bucket, b"", None, None, reverse=False, keys_only=False))
        self.expect("the first page", page, (items[:size], len(items) > size))

    def _transact(self, draw: Draw) -> None:
        """Run a transaction while time stands still, so that it cannot conflict and its TTLs are exact."""
        backend: Any = self
        buffer, store = TransactionBuffer(backend, None), self._copy()
        self.require(buffer.try_begin((store.revision, self.now), lambda _: None), "a transaction cannot begin")
        models = {name: TransactionModel(store, name) for name in BUCKETS}
        calls = [
            draw.call(TransactionBucket, self.pick(*READS, *WRITES, "ttl", "scan")) for _ in range(1 + self.below(8))
        ]
        for call in calls:
            found = call_in_transaction(call, TransactionBucket(buffer, call.bucket))
            expected = call_in_transaction(call, models[call.bucket])
            if call.method == "ttl" and isinstance(found, float):
                found = max(found, 0.001)  # Only a stored TTL is rounded up.
            if found != expected and not equal_with_ttls(found, expected):
                self.require(False, f"{call} of {[*map(str, calls)]} returns {found}, expected {expected}")
        for _ in range(2):  # The second commit must do nothing.
            start_coroutine(buffer.commit(), lambda _: None)
        self.expect("the number of commits", self.context.revision - store.revision, int(buffer.revision is not None))
        store.revision, self._store = self.context.revision, store
        for model in models.values():
            model.commit()

    def query_at(self, query: Query[R], revision: int = 0) -> R:
        return self.query(query)

    query_local = query_at

    async def submit(self, source: Callable[[], bytes]) -> bytes:
        command = decode_command(source())
        self.require(getattr(command, "then", ()), "a transaction without writes is submitted")
        return encode_result(self.apply(command))
