"""Compare the entries that a member puts into its outbox with those that come out.

The network may delay and lose messages too, so a faulty outbox breaks no other rule. It only costs latency or work.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from huton.core.raft import Raft
from huton.core.raft.messages import AppendEntries
from huton.core.raft.types import Entry, NodeId
from huton.core.replica.outbox import thrifty
from huton.core.replica.outbox.outbox import Outbox
from huton.core.wire.forwarding import PeerMessage
from huton.sim.violation import Violation


class CheckedOutbox:
    """An ``Outbox`` that must keep the order of entries, and the limits in docs/internals/buffers.md."""

    def __init__(self, name: str, raft: Raft, deliver: Callable[[NodeId, PeerMessage], None]) -> None:
        self._name = name
        self._deliver = deliver
        self._outbox: Final = Outbox(raft, self._on_output)
        # For each peer: the held entries with their indexes, and when each was put in.
        self._held: dict[NodeId, deque[tuple[int, Entry, int]]] = {}

    def deadline(self) -> int | None:
        return self._outbox.deadline()

    def observe(self, now: int, sender: NodeId, message: PeerMessage) -> None:
        self._outbox.observe(now, sender, message)

    def send(self, now: int, to: NodeId, message: PeerMessage) -> None:
        held = self._held.setdefault(to, deque())
        held.extend([(index, entry, now) for index, entry in _entries_of(message)])
        self._outbox.send(now, to, message)
        held_bytes = sum([len(entry.data) for _, entry, _ in held])
        self._require(held_bytes <= thrifty.HELD_BYTES_MAX, "held entries must keep their size limit")
        self._check_deadline()

    def flush_due(self, now: int) -> None:
        self._outbox.flush_due(now)
        self._check_deadline()

    def _check_deadline(self) -> None:
        deadline = self.deadline()
        for _, _, since in [held[0] for held in self._held.values() if held]:
            is_timely = deadline is not None and deadline <= since + thrifty.FLUSH_INTERVAL_NS
            self._require(is_timely, "a held entry must leave in time")

    def _on_output(self, to: NodeId, message: PeerMessage) -> None:
        held = self._held[to]
        for each in _entries_of(message):
            self._require(bool(held) and held.popleft()[:2] == each, "entries must keep their order")
        self._deliver(to, message)

    def _require(self, holds: bool, rule: str) -> None:
        if not holds:
            raise Violation("pacing", f"the outbox of {self._name} breaks a rule: {rule}")


def _entries_of(message: PeerMessage) -> list[tuple[int, Entry]]:
    return list(enumerate(message.entries, message.prev_log_index + 1)) if type(message) is AppendEntries else []
