"""The *slot records*, in which versions 0.5 to 0.8 have stored the runs that have or await a slot of a limit.

No run enters them any more. ``huton.tasks._worker.migration`` moves their runs to the limits of the queue.

    key                     value
    limit/LIMIT             JSON: the number of slots, of those in use and of waiting runs, the latest ticket, and the
                            new queue for each one that the task has left
    limit/LIMIT/TICKET      the id of a run that waits. It has no job, so it occupies no worker
    ticket/ID               the key above, while the run waits
    slot/ID                 LIMIT, while the run has a slot: through crashes, retries and waits

Tickets come from a counter, because the clocks of callers differ. A limit that no run uses has no record.
"""

from __future__ import annotations

import json
from typing import Any, Final


def slot_key(run_id: str) -> str:
    return f"slot/{run_id}"


def ticket_key(run_id: str) -> str:
    return f"ticket/{run_id}"


class Slots:
    """The slots of the limit *limit_id*. Call ``save`` after any change."""

    def __init__(self, bucket: Any, limit_id: str) -> None:  # Any: see ``RunStore``
        self._bucket: Final = bucket
        self._id: Final = limit_id
        self._key: Final = f"limit/{limit_id}"
        entry = bucket.get_many([self._key])[0]
        fields: tuple[int, int, int, int, dict[str, str]] = (
            (1, 0, 0, 0, {}) if entry is None else json.loads(entry.value)
        )
        self.size, self._used, self._waiting, self._ticket, self.moves = fields

    @property
    def has_free(self) -> bool:
        return self._used < self.size

    def grant(self, run_id: str) -> None:
        self._used += 1
        self._bucket.set(slot_key(run_id), self._id.encode())

    def free(self, run_id: str) -> None:
        self._used -= 1
        self._bucket.delete(slot_key(run_id))

    def leave(self, run_id: str, place: bytes) -> None:
        """Remove the run from its *place* in the wait queue, which is the value of its ticket."""
        self._waiting -= 1
        self._bucket.delete(place.decode())
        self._bucket.delete(ticket_key(run_id))

    def pop(self) -> str | None:
        """If a slot is free, remove the first run from the wait queue, and return its id."""
        if self._used >= self.size or self._waiting <= 0:
            return None
        for entry in self._bucket.scan(f"{self._key}/", limit=1):
            self.leave(run_id := str(entry.value.decode()), entry.key)
            return run_id
        self._waiting = 0  # Someone has deleted the wait queue.
        return None

    def save(self) -> None:
        if self._used > 0 or self._waiting > 0:
            fields = [self.size, self._used, self._waiting, self._ticket, self.moves]
            self._bucket.set(self._key, json.dumps(fields).encode())
        else:
            self._bucket.delete(self._key)
