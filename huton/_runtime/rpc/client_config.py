"""The settings of a remote client, in a module that loads none of the client's implementation."""

from __future__ import annotations

import attrs

from huton._util.security.keys import CLIENT_KEY, CLUSTER_KEY, Keys, client_context, find_in_environment, load_keys
from huton.config import Address, Tls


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


def load_key_tls(client_keys: Keys | None) -> Tls | None:
    """Return the TLS settings for *client_keys*, or else for the keys in the environment, if there are any.

    A process whose environment has only the cluster key issues a client key for itself.

    Raises:
        ConfigError: a key or its file is unusable.
    """
    if source := client_keys or find_in_environment(CLIENT_KEY):
        context = client_context(load_keys(CLIENT_KEY, source))
    elif source := find_in_environment(CLUSTER_KEY):
        from huton._util.security.key_certificates import issue_client_keys

        context = client_context(issue_client_keys(load_keys(CLUSTER_KEY, source)))
    else:
        return None
    return Tls(context, context)
