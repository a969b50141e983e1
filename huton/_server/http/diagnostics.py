"""Detect problems of a node and its cluster and suggest remedies for the status page, without I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import attrs

from huton._runtime.backend.monitoring.metrics import Metrics
from huton._runtime.backend.monitoring.metrics_history import MetricsSample
from huton._runtime.backend.monitoring.status import SILENCE_THRESHOLD_S, MemberReport, MemberStatus, StatusDetails
from huton._runtime.runs.admin.reads import OVERDUE_S, RunCounts
from huton._runtime.runs.admin.workers import UnservedQueue
from huton._util.text import format_duration, format_size, quote_bytes

LOG_LAG_MARGIN_S: Final = 10
"""Continuous backup is late once its lag exceeds four of its intervals by this much."""

LAG_THRESHOLD_ENTRIES: Final = 10_000
"""The status page reports a problem if a member is more than this many log entries behind the leader.

The normal lag under load is far lower.
"""

LOW_SPACE_BYTES: Final = 1 << 30
"""The status page warns when free space falls below this size or 10 % of the storage quota, whichever is less."""

ELECTIONS_THRESHOLD: Final = 3
"""The status page reports frequent leader changes if the recent metrics show more elections than this."""

AUTH_FAILURES_THRESHOLD: Final = 10
"""The status page warns once clients have sent this many wrong passwords or tokens, which is too many for typos."""

SLOW_SYNC_S: Final = 0.1
"""The status page reports a slow disk if the median fsync takes longer than this. A healthy disk is far faster."""

SYNC_SAMPLES_MIN: Final = 20
"""Minimum number of fsyncs needed to judge the disk's latency."""


@attrs.frozen
class Diagnosis:
    """A detected problem.

    Attributes:
        serious: whether clients are affected.
        problem: a description of the problem.
        remedy: what the operator should do.
    """

    serious: bool
    problem: str
    remedy: str


def diagnose(
    metrics: Metrics, details: StatusDetails, reports: Mapping[str, MemberReport], samples: Sequence[MetricsSample]
) -> list[Diagnosis]:
    """Return all detected problems, serious ones first.

    Args:
        metrics: the current metrics.
        details: the current status details.
        reports: the leader's report on each member; empty if unavailable.
        samples: the recent metrics history, oldest first. Must not be empty.
    """
    if details.closed == "read-only":
        problem = "The data lacks later writes, and its last writes may never have been committed."
        return [Diagnosis(False, problem, "Start this member, or open the status page of a running member.")]
    if metrics.quarantined:
        problem = "This node's state differs from the majority's, so it refuses requests."
        return [Diagnosis(True, problem, "It is fetching a snapshot. If that fails, its log says why.")]
    has_leader = metrics.status.leader is not None
    member_diagnoses = (
        _diagnose_members(metrics, details, reports) if has_leader else _diagnose_no_leader(metrics, details)
    )
    found = [
        *_diagnose_other_clusters(metrics),
        *member_diagnoses,
        *_diagnose_differences(metrics),
        *_diagnose_disk(metrics, reports),
        *_diagnose_backups(metrics),
        *_diagnose_recent_history(metrics, samples),
    ]
    return sorted(found, key=lambda diagnosis: not diagnosis.serious)


def diagnose_jobs(
    metrics: Metrics, runs: Sequence[RunCounts], lease_ages: Mapping[bytes, float], unserved: Sequence[UnservedQueue]
) -> Iterator[Diagnosis]:
    """Yield the queues of tasks that have no worker, and the runs and jobs that have been running for too long."""
    for queue in unserved:
        yield Diagnosis(
            False,
            f"No worker serves the queue {queue.queue!r} of the bucket {queue.bucket!r}. "
            f"{_pluralize(queue.ready, 'job is', 'jobs are')} ready, for up to {format_duration(queue.oldest_age)}.",
            "Start a worker for that queue, or check the option --queue of the running ones.",
        )
    for each in runs:
        if each.overdue:
            yield Diagnosis(
                False,
                f"In the bucket {each.bucket!r}, {_pluralize(each.overdue, 'task has', 'tasks have')} run too long.",
                "A task hangs, or no worker is left. Select the overdue runs below, and check their workers.",
            )
    task_queues = tuple(f"{each.bucket}/".encode() for each in runs)  # A task may have a longer time limit.
    for name in metrics.queues:
        if (age := lease_ages.get(name, 0)) > OVERDUE_S and not name.startswith(task_queues):
            yield Diagnosis(
                False,
                f"A job of the queue {quote_bytes(name)} has been running for at least {format_duration(age)}.",
                "If it hangs, restart its worker. The job is then delivered again.",
            )


