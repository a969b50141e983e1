"""Recognizes a cached value that is stored in parts. ``huton._runtime.backend.parts`` reads and writes such values."""

from __future__ import annotations

from typing import Final

from huton.core.kv.queries import CallQuery, ReadContext, ValueQuery
from huton.errors import WrongType

PARTS_FIELD: Final = b"huton:parts"
"""The field that marks a hash as a value in parts."""

PARTS_RPC_VERSION: Final = 4
"""The first RPC version whose clients can read a value in parts. For older clients, such a value is a cache miss."""


def asks_for_parts(query: object, context: ReadContext) -> bool:
    """Return whether *query* asks for a value that is stored in parts."""
    if not isinstance(query, ValueQuery):
        return False
    try:
        return bool(CallQuery(query.bucket, (b"HEXISTS", query.key, PARTS_FIELD)).evaluate(context))
    except WrongType:
        return False
