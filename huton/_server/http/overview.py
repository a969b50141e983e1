"""``GET /v1/overview``: all data for the status page in one response."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from operator import itemgetter
from typing import Final

import attrs

from huton._runtime.backend.monitoring.metrics import Histogram, Metrics
from huton._runtime.backend.monitoring.metrics_history import MetricsSample
from huton._runtime.backend.restricted import restrict_metrics
from huton._runtime.backend.server_context import ServerContext
from huton._runtime.runs.admin.workers import find_unserved_queues
from huton._server.http.diagnostics import diagnose, diagnose_jobs, seconds_since_contact
from huton._server.http.locks import locks_json
from huton._server.http.members import autopilot_json, fetch_member_reports
from huton._server.http.messages import Request, Response, json_response
from huton._server.http.queues import queue_json
from huton._server.http.tasks import local_run_counts
from huton._util.text import escape_controls
from huton.core.access.policy import Permissions, Role
from huton.core.kv.queues.reads import last_failures
from huton.errors import NoLeader

BENIGN_STATUSES: Final = {"http": ("404", "409", "412")}
"""The HTTP status codes that the status page does not count as errors.

They report a missing key, a lock that is already held, or a failed precondition.
"""

LOCKS_MAX: Final = 100
"""Maximum number of locks that the status page lists."""

DEAD_JOBS_MAX: Final = 20
DEAD_JOBS_PER_QUEUE: Final = 5
"""The status page lists this many dead jobs in total, and of one queue."""

REASON_CHARACTERS_SHOWN: Final = 200
"""The status page shows this much of the reason for a job's failure."""


async def get_overview(context: ServerContext, request: Request) -> Response:
    request.query.reject_unknown()
    reports = await fetch_member_reports(context)
    metrics, runs = await context.admin.metrics(), await local_run_counts(context, request)
    lease_ages = await context.lease_ages.measure(context.backend, metrics.queues)
    metrics, details, samples = (
        restrict_metrics(metrics, request.permissions),
        context.status_details(),
        context.metrics_history.samples(),
    )
    status = metrics.status
    diagnoses = diagnose(metrics, details, reports, samples)
    if not details.closed:
        unserved = await find_unserved_queues(context.backend, [each.bucket for each in runs])
        diagnoses += diagnose_jobs(metrics, runs, lease_ages, unserved)
    content = {
        "name": status.name,
        "version": details.version,
        "data_version": status.data_version,
        "closed": details.closed,
        "role": status.role,
        "leader": status.leader,
        "term": status.term,
        "cluster_id": status.cluster_id,
        "commit_index": status.commit_index,
        "applied_index": status.applied_index,
        "advice": [
            {"serious": diagnosis.serious, "what": diagnosis.problem, "todo": diagnosis.remedy}
            for diagnosis in diagnoses
        ],
        "members": [
            {
                "name": member.name,
                "address": member.address,
                "part": member.part,
                "leader": member.leader,
                "reachable": member.reachable,
                "silent": seconds_since_contact(member, details, reports),
                "behind": reports[member.name].behind if member.name in reports else None,
                "index": reports[member.name].match_index if member.name in reports else None,
                "full": member.name in reports and reports[member.name].full,
            }
            for member in status.members
        ],
        "failures_tolerated": status.failures_tolerated(reports),
        "autopilot": details.autopilot and autopilot_json(details.autopilot),
        "trend": list(_history_json(samples)),
        "disk": {
            "free": metrics.disk,
            "quota": metrics.quota,
            "data": metrics.data,
            "data_room": metrics.data_room,
            "log": metrics.log,
            "log_room": metrics.log_room,
        },
        "clients": {
            protocol: {"connections": client.connections, "connections_max": client.connections_max}
            for protocol, client in metrics.clients.items()
        },
        "backups": None if metrics.backups is None else attrs.asdict(metrics.backups),
        "events": [{"at": at, "text": escape_controls(text)} for at, text in details.events],
        "locks": _local_locks_json(context, request.permissions),
        "queues": [queue_json(name, counts) | {"name": _display_name(name)} for name, counts in metrics.queues.items()],
        "queues_omitted": metrics.queues_omitted,
        "tasks": runs,
        "dead_jobs": _dead_jobs_json(context, metrics, request.permissions),
        "buckets": [{"name": _display_name(name), "keys": count} for name, count in metrics.keys.items()],
    }
    return json_response(200, content)


