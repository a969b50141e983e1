"""The records of a *run*, which is one enqueued call of a task. They are JSON, and times are POSIX timestamps.

    key                     value
    ID/call                 ``Call``, which never changes
    ID/state                ``State``
    ID/KIND/STEP            ``Step``
    index/STATUS/TIME/ID    empty: an index of the runs with this status, by the time of enqueueing
    pending/ID              empty: the run's latest change has yet to reach its children; see ``trees``
    busy/ID                 the fence of a try that has ended, although its function may still be running
    debounce/DIGEST         the id of the latest run of a task with a key of ``Task.using(debounce=...)``
    paused/QUEUE            empty: no run starts in the queue with this full name
    schedule/NAME           a schedule's latest run, queues and finished slots; see ``huton.tasks._worker.schedules``

A run gets a new job after each wait. The job's value is ``ID/TURN``, or ``ID`` for a run of Django's backend.
It is ``@@ID/TURN`` if the run passes a limit of the queue (``huton._runtime.runs.limiters``). A stored job may also
have ``@ID/TURN``, for a run that was meant for the slot records (``huton._runtime.runs.slot_records``).
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable, Iterable
from functools import cache
from typing import TYPE_CHECKING, Any, Final, Literal, Protocol, Self, cast, get_args

import attrs
import msgspec

from huton._runtime.runs.tracebacks import format_error
from huton._util.public import public
from huton.errors import stable_name

__all__ = [
    "RUN_ID",
    "STATUSES",
    "TIMEOUT_NAME",
    "UNFINISHED",
    "WARNING_KEY",
    "Call",
    "Entry",
    "Exact",
    "Progress",
    "RunInfo",
    "State",
    "Status",
    "Step",
    "StepKind",
    "busy_key",
    "debounce_key",
    "derive_id",
    "describe_error",
    "evolve",
    "has_run",
    "index_key",
    "index_prefix",
    "is_replay_log",
    "is_timeout",
    "job_value",
    "keys_of",
    "parse_job_value",
    "pause_key",
    "pending_key",
    "refusal_name",
    "replay_log_name",
    "run_info",
    "schedule_key",
    "shorten",
    "step_key",
    "timeout_name",
    "warnings_in",
]

Status = Literal["ready", "running", "sleeping", "waiting", "successful", "failed", "cancelled"]
STATUSES: Final[tuple[Status, ...]] = get_args(Status)
UNFINISHED: Final = STATUSES[:4]

StepKind = Literal["step", "transact", "sleep", "event", "start", "result", "rejected"]

RUN_ID: Final = re.compile(r"[0-9a-f]{32}")
JOB_VALUE: Final = re.compile(rb"@{0,2}([0-9a-f]{32})(?:/([0-9]{1,20}))?")

TIMEOUT_NAME: Final = re.compile(r"<timeout [0-9]+ in .+ at ([0-9]+)(?:/(-?[0-9]+\.[0-9]+))?>")
"""The name of the event that versions up to 0.8 store for a timeout of asyncio or trio."""

WARNING_KEY: Final = "warning"
"""The entry of a workflow's replay log that has the run's warning."""

HISTORY_MAX: Final = 100
"""How many of its latest errors and workers a run lists."""

TRACEBACK_CHARACTERS: Final = 8000
"""The stored length of a traceback. A longer one loses its middle."""

TRACEBACKS_KEPT: Final = 5
"""How many of a task's latest errors keep their traceback. Earlier ones keep only its end."""

ENDING_CHARACTERS: Final = 200

OPTIONAL_FIELDS: Final = (
    "exact",
    "order",
    "origin",
    "is_on_declared_queue",
    "slot",
    "limit",
    "limit_key",
    "gate",
    "headers",
    "on_failure",
    "attempt",
    "timers",
    "deliveries",
    "has_progressed",
    "handled",
    "blocked_on",
    "is_wait_endless",
    "duration",
    "waiting_for",
    "guarded",
    "cancels_children",
    "reactions",
    "unsaved",
    "digest",
)
"""These are stored only if they are not None."""

# Any, throughout this module: JSON values.


def derive_id(*parts: object) -> str:
    """Return an id that depends only on *parts*."""
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:32]


def keys_of(result_id: str) -> tuple[str, str]:
    """Return the keys of a task's call and of its state."""
    return f"{result_id}/call", f"{result_id}/state"


def step_key(run_id: str, kind: StepKind, name: str) -> str:
    return f"{run_id}/{kind}/{name}"


