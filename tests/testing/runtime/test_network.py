"""Host names, and the effects of faults on the connections of simulated programs."""

from __future__ import annotations

import asyncio
import gc
import select
import socket
import threading
from contextlib import closing, nullcontext, suppress

import anyio
import httpx
import pytest
import trio
from aiohttp import ClientSession, web

from huton import InvalidRequest
from huton.testing import Cluster, NotSimulated, open_cluster, simulate
from huton.testing.runtime.sockets import SimulatedSocket


async def echo(host=None):
    async def handle(stream):
        with suppress(trio.BrokenResourceError):
            async for data in stream:
                await stream.send_all(data)

    await trio.serve_tcp(handle, 7, host=host)


async def ping(host):
    async with await trio.open_tcp_stream(host, 7) as stream:
        await stream.send_all(b"x")
        return await stream.receive_some()


@pytest.mark.parametrize("fault", ["partition", "pause"])
@simulate(seeds=1, faults="")
async def test_a_connection_outlasts_a_fault(cluster: Cluster, fault) -> None:
    cluster.start_main(echo, on="n1")
    stream = await trio.open_tcp_stream("n1", 7)
    began = cluster.now
    cluster.pause("n1", 5) if fault == "pause" else cluster.partition("n1", "test", seconds=5)
    await stream.send_all(b"x")
    assert await stream.receive_some() == b"x"
    assert 5 <= cluster.now - began < 5.5


@pytest.mark.slow
@simulate(seeds=1, faults="", nodes=1, limit=1000)
async def test_tcp_gives_up_after_a_long_partition(cluster: Cluster) -> None:
    cluster.kill("n1")  # Its timers would make the test slow.
    cluster.start_fake("echo", echo)
    stream = await trio.open_tcp_stream("echo", 7)
    cluster.partition("echo", "test")
    await stream.send_all(b"x")
    with pytest.raises(TimeoutError):
        await trio.socket.socket().connect(("echo", 7))
    with pytest.raises(trio.BrokenResourceError, match="timed out"):
        await stream.receive_some()


@simulate(seeds=1, faults="")
async def test_a_partition_delays_a_handshake_between_members(cluster: Cluster) -> None:
    cluster.start_main(echo, on="n1")
    cluster.partition("n2")
    cut_off = cluster.start_main(ping, "n1", on="n2")
    assert await cluster.start_main(ping, "n1", on="n3") == {"n3": b"x"}
    await cluster.sleep(2)
    assert not cut_off.done
    cluster.heal()
    assert await cut_off == {"n2": b"x"}


@simulate(seeds=1, faults="")
async def test_a_kill_closes_connections_and_frees_the_port(cluster: Cluster) -> None:
    cluster.start_main(echo, on="n1")
    stream = await trio.open_tcp_stream("n1", 7)
    cluster.kill("n1")
    assert await stream.receive_some() == b""
    with pytest.raises(ConnectionRefusedError):
        await trio.socket.socket().connect(("n1", 7))
    cluster.restart("n1")
    assert await ping("n1") == b"x"


@simulate(seeds=1, faults="")
async def test_some_writes_are_split(cluster: Cluster) -> None:
    cluster.start_fake("Echo.example", echo)
    stream, sizes = await trio.open_tcp_stream("echo.example", 7), set()
    for _ in range(20):
        await stream.send_all(b"ab")
        sizes.add(size := len(await stream.receive_some()))
        if size == 1:
            await stream.receive_some()
    assert sizes == {1, 2}


@simulate(seeds=1, faults="")
async def test_other_members_cannot_reach_a_loopback_address(cluster: Cluster) -> None:
    async def is_refused():
        with pytest.raises(ConnectionRefusedError):
            await trio.socket.socket().connect(("n1", 7))

    cluster.start_main(echo, "127.0.0.1", on="n1")
    assert await ping("n1") == b"x"
    assert await cluster.start_main(ping, "localhost", on="n1") == {"n1": b"x"}
    await cluster.start_main(is_refused, on="n2")


