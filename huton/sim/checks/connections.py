"""Check what a process knows about its connections and its peers' disks.

The checks run only in the simulator's "wire" tier, the mode that simulates TCP connections.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, cast

from huton.core.peers import PeerConnection
from huton.core.raft.messages import AppendEntriesReply, RequestVote, RequestVoteReply
from huton.core.raft.state import RaftState
from huton.core.raft.types import HardState, Index, NodeId, Term
from huton.core.replica import Receive
from huton.core.wire.forwarding import PeerMessage
from huton.core.wire.handshake import DurableState, Hello, ProcessId
from huton.sim.base_check import Check
from huton.sim.options import Options
from huton.sim.run_state import RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember
    from huton.sim.tcp.member import TcpNetwork


CONNECTIONS_PER_SENDER_MAX: Final = 8
"""Maximum number of open incoming connections from one peer. All but the newest are about to be closed.

Several connections can accumulate while a process is briefly paused.
"""


class ConnectionAccounting(Check):
    """Each connection counts its queued bytes correctly, and connections that are no longer needed are closed."""

    name = "connections-kept"
    source = "huton/core/peers/connections.py"

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        return options.tier == "wire"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # Sockets that were open but untracked at the previous check. Their close may have been in progress then.
        self._orphaned: dict[PeerConnection, None] = {}

    def on_full_check(self, members: Sequence[SimMember]) -> None:
        network = cast("TcpNetwork", self.world.network)
        orphaned: dict[PeerConnection, None] = {}
        for host, process in network.processes.items():
            connections = process.connections
            if problem := process.link_problem():
                raise self.violation(f"{host} {problem}")
            for connection in connections.open:
                actual = sum(map(len, connection.queued_frames))
                if connection.queued_bytes != actual:
                    raise self.violation(
                        f"{host} counts {connection.queued_bytes} queued bytes on a connection, but has {actual}"
                    )
            sending = Counter([connection.sender for connection in connections.open if connection.sender is not None])
            for sender, count in sending.items():
                if count > CONNECTIONS_PER_SENDER_MAX:
                    raise self.violation(
                        f"{host} has {count} connections open for messages from {sender}, but the limit is "
                        f"{CONNECTIONS_PER_SENDER_MAX}"
                    )
            for connection in process.sockets:
                if connection not in connections.open:
                    if connection in self._orphaned:
                        origin = (
                            f"an outgoing connection to {connection.address}"
                            if connection.address
                            else "an incoming connection"
                        )
                        raise self.violation(f"{host} no longer uses the connection {origin}, but has not closed it")
                    orphaned[connection] = None
        self._orphaned = orphaned


class RestartWouldBeAdmitted(Check):
    """If a member crashed now and restarted from its own disk, no peer would refuse it as an outdated copy."""

    name = "honest-refused"
    source = "huton/core/peers/clone_detection.py"

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        return options.tier == "wire"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._rolled_back: dict[str, None] = {}

    def on_disk_rollback(self, member: SimMember, hard_state: HardState) -> None:
        self._rolled_back[member.name] = None

    def on_elected(self, member: SimMember, state: RaftState) -> None:
        self.on_full_check(list(self.world.members.values()))

    def on_full_check(self, members: Sequence[SimMember]) -> None:
        for member in members:
            storage = member.storage
            if member.name in self._rolled_back or member.lost_reason or storage.is_damaged:
                continue
            hard_state = storage.durable_hard_state
            hello = _hello_after_restart(
                storage.identity.node_id, hard_state.term, hard_state.voted_for, storage.durable_last_index
            )
            for host, process in cast("TcpNetwork", self.world.network).processes.items():
                lost = process.find_lost_state(hello)
                if lost is not None:
                    raise self.violation(f"{host} would refuse {member.name} after a restart: {lost}")


class OldCopyWouldBeRefused(Check):
    """A member would refuse a copy of a peer's disk that lacks the term, vote or entry that it has just heard of."""

    name = "drills"
    source = "huton/core/peers/clone_detection.py"
    received_types = (AppendEntriesReply, RequestVote, RequestVoteReply)

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        return options.tier == "wire" and options.thorough

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        message, sender = event.message, self.world.members[self.world.names[event.sender]]
        process = cast("TcpNetwork", self.world.network).processes.get(member.name)
        if process is None or process.arriving is not message:
            return
        stored, last_index = sender.storage.durable_hard_state, sender.storage.durable_last_index
        if isinstance(message, AppendEntriesReply) and message.success and message.index:
            lacking = _hello_after_restart(event.sender, message.term, stored.voted_for, message.index - 1)
        elif (isinstance(message, RequestVote) and state.voted_for == event.sender) or (
            isinstance(message, RequestVoteReply) and message.granted
        ):
            lacking = _hello_after_restart(event.sender, message.term, None, last_index)
        else:
            return
        for hello in (lacking, _hello_after_restart(event.sender, message.term - 1, stored.voted_for, last_index)):
            if process.find_lost_state(hello) is None:
                raise self.violation(f"{member.name} would admit {sender.name} with {hello.standing} after {message}")


def _hello_after_restart(node: NodeId, term: int, vote: NodeId | None, last_index: int) -> Hello:
    standing = DurableState(Term(term), vote, Index(last_index))
    return Hello(cluster_id=None, node=node, expected=None, address="", run=ProcessId(0, b"new"), standing=standing)
