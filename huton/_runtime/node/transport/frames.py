"""Read protocol frames from a trio stream.

This is for connections that are read by an ordinary trio task, not by the node's I/O loop (the reactor).
"""

from __future__ import annotations

from typing import Final

import trio

from huton.core.peers.handshake import expect_payload
from huton.core.wire.frames import Frame, FrameReader
from huton.errors import FrameError

__all__ = ["expect_payload", "next_frame"]

RECEIVE_BYTES: Final = 1 << 18
"""The maximum size of one read from a connection."""


async def next_frame(stream: trio.abc.Stream, reader: FrameReader) -> Frame | None:
    """Return the next frame, or None if the peer closed the connection cleanly.

    Raises:
        FrameError: the data is not a valid frame.
        trio.BrokenResourceError: the connection broke.
    """
    while (frame := reader.next_frame()) is None:
        data = await stream.receive_some(RECEIVE_BYTES)
        if not data:
            if reader.buffered:
                raise FrameError("the peer closed the connection in the middle of a frame")
            return None
        reader.feed(data)
    return frame
