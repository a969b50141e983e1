"""The HTTP routing table, request dispatch, and the status and health endpoints."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import attrs
import trio

from huton._runtime.backend.restricted import restrict_backend
from huton._runtime.backend.server_context import ServerContext
from huton._server.http.backup import get_backup
from huton._server.http.browse import browse
from huton._server.http.buckets import delete_size_limit, describe_indexes, get_usage, list_buckets, put_size_limit
from huton._server.http.bulk import list_keys, put_keys
from huton._server.http.commands import put_commands
from huton._server.http.elements import list_elements, put_elements
from huton._server.http.keys import delete_key, get_key, put_key
from huton._server.http.locks import delete_lock, describe_lock, list_locks, put_lock
from huton._server.http.members import (
    add_member,
    autopilot_json,
    compact_member,
    fetch_member_reports,
    get_members,
    promote_member,
    remove_member,
    transfer_leadership,
    verify_members,
)
from huton._server.http.messages import (
    RETRY_AFTER,
    HttpProblem,
    QueryParameters,
    Request,
    Response,
    json_response,
    split_target,
    to_http_problem,
)
from huton._server.http.metrics import get_metrics
from huton._server.http.overview import get_overview
from huton._server.http.preconditions import check_untagged_read, parse_preconditions, refuse_preconditions
from huton._server.http.queues import (
    delete_dead_jobs,
    delete_job,
    describe_job,
    describe_queue,
    list_dead_jobs,
    list_queues,
    purge_queue,
    retry_dead_jobs,
    retry_job,
)
from huton._server.http.tasks import (
    cancel_runs,
    delete_runs,
    describe_run,
    get_run_counts,
    list_limits,
    list_runs,
    list_schedules,
    list_workers,
    retry_runs,
    send_event,
)
from huton._server.http.transactions import put_transaction
from huton._server.http.watch import watch_keys
from huton._util.log_limiter import WRONG_PASSWORD, WRONG_TOKEN
from huton.errors import CorruptRecord, Fenced, RequestError

READY_TIMEOUT_S: Final = 0.5
"""How long ``/ready`` waits before it reports failure. Many load balancers time out after 1 s."""

STATUS_REPORT_TIMEOUT_S: Final = 0.25
"""How long ``/v1/status`` waits for the leader's report before it relies on this node's own view."""

JOIN_OBSTACLES: Final = (
    ("choose between the clusters", "an operator to choose between two clusters"),
    ("' is taken", "another node with the same name to stop"),
    ("open that port", "the other nodes to reach its peer port"),
    ("That needs a quorum", "its cluster to admit it, which needs a quorum"),
    ("ignoring cluster", "its own cluster, but has found one with another id"),
    ("where a cluster may already exist", "a reply from every address in its peers"),
)
"""Phrases in the reason why a node has no cluster, each with what ``/ready`` says instead. The first match counts."""


RouteHandler = Callable[[ServerContext, Request], Awaitable[Response]]


@attrs.frozen
class Route:
    """A path and its handlers.

    Attributes:
        path: the path segments. None matches any segment.
        methods: the handler for each HTTP method. GET implies HEAD.
    """

    path: tuple[bytes | None, ...]
    methods: Mapping[bytes, RouteHandler]

    def allow_header(self) -> bytes:
        """Return the value of an Allow header."""
        return b", ".join(sorted({*self.methods, b"OPTIONS", *([b"HEAD"] if b"GET" in self.methods else [])}))


def find_route(method: bytes, target: bytes) -> tuple[RouteHandler, tuple[bytes, ...], QueryParameters]:
    """Return the handler, path parameters and query parameters for a request.

    Raises:
        HttpProblem: the path is unknown (404), or does not support the method (405).
    """
    segments, query = split_target(target)
    for route in ROUTES:
        if len(route.path) == len(segments) and all(
            part is None or part == segment for part, segment in zip(route.path, segments, strict=True)
        ):
            names = tuple(segment for part, segment in zip(route.path, segments, strict=True) if part is None)
            wanted = b"GET" if method == b"HEAD" else method
            if wanted in route.methods:
                return route.methods[wanted], names, query
            allow = route.allow_header()
            if wanted == b"OPTIONS":
                return partial(_handle_options, allow), names, query
            raise HttpProblem(
                405,
                "method-not-allowed",
                f"method not allowed; this resource supports {allow.decode()}",
                headers=[(b"Allow", allow)],
            )
    raise HttpProblem(404, "no-such-resource", "no such resource; encode a slash within a name as %2F")


async def dispatch(context: ServerContext, verb: bytes, handler: RouteHandler, request: Request) -> Response:
    """Call *handler* for *request*, whose HTTP method is *verb*, and convert errors to responses.

    Precondition headers such as ``If-Match`` are evaluated or refused here, so that the handler of a new route cannot
    ignore them by mistake (RFC 9110 §13.2.1).
    """
    if request.permissions.buckets is not None:
        context = attrs.evolve(context, backend=restrict_backend(context.backend, lambda: request.permissions))
    try:
        if handler in (get_key, put_key, delete_key) or verb == b"OPTIONS":
            return await handler(context, request)
        if verb in (b"GET", b"HEAD"):
            return await _read_untagged(context, handler, request)
        refuse_preconditions(request.headers)
        return await handler(context, request)
    except (RequestError, CorruptRecord) as error:
        return to_http_problem(error).to_response()
    except HttpProblem as problem:
        return problem.to_response()


async def _read_untagged(context: ServerContext, handler: RouteHandler, request: Request) -> Response:
    """Serve a read of a resource that has no ETag. If the read fails, report its error and ignore the preconditions."""
    replacement = check_untagged_read(parse_preconditions(request.headers))
    response = await handler(context, request)
    if replacement is None:
        return response
    if not isinstance(response.body, bytes):
        await response.body.aclose()
    return replacement


async def _handle_options(allow: bytes, _context: ServerContext, _request: Request) -> Response:
    """Answer OPTIONS. The response has no CORS headers, so cross-origin preflight requests fail."""
    return Response(204, ((b"Allow", allow),))


async def get_status(context: ServerContext, request: Request) -> Response:
    request.query.reject_unknown()
    status = context.admin.status()
    content: dict[str, object] = {
        "name": status.name,
        "role": status.role,
        "state": "joining" if status.cluster_id is None else "member",
        "term": status.term,
        "leader": status.leader,
        "commit_index": status.commit_index,
        "applied_index": status.applied_index,
        "cluster_id": status.cluster_id,
        "data_version": status.data_version,
        "oldest_release": status.oldest_release,
        "held_until": status.held_until,
        "wrong_passwords": context.warning_log.counts.get(WRONG_PASSWORD, 0),
        "wrong_tokens": context.warning_log.counts.get(WRONG_TOKEN, 0),
        "members": [
            {
                "name": member.name,
                "address": str(member.address),
                "incarnation": member.incarnation,
                "leader": member.leader,
                "reachable": member.reachable,
                "part": member.part,
            }
            for member in status.members
        ],
    }
    details, reports = context.status_details(), {}
    if (status.cluster_id is None or status.leader is None) and details.not_ready_reason is not None:
        content["waiting_for"] = details.not_ready_reason
    if details.other_cluster_addresses:
        content["other_cluster_addresses"] = details.other_cluster_addresses
    if details.differing_members or details.quarantined:
        content |= {"differing_members": details.differing_members, "quarantined": details.quarantined}
    if (autopilot := details.autopilot) is not None:
        content["autopilot"] = autopilot_json(autopilot)
        with trio.move_on_after(STATUS_REPORT_TIMEOUT_S):
            reports = await fetch_member_reports(context)
        content["failures_tolerated"] = status.failures_tolerated(reports)
    if full := {*details.full_members, *[name for name, report in reports.items() if report.full]}:
        content["full_members"] = sorted(full)
    if indexes := describe_indexes(context, request):
        content["indexes"] = indexes
    return json_response(200, content)


async def get_whoami(_context: ServerContext, request: Request) -> Response:
    """Describe the client's credential: its name, its role, and its buckets if it is limited to some."""
    request.query.reject_unknown()
    permissions = request.permissions
    buckets = None if permissions.buckets is None else sorted(bucket.decode() for bucket in permissions.buckets)
    return json_response(200, {"name": permissions.name or None, "role": str(permissions.role), "buckets": buckets})


