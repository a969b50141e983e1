"""Log at startup which credentials each port of the agent requires, so that an unsecured port is noticed."""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from huton._runtime.node.port_secrets import connect_token, refuses_members
from huton._util.system.loggers import get_logger
from huton.config import Address, Config

log = get_logger("huton.agent")


@attrs.frozen
class PortExposure:
    """A listening port and the credentials that protect it.

    Attributes:
        description: the port's purpose and address, for the log.
        address: the address that the agent listens on.
        credentials: the credentials that the port requires; empty if it has no authentication.
    """

    description: str
    address: Address
    credentials: tuple[str, ...]

    def __str__(self) -> str:
        if self.credentials:
            return f"{self.description}, authenticated by {' and '.join(self.credentials)}"
        return f"{self.description}, open to {'any local process' if self.address.is_loopback else 'any host'}"


def peer_port_exposure(config: Config, address: Address) -> PortExposure:
    """Return the address of the node's peer port and the credentials that protect it, according to *config*."""
    credentials = []
    if config.key_source is not None:
        credentials.append("the cluster key")
    elif config.tls is not None:
        credentials.append("a certificate with the peer's name")
    if config.peer_secret is not None:
        credentials.append("the peer secret")
    description = f"peers are served at {address}"
    if refuses_members(config):
        description = f"no other node can join without a secret for members; huton.connect is served at {address}"
        credentials = ["a certificate"] if config.tls is not None else []
        if config.credentials_file is not None or connect_token(config) is not None:
            kind = "the token" if config.client_token else "the password"
            credentials.append("a named credential" if connect_token(config) is None else kind)
    elif config.allow_members:
        description += f" (allowed members: {', '.join(config.allow_members)})"
    return PortExposure(description, address, tuple(credentials))


def log_port_exposures(exposures: Sequence[PortExposure]) -> None:
    """Log one line for each port."""
    for exposure in exposures:
        log.info("%s", exposure)
