"""The shipper on virtual time."""

from __future__ import annotations

from huton.sim.limits import LimitOptions
from tests.guarantees.boundaries.shippers import ShipperTrial


def test_a_follower_that_saw_pending_segments_loses_its_lag_without_another_write() -> None:
    trial = ShipperTrial(lambda stop: stop - 1, LimitOptions())
    trial.uploads, trial.began_at = [], trial.now

    trial._gap()
    trial._run(20)

    assert trial._follower.shipper.lag_ns() == 0
