"""The blocking connection of a client when members are silent or gone, and after the client is closed."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

import huton
from huton._runtime.rpc import endpoints
from huton._runtime.rpc.blocking_client import Connection
from huton._runtime.rpc.dial_race import DialRace
from huton._runtime.rpc.known_members import KnownMembers
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameReader
from huton.core.wire.rpc import RPC_VERSION, ClientWelcome
from tests.runtime.rpc.nodes import Nodes, connect
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    with closing(Nodes(tmp_path)) as started:
        started.start("a", expect=1).wait_ready(timeout=DEADLINE_S)
        yield started


def test_silent_members_do_not_delay_a_blocking_read(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    """Dialing the silent members one at a time would use up the whole request timeout."""
    monkeypatch.setattr(endpoints, "CONNECT_TIMEOUT_S", DEADLINE_S)
    with ExitStack() as stack:
        silent = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(4)]
        members = KnownMembers([*[f"127.0.0.1:{sock.getsockname()[1]}" for sock in silent], nodes.addresses["a"]])
        members.current = nodes.addresses["b"]  # Not running.
        config = endpoints.ClientConfig((), None, None, request_timeout=DEADLINE_S)
        client = stack.enter_context(closing(endpoints.BlockingClusterClient(config, members)))
        assert client.call_node("status")


def test_a_race_prefers_a_member_in_contact_and_closes_the_other_connections() -> None:
    race_ended = threading.Event()
    sockets = {address: socket.socket() for address in ("cut off", "slow", "healthy")}

    def dial(address: str) -> Connection:
        if address == "slow":
            race_ended.wait(DEADLINE_S)
        welcome = ClientWelcome(RPC_VERSION, 0, "", "", 100, (), "cluster", address != "cut off", True)
        return Connection(sockets[address], FrameReader(FRAME_BYTES_MAX), welcome)

    with sockets["healthy"]:
        address, connection = DialRace(dial).run(list(sockets), 0.01)
        race_ended.set()
        assert address == "healthy"
        wait_until(lambda: sockets["slow"].fileno() == sockets["cut off"].fileno() == -1)
        assert connection.socket.fileno() >= 0


def test_a_view_expires_at_once_when_its_member_is_gone(nodes: Nodes) -> None:
    with connect(nodes.addresses["a"]) as client, client.view() as view:
        nodes.stop("a")
        with pytest.raises(huton.ViewExpired):
            view.buckets()


def test_a_closed_client_does_not_reconnect(nodes: Nodes) -> None:
    with connect(nodes.addresses["a"]) as client:
        view = client.view()
        bucket = client.transaction().__enter__().bucket("b")
    for read in (view.buckets, lambda: bucket.get("k")):
        with pytest.raises(huton.Closed):
            read()
    view.close()
