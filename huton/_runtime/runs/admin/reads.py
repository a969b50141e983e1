"""Count, list and describe runs, from this node's copy of the data.

Any client that may write a bucket can put anything in these records, so each one is checked, and a damaged one hides no
other. Every read has a limit, however many runs there are. *now* is a POSIX timestamp.
"""

from __future__ import annotations

import heapq
import json
import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from operator import itemgetter
from typing import Annotated, Any, Final

import attrs
import msgspec
import trio

from huton._runtime.runs.admin.limits import count_unstarted, find_holder, key_text, stored_keys
from huton._runtime.runs.limiters import Limiter, as_waiting
from huton._runtime.runs.records import (
    RUN_ID,
    STATUSES,
    TRACEBACK_CHARACTERS,
    Call,
    State,
    Step,
    debounce_key,
    derive_id,
    index_prefix,
    is_replay_log,
    keys_of,
    pause_key,
    schedule_key,
    warnings_in,
)
from huton.core.access.policy import Permissions, Role
from huton.core.kv.keyspace import bucket_counts, get_record, record_value, scan_range
from huton.core.kv.queues.fields import QUEUE_NAME_BYTES_MAX
from huton.core.kv.queues.reads import get_mark, scan_queue_names
from huton.core.statemachine import StateReader
from huton.errors import NoLeader, WrongType

INDEXES_PREFIX: Final = index_prefix("").removesuffix("/").encode()
INDEX_KEY: Final = re.compile(rb"[0-9]{16}/[0-9a-f]{32}")

OVERDUE_S: Final = 3_600
OVERDUE_GRACE_S: Final = 10
"""A try is *overdue* after ``OVERDUE_S``, or, if it has a time limit, ``OVERDUE_GRACE_S`` after that limit."""

BUCKETS_MAX: Final = 100
"""Runs are counted in this many buckets, because each adds nine Prometheus time series."""

SLICE_RECORDS: Final = 1_000
SLICE_BYTES: Final = 2 << 20
"""How much is read without letting other tasks run. This also bounds a page, and the search for overdue runs."""

STEP_SLICES_MAX: Final = 11
"""A description omits the steps beyond this many slices."""

LINE_CHARACTERS: Final = 300
TEXT_CHARACTERS: Final = TRACEBACK_CHARACTERS + LINE_CHARACTERS
"""The lengths to which names, messages and the values of steps are cut, and arguments, results and tracebacks."""

TIMESTAMP_MAX: Final = 1e11

TASKS_MAX: Final = 100
TASK_RUNS_MAX: Final = 3_000
OTHER_TASKS: Final = "(other)"
"""The metrics name this many tasks, and read this many runs of each status, in all buckets together."""

DEPTH_MAX: Final = 8
"""How many generations of ancestors a grouped page adds."""

# Any, throughout this module: JSON values.


@attrs.frozen
class RunCounts:
    """The runs of one bucket.

    Attributes:
        runs: their number for each status.
        limit: the number at which counting stopped.
        overdue: the number of running runs that are overdue.
        longest: for how many seconds the oldest current try has been running.
    """

    bucket: str
    runs: dict[str, int]
    limit: int
    overdue: int
    longest: float


async def count_runs(
    get_state: Callable[[], StateReader], permissions: Permissions, now: float, limit: int
) -> list[RunCounts]:
    """Count up to *limit* runs of each status, in each bucket that has runs and that the client may use."""
    found: list[RunCounts] = []
    with suppress(NoLeader):  # The node has no cluster yet, or is receiving a snapshot.
        for bucket in list(islice(_find_buckets(get_state(), permissions), BUCKETS_MAX)):
            runs: dict[str, int] = {status: await _count(get_state, bucket, status, limit) for status in STATUSES}
            _count_blocked_as_waiting(get_state(), bucket, runs, limit)
            running, _ = _summarize_slice(
                get_state(), bucket, _index(get_state(), bucket, "running", reverse=False), now
            )
            longest = max([run["duration"] or 0.0 for run in running], default=0.0)
            found.append(RunCounts(bucket, runs, limit, sum(run["overdue"] for run in running), longest))
    return found


