"""Simulate a non-member that claims to belong to the cluster and replays members' messages."""

from __future__ import annotations

from collections.abc import Sequence

from huton.core.raft.types import DATA_VERSION, NodeId
from huton.core.wire.forwarding import PeerMessage
from huton.core.wire.frames import FrameKind, encode_frame
from huton.core.wire.handshake import Hello, encode_handshake
from huton.core.wire.messages import encode_message
from huton.sim.tcp.streams import SimSocket, SimTcp


def replay_as_impostor(
    streams: SimTcp, number: int, address: str, *, cluster_id: bytes, member: NodeId, messages: Sequence[PeerMessage]
) -> None:
    """Connect to *member* at *address* under a made-up identity, and send it *messages*.

    Args:
        streams: the simulated network.
        number: the impostor's sequence number, which determines its name.
        cluster_id: the member's cluster id, which any client can read from the member's status.
    """
    host = f"x{number}"
    hello = Hello(
        cluster_id=cluster_id,
        node=NodeId(f"{host}#{number:032x}"),
        expected=member,
        address=f"{host}:7420",
        data_version=DATA_VERSION,
    )

    def on_connected(sock: SimSocket) -> None:
        streams.write(sock, encode_frame(FrameKind.HANDSHAKE, encode_handshake(hello)))
        for message in messages:
            streams.write(sock, encode_frame(FrameKind.MESSAGE, encode_message(message)))

    streams.connect(host, address, on_connected, lambda reason: None)
