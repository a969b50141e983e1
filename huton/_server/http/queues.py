"""HTTP endpoints for the operators of work queues: counts, dead jobs, retries and deletions."""

from __future__ import annotations

import re

import msgspec

from huton._runtime.backend.replica_backend import ReplicaBackend
from huton._runtime.backend.server_context import ServerContext
from huton._runtime.backend.submit import linearizable_state, submit
from huton._runtime.runs.admin import changes
from huton._server.http.messages import HttpProblem, Request, Response, json_response
from huton._util.text import bytes_to_json_field
from huton.core.kv.limits import INTEGER_MAX
from huton.core.kv.queues import reads
from huton.core.kv.queues.commands import DeleteDeadJobs, DeleteJobs, ReviveDeadJobs, ReviveJobs
from huton.core.kv.queues.fields import BATCH_JOBS_MAX, JOB_BYTES_MAX, QUEUE_NAME_BYTES_MAX
from huton.core.kv.queues.reads import JobInfo, QueueCounts
from huton.core.kv.queues.state import read_queue
from huton.core.kv.results import JobsResult
from huton.core.statemachine import StateReader
from huton.errors import InvalidRequest


async def list_queues(context: ServerContext, request: Request) -> Response:
    """List the queues that the client may use, with their counts."""
    after = request.query.pop_bytes("after")
    request.query.reject_unknown()
    after = b"" if after is None else _check_name(after)
    state, prefixes = await linearizable_state(context.backend), request.permissions.name_prefixes
    page, more = reads.list_queues(state, context.backend.cluster_time, after, BATCH_JOBS_MAX, prefixes)
    return json_response(200, {"queues": [queue_json(name, counts) for name, counts in page], "more": more})


async def describe_queue(context: ServerContext, request: Request) -> Response:
    name, state = await _find_queue(context, request)
    return json_response(200, queue_json(name, reads.queue_counts(state, name, context.backend.cluster_time)))


async def purge_queue(context: ServerContext, request: Request) -> Response:
    name, _ = await _find_queue(context, request)
    count = await changes.purge_queue(ReplicaBackend(context.backend), name, context.clock.utc() / 1e9)
    return json_response(200, {"deleted": count})


async def list_dead_jobs(context: ServerContext, request: Request) -> Response:
    after = _pop_after(request)
    limit = request.query.pop_int("limit", default=BATCH_JOBS_MAX, maximum=BATCH_JOBS_MAX)
    value_bytes = request.query.pop_int("value_bytes", default=JOB_BYTES_MAX, maximum=JOB_BYTES_MAX)
    name, state = await _find_queue(context, request)
    jobs, more = reads.dead_jobs(state, name, context.backend.cluster_time, after, limit, value_bytes=value_bytes)
    return json_response(200, {"jobs": [_job_json(job) for job in jobs], "more": more})


async def retry_dead_jobs(context: ServerContext, request: Request) -> Response:
    """Revive one batch of dead jobs."""
    after = _pop_after(request)
    name, _ = await _find_queue(context, request)
    result = await submit(context.backend, ReviveDeadJobs(name, after), JobsResult)
    return json_response(200, {"retried": result.count, "after": result.next_after or None})


async def delete_dead_jobs(context: ServerContext, request: Request) -> Response:
    """Delete one batch of dead jobs."""
    after = _pop_after(request)
    name, _ = await _find_queue(context, request)
    result = await submit(context.backend, DeleteDeadJobs(name, after), JobsResult)
    return json_response(200, {"deleted": result.count, "after": result.next_after or None})


async def describe_job(context: ServerContext, request: Request) -> Response:
    id = _job_id(request)
    name, state = await _find_queue(context, request)
    job = reads.get_job(state, name, context.backend.cluster_time, id)
    if job is None:
        raise HttpProblem(404, "not-found", f"the queue has no job {id}")
    return json_response(200, _job_json(job))


async def retry_job(context: ServerContext, request: Request) -> Response:
    id = _job_id(request)
    name, _ = await _find_queue(context, request)
    if not (await submit(context.backend, ReviveJobs(name, (id,)), JobsResult)).count:
        raise HttpProblem(404, "not-found", f"the queue has no dead job {id}")
    return Response(204)


async def delete_job(context: ServerContext, request: Request) -> Response:
    id = _job_id(request)
    name, _ = await _find_queue(context, request)
    if not (await submit(context.backend, DeleteJobs(name, (id,)), JobsResult)).count:
        raise HttpProblem(404, "not-found", f"the queue has no job {id}")
    return Response(204)


def queue_json(name: bytes, counts: QueueCounts) -> dict[str, object]:
    """Return the JSON form of a queue."""
    return {**bytes_to_json_field("name", name), **msgspec.structs.asdict(counts)}


def _job_json(job: JobInfo) -> dict[str, object]:
    return {
        "id": job.id,
        "state": job.state,
        **bytes_to_json_field("value", job.value),
        "size": job.size,
        **(bytes_to_json_field("key", job.key) if job.key else {"key": None}),
        "priority": job.priority,
        "attempts": job.attempts,
        "tries": job.tries,
        "reason": job.reason or None,
        "age": job.age,
        "state_age": job.state_age,
    }


async def _find_queue(context: ServerContext, request: Request) -> tuple[bytes, StateReader]:
    """Return the name of the queue in the request's path, and a current state that holds this queue.

    The handler must have consumed its query parameters.
    """
    request.query.reject_unknown()
    name = _check_name(request.path_parameters[0])
    state = await linearizable_state(context.backend)
    if read_queue(state, name) is None:
        raise HttpProblem(404, "not-found", "no such queue: it was never used, was purged, or was idle and deleted")
    return name, state


def _check_name(name: bytes) -> bytes:
    if not 0 < len(name) <= QUEUE_NAME_BYTES_MAX:
        raise InvalidRequest(f"expected a queue name of 1 to {QUEUE_NAME_BYTES_MAX} bytes, got {len(name)}")
    return name


def _job_id(request: Request) -> int:
    text = request.path_parameters[1]
    if not re.fullmatch(rb"[0-9]{1,18}", text):
        raise InvalidRequest("expected a job id of 1 to 18 digits")
    return int(text)


def _pop_after(request: Request) -> int:
    return request.query.pop_int("after", default=0, maximum=INTEGER_MAX)
