"""Fault injection: the effect of each kind of fault, and how the fault ends.

``NODE_FAULT_HANDLERS`` and ``CLUSTER_FAULT_HANDLERS`` map each of ``kinds.FAULTS`` to a function that returns whether
the fault had any effect. A fault ends after its duration. A run also has a heal time, at which fault injection stops.
At that time, the remaining faults end early on the members that were chosen to recover (``healthy_quorum``).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

import attrs

from huton.core.raft.types import Index
from huton.sim.fault_kinds import ALL_NODES, FOLLOWER, LEADER, NODE, OTHER, REST, Fault
from huton.sim.faults.admin import hand_over, raise_version, reconfigure
from huton.sim.faults.bootstrap import run_bootstrap
from huton.sim.faults.disaster_recovery import force_new_cluster, restore_from_backup
from huton.sim.faults.divergence import plant_difference, verify
from huton.sim.faults.old_copy import restart_from_old_copy
from huton.sim.faults.rejoin import run_discovery
from huton.sim.model.network import links_between

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


def resolve_targets(
    world: BaseWorld, fault: Fault, trigger_member: SimMember | None, other: str | None = None
) -> Fault | None:
    """Return *fault* with its placeholders replaced by names, or None if it needs a leader and there is none.

    Args:
        world: the world in which the fault starts.
        fault: the fault as written in the schedule.
        trigger_member: the member where the trigger event occurred, if any.
        other: the peer involved in that event. If None, "$other" is the same as "$node".
    """
    placeholders: dict[str, str] = {}
    if trigger_member is not None:
        placeholders[NODE], placeholders[OTHER] = trigger_member.name, other or trigger_member.name
    leader = world.leader()
    if leader is not None:
        placeholders[LEADER] = leader.name
    elif fault.node == LEADER or any(LEADER in group for group in fault.groups):
        return None
    followers = [name for name, member in world.members.items() if member is not leader]
    placeholders[FOLLOWER] = world.rng.choice(followers or world.all_names, "follower", fault.id, world.now)
    node = None if fault.node is None else placeholders.get(fault.node, fault.node)
    groups: list[tuple[str, ...]] = []
    taken: list[str] = []
    for group in fault.groups:
        # Keep each name only once: "$node" in one group may resolve to a name that another group lists.
        names = [name for name in dict.fromkeys(placeholders.get(word, word) for word in group) if name not in taken]
        taken.extend(names)
        groups.append(tuple(names))
    rest = [name for name in world.members if name not in taken]
    filled = (tuple(other for name in group for other in (rest if name == REST else [name])) for group in groups)
    return attrs.evolve(fault, node=node, groups=tuple(filled))


def inject_fault(world: BaseWorld, fault: Fault) -> bool:
    """Start *fault* and schedule its end. Return whether the fault had any effect.

    Placeholders in *fault*, such as "$leader", must already be replaced by member names.
    """
    is_open_ended = fault.until is not None and not fault.for_ns
    ends_at = max(world.now, world.options.heal_at_ns) if is_open_ended else world.now + fault.for_ns
    world.checks.run_state.note_fault(fault.do, ends_at)
    handler = NODE_FAULT_HANDLERS.get(fault.do)
    if handler is None:
        return CLUSTER_FAULT_HANDLERS[fault.do](world, fault)
    assert fault.node is not None, "a validated node fault must name a node"
    injected = False
    for member in list(world.members.values()) if fault.node == ALL_NODES else [world.members[fault.node]]:
        # Skip permanently lost members. After healing, only members outside the healthy quorum are affected.
        if not member.lost_reason and (not world.healed or member.name not in world.healthy_quorum):
            injected |= handler(world, fault, member)
    return injected


# ------------------------------------------------------------------ process faults


def _crash(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    if member.replica is None:
        return False  # The process is already down, and the fault that crashed it will restart it.
    member.crash(surviving_fraction=fault.amount)
    if world.options.clocks.wrong_wall_clock:
        _set_wall_clock(world, member)
    world.schedule_fault_end(fault, lambda: world.restart(member))
    return True


def _set_wall_clock(world: BaseWorld, member: SimMember) -> None:
    """In most runs, one member's wall clock changes whenever that member is down."""
    rng = world.rng
    if rng.chance(0.6, "wrong clock") and member.name == rng.choice(world.all_names, "wrong clock", "member"):
        seconds = rng.choice((-1000, 2, 1000), "wrong clock", member.incarnation)
        member.clock.wall_offset += seconds * 1_000_000_000
        member.clock.was_set = True


