"""A node with one credential for each combination of a role and a limit, and minimal clients for its ports."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import trio

import huton
from tests.server.harness import Servers, open_servers, read_until
from tests.support.waiting import DEADLINE_S

ROLES = ("monitor", "read", "write", "admin")

OWN, OTHER = "own", "0"
"""The bucket of the limited credentials, and a bucket that they may not use. Redis connections start in the latter."""

USERS = {**{role: (role, False) for role in ROLES}, **{f"{role}-own": (role, True) for role in ROLES[:3]}}
"""By name, each credential's role and whether the credential is limited to ``OWN``."""


def secret(user: str) -> str:
    return f"pässwörd-€-{user}"


def write_credentials(path: Path, users: Mapping[str, tuple[str, bool]] = USERS) -> None:
    """Replace the file atomically, because a node may be reading it."""
    (new := path.with_suffix(".new")).touch(0o600)
    tables = [
        f'[{name}]\nsecret = "{secret(name)}"\nrole = "{role}"\n' + f'buckets = ["{OWN}"]\n' * is_limited
        for name, (role, is_limited) in users.items()
    ]
    new.write_text("".join(tables), encoding="utf-8")
    new.replace(path)


@asynccontextmanager
async def open_secured(directory: Path, **settings: Any) -> AsyncIterator[Servers]:
    """Run a node whose credentials are ``USERS``, stored in ``directory / "credentials.toml"``."""
    path = directory / "credentials.toml"
    write_credentials(path)
    async with open_servers(directory, credentials_file=path, peer_secret="members", **settings) as servers:
        yield servers


def connect(servers: Servers, user: str, **options: Any) -> AbstractAsyncContextManager[huton.Node]:
    return huton.connect(str(servers.node.address), token=secret(user), **{"request_timeout": DEADLINE_S, **options})


def http_request(token: str, method: str, target: str, body: bytes = b"") -> bytes:
    head = f"{method} {target} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nAuthorization: Bearer {token}\r\n"
    return f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body


async def http(servers: Servers, token: str, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
    """Return the status and the body of a response. A stream's body is incomplete."""
    async with await servers.connect_http() as stream:
        await stream.send_all(http_request(token, method, target, body))
        received = b""
        with trio.fail_after(DEADLINE_S):
            while b"chunked" not in received and (data := await stream.receive_some()):
                received += data
    return int(received[9:12]), received.partition(b"\r\n\r\n")[2]


async def log_in(servers: Servers, user: str) -> trio.SocketStream:
    stream = await servers.connect_resp()
    await stream.send_all(f"AUTH {user} {secret(user)}\r\n".encode())
    assert await read_until(stream, b"\r\n") == b"+OK\r\n"
    return stream


async def resp(servers: Servers, user: str, *commands: str) -> list[bytes]:
    """Send inline *commands* in one pipeline, and return the lines of their replies."""
    async with await log_in(servers, user) as stream:
        await stream.send_all("".join(f"{command}\r\n" for command in (*commands, "QUIT")).encode())
        return (await read_until(stream)).removesuffix(b"+OK\r\n").splitlines()


async def wait_closed(stream: trio.SocketStream) -> None:
    with suppress(trio.BrokenResourceError):
        await read_until(stream)
