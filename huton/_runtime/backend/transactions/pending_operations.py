"""The writes that a transaction has buffered: plain writes of strings, and all other operations."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from math import inf
from typing import NamedTuple

import attrs

from huton.core.kv.commands import Delete, SetWithOptions
from huton.core.kv.declarations import Operation


@attrs.frozen
class PendingPut:
    """A buffered write: the value, its TTL in nanoseconds (None for no expiry), and whether to keep the old TTL."""

    value: bytes
    ttl: int | None
    keep_ttl: bool


def ttl_seconds(ttl: int | None) -> float:
    """Convert the TTL of a buffered write to that of an entry."""
    return inf if ttl is None else ttl / 1e9


def build_operations(writes: Mapping[bytes, Mapping[bytes, PendingPut | None]]) -> Iterable[Operation]:
    """Yield the operations that commit *writes*.

    Each bucket gets one operation for its deletions, and one operation for each group of keys with the same TTL.
    """
    for bucket, keys in writes.items():
        deleted = tuple([key for key, pending in keys.items() if pending is None])
        if deleted:
            yield Delete(bucket, deleted)
        by_ttl: dict[tuple[int | None, bool], list[tuple[bytes, bytes]]] = {}
        for key, pending in keys.items():
            if pending is not None:
                by_ttl.setdefault((pending.ttl, pending.keep_ttl), []).append((key, pending.value))
        for (ttl, keep_ttl), items in by_ttl.items():
            yield SetWithOptions(bucket, tuple(items), ttl, keep_ttl)


class Elements(NamedTuple):
    """The only elements of a collection that an operation depends on or changes, and the type that it expects."""

    type: str
    names: Sequence[bytes]


class _KeyIndex:
    """The positions of the operations on one key.

    The latest operations may all name their ``Elements``, with the same type. These operations affect each other only
    through a common element, so they are also indexed by element.
    """

    def __init__(self) -> None:
        self.positions: list[int] = []
        self._unindexed_count = 0
        self._type: str | None = None
        self._by_element: dict[bytes, list[int]] = {}

    def add(self, position: int, elements: Elements | None) -> None:
        if elements is None or elements.type != self._type:
            self._unindexed_count, self._by_element = len(self.positions), {}
            self._type = None if elements is None else elements.type
        self.positions.append(position)
        for name in () if elements is None else elements.names:
            self._by_element.setdefault(name, []).append(position)

    def select(self, elements: Elements | None) -> list[int]:
        if elements is None or elements.type != self._type:
            return self.positions
        related = {position for name in elements.names for position in self._by_element.get(name, ())}
        return self.positions[: self._unindexed_count] + sorted(related)


class PendingOperations:
    """Operations in the order in which they were added, indexed by the key and the elements that they change."""

    def __init__(self) -> None:
        # A discarded operation becomes None, so that the positions of the others stay valid.
        self._operations: list[Operation | None] = []
        self._indexes: dict[bytes, dict[bytes, _KeyIndex]] = {}

    def __iter__(self) -> Iterator[Operation]:
        return iter([operation for operation in self._operations if operation is not None])

    def add(self, operation: Operation, key: bytes | None, elements: Elements | None = None) -> None:
        """Append *operation*. See ``TransactionBuffer.add_operations`` for the other arguments."""
        position = len(self._operations)
        self._operations.append(operation)
        if key is not None:
            self._indexes.setdefault(operation.bucket, {}).setdefault(key, _KeyIndex()).add(position, elements)

    def has_key(self, bucket: bytes, key: bytes) -> bool:
        """Return whether any operation changes *key*."""
        return key in self._indexes.get(bucket, ())

    def buckets(self) -> list[bytes]:
        """Return the buckets in which the operations change keys."""
        return list(self._indexes)

    def keys(self, bucket: bytes) -> list[bytes]:
        """Return the keys in *bucket* that the operations change."""
        return list(self._indexes.get(bucket, ()))

    def string_keys(self, bucket: bytes) -> list[bytes]:
        """Return those of ``keys`` to which an operation writes a string."""
        return [key for key in self.keys(bucket) if SetWithOptions in map(type, self.select(bucket, key))]

    def select(self, bucket: bytes, key: bytes, elements: Elements | None = None) -> list[Operation]:
        """Return the operations on *key* in order. With *elements*, omit some that cannot affect them."""
        positions = self._indexes[bucket][key].select(elements) if self.has_key(bucket, key) else []
        return [operation for position in positions if (operation := self._operations[position]) is not None]

    def discard_bucket(self, bucket: bytes) -> int:
        """Remove the operations on the keys of *bucket*, and return their number."""
        positions = [position for index in self._indexes.pop(bucket, {}).values() for position in index.positions]
        for position in positions:
            self._operations[position] = None
        return len(positions)
