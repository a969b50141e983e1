"""Bootstrap a simulated cluster: its initial membership and the contents of its disks."""

from __future__ import annotations

from hashlib import blake2b

from huton.core.raft.types import Configuration, Member
from huton.core.storage.interface import ClusterInfo, Identity
from huton.core.storage.memory import MemoryStorage
from huton.sim.options import Options

InitialState = tuple[ClusterInfo, dict[bytes, bytes]]
"""The cluster info and the initial data of a single-member cluster that does not start empty."""


def bootstrap_cluster(
    options: Options, initial_state: InitialState | None
) -> tuple[ClusterInfo, dict[str, MemoryStorage]]:
    """Return the cluster info, and the disks of all initial members and spare nodes by name."""
    identities = [Identity(name, _digest(name.encode())) for name in options.names]
    if initial_state is None:
        members = tuple([Member(identity.node_id, f"{identity.name}:7420") for identity in identities])
        cluster_info = ClusterInfo(_digest(b"cluster"), Configuration(members[: options.nodes], options.data_version))
    else:
        cluster_info, _ = initial_state
    disks = {identity.name: MemoryStorage(identity) for identity in identities}
    for name, disk in disks.items():
        # Only the first member has the initial state. Joining nodes receive it by replication.
        disk.save_cluster_info(
            cluster_info, None if initial_state is None or name != options.names[0] else initial_state[1].items()
        )
    return cluster_info, disks


def _digest(name: bytes) -> bytes:
    return blake2b(name, digest_size=16).digest()
