"""The options of a task, and the checks of arguments."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from datetime import timedelta, tzinfo
from typing import Any, Final, Literal, TypedDict, cast

import attrs

import huton
from huton._util.public import public
from huton.tasks.limits import Limit

__all__ = [
    "DURATION_MAX_S",
    "QUEUE_BYTES_MAX",
    "TRIES_MAX",
    "Options",
    "RetryIf",
    "Seconds",
    "TaskOptions",
    "check_flag",
    "check_integer",
    "check_name",
    "check_priority",
    "check_retry_if",
    "to_backoff",
    "to_rate",
    "to_seconds",
]

type Seconds = float | timedelta
type RetryIf = type[BaseException] | tuple[type[BaseException], ...] | Callable[[BaseException], bool]

NAME_BYTES_MAX: Final = 200
QUEUE_BYTES_MAX: Final = 99
"""The limit on the names of the bucket and of a queue, which together form the name of a huton queue."""

TRIES_MAX: Final = 1_000_000

DAY_S: Final = 86_400
DURATION_MAX_S: Final = 36_500 * DAY_S


class TaskOptions(TypedDict, total=False):
    """The keyword arguments of ``Tasks.task`` and ``Tasks.workflow``. Durations are seconds or a ``timedelta``.

    If you change an option, stored runs get the new *timeout*, *retry_if*, *limit*, *rate*, *limit_by*, *own_loop*,
    *strict* and *codec*, so keep the codec. Their other options stay as they were at ``enqueue``. Workers move ready
    runs to a changed *queue* once no task uses the old one, or at once with a limit or a rate. A schedule continues in
    the new queue, and each slot runs once, also while old and new workers overlap.

    With a *limit*, runs get their slots in the order of enqueueing, whatever their priority. A delayed run joins the
    wait queue when it is due, and a failed one after ``Run.retry``. A child with the task and key of an ancestor is
    refused, because it could wait forever. A thread that outlives its time limit or ``Run.cancel`` keeps the slot until
    it ends or its worker dies. A worker that is cut off from the cluster cannot stop its threads, so fence their writes
    with ``CurrentRun.token``.

    A *rate* spaces the starts evenly, in the cluster's time, and also counts retries and a workflow's replays. Up to a
    tenth of the starts can come at once. The spacing grows by the time of about three commits, so the average is lower,
    and busy workers do not make up for the starts that they miss. Each function begins one commit later, so leave a
    margin below a strict limit of another service. Waiting runs start by priority, and then in the order of enqueueing.

    A run gets its slots before a worker takes it. Until it starts, a run of a higher priority can take its slot of a
    rate or a *total*. The slot of a key stays with its run, so in a busy queue an urgent run can wait for an earlier
    one with its key. To avoid that, give the limited tasks a queue of their own. If workers do not know a run's task,
    they pass its slots of a ``Limit`` on once it is 10 s old, unless it has started.

    The worker that started last decides the limit and the rate. If no worker has that declaration for about 20 s,
    another one restores its own. A run that has started keeps its slot. After a change of more than the numbers, the
    task starts no new run until a worker has moved the stored ones.

    Attributes:
        name: identifies the task in stored runs. The default is the function's name, within its module. A worker
            postpones the runs of a task that it does not know, for 1 to 60 seconds at a time. If you move the function,
            pass its name, unless workers import the old module and that still uses this ``Tasks`` object.
        queue: the queue of its runs; "default" by default.
        priority: from -1,000 to 1,000; 0 by default. Workers take the highest first.
        tries: after how many failed tries a run has failed; 3 by default. A workflow counts again after each wait and
            each saved step. Outages and refusals by huton follow the rules of ``Job``, even beyond the time limit.
        backoff: the delay between tries, or the first delay and the limit up to which it doubles; (1, 600) by default.
            Jitter adds up to 25 %.
        retry_if: the exceptions after which a run is tried again, as classes or a predicate; all by default. It does
            not apply to ``Retry``, an exceeded time limit or a lost worker.
        timeout: the time limit of one try; none by default. A workflow's sleeps and waits do not count, and neither
            does the time for which other tasks block the event loop.
        lease: how long a run stays with a worker that has died; 30 seconds by default.
        retention: how long a finished run is kept; 7 days by default, and None for no limit.
        codec: "json" by default, which follows the annotations, and refuses to store excluded, private or redacted
            fields. "plain-json" stores only the JSON of a value, without those fields, so the value may not arrive
            equal. "exact-json" is like "json", but stores them. You can switch between these three. "pickle" accepts
            any picklable value, but lets anyone who can write to the bucket run code in its workers and callers.
        limit: how many runs may be under way at once, in all workers, up to 10,000. Any number can wait. Or a
            ``Limit`` that the task shares with others.
        rate: how many tries may start, in all workers, within which duration, such as (10, 1).
        limit_by: applies *limit* and *rate* to each key: the name of a parameter, or a function of the arguments. A key
            is a ``str``, ``int``, ``UUID``, enum, None or a tuple of those.
        every: enqueue the task at this interval; see ``Queue.periodic``.
        cron: enqueue the task at the times of this cron expression.
        timezone: the time zone of *cron*; UTC by default.
        overlap: False skips a slot of the schedule while its previous run is unfinished. By default, every slot gets a
            run, and workers warn of a backlog.
        own_loop: run an async function in an event loop of its own, because it blocks. By default, tasks share one, and
            the worker logs a warning about a task that blocks it.
        strict: True by default, which stops a workflow's run with ``ReplayMismatch`` before a replay leaves its saved
            steps: if it would skip one, finish a call that it had cancelled, or pass one step's arguments to another.
            The run also stops if the worker's function lacks one of its arguments, if a plain workflow calls its
            context from another thread, or if the body enqueues in a transaction. With False, the run continues, and
            may repeat an effect. A changed path then adds one of ``RunInfo.warnings``, which ends the run's checks.
    """

    name: str
    queue: str
    priority: int
    tries: int
    backoff: Seconds | tuple[Seconds, Seconds]
    retry_if: RetryIf | None
    timeout: Seconds | None
    lease: Seconds
    retention: Seconds | None
    codec: Literal["json", "plain-json", "exact-json", "pickle"]
    limit: int | Limit | None
    rate: tuple[int, Seconds] | None
    limit_by: str | Callable[..., object] | None
    every: Seconds
    cron: str
    timezone: str | tzinfo
    overlap: bool
    own_loop: bool
    strict: bool


@public(__name__)  # Pickled tasks of 0.6 lack the newer fields.
@attrs.frozen(kw_only=True)
class Options:
    """Validated ``TaskOptions``. *schedule* has the arguments for ``Queue.periodic``, if any."""

    name: str
    queue: str
    priority: int
    tries: int
    backoff: list[float]
    retry_if: RetryIf | None
    timeout: float | None
    lease: float
    retention: float | None
    codec: str
    limit: int | None
    shared_limit: Limit | None
    limit_by: str | Callable[..., object] | None
    rate: tuple[int, float] | None
    schedule: dict[str, Any]
    overlap: bool
    own_loop: bool
    has_own_name: bool
    strict: bool = False

    @classmethod
    def parse(cls, given: TaskOptions, default_name: object) -> Options:
        """Return the options with their defaults, or raise ``InvalidRequest``."""
        for name in given:
            if name not in TaskOptions.__optional_keys__:
                known = ", ".join(sorted(TaskOptions.__optional_keys__))
                raise huton.InvalidRequest(f"{name!r} is not an option of a task: expected {known}")
        if (codec := given.get("codec", "json")) not in ("json", "plain-json", "exact-json", "pickle"):
            raise huton.InvalidRequest(f"codec is {codec!r}: expected 'json', 'plain-json', 'exact-json' or 'pickle'")
        schedule = {name: value for name, value in given.items() if name in ("every", "cron", "timezone")}
        if sorted(schedule) not in ([], ["every"], ["cron"], ["cron", "timezone"]):
            raise huton.InvalidRequest("expected either every, or cron with an optional timezone")
        if "overlap" in given and not schedule:
            raise huton.InvalidRequest("overlap needs a schedule: pass every or cron")
        for name in ("overlap", "own_loop", "strict"):
            check_flag(name, given.get(name, False))
        limit, limit_by = given.get("limit"), given.get("limit_by")
        if limit_by is not None and limit is None and given.get("rate") is None:
            raise huton.InvalidRequest("limit_by needs a limit or a rate")
        if not isinstance(cast("object", limit_by), str | None) and not callable(limit_by):
            raise huton.InvalidRequest(f"limit_by is {limit_by!r:.50}: expected a parameter's name or a function")
        if (shared := limit if isinstance(limit, Limit) else None) and given.get("rate") is not None:
            raise huton.InvalidRequest(f"a task has only one limit: pass the rate to tasks.limit({shared.name!r})")
        if shared and shared.per_key and limit_by is None:
            raise huton.InvalidRequest(f"the limit {shared.name!r} has per_key, so its tasks need limit_by")
        to_seconds("every", given.get("every", 1), 0.1)
        timeout, retention = given.get("timeout"), given.get("retention", 7 * DAY_S)
        return cls(
            name=check_name("name", given.get("name", default_name)),
            queue=check_name("queue", given.get("queue", "default"), QUEUE_BYTES_MAX),
            priority=check_priority(given.get("priority", 0)),
            tries=check_integer("tries", given.get("tries", 3), 1, TRIES_MAX),
            backoff=to_backoff(given.get("backoff", (1, 600))),
            retry_if=check_retry_if(given.get("retry_if")),
            timeout=None if timeout is None else to_seconds("timeout", timeout, 0.001),
            lease=to_seconds("lease", given.get("lease", 30), 1),
            retention=None if retention is None else to_seconds("retention", retention, 1),
            codec=codec,
            shared_limit=shared,
            limit=None if limit is None or shared else check_integer("limit", limit, 1, 10_000),
            limit_by=limit_by,
            rate=to_rate(given.get("rate")),
            schedule=schedule,
            overlap=given.get("overlap", True),
            own_loop=given.get("own_loop", False),
            has_own_name="name" in given,
            strict=given.get("strict", True),
        )


def to_seconds(name: str, value: object, lowest: float = 0) -> float:
    """Return the duration *value* in seconds, or raise ``InvalidRequest``."""
    seconds = value.total_seconds() if isinstance(value, timedelta) else value
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not lowest <= seconds <= DURATION_MAX_S:
        raise huton.InvalidRequest(f"{name} is {value!r:.50}: expected a duration from {lowest} seconds to 100 years")
    return seconds


def to_rate(value: object) -> tuple[int, float] | None:
    if value is None:
        return None
    if not isinstance(value, tuple) or len(value) != 2:
        raise huton.InvalidRequest(f"rate is {value!r:.50}: expected a pair (starts, duration)")
    if (seconds := to_seconds("the rate's duration", value[1], 0.001)) > 365 * DAY_S:
        raise huton.InvalidRequest(f"rate is {value!r:.50}: expected a duration of at most a year")
    return check_integer("the rate's starts", value[0], 1, 1_000_000), seconds


def to_backoff(value: object) -> list[float]:
    """Return the first and the longest delay."""
    delays = [to_seconds("backoff", each) for each in (value if isinstance(value, tuple) else (value,) * 2)]
    if len(delays) != 2 or delays[0] > delays[1]:
        raise huton.InvalidRequest(f"backoff is {value!r}: expected seconds or a pair (first, longest)")
    return delays


def check_retry_if(value: object) -> RetryIf | None:
    if isinstance(value, type | tuple):
        kinds: tuple[object, ...] = value if isinstance(value, tuple) else (value,)
        is_valid = bool(kinds) and all(isinstance(each, type) and issubclass(each, BaseException) for each in kinds)
    else:
        is_valid = value is None or (callable(value) and not inspect.iscoroutinefunction(value))
    if not is_valid:
        raise huton.InvalidRequest(f"retry_if is {value!r:.50}: expected exception classes or a plain predicate")
    return cast("RetryIf | None", value)


def check_flag(name: str, value: object) -> bool:
    if not isinstance(value, bool):
        raise huton.InvalidRequest(f"{name} is {value!r:.50}: expected True or False")
    return value


def check_integer(name: str, value: object, lowest: int, highest: int) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not lowest <= value <= highest:
        raise huton.InvalidRequest(f"{name} is {value!r:.50}: expected an integer from {lowest:,} to {highest:,}")
    return int(value)


def check_priority(value: object) -> int:
    return check_integer("priority", value, -1000, 1000)


def check_name(name: str, value: object, bytes_max: int = NAME_BYTES_MAX) -> str:
    if not isinstance(value, str) or not value.isprintable() or not 0 < len(value.encode()) <= bytes_max:
        raise huton.InvalidRequest(f"{name} is {value!r:.50}: expected a printable str of 1 to {bytes_max} bytes")
    return str.__str__(value)
