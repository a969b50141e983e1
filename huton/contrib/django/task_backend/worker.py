"""The worker, which takes the jobs of a task backend's queues, runs their tasks and stores the results."""

from __future__ import annotations

import logging
import os
import secrets
import socket
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar

from django import db
from django.core.cache import close_caches
from django.tasks.base import TaskContext
from django.tasks.exceptions import TaskException
from django.tasks.signals import task_finished, task_started
from django.utils.json import normalize_json

import huton
import huton.sync
from huton.contrib.django.task_backend.backend import HutonTaskBackend, running_job
from huton.contrib.django.task_backend.records import Call, State, keys_of
from huton.contrib.django.task_backend.results import to_result

__all__ = ["Worker", "WorkerLost"]

log = logging.getLogger("huton.contrib.django.worker")

T = TypeVar("T")

TEMPORARY_ERRORS: Final = (huton.NoLeader, huton.Overloaded, huton.StorageFull, huton.OutcomeUnknown)
RETRY_INTERVAL_S: Final = 0.5

REFUND_WAIT_S: Final = 5.0
"""How long a task's previous worker has to report back after an outage. It has at most the duration of a lease."""

SIGNAL_POLL_S: Final = 0.5
"""A signal does not interrupt the main thread's wait if it arrives just before the wait, or in another thread."""

SUSPECT_REASON: Final = "the lease expired"
ALONE_FROM_ATTEMPT: Final = 3
"""``Queue.work`` runs a job alone from this attempt on, if its last try failed with ``SUSPECT_REASON``."""


class WorkerLost(TaskException):
    """A task's lease expired while it was running, because its worker died, hung or could not reach the cluster."""


class Worker:
    """Runs the tasks in *queues*, up to *concurrency* at a time from each queue.

    Attributes:
        id: the name of this worker in ``TaskResult.worker_ids``.
        stop: set this event to end ``run``.
        taken: how many jobs this worker has taken.
    """

    def __init__(self, backend: HutonTaskBackend, queues: Sequence[str], concurrency: int, grace: float) -> None:
        self.id: Final = f"{socket.gethostname()}-{os.getpid()}-{secrets.token_hex(2)}"
        self.stop: Final = threading.Event()
        self.taken = 0
        self._backend: Final = backend
        self._queues: Final = [backend.huton_options.queue_name(name) for name in queues]
        self._concurrency: Final = concurrency
        self._grace: Final = grace
        self._node: Final = backend.get_node()
        self._lock: Final = threading.Lock()
        self._running: Final[set[_Delivery]] = set()

    def run(self, burst: bool = False) -> int:
        """Run tasks until ``stop`` is set or, with *burst*, until no task is ready.

        Returns:
            How many tasks were still running after the grace period. Other workers can now take them, so the process
            should exit: their threads cannot be stopped.
        """
        while True:
            before = self.taken
            self._work_on_all_queues(burst)
            # In a burst, a task may have added another one to a queue that was already empty.
            if self.stop.is_set() or self.taken == before:
                break
        with self._lock:
            unfinished = list(self._running)
        for delivery in unfinished:
            delivery.abandon()
        return len(unfinished)

    def _work_on_all_queues(self, burst: bool) -> None:
        errors: list[BaseException] = []

        def work(name: str) -> None:
            try:
                self._node.queue(name).work(
                    self._handle, concurrency=self._concurrency, stop=self.stop, grace=self._grace, burst=burst
                )
            except BaseException as error:
                errors.append(error)
                self.stop.set()

        threads = [threading.Thread(target=work, args=(name,), name=name, daemon=True) for name in self._queues]
        for thread in threads:
            thread.start()
        for thread in threads:
            while thread.is_alive():
                thread.join(SIGNAL_POLL_S)
        if errors:
            raise errors[0]

    def _handle(self, job: huton.sync.Job[bytes]) -> None:
        delivery = _Delivery(self._backend, self._node, self.id, job)
        with self._lock:
            self.taken += 1
            self._running.add(delivery)
        # Django does the same around each request.
        db.reset_queries()
        db.close_old_connections()
        running_job.set(job.token)
        try:
            delivery.run()
        except huton.LeaseLost:
            log.warning("%s lost its lease, so this worker cannot store its result", delivery)
        finally:
            with self._lock:
                self._running.remove(delivery)
            db.close_old_connections()
            close_caches()


