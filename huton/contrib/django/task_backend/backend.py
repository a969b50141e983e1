"""``HutonTaskBackend``, which enqueues Django's tasks and reads their results."""

from __future__ import annotations

import re
import time
import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cached_property
from typing import Any, Final

from django.apps import apps
from django.core import checks
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import Task, TaskResult
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils.json import normalize_json

import huton
import huton.aio
import huton.sync
from huton.contrib.django.task_backend.options import CENTURY_S, TaskOptions, parse_task_options
from huton.contrib.django.task_backend.records import Call, State, keys_of
from huton.contrib.django.task_backend.results import find_task, to_result

__all__ = ["HutonTaskBackend", "running_job"]

JOB_TRIES: Final = 1_000_000
"""The tries of each job in huton's queue.

The worker applies the option ``tries`` itself. If the queue did, a job whose last lease expired would become a dead
letter without any worker learning of it, and its result would stay RUNNING.
"""

RESULT_ID: Final = re.compile(r"[0-9a-f]{32}")

READY: Final = State(status="READY")

running_job: Final[ContextVar[huton.JobToken | None]] = ContextVar("running_job", default=None)
"""The token of the task that the caller is part of. With it, a task can enqueue others in a nearly full store."""

_parsed: Final[dict[str, tuple[Mapping[str, Any], TaskOptions]]] = {}
"""The latest settings of each alias, with their options. Under ASGI, Django creates a backend for each request."""

# Any, throughout this module: the site's settings, and the arguments of tasks.


class HutonTaskBackend(BaseTaskBackend):
    """Stores tasks and their results in a huton data directory or cluster. ``manage.py huton_worker`` runs them.

    Calls raise the errors of ``Node.transaction``, such as ``NoLeader`` without a quorum. After ``OutcomeUnknown``, the
    task may have been enqueued.
    """

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        self._params = params

    @cached_property
    def huton_options(self) -> TaskOptions:
        """The validated settings. Raises ``ImproperlyConfigured`` if one is invalid."""
        known = _parsed.get(self.alias)
        if known is None or known[0] is not self._params:
            known = _parsed[self.alias] = (self._params, parse_task_options(self._params))
        return known[1]

    def get_node(self) -> huton.sync.Node:
        """Return the backend's node. The whole process shares it, so do not close it."""
        return self.huton_options.nodes.get()

    async def aget_node(self) -> huton.aio.Node:
        """Like ``get_node``, but return the node with the asyncio API."""
        return huton.aio.Node.from_sync(await self.huton_options.nodes.aget())

    def enqueue(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult:
        """Store the task's job and its result in one transaction.

        Raises:
            InvalidTask: a worker could not import the task, or Django's validation rejects it.
            TypeError, ValueError: an argument is not JSON.
            InvalidRequest: the arguments are too large.
        """
        result_id, call = uuid.uuid4().hex, self._to_call(task, args, kwargs)
        node = self.get_node()
        try:
            with node.transaction() as transaction:
                self._store(transaction, result_id, call)
        except huton.StorageFull as error:
            with _as_running_job(error) as token, node.transaction(holding=token) as transaction:
                self._store(transaction, result_id, call)
        result = to_result(self.alias, result_id, call, READY)
        task_enqueued.send(type(self), task_result=result)
        return result

    async def aenqueue(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult:
        """See ``enqueue``."""
        result_id, call = uuid.uuid4().hex, self._to_call(task, args, kwargs)
        node = await self.aget_node()
        try:
            async with node.transaction() as transaction:
                self._store(transaction, result_id, call)
        except huton.StorageFull as error:
            with _as_running_job(error) as token:
                async with node.transaction(holding=token) as transaction:
                    self._store(transaction, result_id, call)
        result = to_result(self.alias, result_id, call, READY)
        await task_enqueued.asend(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        """Return a task's current result. Raises ``TaskResultDoesNotExist`` if the id is unknown or has expired."""
        keys = _checked_keys(result_id)
        return self._to_result(result_id, self.get_node().bucket(self.huton_options.bucket).get_many(keys))

    async def aget_result(self, result_id: str) -> TaskResult:
        """See ``get_result``."""
        keys, node = _checked_keys(result_id), await self.aget_node()
        return self._to_result(result_id, await node.bucket(self.huton_options.bucket).get_many(keys))

    def check(self, **_: object) -> list[checks.CheckMessage]:
        """Warn if the application is not installed. If it is, it runs the other checks."""
        if apps.is_installed("huton.contrib.django"):
            return []
        problem = "The command huton_worker is not available, and the backend's settings are not checked."
        hint = "Add 'huton.contrib.django' to INSTALLED_APPS."
        return [checks.Warning(problem, hint, f"TASKS[{self.alias!r}]", "huton.W005")]

    def _to_call(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Call:
        self.validate_task(task)
        module, name = task.func.__module__, task.func.__qualname__
        find_task(module, name)  # Fail here, and not later in a worker.
        try:
            self.huton_options.queue_name(task.queue_name)
        except ValueError as error:
            raise InvalidTask(str(error)) from None
        now, run_after = time.time(), None if task.run_after is None else task.run_after.timestamp()
        if run_after is not None and run_after > now + CENTURY_S:
            raise InvalidTask(f"expected run_after within 100 years, got {task.run_after}")
        call = Call(
            module=module,
            name=name,
            args=normalize_json(args),
            kwargs=normalize_json(kwargs),
            queue_name=task.queue_name,
            priority=int(task.priority),
            run_after=None if run_after is None else max(run_after, 0),  # datetime.min does not survive a conversion.
            enqueued_at=now,
        )
        return Call.decode(
            call.encode()
        )  # The caller's result shows what the task gets, such as keys that are strings.

    def _store(self, transaction: huton.sync.Transaction | huton.aio.Transaction, result_id: str, call: Call) -> None:
        options, (call_key, state_key) = self.huton_options, keys_of(result_id)
        transaction.bucket(options.bucket).set_many({call_key: call.encode(), state_key: READY.encode()})
        queue = transaction.queue(
            options.queue_name(call.queue_name), lease=options.lease, tries=JOB_TRIES, backoff=options.backoff
        )
        delay = 0 if call.run_after is None else max(0, call.run_after - call.enqueued_at)
        queue.put(result_id.encode(), delay=delay, priority=call.priority)

    def _to_result(self, result_id: str, entries: Iterable[huton.KeyValue | None]) -> TaskResult:
        call, state = entries
        if call is None or state is None:
            raise TaskResultDoesNotExist(result_id)
        return to_result(self.alias, str(result_id), Call.decode(call.value), State.decode(state.value))


@contextmanager
def _as_running_job(refusal: huton.StorageFull) -> Iterator[huton.JobToken]:
    """Provide the running task's token for a second attempt. Raise *refusal* if there is no valid one."""
    if (token := running_job.get()) is None:
        raise refusal
    try:
        yield token
    except huton.LeaseLost:  # For example, the running task belongs to another store.
        raise refusal from None


def _checked_keys(result_id: object) -> tuple[str, str]:
    """Return the keys for *result_id*, which often comes from a URL."""
    if not RESULT_ID.fullmatch(str(result_id)):
        raise TaskResultDoesNotExist(result_id)
    return keys_of(str(result_id))
