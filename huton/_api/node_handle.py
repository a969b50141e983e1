"""The pickled form of a node's backend; see ``huton._api.pickling``."""

from __future__ import annotations

import attrs

from huton._util.public import public


@public("huton.api.pickling")  # Stored pickles have this name.
@attrs.frozen
class NodeHandle:
    """Everything that another process needs in order to reach a node's cluster, except the credentials.

    Attributes:
        cluster_id: the receiver refuses any other cluster, because an address or path can mean something else there.
        request_timeout: see ``Config``.
        directory: the absolute path of a shared data directory; None if the receiver connects to ``addresses``.
        limits: the values of the settings in ``LIMITS`` with which the shared directory was opened, and ``read_only``.
        addresses: the peer addresses of the members.
        needs_token, needs_tls: which credentials the receiver must take from its environment.
    """

    cluster_id: str
    request_timeout: float
    directory: str | None = None
    limits: tuple[tuple[str, float], ...] = ()
    addresses: tuple[str, ...] = ()
    needs_token: bool = False
    needs_tls: bool = False
