"""Run real nodes with their Redis and HTTP servers in the test process.

async with open_servers(tmp_path, size=3) as servers:
    with servers.redis("n1") as client: ...                 # blocking: use it in ``in_thread``
    stream = await servers.connect_http("n2")               # a raw TCP stream
"""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import attrs
import pytest
import redis
import trio
from redis.backoff import NoBackoff
from redis.retry import Retry

from huton._api.node import Node, make_server_context
from huton._runtime.node.system import system_env
from huton._server.http.server import serve_http
from huton._server.redis.server import serve_resp
from huton.cli.client.http_client import HttpClient
from huton.config import Address
from huton.errors import RequestError
from tests.runtime.node.cluster import LocalCluster, local_cluster
from tests.support.waiting import DEADLINE_S, until

__all__ = ["Servers", "in_thread", "open_servers", "read_until", "wait_until_only_client"]


@attrs.frozen
class Servers:
    """A cluster and the Redis and HTTP addresses of its nodes, by node name."""

    cluster: LocalCluster
    resp: dict[str, Address]
    http: dict[str, Address]

    @property
    def node(self) -> Node:
        """The first node."""
        return self.cluster.node("n1")

    def redis(self, name: str = "n1", **options: Any) -> redis.Redis:
        """Return a blocking Redis client. Retries are off, because it would retry a wrong password for seconds."""
        address = self.resp[name]
        options = {"socket_timeout": DEADLINE_S, "retry": Retry(NoBackoff(), 0), **options}
        return redis.Redis(host=address.host, port=address.port, **options)

    def http_client(self, name: str = "n1", **options: Any) -> HttpClient:
        """Return the command line's blocking HTTP client."""
        return HttpClient(self.http[name], timeout=DEADLINE_S, **options)

    async def stop_followers(self) -> tuple[str, list[str], trio.SocketStream]:
        """Return the leader, its stopped followers, and a Redis connection to the leader.

        The cluster's clock stands still meanwhile, so the leader still accepts the connection's first write.
        """
        # This write also begins the leader's session.
        leader = await self.cluster.leader()
        await until(lambda: self.cluster.node(leader).bucket("session").set(b"k", b""), ignoring=RequestError)
        followers = [name for name in self.cluster.names if name != leader]
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(self.cluster.clock, "_source", lambda: self.cluster.clock._read_at)
            await self.cluster.stop(*followers)
            stream = await self.connect_resp(leader)
            await stream.send_all(b"PING\r\n")
            await read_until(stream, b"+PONG\r\n")
        return leader, followers, stream

    async def connect_resp(self, name: str = "n1") -> trio.SocketStream:
        return await trio.open_tcp_stream(self.resp[name].host, self.resp[name].port)

    async def connect_http(self, name: str = "n1") -> trio.SocketStream:
        return await trio.open_tcp_stream(self.http[name].host, self.http[name].port)


@asynccontextmanager
async def open_servers(
    directory: Path,
    size: int = 1,
    *,
    ready: bool = True,
    password: str | None = None,
    token: str | None = None,
    admin_token: str | None = None,
    client_tls: ssl.SSLContext | None = None,
    **settings: Any,
) -> AsyncIterator[Servers]:
    """Run *size* nodes and their servers during the block. If *ready* is false, start only the first node."""
    settings.setdefault("view_age_max", DEADLINE_S)
    resp = partial(serve_resp, password=password, tls=client_tls)
    http = partial(serve_http, token=token, admin_token=admin_token, tls=client_tls)
    async with local_cluster(directory, size, start=False, **settings) as cluster, trio.open_nursery() as nursery:
        names = cluster.names if ready else cluster.names[:1]
        servers = Servers(cluster, {}, {})
        for name in names:
            await cluster.start(name)
            host = make_server_context(cluster.node(name))
            env = attrs.evolve(system_env(cluster.configs[name]), clock=cluster.node(name)._backend.clock)
            servers.resp[name] = await nursery.start(resp, host, env, Address("127.0.0.1", 0))
            servers.http[name] = await nursery.start(http, host, env, Address("127.0.0.1", 0))
        if ready:
            await cluster.ready()
        yield servers
        nursery.cancel_scope.cancel()


async def in_thread[T](function: Callable[[], T]) -> T:
    """Run a blocking client in a thread, so that the nodes keep running."""
    return await trio.to_thread.run_sync(function)


async def read_until(stream: trio.abc.ReceiveStream, end: bytes | None = None) -> bytes:
    """Read up to and including *end*, or until the peer closes the connection if *end* is None."""
    received = bytearray()
    with trio.fail_after(DEADLINE_S):
        while end is None or not received.endswith(end):
            data = await stream.receive_some(65_536)
            if not data:
                assert end is None, received
                break
            received += data
    return bytes(received)


async def wait_until_only_client(servers: Servers) -> None:
    """Wait until all other clients of the Redis server have disconnected."""

    async def is_alone() -> bool:
        async with await servers.connect_resp() as stream:
            await stream.send_all(b"PING\r\n")  # A client counts from its first reply on.
            await read_until(stream, b"+PONG\r\n")
            await stream.send_all(b"INFO clients\r\nQUIT\r\n")
            return b"connected_clients:1\r\n" in await read_until(stream)

    await until(is_alone, ignoring=trio.BrokenResourceError)
