"""The applications of the task benchmark. Each has a task, a workflow, and worker threads in the calling process.

Every system stores results, and syncs each commit to disk.
"""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Callable
from contextlib import closing
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import attrs

from huton.tasks import Context, Tasks

STEPS: Final = 5
THREADS: Final = 8
POLL_S: Final = 0.01
"""How often Huey and DBOS look for work and results. Their defaults are 0.1 s and 1 s."""

SLEEP_S: Final = 86_400
SLEEPER_BATCH: Final = 500

# Any, throughout this module: the objects of Huey and DBOS.

Enqueue = Callable[[], Callable[[], object]]
"""Enqueues one run, and returns a function that waits for its result."""


@attrs.frozen
class Application:
    """A running system. The result of its task is 1, and that of its workflow is ``STEPS``."""

    task: Enqueue
    workflow: Enqueue
    add_sleepers: Callable[[int], None] | None = None
    close: Callable[[], None] = lambda: None


def increment(number: int) -> int:
    return number + 1


def start_huton(location: Path | str, **settings: Any) -> Application:
    """*location* is a data directory, or the address of a member."""
    tasks = Tasks(location, **settings)
    task = tasks.task(increment)

    @tasks.workflow
    def workflow(context: Context, number: int) -> int:
        for step in range(STEPS):
            number = context.step(str(step), increment, number)
        return number

    @tasks.workflow
    def sleeper(context: Context) -> None:
        context.sleep("pause", SLEEP_S)

    def add_sleepers(count: int) -> None:
        for first in range(0, count, SLEEPER_BATCH):
            with tasks.node.transaction() as transaction:
                for _ in range(min(SLEEPER_BATCH, count - first)):
                    sleeper.using(transaction=transaction).enqueue()
            task.enqueue(0).result()  # It starts after the sleepers.

    def close() -> None:
        stop.set()
        worker.join()
        tasks.node.close()  # The node's process must exit before its directory is deleted.

    stop = threading.Event()
    worker = threading.Thread(target=partial(tasks.work, concurrency=THREADS, stop=stop), daemon=True)
    worker.start()
    return Application(lambda: task.enqueue(0).result, lambda: workflow.enqueue(0).result, add_sleepers, close)


def start_huey(directory: Path) -> Application:
    """Huey has no steps, so its workflow is a pipeline of tasks."""
    huey = import_module("huey").SqliteHuey(filename=str(directory / "huey.db"), fsync=True, timeout=60)
    task = huey.task()(increment)

    def waiter(result: Any) -> Callable[[], object]:
        return partial(result.get, blocking=True, max_delay=POLL_S, preserve=True)

    def workflow() -> Callable[[], object]:
        pipeline = task.s(0)
        for _ in range(STEPS - 1):
            pipeline = pipeline.then(task)
        return waiter(list(huey.enqueue(pipeline))[-1])

    huey.create_consumer(workers=THREADS, periodic=False, initial_delay=POLL_S, max_delay=POLL_S).start()
    return Application(lambda: waiter(task(0)), workflow)


def start_dbos(directory: Path, is_queued: bool) -> Application:
    """Without a queue, DBOS starts each workflow in the process that calls it."""
    path, dbos = directory / "dbos.db", import_module("dbos").DBOS
    with closing(sqlite3.connect(path)) as database:
        database.execute("PRAGMA journal_mode=WAL")  # It needs fewer syncs than the default journal.
    engine_events = import_module("sqlalchemy.event")
    engine_events.listen(
        import_module("sqlalchemy").Engine, "connect", lambda it, _: it.execute("PRAGMA synchronous=FULL")
    )
    dbos(
        config={"name": "bench", "system_database_url": f"sqlite:///{path}", "enable_otlp": False, "log_level": "ERROR"}
    )
    step = dbos.step()(increment)

    def run_steps(number: int) -> int:
        for _ in range(STEPS):
            number = step(number)
        return number

    task, workflow = dbos.workflow(name="task")(lambda number: number + 1), dbos.workflow()(run_steps)
    dbos.launch()
    start = dbos.start_workflow
    if is_queued:
        start = dbos.register_queue("bench", worker_concurrency=THREADS, polling_interval_sec=POLL_S).enqueue

    def enqueue(function: object) -> Callable[[], object]:
        return partial(start(function, 0).get_result, polling_interval_sec=POLL_S)

    return Application(partial(enqueue, task), partial(enqueue, workflow))


SYSTEMS: Final[dict[str, Callable[[Path], Application]]] = {
    "huton": partial(start_huton, shared=True),
    "huton, shared=False": partial(start_huton, shared=False),
    "Huey": start_huey,
    "DBOS": partial(start_dbos, is_queued=True),
    "DBOS, no queue": partial(start_dbos, is_queued=False),
}
