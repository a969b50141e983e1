"""Replace the node process of huton 0.3, which knows no handover and exits only when it has no clients.

A successor kills that process and its standby, and opens the node with the same settings. To clients, this is a crash
with a fast restart. The programs' own settings follow in an ordinary handover, once the old programs have left.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import closing
from typing import Final

from huton._runtime.shared.config import NO_PORT, decode_tls, describe_settings
from huton._runtime.shared.directory import HANDOVER_FILE, SharedDirectory
from huton._util.settings_table import SETTINGS, Kind
from huton._util.system import IS_WINDOWS
from huton._util.system.child_reaper import peer_pid
from huton._util.system.processes import daemon_group
from huton.config import Config, make_directory_config
from huton.errors import ConfigError

REPLACEABLE_RPC_VERSION: Final = 3
"""The RPC version of huton 0.3. Earlier node processes are left alone."""


def find_legacy_group(directory: SharedDirectory) -> int | None:
    """Return the process group of the directory's owner and standby, if they know no handover and can be killed."""
    if IS_WINDOWS or directory.is_agent_owned or (connection := directory.connect()) is None:
        return None
    with closing(connection):
        # A newer owner listens here before it listens for clients.
        if (handover := directory.connect(HANDOVER_FILE)) is not None:
            handover.close()
            return None
        try:
            pid = directory.owner_pid()
            # In another container, the same number names another process.
            if pid is None or peer_pid(connection) not in (None, pid):
                return None
            return daemon_group(pid)
        except OSError:
            return None


def inherit_settings(config: Config, running: Mapping[str, str]) -> Config:
    """Return a config with the settings of the *running* node. It does not reveal secrets, so *config* supplies them.

    Raises:
        ConfigError: *config* lacks a secret, or a setting is no longer valid.
    """
    defaults = describe_settings(make_directory_config(config.data_dir, {}))
    settings: dict[str, object] = {"request_timeout": config.request_timeout}
    for name, text in running.items():
        if name not in defaults or text in (NO_PORT, defaults[name]):
            continue
        if SETTINGS[name].kind is not Kind.SECRET:
            settings[name] = decode_tls(json.loads(text)) if name == "tls" else json.loads(text)
        elif getattr(config, name) is None:
            raise ConfigError(f"{name}: the node has this secret, but this program does not")
        else:
            settings[name] = getattr(config, name)
    return make_directory_config(config.data_dir, settings)
