"""The Redis and HTTP ports of an agent or an embedded node: their security rules, and their startup."""

from __future__ import annotations

import ssl
from functools import partial

import attrs

from huton._runtime.backend.server_context import ServerContext
from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.node.transport.listener import listen_error
from huton._server.agent_ports import PortExposure
from huton._server.http.server import serve_http
from huton._server.redis.server import serve_resp
from huton._util.system.loggers import get_logger
from huton.config import Address
from huton.errors import ConfigError

log = get_logger("huton.agent")


@attrs.frozen
class ListenAddresses:
    """The addresses and security settings of a node's client ports. An address of None disables that server.

    Attributes:
        tls: the TLS context for client connections, if any.
        plain: the servers that do not use TLS, for example behind a proxy: "http", "resp".
        password: the password that Redis clients must send with AUTH, if any.
        token: the bearer token that HTTP clients must send, if any.
        admin_token: the bearer token for membership and leadership changes; see ``serve_http``.
        has_credentials: whether the node has named credentials, which secure both ports.
        has_cluster_key: whether the node has a cluster key, which certifies non-loopback ports if *tls* is None.
        common_secret: what a port requires if *password* or *token* is None; see ``huton._runtime.node.port_secrets``.
        broker, at_most_once_pops: see ``serve_resp``.
        resp_advertise: the address that the Redis server names to Sentinel clients, if not *resp*.
        http_hosts: additional host names that HTTP clients may use for the node; see ``serve_http``.
        insecure: allow non-loopback addresses without TLS or authentication.

    Raises:
        ConfigError: a non-loopback address lacks TLS or authentication, or two settings conflict.
    """

    resp: Address | None
    http: Address | None
    tls: ssl.SSLContext | None = None
    password: str | None = None
    token: str | None = None
    admin_token: str | None = None
    insecure: bool = False
    http_hosts: tuple[str, ...] = ()
    plain: tuple[str, ...] = ()
    has_credentials: bool = False
    common_secret: str | None = None
    broker: bool = False
    at_most_once_pops: bool = False
    has_cluster_key: bool = False
    resp_advertise: Address | None = None

    def tls_for(self, option: str) -> ssl.SSLContext | None:
        """Return the TLS context of the "http" or "resp" server, or None if that server uses plaintext."""
        return None if option in self.plain else self.tls

    def uses_cluster_key(self, option: str) -> bool:
        """Return whether the "http" or "resp" server gets its certificate from the cluster key."""
        address = getattr(self, option)
        is_exposed = address is not None and not address.is_loopback
        return self.has_cluster_key and self.tls is None and is_exposed and option not in self.plain

    @property
    def allows_dns_rebinding(self) -> bool:
        """Whether a web page could reach the HTTP port through DNS rebinding; see ``huton._server.http.auth``."""
        has_tls = self.tls_for("http") or self.uses_cluster_key("http")
        unlocked = not has_tls and self.token is None and not self.http_hosts and not self.common_secret
        return self.http is not None and not self.http.is_loopback and unlocked and not self.has_credentials

    def __attrs_post_init__(self) -> None:
        for option in self.plain:
            if option not in ("http", "resp"):
                raise ConfigError(f"plain: expected http or resp, got {option!r}")
        if self.broker and self.at_most_once_pops:
            raise ConfigError("broker, at_most_once_pops: a broker's pops are at-least-once: set only one of them")
        if self.insecure:
            return
        listeners = (("resp", self.resp, "password", self.password), ("http", self.http, "token", self.token))
        has_other_secret = self.has_credentials or self.common_secret is not None
        for option, address, secret, secret_value in listeners:
            if address is None or address.is_loopback:
                continue
            tls = self.tls_for(option) or self.uses_cluster_key(option)
            missing = " and ".join(
                name for name, value in (("tls", tls), (f"a {secret}", secret_value or has_other_secret)) if not value
            )
            if missing:
                hint = "" if tls or option in self.plain else " (a cluster key from 'huton keygen' provides tls)"
                raise ConfigError(
                    f"{option}: {address} is reachable from other machines, which could read and change all data: "
                    f"configure {missing}{hint}, or set insecure if the network is trusted"
                )


async def start_client_ports(
    nursery: ProtectedNursery, context: ServerContext, env: Env, addresses: ListenAddresses
) -> list[PortExposure]:
    """Start the servers in *nursery*, and return a description of each port.

    Raises:
        ConfigError: an address cannot be bound, or a host name is invalid.
    """

    def tls_for(option: str) -> ssl.SSLContext | None:
        if not addresses.uses_cluster_key(option):
            return addresses.tls_for(option)
        assert context.make_key_context is not None
        own = (context.admin.address.host, getattr(addresses, option).host, "localhost", "127.0.0.1", "::1")
        advertised = () if addresses.resp_advertise is None else (addresses.resp_advertise.host,)
        return context.make_key_context([host for host in (*own, *advertised, *addresses.http_hosts) if host])

    if addresses.tls is not None and context.certificates is not None:
        context.certificates.add_server_context(addresses.tls)
    http = partial(
        serve_http,
        tls=tls_for("http"),
        token=addresses.token or addresses.common_secret,
        admin_token=addresses.admin_token,
        hosts=addresses.http_hosts,
    )
    resp = partial(
        serve_resp,
        tls=tls_for("resp"),
        password=addresses.password or addresses.common_secret,
        broker=addresses.broker,
        at_most_once_pops=addresses.at_most_once_pops,
        advertise=addresses.resp_advertise,
    )
    if addresses.broker and addresses.resp is not None:
        context.become_broker()
    exposures = []
    for option, serve, address in (("resp", resp, addresses.resp), ("http", http, addresses.http)):
        if address is not None:
            try:
                bound = await nursery.start(serve, context, env, address)
            except OSError as error:
                raise listen_error(option, address, error) from error
            description = f"{option.upper()} clients are served at {bound}"
            exposures.append(PortExposure(description, bound, _describe_credentials(addresses, option)))
    return exposures


def warn_if_insecure(addresses: ListenAddresses, hosts_setting: str) -> None:
    """Log what ``insecure`` has left open. *hosts_setting* is the user's name for ``http_hosts``."""
    if addresses.allows_dns_rebinding:
        log.warning(
            "insecure: a web page opened on any machine that can reach %s may access the data (DNS "
            "rebinding); list this node's host names with %s",
            addresses.http,
            hosts_setting,
        )
    if addresses.insecure:
        log.warning("insecure: any client that can reach this node's ports may be able to read and change all data")


def _describe_credentials(addresses: ListenAddresses, option: str) -> tuple[str, ...]:
    """Describe what the "http" or "resp" server accepts: the password or the token, named credentials, or both."""
    own, other = ("password", "token") if option == "resp" else ("token", "password")
    accepted = [f"the {own}"] if getattr(addresses, own) else [f"the {other}"] if addresses.common_secret else []
    if addresses.has_credentials:
        accepted.append("a named credential")
    return (" or ".join(accepted),) if accepted else ()
