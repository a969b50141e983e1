"""Failover of ``huton.connect`` between real nodes, and the members' part in it."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

import huton
from huton._runtime.rpc import failover
from huton._util.version import DATA_VERSION
from huton.core.kv.commands import (
    Append,
    Command,
    CompareAndSet,
    Set,
    SetMany,
    SetWithOptions,
    TransactionCommand,
    encode_command,
)
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameReader
from huton.core.wire.rpc import (
    RPC_VERSION,
    BeginSession,
    ClientHello,
    ClientMessage,
    ClientReply,
    ClientWelcome,
    QueryRequest,
    WriteRequest,
    decode_client_frame,
    encode_client_frame,
)
from tests.runtime.rpc.nodes import Nodes, connect
from tests.support.steady_clock import SteadyClock
from tests.support.tls import make_tls
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time


@pytest.fixture
def nodes(tmp_path: Path, steady_clock: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[Nodes]:
    """Clients run on a steady clock too, so that a stall does not move them to another member."""
    monkeypatch.setattr("huton._runtime.backend.remote.open.system_clock", SteadyClock)
    with closing(Nodes(tmp_path)) as started:
        yield started


class RawClient:
    """A client without failover logic. By default it asks for no updates, like older releases."""

    def __init__(self, address: str, *, updates: bool = False) -> None:
        host, _, port = address.rpartition(":")
        self._socket = socket.create_connection((host, int(port)), DEADLINE_S)
        self._reader = FrameReader(FRAME_BYTES_MAX)
        self.welcome = self.request(ClientHello(1, RPC_VERSION, 0, updates, DATA_VERSION))

    def request(self, message: ClientMessage) -> Any:
        self._socket.sendall(encode_client_frame(message))
        return self.receive()

    def receive(self) -> ClientMessage | None:
        while (frame := self._reader.next_frame()) is None:
            data = self._socket.recv(1 << 16)
            if not data:
                return None
            self._reader.feed(data)
        return decode_client_frame(frame.kind, frame.payload)

    def close(self) -> None:
        self._socket.close()


@pytest.mark.slow
def test_calls_watches_and_blocking_reads_leave_a_cut_off_member(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    """Members a and b restart with an allow list that lacks c, which cuts c off."""
    nodes.start_three()
    probe_timeout_ns = failover.PROBE_TIMEOUT_NS
    monkeypatch.setattr(failover, "PROBE_TIMEOUT_NS", DEADLINE_S * 10**9)  # The clients stay at c during the setup.
    with (
        connect(nodes.addresses["c"]) as writer,
        connect(nodes.addresses["c"]) as watcher,
        watcher.bucket("b").watch(since=writer.bucket("b").set("n", b"1")) as watch,
    ):
        assert writer.status().name == "c"
        monkeypatch.setattr(failover, "PROBE_TIMEOUT_NS", probe_timeout_ns)
        for name in "ab":
            nodes.stop(name)
        for name in "ab":
            nodes.start(name, allow_members=("a", "b"))
        assert writer.bucket("b").increment("n") == 2
        while not (batch := watch.next(timeout=DEADLINE_S)).changes:
            pass
        assert [change.value for change in batch.changes] == [b"2"]
        assert writer.status().name != "c"
        assert writer.transact(lambda transaction: transaction.bucket("b").get("n")) == b"2"


@pytest.mark.slow
def test_a_member_out_of_contact_tells_clients_or_disconnects_them(nodes: Nodes) -> None:
    """Clients without updates are disconnected only if they wait for a quorum."""
    nodes.start("a", expect=2, peers=nodes.addresses["b"])
    nodes.start("b", expect=2, peers=nodes.addresses["a"]).wait_ready(timeout=DEADLINE_S)
    with ExitStack() as stack:
        waiting, idle, newer = (
            stack.enter_context(closing(RawClient(nodes.addresses["a"], updates=updates)))
            for updates in (False, False, True)
        )
        nodes.stop("b")
        assert waiting.request(QueryRequest(1, b"")) is None
        while isinstance(update := newer.receive(), ClientWelcome) and update.in_contact:
            pass
        assert isinstance(update, ClientWelcome)
        assert isinstance(idle.request(QueryRequest(1, b"", since=0)), ClientReply)


def test_an_idle_client_survives_the_replacement_of_all_members(nodes: Nodes) -> None:
    """The client connected before the new member existed."""
    first = nodes.start("a", expect=1)
    first.wait_ready(timeout=DEADLINE_S)
    with connect(nodes.addresses["a"]) as client:
        assert client.bucket("b").increment("n") == 1
        with closing(RawClient(nodes.addresses["a"], updates=True)) as listener:
            second = nodes.start("b", join=nodes.addresses["a"])
            second.wait_ready(timeout=DEADLINE_S)
            while len(listener.receive().members) < 2:
                pass
        wait_until(lambda: [member.part for member in second.members()] == ["voter", "voter"])
        second.remove_member("a")
        nodes.stop("a")
        assert client.bucket("b").increment("n") == 2
        assert client.status().name == "b"


def test_a_stalled_tls_handshake_does_not_hold_up_other_addresses(nodes: Nodes, tmp_path: Path) -> None:
    """The first address accepts the TCP connection and then stays silent."""
    nodes.start("a", expect=1, tls=make_tls(tmp_path / "one", "a")).wait_ready(timeout=DEADLINE_S)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        addresses = [f"127.0.0.1:{silent.getsockname()[1]}", nodes.addresses["a"]]
        with connect(addresses, tls=make_tls(tmp_path / "web", "web")) as client:
            assert client.status().name == client.name == "a"


def test_wrong_tokens_are_counted(nodes: Nodes) -> None:
    """A missing token does not count as a wrong one."""
    node = nodes.start("a", expect=1, client_token="right")
    for token in ("wrong", None, "also wrong"):
        with pytest.raises(huton.NotCertified), connect(nodes.addresses["a"], token=token):
            pass
    assert node.metrics().wrong_tokens == 2


def test_the_member_enforces_its_value_limit(nodes: Nodes) -> None:
    """A client may have checked a value against the limit of another member, or not at all."""
    node = nodes.start("a", expect=1, max_value_bytes=10)
    node.wait_ready(timeout=DEADLINE_S)
    long = bytes(11)
    refused: list[Command] = [
        Set(b"b", b"k", long),
        CompareAndSet(b"b", b"k", long, 0),
        SetMany(b"b", ((b"j", b""), (b"k", long))),
        SetWithOptions(b"b", ((b"k", long),)),
        Append(b"b", b"k", long, 100),
        TransactionCommand((), (), (Set(b"b", b"k", long),)),
    ]
    with closing(RawClient(nodes.addresses["a"])) as client:
        # The request fails with NotUpgraded until the node has raised its data version.
        session = int.from_bytes(wait_until(lambda: client.request(BeginSession(1)).data, "a session"), "big")
        errors = [
            client.request(WriteRequest(1, session, sequence, sequence, encode_command(command))).error
            for sequence, command in enumerate([*refused, Set(b"b", b"fits", bytes(10))], start=1)
        ]
    assert errors == ["InvalidRequest"] * len(refused) + [""]
    assert [entry.key for entry in node.bucket("b").scan()] == [b"fits"]
