"""Nodes with only a peer transport and no replica, which record everything that they receive.

Import it as ``tests.runtime.node.transport.harness``.
"""

from __future__ import annotations

from pathlib import Path

import trio

from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.reactor import Reactor
from huton._runtime.node.transport.connections import PeerTransport
from huton._util.version import DATA_VERSION
from huton.config import Address, Config
from huton.core.peers import AddressBook, Peers
from huton.core.raft.types import Member, NodeId
from huton.core.wire.admin import AdminMessage
from huton.core.wire.bootstrap import BootstrapMessage
from huton.core.wire.forwarding import PeerMessage
from huton.core.wire.frames import Frame, FrameReader
from huton.core.wire.handshake import DurableState, Hello, ProcessId
from huton.errors import RemoteError, WrongCluster
from tests.runtime.node.cluster import free_address
from tests.support.steady_clock import SteadyClock

__all__ = ["CLUSTER", "RecordingNode"]

CLUSTER = b"c" * 16


class RecordingNode:
    """A ``PeerCallbacks`` implementation that only records its calls."""

    is_joining = False

    def __init__(self, name: str, cluster_id: bytes | None = CLUSTER, *, env: Env | None = None) -> None:
        self.address = free_address()
        self.member = Member(NodeId(f"{name}#{'1' * 32}"), str(self.address))
        self.cluster_id = cluster_id
        self.received: list[tuple[NodeId, PeerMessage]] = []
        self.heard: list[tuple[NodeId, BootstrapMessage]] = []
        self.snapshots: list[tuple[NodeId, Frame]] = []
        self.acquaintances: list[NodeId] = []
        self.reaches: list[NodeId] = []
        self.losses: list[NodeId] = []
        self.refusals: list[RemoteError] = []
        self.env = env or SteadyClock().env(Config(name=name, data_dir=Path("unused")))
        self.links = self.make_transport()

    def make_transport(self, *seeds: Address) -> PeerTransport:
        peers = Peers(
            self,
            self.member,
            process_id=ProcessId(0, self.env.random.randbytes(8)),
            seeds=map(str, seeds),
            address_book=AddressBook(),
            uniform=self.env.random.uniform,
            now=self.env.clock.now(),
        )
        self.reactor = Reactor(self.env.network.poller())
        return PeerTransport(
            self.env,
            self.reactor,
            peers,
            save=lambda record: None,
            receive_snapshot=self.receive_snapshot,
            serve_rpc_client=self.serve_rpc_client,
        )

    async def serve_rpc_client(self, stream: trio.abc.Stream, reader: FrameReader, first: Frame) -> None:
        raise AssertionError("unexpected remote client")

    def hello(self) -> Hello:
        return Hello(
            cluster_id=self.cluster_id,
            node=self.member.id,
            expected=None,
            address=self.member.address,
            data_version=DATA_VERSION,
        )

    knows_leader = True

    def is_member(self, node: NodeId) -> bool:
        return True

    def durable_state(self) -> DurableState | None:
        return None

    def on_admitted(self) -> None:
        pass

    def on_peer_restarted(self, peer: NodeId) -> None:
        pass

    def check_hello(self, hello: Hello) -> None:
        if self.cluster_id and hello.cluster_id and self.cluster_id != hello.cluster_id:
            raise WrongCluster("another cluster")

    def on_handshake(self, hello: Hello) -> None:
        self.acquaintances.append(hello.node)

    def on_refused(self, error: RemoteError) -> None:
        self.refusals.append(error)

    def receive(self, sender: NodeId, message: PeerMessage) -> None:
        self.received.append((sender, message))

    async def receive_snapshot(
        self, stream: trio.abc.Stream, reader: FrameReader, sender: NodeId, first: Frame
    ) -> None:
        self.snapshots.append((sender, first))

    def receive_bootstrap(self, sender: NodeId, message: BootstrapMessage) -> None:
        self.heard.append((sender, message))

    def receive_admin(self, sender: NodeId, message: AdminMessage) -> None:
        raise AssertionError("unexpected admin message")

    def on_peer_reachable(self, peer: NodeId) -> None:
        self.reaches.append(peer)

    def on_peer_unreachable(self, peer: NodeId) -> None:
        self.losses.append(peer)

    async def run(self, *, task_status: trio.TaskStatus[trio.CancelScope]) -> None:
        with trio.CancelScope() as scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.reactor.run)
                listeners = await self.env.network.listen(self.address.host, self.address.port)
                task_status.started(scope)
                await self.links.run(listeners)
