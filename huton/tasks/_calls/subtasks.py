"""Find the tasks of asyncio or trio that a workflow has started, and tell what they await."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Iterator
from contextvars import Context, ContextVar
from types import FrameType
from typing import Any, Final, cast

import trio

from huton.tasks._calls.attempt import Attempt, current_attempt
from huton.tasks._calls.runtimes import TRIO, current_runtime
from huton.tasks._calls.unwinding import Suspended

LIBRARIES: Final = ("asyncio", "trio", "anyio")

WAITS_FOR_TASKS: Final = ("wait", "_wait_for_one", "acquire", "get", "put", "join", "__aenter__", "__aexit__")
"""The functions of these libraries that wait for another task, and not for time or I/O."""

ASYNCIO_WAIT: Final = ("asyncio.tasks", "_wait")

LINEAGE_MAX: Final = 10
"""How many generations of asyncio tasks are kept. Each task of an endless chain could start the next."""

_lineage: Final[ContextVar[tuple[object, ...]]] = ContextVar("lineage", default=())

# Any, throughout this module: tasks and coroutines.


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
    """Yield the coroutines of the tasks below *main*, oldest first."""
    if isinstance(main, trio.lowlevel.Task):
        children = [task for nursery in main.child_nurseries for task in nursery.child_tasks]
        for task in sorted(children, key=lambda each: getattr(each, "_counter", 0)):
            yield task.coro
            yield from subtasks(attempt, task)
    elif attempt.coroutines is not None:
        yield from attempt.coroutines
    else:
        own = [task for task in asyncio.all_tasks() if _context_of(task).get(current_attempt) is attempt]
        yield from (task.get_coro() for task in sorted(own, key=lambda each: (len(each.get_name()), each.get_name())))


def begin_subtask(coroutine: object) -> None:
    """Report that the calling asyncio task runs *coroutine*."""
    _lineage.set((coroutine, *_lineage.get())[:LINEAGE_MAX])


def lineage() -> Iterator[object]:
    """Yield the coroutine of the calling task, and those of the tasks that are known to have started it."""
    if current_runtime() is TRIO:
        task = trio.lowlevel.current_task()
        while task.parent_nursery is not None:
            yield task.coro
            task = task.parent_nursery.parent_task
    elif (own := asyncio.current_task()) is not None:
        yield from _lineage.get() or [own.get_coro()]


def _context_of(task: Any) -> Context:
    if hasattr(task, "get_context"):
        return cast("Context", task.get_context())
    # In Python 3.11, only the garbage collector sees it.
    return next((each for each in gc.get_referents(task) if type(each) is Context), Context())


def is_busy(coroutine: Any) -> bool:
    """Return whether *coroutine* awaits time, I/O or a thread, and not the context or another task."""
    return _is_busy(coroutine) is True


def awaits_future(coroutine: Any) -> bool:
    """Return whether *coroutine* awaits a future or an async generator, so that it may or may not be busy."""
    return _is_busy(coroutine) is None


def _is_busy(coroutine: Any) -> bool | None:
    verdict: bool | None = False  # It has ended.
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        module, name = frame.f_globals.get("__name__", ""), frame.f_code.co_name
        if module.partition(".")[0] in LIBRARIES and name != "wait_for":
            return name not in WAITS_FOR_TASKS
        if module in ("huton.aio", "huton.tasks.app", "huton.tasks.run"):
            return True
        if is_huton(frame):
            return False
        coroutine, verdict = coroutine.cr_await, None
    return verdict


def unwind_collector(task: object, coroutine: Any) -> None:
    """If *task* awaits ``asyncio.wait`` or ``gather``, raise ``Suspended`` there. They could take it for an outcome."""
    while hasattr(inner := getattr(coroutine, "cr_await", None), "cr_frame"):
        coroutine = inner
    frame, waiter = getattr(coroutine, "cr_frame", None), getattr(task, "_fut_waiter", None)
    is_in_wait = frame is not None and (frame.f_globals.get("__name__"), frame.f_code.co_name) == ASYNCIO_WAIT
    if waiter is not None and not waiter.done() and (is_in_wait or type(waiter).__name__ == "_GatheringFuture"):
        waiter.set_exception(Suspended())


def is_huton(frame: FrameType) -> bool:
    """Return whether *frame* belongs to huton, and is not just a wrapper of the workflow's function."""
    module: str = frame.f_globals.get("__name__", "")
    return module.startswith("huton.") and module != "huton.tasks._calls.functions"
