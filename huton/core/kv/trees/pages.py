"""The records of a collection other than its root, and how their space is reclaimed.

    state key                               state value
    "c"                                     u64: the last collection number assigned; the first collection creates it
    "c" number u64 "p" id u64               a ``Page``, as a MessagePack array
    "c" number u64 "l" id u64               a long value, or a long key without its first ``INLINE_BYTES_MAX`` bytes
    "c" number u64 "m" member               the member index (see ``huton.core.kv.trees.scored``): score, epoch u64
    "c" number u64 "n" SHA-256 of member    the same for a long member, followed by the member
    "h" number u64 epoch u64                pages that a range removal has detached: [is scored, [id, ...]]

The key's own record holds a ``SUMMARY`` and then a ``Body``, which contains the root pages. A collection gets a number
only when it needs a second record. No record names the key, so renaming a collection moves one record. Numbers and ids
are never reused.
"""

from __future__ import annotations

from hashlib import sha256
from struct import Struct
from typing import Any, Final

import msgspec

from huton.core.kv.keyspace import HAS_CLEARED_KEY, SUMMARY, cleared_prefix_key, discard_prefix, record_payload
from huton.core.statemachine import StateWriter

INLINE_BYTES_MAX: Final = 128
"""The longest key or value that a page contains. A longer one has a record of its own."""

SCORE_BYTES: Final = 8
"""The length of the score with which each key of a ``ScoredTree`` begins."""

RELEASE_RECORDS_MAX: Final = 8
"""Deleting a collection deletes its other records at once if there are at most this many. ``Sweep`` handles more."""

LAST_NUMBER_KEY: Final = b"c"

_LONG_KEY: Final = Struct(">QI")
"""What follows the beginning of a long key in a page: the id of the record with the rest, and the key's length."""

Body = tuple[int, int, int, list[list[list[Any]]], bytes]
"""A collection's number (0 if it has none), its last id, its epoch, the fields of its root pages, and its metadata."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder().decode


class Page:
    """A node of a tree, as parallel lists.

    Attributes:
        keys: a leaf's keys, or the first key under each child, in the form that ``PageStore.store_key`` returns.
        values: a leaf's values, in the form that ``PageStore.store_value`` returns, or the id of each child.
        counts, sizes: the number of entries under each child, and their bytes. Both are empty in a leaf.
    """

    def __init__(self, fields: list[list[Any]]) -> None:
        self.keys: list[bytes] = fields[0]
        self.values: list[Any] = fields[1]
        self.counts: list[int] = fields[2]
        self.sizes: list[int] = fields[3]

    def fields(self) -> list[list[Any]]:
        """Return the page's four lists, without copying them."""
        return [self.keys, self.values, self.counts, self.sizes]

    def count(self) -> int:
        """Return the number of entries in or under this page."""
        return sum(self.counts) if self.counts else len(self.keys)

    def size(self) -> int:
        """Return the total length of the keys and values in or under this page."""
        if self.counts:
            return sum(self.sizes)
        return sum([key_length(key) for key in self.keys]) + sum([value_length(value) for value in self.values])


def key_length(stored: bytes) -> int:
    """Return the length of the key that a page holds as *stored*."""
    return len(stored) if len(stored) <= INLINE_BYTES_MAX else int(_LONG_KEY.unpack_from(stored, INLINE_BYTES_MAX)[1])


def value_length(stored: Any) -> int:
    """Return the length of the value that a leaf holds as *stored*."""
    return len(stored) if isinstance(stored, bytes) else int(stored[1])


def long_ids(key: bytes, value: Any) -> list[int]:
    """Return the ids of the records that belong to a leaf's entry, given its stored *key* and *value*."""
    ids: list[int] = [] if isinstance(value, bytes) else [value[0]]
    if len(key) > INLINE_BYTES_MAX:
        ids.append(_LONG_KEY.unpack_from(key, INLINE_BYTES_MAX)[0])
    return ids


