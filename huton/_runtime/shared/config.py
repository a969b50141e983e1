"""Serialize a ``Config`` for the process that runs a shared node, and compare a program's settings with the node's."""

from __future__ import annotations

import hashlib
import json
import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, Final

import attrs

from huton._runtime.node.directory_check import describe_wanted_members
from huton._runtime.shared.deployments import NO_PORT, ON_START, Deployment
from huton._util.object_url import parse_object_url
from huton._util.security.tls import Tls, load_tls, source_of
from huton._util.settings_table import SETTINGS, Kind, settings_of_kind
from huton._util.system.files import absolute_path
from huton._util.system.permissions import effective_user
from huton._util.version import DATA_VERSION
from huton.config import Address, Config, DirectoryConfig, restores_on_start
from huton.errors import ConfigError, WrongCluster

DOWNLOADED: Final = "downloaded"
"""Describes the ``restore`` of a node that has fetched its backup, and now knows only the local copy."""

STORAGE_VARIABLES: Final = {"s3": "AWS_", "az": "AZURE_", "gs": "GOOGLE_"}
"""For each scheme of ``backup_url``, the prefix of the environment variables that configure its storage."""

NETWORK_VARIABLES: Final = ("ALL_PROXY", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "SSL_CERT_DIR", "SSL_CERT_FILE")
"""The environment variables that decide how any object storage is reached."""

PATH_VARIABLES: Final = (
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AZURE_FEDERATED_TOKEN_FILE",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "GOOGLE_SERVICE_ACCOUNT",
    "GOOGLE_SERVICE_ACCOUNT_PATH",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
)
"""The variables of an object storage that name files. A node process has another working directory than its program."""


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


def with_absolute_paths(config: Config) -> Config:
    """Return *config* with paths that stay valid when the program changes its working directory."""
    values = {field.name: getattr(config, field.name) for field in attrs.fields(Config)}
    # Any: the fields have different types.
    changes: dict[str, Any] = {
        name: absolute_path(path) for name, path in values.items() if isinstance(path, Path) and not path.is_absolute()
    }
    return attrs.evolve(config, **changes) if changes else config


def node_environment() -> dict[str, str]:
    """Return this process's environment, with absolute paths in ``PATH_VARIABLES``."""
    return {name: _locate(value) if name in PATH_VARIABLES else value for name, value in os.environ.items()}


@cache  # A later change of the working directory must not look like new credentials.
def _locate(paths: str) -> str:
    with suppress(FileNotFoundError):  # The working directory is deleted.
        return os.pathsep.join(path and str(Path(path).absolute()) for path in paths.split(os.pathsep))
    return paths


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
        files = (source_of(config.tls) or config.tls).files  # The source's paths are absolute already.
        settings["tls"] = [None if path is None else str(path.absolute()) for path in files or ()]
    return settings


def describe_settings(config: Config) -> dict[str, str]:
    """Format the settings on which all processes that share a node should agree.

    Secrets appear only as a short hash.
    """
    described = {}
    for name, value in _config_to_dict(config).items():
        if SETTINGS[name].kind in (Kind.SECRET, Kind.KEY) and value is not None:
            described[name] = _hide(f"{name}:{value}")
        elif not SETTINGS[name].per_process:
            described[name] = json.dumps(value)
    if isinstance(config, DirectoryConfig) and not config.listens:
        described["bind"] = NO_PORT
    return described


def _hide(secret: str) -> str:
    return f"another one ({hashlib.sha256(secret.encode()).hexdigest()[:8]})"


def describe_inherited(config: Config) -> dict[str, str]:
    """Format what a node takes from the process that starts it, besides the result of ``describe_settings``."""
    inherited = {"user": effective_user(), "request_timeout": str(float(config.request_timeout))}
    if config.backup_url is not None:
        prefix = STORAGE_VARIABLES[parse_object_url(config.backup_url).bucket.partition(":")[0]]
        variables = sorted(
            (name, value)
            for name, value in node_environment().items()
            if name.startswith(prefix) or name.upper() in NETWORK_VARIABLES
        )
        inherited["storage credentials"] = _hide(json.dumps(variables))
    return inherited


def describe_node(config: Config, restore: str) -> dict[str, str]:
    """Format all that a running node reports for ``find_ignored``. For *restore*, see ``describe_restore``."""
    flags = {"take_over": json.dumps(config.take_over), "wanted_members": describe_wanted_members(config)}
    return describe_settings(config) | describe_inherited(config) | flags | {"restore": restore}


def describe_restore(config: Config) -> str:
    """Format the setting ``restore``."""
    if isinstance(config.restore, Path) and config.restore.is_relative_to(config.data_dir.absolute()):
        return DOWNLOADED
    return ON_START if restores_on_start(config) else json.dumps(_config_to_dict(config)["restore"])


