"""Explain a failure: the events that led to it, the step that violated a guarantee, and each member's final state."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from inspect import getdoc
from itertools import groupby, takewhile
from typing import Final

import attrs

from huton.core.raft.effects import Persist
from huton.core.raft.events import Persisted
from huton.core.raft.messages import AppendEntries, AppendEntriesReply
from huton.core.raft.types import Index, Role
from huton.core.replica import Answer, Receive
from huton.errors import RequestError
from huton.sim.checks import CHECKS
from huton.sim.explain.format_clients import format_client_io, format_payload, has_changes
from huton.sim.explain.format_commands import (
    format_change,
    format_cluster_time,
    format_evidence,
    format_list,
    format_name,
    format_request,
    format_request_result,
)
from huton.sim.explain.format_messages import format_entries, format_message
from huton.sim.explain.format_options import format_settings
from huton.sim.explain.format_steps import format_changes, format_fault, format_member_state, format_step
from huton.sim.explain.recording import RecordedEvent, RecordedStep, Recording
from huton.sim.options import MS, SECOND
from huton.sim.runner import RunReport
from huton.sim.violation import CheckInfo
from huton.sim.world import World

MESSAGES_MAX: Final = 20
"""Maximum number of peer messages that an explanation shows.

Messages that changed a member's state are kept first, and then the most recent ones.
"""

LAST_MESSAGES_KEPT: Final = 2
"""Number of messages from the end of the run that an explanation always includes."""

DETAILED_LINES_MAX: Final = 40
"""An explanation with more lines than this omits routine lines, such as completed disk syncs."""

SIMILAR_LINES_MAX: Final = 2
"""Maximum number of similar lines from the same millisecond that are listed individually.

If there are more, they are merged into one line.
"""

LINES_MAX: Final = 60
"""Maximum number of lines in the explanation of a failure."""
FAULTS_KEPT: Final = 5
"""Maximum number of earlier faults that are still shown when an explanation is cut to its last ``LINES_MAX`` lines."""

GUARANTEES: Final[Mapping[str, str]] = {
    "serves-after-healing": "Every client is served within a bounded time after the faults end.",
    "answers": "Every operation completes, and its caller receives the outcome.",
    "converges-after-healing": "After the faults end, the healthy members follow one leader and have the same state.",
    "orders": "Admin requests complete or are rejected, even while clients write.",
    "client-progress": "While a quorum is available, every client's calls and watches make progress.",
    "bootstrap-once": "A node is an initial member of at most one cluster, and only with the promises of all members.",
    "bootstrap-ends": "After the faults end, empty nodes form a cluster, and the remaining nodes can join it.",
    "progress": "The cluster makes progress and does not livelock.",
    "watched-to-the-end": "Every watcher eventually receives every change.",
    "archive": "A continuous backup restores each moment that it reports as shipped, for as long as it is kept.",
    "session-owners": "A member accepts a session only from the credential that opened it.",
    "job-api": "A call on a queue submits the command that its arguments describe, and returns its result.",
    "pop-wakeup": "A client does not keep waiting while its member has an element for it.",
    "pop-idle": "A waiting client writes nothing while its keys are empty.",
    "pop-order": "A member serves its waiting clients in order of arrival.",
    "pop-timeout": "A blocking pop times out only after its timeout, and only if its keys are empty.",
    "core-assertion": "The assertions in the code hold.",
    "unhandled-error": "No input crashes a member.",
    "old-copy": "A copied member is confirmed only with all committed entries, and no member gives up such an entry.",
    "sound-disk": "A member reports disk corruption only if its disk is corrupt.",
    "damage-unseen": "No member accepts a corrupt record, message or snapshot as valid.",
    "honest-refused": "A correctly started member is never rejected.",
    "copy-admitted": "A clone of a member does not participate while the original is up and reachable.",
    "former-process": "A member never accepts messages from two processes of the same peer at once.",
    "stranger-heard": "A member never accepts messages from a non-member.",
    "program-reads": "A remote client reads its own writes, and never reads older data than it has already seen.",
    "messages": "A subscriber gets each message once and in order, or is told that some are missing.",
    "scripts": "A script takes effect once. It keeps its writes after a Lua error, and loses them at a limit.",
    "room": "Members apply only what the largest disk can save, and one that cannot save its state still deletes.",
    "replies": "Each reply to a Redis client belongs to the corresponding command.",
    "replies-kept": (
        "The server stops reading from a client that does not read its replies, so that buffers stay bounded."
    ),
    "client-gone": "The server does not serve a Redis client that has disconnected.",
}
"""The description of each guarantee that no ``Check`` subclass verifies, keyed by the name of its violation."""

EVENT_TEMPLATES: Final[Mapping[str, str]] = {
    "crashed": "{name} crashes",
    "lost_unsynced": "{name} loses its unsynced writes",
    "restarted": "{name} restarts from the data on its disk",
    "member_lost": "{name}'s disk is lost or corrupt: the member has failed permanently",
    "damage_found": "{name} detects corruption",
    "removed": "{name} learns that it was removed from the cluster, and stops",
    "snapshot_restored": "{name} has replaced its log and state with a snapshot",
    "write_deferred": "{name} defers a write because its disk is full",
}
"""Sentence templates for the events that appear in an explanation."""


LINK_REMARK_PATTERN: Final = re.compile(r"n\d+\S*: ")
"""Matches the prefix of a trace line about a member's connections."""