class _Delivery:
    """One delivery of a task's job to this worker. The job's lease fences the writes to the task's state."""

    def __init__(
        self, backend: HutonTaskBackend, node: huton.sync.Node, worker_id: str, job: huton.sync.Job[bytes]
    ) -> None:
        self._backend: Final = backend
        self._options: Final = backend.huton_options
        self._node: Final = node
        self._bucket: Final = node.bucket(self._options.bucket)
        self._worker_id: Final = worker_id
        self._job: Final = job
        self._id: Final = job.value[:32].decode(errors="replace")
        self._call_key, self._state_key = keys_of(self._id)
        self._attempt = job.attempt
        self._call: Call | None = None
        self._started: State | None = None

    def __str__(self) -> str:
        name = "task" if self._call is None else self._call.path
        return f"{name}[{self._id}]".encode("unicode_escape").decode()

    def run(self) -> None:
        """Run the task if it is due, and store its outcome. Raises ``LeaseLost`` if the job's lease has ended."""
        entries = self._persist(partial(self._bucket.get_many, [self._call_key, self._state_key]))
        try:
            if entries[0] is None or entries[1] is None:
                raise ValueError(f"its records are missing from the bucket {self._options.bucket!r}")
            call, state = Call.decode(entries[0].value), State.decode(entries[1].value)
        except ValueError as error:
            log.error("%s cannot run: %s", self, error)
            self._job.fail(str(error))
            return
        self._call = call
        if state.is_finished:
            return
        if call.run_after is not None and (early := call.run_after - time.time()) > 0:
            self._job.retry(delay=early)  # This machine's clock is behind the clock that computed the delay.
            return
        if state.status == "RUNNING" and not self._was_released(state):
            try:
                raise WorkerLost(f"the worker {state.worker_ids[-1]} stopped renewing the task's lease")
            except WorkerLost as error:
                state = state.with_error(error)
                tries, kinds = self._options.tries, [kind for kind, _ in state.errors]
                # Another task may have killed the worker, unless this one was running alone after an earlier loss.
                if len(kinds) >= tries and (tries == 1 or kinds[-2] == kinds[-1]):
                    self._fail(call, state, error)
                    return
                if len(kinds) + 1 >= tries and self._job.attempt < ALONE_FROM_ATTEMPT:
                    self._job.retry(0, reason=SUSPECT_REASON)  # The queue does not know that this try is the last.
                    return
                log.warning("%s runs again: %r", self, error)
        self._execute(call, state)

    def _was_released(self, state: State) -> bool:
        """Return whether the worker that stored *state* has released the job, which then repeats its attempt number.

        After an outage, this worker may have taken the job just before that release arrives.
        """
        queue = self._node.queue(self._job.queue)
        deadline = time.monotonic() + min(REFUND_WAIT_S, self._options.lease)
        while self._attempt == state.delivery + 1 and time.monotonic() < deadline:
            time.sleep(RETRY_INTERVAL_S)
            if (stored := self._persist(partial(queue.get, self._job.id))) is not None:
                self._attempt = stored.attempts
        return self._attempt <= state.delivery

    def abandon(self) -> None:
        """After the job was released, mark its task as ready, unless the task's state has changed since it started."""
        log.warning("%s did not finish within the grace period, and will run again", self)
        if (state := self._started) is not None:
            with suppress(huton.RequestError):
                [entry] = self._bucket.get_many([self._state_key])
                if entry is not None and entry.value == state.encode():
                    self._bucket.compare_and_set(
                        entry.key, state.ready().encode(), expected_revision=entry.mod_revision
                    )

    def _execute(self, call: Call, before: State) -> None:
        state = self._started = before.started(self._worker_id, self._attempt, time.time())
        # This precedes the task's import, so that an import that kills the process also counts as a try.
        self._store(state)
        log.info("%s started (attempt %d)", self, len(state.worker_ids))
        began = time.monotonic()
        try:
            result = to_result(self._backend.alias, self._id, call, state)
            task_started.send_robust(type(self._backend), task_result=result)
            context = [TaskContext(task_result=result)] if result.task.takes_context else []
            returned = result.task.call(*context, *result.args, **result.kwargs)
        except BaseException as error:  # Includes SystemExit, which must end only the task.
            if self._options.tries > 1 and _is_refusal(error):
                self._store(before.ready())
                raise  # ``Queue.work`` delivers the job again later.
            state = state.with_error(error)
            if isinstance(error, self._options.retry_on) and len(state.errors) < self._options.tries:
                self._store(state.ready())
                self._job.retry()
                log.warning("%s will be retried after %s", self, _describe(error))
            else:
                self._fail(call, state, error)
            return
        try:
            succeeded = State.decode(state.succeeded(normalize_json(returned), time.time()).encode())
            self._finish(succeeded)
        except (TypeError, ValueError, RecursionError, huton.InvalidRequest, huton.ValueTooLarge) as error:
            error.add_note("The task returned, but its return value cannot be stored as JSON.")
            self._fail(call, state.with_error(error), error)
        else:
            log.info("%s succeeded in %.3f s", self, time.monotonic() - began)
            self._send_finished(call, succeeded)

    def _fail(self, call: Call, state: State, error: BaseException) -> None:
        """Finish the task as failed. Call this while handling *error*: Django's receiver logs ``sys.exc_info()``."""
        state = state.failed(time.time())
        self._finish(state)
        log.error("%s failed with %s", self, _describe(error), exc_info=error)
        self._send_finished(call, state)

    def _store(self, state: State) -> None:
        self._persist(partial(self._bucket.set, self._state_key, state.encode(), holding=self._job.token))

    def _finish(self, state: State) -> None:
        """Store the final *state*, start the result's TTL and acknowledge the job, in one transaction."""
        data, ttl = state.encode(), self._options.result_ttl

        def write(transaction: huton.sync.Transaction) -> None:
            bucket = transaction.bucket(self._options.bucket)
            bucket.set(self._state_key, data, ttl=ttl)
            if ttl is not None:
                bucket.expire(self._call_key, ttl)

        try:
            self._persist(partial(self._node.transact, write, finishing=self._job))
        except huton.LeaseLost:
            # An earlier request may have committed without a reply, and thereby ended the lease.
            if self._bucket.get(self._state_key) != data:
                raise

    def _persist(self, request: Callable[[], T]) -> T:
        """Repeat *request* during an outage, for as long as the lease lasts. An outage must not fail the task."""
        while True:
            try:
                return request()
            except TEMPORARY_ERRORS as error:
                log.warning("%s is waiting for huton: %s", self, error)
            time.sleep(RETRY_INTERVAL_S)
            self._job.check()

    def _send_finished(self, call: Call, state: State) -> None:
        result = to_result(self._backend.alias, self._id, call, state)
        task_finished.send_robust(type(self._backend), task_result=result)


def _is_refusal(error: BaseException) -> bool:
    """Return whether *error* says that huton was unavailable or full, which is not the task's fault."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_refusal, error.exceptions))
    return isinstance(error, TEMPORARY_ERRORS) or isinstance(error.__cause__, TEMPORARY_ERRORS)


def _describe(error: BaseException) -> str:
    """Return the class and the message of *error* as one short line."""
    try:
        return f"{type(error).__name__}: {str(error)[:200]!r}"
    except Exception:
        return type(error).__name__
