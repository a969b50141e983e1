"""How runs use the limits of their queue (``huton.core.kv.queues.limiter``). A run's holder is named by the run's id.

    key                 value
    declared/TASK       the ``Declaration`` that governs the task's runs. They wait until it is stored
    stray/ID            a queue, whose holder ID/stray keeps the slots for the run's abandoned thread

``huton.tasks._worker.migration`` maintains the declarations.
"""

from __future__ import annotations

import json
from typing import Any, Final, NamedTuple

import msgspec

from huton._runtime.runs.records import State, derive_id, evolve
from huton.core.kv.queues.limit_changes import (
    NOT_ADMITTED,
    Declare,
    Hold,
    JobSettings,
    LimitChange,
    Put,
    Release,
    Rules,
    Start,
)
from huton.core.kv.queues.limit_reads import HolderInfo

__all__ = [
    "ABANDONED_SUFFIX",
    "NOT_ADMITTED",
    "NO_RUN_KEY",
    "Declaration",
    "Declare",
    "HolderInfo",
    "LimitChange",
    "Limiter",
    "Migration",
    "Release",
    "Rules",
    "Start",
    "abandoned_key",
    "as_waiting",
    "declaration_key",
    "encode_key",
    "to_ns",
]

ABANDONED_SUFFIX: Final = "/stray"

NO_RUN_KEY: Final = "{}"
"""A key that ``encode_key`` never returns."""

KEY_CHARACTERS_MAX: Final = 300
"""A key with longer JSON is replaced by its beginning and its digest."""


class Limiter(NamedTuple):
    """The limit and key that apply to a run.

    Attributes:
        queue: the full name of the queue that has the limit.
        key: see ``encode_key``; "" without ``limit_by``.
        numbers: the fields of ``Rules``. They apply only if the queue lacks the limit.
        signature: the same for all declarations that give a run the same limit and key.
        has_started: whether a try has begun since the run was enqueued or retried.
        is_migrated: whether a worker has computed the key. It does so once, because a function may give varying keys.
    """

    queue: str
    limit: str
    key: str
    numbers: list[Any]
    signature: str
    has_started: bool = False
    is_migrated: bool = False

    @classmethod
    def of(cls, state: State) -> Limiter | None:
        return None if state.gate is None else cls(*state.gate)

    @property
    def rules(self) -> Rules:
        return Rules(*self.numbers)

    @property
    def place(self) -> tuple[str, str, str]:
        return self.queue, self.limit, self.key

    def shared_slots(self, other: Limiter | None) -> int:
        """Return the size of the smallest pool in which both runs need a slot until they finish, or 0."""
        if other is None or other.limit != self.limit:
            return 0
        return min(filter(None, [self.rules.total, self.key == other.key and self.rules.per_key]), default=0)

    def hold(self, holder: str) -> Hold:
        return Hold(holder, self.limit, self.key, self.rules)

    def put(self, run_id: str, state: State, delay: float, tries: int, position: int | None) -> Put:
        """Return the change that adds the run's current job."""
        settings = JobSettings(to_ns(state.lease), tries, *map(to_ns, state.backoff))
        value = f"@@{run_id}/{state.turn}".encode()
        return Put(run_id, self.limit, self.key, self.rules, value, settings, to_ns(delay), state.priority, position)


Gate = Limiter  # Pickled tasks of 0.6 contain this name.


class Migration(msgspec.Struct):
    """What all workers need to give a stored run the same position, in whichever order they find the runs.

    Attributes:
        clock_offset: cluster time minus POSIX time, in nanoseconds.
        line_start: the position of ticket 0 of the slot records.
        closed: the queue and the name of each limit that is closed meanwhile.
    """

    clock_offset: int
    line_start: int
    closed: list[tuple[str, str]] = []


class Declaration(msgspec.Struct):
    """The stored limit of a task. The names of the fields are part of the format.

    Attributes:
        gate: the task's limiter without a key, or None if the task no longer has one.
        refiling: the migration in progress, or None once all stored runs follow this declaration.
        is_challenged: set by a worker that disagrees, and cleared by any that agrees.
    """

    gate: Limiter | None
    refiling: Migration | None = None
    is_challenged: bool = False

    @classmethod
    def decode(cls, data: bytes | None) -> Declaration | None:
        """Return None for a missing or damaged record, which a worker then replaces."""
        try:
            return None if data is None else msgspec.json.decode(data, type=cls)
        except msgspec.DecodeError, ValueError:
            return None

    def places_like(self, limiter: Limiter | None) -> bool:
        return (self.gate and self.gate.signature) == (limiter and limiter.signature)


def declaration_key(task: str) -> str:
    return f"declared/{task}"


def abandoned_key(run_id: str) -> str:
    return f"stray/{run_id}"


def to_ns(seconds: float) -> int:
    return round(seconds * 1e9)


def encode_key(key: object) -> str:
    """Return the stored form of a *key*, which is a str, None, or a list of keys."""
    text = json.dumps(key)
    return text if len(text) <= KEY_CHARACTERS_MAX else json.dumps(f"{key!s:.20}...{derive_id(key)}")


def as_waiting(state: State, holder: HolderInfo | None) -> State:
    """Return the state that readers show. A run whose job is blocked is stored as ready."""
    if holder is None or not holder.is_in_wait_queue or state.status != "READY":
        return state
    label = f"{'the rate' if holder.waits_for == 'rate' else 'a slot'} of {holder.limit}"
    if holder.key:
        label += f" for {json.loads(holder.key)!r:.100}"
    return evolve(state, status="WAITING", waiting=["limit", label])
