"""Two watches on one bucket, which changes between the pages of their resets."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from types import SimpleNamespace
from typing import Any, ClassVar, Final

import attrs

from huton._runtime.backend.waiting.watch_cursor import WatchCursor
from huton._runtime.eventloop.coroutines import start_coroutine
from huton.core.kv.commands import Clear, Delete, SetWithOptions, TransactionCommand
from huton.core.kv.redis.calls import Call
from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.watchers import Watchers
from huton.errors import NoLeader
from huton.sim.option_types import SECOND
from tests.guarantees.boundaries.base import Trial

BUCKET: Final = b"watched"
PREFIX: Final = b"w"
KEYS: Final = (b"a", b"w1", b"w2", b"w3", b"w4", b"w5", b"z")

_Keys = dict[bytes, tuple[bytes | None, float]]
"""The value of each key, which is None for a collection, and its expiry time in seconds."""


@attrs.define
class _Reader:
    """A cursor, and the copy that its batches have built."""

    cursor: WatchCursor
    previous: bool
    stream: bool
    keys: _Keys = attrs.Factory(dict)
    is_complete: bool = False


class WatchTrial(Trial):
    """Each complete batch must make the reader's copy equal to the bucket at its revision. Pages have their limits."""

    has_drills = False
    steps = 200
    limit_choices: ClassVar[Mapping[str, Sequence[int]]] = {
        "watch_page_bytes": (1, 1 << 20),
        "dirty_keys": (1, 100),
        "cached_batches": (2,),
        "queued_batches": (1_000,),
    }

    def start(self) -> None:
        self._history = ChangeHistory(1 << 30)
        self._watchers = Watchers(self._history, lambda: self.context.revision, SECOND)
        self._backend: Any = SimpleNamespace(
            watchers=self._watchers,
            data_version=self.version,
            state=lambda: self.state,
            confirm_read=_confirm_read,
            cluster_time=self.now,
        )
        self._states: dict[int, _Keys] = {self.context.revision: {}}
        self._readers = [self._open(), self._open()]

    def step(self) -> None:
        self._backend.cluster_time = self.state.cluster_time = self.now + SECOND
        at = self.below(2)
        if self.below(3) == 0:
            self._write()
        elif self.below(12) == 0:
            self._readers[at].cursor.close()
            self._readers[at] = self._open()
        else:
            self._read(self._readers[at])
        self.require(len(self._watchers.batch_cache) <= self.limits.cached_batches, "the cache exceeds its limit")

    def _open(self) -> _Reader:
        previous, stream = self.below(4) > 0, self.below(2) > 0
        cursor = WatchCursor(self._backend, BUCKET, PREFIX, previous=previous, stream=stream)
        self.require(not cursor.in_contact, "a watch is in contact before it is open")
        cursor.page_keys = self.pick(1, 2, 3)
        start_coroutine(cursor.open(), lambda _: None)
        return _Reader(cursor, previous, stream)

    def _write(self) -> None:
        keys, operations = dict(self._states[self.context.revision]), list[Any]()
        for _ in range(self.pick(1, 1, 3)):
            bucket, key, kind = self.pick(*[BUCKET] * 5, b"other"), self.pick(*KEYS), self.below(20)
            model = keys if bucket == BUCKET else {}
            if kind == 0:
                operations.append(Clear(bucket))
                model.clear()
            elif kind < 4:
                operations.append(Delete(bucket, (key,)))
                model.pop(key, None)
            elif kind < 7:
                operations += Delete(bucket, (key,)), Call(bucket, (b"SADD", key, b"member"))
                model[key] = None, inf
            else:
                value, ttl = b"%d" % self.context.revision, self.pick(None, 1_000 * SECOND)
                operations.append(SetWithOptions(bucket, ((key, value),), ttl))
                model[key] = value, (self.now + (ttl or inf)) / SECOND
        self.apply(TransactionCommand((), tuple(operations)))
        self._states[self.context.revision] = {key: each for key, each in keys.items() if key.startswith(PREFIX)}
        for change in self.changes():
            self._history.newest.record(*change[:4], new=change.new, old=change.old)
        self._watchers.catch_up()

    def _read(self, reader: _Reader) -> None:
        in_contact = self._watchers.in_contact = self.below(4) > 0
        self.expect("in_contact", reader.cursor.in_contact, in_contact)
        try:
            batch = reader.cursor.next_batch()
        except NoLeader:
            self.require(reader.stream and not in_contact, "a watch fails without a reason")
            return
        if batch is None:
            self.require(in_contact or not reader.stream, "a stream waits although its member has lost contact")
            self.expect("the copy of an idle watch", reader.keys, self._states[self.context.revision])
            return
        if not reader.is_complete:
            self.require(
                len(batch.changes) <= min(reader.cursor.page_keys, self.limits.watch_page_bytes), "a page is too long"
            )
        if batch.reset:
            reader.keys.clear()
        for change in batch.changes:
            old = reader.keys.pop(change.key, (None, inf))[0]
            self.expect("the previous value", change.previous, old if reader.previous and reader.is_complete else None)
            if change.kind in ("set", "changed"):
                reader.keys[change.key] = change.value, self.now / SECOND + (change.ttl or 0)
            elif not change.key:
                reader.keys.clear()
        reader.is_complete = batch.complete
        if batch.complete:
            self.expect(f"the copy at revision {batch.revision}", reader.keys, self._states[batch.revision])


async def _confirm_read() -> None:
    pass