def timeout_name(name: str) -> str:
    """Return the name of the event that stands for the expiry of ``Context.timeout(name)``."""
    return f"<timeout '{name}'>"


def is_timeout(name: str) -> bool:
    """Return whether the event *name* stands for a timeout of any kind."""
    return name.startswith("<timeout ") and name.endswith(">")


def replay_log_name(number: int) -> str:
    """Return the name of a page of a workflow's replay log. It is stored as a sleep, which every version can read."""
    return f"<journal {number}>"


def refusal_name(name: str) -> str:
    """Return the name under which the error of a hook is saved for the call *name*.

    Version 0.8.0 would replay it as ``InvalidRequest``. It does not find this name, and calls the hook again.
    """
    return f"<refused '{name}'>"


def has_run(step: Step) -> bool:
    """Return whether *step* was rejected only after its function had returned."""
    return step.kind == "rejected" and bool(step.value.get("has_run"))


def is_replay_log(step: Step) -> bool:
    return step.kind == "sleep" and step.value is not None


def warnings_in(steps: Iterable[Step]) -> list[str]:
    """Return the warnings that the pages of the replay log among *steps* hold."""
    return [step.value[WARNING_KEY][0] for step in steps if is_replay_log(step) and WARNING_KEY in step.value]


def pending_key(run_id: str) -> str:
    return f"pending/{run_id}"


def busy_key(run_id: str) -> str:
    return f"busy/{run_id}"


def pause_key(queue: str) -> str:
    return f"paused/{queue}"


def debounce_key(digest: str) -> str:
    return f"debounce/{digest}"


def schedule_key(name: str) -> str:
    return f"schedule/{name}"


def index_prefix(status: str) -> str:
    """Return the prefix of the keys that list the runs with *status*. Workers of version 0.3 leave stale ones."""
    return f"index/{status.lower()}/"


def index_key(run_id: str, state: State) -> str:
    return f"{index_prefix(state.status)}{int(state.enqueued_at * 1e6):016}/{run_id}"


def job_value(run_id: str, turn: int) -> bytes:
    return (f"{run_id}/{turn}" if turn else run_id).encode()


def parse_job_value(data: bytes) -> tuple[str, int] | None:
    """Return the run's id and the turn, or None if *data* is some other job."""
    match = JOB_VALUE.fullmatch(data)
    return None if match is None else (match[1].decode(), int(match[2] or 0))


def describe_error(error: BaseException) -> list[str]:
    """Return the dotted path of the class of *error*, and its traceback."""
    return [f"{type(error).__module__}.{stable_name(error)}", shorten(format_error(error), TRACEBACK_CHARACTERS)]


def shorten(text: str, length: int) -> str:
    """Keep at most *length* characters of *text*, and replace its middle with a note."""
    if len(text) <= length:
        return text
    half = length // 2
    return f"{text[:half]}\n[{len(text) - 2 * half:,} characters omitted]\n{text[-half:]}"


class Entry(Protocol):
    """The part of ``KeyValue`` that this package reads."""

    @property
    def key(self) -> bytes: ...

    @property
    def value(self) -> bytes: ...


@attrs.frozen
class Exact:
    """A value that its JSON, *data*, does not restore without a *patch*.

    Records keep the patch in their field ``exact``.
    """

    data: Any
    patch: Any

    @classmethod
    def join(cls, data: Any, patch: Any) -> Any:
        """Return an ``Exact``, or only *data* if there is no *patch*."""
        return data if patch is None else cls(data, patch)

    @classmethod
    def split(cls, value: Any) -> tuple[Any, Any]:
        """Reverse ``join``."""
        return (value.data, value.patch) if isinstance(value, cls) else (value, None)


if TYPE_CHECKING:
    from attrs import evolve
else:

    def evolve(record, /, **changes):
        """Like ``attrs.evolve`` for the records of this module, at a fraction of the cost."""
        changed = object.__new__(type(record))
        vars(changed).update(vars(record), **changes)
        return changed


# Python's json module, unlike the codec "json", preserves NaN and lone surrogates, which Django accepts.
_to_json_slowly: Final = json.JSONEncoder(separators=(",", ":")).encode


def _to_json(fields: dict[str, Any]) -> bytes:
    """Return *fields* as ASCII JSON. msgspec is faster, even with the check that it has changed no value."""
    try:
        data = msgspec.json.encode(fields)
        if data.isascii() and msgspec.json.decode(data) == fields:
            return data
    except TypeError, ValueError, OverflowError, msgspec.MsgspecError:
        pass
    return _to_json_slowly(fields).encode()