def _upgrade(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    if not member.upgrade():
        return False
    world.schedule_fault_end(fault, lambda: world.restart(member))
    return True


def _pause(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    if member.replica is None:
        return False
    member.paused_until = max(member.paused_until, world.now + fault.for_ns)
    return True


def _clock_jump(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    member.clock.jump(world.now, fault.for_ns)
    member.reset_timer()
    return True


def _clock_drift(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    def set_rate(factor: float | None) -> None:
        member.clock.set_rate(world.now, factor)
        member.reset_timer()

    set_rate(fault.amount)
    world.schedule_fault_end(fault, lambda: set_rate(None))
    return True


# ------------------------------------------------------------------ disk faults


def _slow_disk(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    member.disk.slowdowns[fault.id] = fault.amount
    world.schedule_fault_end(fault, lambda: member.disk.slowdowns.pop(fault.id, None))
    return True


def _stall_disk(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    member.disk.stall(fault.id)
    world.schedule_fault_end(fault, lambda: member.disk.resume(fault.id))
    return True


def _fill_disk(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    member.disk.fill(fault.id, fault.amount)
    world.schedule_fault_end(fault, lambda: member.disk.release_space(fault.id))
    return True


def _sync_error(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    if member.replica is None:
        return False
    member.disk.fail_next_sync = True
    world.restart_delay_ns[member.name] = fault.for_ns
    return True


def _may_lose_disk(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    """Return whether a fault may destroy or corrupt the disk of *member*.

    A quorum of intact disks must remain, unless the option ``beyond_model`` allows more damage than the protocol
    tolerates. If two members cannot reach each other, a third member must also remain to relay between them.
    """
    intact = [
        other.name
        for other in world.members.values()
        if not (other is member or other.lost_reason or other.storage.is_damaged)
    ]
    connected = not world.options.apart or any(name not in world.options.apart for name in intact)
    if world.options.beyond_model or (connected and world.is_quorum(intact)):
        return True
    world.log(f"fault {fault.id}: skipped, the cluster would not survive losing another disk")
    return False


def _wipe(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    if not _may_lose_disk(world, fault, member):
        return False
    member.crash()
    world.lose_member(member, "its disk is gone")
    return True


def _bit_rot(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    return _corrupt_log_record(
        world, fault, member, lambda record, other: world.network.flip_bit(record, "rot", fault.id)
    )


def _misdirect_write(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    return _corrupt_log_record(world, fault, member, lambda record, other: other)


def _corrupt_log_record(
    world: BaseWorld, fault: Fault, member: SimMember, change: Callable[[bytes, bytes], bytes]
) -> bool:
    """Crash *member* and corrupt one of its log records.

    *change* receives that record and another record of the log, and returns the corrupt bytes. The record is chosen
    among those after the checkpoint, because the restarted process does not reapply earlier entries.
    """
    if member.replica is None or not _may_lose_disk(world, fault, member):
        return False
    checkpoint = member.replica.raft.state.checkpoint_index
    member.crash()
    storage = member.storage
    first, last = max(storage.base.index, checkpoint) + 1, storage.base.index + len(storage.entries)
    if first < last:
        index = Index(world.rng.between(first, last, "record", fault.id))
        other = storage.record(Index(first if index != first else last))
        storage.corrupt_entry(index, lambda record: change(record, other))
    world.schedule_fault_end(fault, lambda: world.restart(member))
    return first < last


# ------------------------------------------------------------------ link faults of one node


def _isolate(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    others = tuple(other for other in world.members if other != member.name)
    return _cut_links(world, fault, f"{fault.id} {member.name}", links_between(((member.name,), others)))


def _break_links(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    broken = world.links.disconnect(member)
    world.schedule_fault_end(fault, lambda: world.links.connect(member) if member.replica is not None else None)
    return broken


def _move(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    return world.links.change_address(member) and _crash(world, fault, member)


def _copy(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    return world.links.start_clone(member)


def _revert(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    world.links.roll_back_disk(member, fault)
    return False


def _cut_transfers(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    cut = member.cut_transfers()
    for other in world.members.values():
        cut |= other.cut_transfers(member.name)
    return cut


def _echo(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    return world.network.echo(fault.id, member.name, fault.amount)


# ------------------------------------------------------------------ network faults


def _partition(world: BaseWorld, fault: Fault) -> bool:
    return _cut_links(world, fault, fault.id, links_between(fault.groups))


def _one_way(world: BaseWorld, fault: Fault) -> bool:
    sources, targets = fault.groups[0], fault.groups[1]
    return _cut_links(world, fault, fault.id, [(source, target) for source in sources for target in targets])


def _delay(world: BaseWorld, fault: Fault) -> bool:
    links = [(source, target) for source in fault.groups[0] for target in fault.groups[1]]
    world.network.hold(links, fault.for_ns)
    return bool(links)


def _ring(world: BaseWorld, fault: Fault) -> bool:
    order = fault.groups[0]
    count = len(order)
    links = [
        (source, target)
        for position, source in enumerate(order)
        for other, target in enumerate(order)
        if (position - other) % count not in (0, 1, count - 1)
    ]
    return _cut_links(world, fault, fault.id, links)


def _cut_links(world: BaseWorld, fault: Fault, key: str, links: list[tuple[str, str]]) -> bool:
    if world.healed:
        links = [
            (source, target)
            for source, target in links
            if source not in world.healthy_quorum or target not in world.healthy_quorum
        ]
    world.network.cut(key, links)
    world.schedule_fault_end(fault, lambda: world.network.heal(key))
    return bool(links)


def _flaky(world: BaseWorld, fault: Fault) -> bool:
    world.network.make_flaky(fault.id, fault.amount)
    world.schedule_fault_end(fault, lambda: world.network.heal(fault.id))
    return fault.amount > 0


def _corrupt(world: BaseWorld, fault: Fault) -> bool:
    world.network.corrupt(fault.id, fault.amount)
    world.schedule_fault_end(fault, lambda: world.network.heal(fault.id))
    return fault.amount > 0


def _heal(world: BaseWorld, fault: Fault) -> bool:
    world.heal()
    return True


NODE_FAULT_HANDLERS: Final[Mapping[str, Callable[[BaseWorld, Fault, SimMember], bool]]] = {
    "crash": _crash,
    "upgrade": _upgrade,
    "wipe": _wipe,
    "recover": force_new_cluster,
    "restore": restore_from_backup,
    "rot": _bit_rot,
    "misdirect": _misdirect_write,
    "diverge": plant_difference,
    "verify": verify,
    "pause": _pause,
    "clock_jump": _clock_jump,
    "clock_drift": _clock_drift,
    "slow_disk": _slow_disk,
    "stall_disk": _stall_disk,
    "fill_disk": _fill_disk,
    "sync_error": _sync_error,
    "isolate": _isolate,
    "break_links": _break_links,
    "move": _move,
    "copy": _copy,
    "revert": _revert,
    "old_copy": restart_from_old_copy,
    "cut_transfers": _cut_transfers,
    "echo": _echo,
    "raise_version": raise_version,
    "hand_over": hand_over,
    "reconfigure": reconfigure,
}

CLUSTER_FAULT_HANDLERS: Final[Mapping[str, Callable[[BaseWorld, Fault], bool]]] = {
    "partition": _partition,
    "one_way": _one_way,
    "delay": _delay,
    "ring": _ring,
    "flaky": _flaky,
    "corrupt": _corrupt,
    "heal": _heal,
    "bootstrap": run_bootstrap,
    "discover": run_discovery,
}
