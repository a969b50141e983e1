"""The rules for a member's pending requests: when they are forwarded, repeated, answered and given up."""

from __future__ import annotations

from typing import Final

from huton.errors import NoLeader, OutcomeUnknown, Overloaded
from huton.raft.effects import RoleChanged
from huton.raft.events import PeerUnreachable, Timeout
from huton.raft.types import LEADER, NodeId, RequestId
from huton.replica import Answer, LocalReadReady, Replica, Send, Submit, SubmitReads
from huton.replica.requests import router
from huton.replica.sessions.encoding import REGISTER_SESSION, decode_commands
from huton.replica.sessions.table import CLIENT_SESSION_ID_BASE
from huton.sim.model.member import END_OF_BATCH
from huton.sim.observation.raft_copies import RaftStep
from huton.sim.options import Options
from huton.sim.violation import require
from huton.wire import ForwardReads, ForwardWrites, OutcomeStatus, ReadAnswers, WriteAnswers

__all__ = ["RequestRules"]

ACCEPTED: Final = (OutcomeStatus.DONE, OutcomeStatus.FAILED, OutcomeStatus.APPLIED)


class _Read:
    """A pending read. ``sent_at`` is None unless the current leader has been asked on the current connection."""

    def __init__(self, now: int) -> None:
        self.started_at = now
        self.sent_at: int | None = None
        self.index: int | None = None
        self.was_rejected = self.was_local = False


