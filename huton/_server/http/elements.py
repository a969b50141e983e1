"""The elements of collections: read them page by page, and add them from JSON Lines."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import chain, groupby
from math import isinf
from typing import Annotated, Final, Literal

import attrs
import msgspec

from huton._runtime.backend.server_context import ServerContext
from huton._runtime.backend.submit import linearizable_state, submit_transaction
from huton._runtime.eventloop.slices import TaskRunner
from huton._server.common.paging import PAGE_BYTES_MAX
from huton._server.common.reply_budget import get_reply_budget
from huton._server.http.bulk import LIMIT_DEFAULT, LIMIT_MAX, JsonEntry, decode_json_lines, entry_json, text_or_bytes
from huton._server.http.messages import HttpProblem, QueryParameters, Request, Response, json_response
from huton._util.pacing import paced
from huton._util.text import bytes_to_json_field
from huton.core.kv.commands import (
    KEYS_MAX,
    Delete,
    Expire,
    SetWithOptions,
    TransactionCommand,
    check_bucket_name,
    check_key,
    check_value,
)
from huton.core.kv.declarations import Operation
from huton.core.kv.keyspace import TYPE_NAMES, get_record, record_kind, to_key_value
from huton.core.kv.redis.calls import Call
from huton.core.kv.trees.bulk import open_collection
from huton.core.kv.trees.groups import Groups
from huton.core.kv.trees.pages import INLINE_BYTES_MAX
from huton.core.kv.values.scores import split_entry
from huton.core.kv.values.streams import decode_fields, format_id, last_id
from huton.core.statemachine import StateReader
from huton.errors import WrongType

ADD_COMMANDS: Final = {"hash": b"HSET", "list": b"RPUSH", "set": b"SADD", "zset": b"ZADD", "stream": b"XADD"}
"""The types whose elements this module can read and write, each with the command that adds elements."""

Cursor = tuple[int, bytes]
"""Where a page starts: a number of entries to skip, counted from the first entry whose key is at least these bytes.

The bytes are only the beginning of a long key, so that a cursor fits in a URL. In a list they are empty.
"""


@attrs.frozen
class Element:
    """One element of a collection. A field is None if the collection's type does not have it.

    Attributes:
        id, fields: the id of a stream's entry, and its (name, value) pairs.
    """

    member: bytes | None = None
    value: bytes | None = None
    score: float | None = None
    index: int | None = None
    id: str | None = None
    fields: list[tuple[bytes, bytes]] | None = None

    def position_json(self) -> dict[str, object]:
        """Return the id, the score or the index as JSON fields. JSON has no infinite numbers, so those are strings."""
        if self.id is not None:
            return {"id": self.id}
        if self.score is not None:
            return {"score": str(self.score) if isinf(self.score) else self.score}
        return {} if self.index is None else {"index": self.index}


def pop_cursor(query: QueryParameters) -> Cursor:
    """Return the parameter ``cursor``, or the start of the collection if it is absent."""
    match = re.fullmatch(rb"([0-9]{1,18})-((?:[0-9a-f]{2})*)", query.pop_bytes("cursor") or b"0-")
    if match is None:
        raise HttpProblem(400, "bad-query", "the parameter cursor must be the cursor from an earlier page")
    return int(match[1]), bytes.fromhex(match[2].decode())


def read_elements(state: StateReader, record: bytes, cursor: Cursor, limit: int) -> tuple[list[Element], str | None]:
    """Read up to *limit* elements, and roughly ``PAGE_BYTES_MAX`` bytes, of the collection in a key's *record*.

    Returns:
        The elements, and the cursor of the next page if there is one.

    Raises:
        WrongType: the type is not in ``ADD_COMMANDS``.
    """
    type = TYPE_NAMES[record_kind(record)]
    if type not in ADD_COMMANDS:
        raise WrongType(f"the key holds a {type}, not a hash, list, set, zset or stream")
    tree = open_collection(state, record).trees[0]
    start = cursor[0] + (tree.rank(cursor[1]) if cursor[1] else 0)
    elements: list[Element] = []
    size = 0
    for index, (key, value) in enumerate(tree.items(start), start):
        if len(elements) == limit or size >= PAGE_BYTES_MAX:
            head = key[:INLINE_BYTES_MAX]
            return elements, f"{index - (tree.rank(head) if head else 0)}-{head.hex()}"
        size += len(key) + len(value)
        if type == "zset":
            member, score = split_entry(key)
            elements.append(Element(member, score=score))
        elif type == "stream":
            words = decode_fields(value)
            elements.append(Element(id=format_id(key).decode(), fields=list(zip(words[::2], words[1::2], strict=True))))
        elif type == "list":
            elements.append(Element(value=value, index=index))
        else:
            elements.append(Element(key, value if type == "hash" else None))
    return elements, None


async def list_elements(context: ServerContext, request: Request) -> Response:
    name, key = request.path_parameters
    query, backend = request.query, context.backend
    cursor, local = pop_cursor(query), query.pop_bool("local")
    limit = query.pop_int("limit", default=LIMIT_DEFAULT, maximum=LIMIT_MAX)
    query.reject_unknown()
    bucket, key = check_bucket_name(name), check_key(key)
    if not local:
        await linearizable_state(backend)  # After this, the local state is recent enough.
    await get_reply_budget().wait_turn()
    await get_reply_budget().wait_for_space()
    state = backend.state()
    record = get_record(state, bucket, key)
    if record is None:
        raise HttpProblem(404, "not-found", "the key does not exist")
    elements, following = read_elements(state, record, cursor, limit)
    content = entry_json(state, bucket, to_key_value(key, record, backend.cluster_time))
    if content["type"] == "stream":
        content["last_id"] = last_id(record).decode()
        content["groups"] = len(Groups(open_collection(state, record).trees[1]))
    return json_response(200, {**content, "elements": list(map(_element_json, elements)), "cursor": following})


def _element_json(element: Element) -> dict[str, object]:
    return {
        **({} if element.member is None else bytes_to_json_field("member", element.member)),
        **element.position_json(),
        **({} if element.value is None else bytes_to_json_field("value", element.value)),
        **({} if element.fields is None else {"fields": list(map(_field_json, element.fields))}),
    }


def _field_json(field: tuple[bytes, bytes]) -> dict[str, str]:
    return {**bytes_to_json_field("name", field[0]), **bytes_to_json_field("value", field[1])}


# ---------------------------------------------------------------------- writing


class StreamField(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One field of an entry of a stream."""

    name: str | None = None
    name_base64: bytes | None = None
    value: str | None = None
    value_base64: bytes | None = None


