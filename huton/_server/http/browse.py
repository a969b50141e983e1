"""``GET /v1/browse``: one page of buckets or keys for the status page, sent again whenever it may have changed.

An ordinary watch would first send the whole bucket, and then every change. This stream uses a watch only to learn when
to read the page again, so its cost depends neither on the size of the bucket nor on the rate of writes. It reads the
local copy, and therefore works without a quorum.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from functools import partial
from typing import Final

import attrs
import msgspec
import trio

from huton._runtime.backend.server_context import ServerContext
from huton._server.common.reply_budget import get_reply_budget
from huton._server.http.elements import ADD_COMMANDS, Cursor, Element, pop_cursor, read_elements
from huton._server.http.messages import Request, Response
from huton._server.http.watch import EVENT_STREAM_HEADERS
from huton._util.stored_patches import has_patch
from huton.core.access.policy import READ_BUCKET, Role
from huton.core.kv.buckets import scan_bucket_counts
from huton.core.kv.commands import check_bucket_name, check_key, check_range
from huton.core.kv.keyspace import (
    TYPE_NAMES,
    count_keys,
    get_record,
    is_expired,
    record_expiry,
    record_kind,
    record_length,
    record_revisions,
    record_value,
    remaining_ns,
    scan_with_expired,
    value_size,
)
from huton.core.statemachine import StateReader
from huton.errors import CorruptRecord, RequestError

PAGE_ENTRIES: Final = 50
PAGE_BYTES: Final = 4 << 20
"""A page ends after ``PAGE_ENTRIES`` entries, or once values of ``PAGE_BYTES`` bytes have been read for it."""

PAGE_ELEMENTS: Final = 20
"""The most elements of the selected collection that a page contains."""

PREVIEW_BYTES: Final = 100
SELECTED_BYTES: Final = 64 << 10
"""How much of each listed value is sent, and how much of the selected key's value."""

INTERVAL_S_MIN: Final = 0.25
INTERVAL_S_MAX: Final = 2.0
"""The bounds on the time between two pages. Without changes, a new page updates the TTLs and serves as a keep-alive."""


@attrs.frozen
class _Place:
    """What the viewer is looking at: the keys of *bucket*, or the list of buckets if *bucket* is None.

    Attributes:
        prefix, start: the page lists the names with this prefix, from *start* onward.
        key: the selected key, if any.
        cursor: where the page of the selected key's elements starts.
        is_visible: tells whether the viewer may see a bucket.
    """

    bucket: bytes | None
    prefix: bytes
    start: bytes
    key: bytes | None
    cursor: Cursor
    is_visible: Callable[[bytes], bool]


async def browse(context: ServerContext, request: Request) -> Response:
    query = request.query
    bucket, key = query.pop_bytes("bucket"), query.pop_bytes("key")
    prefix, start = query.pop_bytes("prefix") or b"", query.pop_bytes("start") or b""
    cursor = pop_cursor(query)
    query.reject_unknown()
    check_range(prefix, start, None, None)
    place = _Place(
        None if bucket is None else check_bucket_name(bucket),
        prefix,
        start,
        None if key is None else check_key(key),
        cursor,
        partial(request.permissions.allows, Role.READ),
    )
    if bucket is not None:
        request.permissions.check(READ_BUCKET, "browsing", bucket)
    context.backend.state()  # A node without data fails here, with an error status.
    return Response(200, EVENT_STREAM_HEADERS, _stream_pages(context, place))


async def _stream_pages(context: ServerContext, place: _Place) -> AsyncGenerator[bytes]:
    backend = context.backend
    try:
        watchers = backend.watchers
        watcher = None if place.bucket is None else watchers.add(place.bucket, place.prefix)
        try:
            while True:
                await get_reply_budget().wait_for_space()
                if watcher is not None:
                    watcher.reset()
                yield b"data: %b\n\n" % msgspec.json.encode(_read_page(backend.state(), backend.cluster_time, place))
                with trio.move_on_after(INTERVAL_S_MAX):
                    await trio.sleep(INTERVAL_S_MIN)
                    if watcher is None:
                        await trio.sleep_forever()
                    await backend.wait_for_wakeup(watcher)
        finally:
            if watcher is not None:
                watchers.remove(watcher)
    except (RequestError, CorruptRecord) as error:
        # The status has already been sent. The page gets the error when it reconnects.
        raise trio.BrokenResourceError(str(error)) from error


def _read_page(state: StateReader, now: int, place: _Place) -> dict[str, object]:
    """Return the page's entries, and in ``next`` the start of the next page. All bytes are encoded as Base64."""
    entries: list[dict[str, object]] = []
    page: dict[str, object] = {"entries": entries, "next": None}
    if place.bucket is None:
        for name, count in scan_bucket_counts(state, place.prefix, place.start):
            if not place.is_visible(name):
                continue
            if len(entries) == PAGE_ENTRIES:
                return page | {"next": name}
            entries.append({"key": name, "keys": count})
        return page
    page["keys"] = count_keys(state, place.bucket)
    if place.key is not None and (selected := get_record(state, place.bucket, place.key)) is not None:
        entry = page["selected"] = _entry_json(place.key, selected, now, SELECTED_BYTES)
        if not record_kind(selected) and has_patch(record_value(selected)):
            entry["has_patch"] = True
        if entry.get("type") in ADD_COMMANDS:
            elements, entry["cursor"] = read_elements(state, selected, place.cursor, PAGE_ELEMENTS)
            entry["elements"] = [_element_json(element) for element in elements]
    size = 0
    for number, (key, record) in enumerate(scan_with_expired(state, place.bucket, place.prefix, place.start)):
        if number == PAGE_ENTRIES or size >= PAGE_BYTES:
            return page | {"next": key}
        size += len(record)
        if not is_expired(record, state.cluster_time):
            entries.append(_entry_json(key, record, now, PREVIEW_BYTES))
    return page


def _element_json(element: Element) -> dict[str, object]:
    """Return *element*, with the beginning and the size of its member and of its value."""
    fields = b", ".join([b"%b=%b" % field for field in element.fields or ()])
    fields = fields.decode(errors="backslashreplace").encode()  # One binary field must not hide the others.
    parts = {"member": element.member, "value": fields or element.value}
    previews = {
        name: {"value": data[:PREVIEW_BYTES], "size": len(data)} for name, data in parts.items() if data is not None
    }
    return {**previews, **element.position_json()}


def _entry_json(key: bytes, record: bytes, now: int, value_bytes_max: int) -> dict[str, object]:
    kind, expiry = record_kind(record), record_expiry(record)
    create_revision, mod_revision, version = record_revisions(record)
    return {
        "key": key,
        **(
            {"type": TYPE_NAMES[kind], "length": record_length(record)}
            if kind
            else {"value": record_value(record)[:value_bytes_max]}
        ),
        "size": value_size(record),
        "create_revision": create_revision,
        "mod_revision": mod_revision,
        "version": version,
        "ttl": remaining_ns(expiry, now) / 1e9 if expiry else None,
    }
