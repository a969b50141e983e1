"""The clients behind ``huton.connect``, which reach a cluster through any member and fail over between members."""

from __future__ import annotations

import os
import socket
import ssl
import time
from collections.abc import Callable
from typing import Final, NoReturn

import trio

from huton._runtime.eventloop.env import Clock, Network
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.eventloop.thread_guard import members_in_this_thread
from huton._runtime.node.logs.errors import connect_failure_reason
from huton._runtime.node.transport.names import follow_names
from huton._runtime.rpc.blocking_client import LINK_TIMEOUT_S, BlockingClient, Connection
from huton._runtime.rpc.client import RECEIVE_BYTES, RpcClient
from huton._runtime.rpc.client_config import ClientConfig
from huton._runtime.rpc.dial_race import DialRace
from huton._runtime.rpc.failover import STAGGER_NS, TICK_NS, Failover, MemberLink
from huton._runtime.rpc.known_members import KnownMembers
from huton._runtime.rpc.send_buffer import SendBuffer
from huton._util.security.keys import KeyContext, explain_key_failure
from huton._util.system.boot_clock import steady_clock_s
from huton.config import parse_address
from huton.errors import ConfigError, HutonError, InvalidRequest, NoLeader, NotCertified

__all__ = ["ClientConfig", "make_clients"]

CONNECT_TIMEOUT_S: Final = 1.0
REPLY_TIMEOUT_S: Final = 2.0
"""How long a blocking read initially waits for a reply before it tries another member.

``CONNECT_TIMEOUT_S`` is the corresponding limit for a handshake.
"""

OWN_LOOP_MESSAGE: Final = (
    "a call without await would block the event loop in which this client's member runs: use the member's own node, "
    "or await a transaction's reads through bucket.within(transaction)"
)


def make_clients(cluster: ClientConfig, network: Network, clock: Clock) -> tuple[RpcClient, BlockingClient]:
    """Return an async client and a blocking client for *cluster*.

    The async client is not running yet. The blocking client prefers the member that the async client uses.
    """
    client = ClusterClient(cluster, network, clock)
    return client, BlockingClusterClient(cluster, client.members)


