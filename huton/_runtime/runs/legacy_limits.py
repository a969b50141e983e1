"""The *legacy limiter*: the limits of version 0.5, made of client transactions.

It is in use until all members and workers know ``huton._runtime.runs.limiters``, and can go with the support for data
version 10.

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
from typing import Any, Final, NamedTuple


class Limit(NamedTuple):
    """The limit of a run, as it is stored in its ``Call`` and its ``State``.

    Attributes:
        id: the same for all runs that share the slots.
        label: describes the wait for a slot.
        is_for_rate: whether the run needs its slot only until it starts, so that a backlog does not poll a rate.
    """

    id: str
    slots: int
    label: str
    is_for_rate: bool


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

    def take(self, run_id: str) -> bool:
        """Give the run a slot and return True, or else a place at the end of the wait queue."""
        if self._waiting <= 0 and self._used < self.size:
            self.grant(run_id)
            return True
        self._waiting += 1
        self._ticket += 1
        self._bucket.set(key := f"{self._key}/{self._ticket:016}", run_id.encode())
        self._bucket.set(ticket_key(run_id), key.encode())
        return False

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
