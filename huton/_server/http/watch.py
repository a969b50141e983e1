"""Stream the changes of a bucket as server-sent events, which browsers read with ``EventSource``.

    id: 1815                                                       the revision to resume from
    data: {"revision":1815,"reset":false,"complete":true,"changes":[{"kind":"set","key":"ada",...}]}

Each event holds one batch of changes. A browser that reconnects sends the last ``id`` that it received, and the stream
resumes from there. The stream ends when this member loses contact with its cluster.
"""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator, Iterable
from math import inf
from typing import Final

import msgspec
import trio

from huton._runtime.backend.changes import KEEP_ALIVE_NS, Batch, Change, check_cluster_id
from huton._runtime.backend.server_context import ServerContext
from huton._runtime.backend.waiting.watch_cursor import WatchCursor
from huton._server.common.reply_budget import get_reply_budget
from huton._server.http.messages import HttpProblem, Request, Response
from huton._util.text import bytes_to_json_field
from huton.core.kv.commands import check_bucket_name, check_range, check_revision
from huton.errors import NoLeader, Overloaded

KEEP_ALIVE_INTERVAL_S: Final = KEEP_ALIVE_NS / 1e9
"""An idle stream sends a keep-alive at this interval, so that both sides detect a dead connection."""

RETRY_FIELD: Final = b"retry: 1000\n\n"
"""Sets the reconnection delay of an ``EventSource``, in milliseconds."""

EVENT_STREAM_HEADERS: Final = (
    (b"Content-Type", b"text/event-stream"),
    (b"X-Content-Type-Options", b"nosniff"),
    # Stop nginx from buffering the events.
    (b"X-Accel-Buffering", b"no"),
)


async def watch_keys(context: ServerContext, request: Request) -> Response:
    (name,) = request.path_parameters
    query = request.query
    prefix, since = query.pop_bytes("prefix") or b"", query.pop_bytes("since")
    previous, given_id = query.pop_bool("previous"), query.pop_bytes("cluster_id")
    query.reject_unknown()
    # Last-Event-ID from a reconnecting browser is more recent than the since parameter in its URL.
    last = next((value for header, value in request.headers if header == b"last-event-id"), since)
    if last is not None and not re.fullmatch(rb"[0-9]{1,19}", last):
        raise HttpProblem(400, "bad-query", "the parameter since or the header Last-Event-ID must be a revision number")
    check_range(prefix, None, None, None)
    revision = check_revision(int(last or 0))
    cluster_id = check_cluster_id(None if given_id is None else given_id.decode("latin-1"))
    bucket = check_bucket_name(name)
    cursor = WatchCursor(
        context.backend, bucket, prefix, revision, previous=previous, cluster_id=cluster_id, stream=True
    )
    is_browser = is_event_source(request.headers)
    events = _stream_events(cursor, context, send_retry=is_browser)
    try:
        # Open the watch before sending the headers, so that a failure gets an error status.
        local_cluster_id = await anext(events)
    except (NoLeader, Overloaded) as error:
        if not is_browser:
            raise
        return retry_later_response(str(error))
    return Response(200, (*EVENT_STREAM_HEADERS, (b"X-Huton-Cluster-Id", local_cluster_id)), events)


def is_event_source(headers: Iterable[tuple[bytes, bytes]]) -> bool:
    """Return whether a request with these *headers* comes from an ``EventSource``."""
    return any(
        name == b"last-event-id" or (name == b"accept" and b"text/event-stream" in value.lower())
        for name, value in headers
    )


def retry_later_response(reason: str) -> Response:
    """Return a 200 response that makes a browser's ``EventSource`` reconnect later.

    The server sends this response instead of a 503, because an ``EventSource`` reconnects only after status 200.
    """
    # On a new connection, a load balancer can choose another member.
    headers = (*EVENT_STREAM_HEADERS, (b"Connection", b"close"))
    return Response(200, headers, b": %b\n%b" % (" ".join(reason.split()).encode(errors="replace"), RETRY_FIELD))


async def _stream_events(cursor: WatchCursor, context: ServerContext, *, send_retry: bool) -> AsyncGenerator[bytes]:
    """Open the watch *cursor*, and yield its changes as server-sent events.

    The first item is not an event but the cluster id. It tells the caller that the watch has opened. Each event is
    built only after the previous event has been sent.
    """
    await cursor.open()
    try:
        yield (context.backend.watchers.cluster_id or "").encode()
        if send_retry:
            yield RETRY_FIELD
        while True:
            yield await _next_event(cursor, context)
    except NoLeader as error:
        # The status has already been sent. The client gets the error when it reconnects.
        raise trio.BrokenResourceError(str(error)) from error
    finally:
        cursor.close()


async def _next_event(cursor: WatchCursor, context: ServerContext) -> bytes:
    """Return the next batch of changes as a server-sent event.

    If nothing changes for ``KEEP_ALIVE_INTERVAL_S``, return a keep-alive instead.
    """
    with trio.move_on_after(KEEP_ALIVE_INTERVAL_S):
        while True:
            # A slow client holds one batch in memory, and the reply budget limits the total.
            await get_reply_budget().wait_for_space()
            batch = cursor.next_batch()
            if batch is not None:
                return _format_event(batch)
            await context.backend.wait_for_wakeup(cursor.watcher)
    return b":\n\n"


def _format_event(batch: Batch[bytes]) -> bytes:
    if not (batch.changes or batch.reset):
        # An event without data calls no listener in the browser, but advances its resume position.
        return b"id: %d\n\n" % batch.revision
    content = {
        "revision": batch.revision,
        "reset": batch.reset,
        "complete": batch.complete,
        "changes": [_change_json(change) for change in batch.changes],
    }
    return b"id: %d\ndata: %b\n\n" % (batch.revision, msgspec.json.encode(content))


def _change_json(change: Change[bytes]) -> dict[str, object]:
    found: dict[str, object] = {"kind": change.kind}
    if change.key:
        found |= bytes_to_json_field("key", change.key)
    if change.value is not None:
        found |= bytes_to_json_field("value", change.value)
    if change.type is not None:
        found |= {"type": change.type, "length": change.length}
    if change.value is not None or change.type is not None:
        found |= {"mod_revision": change.mod_revision, "ttl": None if change.ttl == inf else change.ttl}
    if change.previous is not None:
        found |= bytes_to_json_field("previous", change.previous)
    return found