def _from_json(data: bytes) -> Any:
    try:
        return msgspec.json.decode(data)
    except msgspec.DecodeError:
        return json.loads(data.decode())


_Layout = tuple[dict[str, None], frozenset[str], tuple[str, ...]]


def _find_layout(kind: type) -> _Layout:
    """Return all fields of a record, those that are always stored, and the others."""
    names = dict.fromkeys(attrs.fields_dict(kind))
    return names, frozenset(names).difference(OPTIONAL_FIELDS), tuple(filter(names.__contains__, OPTIONAL_FIELDS))


_layout: Final[Callable[[type], _Layout]] = cache(_find_layout)


@attrs.frozen(slots=False)
class _Record:
    def encode(self) -> bytes:
        fields = vars(self).copy()
        for name in _layout(type(self))[2]:
            if fields[name] is None:
                del fields[name]
        return _to_json(fields)

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Parse a record, and ignore the fields that a later version adds. Raises ``ValueError`` for other data."""
        names, stored, _ = _layout(cls)
        try:
            fields = _from_json(data)
            if not stored <= fields.keys() <= names.keys():
                return cls(**{name: fields[name] for name in names if name in fields})
        except (AttributeError, TypeError, ValueError, RecursionError) as error:
            raise ValueError(f"expected a task's record, got {data[:50]!r}") from error
        record = object.__new__(cls)
        vars(record).update(names | fields)
        return record


@attrs.frozen(kw_only=True, slots=False)
class Call(_Record):
    """What was enqueued.

    Attributes:
        module, name: where a task of Django is defined. Other tasks have only their registered name.
        origin: the module of a task that is registered under the name of its function.
        is_on_declared_queue: whether the caller of a task of Django has left the choice of the queue to the task.
        limit: stored by versions 0.5 to 0.8. Its first item is the id of a limit in the slot records.
        limit_key: the ``Limiter.key`` that the caller has computed.
        slot: the time for which a schedule has enqueued the call.
        exact: the patches of the arguments, by position or name; see ``Exact``.
    """

    module: str
    name: str
    args: list[Any]
    kwargs: dict[str, Any]
    queue_name: str
    priority: int
    run_after: float | None
    enqueued_at: float
    exact: list[list[Any]] | None = None
    origin: str | None = None
    is_on_declared_queue: bool | None = None
    slot: float | None = None
    limit: list[Any] | None = None
    limit_key: str | None = None
    headers: dict[str, str] | None = None

    @property
    def path(self) -> str:
        return f"{self.module}.{self.name}" if self.module else self.name

    def split(self) -> Call:
        """Return the call as it is stored, with the patch of each ``Exact`` argument in ``exact``."""
        arguments = (*enumerate(self.args), *self.kwargs.items())
        return evolve(
            self,
            args=[Exact.split(value)[0] for value in self.args],
            kwargs={name: Exact.split(value)[0] for name, value in self.kwargs.items()},
            exact=[[key, value.patch] for key, value in arguments if isinstance(value, Exact)] or None,
        )

    def join(self) -> Call:
        """Reverse ``split``."""
        if self.exact is None:
            return self
        patches = {key: patch for key, patch in self.exact}  # noqa: C416  # mypy wants tuples for ``dict``
        return evolve(
            self,
            args=[Exact.join(data, patches.get(index)) for index, data in enumerate(self.args)],
            kwargs={name: Exact.join(data, patches.get(name)) for name, data in self.kwargs.items()},
            exact=None,
        )


@attrs.frozen(kw_only=True, slots=False)
class State(_Record):
    """How far a task has got.

    Attributes:
        delivery: the job's ``attempt`` when the task last started.
        errors: the dotted path of the exception's class, and the traceback, for each try that failed.
        queue: the full name of the queue. Records of version 0.3 lack it and all later fields, and are not indexed.
        turn: identifies the run's current job. A job with another turn is obsolete. If it is 0, it stays 0.
        job, fence: the current job's id and fencing token; 0 until a worker has started it.
        progress: the fields of a ``Progress``.
        waiting: the kind and the name of the step that the run waits for. Of several, the one that ends first.
        waiting_for: if that is a timeout, the kind and the name of a step within it.
        wakes_at: when that wait ends at the latest.
        attempt: the number of the latest try, if it differs from *delivery* because the run has had a new job.
        timers: the kind, the name and the deadline of each wait that has one, in the order of the deadlines.
        deliveries: if the run waits for several steps, how many events and results it has seen. Any other wakes it.
        has_progressed: whether the latest try, which was not the first, has saved a step.
        handled: "KIND/STEP" for each failure to which a finished workflow has reacted.
        reactions: the steps that a failed workflow has saved in reaction to its failure. Version 0.8.0 lists none.
        unsaved: the steps, or the task, whose function has returned a result that could not be stored, and so has
            failed the run.
        blocked_on: the queue and the id of the run for whose result the running function is waiting.
        is_wait_endless: with ``blocked_on``, whether no timeout can end that wait.
        limit: a copy of the call's, until the run has left the slot records.
        gate: the fields of a ``huton._runtime.runs.limiters.Limiter``, in place of *limit*.
        on_failure: the tasks to enqueue if the run fails.
        parent: the id of the run that started this one, and the name of the step that did.
        exact: the patch of ``return_value``; see ``Exact``.
        guarded: whether the run's codec may refuse hidden fields. Version 0.8.0 stores them, and drops this field when
            it saves a state, so a run that it has enqueued or worked on finishes as it began.
        cancels_children: whether an expired block cancels the children that it waits for. It is set when a workflow
            first starts, so a run that version 0.8.0 has begun lacks it.
    """

    status: Literal["READY", "RUNNING", "SLEEPING", "WAITING", "SUCCESSFUL", "FAILED", "CANCELLED"]
    delivery: int = 0
    started_at: float | None = None
    last_attempted_at: float | None = None
    finished_at: float | None = None
    worker_ids: list[str] = attrs.Factory(list)
    errors: list[list[str]] = attrs.Factory(list)
    return_value: Any = None
    queue: str = ""
    name: str = ""
    enqueued_at: float = 0
    priority: int = 0
    tries: int = 1
    lease: float = 30
    backoff: list[float] = attrs.Factory(lambda: [1.0, 600.0])
    timeout: float | None = None
    retention: float | None = None
    turn: int = 0
    job: int = 0
    fence: int = 0
    progress: list[Any] | None = None
    waiting: list[Any] | None = None
    wakes_at: float | None = None
    parent: list[str] | None = None
    exact: Any = None
    attempt: int | None = None
    timers: list[list[Any]] | None = None
    deliveries: int | None = None
    has_progressed: bool | None = None
    handled: list[str] | None = None
    blocked_on: list[str] | None = None
    is_wait_endless: bool | None = None
    waiting_for: list[Any] | None = None
    on_failure: list[str] | None = None
    gate: list[Any] | None = None
    limit: list[Any] | None = None
    guarded: bool | None = None
    cancels_children: bool | None = None
    reactions: list[str] | None = None
    unsaved: list[str] | None = None

    @property
    def is_held(self) -> bool:
        """Whether the run was retried, and has no job until that has reached its children."""
        return self.status == "WAITING" and self.waiting is None

    @property
    def is_in_wait_queue(self) -> bool:
        """Whether the run waits for a slot of its limit."""
        return self.waiting is not None and self.waiting[0] == "limit"

    @property
    def is_finished(self) -> bool:
        return self.status in ("SUCCESSFUL", "FAILED", "CANCELLED")

    def started(self, worker_id: str, delivery: int, now: float) -> State:
        """Return the state after a worker has started the task."""
        return evolve(
            self,
            status="RUNNING",
            delivery=delivery,
            started_at=now if self.started_at is None else self.started_at,
            last_attempted_at=now,
            worker_ids=[*self.worker_ids, worker_id][-HISTORY_MAX:],
        )

    def ready(self) -> State:
        """Return the state of a task that waits for another try."""
        return evolve(self, status="READY")

    def without_wait(self) -> State:
        return evolve(self, waiting=None, waiting_for=None, wakes_at=None, deliveries=None)

    def succeeded(self, return_value: object, now: float) -> State:
        data, patch = Exact.split(return_value)
        return evolve(self, status="SUCCESSFUL", finished_at=now, return_value=data, exact=patch)

    def failed(self, now: float) -> State:
        return evolve(self, status="FAILED", finished_at=now)

    def with_error(self, error: BaseException) -> State:
        """Return the state with *error* added to its errors."""
        return self.with_description(describe_error(error))

    def with_description(self, error: list[str]) -> State:
        """Like ``with_error``, for a result of ``describe_error``."""
        errors = [*self.errors, error][-HISTORY_MAX:]
        shortened = [[path, text[-ENDING_CHARACTERS:]] for path, text in errors[:-TRACEBACKS_KEPT]]
        return evolve(self, errors=shortened + errors[-TRACEBACKS_KEPT:])


@public("huton.tasks")
@attrs.frozen(kw_only=True, slots=False)
class Step(_Record):
    """A saved step of a workflow.

    Attributes:
        kind: the method of the workflow's context: "step", "transact", "sleep", "event", "start" or "result".
            It is "rejected" if the call itself has raised an error, as for an oversized result or from a hook.
        name: the name that the workflow gave it.
        at: when it was saved, as a POSIX timestamp.
        value: its result as JSON. For "start", the id of the child.
        error: the dotted path of the exception's class and the traceback, if it has failed.
        duration: for "step" and "transact", for how many seconds the function ran, if that is known.
        exact: what the JSON of the result has lost, such as a time zone, in an internal format.
        order: when an async workflow sees the step among its other ones, in an internal format.
        digest: a digest of the step's arguments, in an internal format.
    """

    kind: StepKind
    name: str
    at: float
    value: Any = None
    error: list[str] | None = None
    exact: Any = attrs.field(default=None, repr=False)
    order: Any = attrs.field(default=None, repr=False)
    duration: float | None = None
    digest: str | None = attrs.field(default=None, repr=False)


@public("huton.tasks")
@attrs.frozen
class Progress:
    """What a run last passed to ``Tasks.progress``."""

    done: float
    total: float | None = None
    message: str = ""


@public("huton.tasks")
@attrs.frozen(kw_only=True)
class RunInfo:
    """A run at the time of the read. Times are POSIX timestamps, and arguments and results are in their JSON form.

    Attributes:
        status: "ready", "running", "sleeping", "waiting", "successful", "failed" or "cancelled". A run is also ready
            during its delay, and between tries.
        attempt: the number of the latest try, or 0.
        worker: the host and process id of the latest worker.
        waiting_for: the name of the step at which the run sleeps or waits, or the slot of a limit that it needs.
        wakes_at: when that wait ends at the latest.
        parent: the id of the workflow that started the run.
        steps: the saved steps and the received events, oldest first.
        errors: the tracebacks of the latest 100 failed tries, which begin at your code. The latest 5 keep up to 8,000
            characters, and the others only their end.
        warnings: for a workflow, the first sign that a replay has taken another path, which takes ``strict=False``
            or a forced ``Run.retry``.
    """

    id: str
    task: str
    queue: str
    status: Status
    args: list[Any]
    kwargs: dict[str, Any]
    result: Any
    attempt: int
    worker: str | None
    enqueued_at: float
    started_at: float | None
    finished_at: float | None
    progress: Progress | None
    waiting_for: str | None
    wakes_at: float | None
    parent: str | None
    steps: list[Step]
    errors: list[str]
    warnings: list[str] = attrs.Factory(list)


def run_info(run_id: str, entries: Iterable[Entry]) -> RunInfo | None:
    """Describe a run, given the *entries* with its id as their prefix. Raises ``ValueError`` for a damaged record."""
    records = {entry.key[len(run_id) + 1 :]: entry.value for entry in entries}
    if b"call" not in records or b"state" not in records:
        return None
    call, state = Call.decode(records.pop(b"call")), State.decode(records.pop(b"state"))
    steps = [
        evolve(Step.decode(each), exact=None, order=None, digest=None) for each in records.values()
    ]  # A patch may hold hidden fields.
    has_moved = state.queue and not state.queue.endswith(f"/{call.queue_name}")
    return RunInfo(
        id=run_id,
        task=call.path,
        queue=state.queue.rpartition("/")[2] if has_moved else call.queue_name,
        status=cast("Status", state.status.lower()),
        args=call.args,
        kwargs=call.kwargs,
        result=state.return_value,
        attempt=state.attempt or state.delivery,
        worker=state.worker_ids[-1] if state.worker_ids else None,
        enqueued_at=call.enqueued_at,
        started_at=state.started_at,
        finished_at=state.finished_at,
        progress=Progress(*state.progress) if state.progress else None,
        waiting_for=(state.waiting_for or state.waiting)[1] if state.waiting else None,
        wakes_at=state.wakes_at,
        parent=state.parent[0] if state.parent else None,
        steps=sorted((step for step in steps if not is_replay_log(step)), key=lambda step: step.at),
        errors=[text for _, text in state.errors],
        warnings=warnings_in(steps),
    )
