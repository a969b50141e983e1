"""Limit the memory of large replies that clients have not read yet, across all connections of an event loop.

A request handler that may build a large reply first calls ``wait_turn``, which lets one such handler proceed per event
loop iteration. The handler then reads the data and checks that it fits in the memory budget, with no ``await`` between
these two steps:

    await budget.wait_turn()
    entries = bucket.get_many_local(keys)
    while budget.must_wait(entries):
        del entries
        await budget.wait_for_space()
        entries = bucket.get_many_local(keys)       # at least as recent as the discarded entries

Large requests are therefore served one after another, and slow clients are disconnected when others are waiting.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from math import inf
from typing import TYPE_CHECKING, Final, Protocol

import attrs
import trio

from huton.core.kv.entry import string_size

if TYPE_CHECKING:
    from huton.core.kv.machine import KeyValue


REPLY_BYTES_MAX: Final = 256 << 20
"""Memory budget for the large replies being sent. While the budget is exhausted, reads with large results wait."""

SMALL_MESSAGE_BYTES: Final = 131_072
"""Replies up to this size are exempt from the memory budget.

Their memory use is already bounded, because each connection sends only one reply at a time.
"""

SLOW_CLIENT_TIMEOUT_S: Final = 2.0
"""The server disconnects a client that leaves a reply unread for this long while other replies wait for memory."""


class ReplyLimiter(Protocol):
    """The methods of ``ReplyBudget`` that a request handler calls to wait for memory before it builds a large reply."""

    @property
    def size(self) -> int: ...

    def must_wait(self, entries: Sequence[KeyValue | None]) -> bool: ...

    async def wait_turn(self) -> None: ...

    async def wait_for_space(self) -> None: ...


@attrs.define
class ReplyBudget:
    """Tracks the large replies being sent, oldest first.

    Attributes:
        size: their total size in bytes.
    """

    size: int = 0
    _replies: dict[trio.CancelScope, None] = attrs.field(factory=dict)
    # Set when space becomes available. Replaced when a task starts to wait.
    _space_available: trio.Event = attrs.field(factory=trio.Event)
    # Each lock is handed to one task per event loop iteration. ``_turn_lock`` orders the tasks that make large reads,
    # and ``_space_lock`` orders the tasks that wait for space. Small reads take neither lock.
    _turn_lock: trio.Lock = attrs.field(factory=trio.Lock)
    _space_lock: trio.Lock = attrs.field(factory=trio.Lock)

    def must_wait(self, entries: Sequence[KeyValue | None]) -> bool:
        """Return whether a reply with *entries* has to wait for memory.

        If so, the caller must discard *entries*, call ``wait_for_space`` and read the entries again.
        """
        return (
            self.size >= REPLY_BYTES_MAX
            and sum(len(entry.key) + string_size(entry) for entry in entries if entry is not None) > SMALL_MESSAGE_BYTES
        )

    async def wait_turn(self) -> None:
        """Wait for this task's turn to make a large read.

        Only one large read runs per event loop iteration, so that other clients are served between large reads.
        """
        async with self._turn_lock:
            pass

    async def wait_for_space(self) -> None:
        """Wait for space in the budget. Disconnect clients that leave a reply unread for ``SLOW_CLIENT_TIMEOUT_S``."""
        async with self._space_lock:
            while self.size >= REPLY_BYTES_MAX:
                if self._space_available.is_set():
                    self._space_available = trio.Event()
                slow_replies = list(self._replies)
                with trio.move_on_after(SLOW_CLIENT_TIMEOUT_S) as timeout:
                    await self._space_available.wait()
                if timeout.cancelled_caught:
                    for reply in slow_replies:
                        reply.cancel()

    @contextmanager
    def reserve(self, size: int) -> Iterator[None]:
        """Count a reply of *size* bytes against the budget while the ``with`` block sends it.

        Raises:
            BrokenResourceError: the client was evicted for reading too slowly.
        """
        # Some replies cannot wait for space. A reply that exceeds the budget gets a short timeout instead.
        with trio.move_on_after(SLOW_CLIENT_TIMEOUT_S if self.size >= REPLY_BYTES_MAX else inf) as reply:
            self.size += size
            self._replies[reply] = None
            try:
                yield
            finally:
                del self._replies[reply]
                self.size -= size
                if self.size < REPLY_BYTES_MAX:
                    self._space_available.set()
        if reply.cancelled_caught:
            raise trio.BrokenResourceError("the client read its reply too slowly while other clients were waiting")


_REPLY_BUDGET: Final[trio.lowlevel.RunVar[ReplyBudget]] = trio.lowlevel.RunVar("reply_budget")


def get_reply_budget() -> ReplyBudget:
    """Return the reply budget of the current event loop."""
    try:
        return _REPLY_BUDGET.get()
    except LookupError:
        budget = ReplyBudget()
        _REPLY_BUDGET.set(budget)
        return budget
