"""The base class for checks. Each check verifies one invariant that must hold in every run.

A check overrides only the hooks that it needs; the other hooks are never called. A hook reports a failure by raising
``Violation``. State that several checks share is in ``huton/sim/run_state.py``.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from huton.sim.checks.hooks import CheckHooks
from huton.sim.checks.reference_quorum import is_quorum
from huton.sim.options import Options
from huton.sim.run_state import RunState
from huton.sim.violation import Violation

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember

__all__ = ["Check", "Violation"]


class Check(CheckHooks):
    """Base class for a check of one invariant."""

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        """Return whether this check is relevant to a run with *options*.

        A check that needs a workload is listed in that row of ``huton.sim.workloads.table`` instead.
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
