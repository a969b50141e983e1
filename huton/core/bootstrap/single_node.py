"""Decide when a node may bootstrap a single-node cluster without creating a second cluster. No I/O.

A second cluster could form in two ways: a cluster's first node loses its disk and is restarted with its usual command,
or several machines are all configured to bootstrap alone. A node cannot detect either case by itself, so it checks:

- It probes its ``peers``. If a peer belongs to a cluster, the node stops, and must be restarted with ``join``.
- If several nodes want to bootstrap, the one with the smallest name does. The others then find its cluster.
- Members of an existing cluster may still dial the node's previous identity: see ``stale_identity``.

Before the node bootstraps, every active peer must *yield* to it, that is, promise not to bootstrap. A peer with a
larger name yields as soon as it learns of the node, by listing the node in its ``BootstrapNotice``. The peer keeps that
promise until the node goes silent. The node stops waiting for a peer that is silent for ``PEER_TIMEOUT_NS``. So two
clusters can form only if two nodes never hear from each other.

A node that has peers but no ``expect`` *follows* its peers. It joins a cluster that it finds, instead of stopping, and
yields to every node that would bootstrap alone. Otherwise it chooses an ``expect`` at the moment at which it would have
bootstrapped. If its peers are waiting for several initial members, it adopts their number. If they all follow, it
waits until each address replies, and expects them all. Two rules keep that from creating more clusters:

- The node adopts an ``expect`` only while fewer nodes than that announce it. Otherwise it waits, and joins the result.
  Such nodes take their turns by the rules above, so each one counts those before it.
- Afterwards, it still presents itself as a rival that does not yield to nodes that would bootstrap alone.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

from huton.core.bootstrap.driver_interface import (
    AddressesResolved,
    AddressProbed,
    BootstrapReport,
    DialedAs,
    Effect,
    Event,
    Excluded,
    MessageReceived,
    PeerSeen,
    ProbeAddress,
)
from huton.core.bootstrap.stale_identity import StaleIdentityCheck
from huton.core.raft.types import Member, NodeId
from huton.core.wire.bootstrap import MEMBERS_MAX, BootstrapNotice
from huton.core.wire.handshake import member_name

PEER_TIMEOUT_NS: Final = 3_000_000_000
"""How long to wait for a peer that does not respond."""

NO_PEERS_WAIT_NS: Final = 1_500_000_000
"""How long a node waits before it bootstraps alone, if all its peers have replied or it has none.

Members of an existing cluster redial a lost member within 1 s, so they would reach the node during this wait.
"""

PROMISE_TTL_NS: Final = 1_000_000_000
"""How long this node relies on a peer's promise not to bootstrap.

