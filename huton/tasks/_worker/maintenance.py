"""What every worker does beside its jobs: it runs the schedules, and looks after the runs that no job would reach."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from contextvars import copy_context
from functools import partial
from typing import Final

import attrs

import huton
import huton.sync
from huton._runtime.runs import trees
from huton._runtime.runs.limiters import Limiter
from huton._runtime.runs.records import (
    UNFINISHED,
    Call,
    State,
    busy_key,
    describe_error,
    index_prefix,
    keys_of,
    parse_job_value,
    pending_key,
)
from huton._runtime.runs.slot_records import slot_key, ticket_key
from huton._runtime.runs.store import RunStore
from huton.tasks._calls.connection import TEMPORARY_ERRORS
from huton.tasks._calls.runtimes import BLOCKING, complete
from huton.tasks._worker.application import SCHEDULED, Application, Delivery, Outcome
from huton.tasks._worker.migration import Declarations
from huton.tasks._worker.presence import presence
from huton.tasks._worker.schedules import Schedules, try_scheduled
from huton.tasks.run import DEAD_CHECK_S, why_lost

PAGE_RUNS: Final = 50
"""How many unfinished runs of each status a round examines."""

MOVED_PAGE_RUNS: Final = 500
"""How many ready runs a round compares with their task's queue, if tasks may use any queue and one has no worker."""

PAGE_SLOTS: Final = 500
"""How many slots of limits a round examines."""

FIRST_MIGRATED_PAGES: Final = 4
"""How many pages a starting worker migrates before it takes jobs. It does the rest in the background."""

FOREIGN_JOBS_MAX: Final = 100
"""How many jobs of unknown tasks a round passes, in a queue that no task uses any more."""

NEW_QUEUE_S: Final = 300.0
"""How long a worker leaves alone a run that is newer than itself. Its queue may belong to newer code."""

IGNORED_ERRORS: Final = (huton.RequestError, ValueError, TypeError)
"""The next round tries again. A damaged run stays as it is, for an operator to see."""


@contextmanager
def maintenance(application: Application, queues: Sequence[str], concurrency: int, *, is_burst: bool) -> Iterator[None]:
    """Look after *queues* in the background for the duration of the block. Entering it blocks the thread."""
    schedules = Schedules(application, queues)
    keeper, stop = _Keeper(application, queues, schedules), threading.Event()
    declarations = Declarations(application, queues)

    def keep_limits() -> None:
        for step in (declarations.check, migrate, declarations.reclaim_slots):
            try:
                step()
            except huton.NotUpgraded as error:
                application.log.warning("tasks with a limit or a rate cannot start: %s", error)
            except IGNORED_ERRORS:
                pass

    def migrate() -> None:
        declarations.migrate(
            lambda pages: not stop.is_set() if thread.is_alive() else is_burst or pages < FIRST_MIGRATED_PAGES
        )

    def check_regularly() -> None:
        with suppress(huton.Closed):
            with suppress(*IGNORED_ERRORS):
                migrate()
            while not stop.wait(DEAD_CHECK_S):
                keep_limits()
                keeper.look(is_first=False)

    thread = threading.Thread(target=check_regularly, name="huton-tasks-maintenance", daemon=True)
    with ExitStack() as stack:
        stack.enter_context(presence(application, queues, concurrency))
        stack.callback(schedules.close)
        with suppress(*TEMPORARY_ERRORS):  # The next round tries again.
            schedules.start()
        application.on_start()
        keep_limits()
        keeper.look(is_first=True)
        stack.callback(stop.set)
        thread.start()
        yield


