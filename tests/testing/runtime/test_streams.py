"""One suite of stream behaviour, which real and simulated sockets must both pass, on trio and on asyncio."""

from __future__ import annotations

import asyncio
import errno
import socket
import ssl
import struct
from contextlib import AsyncExitStack, suppress
from random import Random

import anyio
import pytest
import trio
import trustme

from huton.testing import open_cluster

BROKEN = (ConnectionError, trio.BrokenResourceError)


class TrioNetwork(AsyncExitStack):
    """Opens streams on loopback, and closes them on exit."""

    async def listen(self, port=0):
        [self.listener] = await trio.open_tcp_listeners(port, host="127.0.0.1")
        self.push_async_callback(self.listener.aclose)
        return self.listener.socket.getsockname()[1]

    async def stop_listening(self):
        await self.listener.aclose()

    async def accept(self):
        return await self.enter_async_context(await self.listener.accept())

    async def connect(self, port):
        return await self.enter_async_context(await trio.open_tcp_stream("127.0.0.1", port))

    async def start_tls(self, stream, context, name=None):
        return trio.SSLStream(stream, context, server_hostname=name, server_side=name is None)


class AsyncioStream:
    """Gives asyncio's streams the methods of trio's."""

    def __init__(self, reader, writer):
        self.reader, self.writer, self.socket = reader, writer, writer.get_extra_info("socket")

    async def send_all(self, data):
        self.writer.write(data)
        await self.writer.drain()

    async def receive_some(self, size=65536):
        return await self.reader.read(size)

    async def send_eof(self):
        self.writer.write_eof()

    async def aclose(self):
        if not self.writer.is_closing():
            self.writer.close()
        with suppress(ConnectionError):
            await self.writer.wait_closed()


class AsyncioNetwork(AsyncExitStack):
    """Like ``TrioNetwork``."""

    async def listen(self, port=0):
        self.accepted = asyncio.Queue()
        self.server = await asyncio.start_server(lambda *pair: self.accepted.put_nowait(pair), "127.0.0.1", port)
        self.callback(self.server.close)
        return self.server.sockets[0].getsockname()[1]

    async def stop_listening(self):
        self.server.close()

    async def accept(self):
        return self.own(AsyncioStream(*await self.accepted.get()))

    async def connect(self, port):
        return self.own(AsyncioStream(*await asyncio.open_connection("127.0.0.1", port)))

    async def start_tls(self, stream, context, name=None):
        await stream.writer.start_tls(context, server_hostname=name)
        return stream

    def own(self, stream):
        self.push_async_callback(stream.aclose)
        return stream


async def pair(network):
    return await network.connect(await network.listen()), await network.accept()


async def read_all(stream):
    data = bytearray()
    while chunk := await stream.receive_some():
        data += chunk
    return data


BEHAVIOURS = []
behaviour = BEHAVIOURS.append


@behaviour
async def bytes_arrive_in_order_before_the_end(network):
    client, server = await pair(network)
    chunks = [Random(size).randbytes(size) for size in (1, 0, 700_000, 2, 3_000, 70_000)]

    async def send():
        for chunk in chunks:
            await client.send_all(chunk)
        await client.aclose()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(send)
        assert await read_all(server) == b"".join(chunks)
    assert await server.receive_some() == b""


@behaviour
async def a_short_read_leaves_the_rest(network):
    client, server = await pair(network)
    await server.send_all(b"abc")
    assert [await client.receive_some(1) for _ in range(3)] == [b"a", b"b", b"c"]


@behaviour
async def a_half_closed_stream_still_receives(network):
    client, server = await pair(network)
    await client.send_all(b"question")
    await client.send_eof()
    await server.send_all((await read_all(server)).upper())
    await server.aclose()
    assert await read_all(client) == b"QUESTION"


@behaviour
async def a_cancelled_read_loses_nothing(network):
    client, server = await pair(network)
    with pytest.raises(TimeoutError), anyio.fail_after(0.01):
        await client.receive_some()
    await server.send_all(b"x")
    assert await client.receive_some() == b"x"


@behaviour
async def a_writer_waits_for_its_reader(network):
    client, server = await pair(network)
    with pytest.raises(TimeoutError):
        for _ in range(1_000):
            with anyio.fail_after(0.1):
                await client.send_all(bytes(65536))
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(client.send_all, b"!")
        while not (await server.receive_some()).endswith(b"!"):
            pass


