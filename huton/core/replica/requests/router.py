"""Route a member's pending requests to the leader, and their results back.

Local requests go to the current leader. On the leader, both local and forwarded requests go to its Raft core.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from huton.core.raft import Raft
from huton.core.raft import effects as core
from huton.core.raft import events as core_events
from huton.core.raft.types import Entry, Index, NodeId, RequestId, Role
from huton.core.replica.admission import Admission
from huton.core.replica.applier import AppliedState
from huton.core.replica.driver_interface import Effect, ReplicaConfig, Send
from huton.core.replica.requests.forwarded import ForwardedRequests, is_forwarded
from huton.core.replica.requests.read_your_writes import ReadYourWrites
from huton.core.replica.requests.reads import PendingReads
from huton.core.replica.requests.writes import UNLIMITED_BYTES, Leadership, PendingWrites
from huton.core.replica.sessions.encoding import REGISTER_SESSION, pack_outcomes
from huton.core.replica.sessions.table import ALREADY_ACKED
from huton.core.replica.timeout_extension import LARGE_ENTRY_BYTES, TimeoutExtension
from huton.core.wire.forwarding import (
    ForwardReads,
    ForwardWrites,
    OutcomeStatus,
    PeerMessage,
    ReadAnswers,
    WriteAnswers,
    WriteOutcome,
)

FORWARDING_MESSAGES: Final = frozenset((ForwardWrites, ForwardReads, WriteAnswers, ReadAnswers))
"""The messages that replicas exchange in addition to Raft messages."""

EXECUTED_STATUSES: Final = (OutcomeStatus.DONE, OutcomeStatus.FAILED)

OMITTED_RESULTS_SINCE: Final = 5
"""The first data version in which a leader may omit large results from its reply to forwarded writes.

Older members do not support such replies.
"""

FOLLOWER_COMMIT_WRITES_MAX: int = 8
"""The maximum number of pending writes at which a follower still uses the follower-commit optimization.

