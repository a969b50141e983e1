"""The peer transport on real sockets: invalid or unauthorized connections, and links that break and recover."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
import trio.testing

from huton._api.node import Node
from huton._api.open import open_node
from huton._runtime.node.transport import handshake_policy
from huton.core.peers import connection, incoming
from huton.core.raft.messages import PreVoteReply
from huton.core.raft.types import DATA_VERSION, Member, NodeId, Term
from huton.core.wire.bootstrap import BootstrapAborted, encode_bootstrap
from huton.core.wire.forwarding import ForwardWrites, PeerMessage
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameKind, FrameReader, encode_frame
from huton.core.wire.handshake import Hello, Refusal, RefusalReason, decode_handshake, encode_handshake
from huton.core.wire.messages import encode_message
from huton.errors import WrongCluster
from tests.runtime.node.cluster import single_node_config
from tests.runtime.node.transport.harness import CLUSTER, RecordingNode
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

NON_MEMBER = NodeId("unknown#" + "5" * 32)


@pytest.fixture(autouse=True)
def _long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(incoming, "HANDSHAKE_TIMEOUT_NS", 2 * DEADLINE_S * 10**9)
    monkeypatch.setattr("huton._runtime.node.system.USER_TIMEOUT_MS", DEADLINE_S * 1000)
    monkeypatch.setattr("huton._runtime.node.system.CONNECT_TIMEOUT_S", DEADLINE_S)


# ------------------------------------------------------------------ incoming connections


@asynccontextmanager
async def open_single_node(directory: Path) -> AsyncIterator[Node]:
    async with open_node(single_node_config(directory)) as node:
        await node.wait_ready()
        yield node


def hello(
    node: Node | None = None,
    *,
    cluster_id: bytes | None = None,
    name: str = NON_MEMBER,
    expected: str | None = None,
    versions: tuple[int, int] = (5, 5),
    data_version: int = DATA_VERSION,
) -> bytes:
    """Return a ``Hello`` frame from *name*, by default with the cluster id of *node*."""
    if node is not None and cluster_id is None:
        cluster_id = bytes.fromhex(node.status().cluster_id or "")
    return handshake(
        Hello(
            version_min=versions[0],
            version_max=versions[1],
            cluster_id=cluster_id,
            node=NodeId(name),
            expected=None if expected is None else NodeId(expected),
            address="127.0.0.1:1",
            data_version=data_version,
        )
    )


def handshake(value: Hello | Refusal) -> bytes:
    return encode_frame(FrameKind.HANDSHAKE, encode_handshake(value))


def node_id(node: Node) -> str:
    return f"{node.name}#{node.members()[0].incarnation}"


async def send_raw(node: Node, sent: bytes) -> bytes:
    """Connect to *node*, send *sent*, and return all data received until the node closes the connection."""
    stream = await trio.open_tcp_stream(node.address.host, node.address.port)
    async with stream:
        received = b""
        with trio.fail_after(DEADLINE_S):
            try:
                await stream.send_all(sent)
                while data := await stream.receive_some():
                    received += data
            except trio.BrokenResourceError:
                pass
        return received


def decode_reply(received: bytes) -> Hello | Refusal:
    reader = FrameReader()
    reader.feed(received)
    frame = reader.next_frame()
    assert frame is not None
    return decode_handshake(frame.payload)


@pytest.mark.parametrize(
    ("sent", "warning"),
    [
        (b"GET / HTTP/1.1\r\nHost: huton\r\n\r\n", "expected a huton frame"),
        (bytes(range(256)), "expected a huton frame"),
        (encode_frame(FrameKind.HANDSHAKE, b"\x01" * (1 << 20)), "got 1048576"),
        (hello(cluster_id=CLUSTER)[:-1] + b"\x00", "checksum mismatch"),
        (encode_frame(FrameKind.HANDSHAKE, b"\x63nonsense"), "malformed handshake"),
        (
            encode_frame(FrameKind.BOOTSTRAP, encode_bootstrap(BootstrapAborted(cluster_id=CLUSTER))),
            "expected a HANDSHAKE frame",
        ),
        (handshake(Refusal(RefusalReason.VERSION, "no")), "got a Refusal"),
    ],
)
async def test_invalid_handshake_closes_only_its_connection(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, sent: bytes, warning: str
) -> None:
    """The node logs the reason and keeps serving."""
    async with open_single_node(tmp_path) as node:
        assert await send_raw(node, sent) == b""

        await until(lambda: warning in caplog.text, "a clear error in the log")
        await node.bucket("b").set(b"k", b"v")


async def test_refusal_includes_the_reason(tmp_path: Path) -> None:
    """Each kind of unacceptable ``Hello`` gets its own refusal reason."""
    async with open_single_node(tmp_path) as node:
        me = node_id(node)
        for sent, reason in (
            (hello(cluster_id=CLUSTER, expected=me), RefusalReason.WRONG_CLUSTER),
            (hello(name="n1#" + "0" * 32, expected=me), RefusalReason.NAME_TAKEN),
            (hello(node, expected=NON_MEMBER), RefusalReason.NOT_EXPECTED),
            (hello(node, versions=(7, 9)), RefusalReason.VERSION),
            (hello(node, data_version=DATA_VERSION - 1), RefusalReason.VERSION),
        ):
            refusal = decode_reply(await send_raw(node, sent))
            assert isinstance(refusal, Refusal)
            assert refusal.reason is reason
        await node.bucket("b").set(b"k", b"v")


@pytest.mark.parametrize("damage", ["oversized", "checksum", "nonsense", "handshake again", "cut"])
async def test_protocol_violation_after_handshake_closes_the_connection(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, damage: str
) -> None:
    """The node logs the reason and keeps serving."""
    frame = encode_frame(FrameKind.MESSAGE, encode_message(PreVoteReply(term=Term(0), granted=False)))
    async with open_single_node(tmp_path) as node:
        introduced = hello(node, expected=node_id(node))
        sent, warning = {
            "oversized": (frame[:4] + (FRAME_BYTES_MAX + 1).to_bytes(4, "big") + frame[8:], "at most"),
            "checksum": (frame[:-1] + bytes([frame[-1] ^ 1]), "checksum mismatch"),
            "nonsense": (encode_frame(FrameKind.MESSAGE, b"\xffnonsense"), "malformed message"),
            "handshake again": (introduced, "expected a MESSAGE frame, got a HANDSHAKE frame"),
            "cut": (frame[:-1], "in the middle of a frame"),
        }[damage]
        stream = await trio.open_tcp_stream(node.address.host, node.address.port)
        async with stream:
            await stream.send_all(introduced + frame + sent)
            if damage == "cut":
                await stream.send_eof()
            await until(lambda: warning in caplog.text, "a clear error in the log")
            # The node replies to the Hello, and then closes the connection.
            with trio.fail_after(DEADLINE_S):
                try:
                    while await stream.receive_some():
                        pass
                except trio.BrokenResourceError:
                    pass

        await node.bucket("b").set(b"k", b"v")


async def test_node_without_cluster_may_not_send_raft_messages(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """It may send only bootstrap messages."""
    frame = encode_frame(FrameKind.MESSAGE, encode_message(PreVoteReply(term=Term(0), granted=False)))
    async with open_single_node(tmp_path) as node:
        assert isinstance(decode_reply(await send_raw(node, hello(expected=node_id(node)) + frame)), Hello)

        await until(lambda: "belongs to no cluster" in caplog.text, "a clear error in the log")


async def test_handshake_times_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The node closes a connection that does not identify itself in time."""
    monkeypatch.setattr(incoming, "HANDSHAKE_TIMEOUT_NS", 50_000_000)
    async with open_single_node(tmp_path) as node:
        assert await send_raw(node, b"hu") == b""


