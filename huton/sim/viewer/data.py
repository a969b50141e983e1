"""Convert a recorded run to the JSON data for the viewer's HTML page.

Times are in nanoseconds, and members are identified by their index.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import takewhile
from typing import Any, Final, NamedTuple

from huton.core.raft.effects import Persist
from huton.core.raft.messages import AppendEntries, AppendEntriesReply
from huton.core.raft.types import Role
from huton.core.replica import Answer, Send
from huton.core.replica.sessions.encoding import decode_commands
from huton.core.wire.forwarding import ForwardWrites
from huton.errors import CommandFailed, OutcomeUnknown, RequestError
from huton.sim.explain.explanation import Explanation
from huton.sim.explain.format_clients import format_client_io, format_payload
from huton.sim.explain.format_commands import format_name, format_request, format_request_result
from huton.sim.explain.format_messages import format_members, format_message, format_message_label
from huton.sim.explain.format_steps import format_changes, format_fault
from huton.sim.explain.recording import MemberState, RecordedMessage, RecordedRequest, RecordedStep, Recording
from huton.sim.options import MS, SECOND, format_duration
from huton.sim.viewer.marks import mark_rows, transfer_rows
from huton.sim.world import World

STEPS_MAX: Final = 40_000
"""Maximum number of recorded steps that the HTML page includes, since the browser holds them all in memory.

