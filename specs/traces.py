"""Check simulated runs against ``Raft.tla``: record a run, translate it, and replay it in TLC.

``RaftTrace.tla`` defines which state is compared.
"""

from __future__ import annotations

import re
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import attrs

from huton.core.raft.events import Receive
from huton.sim.options import SECOND
from huton.sim.runner import simulate
from huton.sim.schedule import Schedule
from specs.recorder import CoreState, StepRecord, StepRecorder
from specs.steps import ROLES, SpecTrace, Value, make_trace
from specs.tlc import SPECS_DIR, TlcResult, run_tlc

BATCH_RECORDS_MAX: Final = 30_000
"""Approximate limit of records per TLC run. Larger batches need more memory than a small machine has."""


def record_trace(name: str, schedule: Schedule, records_max: int | None = None) -> SpecTrace:
    """Simulate *schedule*, and return the trace of its Raft cores, limited to the first *records_max* steps."""
    recorder = StepRecorder(records_max)
    report = simulate(schedule, trace=recorder)
    return make_trace(name, recorder.records, recorder.nodes, recorder.initial_configuration, report.check)


def check_traces(traces: Sequence[SpecTrace], jobs: int) -> Iterator[tuple[TlcResult, str | None]]:
    """Replay *traces* in TLC, in batches. Yield each batch's result and an explanation of its first rejection."""
    batches: list[list[SpecTrace]] = [[]]
    for trace in traces:
        if sum(len(other.records) for other in batches[-1]) + len(trace.records) > BATCH_RECORDS_MAX and batches[-1]:
            batches.append([])
        batches[-1].append(trace)
    with ThreadPoolExecutor(jobs) as pool:
        for batch, outcome in zip(batches, pool.map(_check_batch, batches), strict=True):
            yield outcome, _explain_rejection(batch, outcome) if outcome.violation else None


def _check_batch(traces: Sequence[SpecTrace]) -> TlcResult:
    with tempfile.TemporaryDirectory(prefix="traces-") as scratch:
        directory = Path(scratch)
        for name in ("Raft.tla", "RaftTrace.tla", "RaftTrace.cfg"):
            shutil.copy(SPECS_DIR / name, directory)
        (directory / "RaftTraces.tla").write_text(_format_module(traces))
        return run_tlc(directory / "RaftTrace.tla", directory / "RaftTrace.cfg", "-coverage", "60")


# ------------------------------------------------------------------ TLA+ output


def _format_module(traces: Sequence[SpecTrace]) -> str:
    """Return the module ``RaftTraces``, which ``RaftTrace.tla`` extends."""
    lines = ["---- MODULE RaftTraces ----", "EXTENDS Integers"]
    for number, trace in enumerate(traces, start=1):
        # Most compared values repeat, so each is written once to a table and referenced by its index.
        table: dict[str, int] = {}
        steps = []
        for step in trace.steps:
            compared: list[Value] = [step.core, step.votes_and_matches, *step.sent]
            core, votes_and_matches, *sent = (
                table.setdefault(_format_tla(item), len(table) + 1) if item else 0 for item in compared
            )
            steps.append(_format_tla((step.node, step.action, step.arguments, core, tuple(sent), votes_and_matches)))
        lines += [
            f"Table{number} == <<\n" + ",\n".join(table) + ">>",
            f"Steps{number} == <<\n" + ",\n".join(steps) + ">>",
        ]
    numbers = range(1, len(traces) + 1)
    for name, values in (
        ("AllTables", (f"Table{number}" for number in numbers)),
        ("AllSteps", (f"Steps{number}" for number in numbers)),
        ("AllConfigurations", (_format_tla(trace.configurations) for trace in traces)),
        ("AllServers", (str(len(trace.nodes)) for trace in traces)),
        ("AllTerms", (str(trace.terms) for trace in traces)),
    ):
        lines.append(f"{name} == <<{', '.join(values)}>>")
    return "\n".join([*lines, "====", ""])


def _format_tla(value: Value) -> str:
    match value:
        case str():
            return f'"{value}"'
        case frozenset():
            return "{" + ",".join(sorted(map(_format_tla, value))) + "}"
        case tuple():
            return "<<" + ",".join(map(_format_tla, value)) + ">>"
        case dict():
            return "[" + ",".join(f"{name}|->{_format_tla(item)}" for name, item in value.items()) + "]"
        case int():
            return str(value)