class PageStore:
    """Reads and writes the records of one collection during one command. Changed pages are written by ``flush``.

    Attributes:
        number: the collection's number, or 0 if it has never needed one.
        last_id: the last id given to a page or to a long key or value.
        epoch: the number of range removals that have detached pages.
        is_changed: whether the command has changed the collection.
    """

    def __init__(self, state: StateWriter, number: int = 0, last_id: int = 0, epoch: int = 0) -> None:
        self.state = state
        self.number = number
        self.last_id = last_id
        self.epoch = epoch
        self.is_changed = False
        self.prefix = b"c" + number.to_bytes(8, "big")
        self._pages: dict[int, Page] = {}
        self._dirty: dict[int, Page] = {}

    def page_key(self, id: int) -> bytes:
        """Return the state key of the page *id*."""
        return self.prefix + b"p" + id.to_bytes(8, "big")

    def long_key(self, id: int) -> bytes:
        """Return the state key of the long key or value *id*."""
        return self.prefix + b"l" + id.to_bytes(8, "big")

    def index_key(self, member: bytes) -> bytes:
        """Return the state key of *member* in the member index."""
        if len(member) <= INLINE_BYTES_MAX:
            return self.prefix + b"m" + member
        return self.prefix + b"n" + sha256(member).digest()

    def page(self, id: int) -> Page:
        """Return the page *id*. A caller that changes the page must call ``mark_dirty``."""
        page = self._pages.get(id)
        if page is None:
            page = self._pages[id] = Page(_decode(self._read(self.page_key(id))))
        return page

    def mark_dirty(self, id: int, page: Page) -> None:
        """Note that *page* has changed."""
        self._dirty[id] = page

    def add_page(self, page: Page) -> int:
        """Add a new *page*, and return its id."""
        id = self._next_id()
        self._pages[id] = self._dirty[id] = page
        return id

    def write_page(self, page: Page) -> int:
        """Like ``add_page``, but write *page* at once, and do not keep it in memory."""
        id = self._next_id()
        self.state.put(self.page_key(id), _encode(page.fields()))
        return id

    def delete_page(self, id: int) -> None:
        """Delete the page *id*, but not the records that it refers to."""
        self._pages.pop(id, None)
        self._dirty.pop(id, None)
        self.state.delete(self.page_key(id))

    def flush(self) -> None:
        """Write the changed pages."""
        for id, page in self._dirty.items():
            self.state.put(self.page_key(id), _encode(page.fields()))
        self._dirty.clear()

    def store_key(self, key: bytes) -> bytes:
        """Return the form in which a page holds the new *key*: the key itself, or its beginning and a reference."""
        if len(key) <= INLINE_BYTES_MAX:
            return key
        return key[:INLINE_BYTES_MAX] + _LONG_KEY.pack(self._add_long(key[INLINE_BYTES_MAX:]), len(key))

    def load_key(self, stored: bytes) -> bytes:
        """Return the key that a page holds as *stored*."""
        if len(stored) <= INLINE_BYTES_MAX:
            return stored
        return stored[:INLINE_BYTES_MAX] + self._read(self.long_key(long_ids(stored, b"")[0]))

    def store_value(self, value: bytes) -> Any:
        """Return the form in which a leaf holds the new *value*: the value itself, or its id and length."""
        return value if len(value) <= INLINE_BYTES_MAX else [self._add_long(value), len(value)]

    def load_value(self, stored: Any) -> bytes:
        """Return the value that a leaf holds as *stored*."""
        return stored if isinstance(stored, bytes) else self._read(self.long_key(stored[0]))

    def release(self, key: bytes, value: Any) -> int:
        """Delete the records that belong to a leaf's entry, and return how many there were."""
        ids = long_ids(key, value)
        for id in ids:
            self.state.delete(self.long_key(id))
        return len(ids)

    def detach(self, ids: list[int], *, is_scored: bool) -> None:
        """Have ``Sweep`` commands delete the pages *ids* and everything under them, and start the next epoch."""
        self.state.put(b"h" + self.prefix[1:] + self.epoch.to_bytes(8, "big"), _encode((is_scored, ids)))
        self.state.put(HAS_CLEARED_KEY, b"")
        self.epoch += 1

    def ensure_number(self) -> None:
        """Give the collection a number, unless it has one. Its other records need the number."""
        if not self.number:
            self.number = int.from_bytes(self.state.get_cached(LAST_NUMBER_KEY) or b"", "big") + 1
            self.prefix = b"c" + self.number.to_bytes(8, "big")
            self.state.put(LAST_NUMBER_KEY, self.prefix[1:])

    def _next_id(self) -> int:
        self.ensure_number()
        self.last_id += 1
        return self.last_id

    def _add_long(self, data: bytes) -> int:
        id = self._next_id()
        self.state.put(self.long_key(id), data)
        return id

    def _read(self, state_key: bytes) -> bytes:
        record = self.state.get(state_key)
        assert record is not None, "a record of a collection is missing"
        return record


