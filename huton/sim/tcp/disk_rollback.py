"""Simulate a member that restarts from an old copy of its disk, the use case for ``huton agent --take-over``.

The member's current disk is lost, and the copy lacks the member's later votes and acknowledgements. An operator may
readmit the member only when nothing depends on that lost state, which requires that:

- all other members are up;
- they have all of the member's log entries;
- no membership change is in progress.

``specs/Membership.tla`` has the same rule.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from huton.sim.reference_quorum import voter_sets

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.fault_kinds import Fault
    from huton.sim.model.member import SimMember


POLL_INTERVAL_NS: Final = 20_000_000
"""Interval at which the simulated operator checks whether a member can safely restart from an old copy of its disk.

The restart is safe once the other members have all of that member's log entries.
"""

RESTART_PROBABILITY: Final = 0.5
"""Probability that a member restored from an old copy of its disk restarts again before it has caught up.

The second restart happens immediately after the peers have accepted the member back.
"""

RESTART_DELAY_MAX_NS: Final = 20_000_000

PendingTakeovers = dict[str, dict[str, None]]
"""For each member that restarts from an old copy of its disk, the peers that have not yet accepted the member back."""


def roll_back_disk(world: BaseWorld, pending_takeovers: PendingTakeovers, member: SimMember, fault: Fault) -> None:
    """Copy the disk of *member* now, and restart the member from that copy later.

    The restart happens once the duration of *fault* has passed and the other members have all of the member's log
    entries. Only then is the fault counted as injected.
    """
    if member.replica is None or member.storage.is_damaged:
        return
    image = member.storage.image()

    def try_rollback() -> None:
        if world.healed or member.lost_reason:
            return
        if not _is_fully_replicated(world, member):
            world.call_later(POLL_INTERVAL_NS, try_rollback)
            return
        member.crash()
        world.checks.on_disk_rollback(member, image.log.hard_state)
        member.storage.load_image(image)
        apart = world.options.apart if member.name in world.options.apart else ()
        pending_takeovers[member.name] = dict.fromkeys(
            name for name in world.members if name not in (member.name, *apart)
        )
        world.record_event("revert", member)
        world.restart(member)

    world.call_later(fault.for_ns, try_rollback)


def _is_fully_replicated(world: BaseWorld, member: SimMember) -> bool:
    """Return whether all other members are up, are in the same term as *member*, and have all of its entries.

    The member's last entry must also be from that term. Such an entry proves that the term's election is decided.
    """
    storage, configurations = member.storage, world.checks.run_state.possible_configurations()
    term, last = storage.durable_hard_state.term, storage.durable_last_index
    if member.replica is None or storage.is_damaged or storage.durable_term_at(last) != term:
        return False
    names = [world.names[peer.id] for peer in configurations[0].members]
    new_voters, old_voters = voter_sets(configurations[0])
    if len(configurations) > 1 or new_voters != old_voters or member.name not in names:
        return False
    others = [world.members[name] for name in names if name != member.name]
    return world.is_quorum(other.name for other in others) and all(
        other.replica is not None
        and other.storage.durable_hard_state.term == term
        and other.storage.has_durable_entry(last, term)
        for other in others
    )


def record_admission(world: BaseWorld, pending_takeovers: PendingTakeovers, member: SimMember, peer: str) -> None:
    """Record that *peer* has accepted *member* back after the member restarted from an old copy of its disk.

    Once all peers have accepted the member, its later restarts no longer need an operator.
    """
    waiting = pending_takeovers.get(member.name)
    if waiting is None or peer not in waiting:
        return
    del waiting[peer]
    if waiting:
        return
    del pending_takeovers[member.name]
    incarnation = member.incarnation

    def end_process() -> None:
        if member.incarnation == incarnation and member.replica is not None:
            world.on_process_exit(member)

    if not world.healed and world.rng.chance(RESTART_PROBABILITY, "again", member.name, incarnation):
        world.call_later(
            world.rng.between(0, RESTART_DELAY_MAX_NS, "again after", member.name, incarnation), end_process
        )