def check_name(config: Config, found: str) -> None:
    """Raise ``ConfigError`` if *config* names a node, and the running node has another name, *found*."""
    if found != config.name and not (isinstance(config, DirectoryConfig) and config.adopts_name):
        raise ConfigError(f"name: {config.data_dir} belongs to the node {found!r}, not to {config.name!r}")


def check_cluster(config: Config, found: str | None) -> None:
    """Raise ``WrongCluster`` if *config* pins a cluster, and the running node belongs to another one, *found*."""
    if config.cluster_id and found and found != config.cluster_id:
        raise WrongCluster(f"expected cluster {config.cluster_id} in {config.data_dir}, got cluster {found}")


def find_ignored(config: Config, running: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each lasting setting of *config* that a node with the description *running* does not have."""
    own = describe_settings(config) | describe_inherited(config)
    given = {*(config.given if isinstance(config, DirectoryConfig) else own), "storage credentials"}
    given -= {"request_timeout", "user"}  # Each client applies its own timeout.
    if config.key_source is not None:  # It may come from the environment.
        given.add("cluster_key" if config.cluster_key else "cluster_key_file")
    if config.backup_dir or any(getattr(config, name) for name in settings_of_kind(Kind.FILE, Kind.TLS)):
        given.add("user")  # The node opens these files.
    if restores_on_start(config):
        own["restore"] = ON_START
        given.add("restore")
    for name, value in own.items():
        # A duration of 3 equals one of 3.0, which comes from a timedelta or from an agent's option.
        if name in given and running.get(name, value).removesuffix(".0") != value.removesuffix(".0"):
            yield (
                f"{name}: ignoring {value}, because the shared node in {config.data_dir} was already started with "
                f"{running[name]}; the new value applies once no other program needs the old one"
            )


def find_ignored_at_start(config: Config, running: Mapping[str, str]) -> Iterator[str]:
    """Like ``find_ignored``, for the settings that act only while a node starts."""
    reason = f"because the shared node in {config.data_dir} is already running"
    if config.take_over and running.get("take_over") != "true":
        yield f"take_over: ignoring true, {reason}: close the other programs first"


def fingerprint(config: Config) -> str:
    """Return a hash of all that can make the start of one program's node fail, and that of another's succeed."""
    settings = _config_to_dict(config) | describe_inherited(config) | {"data_dir": INSTALLATION}
    given = sorted(config.given) if isinstance(config, DirectoryConfig) else None
    return hashlib.sha256(json.dumps([settings, given]).encode()).hexdigest()[:16]


def describe_deployment(config: Config, installation: str) -> Deployment:
    """Return the deployment of a program or node process that has the settings *config*."""
    # A duration of 3 equals one of 3.0.
    settings = {name: value.removesuffix(".0") for name, value in describe_settings(config).items()}
    given = config.given if isinstance(config, DirectoryConfig) else settings
    if isinstance(config, DirectoryConfig) and config.chooses_address:
        given = (*given, "bind")
    names = frozenset(settings).intersection(given)
    settings["restore"] = "null"
    if restores_on_start(config):
        settings["restore"], names = ON_START, names | {"restore"}
    return Deployment(installation, DATA_VERSION, settings, names, describe_inherited(config))


def continue_settings(config: Config, running: Deployment) -> Config | None:
    """Return *config* with the settings of a node that has the deployment *running*.

    Return None if this program cannot run those: it lacks a secret, the node's user or its storage credentials.
    """
    own = describe_deployment(config, running.installation)
    if own.can_continue(running):
        return config
    changed = own.differences(running)
    try:
        # A secret appears only as a hash, which is not JSON. Any: the fields have different types.
        changes: dict[str, Any] = {name: json.loads(running.settings[name]) for name in changed - {"restore"}}
        if changes.get("tls") is not None:
            changes["tls"] = decode_tls(changes["tls"])
        if running.restores_on_start:
            changes["restore"] = json.loads(running.backup_target or "null")
        elif "restore" in changed:
            changes["restore"] = None
        if isinstance(config, DirectoryConfig):
            changes["given"] = sorted(set(config.given) - changed | running.given & changed)
        config = attrs.evolve(config, request_timeout=float(running.inherited["request_timeout"]), **changes)
        result = describe_deployment(config, running.installation)
    except KeyError, ValueError, OSError, ConfigError:
        return None
    if config.autopilot and "bind" in changed:
        return None  # A deployment does not show whether the node has chosen its address itself.
    return config if result.can_continue(running) and result.inherited == running.inherited else None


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
