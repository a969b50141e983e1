"""``HutonTaskBackend``, which enqueues Django's tasks and reads their results."""

from __future__ import annotations

import time
import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cached_property
from typing import Any, Final

from django.apps import apps
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import Task, TaskResult
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils.json import normalize_json

import huton
import huton.aio
import huton.sync
from huton._api.bridge.speculation import CannotSpeculate, Known, SpeculativeTransaction
from huton._runtime.backend.simulation_hook import report_failure_read
from huton._runtime.runs.records import RUN_ID, Call, State, keys_of
from huton._runtime.runs.store import RunStore
from huton.contrib.django.task_backend.options import CENTURY_S, TaskOptions, parse_task_options
from huton.contrib.django.task_backend.results import find_task, to_result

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

    A task that no worker can import is postponed by 1 to 60 seconds at a time, without using a try; ``get_result``
    still works for it. A task that has lost ``tries`` workers is marked as failed within about 10 seconds. After an
    outage, a worker waits up to 5 seconds, and at most one lease, for a task's previous worker to release it. If
    results fill the store, workers wait until some expire.

    A traceback is shortened to 8,000 characters, and only a task's last five errors keep more than their last 200.
    ``run_after`` is at most 100 years ahead, and includes the time for which the node was not running.

    A periodic task gets its queue and priority from its decorator. A worker with an invalid cron expression does not
    start. The worker logs the exceptions of signal receivers. It logs to standard error if ``LOGGING`` has no handler
    for ``huton.contrib.django.worker``, and only warnings and errors with ``--verbosity 0``.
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
            if (speculative := self._speculate(node, result_id, call)) is None or not speculative.commit():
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
            if (speculative := self._speculate(node, result_id, call)) is None or not await speculative.acommit():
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
        declared = find_task(module, name)  # Fail here, and not later in a worker.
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
            is_on_declared_queue=task.queue_name == declared.queue_name or None,
        )
        # The caller's result shows what the task gets, such as keys that are strings.
        return Call.decode(call.encode())

    def _periodic_call(self, name: str) -> Call:
        """Return a call of the periodic task *name*, or raise ``ImproperlyConfigured``."""
        periodic = self.huton_options.periodic[name]
        try:
            return self._to_call(_task_at(periodic.task), periodic.args, periodic.kwargs)
        except (InvalidTask, TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"OPTIONS: periodic: {name}: {error}") from error

    def _check_tasks(self) -> None:
        """Raise ``ImproperlyConfigured`` unless the tasks that the settings name exist."""
        for name in self.huton_options.periodic:
            self._periodic_call(name)
        for option in ("time_limits", "own_loop"):
            for path in getattr(self.huton_options, option):
                try:
                    defined = _task_at(path).module_path
                except InvalidTask as error:
                    raise ImproperlyConfigured(f"OPTIONS: {option}: {error}") from error
                if defined != path:
                    raise ImproperlyConfigured(f"OPTIONS: {option}: expected the path {defined}, got {path}")

    def _speculate(
        self, node: huton.sync.Node | huton.aio.Node, result_id: str, call: Call
    ) -> SpeculativeTransaction | None:
        """Return a speculative transaction that stores *call*, or None if that needs an ordinary one."""
        speculative = SpeculativeTransaction(node, self.huton_options.bucket, Known(f"{result_id}/"))
        try:
            speculative.run(lambda each: self._store(each, result_id, call))
        except CannotSpeculate:
            return None
        return speculative

    def _store(self, transaction: object, result_id: str, call: Call) -> None:
        options = self.huton_options
        delay = 0 if call.run_after is None else max(0, call.run_after - call.enqueued_at)
        store = RunStore(transaction, options.bucket, call.enqueued_at)
        store.create(result_id, call, options.apply(call, READY), delay)

    def _to_result(self, result_id: str, entries: Iterable[huton.KeyValue | None]) -> TaskResult:
        call, state = entries
        if call is None or state is None:
            raise TaskResultDoesNotExist(result_id)
        result = to_result(self.alias, str(result_id), Call.decode(call.value), State.decode(state.value))
        if result.errors:
            report_failure_read(result.id)
        return result


def _task_at(path: str) -> Task:
    module, _, name = path.rpartition(".")
    return find_task(module, name)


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
    if not RUN_ID.fullmatch(str(result_id)):
        raise TaskResultDoesNotExist(result_id)
    return keys_of(str(result_id))
