"""``huton.connect``: using a cluster as a remote client."""

from __future__ import annotations

import asyncio
import socket
from contextlib import ExitStack, aclosing
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio

import huton
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameReader
from huton.core.wire.rpc import (
    ClientReply,
    NodeRequest,
    decode_client_frame,
    encode_client_frame,
    encode_hello,
)
from tests.runtime.rpc.contract import check_node
from tests.runtime.rpc.nodes import connect
from tests.support.agents import free_addresses
from tests.support.cluster_keys import CLIENT
from tests.support.tls import make_tls
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time


def make_config(path: Path, **settings: Any) -> huton.Config:
    defaults = {"name": "one", "bind": "127.0.0.1:0", "expect": 1}
    return huton.Config(data_dir=path, request_timeout=DEADLINE_S, view_age_max=DEADLINE_S, **defaults | settings)


@pytest.mark.slow
def test_client_with_the_token_has_the_full_node_api(tmp_path: Path) -> None:
    """This holds in threads, on asyncio and on trio. A missing or wrong token is refused."""
    config = make_config(tmp_path, client_token="secret")

    async def use(module: Any, where: str) -> bytes | None:
        """Use the API through *module*, which is ``huton`` or ``huton.aio``."""
        async with module.connect(where, token="secret", request_timeout=DEADLINE_S) as node:
            bucket = node.bucket("b")
            async with node.lock("l", ttl=DEADLINE_S) as lock, bucket.watch("k") as watch:
                await watch.next()
                revision = await bucket.set("k", b"v", holding=lock)
                assert (await watch.next()).revision == revision
            async with node.view() as view:
                assert view.bucket("b").get("k") == b"v"
            await node.transact(lambda transaction: transaction.bucket("b").delete("k"))
            assert [block async for block in node.backup()]
            async with aclosing(node.lead("l", ttl=DEADLINE_S)) as terms, await anext(terms) as term:
                term.check()
                return await bucket.get("n")

    with huton.sync.open_node(config) as node:
        node.wait_ready()
        where = str(node.address)
        with connect(where, token="secret") as far:
            check_node(far, "far")
            check_node(node, "near")
            bucket = far.bucket("b")
            assert bucket.increment("n") == 1
            assert bucket.get("n") == node.bucket("b").get_local("n") == b"1"
            wait_until(lambda: far.status() == node.status())
            with pytest.raises(huton.NotShared, match="no local copy"):
                bucket.get_local("n")
            with pytest.raises(huton.NotShared, match="huton members"):
                far.transfer_leadership("one")
        assert asyncio.run(use(huton.aio, where)) == trio.run(use, huton, where) == b"1"
        for token in (None, "another"):
            with pytest.raises(huton.NotCertified, match="token"), connect(where, token=token):
                pass


def test_wrong_argument_types_raise_config_error(tmp_path: Path) -> None:
    """The message names the expected type, for both ``connect`` and ``open_node``."""
    config = make_config(tmp_path, client_token="secret")
    with huton.sync.open_node(config) as node:
        where = str(node.address)
        for arguments, message_text in (
            ({"token": b"secret"}, "token: expected a str, got bytes"),
            ({"token": "secret", "tls": "cert.pem"}, "tls: expected .*load_tls, got str"),
            ({"token": "secret", "request_timeout": "5"}, "request_timeout: expected a number of seconds, got str"),
            ({"token": "secret", "request_timeout": 0}, "request_timeout: 0 is not a positive"),
            ({"tls": make_tls(tmp_path / "tls", "client"), "client_key": CLIENT}, "client_key, tls"),
        ):
            with pytest.raises(huton.ConfigError, match=message_text), connect(where, **arguments):
                pass
    with pytest.raises(huton.ConfigError, match=r"addresses: expected .* got int"), connect(7420):
        pass
    for wrong in ("a", {"name": "a"}):
        with pytest.raises(huton.ConfigError, match=r"expected a huton\.Config"), huton.sync.open_node(wrong):
            pass


def test_members_with_a_peer_secret_require_a_client_token(tmp_path: Path) -> None:
    """Otherwise any client that can reach them could read and change all data."""
    config = make_config(tmp_path, peer_secret="secret")
    with (
        huton.sync.open_node(config) as node,
        pytest.raises(huton.NotCertified, match="client_token"),
        connect(str(node.address)),
    ):
        pass


