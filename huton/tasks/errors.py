"""The exceptions of ``huton.tasks``."""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import reduce
from typing import Final

from huton._runtime.runs.records import Step, shorten
from huton.errors import HutonError, InvalidRequest, OversizedValue
from huton.tasks.options import Seconds, to_seconds

__all__ = [
    "EventTimeout",
    "Fail",
    "ReplayMismatch",
    "Retry",
    "StepFailed",
    "TaskCancelled",
    "TaskError",
    "TaskFailed",
    "TaskTimeout",
    "UnknownRun",
    "WorkerLost",
    "describe_rejection",
    "raised_cause",
    "replayed_failure",
    "replayed_rejection",
]

MESSAGE_CHARACTERS: Final = 500
"""The stored length of the message of a rejected call."""


class TaskError(HutonError):
    """The base class of the errors about runs."""


class Fail(TaskError):
    """Raise this in a task or a step to fail the run without further tries.

    A workflow sees a step's error as ``StepFailed``. If the workflow catches that, the run continues.
    """


class Retry(TaskError):
    """Raise this in a task or a step to end the try, and to get another one whatever ``retry_if`` says.

    A step with its own tries (see ``Context.using``) is tried again in place. Otherwise the workflow sees
    ``StepFailed``, and gets another try only if it lets that error pass.

    Args:
        after: the delay before the next try; the backoff by default.
        use_try: False neither counts this try nor stores an error, so the run can do this without end.
    """

    def __init__(self, after: Seconds | None = None, *, use_try: bool = True) -> None:
        self.after = None if after is None else to_seconds("after", after)
        self.use_try = use_try
        super().__init__(self.after)

    def __str__(self) -> str:
        return "the task has asked for another try" + ("" if self.after is None else f" in {self.after:g} s")


class _Failure(TaskError):
    def __init__(self, subject: str, error_type: str, traceback: str) -> None:
        super().__init__(subject, error_type, traceback)
        self.error_type = error_type
        self.traceback = traceback

    def __str__(self) -> str:
        return f"{self.args[0]} failed:\n{self.traceback.rstrip()}"


class TaskFailed(_Failure):
    """The run whose result you asked for has failed.

    Attributes:
        error_type: the dotted path of the last exception's class, such as "builtins.KeyError".
        traceback: its traceback as text.
    """


class StepFailed(_Failure):
    """The function of a workflow's step has raised an exception. It has the attributes of ``TaskFailed``.

    Only these attributes are saved, so branch on ``error_type``. In a replay, ``__cause__`` is an instance of that
    class without arguments or attributes. It is None if the worker has not imported the class, or cannot create one.
    """

    _is_replayed = False


class TaskCancelled(TaskError):
    """The run whose result you asked for was cancelled."""


class UnknownRun(TaskError, LookupError):
    """No run has this id. Its retention has ended, or the transaction that enqueued it has not committed."""


class EventTimeout(TaskError, TimeoutError):
    """The event that a workflow waited for did not arrive in time."""


class ReplayMismatch(TaskError):
    """The stored error of a workflow that cannot be replayed safely with the worker's code.

    That code would end a wait differently than the run has seen it end, or its async body uses a timer or I/O outside a
    step. Unless it has ``strict=False``, a workflow also gets this error if a replay would leave its saved steps.

    The workflow cannot catch it. The run stays ready and keeps its tries. Workers replay it at least once a minute, so
    it continues after a rollback or a correction. ``huton tasks replay`` finds such runs before a deployment.
    """


class TaskTimeout(TaskError):
    """The stored error of a try or a step that exceeded its time limit."""


class WorkerLost(TaskError):
    """The stored error of a try whose worker died or hung, or whose job was deleted.

    If a worker dies in a run's last try, waiting callers and other workers fail the run about 10 seconds after its
    lease has expired. A purge of its queue also fails a run with this error, and you can retry it.
    """


def replayed_failure(subject: str, error_type: str, traceback: str) -> StepFailed:
    """Return the error of a step whose failure is saved. A test of its cause's class gives the original answer."""
    failure = StepFailed(subject, error_type, traceback)
    failure._is_replayed = True
    if error_type == _path(InvalidRequest) and traceback.rpartition("\nhuton.errors.")[2].startswith("OversizedValue:"):
        error_type = _path(OversizedValue)  # Both have the same ``stable_name``.
    if (cause := _blank_error(error_type)) is not None:
        failure.__cause__ = cause
    return failure


def describe_rejection(error: Exception, *, has_run: bool = False) -> dict[str, object]:
    """Return the value of a "rejected" step, whose call has raised *error*, possibly after its function *has_run*."""
    message = error.args[0] if len(error.args) == 1 and isinstance(error.args[0], str) else str(error)
    is_oversized = isinstance(error, OversizedValue)
    return {"message": shorten(message, MESSAGE_CHARACTERS), "oversized": is_oversized, "has_run": has_run}


def replayed_rejection(step: Step) -> Exception:
    """Return the error of a "rejected" *step*. That of a hook has only its class and its message."""
    is_own = step.error is None or step.value["oversized"] or step.error[0] == _path(InvalidRequest)
    if is_own or (error := _blank_error(step.error[0] if step.error else "")) is None:
        return (OversizedValue if step.value["oversized"] else InvalidRequest)(step.value["message"])
    error.args = (step.value["message"],)
    return error


def _path(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def _blank_error(error_type: str) -> Exception | None:
    """Return an instance of the imported class with the dotted path *error_type*, without arguments or attributes."""
    path, found = error_type.split("."), list[object]()
    for length in reversed(range(1, len(path))):
        with suppress(Exception):  # The module is another one.
            found.append(reduce(getattr, path[length:], sys.modules[".".join(path[:length])]))
    if "<locals>" in path:  # Only its bases lead to such a class. The latest definition comes first.
        kinds: list[type] = [Exception]
        for base in kinds:
            kinds += type.__subclasses__(base)
        found += [each for each in reversed(kinds) if _path(each) == error_type]
    for kind in found:
        with suppress(Exception):  # The constructor needs arguments.
            if isinstance(kind, type) and issubclass(kind, Exception):
                return kind.__new__(kind)
    return None


def raised_cause(error: BaseException) -> BaseException | None:
    """Return the cause of *error*, unless it only stands in for the exception of an earlier try."""
    return None if isinstance(error, StepFailed) and error._is_replayed else error.__cause__
