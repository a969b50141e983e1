"""Read-your-writes: hold a forwarded write's result until this node has applied the write.

A caller can then see its own write in any later read, even a local one. If the node has not applied the write after 1
s, it releases the result anyway. The node then stops holding results until it has caught up or 10 s have passed.
"""

from __future__ import annotations

from collections import deque
from typing import Final

import attr

from huton.core.raft.types import Index, RequestId
from huton.core.replica.driver_interface import Answer
from huton.errors import CommandFailed

APPLY_TIMEOUT_NS: Final = 1_000_000_000
"""How long a result is held while this node catches up with the leader."""

BACKOFF_NS: Final = 10 * APPLY_TIMEOUT_NS
"""The longest time for which a lagging node suspends read-your-writes.

A node normally holds a write's result until it has applied the write's log entry. If that wait times out, the node
returns later results immediately, until it has applied the entry or this time has passed. Without the time limit, an
entry index that a memory error has corrupted could suspend read-your-writes forever.
"""


@attr.s(auto_attribs=True)
class HeldResult:
    """A result that is held until entry ``index`` is applied locally, or until ``deadline``."""

    index: Index
    deadline: int
    result: Answer


class ReadYourWrites:
    """Holds the results of forwarded writes until this node has applied the writes, then releases them in order.

    Attributes:
        held: the results that are waiting, in order of arrival.
        results: the released results, for the driver.
        omitted: the write attempts whose results were too large for the leader to send. Each is stored with the log
            index that this node must apply before it can look up the results locally.
    """

    def __init__(self) -> None:
        self.held: deque[HeldResult] = deque()
        # The index that timed out. No results are held until it is applied, or until ``_paused_until``.
        self._missed_index = Index(0)
        self._paused_until = 0
        # The highest entry whose result was released before the entry was applied locally.
        self._acknowledged_index = Index(0)
        # Whether ``_acknowledged_index`` is unknown, because a relayed reply lacked the leader's applied index.
        self._acknowledged_index_unknown = False
        self.results: list[Answer] = []
        self.omitted: list[tuple[Index, RequestId]] = []

    def deadline(self) -> int | None:
        """Return when to call ``expire`` next, or None if there is no need."""
        return self.held[0].deadline if self.held else None

    def hold(self, now: int, index: Index, applied: Index, results: list[Answer]) -> None:
        """Hold the *results* of executed writes until this node has applied the leader's entry *index*.

        Held results are removed from *results*. *applied* is the last entry that this node has applied so far.
        """
        if applied < self._missed_index and now < self._paused_until:
            self._acknowledged_index = max(self._acknowledged_index, index)
            return
        for answer in results:
            if isinstance(answer.result, bytes | CommandFailed):
                self.held.append(HeldResult(index, now + APPLY_TIMEOUT_NS, answer))
        results[:] = [answer for answer in results if not isinstance(answer.result, bytes | CommandFailed)]

    def lags(self, applied: Index) -> bool:
        """Return whether a caller may have received the result of a write whose log index is higher than *applied*."""
        return self._acknowledged_index_unknown or applied < self._acknowledged_index

    def observe_leader_applied(self, index: Index | None) -> None:
        """Record *index*, the last log entry that the leader has applied according to its reply to forwarded writes.

        *index* is None if the reply does not include it.
        """
        if index is None:
            self._acknowledged_index_unknown = True
        elif self._acknowledged_index_unknown:
            self._acknowledged_index_unknown, self._acknowledged_index = False, max(self._acknowledged_index, index)

    def on_applied(self, index: Index) -> None:
        """Release the results for entries up to *index*, which are now applied locally."""
        while self.held and self.held[0].index <= index:
            self.results.append(self.held.popleft().result)

    def pop_omitted(self, index: Index) -> list[RequestId]:
        """Remove and return the write attempts whose results can be looked up locally once *index* is applied.

        These are attempts whose results were too large for the leader's reply.
        """
        found = [id for at, id in self.omitted if at <= index]
        self.omitted = [(at, id) for at, id in self.omitted if at > index]
        return found

    def expire(self, now: int) -> None:
        """Release the results whose deadline has passed."""
        while self.held and self.held[0].deadline <= now:
            held = self.held.popleft()
            self._missed_index, self._paused_until = held.index, now + BACKOFF_NS
            self._acknowledged_index = max(self._acknowledged_index, held.index)
            self.results.append(held.result)

    def release(self, results: set[bytes]) -> None:
        """Release the held results that are among *results*, without waiting for their entries."""
        self.results.extend([held.result for held in self.held if held.result.result in results])
        self.held = deque([held for held in self.held if held.result.result not in results])

    def release_all(self) -> None:
        """Release all results, because the node is stopping."""
        self.results.extend([held.result for held in self.held])
        self.held.clear()