def test_non_member_certificate_is_enough_without_other_restrictions(tmp_path: Path) -> None:
    """It suffices only if its holder could also join as a member, and no client token is set."""
    ours, web = make_tls(tmp_path / "ours", "one"), make_tls(tmp_path / "web", "web")
    config = make_config(tmp_path / "one", tls=ours)
    with huton.sync.open_node(config) as node:
        where = str(node.address)
        with connect(where, tls=web) as far:
            far.transact(lambda transaction: transaction.bucket("b").set("k", transaction.bucket("b").get("k") or b"1"))
            assert far.bucket("b").get("k") == b"1"
        with pytest.raises(huton.NotCertified, match="belongs to a member"), connect(where, tls=ours):
            pass
    for closed in ({"allow_members": ("two",)}, {"peer_secret": "secret"}, {"client_token": "secret"}):
        with (
            huton.sync.open_node(attrs.evolve(config, **closed)) as node,
            pytest.raises(huton.NotCertified, match="token"),
            connect(str(node.address), tls=web),
        ):
            pass


def test_remote_clients_have_their_own_connection_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Further clients are refused, and the connected ones keep working."""
    monkeypatch.setattr("huton._runtime.backend.remote.handlers.rpc_clients_max", lambda: 2)
    config = make_config(tmp_path)
    with huton.sync.open_node(config) as node, ExitStack() as stack:
        node.wait_ready()
        there = [stack.enter_context(connect(str(node.address))) for _ in range(2)]
        assert [one.bucket("b").increment("n") for one in there] == [1, 2]
        with pytest.raises(huton.NoLeader), connect(str(node.address), request_timeout=0.3) as another:
            another.bucket("b").increment("n")
        assert [one.bucket("b").increment("n") for one in there] == [3, 4]


def test_malformed_request_fails_alone_in_a_pipeline(tmp_path: Path) -> None:
    """The node answers all pipelined requests, a limited number at a time."""
    config = make_config(tmp_path)
    asked = [NodeRequest(1, "report", b"\xc1"), *(NodeRequest(number, "status") for number in range(2, 500))]
    with huton.sync.open_node(config) as node:
        node.wait_ready()
        with socket.create_connection((node.address.host, node.address.port), DEADLINE_S) as program:
            program.sendall(encode_hello(0) + b"".join(map(encode_client_frame, asked)))
            reader, answers = FrameReader(FRAME_BYTES_MAX), {}
            while len(answers) < len(asked):
                reader.feed(program.recv(1 << 16))
                while (frame := reader.next_frame()) is not None:
                    answer = decode_client_frame(frame.kind, frame.payload)
                    if isinstance(answer, ClientReply):
                        answers[answer.id] = answer.error
    assert answers.pop(1)
    assert set(answers.values()) == {""}


def test_connect_reports_why_no_member_is_reachable() -> None:
    (address,) = free_addresses(1)

    def names_the_reason() -> bool:
        with pytest.raises(huton.NoLeader) as caught, connect(address, request_timeout=0.2):
            pass
        return "connection refused" in str(caught.value)

    wait_until(names_the_reason)  # The timeout can end before the dial fails.
    with pytest.raises(huton.ConfigError, match="at least one address"), connect(""):
        pass


@pytest.mark.slow
def test_calls_fail_over_to_a_discovered_member(tmp_path: Path) -> None:
    """The client was given only the first member's address."""
    addresses = free_addresses(3)
    with ExitStack() as stack:
        nodes = [ExitStack() for _ in addresses]
        for number, (one, address) in enumerate(zip(nodes, addresses, strict=True)):
            stack.callback(one.close)
            config = make_config(tmp_path / f"{number}", name=f"n{number}", bind=address, peers=addresses, expect=3)
            node = one.enter_context(huton.sync.open_node(config))
        node.wait_ready(timeout=DEADLINE_S)
        with connect(addresses[0]) as far:
            assert [far.bucket("b").increment("n") for _ in range(3)] == [1, 2, 3]
            nodes[0].close()
            assert [far.bucket("b").increment("n") for _ in range(3)] == [4, 5, 6]


def test_oversized_watch_batch_is_never_skipped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Earlier batches are delivered, and then every call raises."""
    monkeypatch.setattr("huton._runtime.backend.remote.handlers.BATCH_BYTES_MAX", 1_000)
    config = make_config(tmp_path)
    with huton.sync.open_node(config) as node, connect(str(node.address)) as far:
        bucket = far.bucket("b")
        first = bucket.set("a", b"1")
        with bucket.watch(since=first, previous=True) as watch:
            bucket.set("b", bytes(900))
            bucket.set("b", bytes(901))
            bucket.set("c", b"3")
            assert [change.key for change in watch.next().changes] == [b"b"]
            for _ in range(2):
                with pytest.raises(huton.InvalidRequest, match="watch without previous"):
                    watch.next()


def test_client_skips_an_address_that_never_replies(tmp_path: Path) -> None:
    """Blocking reads, which have their own connection, skip it too."""
    config = make_config(tmp_path)
    with huton.sync.open_node(config) as node, socket.create_server(("127.0.0.1", 0)) as silent:
        node.wait_ready()
        addresses = f"127.0.0.1:{silent.getsockname()[1]},{node.address}"
        with connect(addresses) as far, far.transaction() as transaction:
            assert transaction.bucket("b").get("k") is None
