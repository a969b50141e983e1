"""Scans and checked misses: the reads of the state that a record's own checksum cannot vouch for.

A checksum shows that a record which was found is intact. It says nothing about a record that a damaged page hides. A
range of keys is known to be empty only if the records on both sides of it are intact and adjacent in the tree.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from itertools import chain
from struct import Struct
from typing import Final
from zlib import crc32

from huton._lmdb.pages import BRANCH, LEAF, NO_PAGE, NODE, Page, PageFile
from huton.core.storage.long_keys import Item
from huton.errors import CorruptRecord

CACHED_KEYS_MAX: Final = 1 << 17
"""The maximum number of keys from branch pages that a tree keeps decoded. This covers a few million records."""

CACHED_CHECKS_MAX: Final = 256
"""The maximum number of pages, of empty key ranges and of large intact records that a tree remembers.

A full cache is emptied.
"""

FIRST_BATCH_ITEMS: Final = 4
BATCH_GROWTH: Final = 4
"""Most scans need few items, so their first list is short. Each further one may be longer by this factor."""

# See ``huton.core.storage.layout``. That module imports the Raft core, which a worker process does not need.
CHECKPOINT_KEY: Final = b"m"
STATE_PREFIX: Final = b"s"
STATE_STOP: Final = b"t"
VALUE_HEAD: Final = Struct(">BI")
VALUE_VERSION: Final = 1

_pack_head: Final = VALUE_HEAD.pack
_unpack_node: Final = NODE.unpack_from
_NODE_BYTES: Final = NODE.size
_HEAD_BYTES: Final = VALUE_HEAD.size


class CheckedTree:
    """The state in the pages of *file*. Thread-safe. All methods raise ``CorruptRecord`` if they meet damage.

    Keys in arguments are LMDB's keys, which include ``STATE_PREFIX``.
    """

    def __init__(self, file: PageFile, checksum_seed: int) -> None:
        self.transaction = file.transaction
        self._file, self._checksum_seed = file, checksum_seed
        self._root, self._depth = file.tree.root, file.tree.depth
        self._branch_levels = range(self._depth - 1)
        self._branches: dict[int, tuple[list[bytes], list[int]]] = {}
        self._cached_keys = 0
        self._pages: dict[tuple[int, int], Page] = {}
        # Pairs of keys that have no key between them: the lower keys in order, and the upper key of each.
        self._gaps: tuple[list[bytes], dict[bytes, bytes]] = [b""], {b"": b""}
        self._intact_large: dict[tuple[int, int], bytes] = {}

    def find_leaf(self, key: bytes) -> int:
        """Return the number of the leaf page that should hold *key*, or ``NO_PAGE`` if the tree is empty."""
        number, branches = self._root, self._branches
        for _ in self._branch_levels:
            branch = branches.get(number) or self._cache_branch(number)
            if branch is None:
                page = self._read_page(number, BRANCH)
                number = page.child(page.offsets[bisect_right(page.offsets, key, 1, key=page.key) - 1])
            else:
                number = branch[1][bisect_right(branch[0], key)]
        return number

    def check_absent(self, key: bytes) -> None:
        """Confirm that *key*, which a search did not find, does not exist."""
        if self._neighbors(key)[1] == key:
            raise self._missed_error(key)

    def scan(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[Item]:
        """Yield the keys in ``start <= key < stop``, without their prefix, and their values."""
        return chain.from_iterable(self.batches(start, stop, reverse))

    def batches(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[list[Item]]:
        """Like ``scan``, in lists that are never empty, so that the layers above make their checks once per list.

        A damaged record raises its error, and a large value is read, only once all items before it have been yielded.
        """
        if start >= stop:
            return
        first = self._neighbors(stop)[0] if reverse else self._neighbors(start)[1]
        if not start <= first < stop:
            return
        last = stop if reverse else b""
        count = left = FIRST_BATCH_ITEMS
        for page, offsets in self._leaves(stop if reverse else start, reverse):
            if first and offsets:
                # The neighbors may be known from another path through the tree than the one that this scan takes.
                if page.key(offsets[0]) != first:
                    break
                first = b""
            done = used_bytes = 0
            while done < len(offsets):
                items, size = self._read_items(page, offsets[done : done + left], last, (start, stop), reverse)
                if not items:
                    self._check_end(page, offsets[done], last, reverse)
                    return
                done, used_bytes, last = done + len(items), used_bytes + size, STATE_PREFIX + items[-1][0]
                if not (left := left - len(items)):  # A list that the end of a page has cut short does not count.
                    count = left = min(BATCH_GROWTH * count, len(page.data))
                yield items
            if not reverse:
                page.check_sizes(used_bytes, len(page.offsets) - len(offsets))
        if first:
            raise self._missed_error(first)

    def _read_items(
        self, page: Page, offsets: tuple[int, ...], last: bytes, bounds: tuple[bytes, bytes], reverse: bool
    ) -> tuple[list[Item], int]:
        """Return the first items at *offsets*, and the space that they take in *page*.

        They end before a key that is out of *bounds*, or out of order after *last*. Only the first item may be large,
        and only its checksum may raise an error.
        """
        items: list[Item] = []
        (start, stop), seed, padding = bounds, self._checksum_seed, self._file.key_padding
        data, used_bytes = page.data, 0
        # This loop takes most of a scan's time, so it decodes each item only once, and without ``Page.item``.
        for offset in offsets:
            low, high, flags, key_bytes = _unpack_node(data, offset)
            at = offset + _NODE_BYTES + key_bytes
            key = data[offset + _NODE_BYTES : at]
            if not (start <= key < last if reverse else last < key < stop):
                break
            at += key_bytes & padding
            if not (flags or high):
                end = at + low
                record = data[at:end]
            elif items:
                break
            else:
                end = at + (self._file.reference_bytes if flags else low | high << 16)
                record = page.item(offset)[1]
            name, value = key[1:], record[_HEAD_BYTES:]
            if not record.startswith(_pack_head(VALUE_VERSION, crc32(value, crc32(name, seed)))):
                if items:
                    break
                raise _checksum_error(page, key)
            items.append((name, value))
            last, used_bytes = key, used_bytes + ((end - offset + 1) & -2)
        return items, used_bytes

    def _check_end(self, page: Page, offset: int, last: bytes, reverse: bool) -> None:
        """Confirm that a range ends at an item which ``_read_items`` has refused."""
        key = page.key(offset)
        if key >= last if reverse else key <= last:
            raise page.error(f"key {key!r} is out of order after {last!r}")
        self._intact_key(page, offset)

    def _neighbors(self, key: bytes) -> tuple[bytes, bytes]:
        """Return the last key below *key* and the key after it, both verified. The ends are b"" and ``STATE_STOP``."""
        lows, highs = self._gaps
        low = lows[bisect_left(lows, key) - 1]
        if low < key <= highs[low]:
            return low, highs[low]
        if self._root == NO_PAGE:
            return b"", STATE_STOP
        page = self._read_page(self.find_leaf(key), LEAF)
        offsets = page.offsets
        position = page.rank(key)
        if 0 < position < len(offsets):
            low, high = self._intact_key(page, offsets[position - 1]), self._intact_key(page, offsets[position])
        else:
            low, high = self._first_key(key, reverse=True), self._first_key(key, reverse=False)
        if not low < key <= high:
            raise page.error(f"the keys {low!r} and {high!r} are in the place of {key!r}")
        if len(lows) > CACHED_CHECKS_MAX:
            lows, highs = self._gaps = [b""], {b"": b""}
        highs[low] = high
        insort(lows, low)
        return low, high

    def _first_key(self, key: bytes, *, reverse: bool) -> bytes:
        for page, offsets in self._leaves(key, reverse):
            for offset in offsets:
                return self._intact_key(page, offset)
            if not reverse:
                page.check_sizes()
        return b"" if reverse else STATE_STOP

    def _leaves(self, key: bytes, reverse: bool) -> Iterator[tuple[Page, tuple[int, ...]]]:
        """Yield leaf pages with the offsets of their items, from *key* onward or, if *reverse*, below *key*.

        Only a walk across the end of a page can miss hidden items. Unless *reverse*, the caller gets there first, and
        must then call ``Page.check_sizes``.
        """
        if self._root == NO_PAGE:
            return
        for number, low, high in self._walk(self._root, self._depth, b"", STATE_STOP, key, reverse=reverse):
            page = self._read_page(number, LEAF)
            offsets = page.offsets
            if not low <= page.key(offsets[0]) <= page.key(offsets[-1]) < high:
                raise page.error("its keys are outside the range that its parent page gives")
            position = 0 if key <= low else len(offsets) if key >= high else page.rank(key)
            if reverse and position == len(offsets):
                page.check_sizes()
            yield page, offsets[:position][::-1] if reverse else offsets[position:]

    def _walk(
        self, number: int, height: int, low: bytes, high: bytes, key: bytes, *, reverse: bool
    ) -> Iterator[tuple[int, bytes, bytes]]:
        """Yield the number and the key range of each leaf under the page *number*, from the leaf of *key* onward."""
        if height <= 1:
            yield number, low, high
            return
        is_whole = key >= high if reverse else key <= low
        for child, first, stop in self._children(number, None if is_whole else key, reverse):
            if height == 2:
                yield child, max(low, first), min(high, stop)
            else:
                yield from self._walk(child, height - 1, max(low, first), min(high, stop), key, reverse=reverse)

    def _children(self, number: int, key: bytes | None, reverse: bool) -> Iterator[tuple[int, bytes, bytes]]:
        """Like ``_walk``, for the children of the branch page *number*. Without a *key*, yield them all."""
        branch = self._branches.get(number) or self._cache_branch(number)
        if branch is not None:
            keys, children = branch
            last = len(keys)
            first = (last if reverse else 0) if key is None else bisect_right(keys, key)
            for at in range(first, -1, -1) if reverse else range(first, last + 1):
                yield children[at], keys[at - 1] if at else b"", keys[at] if at < last else STATE_STOP
            return
        # The cache is full. Decoding the whole page for one read would take much longer than this.
        page = self._read_page(number, BRANCH)
        offsets = page.offsets
        last = len(offsets) - 1
        first = (last if reverse else 0) if key is None else bisect_right(offsets, key, 1, key=page.key) - 1
        for at in range(first, -1, -1) if reverse else range(first, last + 1):
            if at == last:
                page.check_sizes()
            low = page.key(offsets[at]) if at else b""
            yield page.child(offsets[at]), low, page.key(offsets[at + 1]) if at < last else STATE_STOP

    def _cache_branch(self, number: int) -> tuple[list[bytes], list[int]] | None:
        """Return the keys and the children of a branch page, or None if the cache is full."""
        if self._cached_keys >= CACHED_KEYS_MAX:
            return None
        page = Page(self._file, number, BRANCH)
        branch = self._branches[number] = page.check(b"", None), list(map(page.child, page.offsets))
        self._cached_keys += len(page.offsets)
        return branch

    def _read_page(self, number: int, kind: int) -> Page:
        page = self._pages.get((number, kind))
        if page is None:
            page = Page(self._file, number, kind)
            page.check_offsets()
            if len(self._pages) >= CACHED_CHECKS_MAX:
                self._pages.clear()
            self._pages[number, kind] = page
        return page

    def _intact_key(self, page: Page, offset: int) -> bytes:
        """Return the key of an item, once the checksum of its record has confirmed it."""
        key, inline = page.inline_item(offset)
        if key == CHECKPOINT_KEY or (inline is None and self._intact_large.get((page.number, offset)) == key):
            return key
        record = page.item(offset)[1] if inline is None else inline
        head = _pack_head(VALUE_VERSION, crc32(record[_HEAD_BYTES:], crc32(key[1:], self._checksum_seed)))
        if not (record.startswith(head) and key.startswith(STATE_PREFIX)):
            raise _checksum_error(page, key)
        if inline is None:
            if len(self._intact_large) >= CACHED_CHECKS_MAX:
                self._intact_large.clear()
            self._intact_large[page.number, offset] = key
        return key

    def _missed_error(self, key: bytes) -> CorruptRecord:
        return self._file.error(self.find_leaf(key), f"a search misses the key {key!r}")


def _checksum_error(page: Page, key: bytes) -> CorruptRecord:
    return CorruptRecord(f"state: value of key {key[1:]!r}: checksum mismatch in page {page.number}")
