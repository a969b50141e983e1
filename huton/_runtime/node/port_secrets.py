"""One credential secures the whole node: decide which secret each port requires.

If a node has a password, a token or named credentials, no port admits a client or a new member without a secret:

- A port that has no secret of its own requires the node's token, or else its password. On the peer port, a client key
  or a certificate is such a secret.
- A client's secret never admits a member, because members are bound by no role. Without a secret for members, a sole
  member refuses all other nodes, and any other node does not start.

With ``insecure``, each port requires only its own secret.
"""

from __future__ import annotations

from huton._runtime.node.directory_check import find_other_nodes
from huton.config import Config
from huton.errors import ConfigError


def has_credential(config: Config) -> bool:
    """Return whether the node has a password, a token or named credentials."""
    return bool(config.password or config.client_token or config.admin_token or config.credentials_file)


def common_secret(config: Config) -> str | None:
    """Return the secret that a port requires if it has none of its own. Named credentials apply to every port."""
    return None if config.insecure or config.credentials_file else config.client_token or config.password


def connect_token(config: Config) -> str | None:
    """Return the token that the peer port requires of clients, besides any named credentials."""
    return config.client_token or (None if _has_peer_tls(config) else common_secret(config))


def restricts_members(config: Config) -> bool:
    """Return whether a new member needs a secret that clients do not have."""
    has_member_certificates = config.tls is not None and bool(config.member_san or config.allow_members)
    return has_member_certificates or config.key_source is not None or config.peer_secret is not None


def refuses_members(config: Config) -> bool:
    """Return whether the node refuses all other nodes, because it cannot tell a member from any other process."""
    return has_credential(config) and not config.insecure and not restricts_members(config)


def check_client_ports(config: Config, *, has_client_ports: bool) -> None:
    """Check that the admin token is not the only credential of a node whose ports would serve data without it.

    Raises:
        ConfigError: a port would be open.
    """
    if config.insecure or config.admin_token is None or config.credentials_file or common_secret(config):
        return
    if has_client_ports or (config.listens and not _has_peer_tls(config) and config.peer_secret is None):
        raise ConfigError(
            "client_token: this node has an admin token, but clients could read and change all data without a secret: "
            "set client_token=, password= or credentials_file= too, or insecure=True to leave the ports open"
        )


def check_peer_port(config: Config, *, has_other_members: bool = False) -> None:
    """Check that the node can authenticate other members, if it has or expects any.

    Raises:
        ConfigError: anyone who reaches the peer port, or any client with a certificate, could join the cluster.
    """
    needs_members = has_other_members or bool(find_other_nodes(config) or config.join) or (config.expect or 1) > 1
    if not (needs_members and config.listens and refuses_members(config)):
        return
    if config.tls is None:
        problem = "peer_secret: any process that reaches the peer port"
        remedy = "cluster_key_file= (from 'huton keygen') or peer_secret="
    else:
        problem, remedy = "member_san: a client with a certificate", "member_san=, allow_members= or peer_secret="
    raise ConfigError(
        f"{problem} could join the cluster, and so read all data without this node's credentials: set {remedy} on all "
        "members. Until they all can have it, as during an upgrade, set insecure=True"
    )


def _has_peer_tls(config: Config) -> bool:
    return config.tls is not None or config.key_source is not None
