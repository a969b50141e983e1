"""The shipper on virtual time."""

from __future__ import annotations

from unittest.mock import Mock

from huton.sim.limits import LimitOptions
from tests.guarantees.boundaries.shippers import INTERVAL, POLL_NS, ShipperTrial


def test_a_follower_that_saw_pending_segments_loses_its_lag_without_another_write() -> None:
    trial = ShipperTrial(lambda stop: stop - 1, LimitOptions())
    trial.uploads, trial.began_at = [], trial.now

    trial._gap()
    trial._run(20)

    assert trial._follower.shipper.lag_ns() == 0


def test_a_listing_that_an_upload_has_overtaken_loses_no_objects() -> None:
    """A flush lists the archive, and checks its history in a thread while the shipper stores a segment."""
    trial = ShipperTrial(lambda stop: stop - 1, LimitOptions())
    leader, results = trial._leader, []

    async def run_slowly(function):
        del leader.run_blocking
        await leader.sleep(3 * INTERVAL * POLL_NS)
        return function(lambda: None)

    async def flush():
        results.append(await leader.shipper.flush())

    trial._append(1)
    leader.run_blocking, leader.shipper._log = run_slowly, Mock()
    leader.start_soon(flush)
    trial._run(6 * INTERVAL)

    assert results == [True]
    leader.shipper._log.warning.assert_not_called()
