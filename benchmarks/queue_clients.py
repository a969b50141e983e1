"""The producers and workers of the queue benchmark, each of which runs in its own process.

A job's value is the time at which its producer began to enqueue it. The worker appends the elapsed time to a file.
Each system runs one job at a time in each process, acknowledges it afterwards, and stores no result.
"""

from __future__ import annotations

import os
import struct
import time
import warnings
from collections.abc import Callable
from importlib import import_module
from multiprocessing.connection import Connection
from typing import Any, Final

import huton.sync

LATENCY: Final = struct.Struct("q")
"""One record of the workers' file: a job's latency in nanoseconds."""

_output = -1


def record_latency(sent_ns: int) -> None:
    """Run the benchmark's job."""
    os.write(_output, LATENCY.pack(time.monotonic_ns() - sent_ns))


def run_worker(system: str, address: str, output: str) -> None:
    """Run the jobs of *system* ("huton", "celery" or "rq") until the process is killed."""
    global _output  # noqa: PLW0603  # RQ imports the job by its name, so it cannot be a closure
    _output = os.open(output, os.O_WRONLY | os.O_APPEND)
    if system == "huton":
        with huton.sync.connect(address) as node:
            node.queue("bench", codec="json").work(lambda job: record_latency(job.value))
    elif system == "celery":
        options = "--pool solo --without-gossip --without-mingle --without-heartbeat --loglevel error"
        _celery_task(address).app.worker_main(["--quiet", "worker", *options.split()])
    else:
        # RQ's default worker forks for each job, which is much slower.
        queue = _rq_queue(address)
        import_module("rq").SimpleWorker([queue], connection=queue.connection).work(logging_level="ERROR")


def run_producer(system: str, address: str, orders: Connection) -> None:
    """Enqueue jobs one by one. Each order is a number of jobs, and the pause after each job in seconds."""

    def serve(put: Callable[[int], object]) -> None:
        while True:
            count, pause_s = orders.recv()
            for _ in range(count):
                put(time.monotonic_ns())
                if pause_s:
                    time.sleep(pause_s)

    if system == "huton":
        with huton.sync.connect(address) as node:
            serve(node.queue("bench", codec="json").put)
    elif system == "celery":
        serve(_celery_task(address).delay)
    else:
        queue = _rq_queue(address)
        serve(lambda sent_ns: queue.enqueue(record_latency, sent_ns, result_ttl=0))


def _celery_task(address: str) -> Any:
    # Celery's environment variables would override the broker.
    for name in [name for name in os.environ if name.startswith("CELERY_")]:
        del os.environ[name]
    warnings.filterwarnings("ignore", "You're running the worker with superuser privileges")
    app = import_module("celery").Celery(broker=f"redis://{address}")
    return app.task(record_latency, acks_late=True, ignore_result=True)


def _rq_queue(address: str) -> Any:
    return import_module("rq").Queue(connection=import_module("redis").Redis.from_url(f"redis://{address}"))
