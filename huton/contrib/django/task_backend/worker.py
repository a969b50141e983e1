"""How the worker of ``huton.tasks`` runs Django's tasks: with Django's signals, and the backend's rules for retries."""

from __future__ import annotations

import os
import secrets
import socket
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property, partial
from typing import Any, Final

import attrs
from asgiref.sync import iscoroutinefunction, sync_to_async
from django import db
from django.core.cache import close_caches
from django.tasks.base import TaskContext
from django.tasks.exceptions import InvalidTask, TaskException
from django.tasks.signals import task_enqueued, task_finished, task_started
from django.utils.json import normalize_json

from huton._runtime.runs.records import Call, State, index_prefix, keys_of
from huton._runtime.runs.store import RunStore
from huton._util.system.loggers import get_logger
from huton.contrib.django.task_backend.backend import HutonTaskBackend, running_job
from huton.contrib.django.task_backend.results import find_task, to_result
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.connection import RETRY_INTERVAL_S, TEMPORARY_ERRORS, Connection
from huton.tasks._calls.loops import AttemptExecutor
from huton.tasks._calls.runtimes import BLOCKING, Runtime, complete
from huton.tasks._calls.supervisor import Function
from huton.tasks._worker.application import SCHEDULED, Application, Delivery, Outcome, Schedule, growing_delay

log = get_logger("huton.contrib.django.worker")


REFUND_WAIT_S: Final = 5.0
"""How long a task's previous worker has to report back after an outage. It has at most the duration of a lease."""

INDEX_PAGE: Final = 200


class WorkerLost(TaskException):  # Stored results refer to this class by its path.
    """The process that was running a task died, hung or could not reach the cluster."""


