"""Compare what a member puts into its outbox with what comes out.

The network may delay and lose messages too, so a faulty outbox breaks no other rule. It only costs latency or work.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from huton.raft import Raft
from huton.raft.cluster_clock import NEVER
from huton.raft.messages import AppendEntries, AppendEntriesReply, Stored
from huton.raft.types import LEADER, NodeId
from huton.replica.outbox import thrifty
from huton.replica.outbox.commit_updates import COMMIT_UPDATE_DELAY_NS
from huton.replica.outbox.outbox import Outbox
from huton.sim.reference_quorum import is_quorum
from huton.sim.violation import Violation
from huton.wire import ForwardReads, ForwardWrites, PeerMessage, WriteAnswers

__all__ = ["CheckedOutbox"]


class _Link:
    """What the outbox owes one peer.

    Attributes:
        last: the term, round and commit index of the last AppendEntries that was put in.
        told: the highest commit index that has come out.
        entries: the leader's term, the index and the size of each entry that is held.
        batch_due, update_due: when held entries or rounds, and a held commit update, must leave. 0 if there are none.
        may_be_slow: whether a quorum has replied before the peer, since the leader last needed its reply.
    """

    def __init__(self) -> None:
        self.last = (0, 0, 0)
        self.told = self.batch_due = self.update_due = 0
        self.entries: deque[tuple[int, int, int]] = deque()
        self.may_be_slow = False
        self.forwarded_at = -NEVER


class CheckedOutbox:
    """An ``Outbox`` that fails the check "pacing" unless it delays exactly what no request waits for, briefly."""

    def __init__(self, name: str, raft: Raft, deliver: Callable[[NodeId, PeerMessage], None]) -> None:
        self._name = name
        self._raft = raft
        self._deliver = deliver
        self._outbox: Final = Outbox(raft, self._on_output)
        self._links: dict[NodeId, _Link] = {}
        self._output: list[tuple[NodeId, PeerMessage]] = []
        self._slowest: NodeId | None = None
        self._last_reply: AppendEntriesReply | None = None
        self._commit_before_update = NEVER

    def _require(self, holds: bool, rule: str) -> None:
        if not holds:
            raise Violation("pacing", f"the outbox of {self._name} breaks a rule: {rule}")

    def _link(self, peer: NodeId) -> _Link:
        if peer not in self._links:
            self._links[peer] = _Link()
        return self._links[peer]

    def deadline(self) -> int | None:
        return self._outbox.deadline()

    def observe(self, now: int, sender: NodeId, message: PeerMessage) -> None:
        self._outbox.observe(now, sender, message)
        state = self._raft.state
        if state.role is not LEADER:
            is_update = type(message) is AppendEntries and not message.entries
            self._commit_before_update = state.commit_index if is_update else NEVER
        elif sender not in state.progress:
            pass
        elif type(message) is AppendEntriesReply:
            self._rank(now, sender, message)
        elif type(message) in (ForwardWrites, ForwardReads):
            self._link(sender).forwarded_at = now

    def _rank(self, now: int, sender: NodeId, reply: AppendEntriesReply) -> None:
        """Record whether a request was still waiting for *reply*, or a quorum was faster."""
        state, link = self._raft.state, self._link(sender)
        progress, read_round = state.progress[sender], self._raft.pending_read_round
        entries = range(progress.match_index + 1, reply.index + 1)
        rounds = range(progress.round_acknowledged + 1, reply.round + 1)
        is_awaited = bool(entries) and reply.index > state.commit_index
        if reply.success and entries and read_round is None and reply.index <= state.announced_durable_index:
            if is_awaited or now < link.forwarded_at + thrifty.REQUESTER_PRIORITY_NS:
                return  # A follower that commits its own writes is in no hurry to reply.
        elif is_awaited or not reply.success or (read_round or 0) in rounds:
            link.may_be_slow, self._slowest = False, None if self._slowest == sender else self._slowest
            return
        if entries or rounds:
            is_dispensable = is_quorum(state.configuration, [id for id in (state.id, *state.peers) if id != sender])
            link.may_be_slow |= is_dispensable
            self._slowest = sender if is_dispensable else None

    def send(self, now: int, to: NodeId, message: PeerMessage) -> None:
        link, was_empty = self._link(to), self.deadline() is None
        if type(message) is AppendEntries:
            link.entries.extend(_entries_of(message))
        held_bytes = sum([size for _, _, size in link.entries])
        self._output = []
        self._outbox.send(now, to, message)
        is_sent = any(each is message for _, each in self._output)
        if type(message) is AppendEntries:
            self._check_append(now, to, message, held_bytes, is_sent=is_sent, was_empty=was_empty)
        elif type(message) is AppendEntriesReply and was_empty and self._raft.role is not LEADER:
            only_commits = self._commit_before_update < self._raft.commit_index == message.index
            is_repeated = only_commits and message == self._last_reply
            self._require(is_sent != is_repeated, "exactly the repeated replies to commit updates are dropped")
            self._last_reply, self._commit_before_update = message, NEVER
        else:
            self._require(is_sent, "only an AppendEntries may be delayed")
        self._require(not (is_sent and link.entries), "no message may overtake entries")
        if type(message) is not Stored:
            self._require(all(peer == to for peer, _ in self._output), "a message must not flush those of other peers")
        self._check_deadline(now + COMMIT_UPDATE_DELAY_NS if was_empty else 0)

    def _check_append(
        self, now: int, to: NodeId, message: AppendEntries, held_bytes: int, *, is_sent: bool, was_empty: bool
    ) -> None:
        link, is_leader = self._links[to], self._raft.role is LEADER
        (term, round, commit), link.last = link.last, (message.term, message.round, message.leader_commit)
        if term != message.term:
            link.may_be_slow, link.forwarded_at, self._slowest = False, -NEVER, None
        if not message.entries and (term, round) == (message.term, message.round):
            if message.leader_commit > commit:
                self._require(not (is_sent and is_leader), "a commit update must wait for another message")
            else:
                self._require(is_sent or not was_empty, "a heartbeat must not be delayed")
            if not is_sent:
                due = now + COMMIT_UPDATE_DELAY_NS if link.told < message.leader_commit else NEVER
                link.update_due = min(link.update_due or NEVER, due)
            return
        is_awaited = now < link.forwarded_at + thrifty.REQUESTER_PRIORITY_NS or held_bytes > thrifty.HELD_BYTES_MAX
        is_urgent, link.update_due = is_awaited and bool(message.entries), 0
        if is_sent:
            self._require(is_urgent or not is_leader or to != self._slowest, "the slowest follower must get batches")
        else:
            self._require(link.may_be_slow and not is_urgent, "a message that requests wait for must not be delayed")
            link.batch_due = link.batch_due or now + thrifty.FLUSH_INTERVAL_NS

    def flush_due(self, now: int) -> None:
        waiting = [peer for peer, link in self._links.items() if link.batch_due or link.update_due]
        self._output = []
        self._outbox.flush_due(now)
        for peer, message in dict(self._output).items():
            self._require(peer in waiting, "a commit update must be dropped once the follower has its index")
            if type(message) is AppendEntries and message.entries and message.term == self._raft.current_term:
                self._require(message.leader_commit >= self._raft.commit_index, "a batch must carry the latest commit")
        self._check_deadline(now + 1)

    def _check_deadline(self, earliest: int) -> None:
        deadline = self.deadline() or NEVER
        self._require(deadline >= earliest, "a held message must get its whole delay")
        for link in self._links.values():
            if link.batch_due or link.update_due:
                due = min(link.batch_due or NEVER, link.update_due or NEVER)
                self._require(deadline <= due, "a held message must leave in time")

    def _on_output(self, to: NodeId, message: PeerMessage) -> None:
        link, told = self._links[to], 0
        if type(message) is AppendEntries:
            for entry in _entries_of(message):
                self._require(bool(link.entries) and link.entries.popleft() == entry, "entries must keep their order")
            told = message.leader_commit
        elif type(message) is WriteAnswers and message.applied is not None:
            told = message.applied[0]
        link.told, link.batch_due = max(link.told, told), 0
        if told >= link.last[2]:
            link.update_due = 0
        self._output.append((to, message))
        self._deliver(to, message)


def _entries_of(message: AppendEntries) -> list[tuple[int, int, int]]:
    return [(message.term, at, len(entry.data)) for at, entry in enumerate(message.entries, message.prev_log_index + 1)]