With that optimization, a follower commits its forwarded writes without waiting for the leader's commit index (see
``huton.core.raft.follower_commit``). Under more load, it saves no time and would make most reads wait for a write.
"""


class RequestRouter:
    """Tracks and routes all pending requests of one replica.

    Args:
        config: the request limits and timeouts.
        epoch: see ``Replica``.
        raft: the Raft core; read-only.
        applied: the locally applied state.
        admission: checks that the leader has room for the effects of its proposals.
        allowed_when_full: returns whether a command is accepted on a full disk.
        step_raft: steps the core and handles its effects.

    Attributes:
        writes, reads: the requests of this node's callers.
        forwarded: the requests forwarded by other members.
        is_leader: whether this node is the leader.
        reachable: the connected peers, whether members or not.
        timeout_extension: announces long work, such as a large write.
        is_delayed: whether requests are waiting for a long entry, or for the checkpoint of its changes.
        long_index: the latest long entry, while the leader may still be applying it; otherwise 0.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        *,
        epoch: int,
        raft: Raft,
        applied: AppliedState,
        admission: Admission,
        allowed_when_full: Callable[[bytes], bool],
        step_raft: Callable[[int, core_events.Event], None],
    ) -> None:
        self._config = config
        self._epoch = epoch
        self._raft = raft
        self._applied = applied
        self._admission = admission
        self._step_raft = step_raft
        self.writes: Final = PendingWrites(config, allowed_when_full)
        self.reads: Final = PendingReads(config)
        self.forwarded: Final = ForwardedRequests(config)
        self._read_your_writes = ReadYourWrites()
        self.is_leader = False
        self._leader: Leadership | None = None
        self.reachable: Final[dict[NodeId, None]] = {}
        self.timeout_extension: Final = TimeoutExtension(raft, self.reachable)
        # Whether forwarded writes go before local ones the next time there is capacity.
        self._forwarded_first = False
        # The applied index at the last check for writes that this follower has committed itself.
        self._checked_index = 0
        self.is_delayed = False
        self.long_index = 0

    @property
    def lags_acknowledged_writes(self) -> bool:
        """Whether a caller has received the result of a write that is not yet applied locally."""
        return self._read_your_writes.lags(self._applied.index)

    def deadline(self) -> int | None:
        """Return when to call ``expire`` next, or None if there is no need."""
        deadline = self.writes.deadline()
        reads, read_your_writes = self.reads.deadline(), self._read_your_writes.deadline()
        if reads is not None and (deadline is None or reads < deadline):
            deadline = reads
        if read_your_writes is not None and (deadline is None or read_your_writes < deadline):
            deadline = read_your_writes
        return deadline

    def expire(self, now: int) -> None:
        """Fail the requests that have timed out, and retry those that may have been lost."""
        self.writes.expire(now, self._leader if self._is_leader_reachable else None)
        self.reads.expire(now, disk_full=self._raft.disk_full)
        self._read_your_writes.expire(now)

    def abort_all(self) -> None:
        """Finish all pending requests, because the node is stopping."""
        self._reject_held()
        self.writes.abort_all()
        self.reads.abort_all()
        self.reads.caught_up = None  # The core has halted.
        self._read_your_writes.release_all()

    # ------------------------------------------------------------------ leaders

    def on_role_changed(self, effect: core.RoleChanged) -> None:
        """Record the new leader, if any, and requeue the requests that were sent to the previous one."""
        self._leader = None if effect.leader is None else (effect.leader, effect.term)
        self.is_leader = effect.leader == self._config.raft.id
        if effect.role is Role.LEADER:
            self.forwarded.on_elected(effect.term)
            self._admission.on_unknown_entries()
        else:
            self._reject_held()
            self.forwarded.reject_queued()
        self._requeue_lost(self._leader)

    def _reject_held(self) -> None:
        for id in self._admission.pop_held():
            self.finish_write(id, WriteOutcome(OutcomeStatus.NOT_LEADER))

    def on_peer_reachable(self, peer: NodeId) -> None:
        """Record that a connection to *peer* is up."""
        self.reachable[peer] = None

    def on_peer_unreachable(self, peer: NodeId) -> None:
        """Record that the connection to *peer* broke. If it is the leader, requeue the requests sent to it."""
        self.reachable.pop(peer, None)
        if self._leader is not None and peer == self._leader[0]:
            self._requeue_lost(None)

    def _requeue_lost(self, leader: Leadership | None) -> None:
        self.writes.requeue_lost(leader)
        self.reads.requeue_lost(leader)

    @property
    def _is_leader_reachable(self) -> bool:
        """Whether requests can be sent to a leader.

        False without an outgoing connection to the leader, because the leader may have crashed and a write sent now
        would have an unknown outcome. Queued requests wait for a reconnect or the next leader. Incoming messages from
        the leader do not show that it is reachable, because they use a separate connection.
        """
        return self.is_leader or (self._leader is not None and self._leader[0] in self.reachable)

    # ------------------------------------------------------------------ sending requests

    def _route(self, now: int, out: list[Effect]) -> None:
        """If the leader is reachable, send it all queued reads and as many queued writes as flow control allows."""
        leader = self._leader
        if leader is None or not self._is_leader_reachable:
            return
        reads = self.reads.pop_unsent(now, leader) if self.reads.unsent else ()
        if self.is_leader:
            self._propose_queued(now, leader, out)
            if reads:
                self._step_raft(now, core_events.ReadIndex(reads))
            return
        follower_commit = self._config.follower_commit and len(self.writes) <= FOLLOWER_COMMIT_WRITES_MAX
        for requests in _split_batches(self._pop_proposals(now, leader), self._config.raft.append_bytes_max):
            if len(requests[0][1]) > LARGE_ENTRY_BYTES:
                self.timeout_extension.announce(now, out)
            message = ForwardWrites(term=leader[1], epoch=self._epoch, requests=requests, shortcut=follower_commit)
            out.append(Send(leader[0], message))
        if reads:
            out.append(Send(leader[0], ForwardReads(term=leader[1], epoch=self._epoch, requests=reads)))

    def _pop_proposals(
        self, now: int, leader: Leadership, capacity: int = UNLIMITED_BYTES
    ) -> tuple[tuple[RequestId, bytes], ...]:
        # Batching is safe once this node has applied the data version upgrade, because every later leader's log then
        # contains the upgrade too.
        return self.writes.pop_proposals(now, leader, batched=self._applied.revisions.is_counted, capacity=capacity)

    def _propose_queued(self, now: int, leader: Leadership, out: list[Effect]) -> None:
        """Leader: propose queued local and forwarded writes, as many as the Raft core has capacity for.

        When capacity is short, local and forwarded writes take turns going first.
        """
        if self._admission.held:
            self._propose(now, (), out, has_forwarded=True)
        while (
            self.is_leader
            and (self.forwarded.queue or self.writes.queue.queued)
            and (capacity := self._capacity_bytes()) > 0
        ):
            self._forwarded_first = not self._forwarded_first
            forwarded = (
                self.forwarded.pop_writes(now, capacity) if self._forwarded_first and self.forwarded.queue else []
            )
            local = self._pop_proposals(now, leader, capacity - _size(forwarded)) if self.writes.queue.queued else ()
            if not self._forwarded_first and self.forwarded.queue:
                forwarded = self.forwarded.pop_writes(now, capacity - _size(local))
            proposals = (*forwarded, *local) if forwarded else local
            if not proposals:
                return
            self._propose(now, proposals, out, has_forwarded=bool(forwarded))

    def _propose(
        self, now: int, proposals: tuple[tuple[RequestId, bytes], ...], out: list[Effect], *, has_forwarded: bool
    ) -> None:
        """Leader: pass on to the Raft core what there is room for, of the held and the new *proposals*."""
        proposals, rejected = self._admission.admit(proposals), self._admission.rejected
        while rejected:
            self.finish_write(rejected.pop(0), WriteOutcome(OutcomeStatus.STORAGE_FULL))
        if not proposals:
            return
        for _, data in proposals:
            if len(data) > LARGE_ENTRY_BYTES:
                self.timeout_extension.announce(now, out)
        self._step_raft(now, core_events.Propose(proposals, self.forwarded.pop_requesters() if has_forwarded else ()))

    def _capacity_bytes(self) -> int:
        """Leader: return how many bytes of commands may be proposed now."""
        if self._raft.disk_full:
            return UNLIMITED_BYTES  # The core rejects them immediately, so they need not wait.
        capacity = self._raft.proposal_capacity_bytes - self._admission.held_bytes
        if self.is_delayed:
            return capacity  # Renewals must reach the log before their leases expire.
        return 0 if self._applied.is_blocked_on_checkpoint else capacity

    # ------------------------------------------------------------------ returning results

    def handle_message(self, now: int, sender: NodeId, message: PeerMessage) -> None:
        """Process one of the ``FORWARDING_MESSAGES``."""
        match message:
            case ForwardWrites():
                needs_new_session = self._applied.sessions.has_sequence_gap
                self.forwarded.accept_writes(
                    now, sender, message, is_leader=self.is_leader, needs_new_session=needs_new_session
                )
            case ForwardReads():
                reads = self.forwarded.accept_reads(sender, message, is_leader=self.is_leader)
                if reads:
                    self._step_raft(now, core_events.ReadIndex(reads, sender, message.term))
            case WriteAnswers():
                if message.epoch == self._epoch:
                    self._handle_write_replies(now, message)
            case ReadAnswers():
                if message.epoch == self._epoch:
                    for id, index in message.answers:
                        self.reads.set_read_index(id, index)

    def _handle_write_replies(self, now: int, message: WriteAnswers) -> None:
        """Finish forwarded writes from the leader's reply. Hold each result until this node has applied the write."""
        if message.applied is not None or any(outcome.status in EXECUTED_STATUSES for _, outcome in message.answers):
            self._read_your_writes.observe_leader_applied(None if message.applied is None else message.applied[0])
        if message.applied is not None and message.applied[0] > self.long_index:
            self.long_index = 0
        for id, outcome in message.answers:
            if outcome.status is not OutcomeStatus.APPLIED:
                self.writes.finish_attempt(id, outcome)
            elif message.applied is not None:
                self._read_your_writes.omitted.append((message.applied[0], id))
        if message.applied is not None and message.applied[0] > self._applied.index:
            index, term = message.applied
            self._step_raft(now, core_events.CommitLearned(index, term))
            if index > self._applied.index:
                self._read_your_writes.hold(now, index, self._applied.index, self.writes.results)

    def finish_applied(self, id: RequestId, index: Index, entry: Entry, outcomes: list[WriteOutcome]) -> None:
        """Report the *outcomes* of the commands in entry *index*, which this node has just applied.

        This node proposed the entry, with the proposal id *id*.
        """
        self._admission.finish(id, outcomes)
        if is_forwarded(id):
            # The sender can look up an omitted result only in a session, so it must receive the id of a new session.
            send_all = self._applied.revisions.version < OMITTED_RESULTS_SINCE or entry.data == REGISTER_SESSION
            send_all = send_all or not _has_cached_outcome(outcomes)
            self.forwarded.reply_applied(
                id, pack_outcomes(entry.data, outcomes), (index, entry.term), send_all=send_all
            )
        else:
            self.writes.finish_writes(id, outcomes)

    def finish_early(self, results: Mapping[tuple[int, int], bytes]) -> None:
        """Answer the writes that this node has applied, and those with *results* by session id and sequence number."""
        self.writes.finish_early(results, self._applied.sessions.find_outcome)
        self._read_your_writes.release(set(results.values()))

    @property
    def has_writes(self) -> bool:
        """Whether a caller of this node waits for the result of a write."""
        return bool(len(self.writes) or self._read_your_writes.held)

    def finish_write(self, id: RequestId, outcome: WriteOutcome) -> None:
        """Report a proposal of this node that was rejected, or whose outcome is unknown."""
        self._admission.finish(id, [])
        if is_forwarded(id):
            self.forwarded.reply_write(id, outcome)
        else:
            self.writes.finish_attempt(id, outcome)

    def finish_read(self, id: RequestId, index: Index | None) -> None:
        """Report the read index of the read *id*, or None if this node cannot provide one."""
        if is_forwarded(id):
            self.forwarded.reply_read(id, index)
        else:
            self.reads.set_read_index(id, index)

    def finish_step(self, now: int, out: list[Effect], *, route: bool) -> None:
        """Append the pending results and replies to *out*. If *route* is true, also send the queued requests."""
        writes, reads, read_your_writes, applied = self.writes, self.reads, self._read_your_writes, self._applied
        if writes.finished_out_of_order is not None:
            writes.resolve_overtaken(applied.sessions.find)
        if route and (writes.queue.queued or reads.unsent or self.forwarded.queue or self._admission.held):
            self._route(now, out)
        if reads.awaiting_apply:
            reads.on_applied(applied.index)
        if reads.caught_up is not None:
            in_time, reads.caught_up = reads.caught_up, None
            self._step_raft(now, core_events.CaughtUp(in_time))
        if read_your_writes.held:
            read_your_writes.on_applied(applied.index)
        if self._checked_index < applied.index <= self._raft.leader_durable_index and not read_your_writes.held:
            self._checked_index = applied.index
            writes.finish_locally_applied(applied.sessions.find)
        elif self.long_index and not self.is_leader and not read_your_writes.held:
            writes.finish_locally_applied(applied.sessions.find)  # The leader may be much slower than this node.
        if read_your_writes.omitted:
            for id in read_your_writes.pop_omitted(applied.index):
                writes.finish_omitted(id, applied.sessions.find_outcome)
            writes.resolve_overtaken(applied.sessions.find)  # Earlier writes must not wait for the next event.
        if self.forwarded.has_replies:
            out.extend(self.forwarded.pop_replies())
        if read_your_writes.results:
            out.extend(read_your_writes.results)
            read_your_writes.results.clear()
        if writes.results:
            out.extend(writes.results)
            writes.results.clear()
        if reads.results:
            out.extend(reads.results)
            reads.results.clear()


def _has_cached_outcome(outcomes: list[WriteOutcome]) -> bool:
    """Return whether a session stores any of *outcomes*. The other outcomes are short, and cannot be looked up."""
    return any(outcome.status in EXECUTED_STATUSES and outcome.code != ALREADY_ACKED for outcome in outcomes)


def _size(requests: Sequence[tuple[RequestId, bytes]]) -> int:
    size = 0
    for _, command in requests:
        size += len(command)
    return size


def _split_batches(
    requests: tuple[tuple[RequestId, bytes], ...], bytes_max: int
) -> list[tuple[tuple[RequestId, bytes], ...]]:
    """Split *requests* into batches of at most *bytes_max* bytes of commands. A larger command goes alone."""
    if len(requests) == 1:
        return [requests]
    batches = []
    start = size = 0
    for position, (_, command) in enumerate(requests):
        size += len(command)
        if size > bytes_max and position > start:
            batches.append(requests[start:position])
            start, size = position, len(command)
    if start < len(requests):
        batches.append(requests[start:])
    return batches
