"""Check from outside a cluster which of its members are alive, using the peer handshake."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import attrs
import trio

from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.node.key_file import load_cluster_keys
from huton._runtime.node.logs.errors import connect_failure_reason
from huton._runtime.node.system import system_env
from huton._runtime.node.transport.frames import expect_payload, next_frame
from huton._runtime.node.transport.handshake_policy import make_peer_auth
from huton._util.address import parse_address
from huton._util.security.keys import explain_key_failure
from huton.config import Config, Tls
from huton.core.peers import PeerAuth
from huton.core.peers.auth import HandshakeSide
from huton.core.peers.connection import PeerConnection
from huton.core.peers.handshake import error_from_refusal
from huton.core.raft.types import DATA_VERSION, Member, NodeId
from huton.core.wire.frames import FrameKind, FrameReader, encode_frame
from huton.core.wire.handshake import (
    Challenge,
    Hello,
    Refusal,
    SignedHandshake,
    decode_handshake,
    encode_handshake,
    member_name,
)
from huton.errors import ConfigError, NameTaken, RemoteError

HANDSHAKE_TIMEOUT_S: Final = 3.0
"""How long to wait for the handshake reply once connected."""


@attrs.frozen
class ProbeResult:
    """The result of probing one member.

    Attributes:
        is_alive: whether the member must be assumed to be running.
        text: a human-readable explanation.
    """

    member: Member
    is_alive: bool
    text: str


async def probe_members(config: Config, me: Member, cluster_id: bytes, members: Sequence[Member]) -> list[ProbeResult]:
    """Probe all *members* concurrently at their last known addresses, without changing their state.

    A process that accepts the connection but does not identify itself counts as a live member.

    Args:
        config: provides the peer secret and the TLS settings.
        me: a stopped member; the probe uses its name with a new incarnation.
        cluster_id: the cluster that the members belong to.
    """
    env, keys = system_env(config), load_cluster_keys(config)
    tls = config.tls if keys is None else keys.tls
    return await _Prober(env, me, cluster_id, make_peer_auth(config, env), tls).probe_all(members)


@attrs.frozen
class _Prober:
    """The implementation of ``probe_members``."""

    env: Env
    me: Member
    cluster_id: bytes
    auth: PeerAuth
    tls: Tls | None

    async def probe_all(self, members: Sequence[Member]) -> list[ProbeResult]:
        results: dict[NodeId, ProbeResult] = {}

        async def probe(member: Member) -> None:
            results[member.id] = await self._probe(member)

        async with ProtectedNursery() as nursery:
            for member in members:
                nursery.start_soon(probe, member)
        return [results[member.id] for member in members]

    async def _probe(self, member: Member) -> ProbeResult:
        try:
            address = parse_address(member.address)
            try:
                stream = await self.env.network.connect(address.host, address.port)
            except TimeoutError:  # This process may have stalled, and a live member must not count as dead.
                stream = await self.env.network.connect(address.host, address.port)
        except (OSError, ConfigError) as error:
            return ProbeResult(member, False, connect_failure_reason(error))
        try:
            with trio.fail_after(HANDSHAKE_TIMEOUT_S):
                if self.tls is not None:
                    stream = trio.SSLStream(stream, self.tls.dial, https_compatible=True)
                reply = await _handshake(stream, self._make_hello(), self.auth)
        except trio.TooSlowError:
            return ProbeResult(member, True, "a process is listening but does not reply")
        except NameTaken:
            return ProbeResult(member, True, "running")  # The peer's cluster has a member with the probe's name.
        except (RemoteError, trio.BrokenResourceError) as error:
            reason = (
                explain_key_failure(self.tls.dial if self.tls else None, error) or str(error) or "the connection broke"
            )
            return ProbeResult(member, True, f"a process replied but did not identify itself: {reason}")
        finally:
            await trio.aclose_forcefully(stream)
        if reply.cluster_id != self.cluster_id:
            return ProbeResult(member, False, "a different node now has this address")
        return ProbeResult(member, True, "running")

    def _make_hello(self) -> Hello:
        node = NodeId(f"{member_name(self.me.id)}#{self.env.random.randbytes(16).hex()}")
        return Hello(cluster_id=None, node=node, expected=None, address=self.me.address, data_version=DATA_VERSION)


async def _handshake(stream: trio.abc.Stream, hello: Hello, auth: PeerAuth) -> Hello:
    """Send *hello*, authenticate if required, and return the peer's ``Hello``.

    Raises:
        RemoteError: the peer refused, closed the connection or violated the protocol.
        trio.BrokenResourceError: the connection broke.
    """
    connection, reader = PeerConnection("", 0), FrameReader()
    message: Hello | SignedHandshake = attrs.evolve(hello, nonce=auth.start_handshake(connection))
    while True:
        await stream.send_all(encode_frame(FrameKind.HANDSHAKE, encode_handshake(message)))
        frame = await next_frame(stream, reader)
        if frame is None:
            raise RemoteError("the peer closed the connection")
        reply = decode_handshake(expect_payload(frame, FrameKind.HANDSHAKE))
        if isinstance(reply, SignedHandshake):
            reply = auth.unseal(connection, HandshakeSide.ACCEPTOR, reply)
        if isinstance(reply, Hello):
            return reply
        if isinstance(reply, Refusal):
            raise error_from_refusal(reply)
        assert isinstance(reply, Challenge)
        auth.handle_challenge(connection, reply)
        message = auth.seal(connection, HandshakeSide.DIALER, hello)
