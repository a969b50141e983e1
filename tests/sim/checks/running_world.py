"""Helpers that pause a simulated run, so that a test can corrupt its state and call the checks."""

from __future__ import annotations

import pytest

from huton.core.raft.events import Timeout
from huton.core.raft.state import RaftState
from huton.core.replica import Effect, Event
from huton.sim.checks import Violation
from huton.sim.model.member import SimMember
from huton.sim.options import SECOND
from huton.sim.trace import Trace
from huton.sim.world import World
from tests.sim.worlds import calm_schedule

__all__ = ["check_step", "follower_of", "leader_of", "raft_state", "raises_violation", "world_halfway"]


class Halt(Exception):
    """Raised to pause the run at the point where the test takes over."""


def halt() -> None:
    raise Halt


def world_halfway() -> World:
    """Return a three-member world paused in a fault-free run, with a leader and some committed entries."""
    world = World(calm_schedule(duration_ns=12 * SECOND), Trace(None))
    world.call_later(1 * SECOND, halt)
    with pytest.raises(Halt):
        world.run()
    return world


def leader_of(world: World) -> SimMember:
    leader = world.leader()
    assert leader is not None
    return leader


def follower_of(world: World) -> SimMember:
    return next(member for member in world.members.values() if member is not world.leader())


def raft_state(member: SimMember) -> RaftState:
    assert member.replica is not None
    return member.replica.raft.state


def check_step(world: World, member: SimMember, *effects: Effect, event: Event | None = None) -> None:
    """Run the checks on the current state of *member*, as if it had just handled *event* and emitted *effects*."""
    world.checks.on_step(member, raft_state(member), event or Timeout(), effects)


def raises_violation(name: str, evidence: str = "") -> pytest.RaisesExc[Violation]:
    """Return a context manager that expects check *name* to fail with a message matching *evidence*."""
    return pytest.raises(Violation, match=f"^{name}: .*{evidence}")
