"""Record a simulated run: every event that a member handles, and the member's resulting state.

The handling of one event by one member is called a step.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import attr

from huton.core.raft.effects import ChangeFinished
from huton.core.raft.events import ChangeMembers, TransferLeadership
from huton.core.raft.messages import AppendEntries
from huton.core.raft.state import RaftState
from huton.core.raft.types import Configuration, Index, NodeId, RequestId, Role, Term
from huton.core.replica import (
    Answer,
    ClientWrite,
    Effect,
    Event,
    LocalReadReady,
    Receive,
    Send,
    Submit,
    SubmitReads,
    WriteSource,
)
from huton.core.statemachine import ChangeRecord
from huton.core.wire.forwarding import PeerMessage
from huton.sim.fault_kinds import Fault
from huton.sim.runner import RunReport, run_world
from huton.sim.schedule import Schedule
from huton.sim.trace import Trace
from huton.sim.violation import CheckInfo, Violation
from huton.sim.world import World, collect_history

if TYPE_CHECKING:
    from huton.sim.model.member import SimMember


RECORDED_EVENTS: Final = (
    *("crashed", "restarted", "member_lost", "damage_found", "lost_unsynced", "removed", "snapshot_restored"),
    *("checkpoint_done", "compacted", "write_deferred", "link_lost"),
)
"""The names of the events that get their own record, because they are not visible in a member's ``RecordedStep``."""

TERMS_MAX: Final = 12

IN_FLIGHT_MAX: Final = 1_000
"""Maximum number of sent messages that the recording remembers for each pair of sender and receiver.

If a message arrives after it was forgotten, the recording cannot link it to the step that sent it.
"""


@attr.s(auto_attribs=True, eq=False, slots=True)
class MemberState:
    """A member's state after a step.

    Attributes:
        synced: the last log index that the member considers durable.
        disk_index, disk_term, disk_vote: the last log index, the term and the vote that are actually on disk.
        base: the index of the last compacted entry.
        terms: the terms of the last ``TERMS_MAX`` log entries, or of all entries if there are fewer.
        checkpoint: the log index of the checkpoint on disk.
    """

    role: Role
    term: Term
    voted_for: NodeId | None
    leader: NodeId | None
    last_index: Index
    last_term: Term
    commit: Index
    applied: Index
    synced: Index
    disk_index: Index
    disk_term: Term
    disk_vote: NodeId | None
    base: Index
    terms: tuple[int, ...]
    checkpoint: Index
    configuration: Configuration


@attr.s(auto_attribs=True, eq=False, slots=True)
class RecordedMessage:
    """A message that a member sent to a peer.

    Attributes:
        sending_step: the step that sent the message.
        arrival_times: the time of each delivery.
        receiving_step_number: the number of the step that first received the message.
    """

    at: int
    source: str
    target: str
    message: PeerMessage
    sending_step: RecordedStep
    arrival_times: list[int] = attr.Factory(list)
    receiving_step_number: int | None = None


@attr.s(auto_attribs=True, eq=False, slots=True)
class RecordedRequest:
    """A client's or operator's request to a member.

    Attributes:
        client: the client's name; "" if the request is part of a larger operation.
        command: the encoded write, or None for a read. It is empty if the write is encoded only later, once the member
            has capacity for it.
        completed_at, result: the time and the content of the reply; None if there was no reply.
        crashed_at: the time at which the member crashed, if it crashed before replying.
        key, value: the key and the value that were read, if known.
        admin_request: the operator's request. If this is set, there is no command.
    """

    at: int
    client: str
    node: str
    command: bytes | None
    completed_at: int | None = None
    result: Answer | LocalReadReady | ChangeFinished | None = None
    crashed_at: int | None = None
    key: bytes | None = None
    value: bytes | None = None
    admin_request: ChangeMembers | TransferLeadership | None = None


@attr.s(auto_attribs=True, eq=False, slots=True)
class RecordedStep:
    """One step of a run: one member's handling of one event.

    Attributes:
        number: the step's position in the run, starting at 0.
        before: the member's previous state; None for the first step of a process.
        cause: the received message, if there is one and it was recorded.
        started_requests, completed_requests: the requests that started and completed in this step.
        sent: the messages that the step sent.
        key_changes: the key changes that this step applied and that no member had applied before.
        succeeded: whether the step finished without raising an error.
    """

    number: int
    at: int
    name: str
    event: Event
    effects: Sequence[Effect]
    before: MemberState | None
    after: MemberState
    cause: RecordedMessage | None
    started_requests: list[RecordedRequest]
    completed_requests: list[RecordedRequest]
    sent: list[RecordedMessage] = attr.Factory(list)
    key_changes: list[ChangeRecord] = attr.Factory(list)
    succeeded: bool = True


