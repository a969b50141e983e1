"""The settings of a remote client, in a module that loads none of the client's implementation."""

from __future__ import annotations

import attrs

from huton.config import Address, Tls

__all__ = ["ClientConfig"]


@attrs.frozen
class ClientConfig:
    """The settings of a remote client.

    Attributes:
        addresses: the peer addresses of some members.
        token: the cluster's client token, or None.
        tls: the certificates with which the client and the members authenticate each other.
        request_timeout: seconds after which a call without a reply fails.
        shared: whether forked children may use the client, each with its own connections.
        cluster_id: the only cluster that the client accepts; "" accepts the cluster that it finds.
    """

    addresses: tuple[Address, ...]
    token: str | None = attrs.field(repr=False)
    tls: Tls | None
    request_timeout: float
    shared: bool = True
    cluster_id: str = ""
