"""Links between simulated processes: connecting, disconnecting and detecting crashed peers."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from huton.core.raft.events import PeerRestarted
from huton.core.raft.types import Configuration
from huton.sim.model.interfaces import Environment

if TYPE_CHECKING:
    from huton.sim.fault_kinds import Fault
    from huton.sim.model.member import SimMember


LINK_DELAY_MAX_NS: Final = 50_000_000
"""The maximum time to connect to a running peer, or to detect a broken link."""


class Links:
    """Creates and breaks the network links between the members of one run. Each member tracks its connected peers."""

    def __init__(self, world: Environment[SimMember]) -> None:
        self._world = world
        # For each process and each of its peers: which run (incarnation) of the peer the process last connected to.
        self._peer_incarnations: dict[tuple[str, int, str], int] = {}

    def start_process(self, member: SimMember) -> None:
        """Start a process for *member*."""
        self._world.start_member(member)

    def connect(self, member: SimMember) -> None:
        """Connect *member* to every running peer, in both directions. Existing links are not affected."""
        world = self._world
        for other in world.members.values():
            if other is not member and other.replica is not None:
                for local, peer in ((member, other), (other, member)):
                    delay = world.rng.between(0, LINK_DELAY_MAX_NS, "link", local.name, peer.name, world.now)
                    world.call_later(delay, self._connect_action(local, local.incarnation, peer, peer.incarnation))

    def _connect_action(
        self, member: SimMember, incarnation: int, peer: SimMember, peer_incarnation: int
    ) -> Callable[[], object]:
        def link() -> None:
            if (
                (member.incarnation, peer.incarnation) != (incarnation, peer_incarnation)
                or member.replica is None
                or peer.replica is None
            ):
                return
            key = (member.name, incarnation, peer.name)
            if self._peer_incarnations.setdefault(key, peer_incarnation) != peer_incarnation:
                self._peer_incarnations[key] = peer_incarnation
                member.receive(PeerRestarted(self._world.ids[peer.name]))
            member.add_link(peer.name)

        return link

    def address(self, member: SimMember) -> str:
        """Return the address on which *member* listens."""
        return f"{member.name}:7420"

    def configure(self, member: SimMember, configuration: Configuration) -> None:
        """Handle a change of the cluster configuration on *member*.

        This base class does nothing. It passes messages directly between members, so it needs no peer addresses.
        """

    def on_crash(self, member: SimMember) -> None:
        """Notify a random 70% of the peers, after a short delay, that *member* has crashed.

        The remaining peers are not notified; they only stop receiving messages from *member*.
        """
        world = self._world
        for other in world.members.values():
            key = (other.name, member.name, member.incarnation)
            if other is not member and world.rng.chance(0.7, "notices", *key):
                delay = world.rng.between(0, LINK_DELAY_MAX_NS, "notices after", *key)
                world.call_later(delay, self._disconnect_action(other, member))

    def _disconnect_action(self, member: SimMember, peer: SimMember) -> Callable[[], object]:
        def lose() -> None:
            member.drop_link(peer.name)
            if peer.replica is not None:
                self.connect(peer)

        return lose

    def disconnect(self, member: SimMember) -> bool:
        """Break all links of *member*; return whether there were any."""
        broken = False
        for other in self._world.members.values():
            if other is not member:
                broken |= member.drop_link(other.name)
                broken |= other.drop_link(member.name)
        return broken

    def change_address(self, member: SimMember) -> bool:
        """Give *member* a new address at its next start, and return whether that is possible.

        This base class always returns False. It passes messages directly between members, which have no real addresses.
        """
        return False

    def start_clone(self, member: SimMember) -> bool:
        """Start a second process on a copy of the disk of *member*, and return whether the process was started.

        This base class starts no process. Such clones are detected by connection handshakes, which only the byte-level
        simulation (tier "wire") includes.
        """
        return False

    def roll_back_disk(self, member: SimMember, fault: Fault) -> None:
        """Copy the disk of *member*, and later restart the member from that outdated copy.

        This base class does nothing. An operator would have to readmit the member to the cluster, and only the
        byte-level simulation (tier "wire") supports that.
        """

    def on_corrupt_message(self, source: str, target: str) -> None:
        """Handle a corrupt message from *source*: *target* closes the link, and both members reconnect."""
        world = self._world
        sender, receiver = world.members[source], world.members[target]
        if receiver.replica is not None:
            world.record_event("damage_found", receiver)
            sender.drop_link(target)
            receiver.drop_link(source)
            self.connect(receiver)
