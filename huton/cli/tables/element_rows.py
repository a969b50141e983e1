"""The rows with which ``huton export`` and ``huton import`` represent collections: one row for each element."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

import attrs

from huton._util.text import bytes_to_json_field, quote_bytes
from huton.cli.client.http_client import CollectionPair, KeyValuePair, NodeClient, decode_bytes_field
from huton.errors import WrongType

ELEMENT_TYPES: Final = ("hash", "list", "set", "zset", "stream")


@attrs.frozen(kw_only=True)
class ElementRow(KeyValuePair):
    """One element of a collection, with the key's TTL. The ``value`` is empty in a set or a sorted set.

    In a stream, the ``value`` is the JSON array ``fields`` of the HTTP API. A row without fields holds the stream's
    last id, if no entry has that id.

    Attributes:
        type: one of ``ELEMENT_TYPES``.
        member: the field of a hash, the member of a set or a sorted set, the index in a list, or the id in a stream.
        score: in a sorted set, a number, "inf" or "-inf".
        replace: whether an import deletes the key before it adds this element.
    """

    type: str
    member: bytes
    score: float | str | None = None
    replace: bool = False

    @property
    def has_value(self) -> bool:
        """Whether the elements of this type have a value."""
        return self.type not in ("set", "zset")


def request_line(row: KeyValuePair) -> dict[str, object]:
    """Return *row* as a line for ``NodeClient.add_elements``."""
    line: dict[str, object] = {**bytes_to_json_field("key", row.key), "ttl": row.ttl}
    if isinstance(row, ElementRow) and row.type == "stream":
        return line | {
            "type": row.type,
            "replace": row.replace,
            "id": row.member.decode(),
            "fields": json.loads(row.value),
        }
    if not isinstance(row, ElementRow) or row.has_value:
        line |= bytes_to_json_field("value", row.value)
    if isinstance(row, ElementRow):
        line |= {"type": row.type, "score": row.score, "replace": row.replace}
        if row.type != "list":
            line |= bytes_to_json_field("member", row.member)
    return line


def read_element_rows(
    client: NodeClient, bucket: str, key: bytes, warn: Callable[[str], None], *, is_export: bool = False
) -> Iterator[ElementRow]:
    """Yield the elements of the collection at *key*, page by page. Call *warn* if the collection changes meanwhile.

    If *is_export*, also warn if the key has consumer groups, which rows cannot hold. *warn* is called at most once.

    Raises:
        WrongType: the key holds a type that is not in ``ELEMENT_TYPES``.
    """
    page = first = client.elements(bucket, key)
    has_changed = False
    while page is not None and first is not None:
        elements = page["elements"]
        if (
            page["cursor"] is None
            and page["type"] == "stream"
            and [page["last_id"]] != [e["id"] for e in elements[-1:]]
        ):
            elements.append({"id": page["last_id"], "fields": []})
        for element in elements:
            yield _to_row(key, first["ttl"], page["type"], element)
        if page["cursor"] is None:
            break
        cursor, page = page["cursor"], None
        with suppress(WrongType):
            page = client.elements(bucket, key, cursor)
        if page is not None and page["type"] != first["type"]:
            page = None
        has_changed = has_changed or page is None or page["mod_revision"] != first["mod_revision"]
    problems = ["changed while it was read, so elements may be missing or repeated"] if has_changed else []
    if is_export and first is not None and first.get("groups"):
        problems.append("has consumer groups, which were left out: use 'huton backup', or export to a Redis URL")
    if problems:
        warn(f"the key {quote_bytes(key)} {'; it also '.join(problems)}")


def _to_row(key: bytes, ttl: float | None, type: str, element: dict[str, Any]) -> ElementRow:
    if type == "stream":
        fields = json.dumps(element["fields"], ensure_ascii=False, separators=(",", ":"))
        return ElementRow(key, fields.encode(), ttl, type=type, member=element["id"].encode())
    member = b"%d" % element["index"] if type == "list" else decode_bytes_field(element, "member")
    value, score = decode_bytes_field(element, "value") if type in ("hash", "list") else b"", element.get("score")
    if isinstance(score, float) and score.is_integer() and abs(score) < 1e15:
        score = int(score)
    return ElementRow(key, value, ttl, type=type, member=member, score=score)


def expand_collections(
    client: NodeClient, bucket: str, pairs: Iterable[KeyValuePair], warn: Callable[[str], None]
) -> Iterator[KeyValuePair]:
    """Yield the strings in *pairs*, and the elements of the collections. Call *warn* for each incomplete key."""
    for pair in pairs:
        if not isinstance(pair, CollectionPair):
            yield pair
        elif pair.type not in ELEMENT_TYPES:
            warn(f"the key {quote_bytes(pair.key)} was left out, because only 'huton backup' can save a {pair.type}")
        else:
            with suppress(WrongType):  # The key was overwritten during the export.
                yield from read_element_rows(client, bucket, pair.key, warn, is_export=True)