async def serve_client_ports():
    async def handle(reader, writer):
        while await reader.readuntil(b"\r\n\r\n"):
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n%d" % writer.get_extra_info("peername")[1])

    async with await asyncio.start_server(handle, port=80) as server:
        await server.serve_forever()


@pytest.mark.parametrize("loop", ["trio", "asyncio"])
@pytest.mark.parametrize("has_poll", [True, False])
def test_a_pool_reuses_a_connection_until_its_server_dies(loop, has_poll, monkeypatch) -> None:
    if not has_poll:
        monkeypatch.delattr(select, "poll", raising=False)

    @simulate(seeds=1, faults="", loop=loop)
    async def run(cluster: Cluster) -> None:
        cluster.start_main(serve_client_ports, on="n1", loop="asyncio")
        async with httpx.AsyncClient(base_url="http://n1", verify=False, trust_env=False) as client:
            port = (await client.get("/")).text
            assert (await client.get("/")).text == port
            cluster.kill("n1", back_after=0.1)
            await cluster.sleep(1)
            assert (await client.get("/")).text != port

    run()


@pytest.mark.parametrize("main", [serve_client_ports, lambda: asyncio.run(serve_client_ports())])
def test_a_killed_server_leaves_no_thread_warning_or_log(main, caplog) -> None:
    threads = []

    @simulate(seeds=1, faults="")
    async def run(cluster: Cluster) -> None:
        before = threading.enumerate()
        cluster.start_main(main, on="n1", loop="asyncio")
        await trio.open_tcp_stream("n1", 80)
        threads.extend(thread for thread in threading.enumerate() if thread not in before)
        cluster.kill("n1")

    run()
    for thread in threads:
        thread.join()
    gc.collect()
    assert not caplog.records


