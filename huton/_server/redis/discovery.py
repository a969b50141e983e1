"""Tell Sentinel clients which nodes can serve, and move those clients when their node fails.

Every node accepts every command, so a node that can serve names itself as the master. Most clients ask again when their
connection breaks, so a node that is cut off disconnects them. The others wait for ``+switch-master``, which each node
sends to its own subscribers when another member stops serving.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Final

from huton._runtime.backend.submit import linearizable_state
from huton._runtime.eventloop.coroutines import call_when_done
from huton._server.redis.deliveries import CallLater, Deliveries
from huton._util.address import Address, is_address, parse_address
from huton.errors import RequestError

if TYPE_CHECKING:
    from huton._runtime.backend.server_context import ServerContext


MASTER_NAMES: Final = (b"huton", b"mymaster")
"""The names of the cluster. The second is the default of many clients. redis-py picks its name from a listing."""

CONNECT_WINDOW_NS: int = 2_000_000_000
"""A connection that opens this soon after the node has named itself counts as that of a Sentinel client.

Nothing else identifies such a client: it asks on another connection, possibly from another IP address.
"""

CHECK_INTERVAL_NS: Final = 250_000_000
"""How often a node that has named itself checks its contact with the cluster."""

ANNOUNCE_INTERVAL_NS: int = 1_000_000_000
"""How often a node announces its address to the other members, and checks which of them serve."""

OUTAGE_ERRORS: Final = ("LOADING ", "NOLEADER ", "OUTCOMEUNKNOWN ")
WILDCARD_HOSTS: Final = ("0.0.0.0", "::")  # noqa: S104  # only compared


def choose_address(configured: Address, local: str, tls_host: str | None) -> tuple[str, int]:
    """Return the host and port to name to a client whose connection has arrived at the ``host:port`` *local*.

    *tls_host* is the host for which the server's certificate is presumably valid, if there is one.
    """
    local_host, _, local_port = local.rpartition(":")
    host = (tls_host or local_host.strip("[]")) if configured.host in WILDCARD_HOSTS else configured.host
    return host, configured.port or int(local_port or 0)


def shared_address(configured: Address, peer: Address) -> Address | None:
    """Return the address that other members name for a Redis port, given the member's *peer* address.

    Return None for a loopback port in a cluster of several machines, where each machine's port has the same address.
    """
    address = Address(peer.host, configured.port) if configured.host in WILDCARD_HOSTS else configured
    return None if address.is_loopback and not peer.is_loopback else address


class Discovery:
    """The Sentinel state of the Redis server at *address*.

    Args:
        notify: sends a message on a channel to the subscribers of this server. Its second argument returns the
            message, given the ``host:port`` at which a subscriber's connection has arrived.
    """

    def __init__(
        self,
        context: ServerContext,
        address: Address,
        call_later: CallLater,
        deliveries: Deliveries,
        notify: Callable[[bytes, Callable[[str], bytes]], None],
        *,
        has_tls: bool,
    ) -> None:
        self._context = context
        self._ports = context.redis_ports
        self._address = address
        self._call_later = call_later
        self._deliveries = deliveries
        self._notify = notify
        self._has_tls = has_tls
        self._named_at: int | None = None
        # Whether a read has succeeded since the node last lost contact. ``_check_contact`` is scheduled while true.
        self._has_caught_up = False
        self._disconnects: dict[Callable[[], None], None] = {}
        # The address that this node announces, if any.
        self._shared: Address | None = None
        # The other members that serve. One is dropped only after a read has shown that this node is not cut off.
        self._known: dict[str, Address] = {}
        self._is_confirming = False
        self._guesses = 0

    def start(self, bound: Address) -> None:
        """Start announcing the server, which now listens on *bound*."""
        configured = Address(self._address.host, self._address.port or bound.port)
        self._shared = shared_address(configured, self._context.admin.address)
        if self._shared is not None:
            self._ports.on_announced = self._add_member
            self._call_later(0, self._exchange_addresses)

    @contextmanager
    def serving(self, disconnect: Callable[[], None]) -> Iterator[None]:
        """Track a new connection. If it belongs to a Sentinel client, call *disconnect* when the node is cut off."""
        if self._named_at is not None and self._context.clock.now() - self._named_at < CONNECT_WINDOW_NS:
            self._disconnects[disconnect] = None
        try:
            yield
        finally:
            self._disconnects.pop(disconnect, None)

    def address_for(self, local: str) -> tuple[str, int]:
        """Return the host and port to name to a client whose connection has arrived at *local*."""
        peer = self._context.admin.address  # A certificate from the cluster key is valid for its host.
        return choose_address(self._address, local, peer.host if self._has_tls and not peer.is_loopback else None)

    async def offer(self) -> bool:
        """Return whether this node can serve, and if so, expect the client that asks to connect."""
        if not await self.can_serve():
            return False
        is_first, self._named_at = self._named_at is None, self._context.clock.now()
        if is_first:
            self._announce()  # The others can report the loss of this node only if they know it.
        return True

    async def can_serve(self) -> bool:
        """Return whether this node is in contact with its cluster, and has caught up."""
        if not self._context.is_in_contact():
            return False
        if not self._has_caught_up:
            try:
                await linearizable_state(self._context.reactor_backend)
            except RequestError:
                return False
        if not self._has_caught_up:  # Another client may have asked meanwhile.
            self._has_caught_up = True
            self._call_later(CHECK_INTERVAL_NS, self._check_contact)
        return True

    def others(self, local: str) -> dict[str, Address]:
        """Return the other members that can serve a client whose connection has arrived at *local*, by name."""
        return self._usable(self._ports.serving(), local)

    def common_master(self, local: str) -> Address | None:
        """Return the master on which all serving nodes agree, or None if the client can use only this node."""
        if self._shared is None or not (others := self.others(local)):
            return None
        status = self._context.admin.status()
        serving = {status.name: self._shared, **others}
        return serving.get(status.leader or "", serving[min(serving)])

    def guess_master(self, local: str) -> Address | None:
        """Return another member that may be able to serve. Successive calls try each of them."""
        candidates = list((self.others(local) or self._usable(self._known, local)).values())
        self._guesses += 1
        return candidates[self._guesses % len(candidates)] if candidates else None

    def _usable(self, members: dict[str, Address], local: str) -> dict[str, Address]:
        if self._shared is None:
            return {}  # The client may be able to reach only this machine.
        is_local_client = is_address(local) and parse_address(local).is_loopback
        return {name: address for name, address in members.items() if is_local_client or not address.is_loopback}

    def closes_after(self, error: str) -> bool:
        """Return whether to close a connection after the reply *error*.

        This moves the Sentinel clients that connect without asking, as redis-py does when it retries a command, and
        those that another node has sent here.
        """
        is_used = self._named_at is not None or self._ports.has_sentinel_clients
        return is_used and error.startswith(OUTAGE_ERRORS) and not self._context.is_in_contact()

    def _announce(self) -> None:
        if self._shared is not None and self._context.is_in_contact():
            self._ports.announce(self._shared, has_sentinel_clients=self._named_at is not None)

    def _add_member(self, name: str, address: Address) -> None:
        if name not in self._known:
            self._known[name] = address
            self._call_later(0, self._announce)
            self._publish(b"+sentinel", f"sentinel {name} {address.host} {address.port} @ ", "")

    def _exchange_addresses(self) -> None:
        self._call_later(ANNOUNCE_INTERVAL_NS, self._exchange_addresses)
        if not self._context.is_in_contact():
            return
        self._announce()
        serving = self._ports.serving()
        lost = [name for name, address in self._known.items() if serving.get(name) != address]
        if lost and not self._is_confirming:
            self._is_confirming = True
            call_when_done(linearizable_state(self._context.reactor_backend), partial(self._drop_members, lost))

    def _drop_members(self, lost: list[str], read: object) -> None:
        """Move the clients of the *lost* members here. If the *read* has failed, the next exchange tries again."""
        self._is_confirming = False
        for name in () if isinstance(read, Exception) else lost:
            if (address := self._known.pop(name)) != self._ports.serving().get(name):
                self._publish(b"+switch-master", "", f" {address.host} {address.port}")

    def _publish(self, channel: bytes, before: str, after: str) -> None:
        """Send an event for each master name: the name between *before* and *after*, and then this node's address."""

        def describe(name: bytes, local: str) -> bytes:
            host, port = self.address_for(local)
            return f"{before}{name.decode()}{after} {host} {port}".encode()

        for name in MASTER_NAMES:
            self._notify(channel, partial(describe, name))

    def _check_contact(self) -> None:
        if self._context.is_in_contact():
            self._call_later(CHECK_INTERVAL_NS, self._check_contact)
            return
        self._has_caught_up = False
        # A worker drops a popped job if the write that records it fails.
        self._deliveries.abandon_held()
        for disconnect in list(self._disconnects):
            disconnect()
