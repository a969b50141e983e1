"""Queue the callers that wait for elements on one node, in order of arrival. The leader knows nothing of them.

A waiter does not take elements. It learns when an attempt is worthwhile, and its caller then submits an ordinary write:

    waiter = Waiter(backend, bucket, keys, kind)
    try:
        while await waiter.wait_for_turn():
            ...     # submit the pop, and stop if it returned an element
    finally:
        waiter.close()

A waiter *claims* one element of the node's local copy for the duration of its attempt, so a push wakes only as many
waiters as it has elements. An attempt that finds nothing, because another node was faster, keeps the waiter's place.

Invariant: while a key has more elements than claims, the first idle waiter of that key has a pending wake-up. So a
change to the key wakes that waiter, and each waiter that stops being idle or drops a claim wakes the next one.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from huton._runtime.backend.submit import WatchBackend
from huton.core.kv.keyspace import get_record, record_kind, record_length
from huton.core.kv.limits import check_key
from huton.core.replica.watchers import Watchers
from huton.errors import InvalidRequest

WAITED_KEYS_MAX: Final = 1_024
"""The maximum number of keys that one caller waits for."""

WRONG_TYPE: Final = -1


class Waiter:
    """One caller's place in the queues of *keys*, which hold collections whose type has the tag *kind*.

    The node must belong to a cluster. The caller must ``close`` the waiter. Each *kind* has its own queues, and a
    subclass that overrides ``_count`` may give it another meaning.

    Attributes:
        is_expired: whether the caller's timeout has passed.
        is_closed: whether the waiter has left its queues.
        is_idle: whether the caller is in ``wait_for_turn``.
        has_early_turn: whether the waiter may claim an element that a pending write is about to add.
        has_read: whether the waiter is past its first read barrier, after which it ignores keys of another type.

    Raises:
        InvalidRequest: a key is invalid, or there are more than ``WAITED_KEYS_MAX``.
    """

    def __init__(self, backend: WatchBackend, bucket: bytes, keys: Sequence[bytes], kind: int | bytes) -> None:
        if not 1 <= len(keys) <= WAITED_KEYS_MAX:
            raise InvalidRequest(f"expected 1 to {WAITED_KEYS_MAX:,} keys to wait for, got {len(keys):,}")
        checked = dict.fromkeys([check_key(key) for key in keys])
        self.is_expired = self.is_closed = self.is_idle = self.has_early_turn = False
        self._backend = backend
        self._bucket = bucket
        self._kind = kind
        self._watchers = backend.watchers
        self._signal = self._watchers.new_signal()
        self._queues = [_KeyQueue.join(self._watchers, (bucket, key, kind), self) for key in checked]
        self._claimed: _KeyQueue | None = None
        self.has_read = False

    @property
    def in_contact(self) -> bool:
        """Whether the node has recently heard from its cluster. The waiter is woken when this becomes false."""
        return self._watchers.in_contact

    async def wait_for_turn(self) -> bool:
        """Wait until the caller should attempt its pop. Return False if the waiter has expired or is closed.

        An expired waiter returns False only if its keys were empty after a read barrier. A key of another type gives
        the caller one attempt, so that the attempt reports the error.

        Raises:
            NoLeader, Overloaded: the node cannot confirm that its copy is current.
        """
        self.drop_claim()
        self.is_idle = True
        try:
            while not self.is_closed:
                if self.in_contact and self._claim():
                    return True
                if self.is_expired or not self.has_read or not self.in_contact:
                    is_first, is_last = not self.has_read, self.is_expired
                    await self._backend.confirm_read()
                    self.has_read = True
                    if self.is_closed:
                        break
                    counts = [self._count(queue.key) for queue in self._queues]
                    if self._claim() or (is_first and WRONG_TYPE in counts):
                        return True
                    if is_last:
                        return max(counts) > 0  # An earlier waiter's claim does not prove that the element is gone.
                await self.sleep()
            return False
        finally:
            self.is_idle = self.has_early_turn = False
            for queue in self._queues:
                queue.wake_first()

    async def sleep(self) -> None:
        """Wait until ``wake`` has been called since the last wait. Wake-ups may be spurious."""
        await self._backend.wait_for_wakeup(self._signal)

    def wake(self) -> None:
        """End the current or the next ``sleep``."""
        self._signal.wake()

    def expire(self) -> None:
        """Record that the caller's timeout has passed."""
        self.is_expired = True
        self.wake()

    def drop_claim(self) -> None:
        """Offer the element that this waiter has claimed, if any, to the other waiters."""
        queue, self._claimed = self._claimed, None
        if queue is not None:
            queue.claims -= 1
            queue.wake_first()

    def close(self) -> None:
        """Leave the queues, and end a pending ``wait_for_turn``. Idempotent."""
        self.is_closed = True
        queues, self._queues = self._queues, []
        for queue in queues:
            queue.leave(self)
        self.drop_claim()
        self.wake()

    def _claim(self) -> bool:
        """Claim an element that no earlier waiter is entitled to, and return whether there was one."""
        for queue in self._queues:
            if self.has_early_turn or (queue.first_idle() is self and self._count(queue.key) > queue.claims):
                queue.claims += 1
                self._claimed = queue
                return True
        return False

    def _count(self, key: bytes) -> int:
        """Return the number of elements of *key* in the local copy, or ``WRONG_TYPE``."""
        record = get_record(self._backend.state(), self._bucket, key)
        if record is None:
            return 0
        return record_length(record) if record_kind(record) == self._kind else WRONG_TYPE


class _KeyQueue:
    """The waiters of one key, oldest first. *name* is the tuple (bucket, key, kind).

    Attributes:
        claims: the number of elements for which waiters are making attempts.
    """

    def __init__(self, watchers: Watchers, name: tuple[bytes, bytes, int | bytes]) -> None:
        self.key: Final = name[1]
        self.claims = 0
        self._name = name
        self._waiters: dict[Waiter, None] = {}
        self._watchers = watchers
        self._watcher = watchers.add(name[0], self.key)
        self._watcher.wait(self._on_change)

    @staticmethod
    def join(watchers: Watchers, name: tuple[bytes, bytes, int | bytes], waiter: Waiter) -> _KeyQueue:
        queue: _KeyQueue | None = watchers.wait_queues.get(name)
        if queue is None:
            queue = watchers.wait_queues[name] = _KeyQueue(watchers, name)
        queue._waiters[waiter] = None
        return queue

    def leave(self, waiter: Waiter) -> None:
        del self._waiters[waiter]
        if self._waiters:
            self.wake_first()
        else:
            del self._watchers.wait_queues[self._name]
            self._watchers.remove(self._watcher)

    def first_idle(self) -> Waiter | None:
        return next((waiter for waiter in self._waiters if waiter.is_idle), None)

    def wake_first(self) -> None:
        if (waiter := self.first_idle()) is not None:
            waiter.wake()

    def give_early_turn(self) -> bool:
        """Wake a waiter for a pending write, and return whether one was idle.

        See ``huton._runtime.node.jobs.handoff``.
        """
        for each in self._waiters:
            if each.is_idle and not each.has_early_turn:
                each.has_early_turn = True
                each.wake()
                return True
        return False

    def _on_change(self) -> None:
        self._watcher.reset()
        self._watcher.wait(self._on_change)
        if self._watchers.in_contact:
            self.wake_first()
        else:
            for waiter in self._waiters:
                waiter.wake()