@attr.s(auto_attribs=True, eq=False, slots=True)
class RecordedEvent:
    """An occurrence that is not a ``RecordedStep``: a fault, a named event such as a restart, or a trace line.

    Attributes:
        name: the affected member; "" for all members.
        state: the member's initial state, if the event is a restart.
    """

    at: int
    name: str
    text: str
    fault: Fault | None = None
    state: MemberState | None = None


@attr.s(auto_attribs=True, eq=False, slots=True)
class ClientIo:
    """Traffic between a client and a member, other than requests and their results.

    See ``Trace.on_client_io``.

    Attributes:
        step_count: the number of steps recorded before this traffic.
    """

    at: int
    step_count: int
    client: str
    node: str
    payload: object


class Recording(Trace):
    """A trace that keeps every event of a run in memory.

    Attributes:
        steps, events, messages, requests, client_io: the records, each list in chronological order.
        failed_check: the check that failed, if any.
        requesters: maps (member name, request id) to the name of the requesting client. It covers only requests that do
            not come from the simulator's built-in clients.
    """

    def __init__(self) -> None:
        super().__init__(None)
        self.steps: Final[list[RecordedStep]] = []
        self.events: Final[list[RecordedEvent]] = []
        self.messages: Final[list[RecordedMessage]] = []
        self.requests: Final[list[RecordedRequest]] = []
        self.client_io: Final[list[ClientIo]] = []
        self.failed_check: type[CheckInfo] | None = None
        self.requesters: Final[dict[tuple[str, int], str]] = {}
        self._members: dict[str, SimMember] = {}
        self._states: dict[str, MemberState] = {}
        self._in_flight: dict[tuple[str, str], deque[RecordedMessage]] = {}
        self._next_change: dict[str, int] = {}
        self._changes: dict[ChangeRecord, None] = {}
        self._open_requests: dict[tuple[str, int], RecordedRequest] = {}

    def write_line(self, now: int, text: str) -> None:
        self.events.append(RecordedEvent(now, "", text))

    def on_violation(self, violation: Violation) -> None:
        self.failed_check = violation.check_type

    def on_event(self, now: int, event: str, name: str) -> None:
        if event == "crashed":
            for key in [key for key in self.requesters if key[0] == name]:
                del self.requesters[key]
            for key in [key for key in self._open_requests if key[0] == name]:
                self._open_requests.pop(key).crashed_at = now
        if event in RECORDED_EVENTS:
            self.events.append(RecordedEvent(now, name, event))

    def on_fault(self, now: int, fault: Fault) -> None:
        self.events.append(RecordedEvent(now, fault.node or "", fault.do, fault))

    def on_start(self, member: SimMember) -> None:
        self._members[member.name] = member
        self._states.pop(member.name, None)
        self._next_change.pop(member.name, None)
        self.record_start_state(member)

    def record_start_state(self, member: SimMember) -> None:
        """Attach the state of *member* to its restart event, if the member has just restarted."""
        last = self.events[-1] if self.events else None
        if last is None or last.state is not None or member.replica is None:
            return
        if (last.name, last.text, last.at) == (member.name, "restarted", member.world.now):
            last.state = _capture_state(member, member.replica.raft.state)

    def with_attempt(self, member: str, id: RequestId, client: str) -> None:
        self.requesters[member, id] = client

    def on_client_io(self, now: int, client: str, member: str, payload: object) -> None:
        self.client_io.append(ClientIo(now, len(self.steps), client, member, payload))

    def on_step(self, now: int, name: str, event: Event, effects: Sequence[Effect], state: RaftState) -> None:
        member = self._members[name]
        world = member.world
        assert isinstance(world, World), "recording requires a complete World"
        step = RecordedStep(
            number=len(self.steps),
            at=now,
            name=name,
            event=event,
            effects=tuple(effects),
            before=self._states.get(name),
            after=_capture_state(member, state),
            cause=self._match_message(name, event, world) if isinstance(event, Receive) else None,
            started_requests=self._start_requests(now, name, event, world),
            completed_requests=self._complete_requests(now, name, effects),
            key_changes=self._new_key_changes(member),
        )
        if step.cause is not None and step.cause.receiving_step_number is None:
            step.cause.receiving_step_number = step.number
        self._states[name] = step.after
        self.steps.append(step)
        for effect in effects:
            if isinstance(effect, Send):
                target = member.world.names[effect.to]
                sent = RecordedMessage(now, name, target, effect.message, step)
                step.sent.append(sent)
                self.messages.append(sent)
                self._in_flight.setdefault((name, target), deque(maxlen=IN_FLIGHT_MAX)).append(sent)

    def on_step_error(self, now: int, name: str, event: Event, state: RaftState) -> None:
        self.on_step(now, name, event, (), state)
        self.steps[-1].succeeded = False

    def _new_key_changes(self, member: SimMember) -> list[ChangeRecord]:
        if member.replica is None:
            return []
        recent, changed = member.replica.history, []
        number = max(self._next_change.get(member.name, 0), recent.first)
        while number < recent.end:
            _, number, changes = recent.batch(number)
            changed += [change for change in changes if change not in self._changes]
        self._next_change[member.name] = number
        self._changes |= dict.fromkeys(changed)
        return changed

    def _match_message(self, name: str, event: Receive[PeerMessage], world: World) -> RecordedMessage | None:
        """Return the record of the sent message that *event* delivers, or None if there is no record.

        Search by identity first, and then by equality. If the sender merged several messages into the delivered one,
        return the record of the last of those messages.
        """
        waiting = self._in_flight.get((world.names.get(event.sender, ""), name), ())
        found = next((sent for sent in waiting if sent.message is event.message), None)
        found = found or next(
            (sent for sent in waiting if not sent.arrival_times and sent.message == event.message), None
        )
        parts = (
            [found]
            if found
            else [sent for sent in waiting if not sent.arrival_times and _is_merged_into(sent, event.message)]
        )
        for part in parts:
            part.arrival_times.append(world.now)
        return parts[-1] if parts else None

    def _start_requests(self, now: int, name: str, event: Event, world: World) -> list[RecordedRequest]:
        if isinstance(event, Submit):
            commands: list[tuple[int, bytes | None]] = [
                (id, _command_bytes(proposal)) for id, proposal in event.requests
            ]
        elif isinstance(event, SubmitReads):
            commands = [(id, None) for id in event.requests]
        elif isinstance(event, ChangeMembers | TransferLeadership):
            admin_request = self._open_requests[name, event.id] = RecordedRequest(
                now, "operator", name, None, admin_request=event
            )
            self.requests.append(admin_request)
            return [admin_request]
        else:
            return []
        calls = world.script.started_calls
        just_started = bool(calls) and (calls[-1].at, calls[-1].node) == (now, name)
        client = calls[-1].client if just_started else ""
        requests = [
            RecordedRequest(now, self.requesters.pop((name, id), client), name, command) for id, command in commands
        ]
        for (id, _), request in zip(commands, requests, strict=True):
            self._open_requests[name, id] = request
        self.requests.extend(requests)
        return requests

    def _complete_requests(self, now: int, name: str, effects: Sequence[Effect]) -> list[RecordedRequest]:
        completed = []
        for effect in effects:
            if isinstance(effect, Answer | LocalReadReady | ChangeFinished):
                request = self._open_requests.pop((name, effect.id), None)
                if request is not None:
                    request.completed_at, request.result = now, effect
                    completed.append(request)
        return completed


