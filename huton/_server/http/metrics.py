"""``GET /metrics``: metrics in the Prometheus text format.

Source: https://prometheus.io/docs/instrumenting/exposition_formats/, "Text-based format".
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from math import inf
from typing import Final, Literal

import attrs

from huton._runtime.backend.monitoring.metrics import Histogram, Metrics
from huton._runtime.backend.monitoring.status import BackupStatus
from huton._runtime.backend.restricted import restrict_metrics
from huton._runtime.backend.server_context import ServerContext
from huton._runtime.runs.admin.reads import RunCounts, TaskCounts, count_by_task
from huton._runtime.runs.records import STATUSES
from huton._server.http.messages import Request, Response
from huton._server.http.tasks import local_run_counts
from huton.core.kv.queues.reads import QueueCounts
from huton.core.kv.queues.state import STATE_NAMES

ROLES: Final = ("unborn", "follower", "pre-candidate", "candidate", "leader")

ALWAYS_EXPORTED_ERRORS: Final = {
    "redis": ("OVERLOADED", "STORAGEFULL", "OUTCOMEUNKNOWN"),
    "http": ("503", "504", "507"),
}
"""Error counters that are exported even while they are 0.

If a counter first appeared with its first error, Prometheus would miss that increase.
"""

Labels = Mapping[str, str]


@attrs.frozen
class MetricFamily:
    """A Prometheus metric with all of its labelled samples.

    Attributes:
        kind: the metric type.
        help: the help text.
        samples: pairs of labels and value.
    """

    name: str
    kind: Literal["gauge", "counter"]
    help: str
    samples: Iterable[tuple[Labels, float]]

    def lines(self) -> Iterator[str]:
        """Yield the metric in the text format, or nothing if it has no samples."""
        lines = [f"{self.name}{_format_labels(labels)} {_format_number(number)}\n" for labels, number in self.samples]
        if lines:
            yield _format_header(self.name, self.kind, self.help)
            yield from lines


async def get_metrics(context: ServerContext, request: Request) -> Response:
    request.query.reject_unknown()
    metrics, runs = await context.admin.metrics(), await local_run_counts(context, request)
    lease_ages = await context.lease_ages.measure(context.backend, metrics.queues)
    tasks = await count_by_task(context.backend.state, request.permissions, runs)
    text = "".join(_format_metrics(restrict_metrics(metrics, request.permissions), runs, lease_ages, tasks))
    return Response(200, ((b"Content-Type", b"text/plain; version=0.0.4; charset=utf-8"),), text.encode())


def _format_metrics(
    metrics: Metrics,
    runs: Sequence[RunCounts],
    lease_ages: Mapping[bytes, float],
    tasks: Mapping[tuple[str, str], TaskCounts],
) -> Iterator[str]:
    for family in (
        *_cluster_metrics(metrics),
        *_membership_metrics(metrics),
        *_disk_metrics(metrics),
        *_client_metrics(metrics),
        *_bucket_metrics(metrics),
        *_queue_metrics(metrics, lease_ages),
        *_task_metrics(runs, tasks),
        *_backup_metrics(metrics.backups),
    ):
        yield from family.lines()
    for name, help, histogram in (
        ("huton_commit_seconds", "Latency of completed writes from this node's clients.", metrics.commit),
        (
            "huton_read_seconds",
            "Latency of linearizable reads from this node's clients, except direct reads.",
            metrics.read,
        ),
        ("huton_sync_seconds", "Duration of log writes, including fsync.", metrics.sync),
        ("huton_apply_seconds", "Duration of node loop iterations that applied writes.", metrics.apply),
    ):
        yield from _format_histogram(name, help, histogram)


def _cluster_metrics(metrics: Metrics) -> Iterator[MetricFamily]:
    status = metrics.status
    yield MetricFamily(
        "huton_role",
        "gauge",
        "1 for this node's current role, otherwise 0.",
        [({"role": role}, role == status.role) for role in ROLES],
    )
    yield MetricFamily("huton_term", "gauge", "This node's current Raft term.", [({}, status.term)])
    yield MetricFamily(
        "huton_has_leader", "gauge", "1 if this node knows a leader, otherwise 0.", [({}, status.leader is not None)]
    )
    yield MetricFamily(
        "huton_elections_total",
        "counter",
        "Completed elections that this node has observed.",
        [({}, metrics.elections)],
    )
    yield MetricFamily(
        "huton_commit_index", "gauge", "Index of the last log entry known to be committed.", [({}, status.commit_index)]
    )
    yield MetricFamily(
        "huton_applied_index",
        "gauge",
        "Index of the last log entry applied on this node.",
        [({}, status.applied_index)],
    )
    yield MetricFamily(
        "huton_other_cluster_addresses",
        "gauge",
        "Addresses of another cluster that this node's peers list, or whose nodes list this node. On a new node that "
        "waits between several clusters, their number.",
        [({}, len(metrics.other_cluster_addresses))],
    )
    yield MetricFamily(
        "huton_member_reachable",
        "gauge",
        "1 if this node can reach the member, otherwise 0.",
        [({"member": member.name}, member.reachable) for member in status.members],
    )
    yield MetricFamily(
        "huton_member_behind_entries",
        "gauge",
        "Replication lag of a member, in committed entries. Exported by the leader.",
        [({"member": name}, behind) for name, behind in metrics.behind.items()],
    )
    yield MetricFamily(
        "huton_refused_messages_total",
        "counter",
        "Invalid messages from members that this node rejected.",
        [({}, metrics.refused_messages)],
    )
    yield MetricFamily(
        "huton_agreed_index",
        "gauge",
        "Latest log index at which a majority of the voters confirmed this node's state.",
        [({}, metrics.agreed_index)],
    )
    yield MetricFamily(
        "huton_differing_members",
        "gauge",
        "Members whose states differ from this node's, or did in a dispute that is still open.",
        [({}, len(metrics.differing_members))],
    )
    yield MetricFamily(
        "huton_state_differences_total",
        "counter",
        "Times that this node reported a difference between its state and another member's.",
        [({}, metrics.state_differences)],
    )
    yield MetricFamily(
        "huton_quarantined",
        "gauge",
        "1 while this node replaces a state that differs from the majority's, otherwise 0.",
        [({}, metrics.quarantined)],
    )


def _membership_metrics(metrics: Metrics) -> Iterator[MetricFamily]:
    roles = [member.role for member in metrics.status.members]
    yield MetricFamily("huton_voters", "gauge", "Members that vote.", [({}, roles.count("voter"))])
    yield MetricFamily(
        "huton_learners",
        "gauge",
        "Members without a vote, including unreachable ones.",
        [({}, roles.count("learner") + roles.count("joining"))],
    )
    yield MetricFamily(
        "huton_failures_tolerated",
        "gauge",
        "Further voters that can fail before writes stop; negative once they have stopped. Only the leader knows "
        "which other voters are full or frozen, so use the minimum over all members.",
        [({}, metrics.failures_tolerated)],
    )
    autopilot = [] if metrics.autopilot is None else [metrics.autopilot]
    yield MetricFamily(
        "huton_autopilot_expected_voters",
        "gauge",
        "This node's setting for the number of voters.",
        [({}, each.expect) for each in autopilot],
    )
    yield MetricFamily(
        "huton_autopilot_ready",
        "gauge",
        "1 once this node has let a rolling deployment go on, otherwise 0.",
        [({}, each.ready) for each in autopilot],
    )
    yield MetricFamily(
        "huton_autopilot_decisions_total",
        "counter",
        "Membership changes by autopilot that this node has observed.",
        [({}, each.decisions_seen) for each in autopilot],
    )


def _disk_metrics(metrics: Metrics) -> Iterator[MetricFamily]:
    yield MetricFamily(
        "huton_quota_bytes", "gauge", "Size limit of the log and of the data, each.", [({}, metrics.quota)]
    )
    yield MetricFamily("huton_disk_free_bytes", "gauge", "Free disk space.", [({}, metrics.disk)])
    yield MetricFamily(
        "huton_used_bytes",
        "gauge",
        "Space used by the log and by the data.",
        [({"part": "log"}, metrics.log), ({"part": "data"}, metrics.data)],
    )
    yield MetricFamily(
        "huton_room_bytes",
        "gauge",
        "Space left before writes are refused.",
        [({"part": "log"}, metrics.log_room), ({"part": "data"}, metrics.data_room)],
    )


def _client_metrics(metrics: Metrics) -> Iterator[MetricFamily]:
    clients = metrics.clients.items()
    yield MetricFamily(
        "huton_connections",
        "gauge",
        "Open client connections.",
        [({"protocol": protocol}, client.connections) for protocol, client in clients],
    )
    yield MetricFamily(
        "huton_connections_max",
        "gauge",
        "Maximum number of client connections.",
        [({"protocol": protocol}, client.connections_max) for protocol, client in clients],
    )
    yield MetricFamily(
        "huton_requests_total",
        "counter",
        "Client requests answered.",
        [
            ({"protocol": protocol, "kind": kind}, count)
            for protocol, client in clients
            for kind, count in client.requests.items()
        ],
    )
    yield MetricFamily(
        "huton_errors_total",
        "counter",
        "Error replies, by Redis error prefix or HTTP status.",
        [
            ({"protocol": protocol, "error": error}, count)
            for protocol, client in clients
            for error, count in {**dict.fromkeys(ALWAYS_EXPORTED_ERRORS.get(protocol, ()), 0), **client.errors}.items()
        ],
    )
    yield MetricFamily(
        "huton_watches",
        "gauge",
        "Open watches on this node, including those of calls that wait for a lock.",
        [({}, metrics.watches)],
    )
    yield MetricFamily(
        "huton_locks_held",
        "gauge",
        "Held locks and permits in the cluster, among the first 1,000 names of each kind.",
        [({}, metrics.locks_held)],
    )
    yield MetricFamily(
        "huton_lock_waiters",
        "gauge",
        "Callers in the cluster that wait for the locks counted in huton_locks_held.",
        [({}, metrics.lock_waiters)],
    )
    yield MetricFamily(
        "huton_wrong_secrets_total",
        "counter",
        "Failed authentication attempts with a wrong password or token.",
        [({"secret": "password"}, metrics.wrong_passwords), ({"secret": "token"}, metrics.wrong_tokens)],
    )


def _bucket_metrics(metrics: Metrics) -> Iterator[MetricFamily]:
    yield MetricFamily(
        "huton_keys",
        "gauge",
        "Number of keys per bucket, for the first 100 buckets.",
        [({"bucket": name}, count) for name, count in _per_bucket(metrics.keys).items()],
    )
    yield MetricFamily(
        "huton_evicted_keys_total",
        "counter",
        "Unexpired keys that the cluster has evicted, for the first 100 buckets with a size limit.",
        [({"bucket": name}, count) for name, count in _per_bucket(metrics.evicted_keys).items()],
    )


def _queue_metrics(metrics: Metrics, lease_ages: Mapping[bytes, float]) -> Iterator[MetricFamily]:
    queues: list[tuple[str, QueueCounts]] = [
        # Escaping backslashes too gives each name its own label.
        (name.replace(b"\\", b"\\x5c").decode("utf-8", "backslashreplace"), counts)
        for name, counts in metrics.queues.items()
    ]
    yield MetricFamily(
        "huton_queue_jobs",
        "gauge",
        "Jobs in each state, for up to 100 work queues, preferring those with jobs.",
        [({"queue": name, "state": state}, getattr(counts, state)) for name, counts in queues for state in STATE_NAMES],
    )
    yield MetricFamily(
        "huton_queue_blocked_jobs",
        "gauge",
        "Jobs that wait for a task's limit or rate. huton_queue_jobs counts them as delayed.",
        [({"queue": name}, counts.blocked) for name, counts in queues],
    )
    yield MetricFamily(
        "huton_queue_oldest_job_age_seconds",
        "gauge",
        "Time for which the longest-waiting ready job has been ready; 0 if there is none.",
        [({"queue": name}, counts.oldest_age) for name, counts in queues],
    )
    yield MetricFamily(
        "huton_queue_longest_job_seconds",
        "gauge",
        "Time since a scrape of this node first saw the queue's longest-running job; 0 if there is none.",
        [({"queue": label}, lease_ages.get(name, 0)) for (label, _), name in zip(queues, metrics.queues, strict=True)],
    )
    yield MetricFamily(
        "huton_queue_added_jobs_total",
        "counter",
        "Jobs put in the queue, in the whole cluster, since the queue was created.",
        [({"queue": name}, counts.added) for name, counts in queues],
    )
    yield MetricFamily(
        "huton_queue_finished_jobs_total",
        "counter",
        "Acknowledged jobs, in the whole cluster, since the queue was created.",
        [({"queue": name}, counts.finished) for name, counts in queues],
    )
    yield MetricFamily(
        "huton_queue_failed_tries_total",
        "counter",
        "Failed tries and expired leases, in the whole cluster, since the queue was created.",
        [({"queue": name}, counts.failed) for name, counts in queues],
    )
    yield MetricFamily(
        "huton_queues_omitted",
        "gauge",
        "1 if the cluster has more work queues than these metrics report, otherwise 0.",
        [({}, metrics.queues_omitted)],
    )


def _task_metrics(runs: Sequence[RunCounts], tasks: Mapping[tuple[str, str], TaskCounts]) -> Iterator[MetricFamily]:
    yield MetricFamily(
        "huton_task_runs",
        "gauge",
        "Runs of tasks with each status, counted up to 10,000. A finished run counts until its retention ends.",
        [({"bucket": each.bucket, "status": status}, count) for each in runs for status, count in each.runs.items()],
    )
    yield MetricFamily(
        "huton_task_overdue_runs",
        "gauge",
        "Runs whose current try has exceeded its time limit by 10 seconds, or an hour if it has no limit.",
        [({"bucket": each.bucket}, each.overdue) for each in runs],
    )
    yield MetricFamily(
        "huton_task_longest_try_seconds",
        "gauge",
        "Time for which the oldest current try of a task has been running; 0 if there is none.",
        [({"bucket": each.bucket}, each.longest) for each in runs],
    )
    rows = [(*key, tasks[key]) for key in sorted(tasks)]
    yield MetricFamily(
        "huton_task_runs_by_task",
        "gauge",
        "huton_task_runs for up to 100 tasks, among the newest 1,000 runs of each status. The rest have the task "
        "(other). Needs the role read.",
        [
            ({"bucket": bucket, "task": task, "status": status}, each.runs[status])
            for bucket, task, each in rows
            for status in STATUSES
        ],
    )
    yield MetricFamily(
        "huton_task_mean_run_seconds",
        "gauge",
        "Mean time from start to end of a task's successful runs in huton_task_runs_by_task, with retries and waits.",
        [
            ({"bucket": bucket, "task": task}, sum(each.durations) / len(each.durations))
            for bucket, task, each in rows
            if each.durations
        ],
    )


def _backup_metrics(backups: BackupStatus | None) -> Iterator[MetricFamily]:
    if backups is None:
        return
    yield MetricFamily(
        "huton_backup_age_seconds",
        "gauge",
        "Age of the cluster's last good scheduled backup; +Inf until there is one.",
        [({}, inf if backups.age is None else backups.age)],
    )
    yield MetricFamily(
        "huton_backup_interval_seconds", "gauge", "Time between scheduled backups.", [({}, backups.interval)]
    )
    yield MetricFamily(
        "huton_backup_duration_seconds",
        "gauge",
        "Time that it took to write and verify the last good scheduled backup.",
        [({}, backups.duration or 0)],
    )
    yield MetricFamily(
        "huton_backup_size_bytes", "gauge", "Size of the last good scheduled backup.", [({}, backups.size or 0)]
    )
    yield MetricFamily(
        "huton_backup_failures_total",
        "counter",
        "Scheduled backups that failed, could not delete old ones or found another cluster's, on any member.",
        [({}, backups.failures)],
    )
    yield MetricFamily(
        "huton_backup_failing",
        "gauge",
        "1 if the last scheduled backup counted as a failure.",
        [({}, int(backups.error is not None))],
    )
    if backups.log_lag is not None:
        yield MetricFamily(
            "huton_backup_log_lag_seconds",
            "gauge",
            "Age of the oldest write that this member does not know to be in the continuous backup.",
            [({}, backups.log_lag)],
        )
        yield MetricFamily(
            "huton_backup_log_failing",
            "gauge",
            "1 if this member's last attempt at the continuous backup failed.",
            [({}, int(backups.log_error is not None))],
        )


def _per_bucket(counts: Mapping[bytes, int]) -> dict[str, int]:
    found: dict[str, int] = {}
    for name, count in counts.items():
        # Bucket names that decode to the same text share one series.
        text = name.decode("utf-8", "backslashreplace")
        found[text] = found.get(text, 0) + count
    return found


def _format_histogram(name: str, help: str, histogram: Histogram) -> Iterator[str]:
    yield _format_header(name, "histogram", help)
    # Prometheus histogram buckets are cumulative.
    *counts, count = accumulate(histogram.counts)
    for bound, below in zip(histogram.bounds, counts, strict=True):
        yield f'{name}_bucket{{le="{bound:g}"}} {below}\n'
    yield f'{name}_bucket{{le="+Inf"}} {count}\n{name}_sum {histogram.total:.9f}\n{name}_count {count}\n'


def _format_header(name: str, kind: str, help: str) -> str:
    return f"# HELP {name} {help}\n# TYPE {name} {kind}\n"


def _format_number(number: float) -> str:
    if isinstance(number, int):
        return f"{number:d}"
    return "+Inf" if number == inf else f"{number:.3f}"


def _format_labels(labels: Labels) -> str:
    if not labels:
        return ""
    pairs = [f'{name}="{_escape(text)}"' for name, text in labels.items()]
    return f"{{{','.join(pairs)}}}"


def _escape(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
