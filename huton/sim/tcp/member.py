"""The simulated TCP network, and the member processes that run the production ``huton.core.peers`` code on it."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from huton.core.bootstrap.driver_interface import BootstrapTimeout, PeerSeen
from huton.core.bootstrap.responder import BootstrapResponder
from huton.core.peers import AddressBook, PeerConnection, Peers
from huton.core.peers.connections import ConnectionTable
from huton.core.peers.peers import DIAL_BACK_TIMEOUT_NS
from huton.core.raft.events import PeerRestarted
from huton.core.raft.messages import PreVote
from huton.core.raft.types import Configuration, Member, NodeId, RecoveredState
from huton.core.replica import Receive
from huton.core.wire.admin import AdminMessage
from huton.core.wire.bootstrap import BootstrapMessage
from huton.core.wire.forwarding import PeerMessage
from huton.core.wire.handshake import DurableState, Hello, ProcessId
from huton.errors import DuplicateMember, OutdatedCopy, RemoteError
from huton.sim.model.corrupt_messages import corrupt_message
from huton.sim.model.network import SimNetwork
from huton.sim.tcp.disk_rollback import PendingTakeovers, record_admission
from huton.sim.tcp.failover_member import serve_failover
from huton.sim.tcp.impostor import replay_as_impostor
from huton.sim.tcp.peer_driver import PeerDriver, run_immediately
from huton.sim.tcp.rpc_server import serve_rpc
from huton.sim.tcp.streams import SimTcp
from huton.sim.violation import Violation

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


RESTART_DELAY_NS: Final = 1_000_000_000
"""Delay before the simulator restarts a member that stopped because of a clone.

A clone is a second process that runs on a copy of the member's disk.
"""

SLOW_NETWORK_NS: Final = 20_000_000
"""Highest network delay at which the peers are still required to detect a clone of a member.