TIME_PATTERN: Final = re.compile(r"stamp|[Cc]luster time|of time|at time|expire|idle")

PASSING_RUN_LINES_MAX: Final = 200
"""Maximum number of lines in the explanation of a passing run."""


@attrs.frozen
class StoryLine:
    """One sentence of an explanation.

    Attributes:
        message: whether the line describes a message.
        changes: whether the event changed a member's state.
        short_text: the text to show instead if the message is omitted for brevity.
        entries: the descriptions of log entries in the text, which later lines can abbreviate.
        is_routine: whether a long explanation may omit the line. Routine messages are omitted first.
        is_fault: whether the line describes a fault.
        group_key: lines with the same key in the same millisecond can be merged into one.
    """

    at: int
    text: str
    message: bool = False
    changes: bool = True
    short_text: str = ""
    entries: tuple[str, ...] = ()
    is_routine: bool = False
    is_fault: bool = False
    group_key: str = ""


@attrs.frozen(kw_only=True)
class Explanation:
    """A readable account of a failure.

    Attributes:
        title: the name of the failed check, and its evidence.
        guarantee: the property that should have held.
        settings: the limits that differ from the defaults.
        lines: the events, in order.
        final_lines: the step that violated the guarantee, and each member's state at that point.
        failed: whether the run failed.
        culprit: the member during whose step or startup the run failed; "" if unknown.
        in_user_code: whether the failure is in the user's code. If so, client requests are more relevant to the
            explanation than messages between members.
    """

    title: str
    guarantee: str
    lines: tuple[StoryLine, ...]
    settings: str = ""
    final_lines: tuple[str, ...] = ()
    failed: bool = True
    culprit: str = ""
    in_user_code: bool = False

    @property
    def message_count(self) -> int:
        """The number of peer messages in the explanation."""
        return sum(line.message for line in self.lines)

    def mentions(self, client: str) -> bool:
        """Return whether the explanation includes *client*."""
        return not self.failed or self.in_user_code or _is_relevant(client, self.title)

    def __str__(self) -> str:
        body = (f"  {line.at / SECOND:.3f}s  {line.text}" for line in self.lines)
        guarantee = [f"guarantee: {self.guarantee}"] if self.guarantee else []
        setting = [f"settings: {self.settings}"] if self.settings else []
        return "\n".join((self.title, *guarantee, *setting, "", *body, "", *self.final_lines))


def guarantee_of(check: str, check_type: type[CheckInfo] | None = None) -> str:
    """Return the guarantee that the check class *check_type* verifies, and the paper or module that states it.

    If *check_type* is None, use the first check whose name is *check*.
    """
    check_type = check_type or next((other for other in CHECKS if other.name == check), None)
    if check_type is None:
        return GUARANTEES.get(check, check)
    return f"{' '.join((getdoc(check_type) or '').partition(chr(10) * 2)[0].split())} ({check_type.source})"


