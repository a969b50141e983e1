"""The messages on ``shared.handover``, through which a shared node moves to other code or settings.

1. Each program sends the owner an ``Offer`` with its deployment, and stays connected.
2. When the owner has chosen another deployment, it sends a ``Notice`` to the programs that have it. One of them starts
   a *successor* process. The owner never runs code that a program names, because their users may differ.
   After SIGTERM, the owner asks in the same way for a successor with its own settings: see ``lifecycle``.
3. The successor imports its code, and then sends an ``Offer`` too.
4. The owner disconnects its clients, closes the node, and sends one byte with the descriptors of its two file locks.
   Both processes now hold the locks, so no third one can become the owner, whichever of the two is killed.
5. The successor opens the node, replaces the sockets, and sends a ``Notice``. The owner exits. If the successor has
   failed, the owner opens the node again instead, and passes the error on to the programs.

Clients resend their pending calls, as after a crash. Each message is one line of JSON.
"""

from __future__ import annotations

from typing import Final

import attrs
import msgspec
import trio

from huton._runtime.shared.deployments import Deployment

MESSAGE_BYTES_MAX: Final = 1 << 20
"""A longer message ends its connection."""


@attrs.frozen
class Offer:
    """States the deployment of a program, or of a successor that is ready to open the node.

    Attributes:
        process: the program's process id.
    """

    deployment: Deployment
    is_successor: bool = False
    process: int = 0


@attrs.frozen
class Notice:
    """Tells the receiver to go ahead, or why the successor could not open the node.

    Attributes:
        running: the owner's deployment, if the successor must have its settings instead of the program's.
        stopping_s: if the owner has had SIGTERM, see ``Heir``.
    """

    error: str = ""
    running: Deployment | None = None
    stopping_s: float = 0


def encode_message(message: Offer | Notice) -> bytes:
    """Return the line for *message*."""
    return msgspec.json.encode(message) + b"\n"


class MessageReader:
    """Reads messages from *stream*."""

    def __init__(self, stream: trio.abc.ReceiveStream) -> None:
        self._stream = stream
        self._buffer = b""

    async def receive[M: (Offer, Notice)](self, kind: type[M]) -> M | None:
        """Return the next message, or None if the connection has ended or the message is invalid."""
        try:
            while b"\n" not in self._buffer:
                data = await self._stream.receive_some()
                if not data or len(self._buffer) > MESSAGE_BYTES_MAX:
                    return None
                self._buffer += data
            line, self._buffer = self._buffer.split(b"\n", 1)
            return msgspec.json.decode(line, type=kind)
        except trio.BrokenResourceError, msgspec.DecodeError, UnicodeDecodeError:
            return None
