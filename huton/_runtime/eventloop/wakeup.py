"""Two lightweight ways to wake a trio task: an auto-resetting event, and a callback that delivers a result."""

from __future__ import annotations

import trio

from huton.errors import HutonError


class Wakeup:
    """An auto-resetting event for a single waiter. Several ``set`` calls before ``wait`` returns count as one.

    A task that processes *all* pending work after each ``wait`` misses nothing, and wakes once per batch.
    """

    def __init__(self) -> None:
        self._is_set = False
        self._waiter: trio.lowlevel.Task | None = None

    def set(self) -> None:
        """Wake the waiting task, or make the next ``wait`` return immediately."""
        self._is_set = True
        if self._waiter is not None:
            task, self._waiter = self._waiter, None
            trio.lowlevel.reschedule(task)

    async def wait(self) -> None:
        """Wait until ``set`` has been called since the previous ``wait`` returned. Always yields to other tasks."""
        if self._is_set:
            await trio.lowlevel.checkpoint()
        else:
            assert self._waiter is None, "only one task may wait"
            self._waiter = trio.lowlevel.current_task()
            await trio.lowlevel.wait_task_rescheduled(self._abort)
        self._is_set = False

    def _abort(self, _: object) -> trio.lowlevel.Abort:
        self._waiter = None
        return trio.lowlevel.Abort.SUCCEEDED


class TaskWaiter:
    """A callback for a request's result, on which a trio task can wait. It wakes the task that created it."""

    __slots__ = ("_result", "_task")

    def __init__(self) -> None:
        self._task: trio.lowlevel.Task | None = trio.lowlevel.current_task()
        self._result: bytes | HutonError = b""

    def __call__(self, result: bytes | HutonError) -> None:
        if self._task is not None:
            self._result = result
            trio.lowlevel.reschedule(self._task)

    async def wait(self) -> bytes:
        """Wait for the request's result and return it, or raise its error."""
        await trio.lowlevel.wait_task_rescheduled(self._abort)
        if isinstance(self._result, HutonError):
            raise self._result
        return self._result

    def _abort(self, _: object) -> trio.lowlevel.Abort:
        self._task = None
        return trio.lowlevel.Abort.SUCCEEDED
