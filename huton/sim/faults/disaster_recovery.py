"""Disaster recovery faults, which start a new cluster from a member's backup or from its disk after a crash.

The new cluster runs in a separate simulation with its own clients, joining members and checks. The original simulation
is not affected, so these faults can occur at any time.
"""

from __future__ import annotations

import io
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import attrs

from huton.core.bootstrap.force_new_cluster import (
    apply_all_entries,
    inherited_state_records,
    initial_state_records,
    next_cluster_info,
)
from huton.core.kv.backup import BackupReader, backup_blocks
from huton.core.raft.types import DATA_VERSION, Member, RaftConfig
from huton.core.replica import ReplicaConfig
from huton.errors import CorruptRecord, FormatTooNew
from huton.sim.checks.disaster_recovery import DisasterRecovery
from huton.sim.fault_kinds import Fault
from huton.sim.options import MS, SECOND, Options, WorkloadOptions
from huton.sim.schedule import Schedule
from huton.sim.violation import Violation

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


NEW_CLUSTER_OPTIONS: Final = Options(
    nodes=1,
    spares=2,
    operators=1,
    duration_ns=3 * SECOND,
    heal_at_ns=1_500 * MS,
    grace_ns=SECOND,
    data_version=DATA_VERSION,
    build_version=DATA_VERSION,
)
"""The options of the cluster that disaster recovery creates.

A simulated operator grows the cluster to three members, and may shrink it again.
"""

INHERITED_WORKLOADS: Final = (
    *("apps", "lockers", "limiters", "cachers", "collection_users", "messengers", "scripters"),
    *("backup_writers", "watchers", "indexers"),
)
"""The further workloads whose models can start from existing data."""

NEW_CLUSTER_FAULTS: Final = (
    Fault(id="f1", do="crash", at=300 * MS, every_ns=400 * MS, node="$leader", for_ns=50 * MS),
)


def force_new_cluster(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    """Start a new cluster from the data that *member* would have after a crash, as ``huton recover`` does."""
    check = world.checks.find(DisasterRecovery)
    if check is None or member.storage.is_damaged:
        return False
    options, storage = world.options, member.storage
    config = ReplicaConfig(
        raft=RaftConfig(id=storage.identity.node_id),
        session_idle_ns=options.session_idle_ns,
        sessions_max=options.sessions_max,
    )
    salvaged = storage.durable_contents()
    records = dict(
        inherited_state_records(apply_all_entries(config, salvaged.checkpoint, storage.state(), salvaged.entries))
    )
    check.check_salvaged_state(member, salvaged, records)
    _run_new_cluster(world, fault, member, records, check)
    return True


def restore_from_backup(world: BaseWorld, fault: Fault, member: SimMember) -> bool:
    """Back up the running *member* over the duration of *fault*, then start a new cluster from the backup."""
    check, replica = world.checks.find(DisasterRecovery), member.replica
    if check is None or replica is None or member.storage.cluster_info is None:
        return False
    state, incarnation, index, cluster_time = (
        replica.state.pin(),
        member.incarnation,
        replica.raft.state.applied,
        replica.cluster_time,
    )
    cluster_id = member.storage.cluster_info.cluster_id
    blocks = backup_blocks(
        state, revision=replica.revision, cluster_time=cluster_time, cluster_id=cluster_id, written_ns=0
    )
    written: list[bytes] = []

    def write() -> None:
        if member.incarnation != incarnation or member.replica is None:
            return
        block = next(blocks, None)
        if block is not None:
            written.append(block)
            world.call_later(fault.for_ns // 2, write)
            return
        state.close()
        _check_damaged_copies(world, fault, written)
        backup = BackupReader(io.BytesIO(b"".join(written)))
        records = dict(initial_state_records(backup.records(), backup.revision))
        check.check_restored_backup(member, index, cluster_time, records)
        _run_new_cluster(world, fault, member, records, check)

    write()
    return True


def _check_damaged_copies(world: BaseWorld, fault: Fault, blocks: list[bytes]) -> None:
    """Check that the backup *blocks* can be neither verified nor restored after the usual kinds of damage to a file."""
    data = b"".join(blocks)
    # Half of the damage hits the first line or the header block.
    stop = len(world.rng.choice((blocks[0], data), "backup damage", fault.id, world.now))
    offset, bit = divmod(world.rng.between(0, 8 * stop - 1, "backup bit", fault.id, world.now), 8)
    lost = world.rng.between(0, len(blocks) - 1, "backup block", fault.id, world.now)
    copies = {
        f"bit {bit} of byte {offset} is flipped": b"%b%c%b"
        % (data[:offset], data[offset] ^ 1 << bit, data[offset + 1 :]),
        f"it ends at byte {offset}": data[:offset],
        f"block {lost} is missing": b"".join(blocks[:lost] + blocks[lost + 1 :]),
        "its last block is repeated": data + blocks[-1],
    }
    for damage, copy in copies.items():
        for read in (BackupReader.check, _read_records):
            with suppress(CorruptRecord, FormatTooNew):
                read(BackupReader(io.BytesIO(copy)))
                raise Violation("damage-unseen", f"a backup of {len(data)} bytes is accepted although {damage}")


def _read_records(backup: BackupReader) -> int:
    return len(list(backup.records()))


def _new_cluster_options(original: Options) -> Options:
    old = original.workload
    workload = WorkloadOptions(clients=2, keys=old.keys, ttl_ns=old.ttl_ns, workers=min(2, old.workers))
    options = attrs.evolve(NEW_CLUSTER_OPTIONS, limits=original.limits, workload=workload)
    if not original.thorough:
        return options
    counts: dict[str, Any] = {name: min(1, getattr(old, name)) for name in INHERITED_WORKLOADS}
    workload = attrs.evolve(workload, clients=1, long_keys=old.long_keys, **counts)
    return attrs.evolve(options, workload=workload, thorough=True, rare_heartbeats=True)


def _run_new_cluster(
    world: BaseWorld, fault: Fault, member: SimMember, records: dict[bytes, bytes], check: DisasterRecovery
) -> None:
    """Simulate a new cluster whose initial state is *records*, until its run ends.

    Raises:
        Violation: a check failed in the new cluster.
    """
    previous = member.storage.cluster_info
    assert previous is not None
    draw_count = 0

    def randbytes(count: int) -> bytes:
        nonlocal draw_count
        draw_count += 1
        return world.rng.between(0, (1 << 8 * count) - 1, "successor", fault.id, draw_count).to_bytes(count, "big")

    name = NEW_CLUSTER_OPTIONS.names[0]
    cluster_info = next_cluster_info(previous, Member(world.ids[name], f"{name}:7420"), randbytes)
    check.check_new_cluster(member, cluster_info)
    options = _new_cluster_options(world.options)
    if options.thorough:
        world.record_event("workloads_inherited", member)
    seed = world.rng.between(0, 1 << 32, "successor", fault.id)
    new_world = world.new_world(
        Schedule(seed=seed, options=options, faults=NEW_CLUSTER_FAULTS), (cluster_info, records)
    )
    try:
        new_world.run()
    except Violation as violation:
        evidence = (
            f"at {new_world.now / SECOND:.3f}s in the cluster that {fault.do} started from the data of {member.name}"
        )
        raise Violation(violation.check, f"{evidence}: {violation.evidence}") from violation
    finally:
        world.side_events += new_world.events
        for exemption, uses in new_world.checks.run_state.exemptions.items():
            world.checks.run_state.count_exemption(exemption, uses)
    world.log(f"fault {fault.id}: ran a new cluster from the data of {member.name}: {new_world.digest()}")