# ------------------------------------------------------------------ explanations


def _explain_rejection(traces: Sequence[SpecTrace], outcome: TlcResult) -> str:
    """Describe the rejected step, and the states of the code and the specification."""
    trace = traces[outcome.last_state["trace"] - 1]
    forbidden = outcome.violation == "Deadlock"
    step = trace.steps[outcome.last_state["done"] - (0 if forbidden else 1)]
    record = trace.records[step.record]
    node = trace.nodes[step.node - 1]
    before = [other.after for other in trace.records[: step.record] if other.node == node]
    arguments = ", ".join(_format_tla(argument) for argument in (step.node, *step.arguments))
    verdict = "no such action is possible" if forbidden else f"{outcome.violation} does not hold after it"
    number = {other: f"{_short_name(other)} is {place}" for place, other in enumerate(trace.nodes, start=1)}
    server = _format_server(outcome.last_state["server"][step.node - 1])
    lines = [
        f"{trace.name} REJECTED at {record.at / SECOND:.6f}s, step {step.record + 1} of {len(trace.records)}",
        f"  event          {_short_name(node)}: {_format_event(record)}",
        f"  action         {step.action}({arguments}): {verdict}; {', '.join(number.values())}",
        f"  code before    {_format_core(before[-1]) if before else 'nothing'}",
        f"  code after     {_format_core(record.after)}",
        f"  specification  {server}{' before' if forbidden else ''}",
    ]
    if step.sent:
        lines.append(f"  sent           {', '.join(map(_format_tla, step.sent))}")
    if outcome.violation in ("OnlySaysWhatItMay", "OnlyCountsWhatWasSaid"):
        lines.append(f"  sent in term   {_format_server(outcome.last_state['said'][record.after.term - 1])}")
    return "\n".join(lines)


def _short_name(node: str) -> str:
    return node.partition("#")[0]


def _format_event(record: StepRecord) -> str:
    event = record.event
    if event is None:
        return "process start"
    payload, sender = (
        (event.message, f" from {_short_name(event.sender)}") if isinstance(event, Receive) else (event, "")
    )
    fields = ", ".join(
        f"{field} {len(value) if isinstance(value, tuple) else value}"
        for field, value in attrs.asdict(payload, recurse=False).items()
    )
    return f"{type(payload).__name__}{sender} ({fields})"


def _format_core(core: CoreState) -> str:
    runs = [(core.base_index, core.base_term), *((run.first_index, run.term) for run in core.term_runs)]
    terms = ", ".join(f"T{term} from {first} on" for first, term in runs if term)
    vote = "none" if core.voted_for is None else _short_name(core.voted_for)
    return (
        f"{ROLES[core.role]} of term {core.term}, vote for {vote}, log up to {core.last_index} ({terms or 'empty'}), "
        f"{core.durable_index} durable, {core.commit_index} committed, {core.applying_index} applied"
    )


def _format_server(server: dict[str, Any]) -> str:
    """Format a record of the specification, abbreviating each long log to its length and last term."""

    def show(value: Any) -> str:
        if isinstance(value, dict):
            return "[" + ", ".join(f"{name} {show(item)}" for name, item in value.items()) + "]"
        if isinstance(value, list) and len(value) > 6 and all(isinstance(item, int) for item in value):
            return f"<{len(value)} entries, the last of term {value[-1]}>"
        return str(value)

    return show(server)


# ------------------------------------------------------------------ coverage


def uncovered_lines(covered: dict[str, int]) -> list[str]:
    """Return the lines of ``Raft.tla``'s handlers that no trace reached."""
    source = (SPECS_DIR / "Raft.tla").read_text().splitlines()
    start, end = (
        next(i for i, line in enumerate(source) if words in line)
        for words in ("(* Election:", "(* The complete specification.")
    )
    places = (re.match(r"line (\d+), .* of module Raft$", place) for place, count in covered.items() if count)
    seen = {int(place[1]) for place in places if place}
    return [
        f"Raft.tla:{number}: {line.strip()}"
        for number, line in enumerate(source[start:end], start=start + 1)
        if number not in seen and line.strip() and not re.match(r"\(\*|\\\*|---|.*==$", line.strip())
    ]
