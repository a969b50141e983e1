"""Processes of releases before 0.8.0 are refused and told how to upgrade. Their data rises to a version that works."""

from __future__ import annotations

import socket
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import attrs
import pytest
import redis
import trio

import huton
from huton._api.open import open_node
from huton._runtime.backend.submit import require_version, submit_transaction
from huton._runtime.node.system import stream_from_socket
from huton._runtime.shared.directory import SharedDirectory
from huton._util.system.local_sockets import for_trio
from huton._util.version import DATA_VERSION, DATA_VERSION_MIN
from huton.core.kv.commands import TransactionCommand
from huton.core.kv.redis.calls import Call
from huton.core.wire.frames import Frame, FrameKind, FrameReader, encode_frame
from huton.core.wire.handshake import PROTOCOL_VERSION_MIN, Hello, Refusal, decode_handshake, encode_handshake
from huton.core.wire.rpc import (
    RPC_VERSION,
    ClientHello,
    ClientRefusal,
    ClientWelcome,
    decode_client_frame,
    encode_client_frame,
)
from tests.compatibility.released.harness import HERE, unpack
from tests.runtime.node.cluster import LocalCluster, free_address, single_node_config
from tests.support.waiting import DEADLINE_S, asleep_at_least, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

TIMEOUTS = {"request_timeout": DEADLINE_S}

HELLOS = {
    "old protocol": ClientHello(1, RPC_VERSION - 1, 0, data_version=DATA_VERSION),
    "old data version": ClientHello(1, RPC_VERSION, 0, data_version=DATA_VERSION_MIN - 1),
    "current": ClientHello(1, RPC_VERSION, 0, data_version=DATA_VERSION_MIN),
}

old_nodes = pytest.mark.parametrize(
    "welcome",
    [
        ClientWelcome(RPC_VERSION - 1, 0, "old", "127.0.0.1:1", 1_000, cluster_id="", has_positions=True),
        ClientWelcome(RPC_VERSION, 0, "old", "127.0.0.1:1", 1_000, cluster_id=""),
    ],
    ids=["old protocol", "no positions"],
)


async def first_reply(stream: trio.abc.Stream, hello: bytes) -> Frame:
    async with stream:
        await stream.send_all(hello)
        reader = FrameReader()
        while (frame := reader.next_frame()) is None:
            data = await stream.receive_some()
            assert data, "the node has closed the connection without a reply"
            reader.feed(data)
        return frame


async def check_client_hellos(dial) -> None:
    for name, hello in HELLOS.items():
        reply = decode_client_frame(*await first_reply(await dial(), encode_client_frame(hello)))
        if name == "current":
            assert (type(reply), reply.version) == (ClientWelcome, RPC_VERSION)
        else:
            assert (type(reply), reply.error) == (ClientRefusal, "ConfigError"), name
            assert "upgrade huton in the client's environment" in reply.message


async def serve_old_node(listening: trio.socket.SocketType, welcome: ClientWelcome) -> None:
    """Answer each client with *welcome*, until it disconnects."""

    async def serve(stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            async with stream:
                await stream.receive_some()
                await stream.send_all(encode_client_frame(welcome))
                await stream.receive_some()

    await trio.serve_listeners(serve, [trio.SocketListener(listening)])


def start_old_node(nursery: trio.Nursery, welcome: ClientWelcome) -> str:
    listening = trio.socket.from_stdlib_socket(socket.create_server(("127.0.0.1", 0)))
    nursery.start_soon(serve_old_node, listening, welcome)
    return f"127.0.0.1:{listening.getsockname()[1]}"


@pytest.mark.parametrize(
    "versions",
    [
        {"version_min": 1, "version_max": PROTOCOL_VERSION_MIN - 1, "data_version": DATA_VERSION},
        {"data_version": DATA_VERSION_MIN - 1},
    ],
    ids=["old protocol", "old data version"],
)
async def test_an_old_member_is_refused(tmp_path: Path, versions: dict[str, int]) -> None:
    """The member has no cluster yet, so the cluster's own data version is no reason to refuse it."""
    hello = Hello(cluster_id=None, node=f"old#{0:032}", expected=None, address=str(free_address()), **versions)
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        stream = await trio.open_tcp_stream(node.address.host, node.address.port)
        frame = await first_reply(stream, encode_frame(FrameKind.HANDSHAKE, encode_handshake(hello)))

    refusal = decode_handshake(frame.payload)
    assert isinstance(refusal, Refusal)
    assert "first upgrade all members to 0.8.0" in refusal.message


async def test_an_old_client_is_refused(tmp_path: Path) -> None:
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        await check_client_hellos(partial(trio.open_tcp_stream, node.address.host, node.address.port))


@pytest.mark.slow
async def test_an_old_program_is_refused_by_a_shared_node(tmp_path: Path) -> None:
    async def dial() -> trio.abc.Stream:
        return stream_from_socket(trio.socket.from_stdlib_socket(SharedDirectory(tmp_path).connect()))

    async with huton.open(tmp_path, **TIMEOUTS) as node:
        await check_client_hellos(dial)
        assert await node.bucket("b").increment("k") == 1


@old_nodes
async def test_connect_refuses_an_old_node(welcome: ClientWelcome) -> None:
    async with trio.open_nursery() as nursery:
        with pytest.raises(huton.NotUpgraded, match=r"the node old .* upgrade and restart it"):
            async with huton.connect(start_old_node(nursery, welcome), **TIMEOUTS):
                pass
        nursery.cancel_scope.cancel()


@old_nodes
async def test_connect_finds_a_good_member_beside_an_old_one(tmp_path: Path, welcome: ClientWelcome) -> None:
    """The good member starts only after the client has had time to meet the old one."""
    config = single_node_config(tmp_path, bind=free_address())

    async def run_good_member() -> None:
        await asleep_at_least(0.1)
        async with open_node(config):
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_good_member)
        async with huton.connect([start_old_node(nursery, welcome), str(config.bind)], **TIMEOUTS) as node:
            assert await node.bucket("b").increment("k") == 1
        nursery.cancel_scope.cancel()


