"""Explain why a node is not ready to serve, including which peers are unreachable."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NoReturn

from huton._runtime.eventloop.env import Clock
from huton._runtime.node.driver import ReplicaDriver
from huton._util.system.loggers import get_logger
from huton._util.text import escape_controls
from huton.config import Config
from huton.core.raft.types import Member
from huton.core.wire.handshake import member_name

log = get_logger("huton.node")

LOG_INTERVAL_NS: Final = 10_000_000_000
"""The minimum interval between two "still waiting" warnings."""

AUTOPILOT_PREFIX: Final = "autopilot: "
AUTOPILOT_QUIET_NS: Final = 60_000_000_000
"""Every deployment waits for autopilot, so such a wait causes a warning only this long after the node's start."""


def not_ready_reason(
    driver: ReplicaDriver | None,
    failures: Mapping[str, str],
    departed: Sequence[Member],
    *,
    refusal: str | None,
    config: Config,
) -> str | None:
    """Return a description of what a node is waiting for before it can serve, or None if it is ready.

    Args:
        driver: the replica driver; None before bootstrap.
        failures: the reason why each unreachable peer cannot be reached.
        departed: nodes that were seen before bootstrap and are now unreachable.
        refusal: why all requests are refused, or None.
        config: the node's configuration.
    """
    if refusal is not None:
        return f"an operator to choose between two clusters: {refusal}"
    if driver is None and config.join:
        reason = "a member of the cluster to join"
    elif driver is None and config.restore is not None:
        reason = "the backup to be restored, after checking whether other nodes know of an existing cluster"
    elif driver is None and config.expect == 1:
        reason = "other nodes that may know of an existing cluster"
    elif driver is None:
        reason = "the other initial members, to bootstrap the cluster"
    elif driver.replica.status().leader is None and (copies := driver.replica.raft.unconfirmed_voters):
        reason = (
            f"a leader: the data directory of {', '.join(map(member_name, copies))} is a copy, which may lack "
            "acknowledged writes. Start all voters, or accept that risk: restart it with take_over=True"
        )
    elif driver.replica.status().leader is None:
        reason = "a leader: a majority of the members must be up and reachable"
    elif (obstacle := driver.replica.autopilot.obstacle) is not None:
        reason = AUTOPILOT_PREFIX + obstacle
    else:
        return None
    reasons = dict(failures)
    if driver is None:
        for member in departed:
            peer = f"{member_name(member.id)} at {escape_controls(member.address)}"
            if peer not in reasons:
                reasons[peer] = reasons.pop(member.address, "was reachable earlier")
    unreachable = "; ".join(f"{peer}: {failure}" for peer, failure in reasons.items())
    return f"{reason} (unreachable: {unreachable})" if unreachable else reason


class ReadinessLogger:
    """Logs why a node is not ready: periodically, and when a caller stops waiting for it.

    Args:
        clock: the node's clock.
        get_reason: returns the reason, or None if the node is ready.
    """

    def __init__(self, clock: Clock, get_reason: Callable[[], str | None]) -> None:
        self._clock = clock
        self._get_reason = get_reason
        self._next_log_at = 0
        self._quiet_until = clock.now() + AUTOPILOT_QUIET_NS

    async def run(self) -> NoReturn:
        """Log why the node is not ready, every ``LOG_INTERVAL_NS`` for as long as it is not ready."""
        while True:
            await self._clock.sleep_until(self._clock.now() + LOG_INTERVAL_NS)
            self.log_if_due()

    def log_if_due(self) -> None:
        """Log why the node is not ready, unless the reason was logged less than ``LOG_INTERVAL_NS`` ago."""
        now = self._clock.now()
        if now >= self._next_log_at and (reason := self._get_reason()) is not None:
            self._next_log_at = now + LOG_INTERVAL_NS
            is_routine = reason.startswith(AUTOPILOT_PREFIX) and now < self._quiet_until
            log.log(logging.INFO if is_routine else logging.WARNING, "still waiting for %s", reason)