class ElementLine(JsonEntry, frozen=True, forbid_unknown_fields=True):
    """One line of ``PUT /v1/buckets/{bucket}/elements``: an element to add, or a string to set.

    Attributes:
        id, fields: an entry of a stream. Without any fields, the line only raises the stream's last id.
        replace: whether to delete the key first.
    """

    type: Literal["string", "hash", "list", "set", "zset", "stream"] = "string"
    member: str | None = None
    member_base64: bytes | None = None
    score: float | Literal["inf", "-inf"] | None = None
    id: Annotated[str, msgspec.Meta(pattern=r"^[0-9]{1,20}-[0-9]{1,20}$")] | None = None
    fields: Annotated[list[StreamField], msgspec.Meta(max_length=KEYS_MAX)] | None = None
    replace: bool = False


_LINE_DECODER: Final = msgspec.json.Decoder(ElementLine)

_FIELDS: Final = {
    "string": ("value",),
    "hash": ("member", "value"),
    "list": ("value",),
    "set": ("member",),
    "zset": ("score", "member"),
    "stream": ("id", "fields"),
}
"""The fields that a line of each type must have, in the order of the arguments of the type's command."""


async def put_elements(context: ServerContext, request: Request) -> Response:
    """Apply the lines of the request body in order, in one atomic write."""
    (name,) = request.path_parameters
    request.query.reject_unknown()
    bucket, bytes_max = check_bucket_name(name), context.backend.value_bytes_max
    operations = await TaskRunner().run(lambda: _parse_operations(request.body, bucket, bytes_max))
    result = await submit_transaction(context.backend, TransactionCommand((), tuple(operations)))
    return Response(204, ((b"X-Huton-Mod-Revision", b"%d" % result.revision),))


def _parse_operations(body: bytes, bucket: bytes, bytes_max: int) -> list[Operation]:
    lines = [_parse_line(number, line, bytes_max) for number, line in decode_json_lines(body, _LINE_DECODER)]
    if not lines:
        raise HttpProblem(400, "bad-request", "the request body is empty; expected at least one line of JSON")
    operations: list[Operation] = []
    for (key, type), group in groupby(paced(lines), lambda parsed: (parsed[0], parsed[1].type)):
        elements: list[list[bytes]] = []
        ttl, replace = None, False
        for _, line, arguments in group:
            if line.replace or type == "string":
                elements, ttl, replace = [], None, True
            elements.append(arguments)
            ttl = line.ttl_ns or ttl
        if type == "string":
            operations.append(SetWithOptions(bucket, ((key, elements[0][0]),), ttl))
            continue
        if replace:
            operations.append(Delete(bucket, (key,)))
        operations += [Call(bucket, words, bytes_max=bytes_max) for words in _add_commands(type, key, elements)]
        if ttl is not None:
            operations.append(Expire(bucket, key, ttl))
    return operations


def _add_commands(type: str, key: bytes, elements: list[list[bytes]]) -> Iterator[tuple[bytes, ...]]:
    """Yield the commands that add *elements*, each of which is a result of ``_parse_line``."""
    if type != "stream":
        yield ADD_COMMANDS[type], key, *chain.from_iterable(elements)
        return
    for id, *fields in elements:
        if id == b"0-0" and not fields:
            # Only XGROUP can create a stream that has never had an entry.
            yield b"XGROUP", b"CREATE", key, b"", id, b"MKSTREAM"
            yield b"XGROUP", b"DESTROY", key, b""
            continue
        yield ADD_COMMANDS[type], key, id, *(fields or (b"", b""))
        if not fields:
            yield b"XDEL", key, id


def _parse_line(number: int, line: ElementLine, bytes_max: int) -> tuple[bytes, ElementLine, list[bytes]]:
    """Return the key of *line*, the line itself, and its arguments for the command of its type."""
    key, value = line.key_and_value
    score, id = (None if text is None else str(text).encode() for text in (line.score, line.id))
    parts = {"id": id, "score": score, "member": text_or_bytes(line.member, line.member_base64), "value": value}
    given = {name: [data] for name, data in parts.items() if data is not None}
    if line.fields is not None:
        pairs = [(text_or_bytes(f.name, f.name_base64), text_or_bytes(f.value, f.value_base64)) for f in line.fields]
        given["fields"] = [data for pair in pairs for data in pair if data is not None]
        if len(given["fields"]) != 2 * len(pairs):
            raise HttpProblem(400, "bad-request", f"line {number}: expected one name and one value in each field")
    if key is None or tuple(given) != _FIELDS[line.type]:
        expected = ", ".join(_FIELDS[line.type])
        raise HttpProblem(
            400, "bad-request", f"line {number}: expected exactly these for a {line.type}: key, {expected}"
        )
    return check_key(key), line, [check_value(data, bytes_max) for data in chain.from_iterable(given.values())]
