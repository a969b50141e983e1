"""Snapshot transfers between real nodes, to a follower whose missing entries were compacted."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from hashlib import blake2b
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio

from huton._api.node import Node
from huton._api.open import open_node
from huton._runtime.node import snapshot_transfer
from huton._util.version import DATA_VERSION
from huton.config import Address, Config
from huton.core.raft.messages import AppendEntries
from huton.core.raft.types import Configuration, Index, Member, NodeId, Snapshot, Term
from huton.core.storage.interface import ClusterInfo, Identity
from huton.core.wire.frames import Frame, FrameKind, FrameReader, encode_frame
from huton.core.wire.handshake import Hello, encode_handshake
from huton.core.wire.messages import encode_message
from huton.core.wire.snapshots import (
    SNAPSHOT_FORMAT,
    SnapshotHeader,
    SnapshotMessage,
    SnapshotOffer,
    SnapshotReply,
    decode_snapshot_message,
    encode_snapshot_message,
)
from tests.core.storage.harness import entry, open_lmdb_storage, persist, persist_term
from tests.runtime.node.cluster import LocalCluster, local_cluster, local_contents, wait_caught_up, write
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

TINY: dict[str, Any] = {"checkpoint_bytes": 50_000, "log_entries_kept": 10, "log_bytes_kept": 0}
"""Settings that keep almost no log. It is compacted 512 entries at a time."""

PEER = NodeId("peer#" + "5" * 32)


@pytest.fixture(autouse=True)
def _long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_transfer, "OFFER_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr("huton.core.peers.incoming.HANDSHAKE_TIMEOUT_NS", DEADLINE_S * 10**9)


# ------------------------------------------------------------------ lagging followers


def is_from_snapshot(cluster: LocalCluster, name: str) -> bool:
    """Return whether *name* has installed a snapshot."""
    return not (cluster.directory / name / "state.0").exists()


def leftover_snapshots(path: Path) -> Iterator[Path]:
    """Return the temporary snapshot files of all members under *path*."""
    return path.glob("*/snapshots/*")


@pytest.mark.slow
async def test_lagging_follower_gets_a_snapshot_during_writes(tmp_path: Path) -> None:
    """Afterwards it has the same data as the others, and restarts from its own disk."""
    async with local_cluster(tmp_path, steady=False, **TINY) as cluster:
        leader = cluster.node(await cluster.leader())
        away = next(name for name in cluster.names if name != leader.name)
        await write(leader, 100)
        await cluster.stop(away)
        await write(leader, 1500, begin=100)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: write(leader, 1000, begin=1600))
            await cluster.start(away)
            await until(lambda: is_from_snapshot(cluster, away), "a snapshot")
        await wait_caught_up(cluster)

        assert len(local_contents(leader)) == 2600
        assert all(local_contents(node) == local_contents(leader) for node in cluster.nodes.values())
        await until(lambda: not any((tmp_path / away / "snapshots").iterdir()), "the removal of the temporary file")
        await cluster.stop()
        await cluster.start()
        await cluster.ready()
        await wait_caught_up(cluster)
        assert all(len(local_contents(node)) == 2600 for node in cluster.nodes.values())


@pytest.mark.slow
async def test_snapshot_transfer_resumes_after_broken_connections(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each connection delivers two chunks. The same snapshot is resumed, although the state has changed."""
    heard: Counter[trio.abc.Stream] = Counter()
    hear_chunk = snapshot_transfer.receive_chunk

    async def receive_two(stream: trio.abc.Stream, reader: FrameReader) -> bytes:
        heard[stream] += 1
        if heard[stream] > 2:
            raise trio.BrokenResourceError
        return await hear_chunk(stream, reader)

    monkeypatch.setattr(snapshot_transfer, "receive_chunk", receive_two)
    monkeypatch.setattr(snapshot_transfer, "CHUNK_BYTES", 20_000)
    monkeypatch.setattr(snapshot_transfer, "RETRY_DELAY_S", 0.05)
    caplog.set_level("INFO", "huton.snapshots")
    async with local_cluster(tmp_path, **TINY) as cluster:
        leader = cluster.node(await cluster.leader())
        away = next(name for name in cluster.names if name != leader.name)
        await cluster.stop(away)
        await write(leader, 1500)
        await cluster.start(away)
        await until(lambda: "sending a snapshot to" in caplog.text, "a connection that breaks")
        await write(leader, 100, begin=1500)

        await until(lambda: is_from_snapshot(cluster, away), "a snapshot")
        await wait_caught_up(cluster)
        assert local_contents(cluster.node(away)) == local_contents(leader)
        await until(lambda: not any(leftover_snapshots(tmp_path)), "the removal of the temporary files")

    sent = [record.args for record in caplog.records if record.msg.startswith("sending a snapshot at index")]
    # The entry that starts the copy's scan can compact this tiny log, so that a second snapshot follows.
    sizes = [size for index, _, size in sent if index == sent[0][0]]
    assert len(sizes) > 2
    assert sizes == list(range(sizes[0], 0, -40_000))


