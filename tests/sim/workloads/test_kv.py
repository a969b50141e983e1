"""Key-value clients: their choice of member, and their limit of operations in flight."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from huton.core.raft.state import RaftState
from huton.core.replica import Effect, Event, Submit, SubmitReads
from huton.sim.options import MS, SECOND, WorkloadOptions
from huton.sim.trace import Trace
from huton.sim.world import World
from tests.sim.worlds import calm_schedule, with_faults

CUT = '{"id": "f1", "do": "isolate", "at": "2s", "node": "*", "for": "1s"}'


class RequestTrace(Trace):
    """Records the time and the member of each client request."""

    def __init__(self) -> None:
        super().__init__(None)
        self.requests: list[tuple[int, str]] = []

    def on_step(self, now: int, name: str, event: Event, effects: Sequence[Effect], state: RaftState) -> None:
        if isinstance(event, Submit | SubmitReads):
            self.requests.append((now, name))


def run(workload: WorkloadOptions) -> list[tuple[int, str]]:
    """Return (time, member) for each request in a run where all nodes are isolated from 2 s to 3 s."""
    trace = RequestTrace()
    World(with_faults(calm_schedule(workload=workload), CUT), trace).run()
    return trace.requests


@pytest.mark.slow
@pytest.mark.parametrize("stay", [False, True])
def test_stay_keeps_a_client_on_one_member(stay: bool) -> None:
    """Without ``stay``, a client picks a random member for each operation."""
    asked = run(WorkloadOptions(clients=1, think_ns=20 * MS, stay=stay))
    before = [name for at, name in asked if SECOND < at < 2 * SECOND]

    assert len(before) > 20
    assert len({*before}) == (1 if stay else 3)


@pytest.mark.slow
@pytest.mark.parametrize("ahead", [1, 4])
def test_ahead_limits_operations_in_flight(ahead: int) -> None:
    """While no replies arrive, a client starts at most ``ahead`` operations."""
    asked = run(WorkloadOptions(clients=1, think_ns=20 * MS, ahead=ahead))

    # One operation may already have been in flight.
    assert ahead - 1 <= sum(2 * SECOND < at < 3 * SECOND for at, _ in asked) <= ahead