async def test_oldest_unauthenticated_connection_is_evicted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A peer that identifies itself still gets a reply."""
    monkeypatch.setattr(handshake_policy, "UNAUTHENTICATED_MAX", 3)
    async with open_single_node(tmp_path) as node:
        idle_streams = [await trio.open_tcp_stream(node.address.host, node.address.port) for _ in range(9)]
        for stream in idle_streams[:6]:
            with trio.fail_after(DEADLINE_S):
                assert await stream.receive_some() == b""
        assert isinstance(decode_reply(await send_raw(node, hello(node))), Hello)

        for stream in idle_streams:
            await stream.aclose()


# ------------------------------------------------------------------ links


def message(number: int) -> PeerMessage:
    return PreVoteReply(term=Term(number), granted=False)


async def test_messages_arrive_intact_and_in_order() -> None:
    """Queued messages are sent together and arrive unchanged."""
    one, two = RecordingNode("one"), RecordingNode("two")
    one.links.reconcile([two.member])
    async with trio.open_nursery() as nursery:
        await nursery.start(one.run)
        await nursery.start(two.run)
        await until(lambda: one.links.connected() == (two.member.id,), "a connection")

        sent = [message(number) for number in range(1000)]
        for each in sent:
            one.links.send(two.member.id, each)
        one.links.send_bootstrap(two.member.id, BootstrapAborted(cluster_id=CLUSTER))
        await until(lambda: len(two.received) == 1000 and two.heard, "all messages")

        assert two.received == [(one.member.id, each) for each in sent]
        assert two.heard == [(one.member.id, BootstrapAborted(cluster_id=CLUSTER))]
        assert two.acquaintances == [one.member.id]
        nursery.cancel_scope.cancel()


async def test_link_recovers_after_peer_restart() -> None:
    """The peer is found even at a new address, because it dials back."""
    one, two = RecordingNode("one"), RecordingNode("two")
    one.links.reconcile([two.member])
    async with trio.open_nursery() as nursery:
        await nursery.start(one.run)
        scope = await nursery.start(two.run)
        await until(lambda: one.links.connected(), "a connection")

        scope.cancel()
        await until(lambda: one.losses == [two.member.id], "the loss to be noticed")
        one.links.send(two.member.id, message(1))  # Dropped: the peer is down.
        again = RecordingNode("two")
        again.links.reconcile([one.member])
        await nursery.start(again.run)
        await until(lambda: one.links.connected(), "a connection again")
        one.links.send(two.member.id, message(2))
        await until(lambda: again.received, "a message")

        assert again.received == [(one.member.id, message(2))]
        nursery.cancel_scope.cancel()


async def test_other_node_at_peer_address_refuses_the_link(caplog: pytest.LogCaptureFixture) -> None:
    """A node that has taken over a peer's address receives none of that peer's messages."""
    one, two, other = RecordingNode("one"), RecordingNode("two"), RecordingNode("other")
    one.links.reconcile([Member(two.member.id, other.member.address)])
    async with trio.open_nursery() as nursery:
        await nursery.start(one.run)
        await nursery.start(other.run)

        await until(lambda: one.refusals, "a refusal")

        assert "not two#" in str(one.refusals[0])
        assert one.links.connected() == ()
        nursery.cancel_scope.cancel()


async def test_handshake_reply_from_unexpected_node_is_rejected(caplog: pytest.LogCaptureFixture) -> None:
    """The dialer checks the identity even if the acceptor does not refuse."""
    one, two, other = RecordingNode("one"), RecordingNode("two"), RecordingNode("other")
    one.links.reconcile([two.member])
    async with trio.open_nursery() as nursery:
        listener = (await trio.open_tcp_listeners(two.address.port, host=two.address.host))[0]
        await nursery.start(one.run)
        async with listener, await listener.accept() as stream:
            await stream.receive_some()
            await stream.send_all(handshake(other.hello()))

            await until(lambda: "expected two#" in caplog.text, "a clear error in the log")

            assert one.links.connected() == ()
        nursery.cancel_scope.cancel()


def test_one_large_frame_fits_among_heartbeats(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "QUEUE_BYTES_MAX", 100)
    link = connection.PeerConnection("", 0)
    for size in (1, 200, 1, 200):
        link.write(FrameKind.MESSAGE, bytes(size))

    assert (len(link.queued_frames), link.dropped_frames) == (3, 1)


async def test_full_send_queue_drops_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    """The link keeps working once the peer reads again."""
    monkeypatch.setattr(connection, "QUEUE_BYTES_MAX", 1 << 20)
    one, two = RecordingNode("one"), RecordingNode("two")
    one.links.reconcile([two.member])
    big = ForwardWrites(term=Term(1), epoch=1, requests=((1, b"x" * 100_000),))  # type: ignore[arg-type]  # an id

    async with trio.open_nursery() as nursery:
        listener = (await trio.open_tcp_listeners(two.address.port, host=two.address.host))[0]
        await nursery.start(one.run)
        stream = await listener.accept()
        await stream.receive_some()
        await stream.send_all(handshake(two.hello()))
        await until(lambda: one.links.connected(), "a connection")

        for _ in range(200):
            one.links.send(two.member.id, big)
            await trio.lowlevel.checkpoint()
        reader = FrameReader(FRAME_BYTES_MAX)
        payloads: list[bytes] = []
        with trio.fail_after(DEADLINE_S):
            while encode_message(message(1)) not in payloads:
                one.links.send(two.member.id, message(1))  # Dropped while the queue is full.
                reader.feed(await stream.receive_some())
                payloads += [bytes(frame.payload) for frame in iter(reader.next_frame, None)]

        assert 10 <= payloads.count(encode_message(big)) < 200, "whole frames, and not all of them"
        await stream.aclose()
        await listener.aclose()
        nursery.cancel_scope.cancel()


async def test_seed_may_be_the_node_itself() -> None:
    """The node ignores its own address among the seeds."""
    one, two = RecordingNode("one"), RecordingNode("two")
    one.links = one.make_transport(one.address, two.address)
    async with trio.open_nursery() as nursery:
        await nursery.start(one.run)
        await nursery.start(two.run)

        await until(lambda: one.acquaintances and two.acquaintances, "both to know each other")

        assert set(one.acquaintances) == {two.member.id}
        assert set(two.acquaintances) == {one.member.id}
        nursery.cancel_scope.cancel()


async def test_nodes_of_different_clusters_do_not_connect() -> None:
    """The dialer gets ``WrongCluster``, and the acceptor records no handshake."""
    one, two = RecordingNode("one"), RecordingNode("two", b"d" * 16)
    one.links.reconcile([two.member])
    async with trio.open_nursery() as nursery:
        await nursery.start(two.run)
        await nursery.start(one.run)

        await until(lambda: one.refusals, "a refusal")

        assert isinstance(one.refusals[0], WrongCluster)
        assert two.acquaintances == []
        nursery.cancel_scope.cancel()


async def test_connection_from_before_bootstrap_is_rechecked() -> None:
    """Once the receiver belongs to another cluster, it rejects messages on the existing connection."""
    one, two = RecordingNode("one"), RecordingNode("two", None)
    one.links.reconcile([two.member])
    async with trio.open_nursery() as nursery:
        await nursery.start(two.run)
        await nursery.start(one.run)
        await until(lambda: one.links.connected() and two.acquaintances, "a connection")

        two.cluster_id = b"d" * 16
        one.links.send(two.member.id, message(1))
        await until(lambda: one.refusals, "a refusal")

        assert isinstance(one.refusals[0], WrongCluster)
        assert two.received == []
        nursery.cancel_scope.cancel()