For a longer run, the page includes only the last steps.
"""

EVEN_SPACING_MESSAGES_MAX: Final = 80
"""If a run delivers at most this many messages, the timeline spaces its events evenly instead of by their times."""

LATE_NS: Final = 50 * MS
"""A message with a higher latency than this is drawn as late."""

INITIAL_VIEW_NS: Final = SECOND
"""Length of the time range that the page initially shows for a long run."""

ROLES: Final = (Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE, Role.LEADER)


def page_data(
    recording: Recording,
    world: World,
    explanation: Explanation,
    failure_probabilities: Sequence[tuple[int, int, int]] = (),
    calls: Sequence[Mapping[str, object]] = (),
) -> dict[str, Any]:
    """Return the JSON data for the HTML page that shows a finished run.

    *failure_probabilities* is the result of ``estimate_failure_probability``, which shows when the run's failure became
    inevitable. *calls* are the rows of the table of the user's programs; see ``huton.testing.search.failure_report``.
    """
    steps = recording.steps[-STEPS_MAX:]
    start_ns = steps[0].at if len(recording.steps) > STEPS_MAX else 0
    end_ns = max(world.now, 1)
    numbers = {name: number for number, name in enumerate(world.all_names)}
    schedule = world.schedule
    silent = bool(schedule.deliveries) and schedule.options.network.loss == 1
    highlighted = _causal_past(steps) if explanation.failed and not explanation.in_user_code else frozenset()
    if silent and explanation.failed:
        # The run was minimized, so every message that arrives is needed for the failure.
        highlighted |= {step.number for step in steps if step.cause is not None and step.at < world.healed_at}
    faults = {event.fault.id.partition("#")[0] for event in recording.events if event.fault is not None}
    starts = [event.at for event in recording.events if event.fault is not None and event.at >= start_ns]
    focus_ns = end_ns if explanation.failed else min(starts, default=start_ns)
    return {
        "title": explanation.title,
        "guarantee": explanation.guarantee,
        "setting": explanation.settings,
        "culprit": numbers.get(explanation.culprit),
        "run": ", ".join(
            (
                f"seed {schedule.seed}",
                _pluralize(len(numbers), "member"),
                _pluralize(len(faults), "fault"),
                format_duration(end_ns // MS * MS),
            )
        ),
        "failed": explanation.failed,
        "range": [start_ns, end_ns],
        "focus": focus_ns,
        "view": _initial_view(start_ns, end_ns, focus_ns),
        "few": explanation.in_user_code
        or sum(bool(sent.arrival_times) for sent in recording.messages) <= EVEN_SPACING_MESSAGES_MAX,
        "programs": explanation.in_user_code,
        "silent": silent,
        "members": list(world.all_names),
        "states": [list(_state_rows(recording, steps, name)) for name in world.all_names],
        "messages": [_message_row(sent, numbers, highlighted) for sent in recording.messages if sent.at >= start_ns],
        "marks": mark_rows(recording, steps, numbers),
        "transfers": transfer_rows(steps, numbers),
        "requests": [request for request in _request_rows(recording, start_ns) if explanation.mentions(request[1])],
        "clientIo": [
            [client_io.at, client_io.client, format_payload(client_io), format_client_io(client_io)]
            for client_io in recording.client_io
            if client_io.at >= start_ns and explanation.mentions(client_io.client)
        ],
        "faults": [
            [event.at, min(end_ns, event.at + event.fault.for_ns), format_fault(event.fault)]
            for event in recording.events
            if event.fault is not None and event.at >= start_ns
        ],
        "calls": list(calls),
        "story": [[line.at, line.text] for line in explanation.lines],
        "end": list(explanation.final_lines),
        "probabilities": list(failure_probabilities),
    }


def _pluralize(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


def _initial_view(start_ns: int, end_ns: int, focus_ns: int) -> list[int]:
    """Return the time range that the page shows initially: all of a short run, or the part around *focus_ns*."""
    if end_ns - start_ns <= 3 * INITIAL_VIEW_NS:
        return [start_ns, end_ns]
    begin_ns = max(start_ns, min(focus_ns - INITIAL_VIEW_NS // 5, end_ns - INITIAL_VIEW_NS))
    return [begin_ns, begin_ns + INITIAL_VIEW_NS]


def _causal_past(steps: Sequence[RecordedStep]) -> frozenset[int]:
    """Return the numbers of the state-changing steps that may have influenced the run's last step.

    A step is one member's handling of one event. It influences the later steps of the same member, and the steps in
    which other members receive its messages.
    """
    found = []
    latest: dict[str, int] = {steps[-1].name: steps[-1].number} if steps else {}
    for step in reversed(steps):
        if step.number <= latest.get(step.name, -1):
            if format_changes(step) or step is steps[-1]:
                found.append(step.number)
            if step.cause is not None:
                by = step.cause.sending_step
                latest[by.name] = max(latest.get(by.name, -1), by.number)
    return frozenset(found)


# ------------------------------------------------------------------ members


def _state_rows(recording: Recording, steps: Sequence[RecordedStep], name: str) -> Iterator[list[Any]]:
    """Yield a row for each state change of a member, with the time and the new state.

    The row for a crash contains only the time.
    """
    crashes = [event.at for event in recording.events if (event.name, event.text) == (name, "crashed")]
    states = [(event.at, event.state) for event in recording.events if event.name == name and event.state is not None]
    states += [(step.at, step.after) for step in steps if step.name == name]
    last: list[Any] = []
    for at, after in sorted(states, key=lambda timed: timed[0]):
        while crashes and crashes[0] < at:
            last = []
            yield [crashes.pop(0)]
        state = _state_row(after)
        if state != last:
            last = state
            yield [at, *state]
    for at in crashes:
        yield [at]


def _state_row(state: MemberState) -> list[Any]:
    return [
        ROLES.index(state.role),
        state.term,
        format_name(state.leader),
        format_name(state.voted_for),
        state.last_index,
        state.commit,
        state.applied,
        state.disk_index,
        state.disk_term,
        format_name(state.disk_vote),
        state.terms,
        state.checkpoint,
        format_members(state.configuration),
    ]


# ------------------------------------------------------------------ messages and operations

KIND_HEARTBEAT, KIND_REPLY, KIND_OTHER = range(3)


def _message_row(sent: RecordedMessage, numbers: dict[str, int], highlighted: frozenset[int]) -> list[Any]:
    message = sent.message
    if isinstance(message, AppendEntries) and not message.entries:
        kind = KIND_HEARTBEAT
    else:
        kind = KIND_REPLY if isinstance(message, AppendEntriesReply) else KIND_OTHER
    late = any(at - sent.at > LATE_NS for at in sent.arrival_times)
    text = format_message(sent.source, sent.target, message)
    is_highlighted = sent.receiving_step_number is not None and sent.receiving_step_number in highlighted
    link = (sent.at, numbers[sent.source], numbers[sent.target], sent.arrival_times)
    return [*link, text, kind, int(late), int(is_highlighted), format_message_label(message)]


def _request_rows(recording: Recording, start_ns: int) -> Iterator[list[Any]]:
    """Yield a row for each request.

    The row holds the client, the member and the result. It also holds the times at which the request started, took
    effect and completed.
    """
    effects = {number: commit.at for number, commit in find_commits(recording).items()}
    for number, request in enumerate(recording.requests):
        if request.at < start_ns:
            continue
        text = format_request(request)
        result_text = format_request_result(request) if request.completed_at is not None else "no reply"
        refused = isinstance(request.result, Answer) and isinstance(request.result.result, RequestError)
        decided = None if refused or request.admin_request is not None else request.completed_at
        effect = effects.get(number) if request.command is not None else decided
        link = (request.at, request.client, request.node, text, request.completed_at)
        yield [*link, result_text, effect, request.crashed_at, int(refused)]


class Commit(NamedTuple):
    """The time at which a write was first known to be committed, and the write's session and sequence number."""

    at: int
    session: int
    sequence: int


