"""Watches, which deliver every change to a bucket exactly once and in order."""

from __future__ import annotations

from collections.abc import Callable
from types import TracebackType
from typing import Generic, Literal

import attrs
import trio

from huton._api.codecs import NO_CODEC, Coder
from huton._api.interrupt_cleanup import closes_on_interrupt
from huton._runtime.backend.changes import Batch
from huton._runtime.backend.interface import Cursor
from huton._runtime.eventloop.interrupts import interruptible, protected_methods
from huton._runtime.eventloop.thread_guard import Closed
from huton._util.public import public
from huton._util.signatures import K
from huton._util.signatures import ValueT as V
from huton._util.system.forks import real_pid


class ThreadConsumer:
    """Represents one call of ``Watch.next`` made from a thread outside the event loop.

    The call may time out just as a batch of changes is being handed to it. This object records whether the caller got
    the batch, so that the watch can deliver the batch again if not.

    Attributes:
        received: whether the caller received the batch. The calling thread sets this before it calls ``finish``.
    """

    def __init__(self) -> None:
        self.received = False
        self._is_finished = self._is_awaited = False
        self._finished = trio.Event()

    def finish(self, call_soon: Callable[[Callable[[], None]], None]) -> None:
        """Mark the call as finished, from the calling thread. *call_soon* runs a function in the watch's event loop."""
        self._is_finished = True
        # This method and ``wait_received`` each set their own flag before reading the other's, so no wakeup is lost.
        if self._is_awaited:
            call_soon(self._finished.set)

    async def wait_received(self) -> bool:
        """Wait until the call has finished, and return whether the caller received the batch."""
        self._is_awaited = True
        if not self._is_finished:
            await self._finished.wait()
        return self.received


