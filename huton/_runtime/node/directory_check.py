"""Check a directory before ``huton.open`` creates a node in it. Clients of a shared node run this check too."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from huton._lmdb.markers import is_claimed, is_data_directory
from huton.config import DirectoryConfig
from huton.errors import ConfigError, StorageError, WrongCluster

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


def _list_files(path: Path) -> list[str]:
    try:
        return [entry.name for entry in path.iterdir() if not entry.name.startswith(IGNORED_PREFIXES)]
    except FileNotFoundError:
        return []
    except OSError as error:
        raise StorageError(f"{path}: {error.strerror or error}") from error