class ClusterClient(RpcClient):
    """A client that reaches *cluster* through any of its members.

    A ``Failover`` object decides which member to use; this class performs the I/O for it.

    Attributes:
        members: the known members of the cluster.
    """

    def __init__(self, cluster: ClientConfig, network: Network, clock: Clock) -> None:
        super().__init__(clock, cluster.request_timeout)
        self.members: Final = KnownMembers([str(address) for address in cluster.addresses], cluster.cluster_id)
        self.calls.describe_target = lambda: f"no reply from {self.members.describe()}"
        self._tls = cluster.tls
        self._addresses = cluster.addresses
        self._network = network
        self._failover = Failover(self.calls, self.members, self, cluster.token, os.getpid())
        self._nursery: ProtectedNursery
        self._scopes: dict[MemberLink, trio.CancelScope] = {}
        self._senders: dict[MemberLink, SendBuffer] = {}
        # Set when the first connection succeeds, or when a member refuses the client before that.
        self._first_reply = trio.Event()

    async def _stay_connected(self, started: Callable[[], object]) -> NoReturn:
        async with ProtectedNursery() as self._nursery:
            self._nursery.start_soon(self._run_ticks)
            self._nursery.start_soon(self._follow_names)
            with trio.move_on_after(self.timeout_s):
                await self._first_reply.wait()
            if self._failover.welcome is not None:
                started()
                await trio.sleep_forever()
            self._nursery.cancel_scope.cancel()
        await trio.lowlevel.checkpoint_if_cancelled()
        raise self._failover.refusal or NoLeader(self.calls.describe_target())

    async def _follow_names(self) -> None:
        def on_resolved(addresses: tuple[str, ...]) -> None:
            self.members.resolved = addresses

        await follow_names(
            self._network,
            self._clock,
            self._addresses,
            is_searching=lambda: self._failover.is_searching,
            on_resolved=on_resolved,
        )

    async def _run_ticks(self) -> NoReturn:
        while True:
            delay_ns = self._failover.tick(self._clock.now())
            await trio.sleep(TICK_NS / 1e9)
            if delay_ns > TICK_NS:
                with trio.move_on_after((delay_ns - TICK_NS) / 1e9):
                    await self._call_wakeup.wait()

    def dial(self, link: MemberLink) -> None:
        """Start connecting *link* in a background task; see ``LinkTransport``."""
        scope = self._scopes[link] = trio.CancelScope()
        self._nursery.start_soon(self._run_link, link, scope)

    def send(self, link: MemberLink, data: bytes) -> None:
        """Queue *data* for sending on *link*; see ``LinkTransport``."""
        self._senders[link].send(data)

    def close(self, link: MemberLink) -> None:
        """Close *link*, or stop dialing it; see ``LinkTransport``."""
        self._scopes.pop(link).cancel()

    async def _run_link(self, link: MemberLink, scope: trio.CancelScope) -> None:
        """Connect *link*, and pass received data to the ``Failover`` until the connection ends or is closed."""
        stream: trio.abc.Stream | None = None
        try:
            with scope:
                try:
                    address = parse_address(link.address)
                    stream = await self._network.connect(address.host, address.port)
                    if self._tls is not None:
                        stream = trio.SSLStream(stream, self._tls.dial, https_compatible=True)
                        await stream.do_handshake()
                except (OSError, ConfigError, trio.BrokenResourceError) as error:
                    key_failure = explain_key_failure(self._tls.dial if self._tls else None, error)
                    reason = key_failure or connect_failure_reason(error)
                    if key_failure and isinstance(error.__cause__, ssl.SSLCertVerificationError):
                        self._failover.refusal = NotCertified(f"{link.address}: {key_failure}")
                    elif stream is not None:
                        reason += self._hang_up_hint()
                else:
                    reason = await self._run_connection(link, stream)
                    if link.welcome is None:
                        reason += self._hang_up_hint()
                self._failover.on_failed(self._clock.now(), link, reason)
                self._adopt_current_link()
        finally:
            sender = self._senders.pop(link, None)
            # The current connection outlives a cancellation: ``run`` ends the session on it.
            if stream is not None and (sender is None or sender is not self._sender):
                await trio.aclose_forcefully(stream)

    def _hang_up_hint(self) -> str:
        """Return the likely reason why a member closed a connection during the handshake."""
        if self._tls is None:
            return "" if self._failover.welcome else "; if the members have a cluster key, pass client_key"
        has_key = isinstance(self._tls.dial, KeyContext)
        return "; does the member have the cluster key that issued the first client key?" if has_key else ""

    async def _run_connection(self, link: MemberLink, stream: trio.abc.Stream) -> str:
        """Use *stream* until it ends, and return the reason."""
        sender = self._senders[link] = SendBuffer(stream)
        reason = "connection closed by the member"
        async with ProtectedNursery() as nursery:
            nursery.start_soon(sender.run)
            self._failover.on_opened(link)
            try:
                while data := await stream.receive_some(RECEIVE_BYTES):
                    self._failover.on_received(self._clock.now(), link, bytes(data))
                    self._adopt_current_link()
            except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
                reason = connect_failure_reason(error)
            nursery.cancel_scope.cancel()
        return reason

    def _adopt_current_link(self) -> None:
        """Send this client's calls on the connection that the ``Failover`` has currently chosen."""
        failover = self._failover
        sender = None if failover.current is None else self._senders[failover.current]
        if sender is not self._sender:
            self._sender = sender
            self._call_wakeup.set()
        if failover.welcome is not None:
            self.welcome = failover.welcome
        if failover.welcome is not None or failover.refusal is not None:
            self._first_reply.set()


