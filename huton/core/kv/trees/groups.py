"""The consumer groups of a stream, which are all stored in the stream's second tree.

    key                             value
    "#"                             u64: the last number given to a group or a consumer
    "g" name                        a group: its number, its last delivered id, its count of entries read (-1: unknown)
    "n" group "c" name              a consumer: its number, its last attempt, its last success (-1: none)
    "n" group "n" consumer          the consumer's name
    "n" group "p" id                a pending entry: its consumer, its last delivery, its number of deliveries
    "n" group "o" consumer id       empty: the pending entries by consumer
    "n" group "t" time id           empty: the pending entries by their last delivery, plus 2^63

Keys name groups and consumers by number, so the size of a pending entry does not depend on their names. Times are
milliseconds on the stream's clock (see ``StreamMetadata``). The tree of a stream without groups is empty.
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct
from typing import Final, NamedTuple

import attrs

from huton.core.kv.keyspace import prefix_end
from huton.core.kv.trees.stream_metadata import ID_BYTES, ZERO_ID
from huton.core.kv.trees.tree import Tree

UNKNOWN: Final = -1
"""A count of entries read that cannot be computed, or the time of a success that has not happened."""

_LAST_ID: Final = b"\xff" * ID_BYTES
_GROUP: Final = Struct(">8s16sq")
_NUMBERED: Final = Struct(">8sqq")
"""The value of a consumer or a pending entry."""


@attrs.define
class Consumer:
    """A member of a group. It last tried to read or claim at *seen_at*, and last got an entry at *active_at*."""

    name: bytes
    number: bytes
    seen_at: int = 0
    active_at: int = UNKNOWN


class PendingEntry(NamedTuple):
    """An entry that the consumer with the number *owner* has received, and has not acknowledged."""

    id: bytes
    owner: bytes
    delivered_at: int
    deliveries: int


def _span(tree: Tree, prefix: bytes) -> tuple[int, int]:
    """Return the range of the indexes whose keys begin with *prefix*."""
    return tree.rank(prefix), tree.rank(prefix_end(prefix))


def _count(tree: Tree, prefix: bytes) -> int:
    start, stop = _span(tree, prefix)
    return stop - start


def _next_number(tree: Tree) -> bytes:
    number = (int.from_bytes(tree.get(b"#") or b"", "big") + 1).to_bytes(8, "big")
    tree.put(b"#", number)
    return number


class Groups:
    """The groups in *tree*, in the order of their names."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree

    def __len__(self) -> int:
        return _count(self._tree, b"g")

    def __iter__(self) -> Iterator[Group]:
        for key, value in self._tree.items(*_span(self._tree, b"g")):
            yield Group(self._tree, key[1:], *_GROUP.unpack(value))

    def get(self, name: bytes) -> Group | None:
        """Return the group *name*, if it exists."""
        value = self._tree.get(b"g" + name)
        return None if value is None else Group(self._tree, name, *_GROUP.unpack(value))

    def create(self, name: bytes, last_id: bytes, entries_read: int) -> None:
        """Add the group *name*, which must not exist."""
        Group(self._tree, name, _next_number(self._tree), last_id, entries_read).save()

    def destroy(self, group: Group) -> None:
        """Remove *group* with its consumers and pending entries, in logarithmic time."""
        self._tree.remove(b"g" + group.name)
        self._tree.remove_range(*_span(self._tree, group.prefix))
        if not self:
            self._tree.remove(b"#")

    def is_consistent(self) -> bool:
        """Return whether the tree has exactly the keys that its groups need. This reads everything."""
        expected = [key for group in self for key in group.expected_keys()]
        return list(self._tree.keys()) == ([b"#", *sorted(dict.fromkeys(expected))] if expected else [])


