"""Look up keys in an LMDB file that another process writes, without the LMDB library.

The library is unsuitable for such a reader. If the reader registers in LMDB's reader table and its process is then
suspended, the writer cannot reuse pages, and the file grows without bound. If the reader does not register, the library
may read an overwritten page and crash. This module instead reads the mapped pages with bounds checks, and verifies
afterwards that the writer has not reused them.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from struct import Struct
from struct import error as struct_error
from typing import Final
from zlib import crc32

from huton._lmdb.pages import BIG_DATA, NO_PAGE, NODE, PAGE_NUMBER, PageFile
from huton._lmdb.reads import STATE_PREFIX, STATE_STOP, VALUE_HEAD, VALUE_VERSION, CheckedTree
from huton._util.system.mappings import map_for_random_reads
from huton.core.storage.long_keys import PLAIN_KEY_BYTES_MAX, Item, get_long, has_long_key
from huton.errors import CorruptRecord

VALUE_BYTES_MAX: Final = 64 << 20
"""A record that claims to be larger is not copied. The size may come from a page that the writer has reused."""

_pack_u16: Final = Struct("=H").pack
_unpack_node: Final = NODE.unpack_from
_unpack_value_head: Final = VALUE_HEAD.unpack_from
_NODE_BYTES: Final = NODE.size
_VALUE_HEAD_BYTES: Final = VALUE_HEAD.size


class Unreadable(Exception):
    """The node's memory-mapped files are outdated, incomplete or corrupt. Send the read to the node instead."""


class MappedTree:
    """The state as of the LMDB transaction *transaction* in the data file *fd*. Thread-safe.

    LMDB never changes the pages of its latest transaction. The tree can be read until the writer commits another one.

    Raises:
        Unreadable: *transaction* is not the file's latest transaction, or the file has an unknown format.
        OSError, ValueError: the file cannot be mapped.
    """

    def __init__(self, fd: int, transaction: int, checksum_seed: int) -> None:
        data = self._data = map_for_random_reads(fd)
        self._checksum_seed = checksum_seed
        try:
            file = PageFile("state", lambda size, offset: data[offset : offset + size], transaction)
        except CorruptRecord, LookupError:
            raise Unreadable from None
        self._tree = CheckedTree(file, checksum_seed)
        self._unpack_head, self._head_bytes = file.header.unpack_from, file.header.size
        self._page_bytes, self._base, self._key_padding = file.page_bytes, file.base, file.key_padding
        self._next_id = file.next_id_position()
        self._previous_id = data[self._next_id]
        if PAGE_NUMBER.unpack(self._previous_id)[0] > transaction:
            raise Unreadable

    def get(self, key: bytes, is_slot: bool = False) -> bytes | None:
        """Return the value of the state key *key*, or None if there is no such key.

        Args:
            is_slot: read a record of ``huton.core.storage.long_keys`` instead.

        Raises:
            Unreadable: the writer has committed another transaction, or the data is corrupt.
        """
        if len(key) > PLAIN_KEY_BYTES_MAX and not is_slot:
            return get_long(partial(self.get, is_slot=True), key)
        stored_key = STATE_PREFIX + key
        try:
            page = self._tree.find_leaf(stored_key)
            record = None if page == NO_PAGE else self._search_leaf(page, stored_key)
            if record is None:
                self._tree.check_absent(stored_key)
        except CorruptRecord, struct_error, IndexError, OverflowError:
            raise Unreadable from None
        if self._data[self._next_id] != self._previous_id:
            raise Unreadable
        if record is None:
            return None
        value = record[_VALUE_HEAD_BYTES:]
        head = VALUE_VERSION, crc32(value, crc32(key, self._checksum_seed))
        if len(record) < _VALUE_HEAD_BYTES or _unpack_value_head(record) != head:
            raise Unreadable
        return value

    def batches(self, start: bytes, stop: bytes | None, reverse: bool) -> Iterator[list[Item]]:
        """Yield lists of the records in ``start <= key < stop``. Raises like ``get``, and also for a long key."""
        if max(len(start), len(stop or b"")) > PLAIN_KEY_BYTES_MAX:
            raise Unreadable
        batches = self._tree.batches(STATE_PREFIX + start, STATE_STOP if stop is None else STATE_PREFIX + stop, reverse)
        return iter(partial(self._next_batch, batches), None)

    def _next_batch(self, batches: Iterator[list[Item]]) -> list[Item] | None:
        try:
            items = next(batches, None)
        except CorruptRecord, struct_error, IndexError, OverflowError:
            raise Unreadable from None
        if self._data[self._next_id] != self._previous_id or (items is not None and has_long_key(items)):
            raise Unreadable
        return items

    def _search_leaf(self, page: int, key: bytes) -> bytes | None:
        """Return the record of *key* in the leaf page *page*, or None.

        In an LMDB page, each key directly follows its size. This method searches the page's bytes for the size followed
        by the key, which is several times faster than a binary search in Python.
        """
        data, start = self._data, page * self._page_bytes
        offsets_start, origin, stop = start + self._head_bytes, start + self._base, start + self._page_bytes
        offsets_stop = origin + self._unpack_head(data, start)[2]
        if offsets_stop > stop:
            raise Unreadable
        pattern = _pack_u16(len(key)) + key
        found = offsets_stop + _NODE_BYTES - 3
        while (found := data.find(pattern, found + 1, stop)) >= 0:
            # The same bytes may occur in a value or in unused space. The page's array of offsets lists the real items.
            item = found + 2 - _NODE_BYTES
            offset = _pack_u16(item - origin)
            listed = data.find(offset, offsets_start, offsets_stop)
            while listed > 0 and listed & 1:
                listed = data.find(offset, listed + 1, offsets_stop)
            if listed > 0:
                low, high, flags, key_bytes = _unpack_node(data, item)
                value_at = item + _NODE_BYTES + key_bytes + (key_bytes & self._key_padding)
                if flags & BIG_DATA:
                    value_at = PAGE_NUMBER.unpack_from(data, value_at)[0] * self._page_bytes + self._head_bytes
                size = low | high << 16
                if size > VALUE_BYTES_MAX:
                    raise Unreadable
                return data[value_at : value_at + size]
        return None