def seconds_since_contact(
    member: MemberStatus, details: StatusDetails, reports: Mapping[str, MemberReport]
) -> float | None:
    """Return the seconds since the leader last had contact with *member*.

    If the leader has not reported that time, return how long this node has been unable to reach *member*. Return None
    if neither time is known.
    """
    report = reports.get(member.name)
    return details.unreachable_s.get(member.name) if report is None or report.silent is None else report.silent


def _diagnose_no_leader(metrics: Metrics, details: StatusDetails) -> Iterator[Diagnosis]:
    status = metrics.status
    if status.cluster_id is None or not status.members:
        waits = f"It is waiting for {details.not_ready_reason}." if details.not_ready_reason else "It is starting."
        yield Diagnosis(True, "This node is not in a cluster yet and cannot serve requests.", waits)
        return
    voters = [member for member in status.members if member.part == "voter"]
    unreachable = [member.name for member in voters if not member.reachable]
    needed = len(voters) // 2 + 1
    problem = "The cluster has no leader: writes and reads are blocked."
    if len(voters) - len(unreachable) >= needed:
        yield Diagnosis(
            True,
            problem,
            ("A quorum is reachable, so a leader should be elected within seconds. If not, check the members' logs."),
        )
        return
    yield Diagnosis(
        True,
        problem,
        (
            f"A quorum needs {needed} of {len(voters)} members. Unreachable from this node: "
            f"{', '.join(unreachable)}. Restart them or repair the network. If their disks are lost, "
            "stop the remaining members and run huton recover."
        ),
    )


def _diagnose_members(
    metrics: Metrics, details: StatusDetails, reports: Mapping[str, MemberReport]
) -> Iterator[Diagnosis]:
    members = metrics.status.members
    silences = {member.name: seconds_since_contact(member, details, reports) for member in members}
    silent = {
        member.name for member in members if (silences[member.name] or 0) >= SILENCE_THRESHOLD_S or not member.reachable
    }
    full = {name for name, report in reports.items() if report.full}
    failures_tolerated = metrics.status.failures_tolerated(reports)
    reassurance, warning = " The cluster continues without it.", ""
    if failures_tolerated == 0:
        warning = " If one more member fails, writes will stop."
    elif failures_tolerated < 0:
        reassurance, warning = "", " Too many members are down or full: writes have stopped."
    voters = sum(member.part == "voter" for member in members)
    if details.autopilot is not None and voters < details.autopilot.expect:
        problem = f"The cluster has {voters} of the {details.autopilot.expect} voters that this node expects."
        yield Diagnosis(False, problem, "Start more nodes with the same settings.")
    elif details.autopilot is not None and voters > details.autopilot.expect:
        problem = f"The cluster has {voters} voters, but this node expects {details.autopilot.expect}."
        yield Diagnosis(False, problem, "Give all members autopilot and the same expect. The highest setting counts.")
    if details.autopilot is not None and details.autopilot.waiting_for is not None:
        problem = "This node is not ready, so a rolling deployment must wait."
        yield Diagnosis(False, problem, f"It is waiting for {details.autopilot.waiting_for}.")
    for member in members:
        name, seconds, report = member.name, silences[member.name], reports.get(member.name)
        leader_has_contact = report is not None and report.silent is not None and report.silent < SILENCE_THRESHOLD_S
        if name in silent and leader_has_contact and details.unreachable_s.get(name, 0) > SILENCE_THRESHOLD_S:
            yield Diagnosis(
                False,
                f"{name} is unreachable from this node, but the leader can reach it.",
                "Check the network between the two nodes.",
            )
        elif name in silent and details.autopilot is not None and member.part == "learner":
            continue  # Every deployment leaves such members behind, and autopilot removes them.
        elif name in silent:
            problem = (
                f"{name} is unreachable" if seconds is None else f"{name} was last seen {format_duration(seconds)} ago"
            )
            yield Diagnosis(
                failures_tolerated < 0,
                f"{problem}.{reassurance}{warning}",
                "Restart it, or start a new node. Autopilot gives its vote to a learner that has caught up."
                if details.autopilot is not None
                else (
                    "Restart it. If its machine or disk is permanently lost, start a node with the same name, "
                    "--join and an empty data directory."
                ),
            )
        elif name in full and name != metrics.status.name:
            can_replace = details.autopilot is not None and member.part == "voter"
            yield Diagnosis(
                failures_tolerated < 0,
                f"The disk or quota of {name} is full, so it accepts only deletions.{warning}",
                f"Open the status page of {name} to see which limit it has reached."
                + " Autopilot gives its vote to a new node that has space." * can_replace,
            )
        elif report is not None and report.behind > LAG_THRESHOLD_ENTRIES:
            yield Diagnosis(
                False,
                f"{name} is {report.behind:,} entries behind.",
                "It is catching up. If the lag does not shrink, its disk or network is too slow.",
            )


