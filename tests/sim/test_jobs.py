"""Tests that the simulator's clients use the whole API of work queues."""

from __future__ import annotations

from inspect import isfunction
from typing import Final

import pytest

from huton._api.queues.job import Job
from huton._api.queues.queue import Queue
from huton._api.queues.transaction_queue import TransactionQueue
from huton.sim.faults.generator import draw_schedule
from huton.sim.options import SECOND
from huton.sim.world import World

QUEUE_METHODS_ON_TRIO: Final = ("take", "jobs", "work", "periodic")
"""The methods of ``Queue`` that need trio. The simulator runs the ledger, the waiter and the commands below them."""


@pytest.mark.slow
def test_job_clients_call_every_method_of_queues_and_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    """A new method needs a call in huton/sim/workloads/queues/api.py, unless it needs trio."""
    unused = {
        (kind, name)
        for kind in (Queue, Job, TransactionQueue)
        for name, method in vars(kind).items()
        if isfunction(method) and not name.startswith("_") and name not in QUEUE_METHODS_ON_TRIO
    }

    def spy_on(kind: type, name: str) -> None:
        method = getattr(kind, name)
        monkeypatch.setattr(kind, name, lambda *args, **kwargs: unused.discard((kind, name)) or method(*args, **kwargs))

    for kind, name in list(unused):
        spy_on(kind, name)
    for seed in range(30):
        if unused:
            World(draw_schedule(seed, profile="jobs", duration_ns=5 * SECOND)).run(4_000)

    assert sorted(f"{kind.__name__}.{name}" for kind, name in unused) == []
