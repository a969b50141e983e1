"""Nodes with only a peer layer and no replica, which perform real handshakes over simulated streams."""

from __future__ import annotations

import heapq
from collections.abc import Callable

from huton.core.peers import AddressBook, PeerAuth, Peers
from huton.core.raft.messages import AppendEntriesReply
from huton.core.raft.types import Index, Member, NodeId, Term
from huton.core.wire.admin import AdminMessage
from huton.core.wire.bootstrap import BootstrapMessage
from huton.core.wire.forwarding import PeerMessage
from huton.core.wire.handshake import DurableState, Hello, ProcessId
from huton.errors import DuplicateMember, OutdatedCopy, RemoteError
from huton.sim.rng import UINT64_RANGE, KeyedRandom
from huton.sim.tcp.peer_driver import PeerDriver
from huton.sim.tcp.streams import SimTcp

SECOND = 1_000_000_000
CLUSTER = b"c" * 16


class FakeDisk:
    """The parts of a member's data directory that the peer layer uses."""

    def __init__(self, member: Member, members: tuple[Member, ...]) -> None:
        self.member = member
        self.members = members
        self.peers: bytes | None = None
        self.standing = DurableState(Term(0), None, Index(0))

    def copy(self) -> FakeDisk:
        copy = FakeDisk(self.member, self.members)
        copy.peers, copy.standing = self.peers, self.standing
        return copy


class FakeNode:
    """One process of a member. Implements ``PeerCallbacks``."""

    def __init__(
        self,
        world: PeerWorld,
        disk: FakeDisk,
        host: str,
        address: str,
        *,
        seeds: tuple[str, ...] = (),
        takes_over: bool = False,
        access: PeerAuth | None = None,
    ) -> None:
        self.world = world
        self.disk = disk
        self.host = host
        self.address = address
        self.begun_at = world.now
        self.admitted_at: int | None = None
        self.refusal: RemoteError | None = None
        self.cluster_id: bytes | None = CLUSTER
        self.reachable: set[NodeId] = set()
        self.received: list[tuple[NodeId, PeerMessage]] = []
        self.restarts: list[NodeId] = []
        self.reports: list[str] = []
        world.runs += 1
        me = Member(disk.member.id, address)
        book = AddressBook.decode(disk.peers)
        book.set_members(disk.members)
        starts, former = book.record_start(me)
        disk.peers = book.encode()
        run = ProcessId(starts, world.draws.bits("run", world.runs).to_bytes(8, "big"), takes_over=takes_over)

        def uniform(low: float, high: float) -> float:
            world.drawn += 1
            return low + (high - low) * world.draws.bits("uniform", world.drawn) / UINT64_RANGE

        peers = Peers(
            self, me, process_id=run, seeds=seeds, address_book=book, uniform=uniform, now=world.now, auth=access
        )
        self.process = PeerDriver(
            world.streams,
            host,
            address,
            peers,
            clock=lambda: self.world.now,
            schedule=world.after,
            save=lambda record: setattr(disk, "peers", record),
            report=self.reports.append,
        )
        peers.reconcile(world.now, disk.members)
        peers.start_startup_check(world.now, former)
        self.process.execute_effects()

    @property
    def is_joining(self) -> bool:
        return False

    knows_leader = True

    def is_member(self, node: NodeId) -> bool:
        return node in [member.id for member in self.disk.members]

    def durable_state(self) -> DurableState | None:
        return self.disk.standing

    def check_hello(self, hello: Hello) -> None:
        pass

    def on_handshake(self, hello: Hello) -> None:
        pass

    def on_refused(self, error: RemoteError) -> None:
        if isinstance(error, DuplicateMember | OutdatedCopy) and self.refusal is None:
            self.refusal = error
            self.world.after(0, self.kill)  # A real node would stop with this error.

    def on_admitted(self) -> None:
        assert self.admitted_at is None, "once"
        self.admitted_at = self.world.now

    def receive(self, sender: NodeId, message: PeerMessage) -> None:
        self.received.append((sender, message))

    def on_peer_restarted(self, peer: NodeId) -> None:
        self.restarts.append(peer)

    def receive_bootstrap(self, sender: NodeId, message: BootstrapMessage) -> None:
        raise AssertionError("unexpected bootstrap message")

    def receive_admin(self, sender: NodeId, message: AdminMessage) -> None:
        raise AssertionError("unexpected admin message")

    def on_peer_reachable(self, peer: NodeId) -> None:
        self.reachable.add(peer)

    def on_peer_unreachable(self, peer: NodeId) -> None:
        self.reachable.remove(peer)

    @property
    def up(self) -> bool:
        return not self.process.crashed

    def reaches(self) -> tuple[str, ...]:
        """Return the names of the peers to which this node has a direct link."""
        peers = self.process.peers
        return tuple(node.partition("#")[0] for node in peers.connected() if node not in peers._outgoing.relay)

    def kill(self, *, noticed: bool = True) -> None:
        if self.up:
            self.process.crash(noticed=noticed)

    def acknowledge(self, to: FakeNode, index: int) -> None:
        """Advance the fake log to *index*, and acknowledge it to the node *to*."""
        self.disk.standing = DurableState(Term(1), None, Index(index))
        reply = AppendEntriesReply(
            term=Term(1), round=0, success=True, index=Index(index), hint_index=Index(0), hint_term=Term(0)
        )
        self.process.send(to.disk.member.id, reply)


