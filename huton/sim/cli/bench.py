"""Single-core benchmarks of complete simulation runs (with all checks) and of the linearizability checker."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from typing import Final

import attrs

from huton.sim.consistency import linearizability
from huton.sim.consistency.history import Operation
from huton.sim.faults.generator import draw_schedule
from huton.sim.mutation.score import cpu_seconds
from huton.sim.options import SECOND, WorkloadOptions
from huton.sim.world import World, collect_history

NODES: Final = 5
DURATION_NS: Final = 20 * SECOND

WORKLOAD: Final = WorkloadOptions(clients=5)
"""The benchmark's fixed workload.

Results from randomly generated workloads would not be comparable, because those workloads range from a few operations
per hour to thousands per minute.
"""


def run_benchmark(seconds: int) -> Iterator[str]:
    """Yield one line per measurement, spending up to about *seconds* of CPU time on each."""
    events = operations = 0
    simulated = spent = 0.0
    histories: list[list[Operation]] = []
    for seed in count():
        start_s = cpu_seconds()
        schedule = draw_schedule(seed, nodes=NODES, duration_ns=DURATION_NS)
        world = World(attrs.evolve(schedule, options=attrs.evolve(schedule.options, workload=WORKLOAD)))
        world.run()
        spent += cpu_seconds() - start_s
        events += world.events
        simulated += world.now / SECOND
        histories.append(collect_history(world))
        if spent >= seconds:
            break
    yield (
        f"{len(histories)} runs of {NODES} members under faults and load: {events / spent:,.0f} events a second, "
        f"{simulated / spent:,.1f} simulated seconds a second"
    )
    spent = 0.0
    while spent < seconds / 2:
        start_s = cpu_seconds()
        for history in histories:
            linearizability.check(history)
            operations += len(history)
        spent += cpu_seconds() - start_s
    yield f"linearizability of their histories: {operations / spent:,.0f} operations a second"