class BlockingClusterClient(BlockingClient):
    """A client for blocking reads, used alongside an async ``ClusterClient``.

    It connects to the member that the ``ClusterClient`` currently uses. It can also fail over on its own: a blocking
    read may be stalling the event loop, and the ``ClusterClient`` cannot fail over until that read returns.
    """

    def __init__(self, cluster: ClientConfig, members: KnownMembers) -> None:
        super().__init__(lambda: None, cluster.request_timeout, members.describe, cluster.token)
        self._tls = cluster.tls
        self._members = members
        # The address of this connection, and the async client's address when this client last checked it.
        self._address = self._followed = ""
        # Addresses that have failed in this round, and how many rounds of this request have failed.
        self._tried: list[str] = []
        self._rounds = 0
        self._blocked: list[str] = []

    def open_link(self) -> Connection | None:
        # A member without a quorum disconnects the clients that take no updates, which leaves their writes in doubt.
        connection = self._dial(self._members.current, steady_clock_s() + LINK_TIMEOUT_S, [], updates=True)
        if connection is not None:
            connection.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return connection

    def query(self, query: bytes, since: int | None) -> bytes:
        if self.is_busy:
            self._find_blocked()  # The query may take another connection, and then skips ``_before_request``.
        return super().query(query, since)

    def _before_request(self, *, pinned: bool) -> None:
        self._blocked = self._find_blocked()
        self._tried, self._rounds = [*self._blocked], 0
        current = self._members.current
        if current != self._followed and not pinned:
            self._followed = current
            if current != self._address:
                self._disconnect()
        if self._address in self._blocked and not pinned:
            self._disconnect()

    def _find_blocked(self) -> list[str]:
        """Return the addresses of the members that run in the calling thread, and so cannot reply.

        Raises:
            InvalidRequest: the cluster has no other member.
        """
        current, welcome, own = self._members.current, self._members.welcome, members_in_this_thread()
        if welcome is None or welcome.process != os.getpid() or welcome.address not in own:
            return []
        if all(address in own for address in welcome.members):
            raise InvalidRequest(OWN_LOOP_MESSAGE)
        return [current, *own]

    def _attempt_timeout_s(self, *, connecting: bool) -> float:
        # Double the timeouts each time all addresses have been tried, so that a slow cluster is still usable.
        first_s = (
            min(CONNECT_TIMEOUT_S, self._timeout_s / 4) if connecting else min(REPLY_TIMEOUT_S, self._timeout_s / 2)
        )
        return first_s * (1 << min(self._rounds, 10)) if len(self._members.addresses()) > 1 else self._timeout_s

    def _on_failure(self, error: Exception) -> None:
        if self._address:
            self._members.record_failure(self._address, connect_failure_reason(error))
            self._tried.append(self._address)

    def _open(self, deadline: float) -> Connection:
        """Connect to the member that the async client uses. If that member has failed, dial all others concurrently."""
        current, self._address = self._members.current, ""
        if current not in self._tried and not self._rounds:
            connection = self._dial(current, deadline, self._sockets)
            if connection is None:
                self._tried.append(current)
                raise ConnectionError
            self._address = current
            return connection
        untried = [address for address in self._members.addresses() if address not in self._tried]
        winner = DialRace(lambda address: self._dial(address, deadline, [])).run(untried, STAGGER_NS / 1e9)
        if winner is None:
            self._tried, self._rounds = [*self._blocked], self._rounds + 1
            time.sleep(TICK_NS / 1e9)
            raise ConnectionError
        self._address, connection = winner
        return connection

    def _dial(
        self, address: str, deadline: float, opened: list[socket.socket | None], *, updates: bool = False
    ) -> Connection | None:
        """Connect to the member at *address*. If that fails, record the reason and return None. Thread-safe.

        Each new socket is added to *opened* at once, so that the caller can close it after an interrupt.
        """
        timeout_s = min(self._attempt_timeout_s(connecting=True), deadline - steady_clock_s())
        if timeout_s <= 0:
            return None
        deadline, sock = steady_clock_s() + timeout_s, None
        try:
            parsed = parse_address(address)
            opened.append(sock := socket.create_connection((parsed.host, parsed.port), timeout_s))
            if self._tls is not None:
                opened.append(sock := self._tls.dial.wrap_socket(sock))
            connection = self._shake_hands(sock, deadline, updates=updates)
            self._members.check_cluster(address, connection.welcome)
        except (OSError, HutonError) as error:
            if sock is not None:
                sock.close()
            key_failure = explain_key_failure(self._tls.dial if self._tls else None, error)
            self._members.record_failure(address, key_failure or connect_failure_reason(error))
            return None
        return connection
