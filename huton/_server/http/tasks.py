"""HTTP endpoints for the operators of tasks: counts, runs, workers, schedules and limits, and changes to runs."""

from __future__ import annotations

import json
from typing import Final

from huton._runtime.backend.server_context import ServerContext
from huton._runtime.backend.submit import linearizable_state
from huton._runtime.runs import trees
from huton._runtime.runs.admin import limits, reads, workers
from huton._runtime.runs.admin.local_runs import LocalRuns
from huton._runtime.runs.records import RUN_ID, STATUSES, Step
from huton._server.http.messages import HttpProblem, Request, Response, json_response
from huton._util.text import quote_bytes
from huton.core.kv.commands import check_bucket_name
from huton.errors import InvalidRequest

PAGE_RUNS_MAX: Final = 1_000

COUNT_LIMIT: Final = 10_000
COUNT_LIMIT_MAX: Final = 1_000_000
"""Counting reads an index, so it stops: early for the metrics and the status page, and later on request."""

PAGE_RUNS: Final = 50
"""The default length of a page, and the most runs that one request changes."""

EVENT_NAME_BYTES_MAX: Final = 200
EVENT_DEPTH_MAX: Final = 100
"""An event may be nested this deeply, so that every worker can decode its record."""


async def local_run_counts(context: ServerContext, request: Request, limit: int = COUNT_LIMIT) -> list[reads.RunCounts]:
    """Return the counts that the client may see. They come from this node's copy, so they need no quorum."""
    return await reads.count_runs(context.backend.state, request.permissions, _now(context), limit)


async def get_run_counts(context: ServerContext, request: Request) -> Response:
    limit = request.query.pop_int("limit", default=COUNT_LIMIT_MAX, maximum=COUNT_LIMIT_MAX)
    await _prepare_read(context, request)
    return json_response(200, {"buckets": await local_run_counts(context, request, limit)})


async def list_runs(context: ServerContext, request: Request) -> Response:
    bucket, query = _bucket(request), request.query
    status, task, cursor = query.pop_bytes("status"), query.pop_bytes("task"), query.pop_bytes("cursor")
    overdue, limit = query.pop_bool("overdue"), query.pop_int("limit", default=PAGE_RUNS, maximum=PAGE_RUNS_MAX)
    key, is_grouped = query.pop_bytes("key"), query.pop_bool("group")
    limit_name, limit_key = _limit_filters(request)
    statuses = STATUSES if status is None else list(dict.fromkeys(_text(status).split(",")))
    if unknown := [each for each in statuses if each not in STATUSES]:
        raise InvalidRequest(f"expected one of the statuses {', '.join(STATUSES)}, got {unknown[0]!r:.50}")
    if cursor is not None and not reads.INDEX_KEY.fullmatch(cursor):
        raise InvalidRequest("expected the cursor of an earlier page")
    await _prepare_read(context, request)
    runs, cursor = reads.list_runs(
        context.backend.state(),
        bucket,
        _now(context),
        statuses=statuses,
        task=None if task is None else _text(task),
        key=None if key is None else _text(key),
        limit_name=limit_name,
        limit_key=limit_key,
        overdue=overdue,
        cursor=cursor,
        limit=limit,
    )
    if is_grouped:
        runs = reads.group_runs(context.backend.state(), bucket, runs, _now(context))
    return json_response(200, {"runs": runs, "cursor": cursor and cursor.decode()})


async def list_workers(context: ServerContext, request: Request) -> Response:
    bucket = _bucket(request)
    request.query.reject_unknown()
    found = await workers.list_workers(context.backend, bucket)
    unserved = await workers.find_unserved_queues(context.backend, [bucket])
    paused = reads.list_paused_queues(context.backend.state(), bucket)
    return json_response(200, {"workers": found, "unserved": unserved, "paused": paused})


async def list_schedules(context: ServerContext, request: Request) -> Response:
    bucket = _bucket(request)
    await _prepare_read(context, request)
    return json_response(200, {"schedules": reads.list_schedules(context.backend.state(), bucket, _now(context))})


async def list_limits(context: ServerContext, request: Request) -> Response:
    bucket, (name, key) = _bucket(request), _limit_filters(request)
    await _prepare_read(context, request)
    return json_response(200, {"limits": limits.list_limits(context.backend.state(), bucket, name, key)})