def find_commits(recording: Recording) -> dict[int, Commit]:
    """Return the commit of each write that was committed.

    The keys of the result are the writes' positions in ``recording.requests``.
    """
    waiting: dict[tuple[str, bytes], list[int]] = {}
    for number, request in enumerate(recording.requests):
        if request.command and not _was_refused(request):
            waiting.setdefault((request.node, request.command), []).append(number)
    # A write that was sent again appears twice in the log, with the same session and sequence number.
    seen: set[tuple[int, int]] = set()
    logs: dict[str, dict[int, bytes]] = {}
    # Two members may submit the same command. The session identifies the submitter.
    owners: dict[int, str] = {}
    found: dict[int, Commit] = {}
    committed = 0
    for step in recording.steps:
        log = logs.setdefault(step.name, {})
        for effect in step.effects:
            written: list[bytes] = []
            if isinstance(effect, Send) and isinstance(effect.message, ForwardWrites):
                written = [data for _, data in effect.message.requests]
            elif isinstance(effect, Persist):
                log |= {effect.first_index + offset: entry.data for offset, entry in enumerate(effect.entries)}
                written = [entry.data for entry in effect.entries] if step.after.role is Role.LEADER else []
            for data in written:
                owners |= {session: step.name for session, _, _ in decode_commands(data) or () if session not in owners}
        for index in range(committed + 1, step.after.commit + 1):
            for session, _, commands in decode_commands(log.get(index, b"")) or ():
                for sequence, command in commands:
                    pending = waiting.get((owners.get(session, ""), command), [])
                    if (session, sequence) not in seen:
                        for number in _take_committed(recording.requests, pending, step.at):
                            found[number] = Commit(step.at, session, sequence)
                    seen.add((session, sequence))
        committed = max(committed, step.after.commit)
    return found


def _was_executed(request: RecordedRequest) -> bool:
    return isinstance(request.result, Answer) and isinstance(request.result.result, bytes | CommandFailed)


def _was_refused(request: RecordedRequest) -> bool:
    is_answered = isinstance(request.result, Answer) and not isinstance(request.result.result, OutcomeUnknown)
    return is_answered and not _was_executed(request)


def _take_committed(requests: Sequence[RecordedRequest], pending: list[int], now: int) -> list[int]:
    """Remove the write that was committed at *now* from *pending*, and return a list that holds it, if there is one.

    *pending* holds the positions in *requests* of a member's equal writes. A write that later got a result is
    preferred. Otherwise, the most recent one is chosen, because it is probably the retry of a lost write.
    """
    started = list(takewhile(lambda number: requests[number].at <= now, pending))
    chosen = [number for number in started if _was_executed(requests[number])][:1] or started[-1:]
    for number in chosen:
        pending.remove(number)
    return chosen
