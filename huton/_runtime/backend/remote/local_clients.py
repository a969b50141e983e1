"""Accept both protocols on a node's Unix sockets: RPC for programs, and HTTP for the ``huton`` command.

A client that wants HTTP first sends ``HTTP_PREFACE``, and the node echoes it. A node that cannot serve it sends a
``ClientRefusal`` instead, so the client finds out before it has sent a request.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Final

import trio

from huton._runtime.backend.local import LocalBackend
from huton._runtime.backend.server_context import NodeAdmin
from huton._runtime.shared.directory import HTTP_PREFACE
from huton.core.wire.frames import FrameReader
from huton.core.wire.rpc import ClientHello, decode_client_frame
from huton.errors import FrameError

HTTP_MODULE: Final = "huton._server.local_http"
"""The module that serves HTTP. It is on a higher layer, and a node loads it only when the first HTTP client arrives."""


async def wants_http(connection: trio.socket.SocketType) -> bool:
    """Wait for the client's first message without consuming it, and return whether it is ``HTTP_PREFACE``."""
    with suppress(OSError):
        # A Unix socket delivers one short write in one piece.
        return await connection.recv(len(HTTP_PREFACE), trio.socket.MSG_PEEK) == HTTP_PREFACE
    return False


async def peek_data_version(connection: trio.socket.SocketType) -> int | None:
    """Wait for the client's first message without consuming it, and return ``ClientHello.data_version``.

    Return None if the client is not a program that uses RPC.
    """
    with suppress(OSError, FrameError):
        reader = FrameReader()
        reader.feed(data := await connection.recv(reader.payload_bytes_max, trio.socket.MSG_PEEK))
        if not data.startswith(HTTP_PREFACE) and (frame := reader.next_frame()) is not None:
            hello = decode_client_frame(frame.kind, frame.payload)
            return hello.data_version if isinstance(hello, ClientHello) else None
    return None


async def serve_http_client(backend: LocalBackend, admin: NodeAdmin, stream: trio.abc.Stream) -> None:
    """Read the preface from *stream*, and then serve HTTP requests with full rights until the connection ends.

    Raises:
        BrokenResourceError, ClosedResourceError: the connection broke, or the node is closed.
    """
    await stream.receive_some(len(HTTP_PREFACE))
    # In the event loop, the import would delay heartbeats and the program's own tasks.
    module = await backend.core.env.offload.run_sync(partial(import_module, HTTP_MODULE))
    await stream.send_all(HTTP_PREFACE)
    await module.serve_local_http(backend, admin, stream)


async def serve_key_holder(backend: LocalBackend, admin: NodeAdmin, stream: trio.abc.Stream) -> None:
    """Serve HTTP on a connection to the peer port, whose client has presented a client key."""
    module = await backend.core.env.offload.run_sync(partial(import_module, HTTP_MODULE))
    with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
        await module.serve_peer_port_http(backend, admin, stream)
