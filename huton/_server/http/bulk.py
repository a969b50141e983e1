"""Bulk endpoints: list keys page by page, and write many keys from JSON Lines."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import Final

import msgspec
import trio

from huton._runtime.backend.server_context import ServerContext
from huton._runtime.backend.submit import WriteBackend, put, submit_transaction
from huton._runtime.backend.ttl import ttl_ns
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.eventloop.slices import TaskRunner
from huton._server.common.paging import KeyRange, read_page
from huton._server.common.reply_budget import get_reply_budget
from huton._server.http.messages import HttpProblem, Request, Response, json_response
from huton._util.pacing import pace, paced
from huton._util.text import bytes_to_json_field, pair_to_json_fields
from huton.core.kv.commands import (
    KEYS_MAX,
    SetWithOptions,
    TransactionCommand,
    check_bucket_name,
    check_items,
    encode_command,
)
from huton.core.kv.entry import KeyValue
from huton.core.kv.keyspace import get_record, value_size
from huton.core.kv.trees.pages import LAST_NUMBER_KEY
from huton.core.statemachine import StateReader
from huton.errors import InvalidRequest, OutcomeUnknown, RequestError

LIMIT_DEFAULT: Final = 1_000
"""Default number of keys per page."""
LIMIT_MAX: Final = 10_000
"""Maximum number of keys per page."""


async def list_keys(context: ServerContext, request: Request) -> Response:
    (name,) = request.path_parameters
    query = request.query
    key_range = KeyRange(
        prefix=query.pop_bytes("prefix") or b"",
        start=query.pop_bytes("start"),
        stop=query.pop_bytes("stop"),
        reverse=query.pop_bool("reverse"),
        # Clients that were written for strings expect a value in each entry.
        strings_only=not query.pop_bool("collections"),
    )
    after = query.pop_bytes("after")
    if after is not None:
        key_range = key_range.after(after)
    limit = query.pop_int("limit", default=LIMIT_DEFAULT, maximum=LIMIT_MAX)
    local = query.pop_bool("local")
    query.reject_unknown()
    page = await read_page(context.backend, check_bucket_name(name), key_range, limit, get_reply_budget(), local=local)
    state = context.backend.state()  # The page was read from this state, without an ``await`` since.
    content = {"entries": [entry_json(state, name, entry) for entry in page.entries], "more": page.has_more}
    if not key_range.strings_only:
        content["collections_used"] = state.get(LAST_NUMBER_KEY) is not None
    return json_response(200, content)


def entry_json(state: StateReader, bucket: bytes, entry: KeyValue) -> dict[str, object]:
    """Return *entry*, which was read from *bucket* in *state*, as JSON. A collection is described, without elements."""
    record = None if entry.length is None else get_record(state, bucket, entry.key)
    fields: dict[str, object]
    if record is None:
        fields = pair_to_json_fields(entry.key, entry.value)
    else:
        description = {"type": entry.type, "length": entry.length, "size": value_size(record)}
        fields = {**bytes_to_json_field("key", entry.key), **description}
    fields["create_revision"] = entry.create_revision
    fields["mod_revision"] = entry.mod_revision
    fields["version"] = entry.version
    fields["ttl"] = None if entry.ttl == inf else entry.ttl
    return fields


# ---------------------------------------------------------------------- writing


class JsonEntry(msgspec.Struct, frozen=True):
    """One entry in a bulk write. It has the same format as an entry in a key listing; revision fields are ignored."""

    key: str | None = None
    key_base64: bytes | None = None
    value: str | None = None
    value_base64: bytes | None = None
    ttl: float | None = None

    @property
    def key_and_value(self) -> tuple[bytes | None, bytes | None]:
        """The entry's key and value, as bytes.

        Each is None if the entry omits it, or specifies it both as text and as base64.
        """
        return text_or_bytes(self.key, self.key_base64), text_or_bytes(self.value, self.value_base64)

    @property
    def ttl_ns(self) -> int | None:
        """The TTL in nanoseconds, or None if the key never expires."""
        return None if self.ttl is None else ttl_ns(self.ttl)


_ENTRY_DECODER: Final = msgspec.json.Decoder(JsonEntry)

_ItemsByTtl = dict[int | None, dict[bytes, bytes]]


async def put_keys(context: ServerContext, request: Request) -> Response:
    """Set the keys that the request body lists, in one atomic write."""
    (name,) = request.path_parameters
    request.query.reject_unknown()
    bucket, by_ttl = check_bucket_name(name), await TaskRunner().run(lambda: _parse_entries(request.body))
    backend, transaction = context.backend, None
    if len(by_ttl) > 1:
        for items in by_ttl.values():  # ``put`` validates only its own items.
            check_items(items, backend.value_bytes_max)
        transaction = await TaskRunner().run(lambda: _as_transaction(bucket, by_ttl))
    if transaction is None:
        revision = await _put_each(backend, bucket, by_ttl)
    else:
        revision = (await submit_transaction(backend, transaction)).revision
    return Response(204, ((b"X-Huton-Mod-Revision", b"%d" % revision),))


def _as_transaction(bucket: bytes, by_ttl: _ItemsByTtl) -> TransactionCommand | None:
    """Return the transaction that writes all items, or None if it exceeds a limit.

    It repeats the bucket's name for each TTL, so it can be longer than the request.
    """
    writes = [SetWithOptions(bucket, tuple(items.items()), ttl) for ttl, items in paced(by_ttl.items())]
    transaction = TransactionCommand((), tuple(writes))
    try:
        encode_command(transaction)
    except InvalidRequest:
        return None
    return transaction


async def _put_each(backend: WriteBackend, bucket: bytes, by_ttl: _ItemsByTtl) -> int:
    """Write the items of each TTL with a command of their own, and return the last revision."""
    revisions: list[int] = []
    errors: list[RequestError] = []

    async def write(ttl: int | None, items: dict[bytes, bytes]) -> None:
        try:
            revisions.append(await put(backend, bucket, items, ttl))
        except RequestError as error:
            errors.append(error)

    async with ProtectedNursery() as nursery:
        for count, (ttl, items) in enumerate(by_ttl.items(), 1):
            nursery.start_soon(write, ttl, items)
            if not count % LIMIT_DEFAULT:
                await trio.lowlevel.checkpoint()  # Each key may have a TTL of its own.
    if errors and revisions:
        raise OutcomeUnknown(f"some keys were written, and the others may not have been: {errors[0]}") from errors[0]
    if errors:
        raise next((error for error in errors if isinstance(error, OutcomeUnknown)), errors[0])
    return max(revisions)


def _parse_entries(body: bytes) -> _ItemsByTtl:
    """Group the keys and values in *body* by their TTL in nanoseconds. For a duplicate key, the last line wins.

    Raises:
        HttpProblem: a line is not a valid entry.
        InvalidRequest: there are too many lines, or a TTL is invalid.
    """
    values: dict[bytes, bytes] = {}
    ttls: dict[bytes, int | None] = {}
    for number, entry in decode_json_lines(body, _ENTRY_DECODER):
        key, value = entry.key_and_value
        if key is None or value is None:
            raise HttpProblem(
                400,
                "bad-request",
                f"line {number}: expected one of key and key_base64, and one of value and value_base64",
            )
        values[key] = value
        if ttls or entry.ttl is not None:
            ttls[key] = entry.ttl_ns
    if not ttls:
        return {None: values}
    by_ttl: _ItemsByTtl = {}
    for key, value in values.items():
        by_ttl.setdefault(ttls.get(key), {})[key] = value
    return by_ttl


def decode_json_lines[G: JsonEntry](body: bytes, decoder: msgspec.json.Decoder[G]) -> Iterator[tuple[int, G]]:
    """Yield the line number and decoded value of each non-empty line of *body*.

    The format is JSON Lines because a JSON array could decode to millions of items before they can be counted.

    Raises:
        HttpProblem: *decoder* rejects a line.
        InvalidRequest: there are too many lines.
    """
    lines = 0
    start = 0
    while start < len(body):
        end = body.find(b"\n", start) + 1 or len(body)
        line, start = body[start:end], end
        lines += 1
        pace(10)
        if lines > KEYS_MAX:
            raise InvalidRequest(f"more than {KEYS_MAX} lines in one request")
        if line.isspace():
            continue
        try:
            entry = decoder.decode(line)
        except (msgspec.DecodeError, RecursionError) as error:
            raise HttpProblem(400, "bad-request", f"line {lines}: {error}") from None
        yield lines, entry


def text_or_bytes(text: str | None, raw: bytes | None) -> bytes | None:
    """Return *text* encoded as bytes if it is given, otherwise *raw*. Return None if neither or both are given."""
    if text is None:
        return raw
    return text.encode() if raw is None else None
