"""Look up keys in an LMDB file that another process writes, without the LMDB library.

The library is unsuitable for such a reader. If the reader registers in LMDB's reader table and its process is then
suspended, the writer cannot reuse pages, and the file grows without bound. If the reader does not register, the library
may read an overwritten page and crash. This module instead reads the mapped pages with bounds checks, and verifies
afterwards that the writer has not reused them.
"""

from __future__ import annotations

import mmap
from bisect import bisect_right
from functools import partial
from struct import Struct, unpack_from
from struct import error as struct_error
from typing import Final
from zlib import crc32

from huton.storage.lmdb_pages import BIG_DATA, MAGIC, NO_PAGE, NODE, PAGE_HEADERS, PAGE_NUMBER

__all__ = ["MappedTree", "Unreadable"]

CACHED_KEYS_MAX: Final = 1 << 17
"""The maximum number of keys from branch pages that a tree keeps decoded. This covers a few million records."""

VALUE_BYTES_MAX: Final = 64 << 20
"""A record that claims to be larger is not copied. The size may come from a page that the writer has reused."""

META: Final = Struct("=4sI16x I44x 6xH32xQ 8xQ")
"""The fields read from a meta page: magic number, format version, page size, depth, root page and transaction id."""

TRANSACTION_ID_BYTES: Final = 8

# The prefix of state keys, and the version and checksum before each value; see ``huton.storage.layout``. That module
# imports the Raft core, which a reader does not need.
STATE_PREFIX: Final = b"s"
VALUE_HEAD: Final = Struct(">BI")
VALUE_VERSION: Final = 1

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
        data = self._data = mmap.mmap(fd, 0, access=mmap.ACCESS_READ)
        data.madvise(mmap.MADV_RANDOM)
        self._checksum_seed = checksum_seed
        self._branches: dict[int, tuple[list[bytes], list[int]]] = {}
        self._cached_keys = 0
        for version, (head, base) in PAGE_HEADERS.items():
            if len(data) >= head.size + META.size and META.unpack_from(data, head.size)[:2] == (MAGIC, version):
                self._unpack_head, self._head_bytes, self._base = head.unpack_from, head.size, base
                break
        else:
            raise Unreadable
        page_bytes: int = META.unpack_from(data, head.size)[2]
        self._page_bytes = page_bytes
        if len(data) < 2 * page_bytes:
            raise Unreadable
        # Transactions alternate between the two meta pages.
        *_, depth, root, found = META.unpack_from(data, transaction % 2 * page_bytes + head.size)
        next_id_end = (transaction + 1) % 2 * page_bytes + head.size + META.size
        self._next_id = slice(next_id_end - TRANSACTION_ID_BYTES, next_id_end)
        self._previous_id = data[self._next_id]
        if found != transaction or PAGE_NUMBER.unpack(self._previous_id)[0] > transaction:
            raise Unreadable
        self._root: int = root
        self._branch_levels = range(depth - 1)

    def get(self, key: bytes) -> bytes | None:
        """Return the value of the state key *key*, or None if there is no such key.

        Raises:
            Unreadable: the writer has committed another transaction, or the data is corrupt.
        """
        stored_key, page, branches = STATE_PREFIX + key, self._root, self._branches
        try:
            for _ in self._branch_levels:
                branch = branches.get(page)
                if branch is None:
                    page = self._search_branch(page, stored_key)
                else:
                    page = branch[1][bisect_right(branch[0], stored_key)]
            record = None if page == NO_PAGE else self._search_leaf(page, stored_key)
        except (struct_error, IndexError, OverflowError):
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

    def _search_branch(self, page: int, key: bytes) -> int:
        """Return the child of the branch page *page* that covers *key*, and cache the page if there is space."""
        start = page * self._page_bytes
        count = (self._unpack_head(self._data, start)[1] + self._base - self._head_bytes) // 2
        offsets = unpack_from(f"={count}H", self._data, start + self._head_bytes)
        key_at, child_at = partial(self._key_at, start + self._base), partial(self._child_at, start + self._base)
        # The first item has no key: it covers all keys below that of the second item.
        if self._cached_keys < CACHED_KEYS_MAX:
            self._cached_keys += count
            self._branches[page] = list(map(key_at, offsets[1:])), list(map(child_at, offsets))
        return child_at(offsets[bisect_right(offsets, key, 1, key=key_at) - 1])

    def _key_at(self, origin: int, offset: int) -> bytes:
        start = origin + offset + _NODE_BYTES
        return self._data[start : start + _unpack_node(self._data, origin + offset)[3]]

    def _child_at(self, origin: int, offset: int) -> int:
        low, middle, high, _ = _unpack_node(self._data, origin + offset)
        child: int = low | middle << 16 | high << 32
        return child

    def _search_leaf(self, page: int, key: bytes) -> bytes | None:
        """Return the record of *key* in the leaf page *page*, or None.

        In an LMDB page, each key directly follows its size. This method searches the page's bytes for the size followed
        by the key, which is several times faster than a binary search in Python.
        """
        data, start = self._data, page * self._page_bytes
        offsets_start, origin, stop = start + self._head_bytes, start + self._base, start + self._page_bytes
        offsets_stop = origin + self._unpack_head(data, start)[1]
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
                # Format 3 aligns values to even offsets.
                value_at = item + _NODE_BYTES + key_bytes + (key_bytes & 1 if self._base else 0)
                if flags & BIG_DATA:
                    value_at = PAGE_NUMBER.unpack_from(data, value_at)[0] * self._page_bytes + self._head_bytes
                size = low | high << 16
                if size > VALUE_BYTES_MAX:
                    raise Unreadable
                return data[value_at : value_at + size]
        return None
