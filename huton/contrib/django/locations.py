"""Parse the ``LOCATION`` and ``OPTIONS`` of a Django backend, and open the node that they describe."""

from __future__ import annotations

import inspect
import os
import re
from collections.abc import Collection, Mapping
from datetime import timedelta
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final

import attrs
from django.core.exceptions import ImproperlyConfigured

import huton
import huton.sync
from huton.config import Settings, check_client_key, make_directory_config, parse_address, restores_on_start

ADDRESS: Final = re.compile(r"[^/\s,]+:\d+")

CONNECT_SETTINGS: Final = ("client_key", "token", "tls", "request_timeout")

REQUEST_TIMEOUT_S: Final[float] = inspect.signature(huton.sync.connect).parameters["request_timeout"].default

START_TIMEOUT_S: Final = 10.0
"""How long a shared node's process may take to start, in addition to ``request_timeout``."""

EXPECTED: Final = 'a data directory, or addresses such as "h1:7420,h2:7420"'


@attrs.frozen(cache_hash=True)
class Location:
    """A data directory or a cluster's addresses, with the settings for opening it.

    Attributes:
        directory: the data directory; None for a cluster that is reached through *addresses*.
        settings: the keyword arguments for ``huton.sync.open`` or ``huton.sync.connect``.
    """

    directory: Path | None
    addresses: tuple[str, ...] = ()
    settings: Mapping[str, Any] = attrs.field(factory=dict, hash=False, repr=False)  # Any: huton checks the types

    def __str__(self) -> str:
        return ",".join(self.addresses) if self.directory is None else str(self.directory)

    @property
    def is_member(self) -> bool:
        """Whether the directory's node listens for the other members of a cluster."""
        return bool(self.settings.keys() & {"bind", "peers"})

    def open(self) -> huton.sync.Node:
        """Open the node. The caller owns it.

        Raises:
            ImproperlyConfigured: huton rejects a setting or the directory.
            NoLeader: the cluster is unreachable or has no quorum.
        """
        timeout = START_TIMEOUT_S + self.settings.get("request_timeout", REQUEST_TIMEOUT_S)
        try:
            if self.directory is None:
                return huton.sync.connect(self.addresses, **self.settings).__enter__()
            if self.is_member:
                # Unlike ``open``, this does not wait for a quorum. A member must keep running for one to form.
                return huton.sync.open_node(self.config()).__enter__()
            return huton.sync.open(self.directory, timeout=timeout, **self.settings)
        except huton.ConfigError as error:
            raise ImproperlyConfigured(f"cannot open huton at {self}: {error}") from error
        except TimeoutError:
            raise huton.NoLeader(
                f"the node in {self} was not ready within {timeout:g} s; is a majority of the members running?"
            ) from None

    def config(self) -> huton.Config:
        """Return the ``Config`` of the directory's node.

        Raises:
            ConfigError: a setting is invalid.
        """
        assert self.directory is not None
        if self.settings.get("autopilot") or "read_only" in self.settings:
            return make_directory_config(self.directory, self.settings)
        if {"restore", "bind"} <= self.settings.keys():
            config = make_directory_config(self.directory, self.settings)
            if restores_on_start(config):
                return config  # This node is its own quorum.
        settings: dict[str, Any] = {"name": "main", "shared": True, **self.settings}
        return huton.Config(data_dir=self.directory.absolute(), **settings)


def parse_location(location: object, options: Mapping[str, object], own_options: Collection[str] = ()) -> Location:
    """Validate a backend's *location* and *options*, without opening anything.

    Args:
        location: a path, a string of comma-separated addresses, or a list of addresses.
        options: the backend's ``OPTIONS``. An option whose value is None counts as absent.
        own_options: the names in *options* that belong to the backend. All other names are settings of the node.

    Raises:
        ImproperlyConfigured: the location or a setting is invalid.
    """
    directory, addresses = _split(location)
    known = CONNECT_SETTINGS if directory is None else tuple(Settings.__annotations__)
    for name in options:
        if name not in known and name not in own_options:
            similar = get_close_matches(str(name).lower(), (*own_options, *known), n=1)
            kind = "a cluster's addresses" if directory is None else "a data directory"
            advice = f"; did you mean {similar[0]!r}?" if similar else ""
            raise ImproperlyConfigured(f"OPTIONS: {name!r} is not an option for {kind}{advice}")
    settings = {
        name: value.total_seconds() if isinstance(value, timedelta) else value
        for name, value in options.items()
        if name in known and value is not None
    }
    parsed = Location(directory, addresses, settings)
    _check_settings(parsed)
    return parsed


def _split(location: object) -> tuple[Path | None, tuple[str, ...]]:
    if isinstance(location, os.PathLike):
        return Path(location), ()
    if isinstance(location, str) and "://" in location:
        # The message omits the URL, which may contain a password.
        raise ImproperlyConfigured(f"LOCATION: expected {EXPECTED}, got a URL")
    parts = location.split(",") if isinstance(location, str) else location
    if isinstance(parts, list | tuple) and parts and all(isinstance(part, str) for part in parts):
        addresses = tuple(part.strip() for part in parts)
        is_address = [ADDRESS.fullmatch(address) is not None for address in addresses]
        if all(is_address):
            return None, addresses
        if isinstance(location, str) and location.strip() and not any(is_address):
            return Path(location), ()
    raise ImproperlyConfigured(f"LOCATION: expected {EXPECTED}, got {location!r}")


def _check_settings(location: Location) -> None:
    settings = location.settings
    if location.directory is not None and not settings.get("autopilot"):
        if "bind" in settings and not ("name" in settings and settings.keys() & {"expect", "join", "restore"}):
            raise ImproperlyConfigured("OPTIONS: a node with 'bind' also needs 'name', and 'expect' or 'join'")
        if "bind" not in settings and settings.keys() & {"advertise", "peers", "join"}:
            raise ImproperlyConfigured("OPTIONS: a node with 'advertise', 'peers' or 'join' also needs 'bind'")
    for address in location.addresses:
        try:
            parse_address(address)
        except huton.ConfigError as error:
            raise ImproperlyConfigured(f"LOCATION: {error}") from None
    try:
        if location.directory is not None:
            location.config()
        else:
            # ``connect`` validates its arguments only when it connects, but ``Config`` has the same checks.
            renamed: dict[str, Any] = {name.replace("token", "client_token"): settings[name] for name in settings}
            check_client_key(renamed.pop("client_key", None))
            huton.Config(name="main", data_dir="unused", **renamed)
    except huton.ConfigError as error:
        problem = str(error) if location.directory is not None else str(error).replace("client_token", "token")
        raise ImproperlyConfigured(f"OPTIONS: {problem}") from None
