"""A consumer's place among the consumers that wait on one node for a job of a queue."""

from __future__ import annotations

from huton._runtime.backend.submit import WatchBackend
from huton._runtime.backend.waiting.waiters import Waiter
from huton.core.kv.queues.state import QUEUE_NAMESPACE, READY, read_queue


class JobWaiter(Waiter):
    """Gives its caller a turn when the local copy of the queue *name* has a job that no earlier waiter has claimed.

    It needs no timer, because the leader's ``Sweep`` commands make delayed jobs and expired leases ready.
    """

    def __init__(self, backend: WatchBackend, name: bytes) -> None:
        super().__init__(backend, QUEUE_NAMESPACE, (name,), 0)
        self.has_read = True  # The first read barrier only detects keys of the wrong type.

    def _count(self, key: bytes) -> int:
        queue = read_queue(self._backend.state(), key)
        return 0 if queue is None else len(queue.index(READY))
