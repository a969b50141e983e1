"""``KeyValue`` and its form in replies. A compiled class cannot omit a field from ``==``, so this is not compiled."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from math import inf
from typing import TYPE_CHECKING

import attrs

from huton._util.pacing import paced
from huton._util.public import public
from huton._util.tuples import quote_key
from huton.errors import WrongType

KeyValueFields = tuple[bytes, bytes | tuple[str, int], int, int, int, float]
"""The fields of a ``KeyValue``, as a reply contains them. A collection has its type and length in place of a value."""


@public("huton")
@attrs.frozen
class KeyValue:
    """A key with its value and metadata, as returned by reads.

    Attributes:
        key: the key, without its bucket.
        value: the value, which may be empty. If the key holds a collection, accessing it raises ``WrongType``.
        create_revision: the revision at which the key was created.
        mod_revision: the revision of the key's last change. Every later change to any key has a higher revision.
        version: 1 when the key is created, incremented by each change. It restarts at 1 if the key is deleted and
            created again.
        ttl: the seconds until the key expires, or ``math.inf`` if it never expires. Ignored in comparisons.
    """

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    ttl: float = attrs.field(default=inf, eq=False)

    @property
    def type(self) -> str:
        """The type of the value: "string", or for a collection "hash", "list", "set", "zset" or "stream"."""
        return "string"

    @property
    def length(self) -> int | None:
        """The number of elements of a collection, or None for a string."""
        return None


@attrs.frozen
class CollectionEntry(KeyValue):
    """A key that holds a collection. It has no ``value``."""

    # The slot stays unset, so that Python falls back to ``__getattr__``.
    value: bytes = attrs.field(init=False, eq=False, repr=False)
    type: str = attrs.field(kw_only=True)
    length: int = attrs.field(kw_only=True)

    if not TYPE_CHECKING:  # A type checker would otherwise accept any attribute.

        def __getattr__(self, name: str) -> object:
            if name == "value":
                raise WrongType(f"the key {quote_key(self.key)} holds a {self.type}, not a string")
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")

    def __reduce__(self) -> tuple[object, ...]:
        fields = self.key, self.create_revision, self.mod_revision, self.version, self.ttl
        return partial(CollectionEntry, type=self.type, length=self.length), fields


def string_size(entry: KeyValue) -> int:
    """Return the length of the value of *entry*, or 0 if the key holds a collection."""
    return 0 if isinstance(entry, CollectionEntry) else len(entry.value)


def to_fields(entries: Sequence[KeyValue | None]) -> list[KeyValueFields | None]:
    """Return the fields of each of *entries*, for a reply."""
    return [
        None
        if entry is None
        else (
            entry.key,
            (entry.type, entry.length) if isinstance(entry, CollectionEntry) else entry.value,
            entry.create_revision,
            entry.mod_revision,
            entry.version,
            entry.ttl,
        )
        for entry in paced(entries)
    ]


def from_fields(entries: Sequence[KeyValueFields | None]) -> list[KeyValue | None]:
    """The inverse of ``to_fields``."""
    return [None if fields is None else to_entry(fields) for fields in entries]


def to_entry(fields: KeyValueFields) -> KeyValue:
    """Return the entry that has *fields*."""
    key, value, create_revision, mod_revision, version, ttl = fields
    if isinstance(value, bytes):
        return KeyValue(key, value, create_revision, mod_revision, version, ttl)
    return CollectionEntry(key, create_revision, mod_revision, version, ttl, type=value[0], length=value[1])
