"""Serialize a ``Config`` for the background process that runs the node of a shared data directory."""

from __future__ import annotations

import hashlib
import json
import os
import sys
from pathlib import Path
from typing import Any, Final

import attrs

from huton._runtime.shared.deployments import Deployment
from huton._util.security.tls import Tls, load_tls
from huton._util.settings_table import SETTINGS, Kind
from huton._util.version import DATA_VERSION
from huton.config import Address, Config, DirectoryConfig
from huton.errors import ConfigError

NO_PORT: Final = "no port"


def _identify_installation() -> str:
    module = Path(__file__).resolve()
    installed_at = module.stat().st_mtime_ns if module.exists() else 0  # It may be in a zip file.
    return json.dumps([os.path.realpath(sys.prefix), str(module.parents[2]), installed_at])


INSTALLATION: Final = _identify_installation()
"""Identifies the code that this process has imported. It differs in another environment, and after a reinstallation."""


class _HiddenBytes(bytes):
    """Keeps secrets out of debug pages, which print the local variables of a traceback."""

    def __repr__(self) -> str:
        return "<hidden>"


def encode_settings(config: Config, lock_fd: int) -> bytes:
    """Serialize *config* for the process that will run the node, along with the number of its lock file descriptor.

    Raises:
        ConfigError: the TLS settings were not loaded from files.
    """
    if config.tls is not None and config.tls.files is None:
        raise ConfigError("tls, shared: a shared node needs TLS settings from huton.config.load_tls")
    settings = {**_config_to_dict(config), "shared": False}
    if isinstance(config, DirectoryConfig):
        settings["given"] = config.given
    return _HiddenBytes(json.dumps([lock_fd, settings]).encode())


def _config_to_dict(config: Config) -> dict[str, Any]:  # Any: the fields have different types
    settings: dict[str, Any] = {}
    for field in attrs.fields(Config):
        value = getattr(config, field.name)
        if isinstance(value, Address):
            value = str(value)
        elif SETTINGS[field.name].kind is Kind.ADDRESSES:
            value = [str(address) for address in value]
        elif isinstance(value, Path):
            value = str(value.absolute())
        settings[field.name] = value
    if config.tls is not None:
        settings["tls"] = [None if path is None else str(path.absolute()) for path in config.tls.files or ()]
    return settings


def describe_settings(config: Config) -> dict[str, str]:
    """Format the settings on which all processes that share a node should agree.

    Secrets appear only as a short hash.
    """
    described = {}
    for name, value in _config_to_dict(config).items():
        if SETTINGS[name].kind in (Kind.SECRET, Kind.KEY) and value is not None:
            described[name] = f"another one ({hashlib.sha256(f'{name}:{value}'.encode()).hexdigest()[:8]})"
        elif not SETTINGS[name].per_process:
            described[name] = json.dumps(value)
    if isinstance(config, DirectoryConfig) and not config.listens:
        described["bind"] = NO_PORT
    return described


def describe_deployment(config: Config, installation: str) -> Deployment:
    """Return the deployment of a program or node process that has the settings *config*."""
    # A duration of 3 equals one of 3.0.
    settings = {name: value.removesuffix(".0") for name, value in describe_settings(config).items()}
    given = config.given if isinstance(config, DirectoryConfig) else settings
    if isinstance(config, DirectoryConfig) and config.chooses_address:
        given = (*given, "bind")
    return Deployment(installation, DATA_VERSION, settings, frozenset(settings).intersection(given))


def decode_tls(paths: list[str]) -> Tls:
    """Load the TLS settings from their serialized form."""
    cert, key, ca, revoked = paths
    return load_tls(Path(cert), Path(key), Path(ca), Path(revoked) if revoked else None)


def decode_settings(data: bytes) -> tuple[Config, int]:
    """Return the config and the descriptor number that ``encode_settings`` serialized.

    Raises:
        ConfigError: the settings are invalid in this process.
    """
    lock_fd, settings = json.loads(data)
    if settings["tls"] is not None:
        settings["tls"] = decode_tls(settings["tls"])
    return (DirectoryConfig if "given" in settings else Config)(**settings), lock_fd
