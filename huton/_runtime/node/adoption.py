"""Take a node's name and bootstrap settings from its data directory, for ``huton.open``."""

from __future__ import annotations

import re

from huton._runtime.eventloop.env import Env
from huton._util.system.loggers import get_logger
from huton._util.system.tcp import gethostname
from huton.config import Config, DirectoryConfig
from huton.core.bootstrap.force_new_cluster import has_replaced
from huton.core.bootstrap.protocol import decode_promise
from huton.core.peers import AddressBook
from huton.core.storage.interface import Storage
from huton.core.wire.handshake import member_name
from huton.errors import ConfigError, WrongCluster, WrongIdentity

log = get_logger("huton.node")


def open_storage(config: Config, env: Env, incarnation: bytes) -> Storage:
    """Open the data directory of *config*.

    The node name stored in the directory must match the configured name, unless *config* says to use the stored name.
    """
    name = config.name
    if isinstance(config, DirectoryConfig) and config.adopts_name and config.autopilot:
        # Cloned machines and containers can have the same host name.
        host = re.sub("[^a-z0-9]+", "-", gethostname().partition(".")[0].lower())[:50].strip("-")
        name = f"{host or 'node'}-{incarnation[-3:].hex()}"
    try:
        return env.open_storage(config.data_dir, name, incarnation)
    except WrongIdentity as error:
        if not (isinstance(config, DirectoryConfig) and config.adopts_name and error.stored_name):
            raise
        return env.open_storage(config.data_dir, error.stored_name, incarnation)


def check_cluster_id(config: Config, storage: Storage) -> None:
    """Check that the node in *storage* belongs to the cluster that *config* pins, or can join it.

    Raises:
        WrongCluster: the node belongs to another cluster, or has promised to form one.
        ConfigError: the node is new, and has no address at which to join.
    """
    if config.cluster_id is None:
        return
    stored = storage.cluster_info or (decode_promise(storage.promise) if storage.promise else None)
    if stored is not None and (found := stored.cluster_id.hex()) != config.cluster_id:
        remedy = (
            "A recovery has changed the second half of the id: set cluster_id to the new id on all nodes"
            if has_replaced(stored.cluster_id, bytes.fromhex(config.cluster_id))
            else "Correct cluster_id, or use another data directory"
        )
        raise WrongCluster(f"expected cluster {config.cluster_id} in {config.data_dir}, got cluster {found}. {remedy}")
    if stored is None and not (config.peers or config.join):
        raise ConfigError(f"cluster_id: {config.data_dir} is new and may only join that cluster: set peers or join")


def check_stored_cluster(config: DirectoryConfig, storage: Storage) -> None:
    """Check that the default settings of ``huton.open`` would not cut off the node in *storage* from other members.

    Raises:
        ConfigError: the node has other members but no port, or was first started to form or join another cluster.
    """
    name = storage.identity.name
    if storage.cluster_info is None:
        has_promised = storage.promise is not None and len(decode_promise(storage.promise).members) > 1
        if config.bootstraps_implicitly and ((has_promised and not config.follows_peers) or name != config.name):
            raise ConfigError(
                f"expect: {config.data_dir} belongs to the node {name!r}, which has not finished forming or joining "
                "its cluster: pass the same expect and peers, or join, as on its first start"
            )
    elif not config.listens:
        members = AddressBook.decode(storage.peers).members() or storage.cluster_info.configuration.members
        others = sorted(member_name(member.id) for member in members if member.id != storage.identity.node_id)
        if others:
            raise ConfigError(
                f"bind: {config.data_dir} belongs to the node {name!r}, which needs a port for the other members of "
                f"its cluster ({', '.join(others)}): pass bind=, or use connect() to reach the running cluster"
            )
