"""The state of one peer connection: receive buffer, send queue and handshake deadline. No I/O and no clock."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from huton.core.raft.types import NodeId
from huton.core.wire.frames import Frame, FrameKind, FrameReader, encode_frame
from huton.core.wire.handshake import Hello, member_name
from huton.errors import NotCertified

QUEUE_BYTES_MAX: int = 16 << 20
"""The size limit of a connection's send queue. Further messages are dropped, and Raft retransmits them.

A leader sends less unacknowledged data than this to each follower, so the queue fills only if the peer stops reading.
The largest frame does not count, because one large write can exceed the limit by itself.
"""


class PeerConnection:
    """One outgoing or incoming peer connection.

    Attributes:
        address: the dialled address; "" for an incoming connection.
        remote_host: the remote address without the port, for log messages; "" for an outgoing connection.
        label: the peer's name in log messages; "" while it is unknown.
        sender: the peer of an incoming connection after the handshake; otherwise None.
        certificate_names: the DNS names in the peer's certificate; None without TLS.
        reader: splits received bytes into frames.
        announced_cluster_id: the cluster id that this node sent in its ``Hello`` on an outgoing connection, or None.
        deadline: when the handshake times out; None once it is complete.
        frame_handler: handles the next frame; None while frame processing is paused.
        nonces: the dialer's and the acceptor's nonce: see ``huton.core.peers.auth``.
        is_authenticated: whether the peer has proved that it knows the shared secret.
        dropped_frames: the number of frames dropped since the queue was last empty.
    """

    __slots__ = (
        "_largest_bytes",
        "_queue",
        "_queue_bytes",
        "address",
        "announced_cluster_id",
        "certificate_names",
        "deadline",
        "dropped_frames",
        "frame_handler",
        "is_authenticated",
        "label",
        "nonces",
        "reader",
        "remote_host",
        "sender",
    )

    def __init__(self, address: str, deadline: int, remote_host: str = "") -> None:
        self.address: Final = address
        self.remote_host: Final = remote_host
        self.label = address
        self.sender: NodeId | None = None
        self.certificate_names: tuple[str, ...] | None = None
        self.nonces = (b"", b"")
        self.is_authenticated = False
        self.reader: Final = FrameReader()
        self.announced_cluster_id: bytes | None = None
        self.deadline: int | None = deadline
        self.frame_handler: Callable[[int, Frame], None] | None = None
        self.dropped_frames = 0
        self._queue: list[bytes] = []
        self._queue_bytes = self._largest_bytes = 0

    def write(self, kind: FrameKind, payload: bytes) -> bool:
        """Queue a frame, or drop it if the queue is full; return whether the queue was empty before."""
        frame = encode_frame(kind, payload)
        queue = self._queue
        largest = max(self._largest_bytes, len(frame)) if queue else len(frame)
        if queue and self._queue_bytes + len(frame) - largest > QUEUE_BYTES_MAX:
            self.dropped_frames += 1
            return False
        queue.append(frame)
        self._largest_bytes = largest
        self._queue_bytes += len(frame)
        return len(queue) == 1

    @property
    def queued_frames(self) -> Sequence[bytes]:
        """The frames in the send queue."""
        return self._queue

    @property
    def queued_bytes(self) -> int:
        """The size of the send queue in bytes."""
        return self._queue_bytes

    def drain(self) -> bytes:
        """Empty the send queue, and return its contents as one byte string."""
        data = self._queue[0] if len(self._queue) == 1 else b"".join(self._queue)
        self._queue.clear()
        self._queue_bytes = self.dropped_frames = 0
        return data

    def check_certificate(self, hello: Hello) -> None:
        """Check that the peer's TLS certificate, if TLS is used, matches the name in *hello*.

        Raises:
            NotCertified: the certificate does not contain that name.
        """
        # DNS names are case-insensitive.
        if self.certificate_names is not None and member_name(hello.node).lower() not in map(
            str.lower, self.certificate_names
        ):
            shown = ", ".join(self.certificate_names) or "no DNS name"
            raise NotCertified(f"{hello.node} presented a certificate for {shown}, not for {member_name(hello.node)!r}")
