"""Commands, reads and transactions on strings, in each data version and at the moments when keys expire."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, ClassVar

from huton._api.bucket_view import BucketView
from huton._api.transaction_bucket import TransactionBucket
from huton._runtime.backend.transactions.transaction_buffer import TransactionBuffer
from huton._runtime.eventloop.coroutines import start_coroutine
from huton.core.kv.commands import (
    Delete,
    MarkAbsent,
    Set,
    SetWithOptions,
    TransactionCommand,
    decode_command,
    encode_result,
)
from huton.core.kv.conditions import StayedAbsent
from huton.core.kv.limits import VALUE_BYTES_MAX
from huton.core.kv.queries import PageQuery, Query, ScanQuery
from huton.errors import CommandFailed, Conflict, InvalidRequest
from huton.sim.limits import LimitOptions, lowered_limits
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
from huton.sim.workloads.app.model import BUCKETS, KEYS, BucketModel, StoreModel, TransactionModel, read_store
from tests.guarantees.boundaries.base import Trial


class _AimedDraw(Draw):
    def ttl(self) -> int:
        """Return a TTL that often ends together with that of the operation's key."""
        left = self.stored().expiry - self._store.time
        return left if 0 < left < 1 << 62 and self.below(2) else super().ttl()


class BucketTrial(Trial):
    """Compares results and stored keys with ``StoreModel``. The trial is also the backend of its transactions."""

    steps = 70
    versions = (*Trial.versions, 5, 6, 7, 8)
    limit_choices: ClassVar[Mapping[str, Sequence[int]]] = {
        "range_expired_keys": (1, 100, 100),
        "page_keys": (2, 3, 100),
        "page_bytes": (1, 1 << 20),
    }
    value_bytes_max = VALUE_BYTES_MAX

    def start(self) -> None:
        self.data_version = self.version
        self._store, self._rng = StoreModel(), KeyedRandom(self.below(1 << 32))
        if self.below(3) == 0:
            self.version = 1  # Its records have another layout, which later versions must still read.
            for key in KEYS:
                self._execute(Set(BUCKETS[0], key, b"7"))
            self.version = self.data_version

    def deadlines(self) -> Iterable[int]:
        keys = [stored.expiry for bucket in self._store.buckets.values() for stored in bucket.values()]
        return keys + [expiry for _, expiry in self._store.marks.values()]

    def step(self) -> None:
        self.pass_time()
        draw = _AimedDraw(self._rng, (self.below(1 << 32),), self._copy(), self.version)
        if len(self._copy().live(draw.bucket)) < 3:
            self._execute(SetWithOptions(draw.bucket, tuple([(key, b"1") for key in draw.some_keys(3)]), draw.ttl()))
        if self.below(4) == 0:
            self._execute(MarkAbsent(draw.bucket, draw.key, draw.ttl()))
        for (bucket, key), (revision, _) in list(self._store.marks.items())[:1]:
            self._execute(TransactionCommand((StayedAbsent(bucket, key, self.near(revision)),), ()))
        self._read(draw)
        if self.below(3) == 0 and self.limits.range_expired_keys > 1:
            self.pick(self._transact, self._transact, self._race)(draw)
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
        self._execute(command)

    def _execute(self, command: Any) -> None:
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
        call = draw.call(BucketView, self.pick(*READS, "scan", "get", "ttl"))
        model = BucketModel(self._copy(), call.bucket)
        found, expected = call.on(BucketView(self, call.bucket)), call.on(model)
        if not equal_with_ttls(found := list(found) if call.method in ITERATORS else found, expected):
            self.require(False, f"{call} returns {found}, expected {expected}")
        items, size = model.items(), min(self.limits.page_keys, self.limits.page_bytes)
        page = self.query(PageQuery(call.bucket, b"", None, None, reverse=False, keys_only=False))
        self.expect("the first page", page, (items[:size], len(items) > size))
        total = sum([len(key + value) for key, value in items])
        with lowered_limits(LimitOptions(query_bytes=(limit := max(1, self.near(total))))):
            try:
                count = len(self.query(ScanQuery(call.bucket, b"", None, None, None, reverse=False)))
            except InvalidRequest:
                count = None
        self.expect(f"a scan within {limit} bytes", count, len(items) if total <= limit or len(items) == 1 else None)

    def _transact(self, draw: Draw) -> None:
        """Run a transaction with the clock stopped, so that it cannot conflict and its TTLs are exact."""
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

    def _race(self, draw: Draw) -> None:
        """Another client writes between two reads of a transaction."""
        backend: Any = self
        buffer, before = TransactionBuffer(backend, None), BucketModel(self._copy(), draw.bucket)
        buffer.try_begin((self.context.revision, self.now), lambda _: None)
        bucket = TransactionBucket(buffer, draw.bucket)
        start, stop = sorted([draw.any_key(), self.pick(*KEYS)])
        own, other = self.pick(*KEYS), self.pick(*KEYS)
        bucket.scan(start=start, stop=stop + b"\0")
        bucket.set(own, b"own")
        subjects = [(draw.bucket, own), (draw.bucket, start, stop + b"\0")] * (start <= own <= stop)
        self.expect("the list of overwritten reads", buffer.overwritten(), subjects)
        self._execute(self.pick(Set(draw.bucket, other, b"other"), Delete(draw.bucket, (other,))))
        has_changed = start <= other <= stop and before.find(other) != BucketModel(self._copy(), draw.bucket).find(
            other
        )
        with suppress(Conflict):
            bucket.get(b"absent")
        self.expect("whether the next read conflicts", buffer.changed is not None, has_changed)

    def query_at[R](self, query: Query[R], revision: int = 0) -> R:
        return self.query(query)

    query_local = query_at

    async def submit(self, source: Callable[[], bytes]) -> bytes:
        command = decode_command(source())
        self.require(getattr(command, "then", ()), "a transaction without writes is submitted")
        return encode_result(self.apply(command))