def _diagnose_disk(metrics: Metrics, reports: Mapping[str, MemberReport]) -> Iterator[Diagnosis]:
    if not metrics.disk:
        return  # The free disk space is unknown.
    free_space = min(metrics.log_room, metrics.data_room)
    used = metrics.data if metrics.data_room <= metrics.log_room else metrics.log
    limited_by_disk = metrics.disk < metrics.quota - used
    limit_name = "disk" if limited_by_disk else "quota"
    remedy = (
        "Free up space on the disk, or delete keys and run 'huton compact'."
        if limited_by_disk
        else "Delete keys, or restart this node with a larger --quota-mib."
    )
    if free_space < 0:
        full = {metrics.status.name, *[name for name, report in reports.items() if report.full]}
        voters = [member.name for member in metrics.status.members if member.part == "voter"]
        majority_is_full = len([name for name in voters if name not in full]) <= len(voters) // 2
        yield Diagnosis(
            majority_is_full,
            f"The {limit_name} of this node is full. "
            + (
                "Writes have stopped, except for deletions."
                if majority_is_full
                else "The others can still write. Once this node falls behind them, it serves only stale local reads."
            ),
            remedy,
        )
    elif free_space < min(LOW_SPACE_BYTES, metrics.quota // 10):
        yield Diagnosis(False, f"The {limit_name} of this node is almost full: {format_size(free_space)} left.", remedy)


def _diagnose_differences(metrics: Metrics) -> Iterator[Diagnosis]:
    if metrics.differing_members:
        yield Diagnosis(
            True,
            f"This node's state differs from that of {', '.join(metrics.differing_members)}.",
            "Start all voters, so that a majority can decide. A fresh copy of another member has no say. "
            "If the difference remains, repair or remove the members whose data is wrong.",
        )


def _diagnose_other_clusters(metrics: Metrics) -> Iterator[Diagnosis]:
    # A node without a cluster reports the conflict as what it is waiting for.
    if metrics.status.cluster_id is not None and (addresses := metrics.other_cluster_addresses):
        yield Diagnosis(
            True,
            f"A second cluster shares this cluster's peers, at {', '.join(addresses)}. The two hold different data.",
            "Back up both, and choose one. Set its cluster_id on all nodes, and restart the nodes of the other cluster "
            "with empty data directories. If both are intended, give them separate peers and keys.",
        )


def _diagnose_backups(metrics: Metrics) -> Iterator[Diagnosis]:
    backups = metrics.backups
    if backups is None:
        return
    writer_is_down = any(member.name == backups.member and not member.reachable for member in metrics.status.members)
    if not (backups.enabled or writer_is_down):
        return  # The operator may have stopped scheduling backups.
    if backups.error is not None:
        yield Diagnosis(
            False,
            f"Scheduled backups have a problem on {backups.error}.",
            "Fix the backup directory or URL of that member. The next backup without a problem ends this notice.",
        )
    if backups.age is not None and backups.age > 2 * backups.interval:
        yield Diagnosis(
            False,
            f"The last good backup is {format_duration(backups.age)} old, which is more than two intervals.",
            "Check that a member with a backup directory or URL is running, and read its log.",
        )
    if backups.log_error is not None:
        yield Diagnosis(
            False,
            f"Continuous backup is failing on this node: {backups.log_error}.",
            "Fix the backup directory or URL. The node keeps trying.",
        )
    elif backups.log_lag and backups.log_lag > 4 * (backups.log_interval or 0) + LOG_LAG_MARGIN_S:
        yield Diagnosis(
            False,
            f"Continuous backup is {format_duration(backups.log_lag)} behind.",
            "The storage is slow or unreachable, or a large base is being uploaded. Read the leader's log.",
        )


def _diagnose_recent_history(metrics: Metrics, samples: Sequence[MetricsSample]) -> Iterator[Diagnosis]:
    """Yield the problems that have occurred since the oldest metrics sample in *samples* was taken."""
    before = samples[0].metrics
    since = f"in the last {format_duration((samples[-1].monotonic_ns - samples[0].monotonic_ns) / 1e9)}"
    elections = metrics.elections - before.elections
    if elections > ELECTIONS_THRESHOLD:
        yield Diagnosis(
            False,
            f"The leader has changed {elections} times {since}.",
            "A network or disk stall of one second can cause an election. Check which member loses leadership.",
        )
    errors = {
        word: _count_errors(metrics, codes) - _count_errors(before, codes)
        for word, codes in (
            ("full", ("STORAGEFULL", "507")),
            ("overloaded", ("OVERLOADED",)),
            ("unknown", ("OUTCOMEUNKNOWN", "504")),
        )
    }
    if errors["full"] and len(metrics.status.members) > 1:
        yield Diagnosis(
            True,
            (
                f"A majority of members ran out of space {since}, and "
                f"{_pluralize(errors['full'], 'write was', 'writes were')} refused."
            ),
            "Check the status page of each member to see whether its disk or its quota is full.",
        )
    if errors["overloaded"]:
        yield Diagnosis(
            True,
            (
                f"The cluster was overloaded {since}, and "
                f"{_pluralize(errors['overloaded'], 'request was', 'requests were')} refused."
            ),
            "Reduce the clients' concurrency, or use faster disks.",
        )
    if errors["unknown"]:
        yield Diagnosis(
            True,
            (
                f"A quorum did not respond in time {since}: "
                f"{_pluralize(errors['unknown'], 'write', 'writes')} may or may not have been applied."
            ),
            (
                "The clients received an error and must check the outcome. If this continues, look for disk "
                "or network stalls."
            ),
        )
    syncs = metrics.sync.since(before.sync)
    median_s = syncs.quantile(0.5) or 0
    if syncs.count >= SYNC_SAMPLES_MIN and median_s > SLOW_SYNC_S:
        yield Diagnosis(
            False,
            f"This node's disk is slow: the median fsync takes {median_s * 1e3:,.0f} ms.",
            "Every write waits for an fsync. Check what else uses the disk.",
        )
    if metrics.refused_messages > before.refused_messages:
        yield Diagnosis(
            True,
            "A member is sending invalid Raft messages: its memory or disk may be corrupt.",
            "This node's log names the member. Stop that member and check its hardware.",
        )
    if metrics.state_differences > before.state_differences and not metrics.differing_members:
        yield Diagnosis(
            False,
            f"The states of the members differed {since}.",
            "This node's log names the members. Run huton verify, and check the hardware of the repaired member.",
        )
    auth_failures = metrics.wrong_passwords + metrics.wrong_tokens - before.wrong_passwords - before.wrong_tokens
    if auth_failures >= AUTH_FAILURES_THRESHOLD:
        yield Diagnosis(
            False,
            f"Clients sent {auth_failures:,} wrong passwords or tokens {since}.",
            "A client is guessing or has outdated credentials. The log lists the addresses.",
        )
    for protocol, client in metrics.clients.items():
        if client.connections > 0.9 * client.connections_max:
            yield Diagnosis(
                False,
                f"{client.connections:,} of {client.connections_max:,} connections for {protocol} clients are in use.",
                "Connections over the limit are refused. Pool connections, or spread clients across members.",
            )


def _count_errors(metrics: Metrics, codes: Sequence[str]) -> int:
    return sum(client.errors.get(code, 0) for client in metrics.clients.values() for code in codes)


def _pluralize(count: int, singular: str, plural: str) -> str:
    return f"{count:,} {singular if count == 1 else plural}"