@pytest.mark.slow
async def test_snapshot_is_not_sent_after_its_term_has_ended(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader changes between the offer and the read of the checkpoint, which may then be from the later term."""
    open_source = snapshot_transfer.SnapshotTransfers._open_source
    transfer = snapshot_transfer.SnapshotTransfers._transfer
    offered, replaced, ended = trio.Event(), trio.Event(), trio.Event()

    async def open_late(self: Any, *arguments: Any) -> Any:
        offered.set()
        await replaced.wait()
        return await open_source(self, *arguments)

    async def only_first(self: Any, *arguments: Any) -> bool:
        if offered.is_set():
            await trio.sleep_forever()
        try:
            return await transfer(self, *arguments)
        finally:
            if replaced.is_set():
                ended.set()

    monkeypatch.setattr(snapshot_transfer.SnapshotTransfers, "_open_source", open_late)
    monkeypatch.setattr(snapshot_transfer.SnapshotTransfers, "_transfer", only_first)
    caplog.set_level("INFO", "huton.snapshots")
    async with local_cluster(tmp_path, **TINY) as cluster:
        leader = cluster.node(await cluster.leader())
        away, successor = (name for name in cluster.names if name != leader.name)
        await cluster.stop(away)
        await write(leader, 1500)
        await cluster.start(away)
        await until(offered.is_set, "an accepted offer")
        await leader.transfer_leadership(successor)
        await until(lambda: leader.status().leader == successor, "a new leader")

        replaced.set()
        await until(ended.is_set, "the end of the transfer")

        assert "sending a snapshot at index" not in caplog.text
        assert list((tmp_path / leader.name / "snapshots").iterdir()) == []


@pytest.mark.slow
async def test_failed_snapshot_transfers_back_off(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Each attempt copies the whole state. The transfer succeeds once the follower can store it."""
    async with local_cluster(tmp_path, **TINY) as cluster:
        leader = cluster.node(await cluster.leader())
        away, *others = sorted(cluster.names, key=leader.name.__eq__)
        await write(leader, 100)
        await cluster.stop(away)
        await write(leader, 1500, begin=100)
        await cluster.stop()
        await cluster.start(away)
        place = tmp_path / away / "snapshots"
        place.rmdir()
        place.touch()
        await cluster.start(*others)
        await until(lambda: "retrying in 2 s" in caplog.text, "a second try")

        place.unlink()
        place.mkdir()

        await until(lambda: is_from_snapshot(cluster, away), "a snapshot")
        await wait_caught_up(cluster)


# ------------------------------------------------------------------ invalid transfers


TERM = Term(9)
"""The term in which ``PEER`` is the leader."""


@asynccontextmanager
async def follower(directory: Path) -> AsyncIterator[Node]:
    """Run n1 as a follower of ``PEER`` in a two-member cluster."""
    identity = Identity("n1", b"incarnation 0001")
    storage = open_lmdb_storage(directory, identity.name, identity.incarnation, map_size_bytes=1 << 26)
    members = Member(identity.node_id, "127.0.0.1:1"), Member(PEER, "127.0.0.1:1")
    storage.save_cluster_info(ClusterInfo(b"cluster 00000001", Configuration(members)))
    storage.close()
    config = Config(name="n1", data_dir=directory, bind=Address("127.0.0.1", 0), map_size_bytes=1 << 26)
    async with open_node(attrs.evolve(config, election_timeout=DEADLINE_S)) as node:
        async with sender_to(node) as leader:
            nothing = AppendEntries(
                term=TERM, prev_log_index=Index(0), prev_log_term=Term(0), leader_commit=Index(0), round=0, entries=()
            )
            await leader.send(FrameKind.MESSAGE, encode_message(nothing))
            await until(lambda: node.status().leader == "peer", "a leader")
        yield node


class Sender:
    """A fake cluster member that offers snapshots."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self._reader = FrameReader()

    async def send_message(self, message: SnapshotMessage) -> None:
        await self._stream.send_all(encode_frame(FrameKind.SNAPSHOT, encode_snapshot_message(message)))

    async def send(self, kind: FrameKind, payload: bytes) -> None:
        await self._stream.send_all(encode_frame(kind, payload))

    async def receive_message(self) -> Frame | None:
        """Return the next frame, or None once the node has closed the connection."""
        with trio.fail_after(DEADLINE_S):
            while True:
                frame = self._reader.next_frame()
                if frame is not None:
                    return frame
                try:
                    data = await self._stream.receive_some()
                except trio.BrokenResourceError:
                    return None
                if not data:
                    return None
                self._reader.feed(data)

    async def verdict(self) -> bool | None:
        """Return whether the node's next reply accepts, or None if it closes the connection."""
        frame = await self.receive_message()
        if frame is None:
            return None
        message = decode_snapshot_message(frame.payload)
        assert isinstance(message, SnapshotReply)
        return message.accepted


@asynccontextmanager
async def sender_to(node: Node, id: NodeId = PEER) -> AsyncIterator[Sender]:
    stream = await trio.open_tcp_stream(node.address.host, node.address.port)
    async with stream:
        sender = Sender(stream)
        incarnations = {member.name: member.incarnation for member in node.members()}
        expected = NodeId(f"{node.name}#{incarnations[node.name]}")
        cluster_id = bytes.fromhex(node.status().cluster_id or "")
        hello = Hello(
            cluster_id=cluster_id, node=id, expected=expected, address="127.0.0.1:1", data_version=DATA_VERSION
        )
        await sender.send(FrameKind.HANDSHAKE, encode_handshake(hello))
        assert await sender.receive_message() is not None
        yield sender


def header_of(data: bytes) -> SnapshotHeader:
    configuration = Configuration((Member(PEER, "127.0.0.1:1"),))
    digest = blake2b(data, digest_size=32).digest()
    return SnapshotHeader(Snapshot(Index(1000), TERM, 0, configuration), len(data), digest)


async def accepted_offer(sender: Sender) -> None:
    await sender.send_message(SnapshotOffer(TERM, SNAPSHOT_FORMAT))
    assert await sender.verdict() is True


async def is_accepted(node: Node) -> bool:
    """Return whether *node* accepts a snapshot offer from its leader."""
    async with sender_to(node) as sender:
        await sender.send_message(SnapshotOffer(TERM, SNAPSHOT_FORMAT))
        return await sender.verdict() is True


async def assert_unharmed(node: Node, directory: Path) -> None:
    """Assert that no snapshot data is left, and that the node accepts the next offer."""
    await until(lambda: list((directory / "snapshots").iterdir()) == [], "an empty directory")
    assert node.status().applied_index == 0
    await until(lambda: is_accepted(node), "an accepted offer")


@pytest.mark.parametrize(
    ("sender_id", "term"),
    [(PEER, Term(8)), (PEER, Term(10)), (NodeId("other#" + "5" * 32), TERM)],
    ids=["a former leader", "a later term", "another member"],
)
async def test_only_the_current_leader_may_offer_a_snapshot(tmp_path: Path, sender_id: NodeId, term: Term) -> None:
    """Other offers are declined, and the connection is closed."""
    async with follower(tmp_path) as node, sender_to(node, sender_id) as sender:
        await sender.send_message(SnapshotOffer(term, SNAPSHOT_FORMAT))

        assert await sender.verdict() is False
        assert await sender.receive_message() is None
        await assert_unharmed(node, tmp_path)


async def test_offer_in_old_snapshot_format_is_rejected_before_the_transfer(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """An older version sends a raw LMDB file, and its offer has no format field."""
    async with follower(tmp_path) as node, sender_to(node) as sender:
        await sender.send_message(SnapshotOffer(TERM))

        assert await sender.verdict() is None
        await until(lambda: "upgrade that member" in caplog.text, "a line in the log")
        await assert_unharmed(node, tmp_path)


async def test_only_one_snapshot_is_received_at_a_time(tmp_path: Path) -> None:
    """This bounds disk and memory use."""
    async with follower(tmp_path) as node, sender_to(node) as first, sender_to(node) as second:
        await accepted_offer(first)
        await first.send_message(header_of(b"data"))

        await second.send_message(SnapshotOffer(TERM, SNAPSHOT_FORMAT))
        assert await second.verdict() is False


async def test_snapshot_with_invalid_content_is_rejected(tmp_path: Path) -> None:
    """The size and the digest are correct, but the data is not a valid state."""
    data = bytes(range(256)) * 64
    async with follower(tmp_path) as node, sender_to(node) as sender:
        await accepted_offer(sender)
        await sender.send_message(header_of(data))
        await sender.send(FrameKind.CHUNK, data)

        assert await sender.verdict() is False
        await assert_unharmed(node, tmp_path)


@pytest.fixture
def snapshot(tmp_path: Path) -> tuple[SnapshotHeader, bytes]:
    """A snapshot of the state of ``PEER`` that contains the value b"as it was"."""
    storage = open_lmdb_storage(tmp_path / "peer", "peer", b"\x55" * 16, map_size_bytes=1 << 26)
    configuration = Configuration((Member(PEER, "127.0.0.1:1"),))
    storage.save_cluster_info(ClusterInfo(b"cluster 00000001", configuration))
    storage.persist([persist_term(TERM), persist(entry(TERM), first=1)])
    storage.checkpoint([(b"key", b"as it was")], Snapshot(Index(1), TERM, 0, configuration))
    reader = storage.read_snapshot()
    data = reader.read(0, reader.size)
    header = SnapshotHeader(reader.snapshot, reader.size, reader.digest)
    reader.close()
    storage.close()
    return header, data


@pytest.mark.parametrize("value", [b"as it was", b"as it is."])
async def test_snapshot_modified_in_transit_is_rejected(
    tmp_path: Path, snapshot: tuple[SnapshotHeader, bytes], value: bytes
) -> None:
    """All records are well-formed; only the digest reveals the change."""
    header, data = snapshot
    async with follower(tmp_path / "n1") as node, sender_to(node) as sender:
        await accepted_offer(sender)
        await sender.send_message(header)
        await sender.send(FrameKind.CHUNK, data.replace(b"as it was", value))

        assert await sender.verdict() is (value == b"as it was")


async def test_snapshot_longer_than_announced_is_rejected(tmp_path: Path) -> None:
    """Otherwise it could fill the disk."""
    async with follower(tmp_path) as node, sender_to(node) as sender:
        await accepted_offer(sender)
        await sender.send_message(header_of(b"data"))
        await sender.send(FrameKind.CHUNK, b"data and more")

        assert await sender.verdict() is False
        await assert_unharmed(node, tmp_path)


@pytest.mark.parametrize(
    "nonsense",
    [
        (FrameKind.CHUNK, b""),
        (FrameKind.CHUNK, b"dat"),
        (FrameKind.SNAPSHOT, encode_snapshot_message(SnapshotOffer(TERM, SNAPSHOT_FORMAT))),
        (FrameKind.SNAPSHOT, b"\xff"),
        (FrameKind.HANDSHAKE, b""),
    ],
    ids=["empty chunk", "too little", "another offer", "no message", "another kind"],
)
async def test_invalid_frame_during_transfer_closes_the_connection(
    tmp_path: Path, nonsense: tuple[FrameKind, bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A disconnect or protocol violation leaves no files behind, once the transfer can no longer be resumed."""
    monkeypatch.setattr("huton._runtime.node.snapshot_transfer.RESUME_WINDOW_S", 0.05)
    async with follower(tmp_path) as node:
        async with sender_to(node) as sender:
            await accepted_offer(sender)
            await sender.send_message(header_of(b"data"))
            await sender.send(*nonsense)
            if nonsense[1] != b"dat":
                assert await sender.verdict() is None
        await assert_unharmed(node, tmp_path)


async def test_resumed_transfer_must_match_digest_and_offset(
    tmp_path: Path, snapshot: tuple[SnapshotHeader, bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The receiver rejects a header for another snapshot or another offset."""
    header, data = snapshot
    async with follower(tmp_path / "n1") as node:
        async with sender_to(node) as sender:
            await accepted_offer(sender)
            await sender.send_message(header)
            await sender.send(FrameKind.CHUNK, data[:50])

        for wrong in (attrs.evolve(header, begin=49), attrs.evolve(header, begin=50, digest=bytes(32)), None):
            async with sender_to(node) as sender:
                await until(
                    lambda: not node._backend.core._snapshot_transfers._receiving, "the previous transfer to end"
                )
                await sender.send_message(SnapshotOffer(TERM, SNAPSHOT_FORMAT))
                frame = await sender.receive_message()
                assert frame is not None
                verdict = decode_snapshot_message(frame.payload)
                assert verdict == SnapshotReply(True, SNAPSHOT_FORMAT, header.digest, 50)
                if wrong is not None:
                    await sender.send_message(wrong)
                    assert await sender.receive_message() is None
                    continue
                await sender.send_message(attrs.evolve(header, begin=50))
                await sender.send(FrameKind.CHUNK, data[50:])
                assert await sender.verdict() is True


async def test_chunk_before_header_is_rejected(tmp_path: Path) -> None:
    """Without the header, the receiver does not know the size."""
    async with follower(tmp_path) as node, sender_to(node) as sender:
        await accepted_offer(sender)
        await sender.send(FrameKind.CHUNK, b"data")

        assert await sender.verdict() is None
        await assert_unharmed(node, tmp_path)


async def test_reply_instead_of_offer_is_rejected(tmp_path: Path) -> None:
    """A snapshot connection must begin with an offer."""
    async with follower(tmp_path) as node, sender_to(node) as sender:
        await sender.send_message(SnapshotReply(accepted=True))

        assert await sender.receive_message() is None
        await assert_unharmed(node, tmp_path)