class _Keeper:
    """Acts on what two rounds in a row have seen, because its owner may still be at work. See ``DEAD_CHECK_S``."""

    def __init__(self, application: Application, queues: Sequence[str], schedules: Schedules) -> None:
        self._application: Final = application
        self._schedules: Final = schedules
        self._connection: Final = application.connection
        self._node: Final = self._connection.node()
        self._bucket: Final = self._node.bucket(self._connection.bucket)
        self._prefix: Final = f"{self._connection.bucket}/"
        self._queues: Final = [self._prefix + name for name in queues]
        self._started_at: Final = time.time()
        self._is_first = True
        self._seen: dict[object, object] = {}
        self._seen_before: dict[object, object] = {}
        self._cursors: Final[dict[str, bytes | None]] = {}
        self._suspects: list[str] = []
        self._outdated_queues: Final[set[str]] = set()
        self._drained: Final[dict[str, tuple[int, float]]] = {}

    def look(self, *, is_first: bool) -> None:
        """Make one round. The first acts at once, because a burst may end before the second."""
        self._is_first, self._seen_before, self._seen = is_first, self._seen, {}
        checks = [self._fail_dead_jobs, self._conclude_changes, self._reclaim_slots, self._drain_former_queues]
        for check in checks if is_first else (self._schedules.start, *checks, self._examine_runs):
            with suppress(*IGNORED_ERRORS):
                check()

    def _is_confirmed(self, subject: object, detail: object = True) -> bool:
        self._seen[subject] = detail
        return self._is_first or self._seen_before.get(subject) == detail

    def _fail_dead_jobs(self) -> None:
        """Fail the runs whose job is dead, also in a queue that their task has left, which may have no worker."""
        with_dead = [name for name, counts in self._node.queues().items() if counts.dead]
        for name in sorted({*self._queues, *[name for name in with_dead if name.startswith(self._prefix)]}):
            queue, after = self._node.queue(name), 0
            while jobs := queue.dead(after=after):
                after = jobs[-1].id
                for job in jobs:
                    if self._is_confirmed(job.id) and (parsed := parse_job_value(job.data)) is not None:
                        with suppress(ValueError, huton.InvalidRequest):
                            if name in self._queues or self._serves(parsed[0]):
                                self._lose(*parsed, job.id, f"the run's job is dead: {job.reason}")
                                queue.delete(job.id)

    def _serves(self, run_id: str) -> bool:
        """Return whether the run's task uses one of this worker's queues today."""
        data = self._bucket.get(keys_of(run_id)[0])
        queue = None if data is None else self._application.queue_of(Call.decode(data))
        return queue is not None and self._prefix + queue in self._queues

    def _lose(self, run_id: str, turn: int, job_id: int, reason: str) -> None:
        error = self._application.lost_error(reason)
        change = partial(RunStore.lose, run_id=run_id, turn=turn, job_id=job_id, error=describe_error(error))
        if (failed := complete(self._connection.transact(BLOCKING, change))) is not None:
            self._application.log.error("the run %s has failed: %s", run_id, reason)
            self._application.on_finished(run_id, *failed, error)

    def _conclude_changes(self) -> None:
        """Complete each ``cancel`` or ``retry`` whose caller has died."""
        for entry in self._bucket.scan(pending_key(""), limit=PAGE_RUNS):
            if self._is_confirmed(entry.key, entry.mod_revision):
                with suppress(ValueError, huton.InvalidRequest):
                    complete(trees.propagate(self._connection.access(BLOCKING), entry.key[-32:].decode()))

    def _reclaim_slots(self) -> None:
        """In the slot records, pass on the slots that a migration or a dead worker has left."""
        waiting = self._next_page("tickets", ticket_key(""), PAGE_RUNS)
        complete(trees.in_batches(self._connection.access(BLOCKING), RunStore.resume_wait_queue, waiting))
        if not (ids := self._next_page("slots", slot_key(""), PAGE_SLOTS)):
            return
        entries = self._bucket.get_many([key for each in ids for key in (keys_of(each)[1], busy_key(each))])
        for run_id, state, busy in zip(ids, entries[::2], entries[1::2], strict=True):
            with suppress(ValueError, TypeError, huton.InvalidRequest):
                if busy is None and (state is None or State.decode(state.value).is_finished):
                    complete(self._connection.transact(BLOCKING, partial(RunStore.reclaim_slot, run_id=run_id)))

    def _examine_runs(self) -> None:
        """Find the runs whose job was deleted, and those that a client of version 0.4 has failed to wake."""
        ids, self._suspects = self._suspects, []
        for status in UNFINISHED:
            page = self._next_page(status, index_prefix(status), PAGE_RUNS)
            holders = self._connection.holders(self._connection.states(page)) if page and status == "ready" else {}
            ids += [each for each in page if each not in holders or not holders[each].waits_for]
        ids = list(dict.fromkeys(ids))
        counts: dict[str, huton.QueueCounts] = {}
        for run_id, entry in zip(ids, self._bucket.get_many([keys_of(each)[1] for each in ids]), strict=True):
            with suppress(ValueError, TypeError, huton.InvalidRequest):
                if entry is None or (state := State.decode(entry.value)).is_finished or state.queue not in self._queues:
                    continue
                if state.deliveries is not None:
                    complete(self._connection.wake_if_missed(BLOCKING, run_id))
                if (reason := complete(why_lost(BLOCKING, self._connection, run_id, state, counts))) is not None:
                    self._suspects.append(run_id)
                    if self._is_confirmed(run_id, entry.mod_revision):
                        self._lose(run_id, state.turn, state.job, reason)

    def _next_page(self, cursor: str, prefix: str, limit: int) -> list[str]:
        """Return the ids in the keys with *prefix* that follow *cursor*. After the last ones, start again."""
        page = self._bucket.scan(prefix, start=self._cursors.get(cursor), limit=limit)
        self._cursors[cursor] = page[-1].key + b"\0" if len(page) == limit else None
        return [entry.key[-32:].decode() for entry in page]

    def _find_outdated_queues(self) -> None:
        """Note the queues that have a ready run whose task uses another one today."""
        ids = self._next_page("moved", index_prefix("ready"), MOVED_PAGE_RUNS)
        entries = self._bucket.get_many([key for each in ids for key in keys_of(each)])
        for call, state in zip(entries[::2], entries[1::2], strict=True):
            with suppress(ValueError):
                if call and state and (queue := self._application.queue_of(Call.decode(call.value))) is not None:
                    self._outdated_queues.update({State.decode(state.value).queue} - {self._prefix + queue})

    def _drain_former_queues(self) -> None:
        """Move the ready jobs of queues that no task uses and no worker serves to the queues of their tasks.

        If a schedule has left a queue that is still in use, take only the jobs of such schedules.
        """
        current, left = self._application.queues(), self._schedules.former_queues
        unserved = {
            name: counts
            for name, counts in self._node.queues().items()
            if name.startswith(self._prefix) and name not in self._queues and counts.ready and not counts.leased
        }
        if unserved and not current:
            self._find_outdated_queues()
        for name, counts in unserved.items():
            is_former = name.removeprefix(self._prefix) not in current if current else name in self._outdated_queues
            # If nothing has changed since the last attempt, only foreign jobs are left.
            mark, period = counts.ready + counts.added, time.time() // NEW_QUEUE_S
            if (is_former or name in left) and self._is_confirmed(name) and self._drained.get(name) != (mark, period):
                self._outdated_queues.discard(name)
                self._drained[name] = self._drain(self._node.queue(name), moves_runs=is_former) + counts.added, period

    def _drain(self, queue: huton.sync.Queue[bytes], *, moves_runs: bool) -> int:
        """Move the jobs of known tasks, and return the number of the remaining ones."""
        foreign: list[huton.sync.Job[bytes]] = []
        try:
            while len(foreign) < FOREIGN_JOBS_MAX and (job := queue.take(timeout=0)) is not None:
                foreign.append(job)
                with suppress(ValueError):
                    if self._run_slot(job) or (moves_runs and self._move(job)):
                        foreign.pop().ack()
        finally:
            for job in foreign:
                job.release()
        return queue.counts().ready

    def _run_slot(self, job: huton.sync.Job[bytes]) -> bool:
        """Run *job* if it is the slot of a schedule that uses another queue today, and return whether it is."""
        name = job.data.removeprefix(SCHEDULED).decode(errors="replace")
        schedule = self._application.schedules().get(name) if job.data.startswith(SCHEDULED) else None
        if schedule is None or self._prefix + schedule.queue == job.queue:
            return False

        def run(delivery: Delivery) -> Outcome:
            return complete(try_scheduled(self._application, delivery, BLOCKING))

        copy_context().run(self._application.around, Delivery.of(job), run)
        return True

    def _move(self, job: huton.sync.Job[bytes]) -> bool:
        """Give the run of *job* a new job in its task's queue. Return False if the job belongs to someone else."""
        if (parsed := parse_job_value(job.data)) is None or (data := self._bucket.get(keys_of(parsed[0])[0])) is None:
            return False
        call = Call.decode(data)
        is_new = call.enqueued_at > max(self._started_at, time.time() - NEW_QUEUE_S)
        if is_new or (queue := self._application.queue_of(call)) is None or self._prefix + queue == job.queue:
            return False
        limiter = self._application.limiter_for(call.join(), None)
        move = partial(_move, job, *parsed, self._prefix + queue, limiter=limiter)
        complete(self._connection.transact(BLOCKING, move, job.token))
        return True


def _move(
    job: huton.sync.Job[bytes], run_id: str, turn: int, queue: str, store: RunStore, *, limiter: Limiter | None
) -> None:
    state = store.state(run_id)
    if state is not None and not state.is_finished and (state.turn, state.queue) == (turn, job.queue):
        moved = attrs.evolve(state if state.waiting else state.ready(), queue=queue)
        if state.gate is not None:
            moved = store.migrate(run_id, moved, limiter)
        store.move_wait_queue(state, queue)
        store.next_turn(run_id, state, moved, 0, max(1, min(job.tries, state.tries) - job.attempt + 1))