@behaviour
async def writing_to_a_closed_peer_fails(network):
    client, server = await pair(network)
    await server.aclose()
    with pytest.raises(BROKEN):
        for _ in range(1_000):
            await client.send_all(bytes(65536))


@behaviour
async def an_abortive_close_resets_the_peer(network):
    client, server = await pair(network)
    server.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    await server.aclose()
    with pytest.raises(BROKEN):
        await client.receive_some()


@behaviour
async def a_closed_listener_refuses_only_new_connections(network):
    client, server = await pair(network)
    await network.stop_listening()
    with pytest.raises(OSError) as raised:
        await network.connect(client.socket.getpeername()[1])
    assert "ConnectionRefusedError" in repr((raised.value, raised.value.__cause__))
    await client.send_all(b"x")
    assert await server.receive_some() == b"x"


@behaviour
async def a_port_has_one_listener(network):
    port = await network.listen()
    with pytest.raises(OSError) as raised:
        await network.listen(port)
    assert raised.value.errno == errno.EADDRINUSE


@behaviour
async def both_ends_agree_on_the_addresses(network):
    client, server = [stream.socket for stream in await pair(network)]
    assert client.getsockname() == server.getpeername() != server.getsockname() == client.getpeername()


@behaviour
async def tls_works(network):
    client, server = await pair(network)
    authority = trustme.CA()
    ours, theirs = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.configure_trust(ours)
    authority.issue_cert("bank.example").configure_cert(theirs)

    async def greet():
        await (await network.start_tls(server, theirs)).send_all(b"hello")

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(greet)
        assert await (await network.start_tls(client, ours, "bank.example")).receive_some() == b"hello"


@behaviour
async def trio_closing_with_unread_data_resets_the_peer(network):
    client, server = await pair(network)
    await client.send_all(b"x")
    assert await server.socket.recv(1, socket.MSG_PEEK) == b"x"
    await server.aclose()
    with pytest.raises(trio.BrokenResourceError):
        await client.receive_some()


@behaviour
async def trio_has_one_reader_which_closing_wakes(network):
    client, _ = await pair(network)

    async def interfere():
        await anyio.wait_all_tasks_blocked()
        with pytest.raises(trio.BusyResourceError):
            await client.receive_some()
        await client.aclose()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(interfere)
        with pytest.raises(trio.ClosedResourceError):
            await client.receive_some()


@behaviour
async def a_plain_socket_has_the_standard_methods(network):
    with socket.socket() as sock:
        sock.setblocking(False)
        assert not sock.getblocking()
        assert not sock.get_inheritable()
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) > 0
        sock.connect_ex(("127.0.0.1", await network.listen()))
        server = await network.accept()
        sock.sendall(b"hello")
        with pytest.raises(OSError, match=r"[Ii]nvalid argument|already connected"):
            sock.listen()
        with pytest.raises(BlockingIOError):
            sock.recvfrom(1)
        with pytest.raises(ValueError, match="negative"):
            sock.recv(-1)
        sock.setblocking(True)
        sock.shutdown(socket.SHUT_WR)
        assert await read_all(server) == b"hello"


@behaviour
async def a_closed_socket_cannot_take_a_port(network):
    sock = socket.socket()
    sock.close()
    with pytest.raises(OSError, match=r"Bad file descriptor|not a socket"):
        sock.bind(("127.0.0.1", 0))


@behaviour
async def a_closed_socket_has_no_addresses(network):
    sock = socket.socket()
    sock.close()
    for method in (sock.getsockname, sock.getpeername):
        with pytest.raises(OSError, match=r"Bad file descriptor|not a socket"):
            method()


CASES = [
    pytest.param(check, loop, id=f"{check.__name__}-{loop}")
    for check in BEHAVIOURS
    for loop in (["trio"] if check.__name__.startswith("trio") else ["trio", "asyncio"])
]


async def run(check, loop):
    async with TrioNetwork() if loop == "trio" else AsyncioNetwork() as network:
        await check(network)


@pytest.mark.real_time
@pytest.mark.parametrize(("check", "loop"), CASES)
def test_real_sockets(check, loop) -> None:
    anyio.run(run, check, loop, backend=loop)


@pytest.mark.slow
@pytest.mark.parametrize(("check", "loop"), CASES)
def test_simulated_sockets(check, loop) -> None:
    with open_cluster(nodes=1) as cluster:
        for _ in range(3):  # Each connection has its own delays and splits.
            cluster.start_main(run, check, loop, loop=loop).wait()