REFUSED = [
    ("trio", lambda: ping("n2"), "unknown host 'n2'.*start_fake"),
    ("asyncio", lambda: asyncio.open_connection("n2", 80), "unknown host 'n2'.*start_fake"),
    ("trio", lambda: trio.socket.socket(type=socket.SOCK_DGRAM), "UDP"),
    ("asyncio", lambda: socket.socket(type=socket.SOCK_DGRAM), "UDP"),
    ("asyncio", lambda: socket.socket(socket.AF_INET6), "IPv6"),
    ("trio", lambda: socket.create_connection(("n1", 80)), "blocking mode"),
    ("asyncio", lambda: socket.socket().connect_ex(("n1", 80)), "blocking mode"),
    ("trio", lambda: eval("socket.socket(type=socket.SOCK_DGRAM).close()"), "UDP"),
    ("asyncio", lambda: socket.create_connection(("n1", 80)), "blocking mode"),
    ("asyncio", lambda: asyncio.to_thread(socket.socket), "a socket that blocks"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("loop", "call", "message"), REFUSED)
def test_an_unsupported_use_names_its_cause(loop, call, message) -> None:
    """The cluster has only n1, so n2 is an unknown host."""

    async def main():
        await call()

    with open_cluster(nodes=1) as cluster, pytest.raises(NotSimulated, match=message):
        cluster.start_main(main, loop=loop).wait()


@pytest.mark.parametrize("host", ["n1", "test", "localhost", "", "http://bank", "bank:80", "127.0.0.1", None])
def test_a_fake_needs_a_host_name_of_its_own(host) -> None:
    with open_cluster(nodes=1) as cluster, pytest.raises(InvalidRequest, match="host name"):
        cluster.start_fake(host, echo)


@pytest.mark.parametrize("loop", ["trio", "asyncio"])
@simulate(seeds=1, faults="", nodes=1)
async def test_a_server_can_create_its_own_listening_socket(cluster: Cluster, loop) -> None:
    """anyio does so, like hypercorn, after it has asked whether the host has IPv6."""

    async def handle(stream):
        async with stream:
            await stream.send(await stream.receive())

    async def serve():
        await (await anyio.create_tcp_listener(local_port=7)).serve(handle)

    cluster.start_main(serve, loop=loop)
    assert await ping("n1") == b"x"


def test_a_simulation_leaves_real_sockets_unchanged() -> None:
    with open_cluster(nodes=1):
        pass
    assert "__new__" not in vars(socket.socket)
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        assert client.getpeername() == server.getsockname()


async def connect_to_a_closed_port():
    await asyncio.open_connection("n1", 7)


async def fail_after_a_timeout():
    socket.socket().close()
    raise LookupError from TimeoutError()


@pytest.mark.parametrize("work", [connect_to_a_closed_port, fail_after_a_timeout])
def test_an_unretrieved_error_fails_a_program_with_sockets(work) -> None:
    async def main():
        await asyncio.wait([asyncio.create_task(work())])

    with pytest.raises((ConnectionRefusedError, LookupError)), open_cluster(nodes=1) as cluster:
        cluster.start_main(main, loop="asyncio").wait()


@pytest.mark.parametrize("reading_side", ["client", "server"])
def test_a_broken_connection_may_end_only_a_task_of_the_server(reading_side) -> None:
    async def talk(reader, writer, side="server"):
        with closing(writer):
            await reader.readexactly(int(side == reading_side))

    async def main():
        async with await asyncio.start_server(talk, "127.0.0.1", 7):
            await asyncio.wait([asyncio.create_task(talk(*await asyncio.open_connection("127.0.0.1", 7), "client"))])
            await asyncio.sleep(1)

    outcome = pytest.raises(asyncio.IncompleteReadError) if reading_side == "client" else nullcontext()
    with outcome, open_cluster(nodes=1) as cluster:
        cluster.start_main(main, loop="asyncio").wait()


def test_the_loop_does_not_poll_idle_connections(monkeypatch) -> None:
    polled, is_readable = [], SimulatedSocket.is_readable
    monkeypatch.setattr(SimulatedSocket, "is_readable", lambda sock: polled.append(sock) or is_readable(sock))

    @simulate(seeds=1, faults="", nodes=1, loop="asyncio")
    async def run(cluster: Cluster) -> None:
        cluster.start_main(echo, loop="trio")
        _, writer = await asyncio.open_connection("n1", 7)
        await asyncio.sleep(1)
        polled.clear()
        await asyncio.sleep(1)
        assert not polled
        writer.close()

    run()


@simulate(seeds=1, faults="", nodes=1)
async def test_the_segments_of_a_long_transfer_stay_large(cluster: Cluster) -> None:
    """If each read opened the window, the sender would repeat every split, until it sent single bytes."""
    cluster.start_main(echo)
    stream, left = await trio.open_tcp_stream("n1", 7), 4 << 20
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stream.send_all, bytes(left))
        reads = 0
        while left:
            left -= len(await stream.receive_some())
            reads += 1
    assert reads < 300


@simulate(seeds=1, faults="", nodes=1)
async def test_a_runner_that_asks_for_a_stock_loop_is_simulated(cluster: Cluster) -> None:
    def main():
        with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:  # Like uvicorn.run.
            runner.run(asyncio.sleep(20))

    await cluster.start_main(main)
    assert cluster.now >= 20


@simulate(seeds=1, faults="", nodes=1, loop="asyncio", twice=True)
async def test_websocket_masks_do_not_make_two_runs_differ(cluster: Cluster) -> None:
    async def handle(request):
        websocket = web.WebSocketResponse()
        await websocket.prepare(request)
        async for message in websocket:
            await websocket.send_str(message.data)
        return websocket

    app = web.Application()
    app.router.add_get("/", handle)
    cluster.start_main(lambda: web.run_app(app, port=80))
    await asyncio.sleep(1)
    async with ClientSession() as session, session.ws_connect("ws://n1/") as websocket:
        await websocket.send_str("hello")
        assert await websocket.receive_str() == "hello"
