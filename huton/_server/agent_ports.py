"""Log at startup which credentials each port of the agent requires, so that an unsecured port is noticed."""

from __future__ import annotations

from collections.abc import Sequence

import attrs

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
        securing_options: the command line options that would enable authentication.
    """

    description: str
    address: Address
    credentials: tuple[str, ...]
    securing_options: str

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
    if config.allow_members:
        description += f" (allowed members: {', '.join(config.allow_members)})"
    return PortExposure(
        description,
        address,
        tuple(credentials),
        "--cluster-key-file, --peer-secret-file, or --tls-cert, --tls-key and --tls-ca",
    )


def log_port_exposures(exposures: Sequence[PortExposure]) -> None:
    """Log one line for each port.

    A port without authentication is logged as a warning if another port does require authentication.
    """
    any_secured = any(exposure.credentials for exposure in exposures)
    for exposure in exposures:
        if any_secured and not exposure.credentials:
            log.warning(
                "%s, although another port requires authentication: secure it with %s",
                exposure,
                exposure.securing_options,
            )
        else:
            log.info("%s", exposure)
