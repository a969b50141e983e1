"""The event log of a simulated run: the programs' calls, requests and replies, and the injected faults."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from huton.core.raft.effects import Persist
from huton.core.raft.state import RaftState
from huton.core.raft.types import RequestId
from huton.core.replica import Effect, Event, Send, Submit
from huton.core.wire.forwarding import ForwardWrites, WriteOutcome
from huton.errors import NoLeader, OutcomeUnknown, Overloaded, RequestError, StorageFull
from huton.sim.explain import Recording
from huton.sim.fault_kinds import Fault
from huton.sim.trace import Trace
from huton.testing.calls import Call

if TYPE_CHECKING:
    from huton.sim.model.member import SimMember


EventDetail = bytes | str | RequestError | Fault | Call | None

EventRecord = tuple[int, str, str, EventDetail]
"""One event of a simulated run, as the tuple (time, kind, actor, detail).

*actor* names the source of the event. The kinds are:

    call, return        a program calls a public method, and the call ends
    writes, reads       a node sends a request to its member
    wrote, read         the node gets the reply
    note                any other event of a program, as text
    ended               a program raised a transient error, and will restart
    fault               a fault starts
    crashed, restarted  a member crashes or restarts
"""

FAULT_ERRORS: Final = (NoLeader, OutcomeUnknown, Overloaded, StorageFull)
"""The errors that a call raises because of a fault."""

DISTURBANCES: Final = ("failed", "timed out", "retried", "interrupted")
"""The ways in which a fault can affect a call. "interrupted" means that the caller crashed or was paused."""


class ProgramEventLog(Trace):
    """Records every event that is visible to the simulated programs.

    Args:
        recording: if given, also receives the members' internal events.

    Attributes:
        entries: the events, in chronological order.
        disturbances: those of ``DISTURBANCES`` that have occurred.
        conditions: whether each condition of ``cluster.sometimes`` has held, by its name.
        has_own_faults: whether the test has injected a fault itself.
        programs_returned: for each program on a member, whether it had returned when the test ended, or is a server.
        fault_targets: the moment and the call at which each aimed fault started, by the fault's id.
        fault_listeners: called with each fault that is about to start.
        outcomes: the outcome of each applied write, by session and sequence number. Filled only with a *recording*.
    """

    def __init__(self, recording: Recording | None = None) -> None:
        super().__init__(None)
        self.recording: Final = recording
        self.entries: Final[list[EventRecord]] = []
        self.disturbances: Final[set[str]] = set()
        self.conditions: Final[dict[str, bool]] = {}
        self.has_own_faults = False
        self.programs_returned: list[bool] = []
        self.fault_targets: Final[dict[str, tuple[str, Call]]] = {}
        self.outcomes: Final[dict[tuple[int, int], WriteOutcome]] = {}
        self.fault_listeners: Final[list[Callable[[Fault], object]]] = []
        self._members: dict[str, SimMember] = {}
        self._open_calls: dict[Call, None] = {}
        self._calls_by_request: dict[tuple[str, RequestId], Call] = {}
        self._log_waiters: list[tuple[bytes, Sequence[str], Callable[[], object]]] = []

    def record(self, at: int, kind: str, actor: str, detail: EventDetail = None) -> None:
        self.entries.append((at, kind, actor, detail))

    def begin_call(self, now: int, call: Call) -> None:
        """Record the start of *call*."""
        call.started_at = now
        self._open_calls[call] = None
        self.record(now, "call", call.actor, call)

    def end_call(self, now: int, call: Call, outcome: str, disturbance: str) -> None:
        """Record the end of *call*. *disturbance* is one of ``DISTURBANCES``, or ""."""
        if call in self._open_calls:
            del self._open_calls[call]
            call.ended_at, call.outcome, call.is_disturbed = now, outcome, bool(disturbance)
            self.record(now, "return", call.actor, call)
            if disturbance:
                self.disturbances.add(disturbance)

    def record_request(self, member: str, id: RequestId, client: str, call: Call | None) -> None:
        """Record that the request *id* on *member* belongs to the program *client*, and to *call* if that is given."""
        if self.recording is not None:
            self.recording.with_attempt(member, id, client)
            self._calls_by_request.pop((member, id), None)  # A restarted member reuses ids.
            if call is not None:
                self._calls_by_request[member, id] = call

    @property
    def has_requests(self) -> bool:
        """Whether a program or the test has sent a read or a write."""
        return any(kind in ("reads", "writes") for _, kind, _, _ in self.entries)

    def target_calls(self) -> list[Call]:
        """Return the calls at which a fault can be aimed."""
        return [call for _, kind, _, call in self.entries if kind == "call" and isinstance(call, Call) and call.visit]

    def when_logged(self, command: bytes, members: Sequence[str], action: Callable[[], object]) -> None:
        """Call *action* once, when one of *members* begins to write *command* to its log, or forwards it."""
        self._log_waiters.append((command, members, action))

    # ------------------------------------------------------------------ called by the simulator

    def on_fault(self, now: int, fault: Fault) -> None:
        self.record(now, "fault", "", fault)
        for listener in self.fault_listeners:
            listener(fault)
        if fault.do in ("crash", "pause") and fault.id in self.fault_targets:
            self.disturbances.add("interrupted")
        if self.recording is not None:
            self.recording.on_fault(now, fault)

    def on_event(self, now: int, event: str, name: str) -> None:
        if event in ("crashed", "restarted"):
            self.record(now, event, name)
        if event == "crashed":
            for call in [call for call in self._open_calls if call.member == name]:
                call.has_crashed = True
                self.end_call(now, call, "never returns, because the process crashed", "interrupted")
        if self.recording is not None:
            self.recording.on_event(now, event, name)

    def on_start(self, member: SimMember) -> None:
        self._members[member.name] = member
        if self.recording is not None:
            self.recording.on_start(member)

    def on_step(self, now: int, name: str, event: Event, effects: Sequence[Effect], state: RaftState) -> None:
        if self._log_waiters:
            self._notify_log_waiters(name, effects)
        if self.recording is None:
            return
        self.recording.on_step(now, name, event, effects, state)
        if (replica := self._members[name].replica) is not None:
            # A session soon discards its outcomes, so copy them now.
            for number, session in replica.sessions.member_sessions.items():
                self.outcomes.update({(number, sequence): outcome for sequence, outcome in session.results.items()})
        if isinstance(event, Submit):
            for (id, _), request in zip(event.requests, self.recording.steps[-1].started_requests, strict=True):
                if (call := self._calls_by_request.pop((name, id), None)) is not None:
                    call.writes.append(request)

    def _notify_log_waiters(self, name: str, effects: Sequence[Effect]) -> None:
        logged = [entry.data for effect in effects if isinstance(effect, Persist) for entry in effect.entries]
        messages = [effect.message for effect in effects if isinstance(effect, Send)]
        logged += [data for message in messages if isinstance(message, ForwardWrites) for _, data in message.requests]
        for waiter in list(self._log_waiters):
            command, members, action = waiter
            if name in members and any(command in data for data in logged):
                self._log_waiters.remove(waiter)
                action()

    def lines(self) -> list[str]:
        """Return one line of text per event. If two runs produce the same lines, they behaved identically."""
        # The text of a call is left out, because an argument's ``repr`` may differ between processes.
        return [
            f"{at} {kind} {actor} {' '.join(map(str, detail.stack)) if isinstance(detail, Call) else repr(detail)}"
            for at, kind, actor, detail in self.entries
        ]
