"""Start the node process of a shared data directory before the caller imports the API, which takes about as long."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress

from huton._runtime.node.directory_check import check_directory
from huton._runtime.shared.directory import SOCKET_FILE, SharedDirectory
from huton.config import make_directory_config
from huton.errors import HutonError


def launch_if_absent(path: str | os.PathLike[str], settings: Mapping[str, object]) -> None:
    """Launch the process that ``open`` would launch for these arguments. ``open`` itself reports any error."""
    # An iterator among the settings can be read only once.
    if any(hasattr(value, "__next__") for value in settings.values()):
        return
    with suppress(HutonError, OSError):
        config = make_directory_config(path, settings)
        if config.read_only:
            return
        directory = SharedDirectory(config.data_dir)
        if config.shared and not directory.is_agent_owned and not (directory.path / SOCKET_FILE).exists():
            check_directory(config)
            directory.ensure_process(config)
