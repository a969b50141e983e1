"""The network between simulated programs: host names, addresses, and the effects of faults on connections.

The hosts are the members, the test and its fakes. They share the links of the cluster, so one partition affects both
Raft and the programs.
"""

from __future__ import annotations

import errno
import ipaddress
import re
from collections.abc import Callable
from itertools import count
from typing import Final, Protocol

from huton.errors import InvalidRequest
from huton.sim.fault_kinds import ALL_NODES, Fault
from huton.sim.options import SECOND
from huton.sim.tcp.streams import LATENCY_MIN_NS, RETRANSMIT_NS, SimTcp
from huton.sim.world import World
from huton.testing.runtime.cooperative_thread import NotSimulated

TEST_HOST: Final = "test"
"""The host name of the test itself."""

ANY: Final = "0.0.0.0"  # noqa: S104  # only simulated sockets bind to it
LOOPBACK: Final = "127.0.0.1"
FIRST_ADDRESS: Final = ipaddress.IPv4Address("192.0.2.1")

USER_TIMEOUT_NS: Final = 900 * SECOND
"""A connection breaks if its data stays unacknowledged for this long, which is about Linux's default."""

POWER_LOSS_PROBABILITY: Final = 0.5
"""The share of the random crashes that stop the whole machine, so that nothing closes its connections."""


class Endpoint(Protocol):
    """One end of a connection."""

    host: str
    peer_host: str

    def fail(self, code: int) -> None: ...


def is_address(text: str) -> bool:
    """Return whether *text* is an IPv4 address instead of a name."""
    return re.fullmatch(r"\d+(\.\d+){3}", text) is not None


def is_loopback(address: str) -> bool:
    return address.startswith("127.")


class Network:
    """The hosts of one run, and the links between them. It schedules no event until a program uses a socket.

    Args:
        note: adds a row to the timeline.

    Attributes:
        addresses: the IPv4 address of each host, by name.
        endpoints: the ends of the established connections.
    """

    def __init__(self, world: World, note: Callable[[str], None]) -> None:
        self.world: Final = world
        self.addresses: Final[dict[str, str]] = {}
        self.endpoints: Final[dict[Endpoint, None]] = {}
        self.streams: Final = SimTcp(
            world.rng,
            lambda: world.now,
            world.call_later,
            world.options.network.delay_ns,
            self,
            user_timeout_ns=USER_TIMEOUT_NS,
        )
        self._note = note
        self._without_power: set[str] = set()
        self._isolated_until: dict[str, int] = {}
        self._retransmit_at = 0
        self._packets = count()
        for name in (*world.members, TEST_HOST):
            self._add_host(name)

    # ------------------------------------------------------------------ names

    def add_fake(self, name: object) -> str:
        """Add the host *name* unless it exists, and return the name in lower case."""
        if not isinstance(name, str) or not re.fullmatch(r"[\w-]+(\.[\w-]+)*", name, re.ASCII) or is_address(name):
            raise InvalidRequest(f"expected a host name without a scheme or port, such as 'bank.example', got {name!r}")
        name = name.lower()
        if name in (*self.world.members, TEST_HOST, "localhost"):
            raise InvalidRequest(f"the host name {name!r} is taken: a fake needs a name of its own")
        self._add_host(name)
        return name

    def _add_host(self, name: str) -> None:
        self.addresses.setdefault(name, str(FIRST_ADDRESS + len(self.addresses)))

    def resolve(self, name: str) -> str:
        """Return the address of *name*, which may already be an address."""
        if (address := self.find_address(name)) is None:
            raise self.unknown_host(name)
        return address

    def find_address(self, name: str) -> str | None:
        """Like ``resolve``, but return None for an unknown name."""
        key = name.lower().removesuffix(".")
        return key if is_address(key) else LOOPBACK if key == "localhost" else self.addresses.get(key)

    def host_at(self, address: str) -> str | None:
        return next((name for name, own in self.addresses.items() if own == address), None)

    def unknown_host(self, name: str) -> NotSimulated:
        if ":" in name:
            return NotSimulated(f"expected a host name or an IPv4 address, got {name!r}: IPv6 is not simulated")
        return NotSimulated(
            f"unknown host {name!r}: the simulation has only {', '.join(self.addresses)} and localhost. "
            "Add a host with cluster.start_fake"
        )

    # ------------------------------------------------------------------ links

    @property
    def loss_threshold(self) -> int:
        return self.world.network.loss_threshold

    @property
    def is_retransmitting(self) -> bool:
        """Whether a packet is waiting for a fault to end."""
        return self.world.now < self._retransmit_at + SECOND

    def allows(self, source: str, target: str) -> bool:
        """Return whether a packet can pass from *source* to *target*. If not, schedule a retransmission."""
        world = self.world
        is_isolated = source != target and any(world.now < self._isolated_until.get(end, 0) for end in (source, target))
        if not (is_isolated or target in self._without_power or world.network.is_cut(source, target)):
            return True
        if self._retransmit_at <= world.now:
            self._retransmit_at = world.now + RETRANSMIT_NS
            world.call_later(RETRANSMIT_NS, self.streams.retransmit_all)
        return False

    def after_latency(self, action: Callable[[], object]) -> None:
        """Call *action* after the time that one packet of a handshake takes."""
        world = self.world
        delay_ns = world.rng.between(LATENCY_MIN_NS, world.options.network.delay_ns, "handshake", next(self._packets))
        world.call_later(delay_ns, action)

    # ------------------------------------------------------------------ faults

    def on_fault(self, fault: Fault) -> None:
        """Extend *fault*, which is about to start, to the programs' connections."""
        world = self.world
        for name in [name for name in world.members if fault.node in (name, ALL_NODES)]:
            if fault.do == "isolate":
                # The fault itself cuts only the links between members.
                self._isolated_until[name] = max(self._isolated_until.get(name, 0), world.now + fault.for_ns)
                if any(end.host == name and end.peer_host not in world.members for end in self.endpoints):
                    self._note(f"{name} is also cut off from the fakes and the test")
            elif fault.do == "break_links":
                for end in [end for end in self.endpoints if (end.host == name) != (end.peer_host == name)]:
                    end.fail(errno.ECONNRESET)
            elif fault.do == "crash" and world.rng.chance(POWER_LOSS_PROBABILITY, "power loss", fault.id):
                self._cut_power(name)

    def _cut_power(self, name: str) -> None:
        ends = [end for end in self.endpoints if end.host == name != end.peer_host]
        if ends and self.world.members[name].replica is not None:
            self._note(f"{name} loses power, so nothing closes its connections")
            self._without_power.add(name)
            for end in ends:
                end.fail(errno.ECONNRESET)

    def on_restart(self, name: str) -> None:
        self._without_power.discard(name)

    def heal(self) -> None:
        self._isolated_until.clear()
