"""The events of a run from the user's side: each program's calls and results, and the faults between them."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, Literal

import attrs

from huton.core.kv.bucket_writer import EXPIRED
from huton.core.raft.types import RequestId
from huton.core.replica import Answer
from huton.core.wire.forwarding import OutcomeStatus, WriteOutcome
from huton.errors import OutcomeUnknown
from huton.sim.explain import Recording
from huton.sim.explain.format_commands import format_outcome, format_value
from huton.sim.explain.format_steps import format_fault
from huton.sim.explain.recording import RecordedRequest
from huton.sim.fault_kinds import Fault
from huton.sim.options import MS, SECOND
from huton.sim.viewer.data import find_commits
from huton.testing.aimed_faults import SLOW_SERVICE
from huton.testing.calls import Call, SourceLine
from huton.testing.clock_faults import CLOCK_SKEW, format_step
from huton.testing.event_log import ProgramEventLog

SLOW_CALL_NS: Final = 500 * MS
"""A call that takes longer is shown in two rows: one for its start, and one for its result."""

VARYING: Final = re.compile(
    r"\b\d+\.\d{3}s\b|\b(ttl=|timeout=|timed out after |_age=|_after=)[\d.]+|^\[transaction .*?\] "
)
"""Matches what differs between the repetitions of a loop: times, remaining durations, and the transaction."""

DISCARDED: Final = "this write was discarded"

REQUEST: Final = re.compile(r"request \d+\b")
"""Matches the start of the actor in the rows of a request to a served application."""

MOMENT_TEXTS: Final = {
    "before": "just before {actor} calls {call}",
    "sending": "while {actor} is sending the write {call}",
    "during": "after {actor} has sent the write {call}, and before the reply",
    "after": "just after {actor} has completed {call}, and before its next statement",
}

TCP_MOMENT_TEXTS: Final = {
    "before": "just before this step of {actor}: {call}",
    "during": "after the server has acted, and before its reply to {actor}: {call}",
    "after": "just as the reply reaches {actor}: {call}",
}


@attrs.define(eq=False)
class TimelineRow:
    """One row of a timeline.

    Attributes:
        kind: "problem" is a call that a fault affected, and "gap" stands for omitted rows.
        actor: the program, or "" for an event of the cluster.
        member: the program's member, or "" if it has none.
        stack: the lines of the user's code that led to the event, outermost first.
        outcome: the result of a call, or "".
        remarks: facts that the program could not see, and the number of repetitions.
        peer: the host to which the call connects or sends, or "".
        start: for the result of a call that has two rows, the first one.
    """

    at: int
    kind: Literal["call", "problem", "note", "fault", "cluster", "gap"]
    text: str
    actor: str = ""
    member: str = ""
    stack: tuple[SourceLine, ...] = ()
    outcome: str = ""
    remarks: list[str] = attrs.Factory(list)
    peer: str = ""
    start: TimelineRow | None = None


def build_timeline(log: ProgramEventLog, end_ns: int) -> list[TimelineRow]:
    """Return the rows for a run that ended at *end_ns*, in chronological order.

    If *log* has a ``Recording``, the rows also show which unanswered writes were applied, and which keys expired.
    """
    recording, commit_notes = log.recording, None
    rows: list[TimelineRow] = []
    if recording is not None:
        commit_notes = {
            recording.requests[number]: _describe_commit(commit.at, log.outcomes.get((commit.session, commit.sequence)))
            for number, commit in find_commits(recording).items()
        }
        rows += _expiry_rows(recording)
    split_calls, transactions = _split_calls(log), _Transactions(log)
    starts: dict[Call, TimelineRow] = {}
    for at, kind, actor, detail in log.entries:
        if isinstance(detail, Call):
            if kind == "call" or detail in split_calls:
                row = _call_row(at, detail, commit_notes, is_start=kind == "call", is_split=detail in split_calls)
                transactions.mark(row, detail)
                row.start = starts.get(detail)
                starts[detail] = row
                rows.append(row)
        elif isinstance(detail, Fault):
            rows += _fault_rows(at, detail, log, end_ns)
        elif kind in ("crashed", "restarted"):
            text = f"{actor} crashes, with its programs" if kind == "crashed" else f"{actor} restarts"
            rows.append(TimelineRow(at, "cluster", text))
        elif isinstance(detail, str):
            text = f"exits and will restart: {detail}" if kind == "ended" else detail
            _, on, member = actor.rpartition(" on ")
            rows.append(TimelineRow(at, "problem" if kind == "ended" else "note", text, actor, member if on else ""))
    rows += transactions.conflict_rows
    return _collapse_requests(_collapse_repetitions(sorted(rows, key=lambda row: row.at)))


class _Transactions:
    """Numbers the transactions in *log*, except those that huton runs for itself without a conflict.

    Attributes:
        conflict_rows: a row for each conflict that ``transact`` has caught.
    """

    def __init__(self, log: ProgramEventLog) -> None:
        self.conflict_rows: Final[list[TimelineRow]] = []
        self._labels: dict[Call, str] = {}
        self._discarded: set[Call] = set()
        calls = [call for _, kind, _, call in log.entries if kind == "call" and isinstance(call, Call)]
        owners = [call for call in calls if any(each.calls or each.conflict for each in call.tries)]
        for number, owner in enumerate(owners, start=1):
            self._labels[owner] = f"[transaction {number}]"
            for count, attempt in enumerate(owner.tries, start=1):
                label = f"[transaction {number}, try {count}]" if len(owner.tries) > 1 else self._labels[owner]
                self._labels.update(dict.fromkeys(attempt.calls, label))
                self._discarded.update(
                    call for call, writes in attempt.calls.items() if writes and not attempt.may_commit
                )
                if attempt.conflict is not None:
                    at, reason = attempt.conflict
                    row = TimelineRow(
                        at, "problem", f"{label} conflict: {reason}", owner.actor, owner.member, owner.stack
                    )
                    row.remarks += ["huton retries the transaction"] if count < len(owner.tries) else []
                    self.conflict_rows.append(row)

    def mark(self, row: TimelineRow, call: Call) -> None:
        """Say in *row* to which transaction its *call* belongs, and whether it has had no effect."""
        if call in self._labels:
            row.text = f"{self._labels[call]} {row.text}"
        if call in self._discarded and row.outcome:
            row.remarks.append(DISCARDED)


def _split_calls(log: ProgramEventLog) -> set[Call]:
    """Return the calls that need a second row for their result: slow calls, and calls around other important rows."""
    split: set[Call] = set()
    open_calls: dict[Call, None] = {}
    for at, kind, actor, detail in log.entries:
        if kind in ("fault", "crashed"):
            split.update(open_calls)
        elif isinstance(detail, Call) and kind == "call":
            split.update(call for call in open_calls if call.actor == actor)
            open_calls[detail] = None
        elif isinstance(detail, Call):
            del open_calls[detail]
            if at - detail.started_at > SLOW_CALL_NS:
                split.add(detail)
    return split


def _call_row(
    at: int, call: Call, commit_notes: dict[RecordedRequest, str] | None, *, is_start: bool, is_split: bool
) -> TimelineRow:
    row = TimelineRow(at, "call", call.text, call.actor, call.member, call.stack, peer=call.peer if is_start else "")
    if call.outcome is None:
        row.outcome = "no result before the run ended"
    elif is_start and is_split:
        row.text += " ..."
        return row
    else:
        row.outcome = call.outcome
    if not is_start:
        row.text = f"... {row.text}"
    row.remarks += call.remarks
    if call.request_errors and not call.has_crashed and not any(name in row.outcome for name in call.request_errors):
        row.remarks.append(f"huton retried after {', '.join(dict.fromkeys(call.request_errors))}")
    if commit_notes is not None and _missed_reply(call):
        row.remarks.append(commit_notes.get(call.writes[-1], "the write was NOT applied before the run ended"))
    if call.is_disturbed or call.remarks:
        row.kind = "problem"
    return row


def _missed_reply(call: Call) -> bool:
    """Return whether *call* did not learn what became of its last write."""
    if not call.writes or (call.outcome is not None and not call.is_disturbed):
        return False
    write = call.writes[-1]
    if not isinstance(write.result, Answer) or isinstance(write.result.result, OutcomeUnknown):
        return True
    return call.ended_at is None or (write.completed_at or 0) > call.ended_at or call.has_crashed


def _describe_commit(at: int, outcome: WriteOutcome | None) -> str:
    time = f"{at / SECOND:.3f}s"
    if outcome is None:
        return f"the write was committed at {time}"
    if outcome.status is OutcomeStatus.DONE:
        return f"the write WAS applied, at {time}: {format_outcome(Answer(RequestId(0), outcome.data))}"
    return f"the write was NOT applied; the cluster rejected it at {time}" + (
        outcome.message and f": {outcome.message}"
    )


def _fault_rows(at: int, fault: Fault, log: ProgramEventLog, end_ns: int) -> Iterator[TimelineRow]:
    row = TimelineRow(at, "fault", format_step(fault) if fault.do == CLOCK_SKEW else format_fault(fault))
    if fault.do == SLOW_SERVICE:
        row.text = f"fault {fault.id}: {fault.groups[0][0]} is slow, and leaves one request waiting"
    if fault.id in log.fault_targets:
        moment, call = log.fault_targets[fault.id]
        place = f" at {call.stack[-1]}" if call.stack else ""
        texts = MOMENT_TEXTS if call.connection is None else TCP_MOMENT_TEXTS
        row.remarks.append(texts[moment].format(actor=call.actor, call=call.text + place))
    yield row
    if fault.do not in ("crash", "sync_error", SLOW_SERVICE) and at < at + fault.for_ns <= end_ns:
        yield TimelineRow(at + fault.for_ns, "cluster", f"fault {fault.id} ends")


def _expiry_rows(recording: Recording) -> Iterator[TimelineRow]:
    for step in recording.steps:
        for change in step.key_changes:
            if change.kind == EXPIRED:
                key = f"{format_value(change.namespace)}/{format_value(change.key)}"
                yield TimelineRow(step.at, "cluster", f"the key {key} has expired")


def _collapse_repetitions(rows: Sequence[TimelineRow]) -> list[TimelineRow]:
    """Show each call of a polling loop in one row, with a remark. A repetition has the same line, call and result."""
    # The rows of each program, from one fault to the next.
    stretches: defaultdict[tuple[str, int], list[TimelineRow]] = defaultdict(list)
    fault_count = 0
    for row in rows:
        fault_count += row.kind == "fault"
        if row.actor:
            stretches[row.actor, fault_count].append(row)
    repetitions: dict[TimelineRow, list[TimelineRow]] = {}
    for stretch in stretches.values():
        repetitions |= _find_repetitions(stretch, [_repetition_key(row) for row in stretch])
    folded = {row for repeated in repetitions.values() for row in repeated}
    for row in list(repetitions):
        if row.start in repetitions:  # A slow call needs only the row with its result.
            row.at, row.text = row.start.at, row.start.text.removesuffix(" ...")
            folded.add(row.start)
    _add_counts(repetitions)
    return sorted([row for row in rows if row not in folded], key=lambda row: row.at)


def _find_repetitions(rows: Sequence[TimelineRow], keys: Sequence[object]) -> dict[TimelineRow, list[TimelineRow]]:
    """Return those of *rows* that a loop repeats, each with its repetitions, which have equal *keys*.

    A loop is a stretch without a new row, in which some row occurs twice. It includes its first round if that comes
    directly before it.
    """
    repetitions: dict[TimelineRow, list[TimelineRow]] = {}
    seen: set[object] = set()
    begin = floor = 0  # The rows before ``floor`` belong to an earlier loop.
    for end, key in enumerate([*keys, None]):
        if key in seen:
            continue
        seen.add(key)
        body = set(keys[begin:end])
        if len(body) < end - begin:
            while begin > floor and keys[begin - 1] in body:
                begin -= 1
            firsts: dict[object, TimelineRow] = {}
            for row, each in zip(rows[begin:end], keys[begin:end], strict=True):
                if (first := firsts.setdefault(each, row)) is not row:
                    repetitions.setdefault(first, []).append(row)
            floor = end
        begin = end + 1
    return repetitions


def _repetition_key(row: TimelineRow) -> object:
    # Failed attempts count as equal if they have the same first argument, which is usually the key.
    text = VARYING.sub("", row.text)
    text = text.partition(", ")[0] if row.outcome.startswith("raises") else text
    return row.stack, text, *[VARYING.sub("", each) for each in (row.outcome, *row.remarks)]


def _collapse_requests(rows: Sequence[TimelineRow]) -> list[TimelineRow]:
    """Like ``_collapse_repetitions``, for whole requests to a served application. Any new row ends a loop."""
    names = [match[0] if (match := REQUEST.match(row.actor)) else "" for row in rows]
    requests: defaultdict[str, list[TimelineRow]] = defaultdict(list)
    for name, row in zip(names, rows, strict=True):
        requests[name].append(row)
    # The first row of each request, and each row that belongs to none.
    heads: list[TimelineRow] = []
    keys: list[object] = []
    for name, row in zip(names, rows, strict=True):
        if not name or row is requests[name][0]:
            heads.append(row)
            keys.append(tuple([(each.member, _repetition_key(each)) for each in requests[name]]) if name else row)
    repetitions = _find_repetitions(heads, keys)
    repeated = {row for each in repetitions.values() for row in each}
    _add_counts(repetitions)
    return [row for name, row in zip(names, rows, strict=True) if not name or requests[name][0] not in repeated]


def _add_counts(repetitions: Mapping[TimelineRow, Sequence[TimelineRow]]) -> None:
    for row, repeated in repetitions.items():
        row.remarks.append(f"{len(repeated) + 1} times, until {repeated[-1].at / SECOND:.3f}s")


def select_rows(rows: Sequence[TimelineRow], count: int) -> list[TimelineRow]:
    """Return the *count* most relevant *rows*, with a "gap" row for each omitted stretch.

    A row is relevant if it is close to a fault, to a call that a fault affected, or to the end of the run. The distance
    is counted in all rows, or in the rows of the affected program.
    """
    if len(rows) <= count:
        return list(rows)
    distances = _distances(rows)
    numbers_by_actor: defaultdict[str, list[int]] = defaultdict(list)
    for number, row in enumerate(rows):
        numbers_by_actor[row.actor].append(number)
    for numbers in numbers_by_actor.values():
        for number, distance in zip(numbers, _distances([rows[number] for number in numbers], end=False), strict=True):
            distances[number] = min(distances[number], 2 * distance)
    chosen = sorted(range(len(rows)), key=lambda number: (rows[number].kind != "fault", distances[number]))[:count]
    selected, expected = [], 0
    for number in [*sorted(chosen), len(rows)]:
        if number > expected:
            selected.append(TimelineRow(rows[expected].at, "gap", f"({number - expected} of {len(rows)} omitted)"))
        selected += rows[number : number + 1]
        expected = number + 1
    return selected


def _distances(rows: Sequence[TimelineRow], *, end: bool = True) -> list[float]:
    """Return each row's distance to the nearest fault, cluster event or affected call, or (if *end*) the last row."""
    anchors = [number for number, row in enumerate(rows) if row.kind in ("fault", "problem", "cluster")]
    anchors += [len(rows) - 1] * end
    distances = []
    for number in range(len(rows)):
        position = bisect_left(anchors, number)
        nearest = anchors[max(0, position - 1) : position + 1]
        distances.append(min((abs(anchor - number) for anchor in nearest), default=float("inf")))
    return distances
