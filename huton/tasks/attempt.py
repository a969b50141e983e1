"""``Attempt``: one call of a task's function in a worker, and the fenced writes that it makes."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import partial
from typing import Final, TypeVar

import attrs

import huton
from huton.runs.records import State, Step, StepKind
from huton.runs.store import RunStore
from huton.tasks.connection import RETRY_INTERVAL_S, TEMPORARY_ERRORS, Connection
from huton.tasks.runtimes import Runtime

__all__ = ["Attempt", "Suspended", "current_attempt", "log"]

log: Final = logging.getLogger("huton.tasks")

T = TypeVar("T")


class Suspended(BaseException):
    """Unwinds a task's function, which must wait or has lost its run. It bypasses ``except Exception``."""


@attrs.define(eq=False)
class Attempt:
    """The worker's side of the run *id*, while it holds the lease *token*.

    Attributes:
        is_over: whether the function must do nothing more.
        is_lost: whether the run was cancelled, or the lease has ended.
        was_delayed: whether a request had to be repeated because huton was unavailable or full.
        wait: the kind and name of the step that the function must wait for, and for how many seconds at most.
        failures: the steps that have failed. They are saved only if the function carries on regardless.
        final_errors: the errors that every try would raise again, each with the saved step that causes it, if any.
    """

    connection: Connection
    id: str
    token: huton.JobToken
    name: str = "task"
    logger: logging.Logger = log
    is_over: bool = False
    is_lost: bool = False
    was_delayed: bool = False
    wait: tuple[StepKind, str, float | None] | None = None
    failures: list[Step] = attrs.Factory(list)
    final_errors: list[tuple[BaseException, Step | None]] = attrs.Factory(list)

    def __str__(self) -> str:
        return f"{self.name}[{self.id}]"

    def own(self, state: State | None) -> State:
        """Return the stored *state* if this attempt may change it. Otherwise raise ``LeaseLost``."""
        if state is None or state.status != "RUNNING" or state.fence != self.token.fence:
            raise huton.LeaseLost(f"{self} no longer runs in this worker")
        return state

    async def persist(self, runtime: Runtime, request: Callable[[], Awaitable[T]]) -> T:
        """Repeat *request* until huton answers it, because an outage must not fail the task."""
        last_kind = None
        while True:
            try:
                return await request()
            except TEMPORARY_ERRORS as error:
                if type(error) is not last_kind:
                    self.logger.warning("%s is waiting for huton: %s", self, error)
                last_kind = type(error)
                self.was_delayed |= not isinstance(error, huton.Conflict)
            await runtime.sleep(RETRY_INTERVAL_S)

    async def commit(self, runtime: Runtime, change: Callable[[RunStore], T]) -> T:
        """Commit *change*, which must be idempotent, or raise ``LeaseLost``."""
        return await self.persist(runtime, partial(self.connection.transact, runtime, change, self.token))

    async def commit_from_task(self, runtime: Runtime, change: Callable[[RunStore], T]) -> T:
        """Like ``commit``, but unwind the task's function if the run is lost."""
        try:
            return await self.commit(runtime, change)
        except huton.LeaseLost:
            self.is_over = self.is_lost = True
            raise Suspended from None

    def save_failures(self, store: RunStore) -> None:
        self.own(store.state(self.id))
        for step in self.failures:
            store.save_step(self.id, step)


current_attempt: Final[ContextVar[Attempt | None]] = ContextVar("current_attempt", default=None)
"""The attempt that the calling code is part of."""