def _display_name(name: bytes) -> str:
    return escape_controls(name.decode("utf-8", "backslashreplace"))


def _dead_jobs_json(context: ServerContext, metrics: Metrics, permissions: Permissions) -> list[dict[str, object]]:
    """Return the newest dead jobs of the queues in *metrics*, the last one to die first."""
    names = [
        name for name, counts in metrics.queues.items() if counts.dead and permissions.allows_queue(Role.READ, name)
    ]
    try:
        state, now = context.backend.state(), context.backend.cluster_time
    except NoLeader:
        return []
    jobs = [(name, *job) for name in names for job in last_failures(state, name, now, DEAD_JOBS_PER_QUEUE)]
    return [
        {
            "queue": _display_name(name),
            "id": str(id),  # JavaScript would round a large number.
            "attempts": attempts,
            "reason": " ".join(reason[:REASON_CHARACTERS_SHOWN].split())
            + "…" * (len(reason) > REASON_CHARACTERS_SHOWN),
            "since": since,
        }
        for name, id, attempts, reason, since in sorted(jobs, key=itemgetter(4))[:DEAD_JOBS_MAX]
    ]


def _local_locks_json(context: ServerContext, permissions: Permissions) -> list[dict[str, object]]:
    try:
        return locks_json(context.backend.state(), context.backend.cluster_time, b"", LOCKS_MAX, permissions)
    except NoLeader:
        # The node has no state yet, or an operator must first choose between two clusters.
        return []


def _history_json(samples: Sequence[MetricsSample]) -> Iterator[dict[str, float | None]]:
    """Yield the request rates (per second) and p99 latencies (in ms) between consecutive samples."""
    for earlier, later in pairwise(samples):
        before, after = earlier.metrics, later.metrics
        seconds = max(0.001, (later.monotonic_ns - earlier.monotonic_ns) / 1e9)
        yield {
            "at": later.utc_ns / 1e9,
            "seconds": seconds,
            "reads": _new_requests(before, after, "read") / seconds,
            "writes": _new_requests(before, after, "write") / seconds,
            "errors": (_count_errors(after) - _count_errors(before)) / seconds,
            "read_ms": _p99_ms(before.read, after.read),
            "write_ms": _p99_ms(before.commit, after.commit),
            "sync_ms": _p99_ms(before.sync, after.sync),
        }


def _new_requests(before: Metrics, after: Metrics, kind: str) -> int:
    """Return the number of reads or writes between two samples.

    The servers count their own requests. Only the latency histograms include those of the Python API.
    """
    timed = after.read.count - before.read.count if kind == "read" else after.commit.count - before.commit.count
    return max(timed, _count_requests(after, kind) - _count_requests(before, kind))


def _count_requests(metrics: Metrics, kind: str) -> int:
    return sum(client.requests[kind] for client in metrics.clients.values())


def _count_errors(metrics: Metrics) -> int:
    return sum(
        count
        for protocol, client in metrics.clients.items()
        for error, count in client.errors.items()
        if error not in BENIGN_STATUSES.get(protocol, ())
    )


def _p99_ms(before: Histogram, after: Histogram) -> float | None:
    """Return the p99 latency, in milliseconds, of the requests recorded between two readings of a histogram.

    Return None if no request was recorded in that period.
    """
    seconds = after.since(before).quantile(0.99)
    return None if seconds is None else 1e3 * seconds
