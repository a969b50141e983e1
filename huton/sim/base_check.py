"""The base class for checks. Each check verifies one invariant that must hold in every run.

A check overrides only the hooks that it needs; the other hooks are never called. A hook reports a failure by raising
``Violation``. State that several checks share is in ``huton/sim/run_state.py``.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from huton.core.kv.results import decode_result
from huton.errors import RemoteError
from huton.sim.observation.hooks import CheckHooks
from huton.sim.options import Options
from huton.sim.reference_quorum import is_quorum
from huton.sim.run_state import RunState
from huton.sim.violation import Violation

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember

__all__ = ["Check", "Violation", "blames_clocks", "decode_outcome"]


DRIFT_MAX: Final = 0.004


class Check(CheckHooks):
    """Base class for a check of one invariant."""

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        """Return whether this check is relevant to a run with *options*.

        A check that needs a workload is listed in that row of ``huton.sim.workload_table`` instead.
        """
        return True

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        self.world = world
        self.run_state = run_state

    def violation(self, evidence: str) -> Violation:
        """Build the ``Violation`` that reports *evidence* as a failure of this check."""
        return Violation(self.name, evidence, type(self))

    def has_quorum(self, member: SimMember, others: Iterable[str]) -> bool:
        """Return whether *member* and *others* form a quorum in the configuration that *member* currently uses."""
        assert member.replica is not None
        ids = {member.storage.identity.node_id, *(self.world.ids[name] for name in others)}
        return is_quorum(member.replica.raft.state.configuration, ids)


def decode_outcome(result: bytes) -> object:
    """Return the decoded *result* of a command, or None if the command failed."""
    try:
        return decode_result(result)
    except RemoteError:
        return None


def blames_clocks(world: BaseWorld) -> bool:
    """Return whether the clocks may explain a lease that ends too late, and count that exemption."""
    run_state = world.checks.run_state
    started = run_state.started_faults
    if is_off := "clock_jump" in started or "clock_drift" in started or world.options.clocks.drift > DRIFT_MAX:
        run_state.count_exemption("lease_after_clock_fault")
    return is_off