def explain_run(recording: Recording, report: RunReport, world: World) -> Explanation:
    """Explain what led to the failure in *report*, or describe the run if it passed."""
    check = report.check or ""
    lines = _merge_similar(_sorted_lines(recording, report))
    # Show the end of a failing run, but the beginning of a passing one.
    if check:
        lines = _shorten([line for line in lines if line.at <= report.violation_time])
    else:
        lines = _abbreviate_repeated_entries([line for line in lines if line.changes][:PASSING_RUN_LINES_MAX])
    if check and world.schedule.deliveries and world.options.network.loss == 1:
        lines = [StoryLine(0, "the network drops every message that is not needed to reproduce the failure"), *lines]
    culprit, action = _failing_step(recording, report) if check else ("", "")
    return Explanation(
        title=f"{check}: {format_evidence(report.evidence)}" if check else "no failure",
        guarantee=guarantee_of(check, recording.failed_check) if check else "",
        settings=format_settings(world.options),
        lines=tuple(lines),
        final_lines=(
            *([f"last step: {culprit} {action}"] if culprit else []),
            *_format_final_states(recording, report, world),
        ),
        failed=bool(check),
        culprit=culprit,
    )


def _format_final_states(recording: Recording, report: RunReport, world: World) -> Iterator[str]:
    """Yield one line with the final state of each member."""
    changed = any(request.admin_request is not None for request in recording.requests)
    for name, member in world.members.items():
        states = [(step.at, step.after) for step in recording.steps if step.name == name][-1:]
        states += [(item.at, item.state) for item in recording.events if item.name == name and item.state is not None][
            -1:
        ]
        if states:
            state = format_member_state(max(states, key=lambda timed: timed[0])[1], members=changed)
            links = f"; connected to {' '.join(sorted(member.connected_peers)) or 'no peers'}" * (
                report.failure == "liveness"
            )
            yield f"  {name}: {state + links if member.replica is not None else 'down'}"


def _failing_step(recording: Recording, report: RunReport) -> tuple[str, str]:
    """Return (member name, description) for the step during which the run failed, or ("", "") if it is unknown.

    A step is one member's handling of one event. If the failure message names members, only the steps of those members
    are considered.
    """
    named = re.findall(r"\bn\d+\b", report.evidence)
    for client_io in recording.client_io[-1:]:
        if (
            client_io.at == report.at
            and client_io.step_count == len(recording.steps)
            and client_io.client in report.evidence.split()
        ):
            return client_io.node, f"replies to {client_io.client}: {format_payload(client_io)}"
    for step in takewhile(lambda step: step.at == report.at, reversed(recording.steps)):
        if not named or step.name in named or not step.succeeded:
            return step.name, format_step(step)
    for event in takewhile(lambda event: event.at == report.at, reversed(recording.events)):
        if event.text in ("restarted", "snapshot_restored") and (not named or event.name in named):
            return event.name, _format_event(event).removeprefix(f"{event.name} ")
    known = [name for name in named if any(step.name == name for step in recording.steps)]
    if known and report.failure == "safety" and report.violation_time == report.at:
        return known[0], f"fails a periodic check at {report.at / SECOND:.3f}s; the violation happened earlier"
    return "", ""


def all_sentences(recording: Recording) -> list[tuple[int, str]]:
    """Return the time and the description of every event in the run."""
    return [(line.at, line.text) for line in _sorted_lines(recording, None)]


def _sorted_lines(recording: Recording, report: RunReport | None) -> list[StoryLine]:
    return [line for _, line in sorted(_keyed_lines(recording, report), key=lambda numbered: numbered[0])]