A clone is a second process that runs on a copy of the member's disk. With a higher delay, the original process may
respond too late to prove that it is still running.
"""


class TcpNetwork(SimNetwork):
    """A simulated network of TCP connections. Data on a cut link is held until the link heals.

    Attributes:
        streams, processes: the TCP connections, and the running processes by host name. ``TcpLinks`` sets both.
        clone_seen_at: by member name, the last time that a process with a copy of the member's disk was running.
        pending_takeovers: for each member that restarted from an old disk, the peers that have not admitted it yet.
        apart: the members that can never connect to each other directly.
        impostor_count: the number of non-members that have replayed members' messages so far.
        reset_at: by host, the last time that a fault reset one of its connections.
    """

    streams: SimTcp
    processes: dict[str, MemberProcess]
    clone_seen_at: dict[str, int]
    reset_at: dict[str, int]
    pending_takeovers: PendingTakeovers
    apart: tuple[str, ...]
    impostor_count: int = 0

    def allows(self, source: str, target: str) -> bool:
        """Return whether data can pass from host *source* to host *target*.

        A clone (a process with a copy of a member's disk) can reach the same hosts as the original member.
        """
        if not self._cuts and not self.apart:
            return True
        source, target = source.partition("-")[0], target.partition("-")[0]
        return source == target or not (self._link_state(source, target).cuts or self.are_separated(source, target))

    def is_connected(self, first: str, second: str) -> bool:
        return super().is_connected(first, second) and not self.are_separated(first, second)

    def are_separated(self, first: str, second: str) -> bool:
        """Return whether the two members are permanently unable to connect to each other."""
        return first in self.apart and second in self.apart

    def send(self, source: str, target: str, message: PeerMessage) -> None:
        """Send *message* on the connection that *source* has to *target*."""
        if self._echoes:
            self._echo_history[target].append((self._link_state(source, target), message))
        self.processes[source].send(target, message)

    def echo(self, fault: str, target: str, amount: float) -> bool:
        """Have a non-member replay the messages that were recently sent to *target*.

        This is how the simulator duplicates messages over TCP, which never duplicates data by itself.
        """
        process = self.processes.get(target)
        messages: list[PeerMessage] = []
        for number, (_, message) in enumerate(self._echo_history[target]):
            if self._rng.chance(amount, "echo", fault, number):
                corrupted = corrupt_message(message, self._rng, fault, number)
                messages += [message] if corrupted is None else [message, corrupted]
        if process is None or process.cluster_id is None or not messages:
            return False
        self.impostor_count += 1
        member = process.member_id
        replay_as_impostor(
            self.streams,
            self.impostor_count,
            process.address,
            cluster_id=process.cluster_id,
            member=member,
            messages=messages,
        )
        return True

    def heal(self, fault: str) -> None:
        super().heal(fault)
        self.streams.retransmit_all()

    def heal_all(self) -> None:
        super().heal_all()
        self.streams.retransmit_all()
        self.streams.retry_connects()


class MemberProcess:
    """One simulated process of a member. It implements the callbacks of ``huton.core.peers``.

    The process may be a clone: a second process that starts from a copy of the member's disk.

    Members can change their address, so the process is given some current addresses (seeds) at startup:

    - the address of one working peer, which tells the process the addresses of the other peers;
    - the address of each peer that has no connection to a working member, because no member could pass that address on.

    Args:
        host: the member's name, with a suffix for a clone.
        address: the address to listen on.
        recovered: the state loaded from disk.
    """

    def __init__(
        self,
        world: BaseWorld,
        network: TcpNetwork,
        member: SimMember,
        *,
        host: str,
        address: str,
        recovered: RecoveredState,
    ) -> None:
        self._world = world
        self._network = network
        self._member = member
        self._host = host
        self.address: Final = address
        self._durable_state = DurableState(
            recovered.hard_state.term, recovered.hard_state.voted_for, recovered.last_index
        )
        # The message that a member's own connection is delivering at this moment.
        self.arriving: PeerMessage | None = None
        self._draw_count = 0
        # Per peer, the incarnation (process number) that has sent messages since the peer's last reported restart.
        self._peer_incarnations: dict[str, int] = {}
        self._started_at = world.now
        self._member_incarnation = world.members[member.name].incarnation
        cluster_info = member.storage.cluster_info
        assert cluster_info is not None
        self.cluster_id: bytes | None = cluster_info.cluster_id
        me = Member(world.ids[member.name], address)
        book = AddressBook.decode(member.storage.peers)
        if member.storage.peers is None:
            book.set_members(cluster_info.configuration.members)
        starts, previous = book.record_start(me)
        if not self._is_clone:
            member.storage.save_peers(book.encode())
        draw = world.rng.bits("run", host, world.now).to_bytes(8, "big")
        self.process_id: Final = ProcessId(starts, draw, takes_over=host in network.pending_takeovers)
        others = [
            other
            for name, other in network.processes.items()
            if name in world.members and name != member.name and not network.are_separated(name, member.name)
        ]
        healthy = [other for other in others if self._is_healthy(other._member)] or others
        chosen = [world.rng.choice(healthy, "seed", host, world.now)] if others else []
        # Include peers that have no connection to a working member, because no member can supply their addresses.
        seeds = [other.address for other in others if other in chosen or other.is_isolated]
        peers = Peers(
            self, me, process_id=self.process_id, seeds=seeds, address_book=book, uniform=self._uniform, now=world.now
        )
        self._process = PeerDriver(
            network.streams,
            host,
            address,
            peers,
            clock=lambda: world.now,
            schedule=world.call_later,
            save=self._save,
            report=lambda text: world.log(f"{host}: {text}"),
            when_awake=run_immediately if self._is_clone else member.when_awake,
        )
        self._responder = BootstrapResponder(me, cluster_info, book.members())
        self._responder.set_configuration(
            world.now, recovered.configurations[-1][1] if recovered.configurations else recovered.snapshot.configuration
        )
        # The time at which ``_reconcile`` will next update the peer connections, or -1 if no update is scheduled.
        self._reconcile_at = -1
        peers.reconcile(world.now, self._responder.peers())
        peers.start_startup_check(world.now, previous)
        self._process.execute_effects()

    def find_lost_state(self, hello: Hello) -> str | None:
        """Return why this process would take the sender of *hello* for an outdated copy, or None."""
        return self._process.peers._clone_detector.find_lost_state(hello)

    def link_problem(self) -> str:
        """Return what the peer layer reports wrongly about its links, or ""."""
        peers, later = self._process.peers, self._world.now + DIAL_BACK_TIMEOUT_NS
        direct = [node for node, link in peers._links.items() if link.hello is not None]
        senders = [connection.sender for connection in self.connections.open]
        if peers.is_port_closed(later) != (bool(direct) and not any(node in senders for node in direct)):
            return "misjudges whether its peers can reach it"
        if peers.is_port_closed(self._started_at + DIAL_BACK_TIMEOUT_NS - 1):
            return "gives its peers no time to dial back"
        if peers.is_reachable(self.member_id) or not all(peers.is_reachable(node) for node in direct):
            return "misjudges which peers it can reach"
        return ""

    @property
    def connections(self) -> ConnectionTable:
        """The connections that ``huton.core.peers`` keeps track of in this process."""
        return self._process.peers.connections

    @property
    def sockets(self) -> Collection[PeerConnection]:
        """The connections that are actually open on this host."""
        return self._process.sockets

    @property
    def _is_clone(self) -> bool:
        return self._host != self._member.name

    @property
    def member_id(self) -> NodeId:
        return self._world.ids[self._member.name]

    @property
    def is_isolated(self) -> bool:
        """Whether this process has no connection to any working member.

        Members learn addresses from each other, so no member can learn the address of an isolated process.
        """
        names = [self._world.names[peer] for peer in self._process.peers.connected()]
        return not any(
            self._is_healthy(self._world.members[name]) and not self._network.are_separated(name, self._member.name)
            for name in names
        )

    def _is_healthy(self, member: SimMember) -> bool:
        """Return whether *member* is not paused and is one of the members that recover when fault injection ends."""
        world = self._world
        core = world.healthy_quorum or world.options.core
        return member.paused_until <= world.now and (not core or member.name in core)

    def _uniform(self, low: float, high: float) -> float:
        self._draw_count += 1
        return low + (high - low) * self._world.rng.fraction(
            "back off", self._host, self._member_incarnation, self._draw_count
        )

    def _save(self, record: bytes) -> None:
        if not self._is_clone:
            self._member.storage.save_peers(record)

    def send(self, target: str, message: PeerMessage) -> None:
        """Send *message* to the member named *target*."""
        self._process.send(self._world.ids[target], message)

    def crash(self, *, noticed: bool) -> None:
        """Crash the process. If *noticed* is true, its host resets the connections, so the peers notice at once."""
        self._process.crash(noticed=noticed)

    def configure(self, configuration: Configuration) -> None:
        """Switch to *configuration*, and schedule an update of the peer connections."""
        self._responder.set_configuration(self._world.now, configuration)
        self._schedule_reconcile(self._world.now)

    def _schedule_reconcile(self, at: int) -> None:
        if at != self._reconcile_at:
            self._reconcile_at = at
            self._world.call_later(max(0, at - self._world.now), lambda: self._reconcile(at))

    def _reconcile(self, at: int) -> None:
        """Update the connections to match the cluster's membership.

        The process stays connected to all members. It connects to removed and joining nodes only for a limited time.
        """
        if self._process.crashed or self._reconcile_at != at:
            return
        self._reconcile_at = -1
        now = self._world.now
        self._responder.step(now, BootstrapTimeout())
        self._process.peers.reconcile(now, self._responder.peers())
        self._process.execute_effects()
        deadline = self._responder.deadline()
        if deadline is not None:
            self._schedule_reconcile(deadline)

    # ------------------------------------------------------------------ callbacks of the peer layer

    @property
    def is_joining(self) -> bool:
        return False

    @property
    def knows_leader(self) -> bool:
        replica = self._member.replica
        return replica is None or replica.raft.state.leader is not None

    def is_member(self, node: NodeId) -> bool:
        replica = self._member.replica
        return self._responder.is_member(node) or (replica is not None and replica.knows_member(node))

    def durable_state(self) -> DurableState | None:
        replica = self._member.replica
        if replica is None or self._is_clone:
            return self._durable_state
        status = replica.status()
        return DurableState(status.term, status.voted_for, status.last_index)

    def check_hello(self, hello: Hello) -> None:
        """Accept every handshake: all simulated processes belong to the same cluster."""

    def on_handshake(self, hello: Hello) -> None:
        if hello.run is not None and hello.run.takes_over and not self._is_clone:
            # Only a direct handshake, not a relayed message, informs this peer that the disk is old.
            name = self._world.names[hello.node]
            process = self._network.processes.get(name)
            # The handshake may be a delayed one from a previous process.
            if (
                process is not None
                and process.process_id.draw == hello.run.draw
                and self._process.peers.has_admitted(hello)
            ):
                record_admission(self._world, self._network.pending_takeovers, self._world.members[name], self._host)
        self._responder.step(self._world.now, PeerSeen(Member(hello.node, hello.address)))
        self._schedule_reconcile(self._world.now)

    def on_refused(self, error: RemoteError) -> None:
        """Stop this process if a peer has rejected it as a duplicate or an outdated copy of a member.

        This happens when a second process (a clone) starts from a copy of the member's disk. Peers normally reject the
        clone. If the clone connected first, they reject the original process instead.

        Raises:
            Violation: the member was rejected although it has no clone.
        """
        if not isinstance(error, DuplicateMember | OutdatedCopy):
            return
        copied = self._network.clone_seen_at.get(self._member.name)
        if not self._is_clone and (copied is None or copied < self._started_at - RESTART_DELAY_NS):
            raise Violation("honest-refused", f"{self._host} was started correctly, but is rejected: {error}")
        self._world.call_later(0, self._exit)

    def _exit(self) -> None:
        if self._network.processes.get(self._host) is not self:
            return
        if self._member.replica is not None and not self._is_clone:
            self._world.on_process_exit(self._member)
            return
        del self._network.processes[self._host]
        self._process.crash(noticed=True)
        if self._is_clone:
            self._network.clone_seen_at[self._member.name] = self._world.now
        else:
            self._world.call_later(RESTART_DELAY_NS, lambda: self._world.restart(self._member))

    def on_admitted(self) -> None:
        """Start the Raft replica and its servers, now that the peers have accepted this process as the member.

        If this process is a clone (it runs on a copy of a member's disk), stop it instead. Peers may accept a clone
        only while the original process is down, or seems so because its connections were reset.

        Raises:
            Violation: a clone was accepted although the original process was up the whole time.
        """
        member = self._member
        if not self._is_clone:
            self._world.start_member(member)
            if self._world.options.redis and member.replica is not None:
                # Imported here because it loads trio, which other runs do not need.
                from huton.sim.tcp.redis_server import serve_redis

                serve_redis(self._world, self._network.streams, member)
            if member.replica is not None:
                serve_rpc(self._world, self._network.streams, member)
                serve_failover(self._world, self._network.streams, member)
            for peer in self._process.peers.connected():
                self.on_peer_reachable(peer)
            return
        network, count_exemption = self._network, self._world.checks.run_state.count_exemption
        is_same = member.replica is not None and member.incarnation == self._member_incarnation
        if is_same and member.paused_until < self._started_at:
            if network.loss_threshold or self._world.options.network.delay_ns > SLOW_NETWORK_NS:
                count_exemption("clone_admitted_on_bad_network")
            elif network.reset_at.get(member.name, -1) >= self._started_at:
                count_exemption("clone_admitted_after_reset")
            else:
                raise Violation("copy-admitted", f"a clone of {member.name} was admitted while {member.name} is up")
        self._world.call_later(0, self._exit)

    def receive(self, sender: NodeId, message: PeerMessage) -> None:
        """Deliver *message* to the replica.

        Raises:
            Violation: the message comes from a non-member, or from a peer's old process after a newer one has taken
                over.
        """
        name = self._world.names.get(sender)
        if name is None:
            if not isinstance(message, PreVote):
                raise Violation(
                    "stranger-heard", f"{self._host} accepts {type(message).__name__} from non-member {sender}"
                )
            return  # The sender may be a removed member that needs a removal notice. A PreVote changes no state.
        sender_socket = self._process.sender_socket
        if not self.is_member(sender):
            sender_socket = None  # A non-member's processes are not tracked: it may only send a PreVote.
        if (
            sender_socket is not None
            and sender_socket.host == name
            and self._peer_incarnations.setdefault(name, sender_socket.incarnation) != sender_socket.incarnation
        ):
            raise Violation("former-process", f"{self._host} accepts messages from two processes of {name} at once")
        if not self._is_clone and self._member.replica is not None:
            self._network.delivered += 1
            self.arriving = message if sender_socket is not None and sender_socket.host == name else None
            self._member.receive(Receive(sender, message), name)
            self.arriving = None

    def receive_bootstrap(self, sender: NodeId, message: BootstrapMessage) -> None:
        """Ignore the message: all simulated members are already bootstrapped."""

    def receive_admin(self, sender: NodeId, message: AdminMessage) -> None:
        """Ignore the message, because the simulator does not send admin requests over peer connections."""

    def on_peer_reachable(self, peer: NodeId) -> None:
        if not self._is_clone:
            self._member.add_link(self._world.names[peer])

    def on_peer_unreachable(self, peer: NodeId) -> None:
        if not self._is_clone:
            self._member.drop_link(self._world.names[peer])

    def on_peer_restarted(self, peer: NodeId) -> None:
        self._peer_incarnations.pop(self._world.names[peer], None)
        if not self._is_clone and self._member.replica is not None:
            self._member.receive(PeerRestarted(peer))
