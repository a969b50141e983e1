"""A readable, diffable text trace of a run, with one line per event.

2.314907s n1 leader    T7 log 12 commit 11 | AppendEntriesReply from n3 ok 12 -> Answer, Send n2 AppendEntries
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, TextIO

from huton.core.raft.effects import Persist, RoleChanged
from huton.core.raft.messages import AppendEntries, AppendEntriesReply, PreVoteReply, RequestVoteReply
from huton.core.raft.state import RaftState
from huton.core.raft.types import NodeId, RequestId
from huton.core.replica import Answer, Effect, Event, Receive, Send
from huton.core.wire.forwarding import PeerMessage
from huton.sim.fault_kinds import Fault
from huton.sim.options import SECOND, format_duration
from huton.sim.violation import Violation

if TYPE_CHECKING:
    from huton.sim.model.member import SimMember


class Trace:
    """Writes the events of a run to *out*, or discards them if *out* is None."""

    def __init__(self, out: TextIO | None) -> None:
        self._out = out

    def write_line(self, now: int, text: str) -> None:
        """Write *text* as one line of the trace, prefixed with the virtual time *now*."""
        if self._out is not None:
            self._out.write(f"{now / SECOND:.6f}s {text}\n")

    def on_event(self, now: int, event: str, name: str) -> None:
        """Write a trace line for *event*, which occurred at the member *name*. ``events.EVENTS`` lists the events."""
        self.write_line(now, f"{name} * {event}")

    def on_start(self, member: SimMember) -> None:
        """Handle the start of a process. Does nothing here; ``StepRecorder`` overrides it to record Raft steps."""

    def with_attempt(self, member: str, id: RequestId, client: str) -> None:
        """Record that *client* made the request *id* on *member*.

        This base class ignores the call. The subclass that records a run in order to explain a failure overrides this
        method.
        """

    def on_client_io(self, now: int, client: str, member: str, payload: object) -> None:
        """Handle data exchanged between *client* and *member*, which may be commands, a reply or watched changes.

        This base class ignores the call.
        """

    def on_step_error(self, now: int, name: str, event: Event, state: RaftState) -> None:
        """Handle a step that raised an exception. Does nothing here, because the runner writes the error."""

    def on_violation(self, violation: Violation) -> None:
        """Handle a failed check. Does nothing here, because the run's report contains the failure."""

    def on_fault(self, now: int, fault: Fault) -> None:
        """Write the start of *fault* and its targets."""
        if self._out is not None:
            words = [
                f"fault {fault.id}:",
                fault.do,
                fault.node or " | ".join(" ".join(group) for group in fault.groups),
            ]
            if fault.amount:
                words.append(f"by {fault.amount:g}")
            duration_parts = [f"for {format_duration(fault.for_ns)}"] if fault.for_ns else []
            if fault.until is not None:
                duration_parts.append(f"until {fault.until.event} {fault.until.nth}")
            words.append(" or ".join(duration_parts))
            self.write_line(now, " ".join(word for word in words if word))

    def on_step(self, now: int, name: str, event: Event, effects: Sequence[Effect], state: RaftState) -> None:
        """Write one step: the member's resulting state, the input event and the effects."""
        if self._out is None:
            return
        status = f"{name} {state.role.value:<13} T{state.current_term} log {state.log.last_index}"
        line = f"{status} commit {state.commit_index} | {_format_event(event)}"
        effects_text = ", ".join(_format_effect(effect) for effect in effects)
        self.write_line(now, f"{line} -> {effects_text}" if effects_text else line)


def _format_event(event: Event) -> str:
    if isinstance(event, Receive):
        return f"{message_label(event.message)} from {_short_name(event.sender)}"
    return type(event).__name__


def _format_effect(effect: Effect) -> str:
    match effect:
        case Send():
            return f"Send {_short_name(effect.to)} {message_label(effect.message)}"
        case Persist():
            hard = (
                f" T{effect.hard_state.term} vote {_short_name(effect.hard_state.voted_for)}"
                if effect.hard_state
                else ""
            )
            cut = f" cut {effect.truncate_from}" if effect.truncate_from is not None else ""
            entries = f" [{effect.first_index}+{len(effect.entries)}]" if effect.entries else ""
            return f"Persist #{effect.seq}{hard}{cut}{entries}"
        case RoleChanged():
            return f"now {effect.role.value}"
        case Answer():
            return f"Answer {effect.id} {'ok' if isinstance(effect.result, bytes) else type(effect.result).__name__}"
        case _:
            return type(effect).__name__


def message_label(message: PeerMessage) -> str:
    """Return a one-line label for *message*. Saved schedules identify messages by this label."""
    name = type(message).__name__
    match message:
        case AppendEntries():
            return (
                f"{name} T{message.term} after {message.prev_log_index}/T{message.prev_log_term}"
                f" +{len(message.entries)} commit {message.leader_commit} round {message.round}"
            )
        case AppendEntriesReply():
            verdict = "ok" if message.success else f"no, try {message.hint_index}/T{message.hint_term},"
            return f"{name} T{message.term} {verdict} {message.index} round {message.round}"
        case RequestVoteReply() | PreVoteReply():
            return f"{name} T{message.term} {'granted' if message.granted else 'refused'}"
        case _:
            term = getattr(message, "term", None)
            return name if term is None else f"{name} T{term}"


def _short_name(id: NodeId | None) -> str:
    return "-" if id is None else id.partition("#")[0]