def _keyed_lines(recording: Recording, report: RunReport | None) -> Iterator[tuple[tuple[int, int, float], StoryLine]]:
    """Yield the explanation's lines with their sort keys. For a failed run, skip the clients that are irrelevant."""

    def is_shown(client: str) -> bool:
        return report is None or report.check is None or _is_relevant(client, report.evidence)

    failure_text = "" if report is None else report.evidence + guarantee_of(report.check or "", recording.failed_check)
    is_about_time = TIME_PATTERN.search(failure_text) is not None
    for number, event in enumerate(recording.events):
        text = _format_event(event)
        if text:
            is_link_remark = LINK_REMARK_PATTERN.match(event.text) is not None
            yield (
                (event.at, 1, number),
                StoryLine(event.at, text, is_routine=is_link_remark, is_fault=event.fault is not None),
            )
    for step in recording.steps:
        for line in (*_step_lines(step, is_shown), *_result_lines(step, is_about_time=is_about_time)):
            yield (step.at, 0, step.number), line
    for client_io in recording.client_io:
        if is_shown(client_io.client):
            routine = not has_changes(client_io) and report is not None and client_io.at < report.at
            yield (
                (client_io.at, 0, client_io.step_count - 0.5),
                StoryLine(client_io.at, format_client_io(client_io), is_routine=routine),
            )


def _is_relevant(client: str, evidence: str) -> bool:
    """Return whether *client* may be relevant to a failure.

    A client that only watches keys is relevant only if the failure message, *evidence*, names it.
    """
    return not re.fullmatch(r"w\d+", client) or re.search(rf"\b{client}\b", evidence) is not None


def _format_event(event: RecordedEvent) -> str:
    if event.fault is not None:
        return format_fault(event.fault)
    if event.state is not None:
        return f"{EVENT_TEMPLATES[event.text].format(name=event.name)}: {format_member_state(event.state)}"
    if event.text in EVENT_TEMPLATES:
        return EVENT_TEMPLATES[event.text].format(name=event.name)
    if LINK_REMARK_PATTERN.match(event.text):
        return format_evidence(event.text)
    return event.text if event.text.startswith("all faults end") else ""


def _step_lines(step: RecordedStep, is_shown: Callable[[str], bool]) -> Iterator[StoryLine]:
    changes = format_changes(step)
    for request in [request for request in step.started_requests if is_shown(request.client)]:
        request_prefix = f"{request.client or 'a client'} asks {step.name}"
        yield StoryLine(
            step.at,
            f"{request_prefix}: {format_request(request)}",
            group_key=f"{request_prefix} {request.command is None}",
        )
    if isinstance(step.event, Receive) and (step.cause is not None or changes):
        cause = step.cause
        text = format_message(format_name(step.event.sender), step.name, step.event.message)
        again = (
            " (duplicate)"
            if cause is not None and len(cause.arrival_times) > 1 and cause.arrival_times[0] < step.at
            else ""
        )
        if cause is None:
            text = f"a stale or corrupt message arrives: {text}"
        then = f"; {step.name} {' and '.join(changes)}" if changes else ""
        elected = step.after.role is Role.LEADER and step.before is not None and step.before.role is not Role.LEADER
        yield StoryLine(
            step.at,
            f"{text}{again}{then}",
            message=True,
            changes=bool(changes),
            short_text=f"{step.name} is elected leader in term {step.after.term}" if elected else "",
            entries=_entry_texts(step),
            is_routine=not changes and _is_routine(step.event.message),
        )
    elif changes:
        routine = isinstance(step.event, Persisted) and len(changes) == 1 and changes[0].startswith("has synced")
        group_key = f"{step.name} writes" if step.started_requests else ""
        yield StoryLine(
            step.at,
            f"{step.name} {' and '.join(changes)}",
            entries=_entry_texts(step),
            is_routine=routine,
            group_key=group_key,
        )
    for request in [request for request in step.completed_requests if is_shown(request.client)]:
        result_prefix = f"{step.name} replies to {request.client or 'a client'}"
        failed = isinstance(request.result, Answer) and isinstance(request.result.result, RequestError)
        yield StoryLine(
            step.at,
            f"{result_prefix}: {format_request_result(request)}",
            group_key=f"{result_prefix} {request.command is None} {failed}",
        )


def _result_lines(step: RecordedStep, *, is_about_time: bool) -> Iterator[StoryLine]:
    """Yield explanation lines for the keys that *step* changed.

    If *is_about_time* is true, also yield a line with the timestamp of the new log entries.
    """
    if step.key_changes:
        yield StoryLine(
            step.at, f"{step.name}'s state changes: {format_list([format_change(item) for item in step.key_changes])}"
        )
    for effect in step.effects if is_about_time and step.after.role is Role.LEADER else ():
        if isinstance(effect, Persist) and effect.entries:
            last, stamp = effect.first_index + len(effect.entries) - 1, effect.entries[-1].stamp
            yield StoryLine(step.at, f"entry {last} has cluster time {format_cluster_time(stamp)} ({stamp} ns)")


