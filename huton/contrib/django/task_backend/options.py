"""Parse one entry of Django's ``TASKS`` setting."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from inspect import iscoroutinefunction
from typing import Any, Final, TypeGuard

import attrs
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from huton._runtime.runs.records import Call, State, evolve
from huton._util.system.annotations import signature_of
from huton.contrib.django.nodes import NodeSource
from huton.contrib.django.options import options_of, parse_bucket, parse_nodes

DEFAULTS: Final[Mapping[str, object]] = {
    "bucket": "django.tasks",
    "retention": 7 * 86_400,
    "lease": 30,
    "tries": 3,
    "retry_if": (),
    "backoff": (1, 600),
    "timeout": None,
    "time_limits": {},
    "own_loop": (),
    "periodic": {},
    "unknown_task_wait": 86_400,
}


TASK_TRIES_MAX: Final = 100
"""The highest value of the option ``tries``. A result lists the error of every try."""

QUEUE_BYTES_MAX: Final = 200

DAY_S: Final = 86_400
CENTURY_S: Final = 36_500 * DAY_S


@attrs.frozen
class Periodic:
    """An entry of the option ``periodic``. *schedule* has the arguments for ``Queue.periodic``."""

    task: str
    args: Sequence[object]
    kwargs: Mapping[str, object]
    schedule: Mapping[str, Any]
    overlap: bool


@attrs.frozen(eq=False)
class TaskOptions:
    """The validated settings of one task backend. Times are in seconds.

    Attributes:
        nodes: provides the node.
        bucket: the name of the bucket for results, and the prefix of the queues' names.
        retention: how long the result of a finished task is kept; None for no limit.
        lease: how long after a worker's death its tasks become available again.
        tries: after how many errors a task has failed. A lost worker counts as an error.
        retry_if: returns whether a task is tried again after an exception.
        backoff: the delay before the first retry, and the longest delay.
        timeout: how long one try may take; None for no limit.
        time_limits: replaces *timeout* for the tasks with these paths.
        own_loop: the paths of the async tasks that get an event loop of their own.
        periodic: the schedules by name.
        unknown_task_wait: how long a task that is due waits for a worker that can import it.
    """

    nodes: NodeSource
    bucket: str
    retention: float | None
    lease: float
    tries: int
    retry_if: Callable[[BaseException], object]
    backoff: tuple[float, float]
    timeout: float | None
    time_limits: Mapping[str, float | None]
    own_loop: Sequence[str]
    periodic: Mapping[str, Periodic]
    unknown_task_wait: float

    def apply(self, call: Call, state: State) -> State:
        """Return the *state* of *call* with these settings. This also completes a record of version 0.3."""
        return evolve(
            state,
            queue=state.queue or self.queue_name(call.queue_name),
            name=call.path,
            enqueued_at=call.enqueued_at,
            priority=call.priority,
            tries=self.tries,
            lease=self.lease,
            backoff=list(self.backoff),
            timeout=self.time_limits.get(call.path, self.timeout),
            retention=self.retention,
        )

    def queue_name(self, name: object) -> str:
        """Return the name of the huton queue for Django's queue *name*. Raises ``ValueError`` if it is invalid."""
        room = QUEUE_BYTES_MAX - len(self.bucket.encode()) - 1
        if not isinstance(name, str) or not name.isprintable() or not 0 < len(name.encode()) <= room:
            raise ValueError(f"expected a queue name of 1 to {room} bytes, got {name!r}")
        return f"{self.bucket}/{name}"  # A credential for the bucket then also covers the queue.


def parse_task_options(params: Mapping[str, object]) -> TaskOptions:
    """Validate a task backend's settings, *params*, without opening anything.

    Raises:
        ImproperlyConfigured: a setting is invalid.
    """
    given = {**DEFAULTS, **options_of(params)}
    if "timeouts" in given:  # The closest spelling, ``timeout``, takes no dict.
        raise ImproperlyConfigured("OPTIONS: 'timeouts' is not an option; did you mean 'time_limits'?")
    tries, retention = given["tries"], given["retention"]
    if type(tries) is not int or not 1 <= tries <= TASK_TRIES_MAX:
        raise ImproperlyConfigured(f"OPTIONS: tries: expected a whole number from 1 to {TASK_TRIES_MAX}, got {tries!r}")
    options = TaskOptions(
        nodes=parse_nodes(params.get("LOCATION", ""), params, tuple(DEFAULTS)),
        bucket=parse_bucket(given["bucket"]),
        retention=None if retention is None else _parse_seconds("retention", retention, 1, CENTURY_S),
        lease=_parse_seconds("lease", given["lease"], 1, DAY_S),
        tries=tries,
        retry_if=_parse_retry_if(given["retry_if"]),
        backoff=_parse_backoff(given["backoff"]),
        timeout=_parse_limit("timeout", given["timeout"]),
        time_limits={
            path: _parse_limit(f"time_limits: {path}", limit)
            for path, limit in _parse_dict("time_limits", given["time_limits"]).items()
        },
        own_loop=_parse_paths("own_loop", given["own_loop"]),
        periodic={name: _parse_periodic(name, it) for name, it in _parse_dict("periodic", given["periodic"]).items()},
        unknown_task_wait=_parse_seconds("unknown_task_wait", given["unknown_task_wait"], 0, CENTURY_S),
    )
    queues = params.get("QUEUES", ["default"])
    if not isinstance(queues, list | tuple | set | frozenset):
        raise ImproperlyConfigured(f"QUEUES: expected a list of names, got {queues!r}")
    try:
        for name in queues:
            options.queue_name(name)
    except ValueError as error:
        raise ImproperlyConfigured(f"QUEUES: {error}") from None
    return options


