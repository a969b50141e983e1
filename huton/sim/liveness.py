"""Liveness checks: after the faults end, a quorum of healthy members must serve clients and converge.

The simulator ends the faults only for that quorum. The other members stay down, unreachable or slow. This finds bugs in
which a single faulty member blocks the cluster. Such bugs would stay hidden if every member recovered.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from huton.core.raft.types import Role
from huton.sim.violation import Violation

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld


LIVENESS_CHECKS = (
    *("serves-after-healing", "answers", "converges-after-healing", "progress", "swept", "watched-to-the-end"),
    *("orders", "removal-told", "client-progress", "bootstrap-ends", "autopilot-finishes"),
)
"""The names of the checks that verify liveness rather than safety."""

ISOLATE_REMOVED_PROBABILITY: Final = 0.5
"""Probability that a removed member stays partitioned from the leader."""

ISOLATION_POLL_NS: Final = 100_000_000
"""The interval between checks of whether a removed member may stay partitioned from the leader."""


def choose_healthy_quorum(world: BaseWorld) -> tuple[str, ...]:
    """Choose the members that recover when fault injection ends, so that they form a working quorum.

    Return the members that the run's schedule names for this purpose, plus enough other members to form a quorum.
    Permanently lost members are never chosen. Neither is a member with a corrupt disk, because it may detect the
    corruption and stop at any time.
    """
    available = [
        name for name, member in world.members.items() if not member.lost_reason and not member.storage.is_damaged
    ]
    quorum = [name for name in world.options.core or available if name in available]
    others = [name for name in available if name not in quorum]
    while not world.is_quorum(quorum) and others:
        quorum.append(others.pop(0))
    return tuple(sorted(quorum))


def isolate_removed_from_leader(world: BaseWorld) -> None:
    """Randomly cut the link between the leader and members that were removed from the cluster.

    Such a member must then learn of its removal from a follower. A membership change that is still in progress may add
    the member again, or remove that follower. The link is restored in both cases.
    """
    leader = world.leader()
    if leader is None or world.options.last_orders:  # A final admin request may add them again.
        return
    chosen = [name for name in world.healthy_quorum if world.rng.chance(ISOLATE_REMOVED_PROBABILITY, "kept away", name)]
    _keep_isolated(world, leader.name, chosen, [])


def _keep_isolated(world: BaseWorld, leader: str, candidates: list[str], cut: list[str]) -> None:
    """Cut off from *leader* the *candidates* that do not need it, and repeat until none is left.

    *cut* lists the nodes that are already cut off.
    """
    isolated = [name for name in candidates if _can_do_without(world, name, leader)]
    if isolated != cut:
        world.network.heal("kept away")
        world.network.cut("kept away", [link for name in isolated for link in ((name, leader), (leader, name))])
    if isolated:
        world.call_later(ISOLATION_POLL_NS, lambda: _keep_isolated(world, leader, isolated, isolated))


def _can_do_without(world: BaseWorld, name: str, leader: str) -> bool:
    """Return whether the node *name* is not a member, and can hear that from a healthy member other than *leader*."""
    configurations = world.checks.run_state.possible_configurations()
    if any(member.id == world.ids[name] for configuration in configurations for member in configuration.members):
        return False
    followers = [other for other in world.serving_members() if other != leader]
    replica = world.members[name].replica
    if world.options.tier == "wire" and replica is not None:
        # The node may have no address for a member that joined later.
        known = [world.names[member.id] for member in replica.raft.state.configuration.members]
        followers = [other for other in followers if other in known]
    return bool(followers)


def convergence_violation(world: BaseWorld) -> Violation | None:
    """Check that all operations have completed and that the healthy members have converged.

    Return the violation, or None if both conditions hold. A member counts as healthy if its faults have ended.
    """
    waiting = world.open_operations()
    if waiting:
        return Violation("answers", f"{waiting} operations never completed; {format_pending_work(world)}")
    members = [world.members[name] for name in world.serving_members()]
    states = [member.replica.raft.state for member in members if member.replica is not None]
    # The leader may be outside the healthy quorum (with a slow disk, for example) and still work well enough.
    followed = {(state.leader, state.current_term) for state in states}
    agreed = bool(states) and min(state.applied for state in states) == max(state.log.last_index for state in states)
    if world.checks.run_state.possible_configurations()[0].is_joint:
        return Violation(
            "converges-after-healing", f"the cluster is still in joint consensus; {format_pending_work(world)}"
        )
    if len(states) < len(members) or len(followed) != 1 or states[0].leader is None or not agreed:
        return Violation("converges-after-healing", format_pending_work(world))
    if any(state.is_unconfirmed for state in states):
        return Violation("converges-after-healing", f"a copy is still unconfirmed; {format_pending_work(world)}")
    unfinished = world.checks.pending_work()
    if unfinished:
        return Violation("watched-to-the-end", f"{unfinished}; {format_pending_work(world)}")
    return None


def format_pending_work(world: BaseWorld) -> str:
    """Describe each member's state and what it is waiting for, as evidence for a liveness failure."""
    parts = []
    for name, member in world.members.items():
        label = name if not world.healthy_quorum or name in world.healthy_quorum else f"{name} (not healed)"
        if member.replica is None:
            parts.append(f"{label} is {f'lost: {member.lost_reason}' if member.lost_reason else 'down'}")
            continue
        state = member.replica.raft.state
        waits = []
        if member.paused_until > world.now:
            waits.append("its process to resume")
        if state.durability.oldest_pending_since() is not None:
            waits.append("its disk")
        if state.restoring is not None:
            waits.append("a snapshot to be restored")
        if state.role is Role.LEADER:
            behind = [world.names[id] for id, peer in state.progress.items() if peer.match_index < state.log.last_index]
            waits.extend(f"an ack from {peer}" for peer in behind)
        elif state.leader is None:
            waits.append("a leader")
        parts.append(
            f"{label} {state.role.value} term {state.current_term} commit {state.commit_index}"
            f"/{state.log.last_index} applied {state.applied} durable {state.durability.index}"
            + (f" waits for {', '.join(waits)}" if waits else "")
        )
    return "; ".join(parts)
