"""Create a new cluster from one member's data directory after the old cluster has lost its quorum."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from itertools import chain
from pathlib import Path
from typing import Final

from huton._lmdb.directory import state_directory
from huton._lmdb.quarantine import read_dispute, read_quarantine
from huton._lmdb.salvage import SalvagedDirectory
from huton._lmdb.storage import open_lmdb_storage
from huton._runtime.node.version_hold import inherit_upgrade
from huton._util.system import files
from huton.core.bootstrap.force_new_cluster import (
    apply_all_entries,
    inherited_state_records,
    inherited_version,
    next_cluster_info,
)
from huton.core.bootstrap.salvage import lost_session_records, repair_state
from huton.core.kv.timeline import read_timeline
from huton.core.peers import AddressBook
from huton.core.raft.quorum import majority
from huton.core.raft.types import Member, NodeId, RaftConfig
from huton.core.replica import ReplicaConfig
from huton.core.replica.applier import AppliedState
from huton.core.storage.interface import ClusterInfo
from huton.errors import StorageError

UNKNOWN_ADDRESS: Final = "localhost:0"
"""The placeholder for an unknown member address. The member announces its real address when it starts."""


def open_salvaged_directories(paths: Sequence[Path], map_size_bytes: int) -> list[SalvagedDirectory]:
    """Open several data directories of one cluster, and return them with the most up-to-date log first.

    Logs are compared by their last term, and then by their last index. Among equal logs, an intact directory is first.

    Raises:
        StorageError: a directory is in use or unrecoverable, or the directories belong to different clusters.
        OSError: a disk or permission error.
    """
    found: list[SalvagedDirectory] = []
    try:
        for path in paths:
            found.append(SalvagedDirectory(path, map_size_bytes))
            if found[-1].needs_repair:
                _repair(found[-1])
            if any(read_quarantine(state) is not None for state in path.glob(state_directory("*"))):
                found[-1].losses.append("the state differs from the majority's; prefer another member's directory")
        ids = {salvaged.cluster_info.cluster_id.hex(): salvaged.directory.path for salvaged in found}
        if len(ids) > 1:
            raise StorageError(
                "the data directories belong to different clusters: "
                + ", ".join(f"{path} to {id}" for id, path in ids.items())
            )
    except BaseException:
        close_all(found)
        raise
    return sorted(
        found, key=lambda each: (each.last.term, each.last.index, not each.losses, not is_disputed(each)), reverse=True
    )


def _repair(salvaged: SalvagedDirectory) -> None:
    """Make the state of *salvaged* consistent, so that the log can be applied to it."""
    salvaged.losses += repair_state(salvaged.state(), salvaged.write_repairs)
    if salvaged.may_lack_sessions and (
        sessions := lost_session_records(salvaged.state(), salvaged.checkpoint.index, salvaged.entries())
    ):
        salvaged.write_repairs(sessions)
        salvaged.losses.append("sessions are unreadable: a write that was retried may take effect twice")


def close_all(directories: Sequence[SalvagedDirectory]) -> None:
    """Close *directories* and release their locks."""
    for salvaged in directories:
        salvaged.close()


def known_members(salvaged: SalvagedDirectory) -> list[Member]:
    """Return the members that the data directory *salvaged* lists, each with its last known address."""
    addresses = _last_addresses(salvaged)
    return [Member(member.id, addresses[member.id], member.part) for member in salvaged.last.configuration.members]


def local_member(salvaged: SalvagedDirectory) -> Member:
    """Return the member that owns the data directory *salvaged*, with that member's last known address."""
    me = salvaged.identity.node_id
    return Member(me, _last_addresses(salvaged).get(me, UNKNOWN_ADDRESS))


def _last_addresses(salvaged: SalvagedDirectory) -> dict[NodeId, str]:
    """Return the last known address of each member, including the directory's owner."""
    members = salvaged.cluster_info.configuration.members + salvaged.last.configuration.members
    known = AddressBook.decode(salvaged.peers).members()
    return {member.id: member.address for member in members + known}


def is_disputed(salvaged: SalvagedDirectory) -> bool:
    """Return whether the state in *salvaged* differed from another member's, and no majority has judged it."""
    return any(read_dispute(state) is not None for state in salvaged.directory.path.glob(state_directory("*")))


def is_quorum(salvaged: SalvagedDirectory, members: Collection[NodeId]) -> bool:
    """Return whether *members* form a quorum of the last cluster configuration in the data directory *salvaged*."""
    quorums = salvaged.last.configuration.quorums
    return all(sum(voter in members for voter in voters) >= majority(voters) for voters in quorums)


def force_new_cluster(
    salvaged: SalvagedDirectory, map_size_bytes: int, randbytes: Callable[[int], bytes]
) -> ClusterInfo:
    """Turn the data directory *salvaged* into the directory of a new single-node cluster with the same data.

    Close *salvaged*, and return the new cluster's info.

    Raises:
        StorageError, OSError: the directory could not be replaced, and is unchanged.
    """
    config = ReplicaConfig(raft=RaftConfig(id=salvaged.identity.node_id))
    applied = apply_all_entries(config, salvaged.checkpoint, salvaged.state(), salvaged.entries())
    path = salvaged.directory.prepare_replacement()
    try:
        cluster_info = _create_data_directory(path, salvaged, applied, map_size_bytes, randbytes)
    except BaseException:
        files.discard_tree(path)
        raise
    salvaged.close_state()
    salvaged.directory.replace()
    salvaged.close()
    return cluster_info


def _create_data_directory(
    path: Path,
    salvaged: SalvagedDirectory,
    applied: AppliedState,
    map_size_bytes: int,
    randbytes: Callable[[int], bytes],
) -> ClusterInfo:
    """Create a data directory at *path* for a new single-node cluster, and return the cluster's ``ClusterInfo``.

    The cluster starts with the key-value state *applied*.
    """
    old_identity = salvaged.identity
    incarnation = randbytes(len(old_identity.incarnation))
    storage = open_lmdb_storage(
        path, old_identity.name, incarnation, map_size_bytes=map_size_bytes, randbytes=randbytes
    )
    try:
        me = Member(storage.identity.node_id, local_member(salvaged).address)
        cluster_info = next_cluster_info(
            salvaged.cluster_info, me, randbytes, inherited_version(applied.revisions.version)
        )
        # The lost cluster may never have stored its history, which says what backups this one continues.
        lost = read_timeline(applied.overlay)
        storage.save_cluster_info(
            cluster_info, chain(inherited_state_records(applied), [lost.record()] if lost else [])
        )
        inherit_upgrade(storage, me, AddressBook.decode(salvaged.peers).upgrade)
        return cluster_info
    finally:
        storage.close()