def decode_body(record: bytes) -> Body:
    """Return the ``Body`` in the *record* of a key that holds a collection."""
    fields = _decode(record_payload(record)[SUMMARY.size :])
    return fields[0], fields[1], fields[2], fields[3], fields[4]


def encode_body(store: PageStore, roots: list[Page], metadata: bytes) -> bytes:
    """Encode the ``Body`` of the collection whose other records are in *store*."""
    return _encode((store.number, store.last_id, store.epoch, [root.fields() for root in roots], metadata))


def decode_detached(state: StateWriter, state_key: bytes, record: bytes) -> tuple[PageStore, bool, list[int]]:
    """Decode an "h" record: the store at the epoch of the removal, whether the tree is scored, and the pages' ids."""
    is_scored, ids = _decode(record)
    number, epoch = int.from_bytes(state_key[1:9], "big"), int.from_bytes(state_key[9:], "big")
    return PageStore(state, number, 0, epoch), is_scored, ids


def index_epoch(record: bytes) -> int:
    """Return the epoch in which this *record* of the member index was written."""
    return int.from_bytes(record[SCORE_BYTES : SCORE_BYTES + 8], "big")


def release_collection(state: StateWriter, record: bytes) -> None:
    """Free the other records of the collection whose key had this *record*. The work is bounded."""
    body = decode_body(record)
    if not body[0]:
        return
    store, ids = PageStore(state, body[0]), []
    for fields in body[3]:
        root = Page(fields)
        if not root.counts:
            for key, value in zip(root.keys, root.values, strict=True):
                ids.extend(long_ids(key, value))
        if root.counts or len(ids) > RELEASE_RECORDS_MAX:
            discard_prefix(state, store.prefix)
            return
    for id in ids:
        state.delete(store.long_key(id))


def sweep_detached(state: StateWriter, limit: int) -> int:
    """Delete about *limit* records that range removals have detached, and return their number.

    A result below *limit* means that no such record is left.
    """
    count = 0
    for state_key, record in state.scan(b"h", b"i"):
        store, is_scored, ids = decode_detached(state, state_key, record)
        # If the whole collection was deleted meanwhile, its records are swept by their prefix, or are gone already.
        if state.get(cleared_prefix_key(store.prefix)) is not None or state.get(store.page_key(ids[-1])) is None:
            ids = []
        while ids and count < limit:
            id = ids.pop()
            page = store.page(id)
            if page.counts:
                ids.extend(page.values)
            else:
                count += _sweep_leaf(store, page, is_scored)
            store.delete_page(id)
            count += 1
        if ids:
            state.put(state_key, _encode((is_scored, ids)))
        else:
            state.delete(state_key)
            count += 1
        if count >= limit:
            break
    return count


def _sweep_leaf(store: PageStore, leaf: Page, is_scored: bool) -> int:
    count = 0
    for key, value in zip(leaf.keys, leaf.values, strict=True):
        if is_scored:
            index_key = store.index_key(store.load_key(key)[SCORE_BYTES:])
            record = store.state.get(index_key)
            # A record of a later epoch belongs to a member that was added again after the removal.
            if record is not None and index_epoch(record) <= store.epoch:
                store.state.delete(index_key)
            count += 1
        count += store.release(key, value)
    return count
