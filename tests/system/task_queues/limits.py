"""Measure the limits of tasks on an embedded node: ``python -m tests.system.task_queues.limits cost|backlog [RUNS]``.

cost        the CPU time to enqueue and run a task, in interleaved rounds. This also works with version 0.5
backlog     how long another key's run takes beside many blocked ones, on one key and on distinct keys
"""

from __future__ import annotations

import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from statistics import median

import huton.sync
from huton.tasks import Tasks

ROUNDS = 5

CASES = {
    "no limit": {},
    "limit, never full": {"limit": 1, "limit_by": "number"},
    "limit, 50 full keys": {"limit": 1, "limit_by": "tenant"},
}


@contextmanager
def new_tasks() -> Iterator[Tasks]:
    with tempfile.TemporaryDirectory() as directory, huton.sync.open(directory, shared=False) as node:
        yield Tasks(node)


def cpu_per_run(options: dict[str, object], count: int) -> float:
    with new_tasks() as tasks:
        done = []
        task = tasks.task(lambda tenant, number: done.append(number), name="work", **options)
        tasks.work(burst=True)
        began = time.process_time()
        for number in range(count):
            task.enqueue(number % 50, number)
        tasks.work(burst=True, concurrency=16)
        assert len(done) == count
        return (time.process_time() - began) / count


def cost(count: int = 2_000) -> None:
    rounds = [[cpu_per_run(options, count) for options in CASES.values()] for _ in range(ROUNDS)]
    for column, name in enumerate(CASES):
        ratio = median(each[column] / each[0] for each in rounds)
        print(f"{name}: {median(each[column] for each in rounds) * 1e6:.0f} us of CPU time a run, ratio {ratio:.2f}")


def backlog(count: int = 100_000) -> None:
    for has_distinct_keys in (False, True):
        with new_tasks() as tasks:
            measure_backlog(tasks, count, has_distinct_keys)


def measure_backlog(tasks: Tasks, count: int, has_distinct_keys: bool) -> None:
    """Distinct keys are blocked by a total, whose slots turn over. The other key's run then needs a priority."""
    stop, api = threading.Event(), tasks.limit("api", per_key=1, total=2)

    @tasks.task(limit=api, limit_by="tenant")
    def work(tenant: int) -> None:
        stop.wait(0 if tenant < 0 else 0.02 if has_distinct_keys else None)

    work.enqueue_many([(number * has_distinct_keys,) for number in range(count + 2)])
    blocked, seconds = tasks.node.queue("tasks/default").counts().blocked, []
    worker = threading.Thread(target=tasks.work, kwargs={"stop": stop, "concurrency": 4})
    worker.start()
    try:
        for _ in range(20):
            began = time.monotonic()
            work.using(priority=int(has_distinct_keys)).enqueue(-1).result(timeout=60)
            seconds.append(time.monotonic() - began)
    finally:
        stop.set()
        worker.join()
    keys = "distinct keys" if has_distinct_keys else "one key"
    print(f"{blocked:,} blocked on {keys}: {seconds[0]:.3f} s with the worker's start, median {median(seconds):.3f} s")


if __name__ == "__main__":
    {"cost": cost, "backlog": backlog}[sys.argv[1]](*map(int, sys.argv[2:]))
