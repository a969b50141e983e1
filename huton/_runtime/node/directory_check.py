"""Check a directory against the settings of ``huton.open``. Clients of a shared node run these checks too."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from huton._lmdb.markers import is_claimed, is_data_directory
from huton._util.address import Address
from huton.config import ANY_HOST, Config, DirectoryConfig
from huton.errors import ConfigError, StorageError, WrongCluster

IGNORED_PREFIXES: Final = (".", "shared.", "lost+found")
"""A directory counts as empty if all its names start with one of these. ``shared.*`` are huton's own lock files."""

NO_MEMBERS: Final = ""
"""What ``describe_wanted_members`` returns for a node that may serve alone."""


def check_directory(config: DirectoryConfig) -> None:
    """Check that the data directory already holds a node, or that a node may be created in it. Write nothing.

    Raises:
        ConfigError: the directory contains other files, or a new member of a larger cluster has no name.
        StorageError: the path is not a readable directory.
        WrongCluster: the directory should already hold a cluster, but holds none.
    """
    path = config.data_dir
    if config.is_from_handle and not is_data_directory(path):
        raise WrongCluster(
            f"expected cluster {config.cluster_id} in {path}, but found no data directory there. Only processes on "
            "the same machine can use a shared node: send a node from connect() to other machines"
        )
    if config.read_only:
        return
    # Autopilot chooses a name, unless the name must match a certificate or a list.
    needs_name = config.adopts_name and not (config.autopilot and not {"tls", "allow_members"} & set(config.given))
    if needs_name and (config.join or config.cluster_id or (config.expect or 1) > 1) and not is_data_directory(path):
        raise ConfigError(f"name: {path} is new, and each member of a cluster needs a name of its own: pass name=")
    if not config.bootstraps_implicitly:
        return
    # List the directory first: another process may be creating the node, and claims the directory before it writes.
    names = _list_files(path)
    if names and not is_claimed(path):
        raise ConfigError(
            f"{path} is not a huton data directory, and is not empty (it contains {min(names)!r}): "
            "use a new or empty directory, or pass expect=1 to store the data next to these files"
        )


def find_other_nodes(config: Config) -> list[str]:
    """Return ``peers`` and ``join`` without the node's own address. No name is resolved: its addresses may change."""
    bind = config.bind

    def is_own(address: Address) -> bool:
        hosts = {bind.host, address.host}
        is_alias = hosts in ({"localhost", "127.0.0.1"}, {"localhost", "::1"}) or bind.host in (ANY_HOST, "::")
        return address in (bind, config.advertise) or (is_alias and address.is_loopback and address.port == bind.port)

    return [str(address) for address in (*config.peers, *config.join) if not is_own(address)]


def find_wanted_peers(config: Config) -> list[str]:
    """Return the addresses of the other nodes with which *config* asks to be in one cluster.

    A node with ``expect=1`` or with autopilot can be alone on purpose.
    """
    follows_peers = isinstance(config, DirectoryConfig) and config.follows_peers
    if config.autopilot or (config.expect == 1 and not follows_peers):
        return []
    return find_other_nodes(config)


def describe_wanted_members(config: Config) -> str:
    """Format what *config* asks for that a cluster of one cannot give, or return ``NO_MEMBERS``."""
    if (config.expect or 1) > 1 and not config.autopilot:
        return f"{config.expect} members"
    peers = find_wanted_peers(config)
    return f"other nodes ({', '.join(peers)})" if peers else NO_MEMBERS


def check_not_alone(config: Config, *, has_had_peers: bool = False) -> None:
    """Check that *config* allows a node to serve, which the caller has found to be the only member of its cluster.

    Args:
        has_had_peers: whether the node has formed its cluster with others, or has joined it. An operator has then
            removed them, and ``peers`` and ``join`` only say how the node once found them.

    Raises:
        ConfigError: *config* asks for other members, with which the node would share none of its writes.
    """
    wanted = describe_wanted_members(config)
    setting = "expect" if (config.expect or 1) > 1 else "join" if config.join else "peers"
    if wanted == NO_MEMBERS or (has_had_peers and setting != "expect"):
        return
    raise ConfigError(
        f"{setting}: {config.data_dir} holds a cluster of one member, which would write alone, but the settings ask "
        f"for {wanted}. To grow this cluster, start all nodes with autopilot=True and the same expect= and peers=. "
        f"To serve alone, pass expect=1{' in place of join=' if config.join else ''}. If the others already have a "
        "cluster, join it with a new data directory, because clusters never merge"
    )


def _list_files(path: Path) -> list[str]:
    try:
        return [entry.name for entry in path.iterdir() if not entry.name.startswith(IGNORED_PREFIXES)]
    except FileNotFoundError:
        return []
    except OSError as error:
        raise StorageError(f"{path}: {error.strerror or error}") from error
