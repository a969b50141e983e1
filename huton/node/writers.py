"""The callers of writes. Those that come in one turn are one event for the replica."""

from __future__ import annotations

from typing import Final

from huton.node.callers import Caller
from huton.raft.types import RequestId
from huton.replica import Proposal, Submit

__all__ = ["Writers"]


class Writers:
    """Who waits.

    Attributes:
        gathered: those whose writes the replica has not been given yet.
        given: the others, each with when that was.
    """

    def __init__(self) -> None:
        self.gathered: Final[list[Caller]] = []
        self.given: Final[dict[RequestId, tuple[Caller, int]]] = {}
        self._requests: Final[list[tuple[RequestId, Proposal]]] = []

    def add(self, id: RequestId, command: Proposal, caller: Caller) -> None:
        """One more waits."""
        self.gathered.append(caller)
        self._requests.append((id, command))

    def give(self, now: int) -> Submit:
        """Return the writes of those who have gathered, which the replica is given *now*."""
        requests = tuple(self._requests)
        for number, caller in enumerate(self.gathered):
            self.given[requests[number][0]] = (caller, now)
        self.gathered.clear()
        self._requests.clear()
        return Submit(requests)

    def end_all(self) -> list[Caller]:
        """Return, and forget, everybody."""
        callers = [caller for caller, _ in self.given.values()] + self.gathered
        self.given.clear()
        self.gathered.clear()
        self._requests.clear()
        return callers
