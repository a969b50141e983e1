"""The table of a node's open peer connections, with the I/O actions and warnings that are pending for them."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from huton._util.log_limiter import RateLimitedLog
from huton.core.peers.connection import PeerConnection
from huton.core.peers.dialer import DialPurpose
from huton.core.peers.driver_interface import Close, Detach, Dial, Effect, Flush, PeerReport
from huton.core.raft.types import NodeId
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameKind
from huton.errors import (
    DuplicateMember,
    FrameError,
    NameTaken,
    NotCertified,
    OutdatedCopy,
    RemoteError,
    WrongCluster,
)

WARNING_KINDS: Final[dict[type[RemoteError], str]] = {
    FrameError: "invalid huton protocol data",
    NotCertified: "an unauthorized peer",
    WrongCluster: "a node of another cluster",
    NameTaken: "a name conflict in a handshake",
    DuplicateMember: "a copy of a member",
    OutdatedCopy: "a copy of a member",
}
"""The log category for each type of peer error."""

DEFAULT_WARNING_KIND: Final = "a peer error"
"""The log category for all other peer errors."""


class ConnectionTable:
    """A node's open peer connections.

    A connection that is handed over for another use, such as a snapshot transfer, is removed from the table.

    Attributes:
        effects: the actions that the I/O layer has yet to execute.
        warnings: the rate-limited log of peer errors.
    """

    def __init__(self) -> None:
        self.effects: list[Effect] = []
        # The purpose of each outgoing connection; None for incoming ones.
        self._open: dict[PeerConnection, DialPurpose | None] = {}
        self.warnings: Final = RateLimitedLog(self._report_urgent)

    def dial(self, connection: PeerConnection, purpose: DialPurpose) -> None:
        """Register an outgoing *connection* for *purpose*, and ask the I/O layer to dial it."""
        self._open[connection] = purpose
        self.effects.append(Dial(connection))

    def accept(self, connection: PeerConnection) -> None:
        """Register an incoming *connection*."""
        self._open[connection] = None

    @property
    def open(self) -> Collection[PeerConnection]:
        """All open connections."""
        return self._open.keys()

    def __contains__(self, connection: object) -> bool:
        return connection in self._open

    def purpose(self, connection: PeerConnection) -> DialPurpose | None:
        """Return why *connection* was dialled; None if it is incoming or closed."""
        return self._open.get(connection)

    def incoming_from(self, node: NodeId) -> list[PeerConnection]:
        """Return the incoming connections from *node* that have completed the handshake, oldest first."""
        return [connection for connection in self._open if connection.sender == node]

    def deadline(self) -> int | None:
        """Return the earliest handshake deadline, or None."""
        return min((connection.deadline for connection in self._open if connection.deadline is not None), default=None)

    def overdue(self, now: int) -> list[PeerConnection]:
        """Return the connections whose handshake has timed out."""
        return [
            connection for connection in self._open if connection.deadline is not None and connection.deadline <= now
        ]

    # ------------------------------------------------------------------ bytes

    def write(self, connection: PeerConnection, kind: FrameKind, payload: bytes) -> None:
        """Queue a frame for sending, or drop it if the send queue is full."""
        if len(payload) > FRAME_BYTES_MAX:
            self.report(f"a message of {len(payload)} bytes to {connection.label} is too large to send", urgent=True)
        elif connection.write(kind, payload):
            self.effects.append(Flush(connection))
        elif connection.dropped_frames == 1:
            self.report(f"{connection.label} is not reading: dropping messages to it", urgent=True)

    def dispatch_frames(self, now: int, connection: PeerConnection) -> None:
        """Pass each complete frame to the connection's handler. Disconnect on a protocol violation."""
        reader = connection.reader
        try:
            while connection.frame_handler is not None and (frame := reader.next_frame()) is not None:
                connection.frame_handler(now, frame)
        except RemoteError as error:
            self.warn(now, connection, error)
            self.disconnect(now, connection, str(error))

    # ------------------------------------------------------------------ closing

    def disconnect(self, now: int, connection: PeerConnection | None, reason: str) -> None:
        """Close *connection*, if it is open, after its queued data has been sent."""
        if connection in self._open:
            assert connection is not None
            self.effects.append(Close(connection))
            self.remove(now, connection, reason)

    def finish(self, connection: PeerConnection) -> None:
        """Close *connection* after successful use, without calling ``DialPurpose.on_closed``."""
        connection.frame_handler = None
        del self._open[connection]
        self.effects.append(Close(connection))

    def detach(self, effect: Detach) -> None:
        """Remove a connection from the table without closing it, and hand it over to the I/O layer."""
        effect.connection.frame_handler = None
        del self._open[effect.connection]
        self.effects.append(effect)

    def remove(self, now: int, connection: PeerConnection, reason: str) -> None:
        """Remove a closed *connection*. If it was outgoing, notify its ``DialPurpose``."""
        if connection in self._open:
            connection.frame_handler = None
            purpose = self._open.pop(connection)
            if purpose is not None:
                purpose.on_closed(now, reason)

    # ------------------------------------------------------------------ logging

    def report(self, text: str, *, urgent: bool = False) -> None:
        """Ask the I/O layer to log *text*."""
        self.effects.append(PeerReport(text, urgent))

    def _report_urgent(self, text: str) -> None:
        self.report(text, urgent=True)

    def warn(
        self, now: int, connection: PeerConnection, error: RemoteError | str, kind: str = DEFAULT_WARNING_KIND
    ) -> None:
        """Log a rate-limited warning about the peer of *connection*.

        Args:
            kind: the log category, used unless ``WARNING_KINDS`` has one for the error type.
        """
        detail = str(error)
        if not connection.address and connection.label:
            detail = f"{connection.label}: {detail}"
        if not isinstance(error, str):
            kind = WARNING_KINDS.get(type(error), kind)
        self.warnings.add(now, kind, connection.address or connection.remote_host, detail)
