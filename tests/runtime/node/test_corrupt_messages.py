"""Corrupt every integer of every peer message, as faulty memory would. The receivers must survive and restart."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

import attrs
import msgspec
import pytest
import trio

from huton._api.node import Node
from huton.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
    Stored,
    TimeoutNow,
)
from huton.core.raft.types import (
    DATA_VERSION,
    Configuration,
    Entry,
    EntryKind,
    Index,
    Member,
    MemberRole,
    NodeId,
    RequestId,
    Term,
)
from huton.core.replica.sessions.encoding import encode_batch
from huton.core.storage.interface import ClusterInfo, Identity
from huton.core.wire.admin import AdminQueryProgress, AdminReply, decode_admin, encode_admin
from huton.core.wire.bootstrap import BootstrapNotice, JoinRequest, decode_bootstrap, encode_bootstrap
from huton.core.wire.forwarding import (
    ForwardReads,
    ForwardWrites,
    OutcomeStatus,
    ReadAnswers,
    WriteAnswers,
    WriteOutcome,
)
from huton.core.wire.frames import FrameKind, encode_frame
from huton.core.wire.handshake import (
    Addresses,
    DurableState,
    Hello,
    MemberAddress,
    ProcessId,
    decode_addresses,
    encode_addresses,
    encode_handshake,
)
from huton.core.wire.messages import decode_message, encode_message
from huton.core.wire.snapshots import SnapshotOffer, decode_snapshot_message, encode_snapshot_message
from huton.errors import FrameError
from huton.sim.model.corrupt_messages import find_int_fields
from tests.core.storage.harness import open_lmdb_storage
from tests.runtime.node.cluster import LocalCluster, local_cluster
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

CLUSTER: Final = b"c" * 16
PEER: Final = Member(NodeId("learner#" + "5" * 32), "127.0.0.1:1", MemberRole.LEARNER)
NON_MEMBER: Final = NodeId("unknown#" + "6" * 32)

EXTREMES: Final = (0, 1 << 32, 1 << 47, (1 << 48) - 1, 1 << 62, (1 << 63) - 1, 1 << 63, (1 << 64) - 1)
"""Values that bit flips produce from small numbers, and overflow boundaries."""


DECODERS: Final[dict[FrameKind, Callable[[bytes], object]]] = {
    FrameKind.MESSAGE: decode_message,
    FrameKind.ADDRESSES: decode_addresses,
    FrameKind.ADMIN: decode_admin,
    FrameKind.BOOTSTRAP: decode_bootstrap,
    FrameKind.SNAPSHOT: decode_snapshot_message,
}


@asynccontextmanager
async def members(directory: Path) -> AsyncIterator[LocalCluster]:
    """Run three voters whose configuration also has a learner, which the test impersonates."""
    async with local_cluster(directory, start=False, expect=None, peers=()) as cluster:
        identities = {name: Identity(name, bytes([number]) * 16) for number, name in enumerate(cluster.names)}
        voters = [Member(identities[name].node_id, str(cluster.configs[name].bind)) for name in cluster.names]
        configuration = Configuration((PEER, *voters), DATA_VERSION)
        for name, identity in identities.items():
            data = cluster.configs[name].data_dir
            storage = open_lmdb_storage(data, name, identity.incarnation, map_size_bytes=1 << 30)
            storage.save_cluster_info(ClusterInfo(CLUSTER, configuration))
            storage.close()
        await cluster.start()
        await cluster.ready()
        yield cluster


def messages(node: Node) -> Iterator[tuple[FrameKind, bytes]]:
    """Yield a plausible frame for *node* of each message type that contains integers."""
    status = node.status()
    term, last = Term(status.term), Index(status.commit_index)
    entry = Entry(term, EntryKind.COMMAND, 1, encode_batch([(1, 1, [(1, b"x")])]))
    located = tuple(MemberAddress(NodeId(f"{one.name}#{one.incarnation}"), one.address, 1) for one in status.members)
    for message in (
        PreVote(term=Term(term + 1), last_log_index=last, last_log_term=term),
        PreVoteReply(term=term, granted=False),
        PreVoteReply(term=Term(term + 1), granted=True),
        RequestVote(term=Term(term + 1), last_log_index=last, last_log_term=term),
        RequestVoteReply(term=term, granted=False),
        AppendEntries(
            term=Term(term - 1),
            prev_log_index=last,
            prev_log_term=Term(term - 1),
            leader_commit=last,
            round=1,
            entries=(attrs.evolve(entry, term=Term(term - 1)),),
            stamp=1,
        ),
        AppendEntriesReply(
            term=term,
            round=0,
            success=True,
            index=last,
            hint_index=Index(0),
            hint_term=Term(0),
            data_version=DATA_VERSION,
        ),
        AppendEntriesReply(
            term=term, round=0, success=False, index=last, hint_index=last, hint_term=term, data_version=DATA_VERSION
        ),
        TimeoutNow(term=Term(term - 1)),
        Stored(term=term, index=last),
        ForwardWrites(term=term, epoch=1, requests=((RequestId(1), entry.data),)),
        WriteAnswers(epoch=1, answers=((RequestId(1), WriteOutcome(OutcomeStatus.DONE, b"1")),)),
        ForwardReads(epoch=1, requests=(RequestId(1),), term=term),
        ReadAnswers(epoch=1, answers=((RequestId(1), last),)),
    ):
        yield FrameKind.MESSAGE, encode_message(message)
    yield FrameKind.ADDRESSES, encode_addresses(Addresses(located))
    yield FrameKind.ADMIN, encode_admin(AdminQueryProgress(id=1))
    yield FrameKind.ADMIN, encode_admin(AdminReply(id=1, matched=((PEER.id, last),), commit_index=last))
    notice = BootstrapNotice(member=PEER, expect=3, known=(), pledged=None, proposer=None, data_version=DATA_VERSION)
    yield FrameKind.BOOTSTRAP, encode_bootstrap(notice)
    yield FrameKind.BOOTSTRAP, encode_bootstrap(JoinRequest(member=PEER))
    yield FrameKind.SNAPSHOT, encode_snapshot_message(SnapshotOffer(term, 2))


def with_extreme_numbers(payload: bytes) -> Iterator[bytes]:
    """Yield *payload* with each of its integers replaced by each value in ``EXTREMES``."""
    fields = msgspec.msgpack.decode(payload[1:])
    for container, name in find_int_fields(fields):
        right = container[name]
        for container[name] in EXTREMES:
            yield payload[:1] + msgspec.msgpack.encode(fields)
        container[name] = right


def is_decodable(kind: FrameKind, payload: bytes) -> bool:
    """Return whether a node keeps reading after this frame. ``tests/core/wire/test_codec.py`` covers the others."""
    try:
        DECODERS[kind](payload)
    except FrameError:
        return False
    return kind is not FrameKind.SNAPSHOT


async def send(node: Node, hello: bytes, frames: Sequence[tuple[FrameKind, bytes]] = ()) -> None:
    """Connect to *node* with *hello*, send *frames*, and wait until the node closes the connection."""
    stream = await trio.open_tcp_stream(node.address.host, node.address.port)
    async with stream:
        with trio.fail_after(DEADLINE_S), suppress(trio.BrokenResourceError):
            await stream.send_all(encode_frame(FrameKind.HANDSHAKE, hello))
            await stream.receive_some()
            await stream.send_all(b"".join(encode_frame(kind, payload) for kind, payload in frames))
            await stream.send_eof()
            while await stream.receive_some():
                pass


def hello_to(node: Node, sender: NodeId) -> bytes:
    incarnations = {member.name: member.incarnation for member in node.members()}
    return encode_handshake(
        Hello(
            cluster_id=CLUSTER,
            node=sender,
            expected=NodeId(f"{node.name}#{incarnations[node.name]}"),
            address=PEER.address,
            run=ProcessId(1, b"a process"[:8]),
            standing=DurableState(Term(0), None, Index(0)),
            data_version=DATA_VERSION,
        )
    )


async def send_all_corrupt_messages(cluster: LocalCluster, sender: NodeId) -> None:
    """Send every corrupted message from *sender* to each member of *cluster*."""
    for hello in with_extreme_numbers(hello_to(cluster.node("n1"), sender)):
        await send(cluster.node("n1"), hello)
    for node in cluster.nodes.values():
        for kind, message in messages(node):
            strange = [(kind, payload) for payload in with_extreme_numbers(message)]
            read = [frame for frame in strange if is_decodable(*frame)]
            for frames in (read, *([frame] for frame in strange if frame not in read and kind is FrameKind.SNAPSHOT)):
                await send(node, hello_to(node, sender), frames)


@pytest.mark.slow
async def test_corrupt_numbers_from_a_member_crash_no_node(tmp_path: Path) -> None:
    """The nodes also restart, although the corrupt values may have been written to their disks."""
    async with members(tmp_path) as cluster:
        await cluster.node("n1").bucket("b").set(b"k", b"v")

        await send_all_corrupt_messages(cluster, PEER.id)

        await cluster.ready()
        await cluster.node("n2").bucket("b").set(b"l", b"w")
        await cluster.stop()
        await cluster.start()
        await cluster.ready()
        assert [entry.value for entry in await cluster.node("n3").bucket("b").scan()] == [b"v", b"w"]


@pytest.mark.slow
async def test_messages_from_a_non_member_are_ignored(tmp_path: Path) -> None:
    """No node follows the sender or adopts its term, even with values that a member could use."""
    async with members(tmp_path) as cluster:
        await send_all_corrupt_messages(cluster, NON_MEMBER)

        await cluster.ready()
        for node in cluster.nodes.values():
            # A few elections may happen, because this process is busy.
            assert node.status().term < 100
            assert node.status().leader in cluster.names