async def get_health(context: ServerContext, _request: Request) -> Response:
    """Answer the liveness probe: succeed whenever the process responds, unless a later instance has fenced it."""
    _check_not_fenced(context)
    return json_response(200, {"status": "ok"})


async def get_ready(context: ServerContext, _request: Request) -> Response:
    """Answer the readiness probe: succeed if the node can complete a linearizable read, or applies a long command."""
    with trio.move_on_after(READY_TIMEOUT_S) as timeout, suppress(Fenced):
        await context.admin.wait_ready()
    _check_not_fenced(context)
    # All members apply a long command at once, so a failure would take the whole cluster out of service.
    if not timeout.cancelled_caught or context.is_ready_but_delayed():
        return json_response(200, {"status": "ok"})
    detail = f"this node is not ready to serve requests: it is waiting for {_public_obstacle(context)}"
    raise HttpProblem(503, "not-ready", detail, headers=[(b"Retry-After", RETRY_AFTER)])


def _check_not_fenced(context: ServerContext) -> None:
    if context.is_fenced():
        raise HttpProblem(503, "not-ready", "this node is fenced: a later instance has started from its backups")


def _public_obstacle(context: ServerContext) -> str:
    """Return why the node is not ready, without the names and addresses that a client needs credentials for."""
    status, details = context.admin.status(), context.status_details()
    if details.quarantined:
        return "a snapshot, because its state differs from the majority's"
    if not status.members:
        kinds = (kind for phrase, kind in JOIN_OBSTACLES if phrase in (details.not_ready_reason or ""))
        return next(kinds, "other nodes, to form or join a cluster")
    if status.leader is None:
        remedy = ". If most have lost their disks, run huton recover" if status.failures_tolerated() < 0 else ""
        return f"a leader, which needs a majority of the voters{remedy}"
    if details.autopilot is not None and details.autopilot.waiting_for:
        return details.autopilot.waiting_for
    if status.name in details.full_members:
        return "space to store the latest writes, because its disk or quota is full"
    return "a reply from the leader"