class PeerWorld:
    """A simulated network of hosts, on virtual time."""

    def __init__(self, seed: int = 1, names: str = "abc") -> None:
        self.now = 0
        self.draws = KeyedRandom(seed)
        self.runs = self.drawn = self._queued = 0
        self._queue: list[tuple[int, int, Callable[[], object]]] = []
        self.cuts: set[frozenset[str]] = set()
        self.loss_threshold = 0
        self.streams = SimTcp(self.draws, lambda: self.now, self.after, 2_000_000, self)
        members = tuple(Member(NodeId(f"{name}#{number:032x}"), f"{name}:1") for number, name in enumerate(names))
        self.disks = {name: FakeDisk(member, members) for name, member in zip(names, members, strict=True)}
        self.nodes: dict[str, FakeNode] = {}

    def allows(self, source: str, target: str) -> bool:
        return frozenset((source, target)) not in self.cuts

    def after(self, delay_ns: int, action: Callable[[], object]) -> None:
        self._queued += 1
        heapq.heappush(self._queue, (self.now + delay_ns, self._queued, action))

    def run(self, seconds: float) -> None:
        """Run the simulation for *seconds*."""
        end = self.now + round(seconds * SECOND)
        while self._queue and self._queue[0][0] <= end:
            self.now, _, action = heapq.heappop(self._queue)
            action()
        self.now = end

    def start(
        self,
        *names: str,
        port: int = 1,
        seeds: tuple[str, ...] = (),
        takes_over: bool = False,
        access: PeerAuth | None = None,
    ) -> None:
        """Start the named members (default: all), each on the host with its name."""
        for name in names or tuple(self.disks):
            self.nodes[name] = FakeNode(
                self, self.disks[name], name, f"{name}:{port}", seeds=seeds, takes_over=takes_over, access=access
            )

    def access(self, secret: str | None = None, *names: str) -> PeerAuth:
        """Return a ``PeerAuth`` whose nonces are derived from the world's seed."""

        def randbytes(count: int) -> bytes:
            self.drawn += 1
            return self.draws.bits("nonce", self.drawn).to_bytes(8, "big").rjust(count, b"\0")

        return PeerAuth(secret, names, randbytes=randbytes)

    def copy(self, name: str, host: str, *, takes_over: bool = False) -> FakeNode:
        """Copy the data directory of *name*, and start the copy on *host*."""
        return FakeNode(self, self.disks[name].copy(), host, f"{host}:1", takes_over=takes_over)
