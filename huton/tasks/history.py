"""``History``: the saved steps that a replay reads. A worker keeps long ones, and then reads only their changes."""

from __future__ import annotations

import time
from collections.abc import Iterable
from contextlib import closing, suppress
from functools import partial
from typing import Final, TypeAlias

import huton
from huton.runs.records import State, Step, StepKind
from huton.tasks.attempt import Attempt
from huton.tasks.runtimes import Runtime

__all__ = ["Histories", "History", "Order", "order_of"]

Order: TypeAlias = tuple[float, int, float]
"""When a workflow sees an outcome. That of a wait has the revision and the time at which it was saved, with 0 between
them. That of a step has the revision up to which the workflow had read its history, 1, and a number."""

KEPT_RECORDS_MIN: Final = 100
"""A shorter history costs less to read again than to follow."""

KEPT_BYTES_MAX: Final = 4 << 20
KEPT_HISTORIES_MAX: Final = 16

CATCH_UP_S: Final = 2.0
"""If the changes take longer than this to arrive, all records are read again."""

_Key: TypeAlias = tuple[str, str]
_STATE: Final = ("state", "")


def order_of(step: Step, revision: int) -> Order:
    """Return the order of a *step* that was saved at *revision*."""
    return (step.order[0], 1, step.order[1]) if step.order else (revision, 0, step.at)


class History:
    """The records of one run, by their kind and name, as of *revision*."""

    def __init__(self, entries: Iterable[huton.KeyValue] = ()) -> None:
        self.revision = 0
        self.size = 0
        self.records: Final[dict[_Key, tuple[int, bytes]]] = {}
        self._decoded: Final[dict[_Key, tuple[Order, Step]]] = {}
        self.add(entries)

    @property
    def deliveries(self) -> int:
        """The number of events and results."""
        return len([kind for kind, _ in self.records if kind in ("event", "result")])

    def add(self, entries: Iterable[huton.KeyValue]) -> None:
        """Take in all current records of the run."""
        for entry in entries:
            self.update(entry.key, entry.value, entry.create_revision)
            self.revision = max(self.revision, entry.mod_revision)

    def update(self, stored_key: bytes, value: bytes | None, revision: int) -> None:
        """Apply a change that was made at *revision*. A record keeps the revision that created it."""
        kind, _, name = stored_key.partition(b"/")[2].decode().partition("/")
        created, old = self.records.pop(key := (kind, name), (revision, b""))
        self._decoded.pop(key, None)
        self.size += len(value or b"") - len(old)
        if value is not None:
            self.records[key] = created, value

    def find(self, kind: StepKind, name: str) -> tuple[Order, Step] | None:
        if (found := self._decoded.get(key := (kind, name))) is not None or key not in self.records:
            return found
        created, data = self.records[key]
        step = Step.decode(data)
        found = order_of(step, created), step
        if not isinstance(step.value, list | dict):  # The workflow may modify those.
            self._decoded[key] = found
        return found

    def first(self, waits: Iterable[tuple[StepKind, str]]) -> tuple[Order, Step] | tuple[None, None]:
        """Return the one of *waits* that has ended first."""
        first = None
        for kind, name in waits:
            if (found := self.find(kind, name)) is not None and (first is None or found[0] < first[0]):
                first = found
        return first or (None, None)


class Histories:
    """The long histories of the runs that a worker has replayed last. Any thread may use it."""

    def __init__(self) -> None:
        self._kept: Final[dict[str, History]] = {}

    async def read(self, runtime: Runtime, attempt: Attempt) -> History:
        """Return the history as of the start of *attempt*, or later. Raises ``LeaseLost`` if the run was deleted."""
        history = self._kept.pop(attempt.id, None)
        if history is None or not await _catch_up(runtime, attempt, history):
            history = History(await attempt.persist(runtime, partial(attempt.connection.records, runtime, attempt.id)))
        if _STATE not in history.records:
            raise huton.LeaseLost(f"{attempt} was deleted")
        if len(history.records) >= KEPT_RECORDS_MIN and history.size <= KEPT_BYTES_MAX:
            self._kept[attempt.id] = history
            for run_id in list(self._kept)[:-KEPT_HISTORIES_MAX]:
                self._kept.pop(run_id, None)
        return history


async def _catch_up(runtime: Runtime, attempt: Attempt, history: History) -> bool:
    """Apply the changes up to the one that has started *attempt*. Return False if they are not available."""
    bucket = (await attempt.connection.node_for(runtime)).bucket(attempt.connection.bucket)
    deadline = time.monotonic() + CATCH_UP_S
    with suppress(huton.RequestError, TimeoutError), closing(bucket.watch(attempt.id, since=history.revision)) as watch:
        await runtime.open_watch(watch)
        while (left := deadline - time.monotonic()) > 0:
            batch = await runtime.next_batch(watch, left)
            if batch.reset or any(change.kind == "cleared" for change in batch.changes):
                break
            for change in batch.changes:
                history.update(change.key, change.value, change.mod_revision)
            history.revision = batch.revision
            if _STATE in history.records and State.decode(history.records[_STATE][1]).fence == attempt.token.fence:
                return True
    return False
