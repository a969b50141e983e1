"""Tests for the check that clients make progress while a quorum is available."""

from __future__ import annotations

import attrs
import pytest

from huton._runtime.rpc.failover import Failover
from huton.sim.fault_kinds import Fault
from huton.sim.options import SECOND
from huton.sim.runner import simulate
from huton.sim.schedule import Schedule
from huton.sim.workloads.remote.failover import _FailoverClient
from tests.sim.worlds import calm_schedule


def cut_off(member: str) -> Schedule:
    """Return a run in which *member* is isolated for 12 s."""
    schedule = calm_schedule(
        tier="wire",
        failover=True,
        data_version=6,
        build_version=6,
        duration_ns=18 * SECOND,
        heal_at_ns=14 * SECOND,
        grace_ns=3 * SECOND,
    )
    return attrs.evolve(
        schedule, faults=(Fault(id="f1", do="isolate", node=member, at=2 * SECOND, for_ns=12 * SECOND),)
    )


@pytest.mark.slow
@pytest.mark.parametrize("member", ["n1", "n2", "n3"])
def test_clients_advance_whichever_member_is_isolated(member: str) -> None:
    """Calls, RPC watches and streams all fail over to the quorum."""
    assert simulate(cut_off(member)).check is None


@pytest.mark.slow
def test_check_catches_a_client_that_does_not_fail_over(monkeypatch: pytest.MonkeyPatch) -> None:
    """In one of the three runs, the client starts on the isolated member."""
    begin_search = Failover._start_search
    monkeypatch.setattr(Failover, "_start_search", lambda self, now: self.current or begin_search(self, now))
    monkeypatch.setattr(_FailoverClient, "_require", lambda *_: None)  # The rules for each tick would notice it first.
    assert "client-progress" in (simulate(cut_off(member)).check for member in ("n1", "n2", "n3"))