PROBE_PATHS: Final = (b"/health", b"/ready")
"""The paths of the health checks, which are served without checking the bearer token or the ``Host`` header.

Load balancers cannot satisfy those two checks, and the responses contain no stored data.
"""

ROUTES: Final[Sequence[Route]] = (
    Route((b"health",), {b"GET": get_health}),
    Route((b"ready",), {b"GET": get_ready}),
    Route((b"metrics",), {b"GET": get_metrics}),
    Route((b"v1", b"buckets"), {b"GET": list_buckets}),
    Route((b"v1", b"buckets", None, b"keys"), {b"GET": list_keys, b"PUT": put_keys}),
    Route((b"v1", b"buckets", None, b"keys", None), {b"DELETE": delete_key, b"GET": get_key, b"PUT": put_key}),
    Route((b"v1", b"buckets", None, b"keys", None, b"elements"), {b"GET": list_elements}),
    Route((b"v1", b"buckets", None, b"elements"), {b"PUT": put_elements}),
    Route((b"v1", b"buckets", None, b"commands"), {b"PUT": put_commands}),
    Route((b"v1", b"buckets", None, b"usage"), {b"GET": get_usage}),
    Route((b"v1", b"buckets", None, b"size-limit"), {b"DELETE": delete_size_limit, b"PUT": put_size_limit}),
    Route((b"v1", b"transaction"), {b"PUT": put_transaction}),
    Route((b"v1", b"locks"), {b"GET": list_locks}),
    Route((b"v1", b"locks", None), {b"DELETE": delete_lock, b"GET": describe_lock, b"PUT": put_lock}),
    Route((b"v1", b"queues"), {b"GET": list_queues}),
    Route((b"v1", b"queues", None), {b"DELETE": purge_queue, b"GET": describe_queue}),
    Route((b"v1", b"queues", None, b"dead"), {b"DELETE": delete_dead_jobs, b"GET": list_dead_jobs}),
    Route((b"v1", b"queues", None, b"dead", b"retry"), {b"PUT": retry_dead_jobs}),
    Route((b"v1", b"queues", None, b"jobs", None), {b"DELETE": delete_job, b"GET": describe_job}),
    Route((b"v1", b"queues", None, b"jobs", None, b"retry"), {b"PUT": retry_job}),
    Route((b"v1", b"tasks"), {b"GET": get_run_counts}),
    Route((b"v1", b"buckets", None, b"runs"), {b"GET": list_runs}),
    Route((b"v1", b"buckets", None, b"runs", b"retry"), {b"PUT": retry_runs}),
    Route((b"v1", b"buckets", None, b"runs", b"cancel"), {b"PUT": cancel_runs}),
    Route((b"v1", b"buckets", None, b"runs", b"delete"), {b"PUT": delete_runs}),
    Route((b"v1", b"buckets", None, b"runs", None), {b"GET": describe_run}),
    Route((b"v1", b"buckets", None, b"runs", None, b"events"), {b"PUT": send_event}),
    Route((b"v1", b"buckets", None, b"workers"), {b"GET": list_workers}),
    Route((b"v1", b"buckets", None, b"schedules"), {b"GET": list_schedules}),
    Route((b"v1", b"buckets", None, b"task-limits"), {b"GET": list_limits}),
    Route((b"v1", b"buckets", None, b"watch"), {b"GET": watch_keys}),
    Route((b"v1", b"backup"), {b"GET": get_backup}),
    Route((b"v1", b"status"), {b"GET": get_status}),
    Route((b"v1", b"whoami"), {b"GET": get_whoami}),
    Route((b"v1", b"browse"), {b"GET": browse}),
    Route((b"v1", b"overview"), {b"GET": get_overview}),
    Route((b"v1", b"members"), {b"GET": get_members, b"PUT": add_member}),
    Route((b"v1", b"members", None), {b"DELETE": remove_member}),
    Route((b"v1", b"members", None, b"vote"), {b"PUT": promote_member}),
    Route((b"v1", b"members", None, b"compaction"), {b"PUT": compact_member}),
    Route((b"v1", b"leader"), {b"PUT": transfer_leadership}),
    Route((b"v1", b"verification"), {b"PUT": verify_members}),
)

ROUTE_NAMES: Final[Mapping[RouteHandler, str]] = {
    handler: (method + b" /" + b"/".join(part or b"*" for part in route.path)).decode()
    for route in ROUTES
    for method, handler in route.methods.items()
}
"""The name under which the access policy knows each handler's route, such as ``GET /v1/locks/*``."""

assert len(ROUTE_NAMES) == sum(len(route.methods) for route in ROUTES), "each route needs its own handler"
