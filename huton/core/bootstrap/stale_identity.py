"""Detect that another cluster mistakes this node for one of its members. No I/O.

This happens after a disk loss: the node starts empty with its old name and address, while the other members still dial
its previous identity. If the node has bootstrapped its own cluster, the others never see its clients' writes.
"""

from __future__ import annotations

from typing import Final

from huton.core.bootstrap.discovery import is_name_conflict
from huton.core.bootstrap.driver_interface import BootstrapReport, DialedAs, Effect, RefuseRequests
from huton.core.raft.types import Member
from huton.core.wire.handshake import member_name

DIAL_EXPIRY_NS: Final = 10_000_000_000
"""How long this node remembers that another cluster mistakes it for a member, after that cluster last dialled it.

While that cluster is running, its members redial about once per second.
"""


class StaleIdentityCheck:
    """Warns, or refuses requests, while another cluster mistakes this node for a member with the same name.

    Args:
        me: this node.
        take_over: if true, only warn and never refuse requests. The operator sets this to declare that this data
            directory is the authoritative one.
    """

    def __init__(self, me: Member, *, take_over: bool = False) -> None:
        self._me = me
        self._take_over = take_over
        # The first connection from a cluster that mistakes this node for a member, and the time of the latest such
        # connection. Invariant: both are None or neither is.
        self._first_dial: DialedAs | None = None
        self._last_dial_at: int | None = None
        # The warning that was last logged.
        self._reported: str | None = None
        self._refusal: str | None = None

    @property
    def cluster_id(self) -> bytes | None:
        """The id of the cluster that mistakes this node for a member with the same name, or None."""
        return None if self._first_dial is None else self._first_dial.cluster_id

    @property
    def is_refusing(self) -> bool:
        """Whether this node refuses client requests. It does while another cluster mistakes this node for a member."""
        return self._refusal is not None

    def on_dialed(self, now: int, event: DialedAs, cluster_id: bytes | None) -> None:
        """Handle an incoming connection whose dialer expected to reach a different node at this address.

        If the dialer belongs to another cluster and expected a node with this node's name, record that its cluster
        mistakes this node for a member. *cluster_id* is the id of this node's own cluster, or None.
        """
        mistaken = is_name_conflict(event.node, self._me.id)
        if mistaken and event.cluster_id != cluster_id:
            self._first_dial, self._last_dial_at = self._first_dial or event, now

    def update(self, now: int, *, alone: bool) -> list[Effect]:
        """Return the actions to take when another cluster starts or stops mistaking this node for a member.

        The actions log a warning, or make this node start or stop refusing client requests.

        Args:
            alone: whether this node is the only member of its cluster.
        """
        if self._last_dial_at is not None and now - self._last_dial_at > DIAL_EXPIRY_NS:
            self._first_dial = self._last_dial_at = None
        refuse = self._first_dial is not None and alone and not self._take_over
        text = None if self._first_dial is None else _describe(self._first_dial, refuse=refuse)
        effects: list[Effect] = []
        if text is not None and text != self._reported:
            effects.append(BootstrapReport(text, urgent=True))
        self._reported = text
        refusal = text if refuse else None
        if refusal != self._refusal:
            self._refusal = refusal
            effects.append(RefuseRequests(refusal))
            if refusal is None:
                effects.append(BootstrapReport("accepting requests again", urgent=True))
        return effects


def _describe(event: DialedAs, *, refuse: bool) -> str:
    found = (
        f"{member_name(event.member.id)} still expects the member {member_name(event.node)} of "
        f"cluster {event.cluster_id.hex()} at this address, but that member had a different data "
        "directory"
    )
    if not refuse:
        return f"{found}. This node belongs to a separate cluster: use only one of the two"
    return (
        f"{found}. To prevent writes that the other members would never see, this node refuses all "
        "requests; its data is kept. If the other directory is lost, start this node with an empty "
        f'one and join="{event.member.address}"; if this node\'s directory is the right one, start it '
        "with take_over=True"
    )
