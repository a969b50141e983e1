"""Compare the whole states of all members, for ``huton verify``; see ``huton.core.replica.comparison``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from huton._runtime.backend.monitoring.status import MemberDigest, Verification
from huton._runtime.backend.submit import WatchBackend, require_version
from huton._runtime.node.local_node import LocalNode
from huton.core.raft.events import Timeout
from huton.core.raft.types import MemberRole, NodeId
from huton.core.replica import Replica
from huton.core.wire.comparison import COMPARISON_SINCE
from huton.core.wire.handshake import member_name
from huton.errors import RequestError

POLL_INTERVAL_S: Final = 0.05


async def verify_members(local_node: LocalNode, backend: WatchBackend, timeout_s: float) -> Verification:
    """Have all members scan their states at one new log entry, and return the results that arrive in *timeout_s*.

    Raises:
        NoLeader, Overloaded, NotUpgraded: the scan cannot start.
        RequestError: this member has not finished its own scan in time.
    """
    driver = await local_node.wait_for_driver()
    await driver.confirm_read()
    await require_version(backend, COMPARISON_SINCE)
    raft, comparison = driver.replica.raft, driver.replica.comparison
    requested_at, index = raft.applied, 0
    comparison.request_scan(local_node.env.clock.now())
    driver.post_event(Timeout())
    with trio.move_on_after(timeout_s):
        while True:
            own = comparison.scans.get(raft.config.id)
            if own is not None and own.index > requested_at:
                index = own.index
                # Members also start scans by themselves, and keep only the last result.
                is_outdated = any(scan.index > index for scan in comparison.scans.values())
                is_pending = is_outdated or any(comparison.may_finish_scan(peer, index) for peer in raft.peers)
                if comparison.is_outvoted or not is_pending:
                    break
            driver.check_open()
            await trio.sleep(POLL_INTERVAL_S)
    if not index:
        raise RequestError(f"this member has not scanned its state within {timeout_s:g} s; use a longer timeout")
    return _summarize(driver.replica, index, local_node.peers.is_reachable)


def _summarize(replica: Replica, index: int, is_reachable: Callable[[NodeId], bool]) -> Verification:
    comparison = replica.comparison
    scans = {node: scan for node, scan in comparison.scans.items() if scan.index == index}
    groups = [[node for node, other in scans.items() if other == scan] for scan in scans.values()]
    agreeing = next((group for group in groups if len(group) == len(scans) or comparison.is_majority(group)), [])
    members = []
    for member in replica.status().configuration.members:
        name, scan = member_name(member.id), scans.get(member.id)
        if scan is None:
            is_removable = replica.config.autopilot is not None and member.part is MemberRole.LEARNER
            result = "departed" if is_removable and not is_reachable(member.id) else "no-reply"
            members.append(MemberDigest(name, result, None, None))
        else:
            result = "equal" if member.id in agreeing else "differs" if agreeing else "no-majority"
            members.append(MemberDigest(name, result, scan.records, scan.digest.hex()))
    return Verification(index, tuple(members))
