"""Distinguish a restarted member from a clone that runs on a copy of its data directory.

After a normal restart, the disk holds everything that the member ever acknowledged, and the previous process is gone.
So there are two signs of a clone: its disk lacks something that peers saw the member acknowledge, or the previous
process still responds. These checks catch operator mistakes but are no guarantee: the peers that could detect the clone
may be unreachable or may have restarted.
"""

from __future__ import annotations

from typing import Final

import attrs

from huton.core.raft.messages import AppendEntries, AppendEntriesReply, RequestVote, RequestVoteReply
from huton.core.raft.types import Index, NodeId, Term
from huton.core.raft.validation import is_implausible_jump
from huton.core.wire.forwarding import PeerMessage
from huton.core.wire.handshake import DurableState, Hello, ProcessId

AGE_TOLERANCE_NS: Final = 1_000_000_000
"""The tolerance for network delay when the uptimes of two processes are compared.

If the uptimes differ by less than this, the processes count as having started at the same time.
"""


@attrs.define
class _ObservedState:
    """The term, vote and log index that a member's disk must contain, as shown by the member's own messages.

    Only messages from the member's latest observed term count.

    Attributes:
        vote: the node that the member voted for in that term, if this node knows.
        last_index: the highest log index that the member acknowledged to this node in that term.
    """

    term: Term = Term(0)
    vote: NodeId | None = None
    last_index: Index = Index(0)

    def advance_term(self, term: Term) -> bool:
        """Advance to *term* if it is newer; return whether *term* is now the latest observed term."""
        if is_implausible_jump(term, self.term):
            return False  # The term is probably corrupt. Recording it would make the member's disk look outdated.
        if term > self.term:
            self.term, self.vote, self.last_index = term, None, Index(0)
        return term == self.term


class CloneDetector:
    """Detects peers that run on a copy of a member's data directory.

    For each member, it remembers the process that this node last accepted, and the term, vote and log index that the
    member's messages showed. None of this survives a restart of this node.

    Args:
        me: this node's id.
    """

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self._admitted: dict[NodeId, tuple[ProcessId, str]] = {}
        self._observed: dict[NodeId, _ObservedState] = {}

    def observe(self, sender: NodeId, message: PeerMessage) -> None:
        """Record any term, vote or log index that *sender* must have stored on disk before it sent *message*."""
        if type(message) is AppendEntriesReply:
            if message.success:
                observed = self._observed_state(sender)
                if observed.advance_term(message.term) and message.index > observed.last_index:
                    observed.last_index = message.index
        elif type(message) is AppendEntries or type(message) is RequestVote:
            observed = self._observed_state(sender)
            if message.term > observed.term and observed.advance_term(message.term):
                observed.vote = sender
        elif type(message) is RequestVoteReply and message.granted:
            observed = self._observed_state(sender)
            if observed.advance_term(message.term):
                observed.vote = self._me

    def _observed_state(self, node: NodeId) -> _ObservedState:
        observed = self._observed.get(node)
        if observed is None:
            observed = self._observed[node] = _ObservedState()
        return observed

    def admit(self, hello: Hello) -> None:
        """Remember the process that sent the handshake *hello* as the current process of the sending member."""
        if hello.run is None:
            self._admitted.pop(hello.node, None)
            return
        if not self.is_admitted(hello) and hello.run.takes_over:
            # The operator passed --take-over, so forget what the member acknowledged before.
            self._observed.pop(hello.node, None)
        self._admitted[hello.node] = (hello.run, hello.address)

    def is_admitted(self, hello: Hello) -> bool:
        """Return whether *hello* comes from the same process that this node last accepted for the sending member.

        Always true for a probe, whose ``Hello`` does not identify the process.
        """
        known = self._admitted.get(hello.node)
        return hello.run is None or (known is not None and known[0].draw == hello.run.draw)

    def is_new_process(self, hello: Hello) -> bool:
        """Return whether the member that sent *hello* runs in another process than the one this node last accepted."""
        return hello.node in self._admitted and not self.is_admitted(hello)

    def previous_address(self, hello: Hello) -> str | None:
        """Return the address at which a member's previous process may still be running, or None.

        *hello* is the handshake message from the member's new process.
        """
        known = self._admitted.get(hello.node)
        if known is None or self.is_admitted(hello) or known[1] == hello.address:
            return None  # Two processes cannot listen on the same address.
        return known[1]

    def find_lost_state(self, hello: Hello) -> str | None:
        """Describe any Raft state that the sender of *hello* once had on disk but now lacks.

        That state may be a term, a vote or log entries. Return None if nothing is known to be missing.
        """
        durable, observed = hello.standing, self._observed.get(hello.node)
        if durable is None or observed is None or self.is_admitted(hello):
            return None
        return _describe_lost_state(durable, observed)


def _describe_lost_state(durable: DurableState, observed: _ObservedState) -> str | None:
    if durable.term < observed.term:
        return f"the copy is in term {durable.term}, but the member had reached term {observed.term}"
    if durable.term > observed.term:
        return None  # A later leader may have overwritten entries that were acknowledged to an earlier one.
    if observed.vote not in (None, durable.vote):
        return f"the copy lacks the member's vote in term {observed.term}"
    if durable.last_index < observed.last_index:
        return f"its log ends at index {durable.last_index}, but the member had acknowledged {observed.last_index}"
    return None


def must_yield(process: ProcessId, other: ProcessId) -> bool:
    """Return whether *process* must stop because *other*, a process of the same member, is also running.

    The process that started later must stop, unless an operator chose a process with ``--take-over``. Every node that
    compares the two processes reaches the same result.
    """
    if process.takes_over is not other.takes_over:
        return other.takes_over
    if abs(process.age_ns - other.age_ns) < AGE_TOLERANCE_NS:
        return process.draw > other.draw
    started_later = process.age_ns < other.age_ns
    return not started_later if process.takes_over else started_later