def _count_blocked_as_waiting(reader: StateReader, bucket: str, runs: dict[str, int], limit: int) -> None:
    """Correct the counts *runs*, because a run that waits for a limit is stored as ready.

    This uses the queues' counts instead of reading each run, so it can mistake a workflow's timer for a ready run.
    """
    blocked, others = count_unstarted(reader, bucket)
    if runs["ready"] < limit:
        blocked = min(blocked, runs["ready"])
        runs["ready"] -= blocked
    elif blocked:
        runs["ready"] = min(limit, max(0, limit - blocked, others - runs["sleeping"]))
    runs["waiting"] = min(limit, runs["waiting"] + blocked)


@attrs.define
class TaskCounts:
    """The number of a task's *runs* with each status, and the *durations* of the successful ones."""

    runs: Counter[str] = attrs.Factory(Counter)
    durations: list[float] = attrs.Factory(list)


class _Timing(msgspec.Struct):
    """The part of a ``State`` that the metrics need."""

    name: str
    started_at: float | None
    finished_at: float | None
    limiter: Limiter | None = msgspec.field(default=None, name="gate")


async def count_by_task(
    get_state: Callable[[], StateReader], permissions: Permissions, counts: Sequence[RunCounts]
) -> dict[tuple[str, str], TaskCounts]:
    """Divide *counts* by bucket and task. Only the newest runs are read, and the rest count for ``OTHER_TASKS``."""
    counts = [each for each in counts if permissions.allows(Role.READ, each.bucket.encode())]
    found: dict[tuple[str, str], TaskCounts] = {}
    named = 0
    with suppress(NoLeader):
        for each in counts:
            left, limit = Counter(each.runs), min(SLICE_RECORDS, TASK_RUNS_MAX // len(counts))
            for index in STATUSES:
                for status, run in _read_timings(get_state(), each.bucket, index, limit):
                    if not left[status]:
                        continue
                    if (key := (each.bucket, _cut(run.name))) not in found:
                        if (named := named + 1) > TASKS_MAX:
                            continue
                        found[key] = TaskCounts()
                    found[key].runs[status] += 1
                    left[status] -= 1
                    if status == "successful" and run.started_at is not None and run.finished_at is not None:
                        found[key].durations.append(max(0.0, run.finished_at - run.started_at))
                await trio.lowlevel.checkpoint()
            found.setdefault((each.bucket, OTHER_TASKS), TaskCounts()).runs.update(left)
    return found


def _read_timings(reader: StateReader, bucket: str, index: str, limit: int) -> Iterator[tuple[str, _Timing]]:
    """Yield the newest runs in the *index* of a status, each with the status to show."""
    size = 0
    for key, _ in islice(_index(reader, bucket, index), limit):
        record = get_record(reader, bucket.encode(), keys_of(run_id := key[-32:].decode())[1].encode())
        if record is not None:
            with suppress(ValueError, RecursionError, WrongType, msgspec.DecodeError):
                run = msgspec.json.decode(record_value(record), type=_Timing)
                holder = (
                    find_holder(reader, bucket, run.limiter.queue, run_id) if run.limiter and index == "ready" else None
                )
                yield "waiting" if holder and holder.waits_for else index, run
            if (size := size + len(record)) >= SLICE_BYTES:
                return


def _find_buckets(reader: StateReader, permissions: Permissions) -> Iterator[str]:
    """Yield the buckets with runs, among the first buckets and those that the first queues are named after."""
    names = permissions.buckets or {
        *[name for name, _ in bucket_counts(reader, SLICE_RECORDS)],
        *[name.rpartition(b"/")[0] for name, _ in scan_queue_names(reader, b"", SLICE_RECORDS)],
    }
    for name in sorted(names):
        bucket = name.decode(errors="replace")
        is_candidate = any(scan_range(reader, name, INDEXES_PREFIX, None, None, reverse=False))
        if is_candidate and any(any(_index(reader, bucket, status)) for status in STATUSES):
            yield bucket


async def _count(get_state: Callable[[], StateReader], bucket: str, status: str, limit: int) -> int:
    count, start, prefix = 0, None, index_prefix(status).encode()
    while count < limit:
        page = list(
            islice(
                scan_range(get_state(), bucket.encode(), prefix, start, None, reverse=False),
                min(SLICE_RECORDS, limit - count),
            )
        )
        if not page:
            break
        count, start = count + len(page), page[-1][0] + b"\0"
        await trio.lowlevel.checkpoint()
    return count


def list_runs(
    reader: StateReader,
    bucket: str,
    now: float,
    *,
    statuses: Sequence[str],
    task: str | None,
    key: str | None,
    limit_name: str | None = None,
    limit_key: str | None = None,
    overdue: bool,
    cursor: bytes | None,
    limit: int,
) -> tuple[list[dict[str, Any]], bytes | None]:
    """Return a page of runs, the newest first, and the cursor of the next page. With a filter, a page may be empty."""
    limit_keys = [] if limit_key is None else list(map(key_text, stored_keys(limit_key)))

    def matches(run: dict[str, Any]) -> bool:
        if limit_name not in (None, run["limit_name"]) or (limit_keys and run["limit_key"] not in limit_keys):
            return False
        if run["status"] not in (*statuses, "damaged"):
            return False
        has_key = key is None or run["id"] in _ids_with_key(reader, bucket, run["task"], key)
        return has_key and task in (None, run["task"]) and (run["overdue"] or not overdue)

    if task is not None and key is not None:
        runs = [_read_summary(reader, bucket, each, now)[0] for each in _ids_with_key(reader, bucket, task, key)]
        return [run for run in runs if run and run["status"] in statuses and matches(run)], None
    has_blocked = "waiting" in statuses and count_unstarted(reader, bucket)[0] > 0
    stored = {*statuses, "ready"} if has_blocked else statuses
    indexes = [_index(reader, bucket, each, cursor) for each in stored if each == "running" or not overdue]
    keys, text = heapq.merge(*indexes, reverse=True), b"" if task is None else json.dumps(task).encode()
    return _summarize_slice(reader, bucket, keys, now, limit=limit, matches=matches, containing=text)


def _ids_with_key(reader: StateReader, bucket: str, task: str, key: str) -> list[str]:
    """Return the id of the latest debounced run of *task* with *key*, if any, and the id that the key itself gives."""
    ids = [derive_id(task, key)]
    with suppress(WrongType):
        if (record := get_record(reader, bucket.encode(), debounce_key(ids[0]).encode())) is not None:
            ids.insert(0, record_value(record)[:33].decode(errors="replace"))
    return ids


def group_runs(reader: StateReader, bucket: str, runs: Sequence[dict[str, Any]], now: float) -> list[dict[str, Any]]:
    """Put each of *runs* below its parent, with its ``depth``. This adds the ancestors that are on other pages."""
    known = {run["id"]: run for run in runs}
    generation, size = runs, 0
    for _ in range(DEPTH_MAX):
        missing, generation = [run["parent"] for run in generation], []
        for run_id in missing:
            if run_id and run_id not in known and size < SLICE_BYTES:
                parent, record_size = _read_summary(reader, bucket, run_id, now)
                size += record_size + SLICE_BYTES // SLICE_RECORDS
                if parent is not None:
                    generation.append(known.setdefault(run_id, parent))

    def path(run: dict[str, Any]) -> list[tuple[float, str]]:
        """Return the sort key of *run*, after those of its ancestors."""
        keys = [(-run["enqueued_at"], run["id"])]
        while len(keys) <= DEPTH_MAX and run["parent"] in known:
            run = known[run["parent"]]
            keys.insert(0, (-run["enqueued_at"], run["id"]))
        return keys

    return [known[keys[-1][1]] | {"depth": len(keys) - 1} for keys in sorted(map(path, known.values()))]


def list_paused_queues(reader: StateReader, bucket: str) -> list[str]:
    """Return the names of the first ``SLICE_RECORDS`` paused queues."""
    prefix = pause_key(f"{bucket}/").encode()
    records = islice(scan_range(reader, bucket.encode(), prefix, None, None, reverse=False), SLICE_RECORDS)
    return [_cut(key.removeprefix(prefix).decode(errors="replace")) for key, _ in records]


class _Schedule(msgspec.Struct):
    """The part of a schedule's record that operators see; see ``huton.tasks._worker.schedules``."""

    run: str = ""
    queue: str = ""
    rule: str = ""
    next_at: Annotated[float, msgspec.Meta(ge=0, lt=TIMESTAMP_MAX)] | None = None


def list_schedules(reader: StateReader, bucket: str, now: float) -> list[dict[str, Any]]:
    """Return the first ``SLICE_RECORDS`` schedules that a worker has run, each with its latest run."""
    schedules, size, prefix = [], 0, schedule_key("").encode()
    for key, record in islice(scan_range(reader, bucket.encode(), prefix, None, None, reverse=False), SLICE_RECORDS):
        try:
            stored = msgspec.json.decode(record_value(record), type=_Schedule)
        except ValueError, RecursionError, WrongType, msgspec.DecodeError:
            stored = _Schedule(rule="damaged")
        run, run_size = _read_summary(reader, bucket, stored.run, now)
        name, queue, rule = map(_cut, (key.removeprefix(prefix).decode(errors="replace"), stored.queue, stored.rule))
        mark = get_mark(
            reader, f"{bucket}/{queue}".encode()[:QUEUE_NAME_BYTES_MAX], name.encode()[:QUEUE_NAME_BYTES_MAX]
        )
        if (mark or 0) / 1e9 >= (stored.next_at or 0):
            stored.next_at = None  # That slot is in the queue, or a worker of version 0.4 has handled it.
        is_late = stored.next_at is not None and now > stored.next_at + OVERDUE_GRACE_S
        schedules.append(
            {"name": name, "queue": queue, "rule": rule, "next_at": stored.next_at, "late": is_late, "last_run": run}
        )
        if (size := size + len(record) + run_size) >= SLICE_BYTES:
            break
    return schedules


def _index(
    reader: StateReader, bucket: str, status: str, stop: bytes | None = None, *, reverse: bool = True
) -> Iterator[tuple[bytes, str]]:
    """Yield each ``TIME/ID`` of an index, with *status*. Other keys are skipped, but a few of them end the scan."""
    skipped, prefix = 0, index_prefix(status).encode()
    for key, _ in scan_range(reader, bucket.encode(), prefix, None, stop and prefix + stop, reverse=reverse):
        if INDEX_KEY.fullmatch(key, len(prefix)):
            yield key[len(prefix) :], status
        elif (skipped := skipped + 1) == 10:
            return


def _summarize_slice(
    reader: StateReader,
    bucket: str,
    keys: Iterator[tuple[bytes, str]],
    now: float,
    *,
    limit: int = SLICE_RECORDS,
    matches: Callable[[dict[str, Any]], bool] = bool,
    containing: bytes = b"",
) -> tuple[list[dict[str, Any]], bytes | None]:
    """Return the matching runs among the first index *keys*, and the last key that was read if more follow."""
    runs: list[dict[str, Any]] = []
    size, last = 0, None
    for number, (key, status) in enumerate(keys):
        if len(runs) == limit or number == SLICE_RECORDS or size >= SLICE_BYTES:
            return runs, last
        run_id, last = key.partition(b"/")[2].decode(), key
        if (record := get_record(reader, bucket.encode(), keys_of(run_id)[1].encode())) is None:
            continue
        size += len(record)
        if containing not in record:  # This is much cheaper than decoding.
            continue
        run = _summarize_record(reader, bucket, run_id, record, now)
        is_blocked = (status, run["status"]) == ("ready", "waiting") and run["limit_name"] is not None
        # A worker of version 0.3 leaves stale entries.
        if (is_blocked or run["status"] in (status, "damaged")) and matches(run):
            runs.append(run)
    return runs, None


def _read_summary(reader: StateReader, bucket: str, run_id: str, now: float) -> tuple[dict[str, Any] | None, int]:
    """Return the run whose id is *run_id*, which may be any text, and the size of its record."""
    record = get_record(reader, bucket.encode(), keys_of(run_id)[1].encode()) if RUN_ID.fullmatch(run_id) else None
    return (None, 0) if record is None else (_summarize_record(reader, bucket, run_id, record, now), len(record))


def _summarize_record(reader: StateReader, bucket: str, run_id: str, record: bytes, now: float) -> dict[str, Any]:
    try:
        return _summarize(run_id, _shown_state(reader, bucket, run_id, record), now)
    except ValueError as error:
        return _summarize(run_id, State(status="FAILED"), now) | {"status": "damaged", "error": _cut(str(error))}


def _shown_state(reader: StateReader, bucket: str, run_id: str, record: bytes) -> State:
    state = _decode(State, record)
    if state.gate is None or state.status != "READY":
        return state
    return as_waiting(state, find_holder(reader, bucket, _convert(state.gate, Limiter).queue, run_id))


def _summarize(run_id: str, state: State, now: float) -> dict[str, Any]:
    duration = progress = waiting = None
    if state.status == "RUNNING" and state.last_attempted_at is not None:
        duration = max(0.0, now - state.last_attempted_at)
    elif state.finished_at is not None and state.started_at is not None:
        duration = max(0.0, state.finished_at - state.started_at)
    if state.progress:
        done, total, message = _convert(state.progress, tuple[float, float | None, str])
        progress = {"done": done, "total": total, "message": _cut(message)}
    if state.waiting:
        kind, name = _convert(state.waiting_for or state.waiting, tuple[str, str])
        waiting = {"kind": _cut(kind), "name": _cut(name), "until": state.wakes_at}
    limiter = None if state.gate is None else _convert(state.gate, Limiter)
    limit = OVERDUE_S if state.timeout is None else state.timeout + OVERDUE_GRACE_S
    return {
        "id": run_id,
        "task": _cut(state.name),
        "status": state.status.lower(),
        "attempt": state.attempt or state.delivery,
        "tries": state.tries if state.turn else None,  # The limit of Django's tasks is in the worker's settings.
        "enqueued_at": state.enqueued_at,
        "duration": duration,
        "overdue": state.status == "RUNNING" and (duration or 0) > limit,
        "parent": _cut(state.parent[0]) if state.parent else None,
        "has_handled_failures": bool(state.handled),
        "progress": progress,
        "waiting": waiting,
        "limit_name": limiter and _cut(limiter.limit),
        "limit_key": limiter and key_text(_cut(limiter.key)),
        "error": _headline(state.errors[-1]) if state.errors and state.status in ("READY", "FAILED") else None,
    }


async def describe_run(
    get_state: Callable[[], StateReader], bucket: str, run_id: str, now: float
) -> dict[str, Any] | None:
    """Return a run with its steps and tracebacks, or None. Raises ``ValueError`` if one of its records is damaged."""
    call_record, state_record = (get_record(get_state(), bucket.encode(), key.encode()) for key in keys_of(run_id))
    if call_record is None or state_record is None:
        return None
    call, state = _decode(Call, call_record), _shown_state(get_state(), bucket, run_id, state_record)
    steps: list[dict[str, Any]] = []
    warnings: list[str] = []
    start = None
    for _ in range(STEP_SLICES_MAX):
        if (start := _add_steps(steps, get_state(), bucket, run_id, start, warnings=warnings)) is None:
            break
        await trio.lowlevel.checkpoint()
    steps.sort(key=itemgetter("at"))
    children, size = [], 0
    for step in [step for step in steps if step["kind"] == "start"][:SLICE_RECORDS]:
        child, child_size = _read_summary(get_state(), bucket, (step["value"] or "").strip('"'), now)
        children += [child] if child else []
        if (size := size + child_size) >= SLICE_BYTES:
            break
    return _summarize(run_id, attrs.evolve(state, name=call.path, enqueued_at=call.enqueued_at), now) | {
        "queue": _cut(state.queue or call.queue_name),
        "worker": _cut(state.worker_ids[-1]) if state.worker_ids else None,
        "run_after": call.run_after,
        "started_at": state.started_at,
        "finished_at": state.finished_at,
        "timeout": state.timeout,
        "args": _json_text(call.args),
        "kwargs": _json_text(call.kwargs),
        "result": _json_text(state.return_value) if state.status == "SUCCESSFUL" else None,
        "children": children,
        "steps": steps,
        "steps_omitted": start is not None,
        "tracebacks": [_cut(text, TEXT_CHARACTERS) for _, text in state.errors],
        "warnings": warnings,
    }


def _add_steps(
    steps: list[dict[str, Any]],
    reader: StateReader,
    bucket: str,
    run_id: str,
    start: bytes | None,
    *,
    warnings: list[str],
) -> bytes | None:
    """Add a slice of the run's steps to *steps*, and its warnings to *warnings*. Return the start of the next slice."""
    size, records = 0, scan_range(reader, bucket.encode(), f"{run_id}/".encode(), start, None, reverse=False)
    for number, (key, record) in enumerate(records):
        if number == SLICE_RECORDS or size >= SLICE_BYTES:
            return key
        if key.count(b"/") > 1:
            step, size = _decode(Step, record), size + len(record)
            if is_replay_log(step):
                with suppress(LookupError, TypeError):  # The page is damaged.
                    warnings += [_cut(str(text), TEXT_CHARACTERS) for text in warnings_in([step])]
                continue
            steps.append(
                {
                    "kind": step.kind,
                    "name": _cut(step.name),
                    "at": step.at,
                    "duration": step.duration,
                    "value": None if step.value is None else _json_text(step.value, LINE_CHARACTERS),
                    "error": _headline(step.error) if step.error else None,
                }
            )
    return None


def _decode[R: (Call, State, Step)](kind: type[R], record: bytes) -> R:
    """Like ``kind.decode``, but also check the fields' types."""
    try:
        decoded = _convert(json.loads(record_value(record)), kind)
    except (ValueError, RecursionError, WrongType) as error:
        raise ValueError(f"invalid {kind.__name__.lower()} record: {error}") from error
    for name in ("at", "enqueued_at", "run_after", "started_at", "last_attempted_at", "finished_at", "wakes_at"):
        if not abs(getattr(decoded, name, None) or 0) < TIMESTAMP_MAX:
            raise ValueError(f"invalid {kind.__name__.lower()} record: {name} is not a timestamp")
    return decoded


def _convert[T](value: object, kind: type[T]) -> T:
    try:
        return msgspec.convert(value, kind)
    except (msgspec.ValidationError, OverflowError) as error:
        raise ValueError(str(error)) from error


def _headline(error: list[str]) -> str:
    """Return the line of an error's traceback that names the exception."""
    path, text = error
    name = path.removeprefix("builtins.").removeprefix("__main__.")
    start = f"\n{text}".rfind(f"\n{name}: ")
    return _cut(name if start < 0 else text[start:].partition("\n")[0])


def _json_text(value: object, characters: int = TEXT_CHARACTERS) -> str:
    """Return *value* as JSON in a string, which can be cut, and in which a browser rounds no integer."""
    try:
        return _cut(json.dumps(value, ensure_ascii=False), characters)
    except RecursionError:
        return "..."


def _cut(text: str, characters: int = LINE_CHARACTERS) -> str:
    """Limit the length of *text*, and escape lone surrogates, which UTF-8 cannot encode."""
    return text[:characters].encode(errors="backslashreplace").decode() + "..." * (len(text) > characters)
