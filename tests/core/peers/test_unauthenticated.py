"""A flood of non-member connections to the peer port must not keep members out."""

from __future__ import annotations

import pytest

from huton.core.peers import UNAUTHENTICATED_MAX
from huton.core.peers.incoming import CONNECTIONS_PER_NODE_MAX, NON_MEMBERS_MAX
from huton.core.raft.types import DATA_VERSION, NodeId
from huton.core.wire.frames import FrameKind, encode_frame
from huton.core.wire.handshake import Hello, encode_handshake
from huton.sim.tcp.streams import SimSocket
from tests.core.peers.world import CLUSTER, PeerWorld

MORE = 40
"""The number of connections beyond the limit."""


class ConnectionFlood:
    """Opens many connections to one member, and reopens each one when it is closed.

    Args:
        payloads: the data to send on each connection.
    """

    def __init__(self, world: PeerWorld, member: str, payloads: list[bytes]) -> None:
        self.world = world
        self.address = world.nodes[member].address
        self.open_streams: set[int] = set()
        for number, words in enumerate(payloads):
            self.connect(number, words)

    def connect(self, number: int, words: bytes) -> None:
        def made(end: SimSocket) -> None:
            self.open_streams.add(number)
            end.on_closed = lambda reason: self.on_closed(number, words)
            if words:
                self.world.streams.write(end, words)

        self.world.streams.connect(f"x{number}", self.address, made, lambda reason: self.on_closed(number, words))

    def on_closed(self, number: int, words: bytes) -> None:
        self.open_streams.discard(number)
        self.world.after(200_000_000, lambda: self.connect(number, words))


def hello(world: PeerWorld, member: str, name: str, cluster_id: bytes | None = None) -> bytes:
    """Return the ``Hello`` frame with which *name* opens a persistent link to *member*."""
    value = Hello(
        cluster_id=cluster_id,
        node=NodeId(name),
        expected=world.disks[member].member.id,
        address="elsewhere:1",
        data_version=DATA_VERSION,
    )
    return encode_frame(FrameKind.HANDSHAKE, encode_handshake(value))


@pytest.mark.slow
@pytest.mark.parametrize("words", ["nothing", "the beginning of a frame", "names of their own"])
def test_restarted_member_connects_during_a_flood(words: str) -> None:
    """Non-members have separate limits, and the oldest of their connections is evicted first."""
    world = PeerWorld()
    world.start()
    world.run(1)
    payloads = {
        "nothing": [b""] * (UNAUTHENTICATED_MAX + MORE),
        "the beginning of a frame": [b"hu\x01"] * (UNAUTHENTICATED_MAX + MORE),
        "names of their own": [
            hello(world, "a", f"x{number}#{number:032x}") for number in range(NON_MEMBERS_MAX + MORE)
        ],
    }[words]
    flood = ConnectionFlood(world, "a", payloads)
    world.run(1)
    for _ in range(3):
        world.nodes["b"].kill()
        world.run(0.5)
        world.start("b")
        world.run(0.1)
        assert world.nodes["b"].reaches() == ("a", "c")
        assert world.nodes["a"].reaches() == ("b", "c")
    assert len(flood.open_streams) <= (NON_MEMBERS_MAX if words == "names of their own" else UNAUTHENTICATED_MAX) + 10


def test_connections_with_a_members_name_are_limited() -> None:
    """Without TLS, any peer can claim that name."""
    world = PeerWorld()
    world.start()
    world.run(1)
    flood = ConnectionFlood(world, "a", [hello(world, "a", world.disks["b"].member.id, CLUSTER)] * MORE)
    world.run(1)

    assert len(flood.open_streams) <= CONNECTIONS_PER_NODE_MAX + 10
    assert world.nodes["a"].reaches() == ("b", "c")