def _parse_seconds(name: str, value: object, lowest: float, highest: int) -> float:
    if isinstance(value, timedelta):
        value = value.total_seconds()
    if isinstance(value, bool) or not isinstance(value, int | float) or not lowest <= value <= highest:
        raise ImproperlyConfigured(f"OPTIONS: {name}: expected {lowest} to {highest:,} seconds, got {value!r}")
    return value


def _parse_limit(name: str, value: object) -> float | None:
    return None if value is None else _parse_seconds(name, value, 0.001, CENTURY_S)


def _parse_dict(name: str, value: object) -> dict[str, object]:
    if not isinstance(value, Mapping) or not all(isinstance(key, str) for key in value):
        raise ImproperlyConfigured(f"OPTIONS: {name}: expected a dict with strings as keys, got {value!r}")
    return dict(value)


def _parse_paths(name: str, value: object) -> Sequence[str]:
    if not isinstance(value, list | tuple) or not all(isinstance(each, str) for each in value):
        raise ImproperlyConfigured(f"OPTIONS: {name}: expected a list of dotted paths, got {value!r}")
    return value


def _parse_periodic(name: str, entry: object) -> Periodic:
    where = f"periodic: {name}"
    schedule = _parse_dict(where, entry)
    task, args = schedule.pop("task", None), schedule.pop("args", ())
    kwargs = _parse_dict(f"{where}: kwargs", schedule.pop("kwargs", {}))
    if not isinstance(overlap := schedule.pop("overlap", True), bool):
        raise ImproperlyConfigured(f"OPTIONS: {where}: overlap: expected True or False, got {overlap!r}")
    if not isinstance(task, str):
        raise ImproperlyConfigured(f"OPTIONS: {where}: task: expected a dotted path, got {task!r}")
    if not isinstance(args, list | tuple):
        raise ImproperlyConfigured(f"OPTIONS: {where}: args: expected a list, got {args!r}")
    if sorted(schedule) not in (["every"], ["cron"], ["cron", "timezone"]):
        expected = "either every, or cron with an optional timezone"
        raise ImproperlyConfigured(f"OPTIONS: {where}: expected {expected}, got {sorted(schedule)}")
    if "every" in schedule:
        _parse_seconds(f"{where}: every", schedule["every"], 0.1, CENTURY_S)
    else:
        schedule.setdefault("timezone", settings.TIME_ZONE)
    return Periodic(task, args, kwargs, schedule, overlap)


def _parse_backoff(value: object) -> tuple[float, float]:
    if isinstance(value, list | tuple) and len(value) == 2:
        first, longest = (_parse_seconds("backoff", each, 0, DAY_S) for each in value)
        if first <= longest:
            return first, longest
    raise ImproperlyConfigured(f"OPTIONS: backoff: expected the first and the longest delay, got {value!r}")


def _parse_retry_if(value: object) -> Callable[[BaseException], object]:
    items = value if isinstance(value, list | tuple) else [value]
    classes = []
    for item in items:
        try:
            found = import_string(item) if isinstance(item, str) else item
        except ImportError as error:
            raise ImproperlyConfigured(f"OPTIONS: retry_if: cannot import {item!r}: {error}") from None
        if isinstance(found, type) and issubclass(found, BaseException):
            classes.append(found)
        elif item is value and _is_predicate(found):
            if not _takes_one_argument(found):
                raise ImproperlyConfigured("OPTIONS: retry_if: the predicate must take one argument, the exception")
            return found
        else:
            expected = "exception classes or one plain predicate, or their dotted paths"
            raise ImproperlyConfigured(f"OPTIONS: retry_if: expected {expected}, got {item!r}")
    return lambda raised: isinstance(raised, tuple(classes))


def _is_predicate(value: object) -> TypeGuard[Callable[[BaseException], object]]:
    return callable(value) and not isinstance(value, type) and not iscoroutinefunction(value)


def _takes_one_argument(function: Callable[..., object]) -> bool:
    try:
        signature_of(function, follow_wrapped=False).bind(None)  # A decorator may supply further arguments.
    except TypeError:
        return False
    except ValueError:  # Some built-in functions have no signature.
        pass
    return True
