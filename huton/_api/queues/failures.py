"""Classify the exception that ended a job: its own failure, a refusal by huton, or a worker shutdown."""

from __future__ import annotations

import sys
from inspect import getargvalues
from itertools import pairwise
from traceback import walk_tb
from typing import Final

import trio

from huton._util.exception_groups import leaves
from huton.errors import NoLeader, NotUpgraded, Overloaded, StorageFull

REFUSALS: Final = (NoLeader, NotUpgraded, Overloaded, StorageFull)
"""The errors that describe the state of the cluster, and say nothing about the job."""

CAUSES_MAX: Final = 20
"""How many links of a ``raise ... from`` chain are followed. A chain can be circular."""


def failures_in(error: BaseException) -> list[BaseException]:
    """Return the exceptions in *error* that are not interruptions. Call this in the job's task or thread."""
    return [each for each in leaves(error) if not _is_interruption(each)]


def is_survivable(error: BaseException) -> bool:
    """Return whether a worker continues after its function has raised *error*. Call this like ``failures_in``."""
    return all(
        (isinstance(each, Exception | SystemExit) or _is_cancelled_error(each)) and not _is_interruption(each)
        for each in leaves(error)
    )


def is_caused_by(error: BaseException, kinds: tuple[type[Exception], ...]) -> bool:
    """Return whether *error* is one of *kinds*, or was raised ``from`` one."""
    for _ in range(CAUSES_MAX):
        if isinstance(error, kinds) or error.__cause__ is None:
            break
        error = error.__cause__
    return isinstance(error, kinds)


def _is_interruption(error: BaseException) -> bool:
    if isinstance(error, Exception):
        return False
    if _is_cancelled_error(error):
        try:
            task = sys.modules["asyncio"].current_task()
        except RuntimeError:  # No asyncio loop runs in this thread.
            return False
        # Unless this task was cancelled, the job has awaited another task that was.
        return task is not None and bool(task.cancelling())
    return isinstance(error, trio.Cancelled | KeyboardInterrupt | GeneratorExit) or _is_from_signal_handler(error)


def _is_cancelled_error(error: BaseException) -> bool:
    return isinstance(error, getattr(sys.modules.get("asyncio"), "CancelledError", ()))


def _is_from_signal_handler(error: BaseException) -> bool:
    """Python runs a handler on top of whichever frame is active, and passes that frame to it as an argument."""
    for (caller, _), (frame, _) in pairwise(walk_tb(error.__traceback__)):
        names, rest, _, variables = getargvalues(frame)
        extra = variables.get(rest or "")
        if any(each is caller for each in (*map(variables.get, names), *(extra if isinstance(extra, tuple) else ()))):
            return True
    return False
