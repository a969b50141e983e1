"""The ``KeyValue`` class. This module is not compiled, because a compiled class cannot omit a field from ``==``."""

from __future__ import annotations

from math import inf

import attrs

__all__ = ["CollectionEntry", "KeyValue"]


@attrs.frozen
class KeyValue:
    """A key with its value and metadata, as returned by reads.

    Attributes:
        key: the key, without its bucket.
        value: the value, which may be empty.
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
        """The type of the value: "string", or for a collection "hash", "list", "set" or "zset"."""
        return "string"


@attrs.frozen
class CollectionEntry(KeyValue):
    """A key that holds a collection. Its ``value`` is empty.

    Attributes:
        length: the number of elements.
    """

    type: str = attrs.field(kw_only=True)
    length: int = attrs.field(kw_only=True)
