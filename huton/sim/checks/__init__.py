"""The invariants that the simulator checks during a run, one class per invariant.

``CHECKS`` is the default set. To test a custom state machine, add a check class of your own, for example
``simulate(schedule, checks=(*CHECKS, Conserved))`` for a class named ``Conserved``.
"""

from __future__ import annotations

from huton.sim.base_check import Check, Violation
from huton.sim.checks.clients import LINEARIZABILITY_UNKNOWN
from huton.sim.checks.registry import CHECKS
from huton.sim.observation.engine import CheckEngine
from huton.sim.run_state import ObservedRaftState, RunState

__all__ = ["CHECKS", "LINEARIZABILITY_UNKNOWN", "Check", "CheckEngine", "ObservedRaftState", "RunState", "Violation"]
