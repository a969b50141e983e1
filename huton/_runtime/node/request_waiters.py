"""Track the callers that wait for reads and writes. Concurrent reads share one ReadIndex request."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import repeat
from typing import Final, cast

from huton._runtime.eventloop.wakeup import TaskWaiter
from huton.core.raft.types import RequestId
from huton.core.replica import Submit, WriteSource
from huton.errors import RequestError

__all__ = ["ReadBatcher", "Result", "ResultCallback", "TaskWaiter", "WriteWaiters"]


Result = bytes | RequestError
"""The result of a request: the state machine's reply for a write, b"" for a read, or the error."""

ResultCallback = Callable[[Result], object]
"""A callback that receives the result of a request."""


BATCH_READERS_MIN: Final = 4
"""With at least this many reads pending, new reads wait up to ``BATCH_WAIT_NS`` to share a ReadIndex request."""
BATCH_WAIT_NS: Final = 20_000_000
"""The maximum time that new reads wait for the ReadIndex request in flight before the node sends another one.

Reads wait only if at least 4 reads are pending. Waiting lets more reads share the next request, which costs two
messages regardless of the number of reads.
"""


class ReadBatcher:
    """Groups pending linearizable reads into batches that share one ReadIndex request.

    Attributes:
        queued: the reads that are not yet in a batch.
        count: the total number of queued and in-flight reads.
    """

    def __init__(self) -> None:
        self.queued: list[ResultCallback] = []
        self.count = 0
        self._in_flight: dict[RequestId, list[ResultCallback]] = {}
        self._sent_at = 0

    def add(self, callback: ResultCallback) -> None:
        """Queue a read."""
        self.count += 1
        self.queued.append(callback)

    def deadline(self) -> int | None:
        """Return the time at which to call ``start_batch``, or None if no read is queued."""
        if not self.queued:
            return None
        if self._in_flight and self.count >= BATCH_READERS_MIN:
            return self._sent_at + BATCH_WAIT_NS
        return 0

    def start_batch(self, now: int, id: RequestId) -> None:
        """Move the queued reads into the batch *id*, which is sent at *now*."""
        self._in_flight[id], self.queued = self.queued, []
        self._sent_at = now

    def complete_batch(self, id: RequestId) -> list[ResultCallback]:
        """Remove the completed batch *id*, and return its callbacks."""
        callbacks = self._in_flight.pop(id)
        self.count -= len(callbacks)
        return callbacks

    def pop_all(self) -> list[ResultCallback]:
        """Remove all pending reads, and return their callbacks."""
        callbacks = [callback for batch in self._in_flight.values() for callback in batch] + self.queued
        self._in_flight, self.queued, self.count = {}, [], 0
        return callbacks


class WriteWaiters:
    """Tracks the pending writes, and submits all newly queued writes to the replica together, as one event.

    Attributes:
        queued, callbacks: the writes that are not yet submitted, and the callback of each.
        submitted: the callback and submission time of each submitted write.
    """

    def __init__(self) -> None:
        self.queued: list[WriteSource] = []
        self.callbacks: list[ResultCallback] = []
        self.submitted: Final[dict[RequestId, tuple[ResultCallback, int]]] = {}
        self._last_id = 0

    def new_id(self) -> RequestId:
        """Return an id that no other write or read of this node has."""
        self._last_id += 1
        return RequestId(self._last_id)

    def submit_batch(self, now: int) -> Submit:
        """Mark the queued writes as submitted at *now*, and return them as one event."""
        first = self._last_id + 1
        self._last_id += len(self.queued)
        ids = cast("Sequence[RequestId]", range(first, self._last_id + 1))
        self.submitted.update(zip(ids, zip(self.callbacks, repeat(now)), strict=True))
        event = Submit(tuple(zip(ids, self.queued, strict=True)))
        self.queued, self.callbacks = [], []
        return event

    def pop_all(self) -> list[ResultCallback]:
        """Remove all pending writes, and return their callbacks."""
        callbacks = [callback for callback, _ in self.submitted.values()] + self.callbacks
        self.submitted.clear()
        self.queued, self.callbacks = [], []
        return callbacks
