"""The operations that a transaction has buffered, apart from its plain writes of strings."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from huton.kv.declarations import Operation

__all__ = ["PendingOperations"]


class _KeyIndex:
    """The positions of the operations on one key: all of them, those on the whole value, and those on each element."""

    def __init__(self) -> None:
        self.all: list[int] = []
        self.whole: list[int] = []
        self.by_element: dict[bytes, list[int]] = {}


class PendingOperations:
    """Operations in the order in which they were added, indexed by the key and the elements that they change."""

    def __init__(self) -> None:
        # A discarded operation becomes None, so that the positions of the others stay valid.
        self._operations: list[Operation | None] = []
        self._indexes: dict[bytes, dict[bytes, _KeyIndex]] = {}

    def __iter__(self) -> Iterator[Operation]:
        return iter([operation for operation in self._operations if operation is not None])

    def add(self, operation: Operation, key: bytes | None, elements: Sequence[bytes] | None = None) -> None:
        """Append *operation*. See ``TransactionBuffer.add_operations`` for the other arguments."""
        position = len(self._operations)
        self._operations.append(operation)
        if key is None:
            return
        index = self._indexes.setdefault(operation.bucket, {}).setdefault(key, _KeyIndex())
        index.all.append(position)
        if elements is None:
            index.whole.append(position)
        for element in elements or ():
            index.by_element.setdefault(element, []).append(position)

    def has_key(self, bucket: bytes, key: bytes) -> bool:
        """Return whether any operation changes *key*."""
        return key in self._indexes.get(bucket, ())

    def buckets(self) -> list[bytes]:
        """Return the buckets in which the operations change keys."""
        return list(self._indexes)

    def keys(self, bucket: bytes) -> list[bytes]:
        """Return the keys in *bucket* that the operations change."""
        return list(self._indexes.get(bucket, ()))

    def select(self, bucket: bytes, key: bytes, elements: Sequence[bytes] | None = None) -> list[Operation]:
        """Return the operations on *key* in order. With *elements*, omit those that change only other elements."""
        index = self._indexes.get(bucket, {}).get(key, _KeyIndex())
        positions = index.all
        if elements is not None:
            positions = sorted(
                {*index.whole, *[at for element in elements for at in index.by_element.get(element, ())]}
            )
        return [operation for position in positions if (operation := self._operations[position]) is not None]

    def discard_bucket(self, bucket: bytes) -> int:
        """Remove the operations on the keys of *bucket*, and return their number."""
        positions = [position for index in self._indexes.pop(bucket, {}).values() for position in index.all]
        for position in positions:
            self._operations[position] = None
        return len(positions)
