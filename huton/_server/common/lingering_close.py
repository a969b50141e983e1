"""Close a connection gracefully, so that a client that is still sending receives the last reply.

An immediate close makes the kernel discard a reply in flight (RFC 9112 §9.6). Many clients also read nothing until they
have sent their whole request. When the server rejects a large request, it must therefore read and discard (drain) the
rest of the request, or the client would never see the error.
"""

from __future__ import annotations

from typing import Final

import trio

from huton._server.common.tracebacks import clear_tracebacks

LINGER_TIMEOUT_S: Final = 30.0
"""Maximum time to drain a client's data before closing its connection."""
LINGER_BYTES_MAX: Final = 1 << 30
"""Maximum number of bytes to drain from a client before closing its connection."""

IDLE_TIMEOUT_S: Final = 5.0
"""Stop draining after the client has sent nothing for this long. By then it has read the reply, or never will."""


async def close_gracefully(stream: trio.abc.Stream) -> None:
    """Shut down the sending side, drain the client's remaining data, and close *stream*."""
    transport: trio.abc.Stream = stream.transport_stream if isinstance(stream, trio.SSLStream) else stream
    async with transport:
        with trio.move_on_after(LINGER_TIMEOUT_S):
            if isinstance(stream, trio.SSLStream):
                await _send_close_notify(stream)
            if isinstance(transport, trio.abc.HalfCloseableStream):
                await transport.send_eof()
            bytes_left = LINGER_BYTES_MAX
            while bytes_left > 0 and (data := await _receive(transport)):
                bytes_left -= len(data)


async def _send_close_notify(stream: trio.SSLStream[trio.abc.Stream]) -> None:
    """Send the TLS close_notify alert."""
    try:
        with trio.move_on_after(IDLE_TIMEOUT_S):
            await stream.unwrap()
    except trio.BrokenResourceError as error:
        # The alert was sent, but the client sent the rest of its request instead of its own close_notify.
        clear_tracebacks(error)


async def _receive(stream: trio.abc.Stream) -> bytes | bytearray:
    """Return the next data from the client, or ``b""`` at end of stream or after the idle timeout."""
    with trio.move_on_after(IDLE_TIMEOUT_S):
        return await stream.receive_some()
    return b""
