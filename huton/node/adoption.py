"""Take a node's name and bootstrap settings from its data directory, for ``huton.open``."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from huton.bootstrap.protocol import decode_promise
from huton.config import Config, DirectoryConfig
from huton.errors import ConfigError, StorageError, WrongCluster, WrongIdentity
from huton.eventloop.env import Env
from huton.peers import AddressBook
from huton.storage.directory import is_claimed, is_data_directory
from huton.storage.interface import Storage
from huton.wire import member_name

__all__ = ["check_directory", "check_stored_cluster", "open_storage"]

IGNORED_PREFIXES: Final = (".", "shared.", "lost+found")
"""A directory counts as empty if all its names start with one of these. ``shared.*`` are huton's own lock files."""


def check_directory(config: DirectoryConfig) -> None:
    """Check that the data directory already holds a node, or that a node may be created in it. Write nothing.

    Raises:
        ConfigError: the directory contains other files, or a new member of a larger cluster has no name.
        StorageError: the path is not a readable directory.
        WrongCluster: the directory should already hold a cluster, but holds none.
    """
    path = config.data_dir
    if config.cluster_id and not is_data_directory(path):
        raise WrongCluster(
            f"expected cluster {config.cluster_id} in {path}, but found no data directory there. Only processes on "
            "the same machine can use a shared node: send a node from connect() to other machines"
        )
    if config.adopts_name and (config.join or (config.expect or 1) > 1) and not is_data_directory(path):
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


def _list_files(path: Path) -> list[str]:
    try:
        return [entry.name for entry in path.iterdir() if not entry.name.startswith(IGNORED_PREFIXES)]
    except FileNotFoundError:
        return []
    except OSError as error:
        raise StorageError(f"{path}: {error.strerror or error}") from error


def open_storage(config: Config, env: Env, incarnation: bytes) -> Storage:
    """Open the data directory of *config*. If *config* adopts the stored name, accept a directory with any name."""
    try:
        return env.open_storage(config.data_dir, config.name, incarnation)
    except WrongIdentity as error:
        if not (isinstance(config, DirectoryConfig) and config.adopts_name and error.stored_name):
            raise
        return env.open_storage(config.data_dir, error.stored_name, incarnation)


def check_stored_cluster(config: DirectoryConfig, storage: Storage) -> None:
    """Check that the defaults of ``huton.open`` cannot separate the node in *storage* from other members.

    Raises:
        ConfigError: the node has other members but no port, or was first started to form or join another cluster.
    """
    name = storage.identity.name
    if storage.cluster_info is None:
        has_promised = storage.promise is not None and len(decode_promise(storage.promise).members) > 1
        if config.bootstraps_implicitly and (has_promised or name != config.name):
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