@old_nodes
async def test_open_refuses_an_old_shared_node(tmp_path: Path, welcome: ClientWelcome) -> None:
    with for_trio(SharedDirectory(tmp_path).listen()) as listening:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve_old_node, listening, welcome)
            with pytest.raises(huton.NotUpgraded, match="close all its programs once"):
                async with huton.open(tmp_path, **TIMEOUTS):
                    pass
            nursery.cancel_scope.cancel()


async def test_a_node_that_cannot_be_asked_for_a_version_is_reported_as_old(tmp_path: Path, monkeypatch) -> None:
    """A node of 0.6.0 sends the same welcome as one of 0.8.0."""

    async def refuse(*_: object) -> bytes:
        raise huton.InvalidRequest("unknown RPC method 'request_version'")

    monkeypatch.setattr("huton._runtime.backend.remote.handlers.RpcConnectionState._handle_version_request", refuse)
    async with open_node(single_node_config(tmp_path)) as node, huton.connect(str(node.address), **TIMEOUTS) as client:
        with pytest.raises(huton.NotUpgraded, match="upgrade and restart it"):
            await require_version(client._backend, DATA_VERSION + 1)
        monkeypatch.setattr("huton._runtime.backend.remote.backend.DATA_VERSION_MIN", DATA_VERSION + 1)
        with pytest.raises(huton.NotUpgraded, match="upgrade and restart it"):
            await client.wait_ready()


@pytest.mark.parametrize("call", ["long key", "transaction"])
async def test_the_first_call_on_old_data_raises_the_version(tmp_path: Path, call: str) -> None:
    unpack(HERE / "format-7" / "data.tgz", tmp_path)
    config = attrs.evolve(single_node_config(tmp_path, heartbeat_interval=2, election_timeout=5), name="one")

    async with open_node(attrs.evolve(config, data_dir=tmp_path / "checkpointed")) as node:
        if call == "long key":
            await node.bucket("new").set("k" * 500, b"")
        else:
            await submit_transaction(node._backend, TransactionCommand((), (Call(b"new", (b"SADD", b"k", b"m")),)))
        assert await node.bucket("new").count() == 1


@pytest.mark.parametrize("version", [10, 11])
@pytest.mark.parametrize("shared", [False, True])
def test_the_setting_refuses_an_old_data_version(tmp_path: Path, version: int, shared: bool) -> None:
    with pytest.raises(huton.ConfigError, match=f"data_version: expected 12.*, got {version}"):
        huton.sync.open(tmp_path / "data", shared=shared, data_version=version)

    assert not (tmp_path / "data").exists()


@pytest.mark.slow
@pytest.mark.usefixtures("steady_clock")
@pytest.mark.parametrize("version", [1, *[pytest.param(each, marks=pytest.mark.long) for each in (4, 7, 9, 10, 11)]])
async def test_a_majority_of_an_old_cluster_serves_every_call(tmp_path: Path, version: int) -> None:
    """The leader must not wait for the third member, which it would give up only after ten minutes."""
    unpack(HERE / f"format-{version}" / "data.tgz", tmp_path)
    addresses, resp = {name: free_address() for name in "abc"}, free_address()
    base = single_node_config(tmp_path, expect=3, peers=tuple(addresses.values()))
    configs = {
        name: attrs.evolve(base, name=name, data_dir=tmp_path / "three" / name, bind=address)
        for name, address in addresses.items()
    }
    configs["a"] = attrs.evolve(configs["a"], resp=resp)

    def use_redis() -> None:
        with closing(redis.Redis(resp.host, resp.port, 15, socket_timeout=DEADLINE_S)) as client:
            assert (client.getset("new", "a"), client.append("new", "b")) == (None, 2)
            assert client.pipeline().getset("new", "c").get("new").execute() == [b"ab", b"c"]

    def move(transaction: huton.Transaction) -> None:
        bucket = transaction.bucket("15")
        bucket.set("moved", bucket.get("new"))

    async with trio.open_nursery() as nursery:
        cluster = LocalCluster(tmp_path, configs, nursery)
        await cluster.start("a", "b")
        await cluster.ready()
        await trio.to_thread.run_sync(use_redis)
        await cluster.node("b").transact(move)
        await until(lambda: {node.status().data_version for node in cluster.nodes.values()} == {DATA_VERSION_MIN})

        await cluster.start("c")
        assert await cluster.node("c").bucket("15").get("moved") == b"c"
        nursery.cancel_scope.cancel()
