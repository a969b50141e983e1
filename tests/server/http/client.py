"""Send HTTP requests to a node's server."""

from __future__ import annotations

import http.client
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from huton.config import Address
from tests.server.harness import Servers, in_thread, read_until
from tests.support.waiting import DEADLINE_S


class Client:
    """A persistent ``http.client`` connection."""

    def __init__(self, address: Address) -> None:
        self._connection = http.client.HTTPConnection(address.host, address.port, timeout=DEADLINE_S)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.close()

    def request(self, method: str, target: str, body: Any = None, **headers: str) -> tuple[int, dict[str, str], bytes]:
        """Return (status, headers in lower case, body)."""
        named = {name.replace("_", "-"): text for name, text in headers.items()}
        self._connection.request(method, target, body, named)
        response = self._connection.getresponse()
        return response.status, {name.lower(): text for name, text in response.getheaders()}, response.read()


def key_path(key: bytes, bucket: bytes = b"users") -> str:
    return f"/v1/buckets/{quote(bucket, safe='')}/keys/{quote(key, safe='')}"


async def run_with_client(servers: Servers, function: Callable[[Client], None], name: str = "n1") -> None:
    def run() -> None:
        with Client(servers.http[name]) as client:
            function(client)

    await in_thread(run)


async def get(
    servers: Servers, target: str, *, method: str = "GET", **headers: str
) -> tuple[int, dict[str, str], bytes]:
    """Return (status, headers in lower case, body)."""
    lines = {"Host": "localhost", "Connection": "close"} | headers
    head = "".join(f"{name}: {text}\r\n" for name, text in lines.items())
    async with await servers.connect_http() as stream:
        await stream.send_all(f"{method} {target} HTTP/1.1\r\n{head}\r\n".encode())
        top, _, body = (await read_until(stream)).partition(b"\r\n\r\n")
    first, *rest = top.decode().split("\r\n")
    return int(first.split()[1]), {line.partition(": ")[0].lower(): line.partition(": ")[2] for line in rest}, body