def _is_merged_into(sent: RecordedMessage, merged: PeerMessage) -> bool:
    """Return whether *merged* contains the entries of *sent*. A leader may merge several AppendEntries into one."""
    part = sent.message
    if not isinstance(part, AppendEntries) or not isinstance(merged, AppendEntries) or part.term != merged.term:
        return False
    offset = part.prev_log_index - merged.prev_log_index
    return 0 <= offset < offset + len(part.entries) <= len(merged.entries)


def _command_bytes(proposal: WriteSource) -> bytes:
    """Return the encoded command of *proposal*, or b"" if the command has not been built yet."""
    command = proposal.command if isinstance(proposal, ClientWrite) else proposal
    return command if isinstance(command, bytes) else b""


def _capture_state(member: SimMember, state: RaftState) -> MemberState:
    storage = member.storage
    hard_state, log = storage.durable_hard_state, state.log
    first = max(log.base_index, log.last_index - TERMS_MAX) + 1
    return MemberState(
        role=state.role,
        term=state.current_term,
        voted_for=state.voted_for,
        leader=state.leader,
        last_index=state.log.last_index,
        last_term=state.log.last_term,
        commit=state.commit_index,
        applied=state.applied,
        synced=state.durability.index,
        disk_index=storage.durable_last_index,
        disk_term=hard_state.term,
        disk_vote=hard_state.voted_for,
        base=log.base_index,
        terms=tuple([log.term_at(Index(index)) or 0 for index in range(first, log.last_index + 1)]),
        checkpoint=storage.durable_checkpoint_index,
        configuration=state.configuration,
    )


def record_run(schedule: Schedule) -> tuple[Recording, RunReport, World]:
    """Run *schedule*, and return the recording, the run's report, and the simulated cluster in its final state."""
    recording = Recording()
    world = World(schedule, recording)
    report = run_world(world, trace=recording)
    for member in world.members.values():
        # A check may have failed while the member was starting.
        recording.record_start_state(member)
    _record_reads(recording, world)
    return recording, report, world


def _record_reads(recording: Recording, world: World) -> None:
    """Add keys and values to the recorded reads, from the clients' histories.

    The recorded steps lack this data, because clients read the member's state directly.
    """
    requests = {(request.client, request.at): request for request in recording.requests if request.command is None}
    for operation in collect_history(world):
        request = requests.get((operation.client, operation.call))
        if request is not None and operation.kind == "get" and not isinstance(operation.output, bool):
            request.key, request.value = operation.key, operation.output
