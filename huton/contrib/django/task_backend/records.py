"""The stored form of a task: two JSON records in the backend's bucket.

The key ``ID/call`` holds the ``Call``, which never changes. The key ``ID/state`` holds the ``State``, which only the
worker that has the job's lease changes. The job's value is the id. Times are POSIX timestamps.
"""

from __future__ import annotations

import json
import traceback
from typing import Any, Final, Literal, Self

import attrs

__all__ = ["Call", "State", "keys_of"]

TRACEBACK_CHARACTERS: Final = 8000
"""The stored length of a traceback. A longer one loses its middle."""

TRACEBACKS_KEPT: Final = 5
"""How many of a task's latest errors keep their traceback. Earlier ones keep only its end."""

ENDING_CHARACTERS: Final = 200

# Any, throughout this module: JSON values.


def keys_of(result_id: str) -> tuple[str, str]:
    """Return the keys of a task's call and of its state."""
    return f"{result_id}/call", f"{result_id}/state"


@attrs.frozen
class _Record:
    def encode(self) -> bytes:
        # Python's json module, unlike the codec "json", preserves NaN and lone surrogates, which Django accepts.
        return json.dumps(attrs.asdict(self, recurse=False), separators=(",", ":")).encode()

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Parse a record, and ignore the fields that a later version adds. Raises ``ValueError`` for other data."""
        try:
            fields = json.loads(data)
            return cls(**{name: fields[name] for name in attrs.fields_dict(cls) if name in fields})
        except (TypeError, ValueError, RecursionError) as error:
            raise ValueError(f"expected a task's record, got {data[:50]!r}") from error


@attrs.frozen(kw_only=True)
class Call(_Record):
    """What was enqueued.

    Attributes:
        module, name: where the task is defined.
    """

    module: str
    name: str
    args: list[Any]
    kwargs: dict[str, Any]
    queue_name: str
    priority: int
    run_after: float | None
    enqueued_at: float

    @property
    def path(self) -> str:
        return f"{self.module}.{self.name}"


@attrs.frozen(kw_only=True)
class State(_Record):
    """How far a task has got.

    Attributes:
        delivery: the job's ``attempt`` when the task last started.
        errors: the dotted path of the exception's class, and the traceback, for each try that failed.
    """

    status: Literal["READY", "RUNNING", "FAILED", "SUCCESSFUL"]
    delivery: int = 0
    started_at: float | None = None
    last_attempted_at: float | None = None
    finished_at: float | None = None
    worker_ids: list[str] = attrs.Factory(list)
    errors: list[list[str]] = attrs.Factory(list)
    return_value: Any = None

    @property
    def is_finished(self) -> bool:
        return self.status in ("FAILED", "SUCCESSFUL")

    def started(self, worker_id: str, delivery: int, now: float) -> State:
        """Return the state after a worker has started the task."""
        return attrs.evolve(
            self,
            status="RUNNING",
            delivery=delivery,
            started_at=now if self.started_at is None else self.started_at,
            last_attempted_at=now,
            worker_ids=[*self.worker_ids, worker_id],
        )

    def ready(self) -> State:
        """Return the state of a task that waits for another try."""
        return attrs.evolve(self, status="READY")

    def succeeded(self, return_value: object, now: float) -> State:
        return attrs.evolve(self, status="SUCCESSFUL", finished_at=now, return_value=return_value)

    def failed(self, now: float) -> State:
        return attrs.evolve(self, status="FAILED", finished_at=now)

    def with_error(self, error: BaseException) -> State:
        """Return the state with *error* added to its errors."""
        text, half = "".join(traceback.format_exception(error)), TRACEBACK_CHARACTERS // 2
        if len(text) > TRACEBACK_CHARACTERS:
            text = f"{text[:half]}\n[{len(text) - 2 * half:,} characters omitted]\n{text[-half:]}"
        errors = [*self.errors, [f"{type(error).__module__}.{type(error).__qualname__}", text]]
        shortened = [[path, text[-ENDING_CHARACTERS:]] for path, text in errors[:-TRACEBACKS_KEPT]]
        return attrs.evolve(self, errors=shortened + errors[-TRACEBACKS_KEPT:])