class Group:
    """One consumer group. Each method takes logarithmic time for each item that it yields or changes.

    Attributes:
        last_id: the group delivers the entries above this id next.
        entries_read: how many entries the stream has had up to *last_id*, or ``UNKNOWN``.
        prefix: the beginning of the keys of its consumers and pending entries.
    """

    def __init__(self, tree: Tree, name: bytes, number: bytes, last_id: bytes, entries_read: int) -> None:
        self.name = name
        self.last_id = last_id
        self.entries_read = entries_read
        self.prefix = b"n" + number
        self._tree = tree

    def save(self) -> None:
        """Store ``last_id`` and ``entries_read``."""
        self._tree.put(b"g" + self.name, _GROUP.pack(self.prefix[1:], self.last_id, self.entries_read))

    def expected_keys(self) -> Iterator[bytes]:
        """Yield the keys that the group's consumers and pending entries imply, some of them repeatedly."""
        yield b"g" + self.name
        for consumer in self.consumers():
            yield self.prefix + b"c" + self.consumer_name(consumer.number)
            yield self.prefix + b"n" + consumer.number
        for entry in self.pending():
            yield from (self.prefix + b"p" + entry.id, self.prefix + b"n" + entry.owner, *self._index_keys(entry))

    # ------------------------------------------------------------------ consumers

    def count_consumers(self) -> int:
        """Return the number of consumers."""
        return _count(self._tree, self.prefix + b"c")

    def consumers(self) -> Iterator[Consumer]:
        """Yield the consumers in the order of their names."""
        for key, value in self._tree.items(*_span(self._tree, self.prefix + b"c")):
            yield Consumer(key[len(self.prefix) + 1 :], *_NUMBERED.unpack(value))

    def consumer(self, name: bytes) -> Consumer | None:
        """Return the consumer *name*, if it exists."""
        value = self._tree.get(self.prefix + b"c" + name)
        return None if value is None else Consumer(name, *_NUMBERED.unpack(value))

    def consumer_name(self, number: bytes) -> bytes:
        """Return the name of the consumer with this *number*."""
        return self._tree.get(self.prefix + b"n" + number) or b""

    def open_consumer(self, name: bytes, now: int) -> Consumer:
        """Return the consumer *name* as seen at *now*, and create it if necessary. ``save_consumer`` must follow."""
        consumer = self.consumer(name)
        if consumer is None:
            consumer = Consumer(name, _next_number(self._tree))
            self._tree.put(self.prefix + b"n" + consumer.number, name)
        consumer.seen_at = now
        return consumer

    def save_consumer(self, consumer: Consumer) -> None:
        """Store *consumer*."""
        value = _NUMBERED.pack(consumer.number, consumer.seen_at, consumer.active_at)
        self._tree.put(self.prefix + b"c" + consumer.name, value)

    def delete_consumer(self, consumer: Consumer) -> int:
        """Remove *consumer* and its pending entries, and return the number of those."""
        entries = list(self.pending(consumer))
        for entry in entries:
            self.remove_pending(entry.id)
        self._tree.remove(self.prefix + b"c" + consumer.name)
        self._tree.remove(self.prefix + b"n" + consumer.number)
        return len(entries)

    # ------------------------------------------------------------------ pending entries

    def count_pending(self, consumer: Consumer | None = None) -> int:
        """Return the number of pending entries of *consumer*, or of the whole group."""
        return _count(self._tree, self._pending_prefix(consumer))

    def get_pending(self, id: bytes) -> PendingEntry | None:
        """Return the entry *id*, if it is pending."""
        value = self._tree.get(self.prefix + b"p" + id)
        return None if value is None else PendingEntry(id, *_NUMBERED.unpack(value))

    def pending(
        self, consumer: Consumer | None = None, first: bytes = ZERO_ID, last: bytes = _LAST_ID, *, reverse: bool = False
    ) -> Iterator[PendingEntry]:
        """Yield the pending entries of *consumer*, or of the whole group, with ``first <= id <= last``, by id."""
        tree, prefix = self._tree, self._pending_prefix(consumer)
        for key, value in tree.items(tree.rank(prefix + first), tree.rank(prefix + last + b"\0"), reverse=reverse):
            yield self._decode_pending(key[-ID_BYTES:], value)

    def pending_since(self, time: int, consumer: Consumer | None, first: bytes, last: bytes) -> Iterator[PendingEntry]:
        """Like ``pending``, but skip the entries that were delivered after *time*.

        The scan by id changes to the index of times as soon as that is the shorter way. So a search for stuck entries
        is fast both if most entries are stuck and if few are.
        """
        start, stop = self._tree.rank(self.prefix + b"t"), self._tree.rank(self._time_prefix(time + 1))
        for scanned, entry in enumerate(self.pending(consumer, first, last)):
            if scanned == stop - start:
                ids = sorted([key[-ID_BYTES:] for key in self._tree.keys(start, stop)])
                for found in map(self._decode_pending, [id for id in ids if entry.id <= id <= last]):
                    if consumer is None or found.owner == consumer.number:
                        yield found
                return
            if entry.delivered_at <= time:
                yield entry

    def put_pending(self, entry: PendingEntry) -> None:
        """Add *entry*, or replace the pending entry that has its id."""
        self.remove_pending(entry.id)
        self._tree.put(self.prefix + b"p" + entry.id, _NUMBERED.pack(*entry[1:]))
        for key in self._index_keys(entry):
            self._tree.put(key)

    def remove_pending(self, id: bytes) -> bool:
        """Remove the pending entry *id*, and return whether it existed."""
        entry = self.get_pending(id)
        if entry is not None:
            for key in (self.prefix + b"p" + id, *self._index_keys(entry)):
                self._tree.remove(key)
        return entry is not None

    def _decode_pending(self, id: bytes, value: bytes = b"") -> PendingEntry:
        """Return the pending entry *id*. Its *value* is looked up if the id comes from an index."""
        return PendingEntry(id, *_NUMBERED.unpack(value or self._tree.get(self.prefix + b"p" + id) or b""))

    def _pending_prefix(self, consumer: Consumer | None) -> bytes:
        return self.prefix + (b"p" if consumer is None else b"o" + consumer.number)

    def _time_prefix(self, time: int) -> bytes:
        return self.prefix + b"t" + max(0, time + (1 << 63)).to_bytes(8, "big")

    def _index_keys(self, entry: PendingEntry) -> tuple[bytes, bytes]:
        return self.prefix + b"o" + entry.owner + entry.id, self._time_prefix(entry.delivered_at) + entry.id
