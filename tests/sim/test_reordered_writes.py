"""Writes that are reordered on their way to the leader."""

from __future__ import annotations

import pytest

from huton.core.raft.types import DATA_VERSION
from huton.sim.options import SECOND, NetworkOptions, WorkloadOptions
from huton.sim.runner import simulate
from tests.sim.worlds import calm_schedule


@pytest.mark.slow
def test_reordering_causes_no_unknown_outcomes() -> None:
    """The leader drops a member's out-of-order attempts, and the member detects this from its own log."""
    reorders = calm_schedule(
        3,
        duration_ns=3 * SECOND,
        network=NetworkOptions(delay_ns=20_000_000),
        workload=WorkloadOptions(clients=30, keys=5, think_ns=20_000_000, ahead=1),
        data_version=DATA_VERSION,
        build_version=DATA_VERSION,
    )

    report = simulate(reorders)

    assert report.failure is None, report.evidence
    assert report.operations > 500
    assert report.unknown == 0