def _is_routine(message: object) -> bool:
    """Return whether *message* is a heartbeat or a successful acknowledgement."""
    return (isinstance(message, AppendEntries) and not message.entries) or (
        isinstance(message, AppendEntriesReply) and message.success
    )


def _merge_similar(lines: Sequence[StoryLine]) -> list[StoryLine]:
    """Merge similar lines from the same millisecond into one line.

    Such lines are common, because clients send many writes at once.
    """
    found: dict[tuple[int, str], list[int]] = {}
    for number, line in enumerate(lines):
        if line.group_key:
            found.setdefault((line.at // MS, line.group_key), []).append(number)
    more = {positions[0]: len(positions) - 1 for positions in found.values() if len(positions) > SIMILAR_LINES_MAX}
    gone = {number for positions in found.values() if len(positions) > SIMILAR_LINES_MAX for number in positions[1:]}
    return [
        attrs.evolve(line, text=f"{line.text}; and {more[number]} more like this") if number in more else line
        for number, line in enumerate(lines)
        if number not in gone
    ]


def _shorten(lines: list[StoryLine]) -> list[StoryLine]:
    """Shorten *lines* to a readable length. Drop the oldest messages, starting with those that changed no state."""
    messages = [number for number, line in enumerate(lines) if line.message]
    if len(messages) > MESSAGES_MAX:
        last = messages[-LAST_MESSAGES_KEPT]

        def priority(number: int) -> tuple[bool, bool, int]:
            return number >= last, not lines[number].is_routine, number + (len(lines) if lines[number].changes else 0)

        kept = sorted(messages, key=priority)[-MESSAGES_MAX:]
        dropped = set(messages).difference(
            [number for number in kept if number >= last or not lines[number].is_routine]
        )
        lines = [
            StoryLine(line.at, line.short_text) if number in dropped else line
            for number, line in enumerate(lines)
            if line.short_text or number not in dropped
        ]
    if len(lines) > DETAILED_LINES_MAX:
        lines = [
            line for number, line in enumerate(lines) if line.message or not line.is_routine or number > len(lines) - 6
        ]
    lines = _collapse_repeats(lines)
    if len(lines) > LINES_MAX:
        faults = [line for line in lines[: FAULTS_KEPT + 1 - LINES_MAX] if line.is_fault][-FAULTS_KEPT:]
        end = lines[FAULTS_KEPT + 1 - LINES_MAX :]
        lines = [*faults, StoryLine(end[0].at, "(only faults are shown up to this point)"), *end]
    return _abbreviate_repeated_entries(lines)


def _collapse_repeats(lines: Sequence[StoryLine]) -> list[StoryLine]:
    """Replace each sequence of identical lines with a single line that says how often it was repeated."""
    found = []
    for _, same in groupby(lines, key=lambda line: line.text if not line.message else line):
        *before, last = same
        found.append(attrs.evolve(last, text=f"{last.text} ({len(before) + 1} times)") if before else last)
    return found


def _entry_texts(step: RecordedStep) -> tuple[str, ...]:
    """Return the descriptions of the log entries that *step* receives or writes."""
    found = [
        format_entries(effect.first_index, effect.entries) for effect in step.effects if isinstance(effect, Persist)
    ]
    if step.cause is not None and isinstance(step.cause.message, AppendEntries):
        found.append(format_entries(Index(step.cause.message.prev_log_index + 1), step.cause.message.entries))
    return tuple(found)


def _abbreviate_repeated_entries(lines: Sequence[StoryLine]) -> list[StoryLine]:
    """Show the contents of a log entry only the first time that it appears."""
    short_forms: dict[str, str] = {}
    found = []
    for line in lines:
        text = line.text
        for entries in line.entries:
            if entries in short_forms:
                text = text.replace(entries, short_forms[entries])
        short_forms |= {entries: entries.partition(" (")[0] for entries in line.entries if entries in line.text}
        found.append(attrs.evolve(line, text=text))
    return found
