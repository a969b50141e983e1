"""Make one member's state differ from the others', and let an operator run ``huton verify``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from huton.sim.checks.divergence import PLANTED_KEY, DivergenceCheck, planted_value
from huton.sim.fault_kinds import Fault
from huton.sim.options import MS

if TYPE_CHECKING:
    from huton.core.replica import Replica
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


OPERATOR_INTERVAL_NS: Final = 400 * MS


def plant_difference(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    """Add a record to the state of *member*, if the other correct members still form a quorum."""
    replica, check = member.replica, world.checks.find(DivergenceCheck)
    if replica is None or check is None or replica.is_applying or not replica.rolling_hash.is_active:
        return False
    correct = [name for name, other in world.members.items() if other is not member and _is_correct(other)]
    if planted_value(member) or not world.is_quorum(correct):
        return False
    is_dormant = world.rng.chance(fault.amount, "dormant", fault.id)
    if not is_dormant and _has_scanned_last_entry(replica):
        return False  # The record counts as a change of that entry, so the scan would have seen it.
    transaction = replica.overlay.begin()
    transaction.put(PLANTED_KEY, fault.id.encode())
    transaction.commit()
    if is_dormant:
        assert replica.overlay.unhashed is not None
        replica.overlay.unhashed.clear()
    else:
        before = replica.rolling_hash.value
        replica.rolling_hash.add_entry(replica.rolling_hash.index, 0, 0)
        if replica.rolling_hash.value == before:  # A later scan would find the record, and so hide this.
            raise check.violation(f"the hash of {member.name} ignores a changed record")
    check.note_state(member, replica.state)

    stopped: list[SimMember] = []

    def operate() -> None:
        # Even after a repair, a snapshot that is still on its way can bring the difference back.
        world.call_later(OPERATOR_INTERVAL_NS, operate)
        stopped[:] = [each for each in stopped if each.storage.quarantined_at is not None]
        if stopped and _is_repair_blocked(world, stopped):
            for other in stopped:
                other.storage.quarantined_at = None
        elif check.pending_work() and _needs_operator(world):
            kept = _state_to_keep(world, check)
            for other in world.members.values():
                if other.replica is not None and planted_value(other) != kept:
                    other.quarantine()
                    stopped.append(other)
            _clear_dispute(world)

    operate()
    return True


def _is_repair_blocked(world: BaseWorld, stopped: list[SimMember]) -> bool:
    """Return whether the *stopped* members wait for an entry that no other member has committed.

    The operator stops them only once a correct member has committed that entry, but a crash can make it forget that.
    The others may be unable to commit it again: they may be too few, or one may need a snapshot that is withheld.
    """
    needed = max(each.storage.quarantined_at or 0 for each in stopped)
    others = [each for each in world.members.values() if not each.lost_reason and each not in stopped]
    return all(each.replica is not None and each.replica.raft.commit_index < needed for each in others)


def _has_scanned_last_entry(replica: Replica) -> bool:
    running, finished = replica.comparison._scan, replica.comparison.scans.get(replica.raft.config.id)
    return replica.rolling_hash.index == (running._index if running else finished.index if finished else None)


def _clear_dispute(world: BaseWorld) -> None:
    """Delete the leader's marker if no wrong state is left, but a rival needs a snapshot before it can show that."""
    leader = world.leader()
    if not world.healed or leader is None or leader.replica is None:
        return
    raft, members = leader.replica.raft, [each for each in world.members.values() if not each.lost_reason]
    behind = [peer for peer, progress in raft.progress.items() if progress.match_index < raft.log.base_index]
    if any(peer in behind for peer in leader.replica.comparison.rivals) and all(map(_is_correct, members)):
        world.checks.run_state.count_exemption("rival_needs_snapshot")
        leader.crash(surviving_fraction=1.0)
        leader.storage.save_dispute(())
        world.restart(leader)


def _is_correct(member: SimMember) -> bool:
    return not member.lost_reason and not planted_value(member)


def _state_to_keep(world: BaseWorld, check: DivergenceCheck) -> bytes | None:
    """Return the planted value of the state that the operator keeps, or None for the correct state.

    If a snapshot has spread the leader's state before its sender knew of a difference, every correct member may be
    behind the compacted log. None of them can then repair the others, and only that state has all acknowledged writes.
    """
    if (leader := world.leader()) is None or leader.replica is None:
        return None
    if (value := planted_value(leader)) is None or not check.was_copied(value):
        return None
    correct = [member.replica for member in world.members.values() if _is_correct(member)]
    if any(each is None or each.raft.log.last_index >= leader.replica.raft.log.base_index for each in correct):
        return None
    world.checks.run_state.count_exemption("correct_states_outdated")
    return value


def _needs_operator(world: BaseWorld) -> bool:
    """Return whether the members report a difference that they cannot settle, and a correct one can repair the rest."""
    running = [(member, member.replica) for member in world.members.values() if member.replica is not None]
    correct = [(member.name, replica) for member, replica in running if _is_correct(member)]
    if not any(replica.comparison.differing or replica.comparison.rivals for _, replica in correct):
        return False
    leader = world.leader()
    wrong_index = max([replica.raft.applied for member, replica in running if not _is_correct(member)], default=0)
    can_repair = any(replica.raft.commit_index >= wrong_index for _, replica in correct)
    if world.healed and leader is not None and leader.replica is not None and leader.replica.comparison.is_disputed:
        raft = leader.replica.raft
        if any(progress.match_index < raft.log.base_index for progress in raft.progress.values()):
            # The voter that could settle the dispute needs a snapshot, which the leader withholds.
            return can_repair or all(replica.raft.log.last_index < raft.log.base_index for _, replica in correct)
    witnesses = [name for name, replica in correct if not replica.comparison.is_copy]
    can_settle = len(witnesses) > 1 and world.is_quorum(witnesses)
    return not can_settle and can_repair


def verify(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    """Ask *member* to have all members scan their states."""
    if member.replica is None:
        return False
    member.replica.comparison.request_scan(member.now())
    member.reset_timer()
    return True
