"""Find the tasks of asyncio or trio that a workflow has started, and tell what they await."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any, Final

import trio

from huton.tasks.attempt import Attempt, current_attempt
from huton.tasks.runtimes import TRIO, current_runtime

__all__ = ["is_busy", "may_have_subtasks", "subtasks"]

LIBRARIES: Final = ("asyncio", "trio", "anyio")

WAITS_FOR_TASKS: Final = ("wait", "_wait_for_one", "acquire", "get", "put", "join", "__aenter__", "__aexit__")
"""The functions of these libraries that wait for another task, and not for time or I/O."""

# Any, throughout this module: coroutines and generators.


async def may_have_subtasks(attempt: Attempt) -> bool:
    """Return False only if the calling task has no subtask that is about to call the context."""
    if current_runtime() is TRIO:
        return bool(trio.lowlevel.current_task().child_nurseries)
    if attempt.coroutines is not None:
        return bool(attempt.coroutines)
    for _ in range(2):  # A new task may only start further ones.
        await asyncio.sleep(0)
    return False


def subtasks(attempt: Attempt, main: object) -> Iterator[Any]:
    """Yield the coroutines of the tasks below *main*. Python 3.11 hides them in an application's asyncio loop."""
    if isinstance(main, trio.lowlevel.Task):
        for task in (task for nursery in main.child_nurseries for task in nursery.child_tasks):
            yield task.coro
            yield from subtasks(attempt, task)
    elif attempt.coroutines is not None:
        yield from attempt.coroutines
    elif hasattr(main, "get_context"):
        tasks: set[Any] = asyncio.all_tasks()
        yield from (task.get_coro() for task in tasks if task.get_context().get(current_attempt) is attempt)


def is_busy(coroutine: Any) -> bool:
    """Return whether *coroutine* awaits time, I/O or a thread, and not the context or another task."""
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        module, name = frame.f_globals.get("__name__", ""), frame.f_code.co_name
        if module.partition(".")[0] in LIBRARIES and name != "wait_for":
            return name not in WAITS_FOR_TASKS
        if module in ("huton.aio", "huton.tasks.app", "huton.tasks.run"):
            return True
        if module.startswith("huton.") and module != "huton.tasks.functions":
            return False
        coroutine = coroutine.cr_await
    return False