class RequestRules:
    """Follows the requests of one process, whose connections are *reachable*. ``PacingRules`` applies these rules."""

    def __init__(self, replica: Replica, options: Options, epoch: int, reachable: dict[NodeId, None]) -> None:
        self._replica = replica
        self._options = options
        self._epoch = epoch
        self._reachable = reachable
        self._reads: dict[RequestId, _Read] = {}
        # When each pending write times out, if the member gives it up then.
        self._write_deadlines: dict[RequestId, int] = {}
        # Whether a caller may have a write repeated at its deadline, and whether a leader may have refused one.
        self._retries_writes = self._may_pause = self._has_led = False
        self._timeout_at = 0
        # The unanswered attempts at the current leader: by session and sequence number, and that for a new session.
        self._attempts: dict[tuple[int, int], RequestId] = {}
        self._registration: tuple[RequestId, int] | None = None

    def check(self, step: RaftStep) -> None:
        """Raise ``BrokenStepRule`` if *step* breaks a rule."""
        self._follow_input(step)
        for effect in step.effects:
            if type(effect) is Send:
                if type(effect.message) is ForwardWrites:
                    self._forward_writes(step, effect.to, effect.message)
                elif type(effect.message) is ForwardReads:
                    self._forward_reads(step, effect.message)
            elif type(effect) is RoleChanged:
                self._lose_attempts()
                if effect.role is LEADER:  # No message shows the outcomes of a leader's own attempts.
                    self._may_pause = self._has_led = True
            elif type(effect) is Answer:
                self._answer(step, effect)
            elif type(effect) is LocalReadReady:
                self._reads.pop(effect.id, None)
        if self._reads or self._write_deadlines:
            self._check_pending(step)
        if type(step.input) is Timeout:
            self._timeout_at = step.now

    def _follow_input(self, step: RaftStep) -> None:
        event = step.input
        if type(event) is SubmitReads:
            self._reads.update({id: _Read(step.now) for id in event.requests})
        elif type(event) is Submit:
            for id, command in event.requests:
                self._retries_writes |= callable(command)
                # A sole member's step is recorded only after its sync.
                if type(command) is bytes and step.state.peers:
                    self._write_deadlines[id] = step.now + self._options.request_timeout_ns
        elif type(event) is PeerUnreachable and event.peer == step.old.leader:
            self._lose_attempts()
        elif type(event) is ReadAnswers and event.epoch == self._epoch:
            for id, index in event.answers:
                if (read := self._reads.get(id)) is not None and read.index is None:
                    # A read that this member has served as the leader may have an index that no message shows.
                    read.index, read.was_rejected = None if read.was_local else index, index is None
        elif type(event) is WriteAnswers and event.epoch == self._epoch:
            outcomes = dict(event.answers)
            self._attempts = {write: id for write, id in self._attempts.items() if id not in outcomes}
            self._may_pause |= any(outcome.status not in ACCEPTED for outcome in outcomes.values())
            if self._registration is not None and any(id <= self._registration[0] for id in outcomes):
                self._registration = None

    def _lose_attempts(self) -> None:
        self._attempts, self._registration = {}, None
        for read in self._reads.values():
            read.sent_at, read.was_rejected = None, False

    def _forward_writes(self, step: RaftStep, to: NodeId, message: ForwardWrites) -> None:
        options, sizes = self._options, [len(data) for _, data in message.requests]
        require(to in self._reachable, "a write must wait for a connection to the leader")
        require(len(sizes) == 1 or 0 < sum(sizes) <= options.append_bytes_max, "a message must keep its size limit")
        if Answer not in [type(effect) for effect in step.effects]:
            is_loaded = len(self._replica.writes) > router.FOLLOWER_COMMIT_WRITES_MAX
            require(message.shortcut == (options.shortcuts and not is_loaded), "follower commit is for light loads")
        for id, data in message.requests:
            if data == REGISTER_SESSION and not self._has_led:
                is_early = self._registration and step.now < self._registration[1] + options.election_timeout_ns
                require(not is_early, "the leader must get time to register a session")
                self._registration = id, step.now
            for session, _, commands in decode_commands(data) or []:
                for sequence, _ in commands if session < CLIENT_SESSION_ID_BASE and not self._retries_writes else []:
                    require((session, sequence) not in self._attempts, "a write must be repeated only if it was lost")
                    self._attempts[session, sequence] = id

    def _forward_reads(self, step: RaftStep, message: ForwardReads) -> None:
        for read in [self._reads[id] for id in message.requests if id in self._reads]:
            # Within a batch of steps, an answer can arrive after the decision to ask again.
            if read.sent_at is not None and not read.was_rejected and not self._options.turns:
                is_overdue = step.now >= read.sent_at + self._options.election_timeout_ns
                require(is_overdue and read.index is None, "a read must be repeated only if its index is overdue")
            read.sent_at, read.was_rejected = step.now, False

    def _answer(self, step: RaftStep, answer: Answer) -> None:
        read, deadline = self._reads.pop(answer.id, None), self._write_deadlines.pop(answer.id, None)
        if read is not None:
            deadline = read.started_at + self._options.request_timeout_ns
        if deadline is None or type(step.input) is not Timeout:
            return
        # A full disk also leaves the outcome of a retried write unknown.
        if type(answer.result) is NoLeader or (
            type(answer.result) in (OutcomeUnknown, Overloaded) and not self._may_pause
        ):
            require(step.now >= deadline, "a request must not fail before its timeout")
            require(self._timeout_at < deadline or self._options.long_commands > 0, "a request must time out")

    def _check_pending(self, step: RaftStep) -> None:
        state, options, now, writes = step.state, self._options, step.now, self._replica.writes
        can_forward = state.leader in self._reachable and (step.input is END_OF_BATCH or not options.turns)
        is_timeout = type(step.input) is Timeout and not options.long_commands
        for read in self._reads.values():
            read.was_local |= state.role is LEADER
            require(read.index is None or read.index > state.applied, "a read must be served once its index is applied")
            due_at = read.started_at + options.request_timeout_ns
            if can_forward and read.index is None and not (read.was_local or read.was_rejected):
                require(read.sent_at is not None, "a read must go to the leader at once")
                due_at = min(due_at, (read.sent_at or 0) + 2 * options.election_timeout_ns)
            if is_timeout:
                require(now < due_at >= (self._replica.deadline() or 0), "a read must be repeated or time out")
        if is_timeout and can_forward and self._registration is not None:
            due_at = self._registration[1] + options.election_timeout_ns
            require(now >= due_at or (self._replica.deadline() or 0) <= due_at, "a registration must be repeated")
        if can_forward and type(step.input) is Submit and len(writes) and not self._may_pause:
            is_sending = writes.queue.inflight > 0 or writes.session.pending_registration is not None
            require(is_sending, "a write must go to the leader at once")