async def describe_run(context: ServerContext, request: Request) -> Response:
    bucket, run_id = _bucket(request), _run_id(request.path_parameters[1])
    await _prepare_read(context, request)
    try:
        run = await reads.describe_run(context.backend.state, bucket, run_id, _now(context))
    except ValueError as error:
        raise InvalidRequest(f"a record of the run {run_id} is damaged: {error!s:.300}") from error
    if run is None:
        raise HttpProblem(404, "not-found", "no such run: its retention may have ended")
    return json_response(200, run)


async def retry_runs(context: ServerContext, request: Request) -> Response:
    skip_handled, force = request.query.pop_bool("skip_handled"), request.query.pop_bool("force")
    ids = await trees.retry(_runs(context, request), _ids(request), skip_handled=skip_handled, force=force)
    return json_response(200, {"ids": ids})


async def cancel_runs(context: ServerContext, request: Request) -> Response:
    return json_response(200, {"ids": await trees.cancel(_runs(context, request), _ids(request))})


async def delete_runs(context: ServerContext, request: Request) -> Response:
    return json_response(200, {"ids": await trees.delete(_runs(context, request), _ids(request))})


async def send_event(context: ServerContext, request: Request) -> Response:
    run_id, name = _run_id(request.path_parameters[1]), _text(request.query.pop_bytes("name") or b"")
    request.query.reject_unknown()
    if not (name.isprintable() and 0 < len(name.encode()) <= EVENT_NAME_BYTES_MAX):
        raise InvalidRequest(
            f"expected an event's name of 1 to {EVENT_NAME_BYTES_MAX} printable bytes, got {name!r:.50}"
        )
    step = Step(kind="event", name=name, at=_now(context), value=_event_value(request.body))
    if (is_saved := await _runs(context, request).transact(lambda store: store.deliver(run_id, step))) is None:
        raise HttpProblem(404, "not-found", "no such run: its retention may have ended")
    return json_response(200, {"sent": is_saved})


def _event_value(body: bytes) -> object:
    try:
        value = json.loads(body or b"null")
    except (ValueError, RecursionError) as error:
        raise InvalidRequest(f"expected the event's value as JSON, got {quote_bytes(body[:50])}: {error}") from None
    level = [value]
    for _ in range(EVENT_DEPTH_MAX):
        containers = [
            each.values() if isinstance(each, dict) else each for each in level if isinstance(each, dict | list)
        ]
        level = [item for each in containers for item in each]
    if level:
        raise InvalidRequest(f"expected the event's value to be nested at most {EVENT_DEPTH_MAX} levels deep")
    return value


def _runs(context: ServerContext, request: Request) -> LocalRuns:
    return LocalRuns(context.backend, _bucket(request), _now(context))


async def _prepare_read(context: ServerContext, request: Request) -> None:
    """Wait until this node's copy is current, unless the client accepts a stale one."""
    is_local = request.query.pop_bool("local")
    request.query.reject_unknown()
    if not is_local:
        await linearizable_state(context.backend)


def _now(context: ServerContext) -> float:
    return context.clock.utc() / 1e9


def _bucket(request: Request) -> str:
    return _text(check_bucket_name(request.path_parameters[0]))


def _limit_filters(request: Request) -> list[str | None]:
    return [None if each is None else _text(each) for each in map(request.query.pop_bytes, ("limit_name", "limit_key"))]


def _ids(request: Request) -> list[str]:
    ids = (request.query.pop_bytes("ids") or b"").split(b",")
    request.query.reject_unknown()
    if len(ids) > PAGE_RUNS:
        raise InvalidRequest(f"expected 1 to {PAGE_RUNS} ids, got {len(ids)}")
    return [_run_id(each) for each in ids]


def _run_id(data: bytes) -> str:
    if not RUN_ID.fullmatch(_text(data)):
        raise InvalidRequest(f"expected a run's id of 32 hexadecimal digits, got {quote_bytes(data):.50}")
    return data.decode()


def _text(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise InvalidRequest(f"expected UTF-8 text, got {data[:50]!r}") from None