@public("huton")
@closes_on_interrupt
@protected_methods
class Watch(Generic[V, K]):
    """The stream of changes that ``Bucket.watch`` returns. Enter it in an ``async with`` block, and iterate over it.

    Each ``Batch`` contains the changes of one command. Batches arrive exactly once and in order. If the node no longer
    has the changes, because the start revision is too old or the consumer is too slow, the watch sends the current
    contents instead, starting with a ``reset`` batch.

    Entering the block can raise the errors of a linearizable read. After that, the watch raises only these errors:

    - ``Closed`` when the node is closed.
    - ``Fenced`` while a later instance with restore on start has fenced the node. Once the node resumes, the next call
      continues from the same position.
    - ``NoLeader`` if the node has discovered a second cluster and stopped serving until an operator chooses one (see
      docs/operate/backup.md).

    A value that the bucket's codec cannot decode does not affect other changes. Accessing that ``change.value`` raises
    ``InvalidRequest``, and ``batch.update`` raises it after applying all other changes.

    During an outage, a watch keeps waiting. Use ``in_contact`` to distinguish an outage from an idle bucket.

    If only other keys are being written, the watch gets an empty batch with a recent revision every few seconds. Above
    25 changes per second, the node delays batches by up to 30 ms and delivers several together. Idle watches do not
    slow down writes to other keys. A node keeps about 32 MiB of recent changes, and loses them when it installs a
    snapshot.
    """

    def __init__(self, cursor: Cursor, coder: Coder[V, K] = NO_CODEC, stop: bytes | None = None) -> None:
        self._cursor = cursor
        self._coder = coder
        self._stop = stop  # The cursor matches the bytes of a prefix, so it also has keys beyond that of a tuple.
        self._pid = real_pid()
        # Serializes calls for the next batch, including a call from another thread that is still being cancelled.
        self._lock = trio.Lock()
        self._is_opening = False
        # Whether the block is active, and whether it has ended, which stops iteration.
        self.is_open = self.is_finished = False
        # The last batch handed to another thread, and that call. The batch is kept until the call confirms receipt.
        self._unconfirmed_batch: Batch[bytes] | None = None
        self._consumer: ThreadConsumer | None = None

    @property
    def in_contact(self) -> bool:
        """Whether the member that serves this watch is in contact with its cluster, so that changes can arrive.

        It turns False a few seconds after the member is cut off from the majority, and stays True during an ordinary
        election. It is False outside the block, and in a forked child.

        The delay grows with ``election_timeout``. A follower also loses contact if it hears the leader but stays behind
        for that long without receiving a change, for example because its disk is full or it needs a snapshot.
        """
        return self.is_open and self._pid == real_pid() and self._cursor.in_contact

    @property
    def cluster_id(self) -> str | None:
        """The id of the cluster that sent the last batch of changes.

        To resume later, save this id with the batch's revision, and pass both to ``Bucket.watch``.
        """
        return self._cursor.cluster_id

    async def next(self) -> Batch[V, K]:
        """Wait for the next batch of changes, and return it. If the call is cancelled, no batch is lost.

        Raises:
            Closed: the watch or its node is closed.
        """
        batch = await self._next_stored()
        decode = self._coder.decode_batch
        return decode(batch) if self._coder is NO_CODEC else interruptible(decode, batch)

    async def _next_stored(self) -> Batch[bytes]:
        await trio.lowlevel.checkpoint()
        if self._has_ready_batch():
            batch = self._cursor.next_batch()
            if batch is not None:
                return batch if self._stop is None else _before(batch, self._stop)
        if self._lock.locked():
            await self._lock.acquire()
        else:
            # ``acquire`` would yield to other tasks on every call.
            self._lock.acquire_nowait()
        try:
            return await self._wait_for_batch()
        finally:
            self._lock.release()

    def _has_ready_batch(self) -> bool:
        """Return whether a batch of changes may be available and no other call is already waiting for a batch."""
        return self.is_open and self._cursor.has_more and not self._lock.locked()

    async def _next_for(self, consumer: ThreadConsumer) -> Batch[bytes]:
        """Return the next batch of changes to *consumer*, which represents a ``next`` call made from another thread.

        If the previous call from another thread ended before it received its batch, return that batch again instead.
        """
        try:
            return await self._deliver_next(consumer)
        except trio.Cancelled as cancelled:
            cancelled.add_note("no change arrived; the next call resumes from the same position")
            raise

    async def _deliver_next(self, consumer: ThreadConsumer) -> Batch[bytes]:
        async with self._lock:
            if self._consumer is not None and await self._consumer.wait_received():
                self._unconfirmed_batch = None
            self._consumer = None
            if self._unconfirmed_batch is None or not self.is_open:
                self._unconfirmed_batch = await self._wait_for_batch()
            self._consumer = consumer
            return self._unconfirmed_batch

    async def _wait_for_batch(self) -> Batch[bytes]:
        while self.is_open:
            batch = self._cursor.next_batch()
            if batch is not None:
                return batch if self._stop is None else _before(batch, self._stop)
            await self._cursor.wait()
        raise Closed("this watch is closed, or was not opened: use it within its block")

    def close(self) -> None:
        """Close the watch, and stop any iteration over it. Idempotent."""
        self._is_opening = False
        if self.is_open:
            self.is_finished, self.is_open = True, False
        self._cursor.close()

    async def __aenter__(self) -> Watch[V, K]:
        if self.is_open:
            self.close()
        self._is_opening = True
        try:
            await self._cursor.open()
            if not self._is_opening:
                raise Closed("this watch was closed while it was opening")
        except BaseException:
            self.close()
            raise
        self.is_open, self.is_finished = True, False
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Literal[False]:
        self.close()
        return False

    def __aiter__(self) -> Watch[V, K]:
        return self

    async def __anext__(self) -> Batch[V, K]:
        try:
            return await self.next()
        except Closed:
            if not self.is_finished:
                raise
            raise StopAsyncIteration from None


def _before(batch: Batch[bytes], stop: bytes) -> Batch[bytes]:
    return attrs.evolve(batch, changes=tuple([change for change in batch.changes if change.key < stop]))
