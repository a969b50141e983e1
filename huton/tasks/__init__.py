"""Task functions and durable workflows, built on huton's public API. Start with ``Tasks``.

``_worker`` takes jobs, ``_calls`` calls a task's function, and ``_workflows`` saves and replays steps. The stored form
of a run is in ``huton._runtime.runs``.
"""

from typing import TYPE_CHECKING

from huton._runtime.runs.records import Progress, RunInfo, Step
from huton._util.lazy_exports import lazy_exports
from huton.tasks._calls.attempt import CurrentRun
from huton.tasks.app import Tasks
from huton.tasks.context import AsyncContext, AsyncSteps, Child, Context, Steps
from huton.tasks.errors import (
    EventTimeout,
    Fail,
    ReplayMismatch,
    Retry,
    StepFailed,
    TaskCancelled,
    TaskError,
    TaskFailed,
    TaskTimeout,
    UnknownRun,
    WorkerLost,
)
from huton.tasks.hooks import FailedRun
from huton.tasks.limits import Limit
from huton.tasks.options import TaskOptions
from huton.tasks.run import Run
from huton.tasks.task import Task

__all__ = [
    "AsyncContext",
    "AsyncSteps",
    "Child",
    "Context",
    "CurrentRun",
    "EventTimeout",
    "Fail",
    "FailedRun",
    "Limit",
    "Progress",
    "ReplayMismatch",
    "Retry",
    "Run",
    "RunInfo",
    "Step",
    "StepFailed",
    "Steps",
    "Task",
    "TaskCancelled",
    "TaskError",
    "TaskFailed",
    "TaskOptions",
    "TaskTimeout",
    "Tasks",
    "UnknownRun",
    "WorkerLost",
]

if not TYPE_CHECKING:  # Hidden from type checkers, so that they reject unknown names.
    __getattr__ = lazy_exports(__name__)
