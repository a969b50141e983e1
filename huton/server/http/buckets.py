"""HTTP endpoints that report a bucket's usage, and set or remove its size limit."""

from __future__ import annotations

import attrs

from huton.api.backend import linearizable_state, submit
from huton.api.server_context import ServerContext
from huton.kv.buckets import SetSizeLimit, bucket_usage
from huton.kv.limits import INTEGER_MAX, check_bucket_name, check_size_limit
from huton.kv.results import ChangeResult
from huton.server.http.messages import HttpProblem, Request, Response, json_response

__all__ = ["delete_size_limit", "get_usage", "put_size_limit"]


async def get_usage(context: ServerContext, request: Request) -> Response:
    request.query.reject_unknown()
    bucket = check_bucket_name(request.path_parameters[0])
    return json_response(200, attrs.asdict(bucket_usage(await linearizable_state(context.backend), bucket)))


async def put_size_limit(context: ServerContext, request: Request) -> Response:
    limit = request.query.pop_int("bytes", default=0, maximum=INTEGER_MAX)
    request.query.reject_unknown()
    if not limit:
        raise HttpProblem(400, "bad-query", "the parameter bytes is required: the size limit, a positive integer")
    return await _set_size_limit(context, request, limit)


async def delete_size_limit(context: ServerContext, request: Request) -> Response:
    request.query.reject_unknown()
    return await _set_size_limit(context, request, None)


async def _set_size_limit(context: ServerContext, request: Request, limit: int | None) -> Response:
    command = SetSizeLimit(check_bucket_name(request.path_parameters[0]), check_size_limit(limit))
    await submit(context.backend, command, ChangeResult)
    return Response(204)
