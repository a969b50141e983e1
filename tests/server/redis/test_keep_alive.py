"""Keep-alives stop redis-py from resending a write that waits for long work."""

import asyncio
import ssl

import pytest
import redis.asyncio
import trio
import trustme

from huton._runtime.eventloop import slices
from huton._server.redis import keep_alive
from huton._server.redis.keep_alive import KEEP_ALIVE
from tests.server.harness import open_servers, read_until
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

LONG_WRITE = b"""EVAL "for i = 1, 2000 do redis.call('INCR', 'n') end return 7" 0\r\n"""
SET = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n"


@pytest.mark.parametrize("tls", [False, True])
async def test_only_waiting_redis_py_clients_get_keep_alives(tmp_path, monkeypatch, tls):
    authority = trustme.CA()
    server_tls, client_tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH), ssl.create_default_context()
    authority.issue_cert("localhost").configure_cert(server_tls)
    authority.configure_trust(client_tls)

    async def connect(protocol=3, name="redis-py", version="8.0.0"):
        stream = await servers.connect_resp()
        if tls:
            stream = trio.SSLStream(stream, client_tls, server_hostname="localhost")
        await stream.send_all(
            f"HELLO {protocol}\r\nCLIENT SETINFO LIB-NAME {name}\r\nCLIENT SETINFO LIB-VER {version}\r\n".encode()
        )
        await read_until(stream, b"+OK\r\n+OK\r\n")
        return stream

    async with open_servers(tmp_path, client_tls=server_tls if tls else None) as servers:
        writer, waiter, idle = [await connect() for _ in range(3)]
        others = [await connect(protocol=2), await connect(version="7.1.0"), await connect(name="go-redis")]
        monkeypatch.setattr(keep_alive, "INTERVAL_NS", 0)
        monkeypatch.setattr(slices, "DIRECT_S", 0)
        with monkeypatch.context() as unfinished:
            unfinished.setattr(slices._ThreadComputation, "run_slice", lambda _: False)
            await writer.send_all(LONG_WRITE)
            await read_until(writer, KEEP_ALIVE)
            for stream in (*others, waiter):
                await stream.send_all(SET)
            for _ in range(3):
                await read_until(waiter, KEEP_ALIVE)

        assert (await read_until(writer, b":7\r\n")).replace(KEEP_ALIVE, b"") == b":7\r\n"
        assert (await read_until(waiter, b"+OK\r\n")).replace(KEEP_ALIVE, b"") == b"+OK\r\n"
        for stream in others:
            assert await read_until(stream, b"+OK\r\n") == b"+OK\r\n"
        for stream in (writer, waiter, idle):
            await stream.send_all(b"PING\r\n")
            assert await read_until(stream, b"+PONG\r\n") == b"+PONG\r\n"
        for stream in (writer, waiter, idle, *others):
            await trio.aclose_forcefully(stream)


async def test_keep_alive_restarts_the_timeout_of_redis_asyncio(tmp_path, monkeypatch):
    restarts = []
    run_slice = slices._ThreadComputation.run_slice

    class Connection(redis.asyncio.Connection):
        def update_current_socket_timeout(self, relaxed_timeout=None):
            super().update_current_socket_timeout(relaxed_timeout)
            restarts.append(self.socket_timeout)

    async def write(port):
        url = f"redis://127.0.0.1:{port}"
        async with redis.asyncio.from_url(url, connection_class=Connection, socket_timeout=DEADLINE_S) as client:
            return await client.eval("for i = 1, 2000 do redis.call('INCR', 'n') end return redis.call('GET', 'n')", 0)

    async with open_servers(tmp_path) as servers:
        with monkeypatch.context() as patch:
            patch.setattr(keep_alive, "INTERVAL_NS", 200_000_000)
            patch.setattr(slices, "DIRECT_S", 0)
            # The write cannot finish before the client has restarted its timeout.
            patch.setattr(slices._ThreadComputation, "run_slice", lambda work: bool(restarts) and run_slice(work))
            assert await trio.to_thread.run_sync(asyncio.run, write(servers.resp["n1"].port)) == b"2000"
    assert set(restarts) == {DEADLINE_S}