class BackendTasks(Application):
    """Serves the tasks of *backend*. Raises ``ImproperlyConfigured`` if a setting is invalid.

    See ``Application`` for the methods.
    """

    blocks = True

    def __init__(self, backend: HutonTaskBackend) -> None:
        super().__init__(Connection(backend.get_node, backend.huton_options.bucket, {}), log)
        self._backend: Final = backend
        self._options: Final = backend.huton_options
        self._worker_id: Final = f"{socket.gethostname()}-{os.getpid()}-{secrets.token_hex(2)}"
        # Why each task failed to import at its last delivery. A transaction must not import anything.
        self._unknown: Final[dict[str, str]] = {}

    def worker_id(self) -> str:
        return self._worker_id

    def queues(self) -> Collection[str]:
        return set(self._backend.queues)

    def queue_of(self, call: Call) -> str | None:
        allowed = self._backend.queues
        with suppress(InvalidTask):
            queue = find_task(call.module, call.name).queue_name
            # If all queues are allowed, one that the caller has chosen is still valid.
            if queue in allowed if allowed else call.is_on_declared_queue:
                return str(queue)
        return None

    @cached_property
    def _periodic_calls(self) -> dict[str, Call]:
        return {name: self._backend._periodic_call(name) for name in self._options.periodic}

    def schedules(self) -> Mapping[str, Schedule]:
        periodic = self._options.periodic
        return {
            name: Schedule(call.queue_name, call.priority, periodic[name].schedule, periodic[name].overlap)
            for name, call in self._periodic_calls.items()
        }

    def enqueue(
        self, store: RunStore, schedule: str, key: str, _slot: float | None, _spans: ExitStack, /
    ) -> tuple[str, Call]:
        call = attrs.evolve(self._periodic_calls[schedule], enqueued_at=store.now)
        if store.state(key) is None:
            self._backend._store(store.transaction, key, call)
        return key, call

    # ------------------------------------------------------------------ a try

    def around(self, delivery: Delivery, execute: Callable[[Delivery], Outcome]) -> Outcome:
        running_job.set(delivery.token)
        with _like_a_request():
            if delivery.data.startswith(SCHEDULED):
                return execute(delivery)
            run_id = _printable(delivery.data[:32].decode(errors="replace"))
            attempt = Attempt(self.connection, run_id, delivery.token, log)
            try:
                call, state = _persist(attempt, partial(self._read, run_id))
            except ValueError as error:
                log.error("%s cannot run: %s", attempt, error)
                return Outcome("reject", str(error))
            try:
                find_task(call.module, call.name)
                self._unknown.pop(call.path, None)
            except InvalidTask as error:
                self._unknown[call.path] = _printable(str(error))
            return execute(self._after_refund(attempt, delivery, state))

    def _read(self, run_id: str) -> tuple[Call, State]:
        """Return a task's records. Raises ``ValueError`` if they are missing or damaged."""
        call, state = self.connection.node().bucket(self._options.bucket).get_many(keys_of(run_id))
        if call is None or state is None:
            raise ValueError(f"its records are missing from the bucket {self._options.bucket!r}")
        return Call.decode(call.value), State.decode(state.value)

    def _after_refund(self, attempt: Attempt, delivery: Delivery, state: State) -> Delivery:
        """Return *delivery* with its final attempt number.

        After an outage, this worker may have taken the job just before the previous one releases it.
        """
        deadline = time.monotonic() + min(REFUND_WAIT_S, self._options.lease)
        queue = self.connection.node().queue(delivery.token.name)
        while state.status == "RUNNING" and delivery.attempt == state.delivery + 1 and time.monotonic() < deadline:
            time.sleep(RETRY_INTERVAL_S)
            if (stored := _persist(attempt, partial(queue.get, delivery.token.id))) is not None:
                delivery = attrs.evolve(delivery, attempt=stored.attempts)
        return delivery

    def postponement(self, run_id: str, call: Call, now: float) -> float | None:
        if call.run_after is not None and call.run_after > now:
            return call.run_after - now  # This machine's clock is behind the one that computed the delay.
        waited = max(0, now - max(call.enqueued_at, call.run_after or 0))
        if (reason := self._unknown.get(call.path)) is None or waited >= self._options.unknown_task_wait:
            return None
        delay = growing_delay(waited)  # A deployment may still bring the task.
        log.warning("%s[%s] is postponed for %.0f s: %s", _printable(call.path), run_id, delay, reason)
        return delay

    def configure(self, call: Call, state: State) -> State:
        return self._options.apply(call, state)

    async def bind(self, _runtime: Runtime, attempt: Attempt, call: Call, state: State, has_loop: bool, /) -> Function:
        result, thread = to_result(self._backend.alias, attempt.id, call, state), threading.current_thread()
        task = result.task
        args = [TaskContext(task_result=result), *result.args] if task.takes_context else result.args

        def function() -> object:
            try:
                task_started.send_robust(type(self._backend), task_result=result)
                return task.call(*args, **result.kwargs)
            finally:
                if threading.current_thread() is not thread:
                    db.connections.close_all()
                    close_caches()

        if not has_loop and not iscoroutinefunction(task.func):
            return Function(function, is_async=False)
        # As with a request under ASGI, synchronous code has one thread, and async code runs in the loop.
        in_loop = sync_to_async(function, thread_sensitive=False, executor=AttemptExecutor())
        return Function(in_loop, is_async=True, own_loop=call.path in self._options.own_loop)

    def dump_result(self, attempt: Attempt, call: Call, value: object) -> Any:  # all results are JSON
        return normalize_json(value)

    def may_retry(self, error: BaseException) -> bool:
        try:
            return isinstance(error, WorkerLost) or bool(self._options.retry_if(error))
        except Exception:
            log.exception("retry_if has failed, so the task keeps its tries")
            return True

    def refund(self, state: State) -> State:
        return attrs.evolve(state, worker_ids=state.worker_ids[:-1])  # Django counts the attempts by this list.

    def lost_error(self, message: str) -> Exception:
        return WorkerLost(message)

    # ------------------------------------------------------------------ notifications

    def on_start(self) -> None:
        """Delete the index entries of the tasks that a worker of version 0.3 has finished. They are the oldest ones."""
        bucket = self.connection.node().bucket(self.connection.bucket)
        with suppress(*TEMPORARY_ERRORS):
            for status in ("ready", "running"):
                while keys := [entry.key.decode() for entry in bucket.scan(index_prefix(status), limit=INDEX_PAGE)]:
                    if not (stale := [key for key in keys if _is_unindexed(bucket.get(keys_of(key[-32:])[1]))]):
                        break
                    bucket.delete(*stale)

    def on_enqueued(self, run_id: str, call: Call) -> None:
        result = to_result(self._backend.alias, run_id, call, State(status="READY"))
        task_enqueued.send_robust(type(self._backend), task_result=result)

    def has_finish_receivers(self) -> bool:
        return len(task_finished.receivers) > 1  # Django has one of its own, which logs.

    def on_finished(self, run_id: str, call: Call, state: State, error: BaseException | None) -> None:
        result = to_result(self._backend.alias, run_id, call, State.decode(state.encode()))
        send = partial(task_finished.send_robust, type(self._backend), task_result=result)
        with _like_a_request():
            if error is None:
                send()
                return
            try:
                raise error
            except BaseException:  # Django's receiver logs ``sys.exc_info()``.
                send()


@contextmanager
def _like_a_request() -> Iterator[None]:
    """Look after the thread's connections, as Django does around each request."""
    db.reset_queries()
    db.close_old_connections()
    try:
        yield
    finally:
        db.close_old_connections()
        close_caches()


def _persist[T](attempt: Attempt, request: Callable[[], T]) -> T:
    return complete(attempt.persist(BLOCKING, partial(BLOCKING.offload, request)))


def _is_unindexed(record: bytes | None) -> bool:
    with suppress(ValueError):
        return record is None or ((state := State.decode(record)).is_finished and not state.queue)
    return False


def _printable(text: str) -> str:
    return text.encode("unicode_escape").decode()
