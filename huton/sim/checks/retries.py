"""Check the rules that make retries safe, in the step that breaks them.

A write takes effect twice only if a broken rule meets a lost reply, and often also a new leader or an expired session.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from huton.core.raft.state import RaftState
from huton.core.raft.types import Entry, EntryKind, NodeId, RecoveredState, RequestId
from huton.core.replica import Answer, Event, Receive, Send, Submit
from huton.core.replica.sessions.encoding import (
    OPEN_CLIENT_SESSION,
    decode_commands,
    encode_close_client_session,
    unpack_outcomes,
)
from huton.core.replica.sessions.table import CLIENT_SESSION_ID_BASE, SessionTable
from huton.core.wire.forwarding import ForwardWrites, OutcomeStatus, WriteAnswers
from huton.errors import NoLeader, Overloaded, StorageFull
from huton.sim.base_check import Check
from huton.sim.options import Options
from huton.sim.run_state import RunState
from huton.sim.violation import BrokenStepRule, require

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


NOT_APPENDED: Final = (OutcomeStatus.NOT_LEADER, OutcomeStatus.OVERLOADED, OutcomeStatus.STORAGE_FULL)
WITHOUT_EFFECT: Final = (*NOT_APPENDED, OutcomeStatus.SESSION_EXPIRED)


class _Write:
    """An unanswered write. *attempts* has the forwarded attempts that may take effect."""

    def __init__(self) -> None:
        self.session = self.sequence = 0
        self.attempts: dict[RequestId, None] = {}


class _Process:
    """What one process has submitted and forwarded. Only the writes whose bytes are unique are followed."""

    def __init__(self) -> None:
        self.submitted: dict[bytes, None] = {}
        self.requests: dict[RequestId, bytes] = {}
        self.writes: dict[bytes, _Write] = {}
        self.attempts: dict[RequestId, list[bytes]] = {}
        self.led_term = 0


class RetryRules(Check):
    """A retry keeps its session and number, and a write is reported as not applied only if no attempt is open."""

    name = "retry-rules"
    source = "Raft thesis §6.3; huton/core/replica/requests/writes.py"

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        return options.thorough

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._processes: dict[str, _Process] = {}
        # By sender, epoch and attempt: the last answer that promised anything.
        self._answers: dict[tuple[NodeId, int, RequestId], OutcomeStatus] = {}
        self._commands: dict[tuple[int, int], tuple[str, bytes]] = {}

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        self._processes[member.name] = _Process()

    def on_elected(self, member: SimMember, state: RaftState) -> None:
        self._processes[member.name].led_term = state.current_term

    def on_step(self, member: SimMember, state: RaftState, event: Event) -> None:
        process = self._processes[member.name]
        try:
            if type(event) is Submit:
                _add_writes(process, event)
            elif type(event) is Receive:
                self._receive(member, process, event.sender, event.message)
            for effect in self.run_state.effects:
                if type(effect) is Answer:
                    write = process.writes.pop(process.requests.pop(effect.id, b""), None)
                    if write is not None and type(effect.result) in (NoLeader, Overloaded, StorageFull):
                        require(not write.attempts, "a write with an open attempt must not be reported as not applied")
            for effect in self.run_state.effects:
                if type(effect) is Send and type(effect.message) is ForwardWrites:
                    self._forward(member, process, effect.message)
                elif type(effect) is Send and type(effect.message) is WriteAnswers:
                    self._answer(effect.to, effect.message)
        except BrokenStepRule as rule:
            raise self.violation(f"{member.name} in term {state.current_term}: {rule}") from None

    def _receive(self, member: SimMember, process: _Process, sender: NodeId, message: object) -> None:
        if type(message) is WriteAnswers and message.epoch == member.incarnation:
            _close_attempts(process, message)
        elif type(message) is ForwardWrites and message.term != process.led_term:
            self.world.record_event("forwarded_to_old_term", member)
            replies = [reply for reply in self.run_state.messages_to(sender) if type(reply) is WriteAnswers]
            statuses = {id: outcome.status for reply in replies for id, outcome in reply.answers}
            for id, _ in message.requests:
                require(statuses.get(id) is OutcomeStatus.UNKNOWN, "a write for another term has an unknown outcome")

    def _forward(self, member: SimMember, process: _Process, message: ForwardWrites) -> None:
        for id, data in message.requests:
            require(id not in process.attempts, "each attempt must have its own id")
            groups = decode_commands(data) or []
            process.attempts[id] = [command for _, _, commands in groups for _, command in commands]
            for session, _, commands in groups:
                for sequence, command in commands:
                    sender, first = self._commands.setdefault((session, sequence), (member.name, command))
                    require(first == command, "two writes must not share a session and a number")
                    if sender != member.name:
                        self.world.record_event("retried_at_other_member", member)
                    write = process.writes.get(command)
                    if write is None or session >= CLIENT_SESSION_ID_BASE:
                        continue
                    if write.attempts:
                        self.world.record_event("retried_while_open", member)
                        is_same = (write.session, write.sequence) == (session, sequence)
                        require(is_same, "a write with an open attempt must keep its session and its number")
                    write.session, write.sequence = session, sequence
                    write.attempts[id] = None

    def _answer(self, sender: NodeId, message: WriteAnswers) -> None:
        for id, outcome in message.answers:
            if outcome.status is not OutcomeStatus.UNKNOWN:
                first = self._answers.get((sender, message.epoch, id))
                self._answers[sender, message.epoch, id] = outcome.status
                is_refused_again = first in NOT_APPENDED and outcome.status in NOT_APPENDED
                require(first is None or is_refused_again, "a duplicate of an attempt must not get another outcome")


def _add_writes(process: _Process, event: Submit) -> None:
    for id, command in event.requests:
        if isinstance(command, bytes):
            if command in process.submitted:
                process.writes.pop(command, None)
            else:
                process.submitted[command] = None
                process.requests[id], process.writes[command] = command, _Write()


def _close_attempts(process: _Process, message: WriteAnswers) -> None:
    for id, answer in message.answers:
        commands = process.attempts.get(id, [])
        for position, outcome in enumerate(unpack_outcomes(answer, len(commands))):
            if outcome.status in WITHOUT_EFFECT and commands[position] in process.writes:
                process.writes[commands[position]].attempts.pop(id, None)


class ClientSessionRules:
    """Follows the sessions of remote clients through the log. ``SessionConsistency`` does so for those of members."""

    def __init__(self, options: Options) -> None:
        self._options = options
        # By id: the time of the last use, the last number, and the numbers whose results are kept.
        self._sessions: dict[int, tuple[int, int, list[int]]] = {}

    def follow(self, entry: Entry, table: SessionTable) -> None:
        """Check *table*, which has just applied *entry*. Raises ``BrokenStepRule``."""
        if entry.kind is not EntryKind.COMMAND:
            return
        oldest = entry.stamp - self._options.session_idle_ns
        before, commands = self._sessions, []
        expected = {id: session for id, session in before.items() if session[0] >= oldest}
        for id, acked_below, numbered in decode_commands(entry.data) or []:
            commands += [command for _, command in numbered]
            if id in expected:
                _, last, kept = expected[id]
                kept = [number for number in kept if number >= acked_below]
                for number, _ in numbered:
                    if number > last:
                        last = number
                        kept.append(number)
                expected[id] = entry.stamp, last, kept
        found = self._sessions = {
            id: (session.used_at, session.last_sequence, list(session.results))
            for id, session in table.client_sessions.items()
        }
        opened = len([command for command in commands if command.startswith(OPEN_CLIENT_SESSION)])
        require(len(found) <= self._options.sessions_max, "the sessions must stay within their limit")
        require(len([id for id in found if id not in before]) <= opened, "only a request may open a session")
        for id in before:
            if id in found:
                require(id in expected, "an idle session must expire")
                require(found[id] == expected[id], "a session must record its use, and keep each unconfirmed result")
            elif id in expected and encode_close_client_session(id) not in commands:
                require(len(expected) + opened > self._options.sessions_max, "a session in use must not end")
                others = [session[0] for session in found.values()]
                require(before[id][0] <= min(others, default=entry.stamp), "the idlest session must be evicted first")
