"""A trio service for the simulator, which embeds a node and stores one text over HTTP."""

from __future__ import annotations

import functools
import logging

import h11
import trio

import huton

log = logging.getLogger(__name__)

BUCKET = "example"
KEY = b"text"
TEXT_BYTES_MAX = 64 << 10


class Resource:
    """An HTTP resource stored in huton. POST writes it and GET reads it."""

    def __init__(self, node: huton.Node) -> None:
        self._bucket = node.bucket(BUCKET)

    async def answer(self, method: bytes, body: bytes) -> tuple[int, bytes]:
        """Handle one request, and return the response status and body."""
        try:
            match method:
                case b"POST":
                    # When this returns, a quorum has the text on disk.
                    await self._bucket.set(KEY, body or b"value")
                    return 200, b"stored\n"
                case b"GET":
                    # Linearizable: sees every earlier POST that any member acknowledged.
                    text = await self._bucket.get(KEY)
                    return (404, b"nothing is stored yet\n") if text is None else (200, text)
                case _:
                    return 405, b"POST a text, or GET it\n"
        except huton.RequestError as error:
            return 503, f"{error}\n".encode()


async def serve(resource: Resource, stream: trio.SocketStream) -> None:
    """Serve the requests of one connection in order."""
    connection = h11.Connection(h11.SERVER)
    try:
        async with stream:
            while (request := await receive(connection, stream)) is not None:
                status, text = await resource.answer(*request)
                headers = [("Content-Type", "text/plain; charset=utf-8"), ("Content-Length", str(len(text)))]
                await send(connection, stream, h11.Response(status_code=status, headers=headers))
                await send(connection, stream, h11.Data(text))
                await send(connection, stream, h11.EndOfMessage())
                if connection.our_state is not h11.DONE:
                    return  # the client did not ask for keep-alive
                connection.start_next_cycle()
    except (h11.RemoteProtocolError, trio.BrokenResourceError) as error:
        log.info("client connection failed: %s", error)


async def receive(connection: h11.Connection, stream: trio.SocketStream) -> tuple[bytes, bytes] | None:
    """Return the method and the body of the next request, or None if the connection has closed."""
    method, body = b"", b""
    while True:
        match connection.next_event():
            case h11.NEED_DATA:
                if connection.they_are_waiting_for_100_continue:
                    await send(connection, stream, h11.InformationalResponse(status_code=100, headers=[]))
                connection.receive_data(await stream.receive_some(4096))
            case h11.Request(method=method):
                pass
            case h11.Data(data=data):
                body += data
                if len(body) > TEXT_BYTES_MAX:
                    raise h11.RemoteProtocolError(f"request body exceeds {TEXT_BYTES_MAX:,} bytes")
            case h11.EndOfMessage():
                return method, body
            case _:
                return None


async def send(connection: h11.Connection, stream: trio.SocketStream, event: h11.Event) -> None:
    """Serialize *event* and send it."""
    await stream.send_all(connection.send(event) or b"")


async def main() -> None:
    async with huton.open("data", name="web", bind="127.0.0.1:7440", peers="n1:7420", shared=False) as node:
        await trio.serve_tcp(functools.partial(serve, Resource(node)), 80, host="127.0.0.1")
