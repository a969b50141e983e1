"""Merge a transaction's own writes into the result of a lookup in an index."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from operator import itemgetter

from huton.core.kv.conditions import IndexUnchanged
from huton.core.kv.entry import CollectionEntry, KeyValue
from huton.core.kv.indexes.state import Definition, parse_value
from huton.core.kv.queries import FindQuery, Found


class IndexOrder:
    """Orders the values that one transaction has seen in a bucket by the index with *definition*."""

    def __init__(self, definition: Definition) -> None:
        self._definition = definition
        # By key, the last value and its position. Each lookup needs those of all writes, and parsing is slow.
        self._positions: dict[bytes, tuple[bytes, bytes]] = {}

    def position(self, key: bytes, value: bytes) -> bytes:
        """Return the position of *key*, or raise ``CommandFailed`` if its *value* does not fit the index."""
        known = self._positions.get(key)
        if known is None or known[0] != value:
            known = self._positions[key] = value, self._definition.position(key, value, parse_value(key, value))
        return known[1]

    def range_up_to(self, query: FindQuery, last: KeyValue) -> tuple[bytes, bytes]:
        """Return the part of the range of *query* that ends with the stored entry *last*."""
        position = self.position(last.key, last.value)
        return (position, query.stop) if query.reverse else (query.start, position + b"\0")

    def select(
        self, query: FindQuery, stored: Sequence[KeyValue], merged: Iterable[KeyValue]
    ) -> tuple[Found, IndexUnchanged]:
        """Return the result of *query*, and the condition under which it stays valid.

        Args:
            stored: the first stored entries in the range.
            merged: those entries after the transaction's writes, and the other written entries, in key order.
        """
        low, high, limit = query.start, query.stop, query.limit
        rows = [(self.position(each.key, each.value), each) for each in merged if not isinstance(each, CollectionEntry)]
        rows = sorted([row for row in rows if low <= row[0] < high], key=itemgetter(0), reverse=query.reverse)
        last = None
        if limit is not None and len(rows) > limit:
            # The first omitted row counts as read, because it is the reason for the cursor. Later rows do not.
            last, omitted = rows[limit - 1][0], rows[limit][0]
            low, high = (omitted, high) if query.reverse else (low, omitted + b"\0")
        revisions = [each.mod_revision for each in stored if low <= self.position(each.key, each.value) < high]
        condition = IndexUnchanged(query.bucket, self._definition, low, high, len(revisions), max(revisions, default=0))
        return ([entry for _, entry in rows[:limit]], last), condition
