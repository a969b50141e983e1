"""Connect a simulated cluster over TCP, using the production peer code with its handshakes and framing.

In runs without TCP, network faults affect whole messages. Here they affect TCP segments. TCP retransmits lost data and
discards duplicates, so the options ``loss``, ``double`` and ``straggle`` all just delay segments.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from huton.core.raft.types import Configuration
from huton.errors import CorruptRecord
from huton.sim.model.links import Links
from huton.sim.tcp.disk_rollback import roll_back_disk
from huton.sim.tcp.member import MemberProcess, TcpNetwork
from huton.sim.tcp.streams import SimTcp

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.fault_kinds import Fault
    from huton.sim.model.member import SimMember


CRASH_NOTICED_PROBABILITY: Final = 0.7
"""Probability that the host of a crashed process resets its connections, so that peers notice immediately."""

PORT: Final = 7420
"""A member's initial port. The port increases by one each time the member changes its address."""


class TcpLinks(Links):
    """Connects the members over simulated TCP.

    A member's process first connects to its peers. It starts its Raft replica only after the peers have accepted the
    process as that member.
    """

    _world: BaseWorld

    def __init__(self, world: BaseWorld, network: TcpNetwork) -> None:
        super().__init__(world)
        self._network = network
        self._moves: dict[str, int] = {}
        self._clone_count = 0
        network.processes = {}
        network.clone_seen_at, network.reset_at = {}, {}
        network.pending_takeovers = {}
        network.apart = world.options.apart
        network.streams = SimTcp(
            world.rng, lambda: world.now, world.call_later, world.options.network.delay_ns, network
        )

    def start_process(self, member: SimMember) -> None:
        """Start a process for *member*. The Raft replica starts once the peers have accepted the process."""
        name = member.name
        if name in self._network.processes:
            return  # The process is already waiting for admission.
        try:
            recovered = member.storage.recover()
        except CorruptRecord as error:
            self._world.lose_member(member, str(error))
            return
        self._network.processes[name] = MemberProcess(
            self._world,
            self._network,
            member,
            host=name,
            address=self.address(member),
            recovered=recovered,
        )

    def address(self, member: SimMember) -> str:
        return f"{member.name}:{PORT + self._moves.get(member.name, 0)}"

    def connect(self, member: SimMember) -> None:
        """Do nothing, because ``huton.core.peers`` opens the connections between members by itself."""

    def configure(self, member: SimMember, configuration: Configuration) -> None:
        self._network.processes[member.name].configure(configuration)

    def on_crash(self, member: SimMember) -> None:
        """Break the connections of the crashed *member*. Its peers may notice only through a timeout."""
        process = self._network.processes.pop(member.name)
        process.crash(
            noticed=self._world.rng.chance(CRASH_NOTICED_PROBABILITY, "notices", member.name, member.incarnation)
        )

    def disconnect(self, member: SimMember) -> bool:
        """Reset all connections of *member*, and return whether there were any."""
        hosts = self._network.streams.reset_connections(member.name)
        self._network.reset_at.update(dict.fromkeys(hosts, self._world.now))
        return bool(hosts)

    def change_address(self, member: SimMember) -> bool:
        self._moves[member.name] = self._moves.get(member.name, 0) + 1
        return True

    def start_clone(self, member: SimMember) -> bool:
        if member.replica is None:
            return False
        self._clone_count += 1
        host = f"{member.name}-{self._clone_count}"
        process = MemberProcess(
            self._world, self._network, member, host=host, address=f"{host}:{PORT}", recovered=member.storage.recover()
        )
        self._network.processes[host] = process
        self._network.clone_seen_at[member.name] = self._world.now
        return True

    def roll_back_disk(self, member: SimMember, fault: Fault) -> None:
        roll_back_disk(self._world, self._network.pending_takeovers, member, fault)