The peer keeps the promise for longer, ``PEER_TIMEOUT_NS``. The margin between the two times allows for network delay.
"""

STALL_THRESHOLD_NS: Final = 500_000_000
"""If more time than this passes between two events, the process is assumed to have been stalled."""


@attrs.define
class _Rival:
    """Another node that has no cluster and might bootstrap one.

    Attributes:
        seen_at: when the other node was last seen. The clock does not count time during which this process was stalled.
        yielded_at: when the other node last promised to let this node bootstrap first, or reported that it will not
            bootstrap alone; None if never.
        expect: the number of initial members in its last notice.
        bootstraps_alone: whether it may bootstrap alone even if its peers expect more members; None before its first
            notice.
    """

    seen_at: int
    yielded_at: int | None = None
    expect: int = 1
    bootstraps_alone: bool | None = None


class SingleNodeBootstrap:
    """The checks that a node makes before it bootstraps a single-node cluster.

    Args:
        me: this node.
        peers: the addresses of other nodes; may include this node's own.
        is_new_address: the port was just assigned by the system, so no other node can know this address.
        take_over: the operator has declared this data directory authoritative. The node then waits only for *peers*,
            and not for members of an existing cluster that might dial its address.
        follows_peers: the node has no ``expect`` of its own.
        needs_peers: it has peers other than itself and no ``expect``, so it waits until they reply.

    Attributes:
        stale_identity: detects whether this node was a member of an existing cluster.
        resolved: the current addresses of the peers, if the node follows them.
        found: the reply of a cluster's member, if the node follows its peers and must join that cluster.
    """

    def __init__(
        self,
        me: Member,
        peers: Iterable[str] = (),
        *,
        is_new_address: bool = False,
        take_over: bool = False,
        follows_peers: bool = False,
        needs_peers: bool = False,
    ) -> None:
        self._me = me
        self.follows_peers: Final = follows_peers
        self.needs_peers: Final = needs_peers
        self.resolved: tuple[str, ...] = ()
        self.found: AddressProbed | None = None
        self._no_peers_wait_ns = 0 if is_new_address or take_over else NO_PEERS_WAIT_NS
        self.stale_identity: Final = StaleIdentityCheck(me, take_over=take_over)
        # The addresses to probe, each with the reason why its last probe failed, or "" if that probe got a reply.
        self._addresses = dict.fromkeys(peers, "no reply in time")
        self._configured = tuple(self._addresses)
        self._probing: dict[str, None] = {}
        self._rivals: dict[NodeId, _Rival] = {}
        # The nodes that will join this node's cluster by themselves, such as those with autopilot, and when each was
        # last seen.
        self._joining: dict[NodeId, int] = {}
        # The time spent listening for peers, and when that total was last updated.
        self._listened_ns = 0
        self._counted_until: int | None = None
        # Whether this node has logged that another node takes precedence.
        self._reported_rival = False

    def step(self, now: int, event: Event, *, is_writing: bool) -> list[Effect]:
        """Process *event*, and return the actions that the caller must execute.

        Args:
            is_writing: whether the bootstrap protocol is waiting for a disk write. If so, this method returns no
                actions in response to a probe result or a peer's status message. That is safe, because peers are probed
                repeatedly and a later probe gives the same information.
        """
        self._count_listening_time(now)
        effects: list[Effect] = []
        if isinstance(event, AddressProbed):
            effects = self._handle_probe_result(event)
        elif isinstance(event, MessageReceived) and isinstance(event.message, BootstrapNotice):
            effects = self._handle_notice(now, event.message) if event.message.member.id == event.sender else []
        elif isinstance(event, DialedAs):
            self.stale_identity.on_dialed(now, event, None)
        elif isinstance(event, PeerSeen) and event.is_joining:
            self._record_joining(event.member)
        elif isinstance(event, AddressesResolved) and self.follows_peers:
            # A probe of a name reaches only one of its addresses, which may be this node's own.
            self.resolved = event.addresses
            for address in event.addresses:
                self._add_address(address, "no reply in time")
        return ([] if is_writing else effects) + self.stale_identity.update(now, alone=True)

    def may_bootstrap(self, now: int) -> bool:
        """Return whether this node has finished waiting for peers and may bootstrap."""
        if self.stale_identity.is_refusing or any(
            self._blocks_bootstrap(now, rival) for rival in self._rivals.values()
        ):
            return False
        return self._listened_ns >= (PEER_TIMEOUT_NS if any(self._addresses.values()) else self._no_peers_wait_ns)

    def choose_expect(self) -> int | None:
        """Return the number of initial members once this node may bootstrap, or None if it must wait for others."""
        if not self.follows_peers:
            return None if self.needs_peers and self.silent_peers() else 1
        rivals = self._active_rivals()
        if any(rival.bootstraps_alone for rival in rivals):
            return None
        if expected := self.expected_by_peers():
            return expected[0] if len(set(expected)) == 1 and len(expected) < expected[0] else None
        # A node that only joins cannot be an initial member, and waits for this one.
        is_awaited = any(self._is_recent(seen_at) for seen_at in self._joining.values())
        if self.needs_peers and (self.silent_peers() or not (rivals or is_awaited)):
            return None
        return min(1 + len(rivals), MEMBERS_MAX)

    def expected_by_peers(self) -> list[int]:
        """Return the ``expect`` of each active node that is waiting for further initial members, in ascending order."""
        return sorted([rival.expect for rival in self._active_rivals() if rival.expect > 1])

    def silent_peers(self) -> list[str]:
        """Return the current addresses of the configured peers at which no node replies."""
        addresses = self.resolved or self._configured
        return [address for address in addresses if address != self._me.address and self._addresses.get(address)]

    def defers_to(self, node: NodeId) -> bool:
        """Return whether this node follows its peers, and knows that *node* wants to bootstrap alone."""
        return self.follows_peers and node in self._rivals and self._rivals[node].bootstraps_alone is True

    def may_bootstrap_alone(self, node: NodeId) -> bool:
        """Return whether *node* might bootstrap alone unless this node keeps it waiting."""
        return node not in self._rivals or self._rivals[node].bootstraps_alone is not False

    def probe_peers(self) -> list[Effect]:
        """Probe each address that has no probe in progress, to learn whether the node there is now in a cluster."""
        addresses = [address for address in self._addresses if address not in self._probing]
        self._probing.update(dict.fromkeys(addresses))
        return [ProbeAddress(address) for address in addresses]

    def report_silent_peers(self) -> list[Effect]:
        """Log the peers that did not reply, now that this node bootstraps without them."""
        silent = [f"{address} ({reason})" for address, reason in self._addresses.items() if reason]
        if not silent:
            return []
        return [
            BootstrapReport(f"bootstrapping a single-node cluster: no reply from {', '.join(silent)}", urgent=False)
        ]

    def _count_listening_time(self, now: int) -> None:
        """Add the time since the previous call to the total time that this node has listened for peers.

        At most ``STALL_THRESHOLD_NS`` is added. A longer gap means that the process was stalled, and has not yet read
        the messages that arrived during the gap.
        """
        if self._counted_until is not None:
            self._listened_ns += min(now - self._counted_until, STALL_THRESHOLD_NS)
        self._counted_until = now

    def _is_recent(self, seen_at: int) -> bool:
        return self._listened_ns - seen_at < PEER_TIMEOUT_NS

    def _active_rivals(self) -> list[_Rival]:
        return [
            each for node, each in self._rivals.items() if node not in self._joining and self._is_recent(each.seen_at)
        ]

    def _blocks_bootstrap(self, now: int, rival: _Rival) -> bool:
        """Return whether *rival* might still bootstrap: it is active and has not promised to wait for this node."""
        has_yielded = rival.yielded_at is not None and now - rival.yielded_at < PROMISE_TTL_NS
        return not has_yielded and self._is_recent(rival.seen_at)

    def _handle_probe_result(self, event: AddressProbed) -> list[Effect]:
        address, member = event.address, event.member
        self._probing.pop(address, None)
        if member is None:
            self._addresses[address] = event.failure or "no reply"
        elif member.id == self._me.id:
            self._addresses.pop(address, None)
        elif event.cluster_id is not None:
            if not self.follows_peers or self.stale_identity.is_refusing:
                return [_excluded_effect(address, member, event.cluster_id)]
            self.found = event
        else:
            self._addresses[address] = ""
            if event.is_joining:
                self._record_joining(member)
            else:
                self._joining.pop(member.id, None)  # It may have restarted with other settings.
                self._record_rival(member)
        return []

    def _handle_notice(self, now: int, notice: BootstrapNotice) -> list[Effect]:
        member = notice.member
        rival = self._record_rival(member)
        if rival is None:
            return []
        if notice.expect != rival.expect:
            rival.yielded_at = None
        rival.expect = notice.expect
        rival.bootstraps_alone = notice.expect == 1 and notice.follows_peers is not True
        if notice.expect == 1 or self.follows_peers:
            # The other node may also bootstrap a cluster, so probe it from now on, even if its address is not in
            # ``peers``.
            self._add_address(member.address, "")
        if notice.expect != 1:
            rival.yielded_at = now
            return []
        if member.id > self._me.id:
            if notice.pledged is None and any(known.id == self._me.id for known in notice.known):
                rival.yielded_at = now
            return []
        if self._reported_rival or self.follows_peers:
            return []
        self._reported_rival = True
        text = f"{member_name(member.id)} at {member.address} is also bootstrapping a cluster, and its name comes first"
        return [BootstrapReport(text, urgent=False)]

    def _add_address(self, address: str, failure: str) -> None:
        if len(self._addresses) < MEMBERS_MAX:
            self._addresses.setdefault(address, failure)

    def _record_joining(self, member: Member) -> None:
        if member.id in self._joining or len(self._joining) < MEMBERS_MAX:
            self._joining[member.id] = self._listened_ns

    def _record_rival(self, member: Member) -> _Rival | None:
        """Record that *member*, a node that might also bootstrap a cluster, was seen.

        Return its ``_Rival`` entry, or None if too many such nodes are already recorded.
        """
        rival = self._rivals.get(member.id)
        if rival is not None:
            rival.seen_at = self._listened_ns
        elif len(self._rivals) < MEMBERS_MAX:
            rival = self._rivals[member.id] = _Rival(self._listened_ns)
        return rival


def _excluded_effect(address: str, member: Member, cluster_id: bytes) -> Excluded:
    return Excluded(
        f"{member_name(member.id)} at {address} belongs to cluster {cluster_id.hex()}: to join it, "
        f'start this node with join="{address}". To create another cluster, remove that cluster\'s '
        "members from peers=. This data directory holds no data yet"
    )
