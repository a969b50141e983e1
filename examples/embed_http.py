"""Embed a node in an HTTP server that stores one text in the cluster.

    curl -X POST http://127.0.0.1:8080/                    stores the text "value"
    curl --data "another text" http://127.0.0.1:8080/      stores the request body
    curl http://127.0.0.1:8080/                            returns the stored text

The program forms a three-node cluster with two agents, which it finds through seed peers.
See README.md in this directory for the commands.
"""

from __future__ import annotations

import argparse
import functools
import logging

import h11
import huton
import trio

log = logging.getLogger("embed_http")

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


async def main(options: argparse.Namespace) -> None:
    """Run the node and the HTTP server until Ctrl-C."""
    async with huton.open(
        options.data_dir, name=options.name, bind=options.bind, peers=options.peers, expect=options.expect, shared=False
    ) as node:
        log.info("one of %d members; try curl -X POST http://127.0.0.1:%d/", len(node.members()), options.port)
        await trio.serve_tcp(functools.partial(serve, Resource(node)), options.port, host="127.0.0.1")


def arguments() -> argparse.Namespace:
    """Parse the command line. The defaults match README.md."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--name", default="three", help="this member's name (%(default)s)")
    parser.add_argument("--data-dir", default="data/three", help="data directory (%(default)s)")
    parser.add_argument("--bind", default="127.0.0.1:7440", help="address for peer connections (%(default)s)")
    parser.add_argument("--peers", default="127.0.0.1:7420,127.0.0.1:7430", help="seed peers (%(default)s)")
    parser.add_argument("--expect", type=int, default=3, help="initial cluster size (%(default)s)")
    parser.add_argument("--port", type=int, default=8080, help="HTTP port on 127.0.0.1 (%(default)s)")
    return parser.parse_args()


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)-7s %(name)s: %(message)s")
    try:
        trio.run(main, arguments())
    except* KeyboardInterrupt:
        log.info("stopped; this node stays a member of its cluster")
