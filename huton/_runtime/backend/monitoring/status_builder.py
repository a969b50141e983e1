"""Build the status and metrics of a running node."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from itertools import islice
from typing import Final

import attrs
import trio

from huton._runtime.backend.monitoring.connection_stats import ConnectionStats
from huton._runtime.backend.monitoring.metrics import ClientMetrics, Histogram, Metrics
from huton._runtime.backend.monitoring.status import (
    AutopilotStatus,
    BackupStatus,
    MemberReport,
    MemberStatus,
    NodeStatus,
    StatusDetails,
)
from huton._runtime.node.histogram import BOUNDS_NS, LatencyHistogram
from huton._runtime.node.interface import LocalNodeProtocol
from huton._runtime.node.local_node import LocalNode
from huton._runtime.node.logs.events import describe_decision
from huton._util.log_limiter import WRONG_PASSWORD, WRONG_TOKEN, RateLimitedLog
from huton._util.version import oldest_release
from huton.core.kv.backup_schedule import read_schedule
from huton.core.kv.coordination.locks import is_abandoned, scan_locks
from huton.core.kv.coordination.semaphores import scan_semaphores
from huton.core.kv.keyspace import bucket_counts
from huton.core.kv.queues.reads import QueueCounts, queue_counts, scan_queue_names
from huton.core.kv.size_limit import limited_buckets
from huton.core.raft.types import Member, MemberRole, NodeId
from huton.core.statemachine import StateReader
from huton.core.wire.admin import AdminReply
from huton.core.wire.handshake import member_name
from huton.errors import CorruptRecord, NoLeader

LOCKS_COUNTED_MAX: Final = 1_000
"""The number of locks, and of semaphores, that the metrics count at most."""

BUCKETS_MAX: Final = 100
"""Metrics report key counts for at most this many buckets, because each bucket adds a Prometheus time series."""

QUEUES_MAX: Final = 100
"""Metrics report at most this many work queues, because each queue adds eight Prometheus time series."""

QUEUE_SCAN_STEP: Final = 1_000
"""The search for queues with jobs lets other tasks run after this many queues."""

HISTOGRAM_BOUNDS_S: Final = tuple([bound / 1e9 for bound in BOUNDS_NS])

MEMBER_ROLE_NAMES: Final = {
    MemberRole.VOTER: "voter",
    MemberRole.ENTERING: "voter",
    MemberRole.RETIRING: "voter",
    MemberRole.LEAVING: "leaving",
    MemberRole.LEARNER: "learner",
    MemberRole.JOINING: "joining",
}
"""The public name of each member role."""


def build_status(local_node: LocalNodeProtocol) -> NodeStatus:
    """Return the current status of *local_node*."""
    name, driver, cluster_id = local_node.config.name, local_node.driver, local_node.cluster_id
    if driver is None:
        return NodeStatus(name, "unborn", 0, None, 0, 0, None, ())
    status, closed = driver.replica.status(), local_node.guard.is_closed
    is_outvoted = driver.replica.comparison.is_outvoted  # The replica has stopped, whatever its role was.
    leader = None if closed or is_outvoted else status.leader
    version, hold = status.configuration.version, local_node.version_hold
    return NodeStatus(
        name=name,
        role="closed" if closed else "follower" if is_outvoted else status.role.value,
        term=status.term,
        leader=None if leader is None else member_name(leader),
        commit_index=status.commit_index,
        applied_index=status.applied,
        cluster_id=None if cluster_id is None else cluster_id.hex(),
        members=tuple(_member_status(local_node, member, leader) for member in status.configuration.members),
        data_version=version,
        oldest_release=oldest_release(version),
        held_until=None if hold is None else hold.held_until(version),
    )


def _member_status(local_node: LocalNodeProtocol, member: Member, leader: NodeId | None) -> MemberStatus:
    name, _, incarnation = member.id.partition("#")
    return MemberStatus(
        name=name,
        address=local_node.peers.address(member.id) or member.address,
        incarnation=incarnation,
        leader=member.id == leader,
        reachable=member.id == local_node.me.id or local_node.peers.is_reachable(member.id),
        part=MEMBER_ROLE_NAMES[member.part],
    )


def collect_metrics(
    local_node: LocalNode, connection_stats: Mapping[str, ConnectionStats], warning_log: RateLimitedLog
) -> Metrics:
    """Return the node's counters, without accessing its disk or data.

    Args:
        local_node: the node.
        connection_stats: the counters of its Redis and HTTP servers.
        warning_log: the log that counts failed authentication attempts.
    """
    driver, behind, reports = local_node.driver, {}, {}
    latencies = [LatencyHistogram()] * 4
    if driver is not None:
        latencies = [driver.commit_latency, driver.read_latency, driver.disk.sync_latency, driver.apply_latency]
        status = driver.replica.status()
        behind = {member_name(node): max(0, status.commit_index - index) for node, index in status.match_index}
        raft = driver.replica.raft
        full = raft.disk_full_members()
        for node, silent_ns in ((status.id, 0), *raft.follower_silence_ns()):
            reports[member_name(node)] = MemberReport(0, silent_ns / 1e9, node in full)
    commit, read, sync, apply = [
        Histogram(HISTOGRAM_BOUNDS_S, tuple(histogram.counts), histogram.total_ns / 1e9) for histogram in latencies
    ]
    node_status = build_status(local_node)
    return Metrics(
        status=node_status,
        failures_tolerated=node_status.failures_tolerated(reports),
        elections=local_node.event_log.elections,
        behind=behind,
        commit=commit,
        read=read,
        sync=sync,
        apply=apply,
        refused_messages=0 if driver is None else driver.refused_messages.count,
        quota=local_node.config.map_size_bytes,
        clients={
            name: ClientMetrics(
                stats.connections, stats.connections_max, dict(stats.requests.items()), dict(stats.errors)
            )
            for name, stats in connection_stats.items()
        },
        wrong_passwords=warning_log.counts.get(WRONG_PASSWORD, 0),
        wrong_tokens=warning_log.counts.get(WRONG_TOKEN, 0),
        agreed_index=0 if driver is None else driver.replica.comparison.agreed_index,
        state_differences=local_node.event_log.differences,
        watches=0 if driver is None else len(driver.replica.watchers),
        autopilot=_autopilot_status(local_node),
        differing_members=_differing_members(local_node),
        quarantined=local_node.is_quarantined,
        other_cluster_addresses=local_node.peers.other_clusters(local_node.env.clock.now())
        or local_node.conflicting_addresses(),
    )


async def add_storage_metrics(local_node: LocalNode, metrics: Metrics) -> Metrics:
    """Return *metrics* with the node's disk usage, the counts of keys, locks and jobs, and the backup status added.

    Raises:
        Closed: the node is closed.
    """
    local_node.guard.check_task()
    with suppress(NoLeader):  # The node has no cluster yet, or is receiving a snapshot.
        state = local_node.state()
        evicted = {name: count for name, _, _, count in islice(limited_buckets(state), BUCKETS_MAX)}
        metrics = attrs.evolve(metrics, keys=dict(bucket_counts(state, BUCKETS_MAX)), evicted_keys=evicted)
        metrics = attrs.evolve(_add_lock_metrics(state, metrics), backups=_backup_status(local_node, state))
        queues, more = await _count_queues(local_node)
        metrics = attrs.evolve(metrics, queues=queues, queues_omitted=more)
    try:
        free_space = await local_node.free_space()
    except CorruptRecord:
        return metrics
    return attrs.evolve(
        metrics,
        disk=free_space.disk,
        log=free_space.log_used,
        data=free_space.state_used,
        log_room=free_space.log,
        data_room=free_space.state,
    )


async def _count_queues(local_node: LocalNode) -> tuple[dict[bytes, QueueCounts], bool]:
    """Return the counts of up to ``QUEUES_MAX`` queues, preferring those with jobs, and whether there are more."""
    busy: list[bytes] = []
    empty: list[bytes] = []
    after = b""
    while len(busy) <= QUEUES_MAX and (page := scan_queue_names(local_node.state(), after, QUEUE_SCAN_STEP)):
        busy += [name for name, has_jobs in page if has_jobs]
        if len(empty) <= QUEUES_MAX:
            empty += [name for name, has_jobs in page if not has_jobs]
        after = page[-1][0]
        await trio.lowlevel.checkpoint()
    counts = {}
    for name in sorted((busy + empty)[:QUEUES_MAX]):
        counts[name] = queue_counts(
            local_node.state(), name, local_node.driver.replica.cluster_time if local_node.driver else 0
        )
        await trio.lowlevel.checkpoint()  # A queue with many priorities takes milliseconds.
    return counts, len(busy) + len(empty) > QUEUES_MAX


def _add_lock_metrics(state: StateReader, metrics: Metrics) -> Metrics:
    now = state.cluster_time
    locks = [lock for _, lock in islice(scan_locks(state), LOCKS_COUNTED_MAX) if not is_abandoned(lock, now)]
    semaphores = [semaphore.as_of(now) for _, semaphore in islice(scan_semaphores(state), LOCKS_COUNTED_MAX)]
    return attrs.evolve(
        metrics,
        locks_held=sum(now < lock.until for lock in locks) + sum(len(each.holders) for each in semaphores),
        lock_waiters=sum(len(lock.queue) for lock in locks) + sum(len(each.queue) for each in semaphores),
    )


def _autopilot_status(local_node: LocalNode) -> AutopilotStatus | None:
    replica = None if local_node.driver is None else local_node.driver.replica
    if replica is None or replica.config.autopilot is None:
        return None
    decisions = replica.status().configuration.decisions
    return AutopilotStatus(
        expect=replica.config.autopilot.expect,
        ready=not replica.autopilot.delays_readiness,
        waiting_for=replica.autopilot.obstacle,
        decisions_seen=local_node.event_log.decisions,
        decisions=tuple(
            (max(0, replica.cluster_time - each.stamp) / 1e9, describe_decision(each)) for each in decisions
        ),
    )


def _differing_members(local_node: LocalNode) -> tuple[str, ...]:
    if local_node.driver is None:
        return ()
    comparison = local_node.driver.replica.comparison
    return tuple(map(member_name, sorted({*comparison.differing, *comparison.rivals})))


def _backup_status(local_node: LocalNode, state: StateReader) -> BackupStatus | None:
    schedule, enabled = read_schedule(state), bool(local_node.config.backup_dir or local_node.config.backup_url)
    if not (enabled or schedule.interval):
        return None
    last, failure = schedule.last, schedule.failure
    status = BackupStatus(
        enabled=enabled,
        interval=schedule.interval / 1e9 or float(local_node.config.backup_interval),
        failures=schedule.failures,
        error=None if failure is None else f"{failure.member}: {failure.reason}",
    )
    if (shipper := local_node.shipper) is not None:
        reason = getattr(shipper.error, "strerror", None) or shipper.error
        error = f"{local_node.config.backup_url or local_node.config.backup_dir}: {reason}".encode(
            errors="backslashreplace"
        )
        status = attrs.evolve(
            status,
            log_interval=local_node.config.backup_log_interval if local_node.after_sync is None else 0.0,
            log_lag=shipper.lag_ns() / 1e9,
            log_error=None if reason is None else error.decode(),
        )
    if last is None:
        return status
    return attrs.evolve(
        status,
        written_at=last.written / 1e9,
        age=max(0, local_node.env.clock.utc() - last.written) / 1e9,
        member=last.member,
        file=last.file,
        size=last.size,
        keys=last.keys,
        revision=last.revision,
        duration=last.duration / 1e9,
    )


def build_member_reports(reply: AdminReply) -> dict[str, MemberReport]:
    """Convert the leader's *reply* to a report for each member."""
    silent = dict(reply.silent)
    return {
        member_name(node): MemberReport(
            behind=max(0, reply.commit_index - index),
            silent=silent[node] / 1e9 if node in silent else None,
            full=node in reply.full,
            match_index=index,
        )
        for node, index in reply.matched
    }


def build_status_details(local_node: LocalNode) -> StatusDetails:
    """Return the current human-readable status details of *local_node*."""
    event_log, now = local_node.event_log, local_node.env.clock.utc()
    full = () if local_node.driver is None else local_node.driver.replica.raft.disk_full_members()
    return StatusDetails(
        local_node.not_ready_reason(),
        tuple([(event.at / 1e9, event.text) for event in event_log.events()]),
        {member_name(node): max(0, now - since) / 1e9 for node, since in event_log.unreachable_since.items()},
        autopilot=_autopilot_status(local_node),
        differing_members=_differing_members(local_node),
        quarantined=local_node.is_quarantined,
        other_cluster_addresses=local_node.peers.other_clusters(local_node.env.clock.now()),
        full_members=tuple(map(member_name, full)),
    )
