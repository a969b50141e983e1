"""Find the task that a stored call names, and convert the stored records to Django's ``TaskResult``."""

from __future__ import annotations

import dataclasses
import pkgutil
from datetime import UTC, datetime
from typing import NoReturn

import attrs
from django.conf import settings
from django.tasks.base import Task, TaskError, TaskResult, TaskResultStatus
from django.tasks.exceptions import InvalidTask

from huton._runtime.runs.records import Call, State
from huton._runtime.runs.store import CANCELLED_ERROR


def find_task(module: str, name: str) -> Task:
    """Import the task *name* from *module*.

    Raises:
        InvalidTask: the import fails, or finds something other than a task.
    """
    try:
        found = pkgutil.resolve_name(f"{module}:{name}")
    except Exception as error:
        raise InvalidTask(f"cannot import the task {module}.{name}: {type(error).__name__}: {error}") from error
    if not isinstance(found, Task):
        raise InvalidTask(f"expected {module}.{name} to be a Task, got {type(found).__name__}")
    return found


def to_result(alias: str, result_id: str, call: Call, state: State) -> TaskResult:
    """Return the result of a task of the backend *alias*. This also works for a task that no longer exists."""
    if state.status == "CANCELLED":  # Django has no such status.
        errors = [*state.errors, [CANCELLED_ERROR, "the task was cancelled"]]
        state = attrs.evolve(state, status="FAILED", errors=errors)
    result = TaskResult(
        task=_task_of(alias, call),
        id=result_id,
        status=TaskResultStatus(state.status),
        enqueued_at=_to_datetime(call.enqueued_at),
        started_at=_to_datetime(state.started_at),
        last_attempted_at=_to_datetime(state.last_attempted_at),
        finished_at=_to_datetime(state.finished_at),
        args=call.args,
        kwargs=call.kwargs,
        backend=alias,
        errors=[TaskError(exception_class_path=path, traceback=text) for path, text in state.errors],
        worker_ids=list(state.worker_ids),
    )
    object.__setattr__(result, "_return_value", state.return_value)  # Django's own backends do the same.
    return result


def _task_of(alias: str, call: Call) -> Task:
    """Return the task as it was enqueued, or a substitute that raises ``InvalidTask`` when it is called."""
    fields: dict[str, object]
    try:
        defined = find_task(call.module, call.name)
    except InvalidTask as error:
        cause = error

        def missing(*_args: object, **_kwargs: object) -> NoReturn:
            raise cause from cause.__cause__

        missing.__module__, missing.__qualname__ = call.module, call.name
        missing.__name__ = call.name.rpartition(".")[2]
        task, fields = object.__new__(Task), {"func": missing, "takes_context": False}
    else:
        task = object.__new__(type(defined))
        fields = {field.name: getattr(defined, field.name) for field in dataclasses.fields(defined)}
    run_after = _to_datetime(call.run_after)
    fields.update(backend=alias, queue_name=call.queue_name, priority=call.priority, run_after=run_after)
    # ``Task.using`` would validate the task again, and reject it if its queue has since been removed from QUEUES.
    for name, value in fields.items():
        object.__setattr__(task, name, value)
    return task


def _to_datetime(timestamp: float | None) -> datetime | None:
    """Return an aware time in UTC, or a naive local time without ``USE_TZ``, as ``timezone.now`` does."""
    return None if timestamp is None else datetime.fromtimestamp(timestamp, UTC if settings.USE_TZ else None)
