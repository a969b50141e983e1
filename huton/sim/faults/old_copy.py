"""Restart a member from an old copy of its disk while its last leader is down.

No running process then knows what the copy lacks, so only ``huton.core.raft.copies`` protects the committed entries.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import attrs

from huton.core.raft import Raft
from huton.core.raft.events import Receive, SnapshotReceived
from huton.core.raft.messages import AppendEntries
from huton.core.raft.types import Index, RaftConfig, Role, Snapshot, Term
from huton.errors import SafetyViolation
from huton.sim.violation import Violation

if TYPE_CHECKING:
    from huton.core.raft.events import Event
    from huton.core.storage.memory import DiskImage
    from huton.sim.base_world import BaseWorld
    from huton.sim.fault_kinds import Fault
    from huton.sim.model.member import SimMember


def restart_from_old_copy(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    """Copy the disk of *member*, and return to the copy once *fault* ends. Only then does the fault count.

    Meanwhile, a minority may be down, so that the entries which the copy lacks are on as few disks as possible.
    """
    if member.replica is None or len(world.members) < 2:
        return False
    others = [other for other in world.members.values() if other is not member and other is not world.leader()]
    absent = world.rng.shuffled(others, "absent", fault.id)[: (len(world.members) - 1) // 2]
    if not world.rng.chance(fault.amount, "has absent", fault.id):
        absent = []
    image = member.storage.image()
    for other in absent:
        other.crash()
    world.call_later(fault.for_ns, partial(_roll_back, world, fault, member, image, absent))
    return False


def _roll_back(world: BaseWorld, fault: Fault, member: SimMember, image: DiskImage, absent: list[SimMember]) -> None:
    # A new process cannot receive the messages that were sent to its predecessor, so they must have arrived.
    downtime_ns = world.options.network.late_ns + world.options.network.delay_ns
    if world.now + downtime_ns >= world.healed_at or not _can_survive(world):
        for other in absent:
            world.restart(other)
        return
    leaders = [
        other
        for other in world.members.values()
        if other is not member
        and other.replica is not None
        and other.replica.raft.role in (Role.LEADER, Role.CANDIDATE)
    ]
    for other in (member, *leaders):
        other.crash()
    world.checks.on_disk_rollback(member, image.log.hard_state)
    member.storage.load_image(image)
    member.on_confirmed = partial(_check_caught_up, member, len(world.checks.run_state.committed_terms))
    member.down_until = world.now + downtime_ns
    world.record_event("old_copy", member)
    for other in (member, *absent):
        world.call_later(downtime_ns, partial(world.restart, other))
    for other in leaders:
        _check_commit_mark(world, other)
        delay_ns = world.rng.between(0, 6 * world.options.election_timeout_ns, "leader back", fault.id, other.name)
        world.call_later(downtime_ns + delay_ns, partial(world.restart, other))


def _can_survive(world: BaseWorld) -> bool:
    """Return whether all other disks are intact and confirmed, and all members will return after the faults."""
    members = world.members.values()
    is_damaged = any(member.on_confirmed or member.lost_reason or member.storage.is_damaged for member in members)
    return not (is_damaged or world.options.core or world.options.operators or world.options.deployments)


def _check_caught_up(member: SimMember, committed: int) -> None:
    """Check that *member*, which has just been confirmed, has the entries that were *committed* before the rollback."""
    term = member.world.checks.run_state.committed_terms[committed - 1] if committed else Term(0)
    if not member.storage.has_durable_entry(Index(committed), term):
        raise Violation("old-copy", f"{member.name} is confirmed, but its disk lacks committed entry {committed}")


def _check_commit_mark(world: BaseWorld, member: SimMember) -> None:
    """Check that the stopped *member* would refuse a leader whom an unrecognized copy had elected."""
    index, term, stamp = member.storage.commit_mark
    recovered = member.storage.recover()
    if index <= recovered.applied:
        return
    [entry] = member.storage.read_log(index, index, 1)
    previous, later = Index(index - 1), Term(recovered.hard_state.term + 1)
    previous_term = member.storage.durable_term_at(previous)
    assert previous_term is not None, "the log continues from the checkpoint"
    leader = next(id for name, id in world.ids.items() if name != member.name)
    append = partial(
        AppendEntries, term=later, prev_log_index=previous, prev_log_term=previous_term, leader_commit=previous, round=0
    )
    conflicts: dict[str, Event] = {
        "an entry of a later term": Receive(leader, append(entries=(attrs.evolve(entry, term=later),))),
        "another entry of its term": Receive(leader, append(entries=(attrs.evolve(entry, stamp=stamp + 1),))),
        "a snapshot": SnapshotReceived(
            leader, later, Snapshot(index, later, stamp, recovered.snapshot.configuration), 0
        ),
    }
    for name, event in conflicts.items():
        with suppress(SafetyViolation):
            Raft(
                RaftConfig(id=world.ids[member.name]), recovered, lambda: world.options.election_timeout_ns, bool
            ).step(0, event)
            raise Violation("old-copy", f"{member.name} would accept {name} for committed entry {index} of term {term}")
