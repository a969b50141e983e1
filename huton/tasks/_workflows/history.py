"""``History``: the saved steps that a replay reads. A worker keeps long ones, and then reads only their changes."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple

import huton
from huton._runtime.runs.records import TIMEOUT_NAME, State, Step, StepKind, is_timeout, refusal_name
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.runtimes import Runtime

WAIT: Final = 0
STEP: Final = 1


class Order(NamedTuple):
    """When a workflow sees an outcome.

    Attributes:
        revision: for a wait, the revision that saved its outcome. Otherwise that up to which the workflow had read its
            history.
        phase: ``WAIT`` or ``STEP``.
        position: for a wait, the time of its outcome. For a step, a number that grows within a replay.
    """

    revision: float
    phase: int
    position: float = 0

    def stored(self) -> list[float]:
        """Return the order of a step as ``Step.order`` has it."""
        return [self.revision, self.position]


LAST: Final = Order(inf, WAIT)
"""The turn of the steps that have yet to start."""

KEPT_RECORDS_MIN: Final = 100
"""A shorter history costs less to read again than to follow."""

KEPT_BYTES_MAX: Final = 4 << 20
KEPT_HISTORIES_MAX: Final = 16

CATCH_UP_S: Final = 2.0
"""If the changes take longer than this to arrive, all records are read again."""

ENQUEUE_NAME: Final = re.compile(r"enqueue (.+) [0-9a-f]{16} [0-9]+")
"""A call of ``Task.enqueue`` is saved under the task's name, a digest of the arguments, and a number."""

type _Key = tuple[str, str]
_STATE: Final = ("state", "")


def order_of(step: Step, revision: int) -> Order:
    """Return the order of a *step* that was saved at *revision*."""
    return Order(step.order[0], STEP, step.order[1]) if step.order else Order(revision, WAIT, step.at)


class History:
    """The records of one run, by their kind and name, as of *revision*.

    Attributes:
        is_kept: whether later replays in this worker use it too.
        deliveries: the number of events and results.
        enqueued: by the name of the task, the saved calls of ``Task.enqueue``, each with its revision.
        timeouts: the names of the expired timeouts of asyncio and trio; see ``native_timeouts``.
        expiries: the number of expired timeouts of any kind.
        shortcuts: for steps that a replay has passed, a function that returns a new copy of the result.
    """

    def __init__(self, entries: Iterable[huton.KeyValue] = ()) -> None:
        self.revision = 0
        self.size = 0
        self.is_kept = False
        self.deliveries = 0
        self.expiries = 0
        self.enqueued: Final[dict[str, dict[str, int]]] = {}
        self.timeouts: Final[dict[str, None]] = {}
        self.shortcuts: Final[dict[_Key, Callable[[], Any]]] = {}  # Any: the results of steps
        self.records: Final[dict[_Key, tuple[int, bytes]]] = {}
        self._decoded: Final[dict[_Key, tuple[Order, Step]]] = {}
        self.add(entries)

    def add(self, entries: Iterable[huton.KeyValue]) -> None:
        """Take in all current records of the run."""
        for entry in entries:
            self.update(entry.key, entry.value, entry.create_revision)
            self.revision = max(self.revision, entry.mod_revision)

    def update(self, stored_key: bytes, value: bytes | None, revision: int) -> None:
        """Apply a change that was made at *revision*. A record keeps the revision that created it."""
        kind, _, name = stored_key.partition(b"/")[2].decode().partition("/")
        added = (value is not None) - ((key := (kind, name)) in self.records)
        if kind in ("event", "result"):
            self.deliveries += added
            self.expiries += added * is_timeout(name)
            if kind == "event" and TIMEOUT_NAME.fullmatch(name):
                self.timeouts[name] = None
                if value is None:
                    del self.timeouts[name]
        elif kind == "transact" and (match := ENQUEUE_NAME.fullmatch(name)):
            self.enqueued.setdefault(match[1], {}).setdefault(name, revision)
            if value is None:
                del self.enqueued[match[1]][name]
        created, old = self.records.pop(key, (revision, b""))
        self._decoded.pop(key, None)
        self.shortcuts.pop(key, None)
        self.size += len(value or b"") - len(old)
        if value is not None:
            self.records[key] = created, value

    def state(self) -> State | None:
        return State.decode(self.records[_STATE][1]) if _STATE in self.records else None

    def find(self, kind: StepKind, name: str) -> tuple[Order, Step] | None:
        if (found := self._decoded.get(key := (kind, name))) is not None or key not in self.records:
            return found
        created, data = self.records[key]
        step = Step.decode(data)
        found = order_of(step, created), step
        if not isinstance(step.value, list | dict):  # The workflow may modify those.
            self._decoded[key] = found
        return found

    def outcome(self, kind: StepKind, name: str) -> tuple[Order, Step] | None:
        """Like ``find``, but also find the error of a call that was rejected."""
        return self.find(kind, name) or self.find("rejected", name) or self.find("rejected", refusal_name(name))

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
        history.is_kept = len(history.records) >= KEPT_RECORDS_MIN and history.size <= KEPT_BYTES_MAX
        if history.is_kept:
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
            if (state := history.state()) is not None and state.fence == attempt.token.fence:
                return True
    return False
