"""HTTP endpoints that list the buckets and indexes, report a bucket's usage, and set or remove its size limit."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge
from itertools import groupby, islice
from typing import Final

import attrs

from huton._runtime.backend.server_context import ServerContext
from huton._runtime.backend.submit import linearizable_state, submit
from huton._server.http.messages import HttpProblem, Request, Response, json_response
from huton._util.text import bytes_to_json_field
from huton.core.kv.buckets import SetSizeLimit, bucket_usage
from huton.core.kv.indexes.state import all_indexes
from huton.core.kv.keyspace import bucket_key, count_keys, prefix_end
from huton.core.kv.limits import INTEGER_MAX, check_bucket_name, check_size_limit
from huton.core.kv.results import ChangeResult
from huton.core.kv.size_limit import account_key, read_account
from huton.core.statemachine import StateReader
from huton.errors import RequestError, StorageError

PAGE_BUCKETS: Final = 1_000
"""The maximum number of buckets or indexes in one response."""


async def list_buckets(context: ServerContext, request: Request) -> Response:
    """List the buckets that have keys or a size limit, and that the client may use."""
    after = request.query.pop_bytes("after")
    request.query.reject_unknown()
    start = b"" if after is None else check_bucket_name(after) + b"\0"
    state, allowed = await linearizable_state(context.backend), request.permissions.buckets
    names = _stored_names(state, start) if allowed is None else (name for name in sorted(allowed) if name >= start)
    page = list(
        islice((name for name in names if count_keys(state, name) or read_account(state, name)), PAGE_BUCKETS + 1)
    )
    buckets = [
        {**bytes_to_json_field("name", name), **attrs.asdict(bucket_usage(state, name))} for name in page[:PAGE_BUCKETS]
    ]
    return json_response(200, {"buckets": buckets, "more": len(page) > PAGE_BUCKETS})


def _stored_names(state: StateReader, start: bytes) -> Iterator[bytes]:
    """Yield the names from *start* onward that have a bucket record or a size account, in byte order."""
    scans = [
        (state_key[1:] for state_key, _ in state.scan(key_of(start), prefix_end(key_of(b""))))
        for key_of in (bucket_key, account_key)
    ]
    return (name for name, _ in groupby(merge(*scans)))


def describe_indexes(context: ServerContext, request: Request) -> list[dict[str, object]]:
    """Describe the first indexes that the client may know, as this node has them. An error's message may quote keys."""
    try:
        state, allowed = context.backend.state(), request.permissions.buckets
        known = ((bucket, index) for bucket, index in all_indexes(state) if allowed is None or bucket in allowed)
        return [
            {
                **bytes_to_json_field("bucket", bucket),
                "fields": [field.names[0].decode(errors="replace") for field in index.definition.fields],
                "unique": index.definition.is_unique,
                "state": "failed" if index.failure else "building" if index.is_building else "ready",
                "scanned": index.scanned if index.is_building else None,
                "keys": count_keys(state, bucket),
                "error": index.failure[0] if index.failure else None,
            }
            for bucket, index in islice(known, PAGE_BUCKETS)
        ]
    except RequestError, StorageError:  # The rest of the status says why the state is unavailable.
        return []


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
