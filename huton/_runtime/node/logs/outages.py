"""Log a warning when a cluster member has been unreachable for a while, and another when the member is back."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NoReturn

import attrs

from huton._runtime.eventloop.env import Clock
from huton._runtime.eventloop.ticker import sleep_aligned
from huton._util.system.loggers import get_logger
from huton.core.raft import Raft
from huton.core.raft.types import NodeId
from huton.core.wire.handshake import member_name

log = get_logger("huton.node")

CHECK_INTERVAL_NS: Final = 5_000_000_000
"""How often the node checks which members are unreachable."""

WARN_AFTER_NS: Final = 10_000_000_000
"""How long a member must be unreachable to cause a warning. A restart usually takes less time."""

REPEAT_INTERVAL_NS: Final = 300_000_000_000
"""How often the warning is repeated while the outage lasts."""


@attrs.define
class _Outage:
    since: int
    warned_at: int | None = None


class OutageLogger:
    """Tracks and logs the members that this node cannot reach.

    Args:
        clock: the node's clock.
        raft: this node's Raft core; only read.
        is_reachable: returns whether this node has a connection to a member.
        voters_only: ignore learners. Under autopilot, every deployment leaves silent ones behind.
    """

    def __init__(
        self, clock: Clock, raft: Raft, is_reachable: Callable[[NodeId], bool], *, voters_only: bool = False
    ) -> None:
        self._clock = clock
        self._raft = raft
        self._is_reachable = is_reachable
        self._voters_only = voters_only
        self._outages: dict[NodeId, _Outage] = {}

    async def run(self) -> NoReturn:
        """Check the members every ``CHECK_INTERVAL_NS``."""
        while True:
            await sleep_aligned(self._clock, CHECK_INTERVAL_NS)
            peers = self._raft.other_voters if self._voters_only else self._raft.peers
            down = [peer for peer in peers if self._is_down(peer)]
            self.check(self._clock.now(), peers, down, has_leader=self._raft.leader is not None)

    def _is_down(self, peer: NodeId) -> bool:
        # A frozen process keeps its connections open. Only the leader notices such a member, because its replies stop.
        raft = self._raft
        progress = raft.progress.get(peer)
        if progress is None:
            return not self._is_reachable(peer)
        return raft.cluster_time - progress.last_contact_at >= raft.config.election_timeout_ns

    def check(self, now: int, peers: Sequence[NodeId], down: Sequence[NodeId], *, has_leader: bool = True) -> None:
        """Log the members that are still unreachable, and the members that have become reachable again.

        *down* lists the members of *peers* that are unreachable at the time *now*.
        """
        remedy = (
            "restart it, or replace or remove it"
            if has_leader
            else "restart it. There is no leader: if most voters have lost their disks, run huton recover"
        )
        for peer in [peer for peer in self._outages if peer not in down]:
            if self._outages.pop(peer).warned_at is not None and peer in peers:
                log.warning("member %s is reachable again", member_name(peer))
        for peer in down:
            outage = self._outages.setdefault(peer, _Outage(now))
            due = outage.since + WARN_AFTER_NS if outage.warned_at is None else outage.warned_at + REPEAT_INTERVAL_NS
            if now >= due:
                outage.warned_at = now
                log.warning(
                    "member %s has been unreachable for at least %d s: %s",
                    member_name(peer),
                    (now - outage.since) // 1_000_000_000,
                    remedy,
                )
