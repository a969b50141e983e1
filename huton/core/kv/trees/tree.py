"""A counted B+tree: a sequence of (key, value) entries that is searched by key or by position in logarithmic time.

An inner page holds the first key, the number of entries and the bytes under each of its children. The tree needs only
``get`` from the state, never a scan. The callers decide what the keys are:

    hash        field -> value          set     member -> empty
    list        empty -> element        sorted set      score and member -> empty (see ``huton.core.kv.trees.scored``)

Invariants:
    all leaves are at the same depth;
    no page is empty, except a root that is a leaf;
    a root that is not a leaf has at least two children;
    each key of an inner page is exactly the first key of that child, so it never refers to a deleted long key.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import accumulate, islice
from typing import Final

from huton.core.kv.trees.pages import INLINE_BYTES_MAX, Page, PageStore, key_length, value_length
from huton.core.kv.work import WorkMeter

PAGE_ENTRIES_MAX: int = 64
"""The most entries or children in a page; at least 3. A page with more is split in half."""

REMOVED_AT_ONCE_MAX: int = 128
"""A range removal of more entries than this leaves whole pages to ``Sweep`` commands."""

SEARCH_WORK: Final = 5
CHANGE_WORK: Final = 15
"""The units of work for one descent to a leaf and for one change, apart from the records that they touch."""

_AFTER_REFERENCES: Final = b"\xff" * 13
"""Sorts after the reference that follows the beginning of a long key."""

_Path = list[tuple[Page, int]]
"""The inner pages from the root to a leaf, each with the position of the child that leads on."""


class Tree:
    """One tree of a collection, as one command reads and changes it.

    The methods that take a key require that the keys are unique and in ascending byte order. ``put`` keeps that order,
    and ``insert`` leaves it to the caller. An index must be in range, and is never negative. Do not change the tree
    while you iterate over it. Every method may raise as ``WorkMeter.spend`` does.

    Attributes:
        root: the root page.
        size: the total length of all keys and values.
    """

    def __init__(self, store: PageStore, meter: WorkMeter, root: Page, size: int | None = None) -> None:
        self.root = root
        self.size = root.size() if size is None else size
        self._length = root.count()
        self._store = store
        self._meter = meter

    def __len__(self) -> int:
        return self._length

    # ------------------------------------------------------------------ by key

    def __contains__(self, key: bytes) -> bool:
        return self._search(key)[3]

    def get(self, key: bytes) -> bytes | None:
        """Return the value of *key*, or None if there is no such entry."""
        _, leaf, position, found = self._search(key)
        return self._store.load_value(leaf.values[position]) if found else None

    def rank(self, key: bytes) -> int:
        """Return the number of entries whose key is less than *key*, which need not exist."""
        path, _, position, _ = self._search(key)
        return position + sum([sum(page.counts[:child]) for page, child in path])

    def put(self, key: bytes, value: bytes = b"") -> bool:
        """Set the value of *key*, and return whether the key is new."""
        path, leaf, position, found = self._search(key)
        if found:
            self._replace(path, leaf, position, value)
        else:
            self._insert(path, leaf, position, key, value)
        return not found

    def remove(self, key: bytes) -> bool:
        """Remove *key*, and return whether it existed."""
        path, leaf, position, found = self._search(key)
        if found:
            self._delete(path, leaf, position)
        return found

    # ------------------------------------------------------------------ by position

    def at(self, index: int) -> tuple[bytes, bytes]:
        """Return the key and the value at *index*."""
        _, leaf, position = self._locate(index)
        return self._store.load_key(leaf.keys[position]), self._store.load_value(leaf.values[position])

    def insert(self, index: int, key: bytes, value: bytes) -> None:
        """Insert an entry before *index*, or at the end if *index* is the tree's length."""
        path, leaf, position = self._locate(index)
        self._insert(path, leaf, position, key, value)

    def set_value(self, index: int, value: bytes) -> None:
        """Replace the value at *index*."""
        path, leaf, position = self._locate(index)
        self._replace(path, leaf, position, value)

    def pop(self, index: int) -> tuple[bytes, bytes]:
        """Remove the entry at *index*, and return its key and value."""
        path, leaf, position = self._locate(index)
        entry = self._store.load_key(leaf.keys[position]), self._store.load_value(leaf.values[position])
        self._delete(path, leaf, position)
        return entry

    def items(self, start: int = 0, stop: int | None = None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield the entries with ``start <= index < stop``, the last one first if *reverse*. *stop* may be too high."""
        for leaf, positions in self._leaves(start, stop, reverse):
            for position in positions:
                yield self._store.load_key(leaf.keys[position]), self._store.load_value(leaf.values[position])

    def keys(self, start: int = 0, stop: int | None = None, *, reverse: bool = False) -> Iterator[bytes]:
        """Like ``items``, but read only the keys."""
        for leaf, positions in self._leaves(start, stop, reverse):
            for position in positions:
                yield self._store.load_key(leaf.keys[position])

    def values(self, start: int = 0, stop: int | None = None, *, reverse: bool = False) -> Iterator[bytes]:
        """Like ``items``, but read only the values."""
        for leaf, positions in self._leaves(start, stop, reverse):
            for position in positions:
                yield self._store.load_value(leaf.values[position])

    def remove_range(self, start: int, stop: int) -> int:
        """Remove the entries with ``start <= index < stop``, and return their number. *stop* may be too high.

        The work is logarithmic, whatever the length of the range.
        """
        stop = min(stop, self._length)
        if start >= stop:
            return 0
        detached: list[int] = []
        self._cut(self.root, start, stop, detached if stop - start > REMOVED_AT_ONCE_MAX else None)
        if detached:
            self._store.detach(detached, is_scored=self._is_scored())
        self._length, self.size = self.root.count(), self.root.size()
        self._store.is_changed = True
        self._balance_root()
        return stop - start

    # ------------------------------------------------------------------ hooks for the member index

    def _is_scored(self) -> bool:
        return False

    def _index(self, stored_keys: list[bytes]) -> None:
        """Note that these keys now belong to a tree of more than one page."""

    def _unindex(self, stored_keys: list[bytes]) -> None:
        """Note that these keys no longer belong to a tree of more than one page."""

    # ------------------------------------------------------------------ searching

    def _search(self, key: bytes) -> tuple[_Path, Page, int, bool]:
        """Return the path to the leaf for *key*, that leaf, the key's position in it, and whether the key exists."""
        self._meter.spend(SEARCH_WORK)
        path: _Path = []
        page = self.root
        while True:
            position, found = self._bisect(page.keys, key)
            if not page.counts:
                return path, page, position, found
            child = position if found or not position else position - 1
            path.append((page, child))
            page = self._store.page(page.values[child])

    def _bisect(self, keys: list[bytes], key: bytes) -> tuple[int, bool]:
        """Return how many of a page's *keys* are less than *key*, and whether the next one equals it."""
        if len(key) <= INLINE_BYTES_MAX:
            position = bisect_left(keys, key)
            return position, position < len(keys) and keys[position] == key
        # Only the long keys with the same beginning have to be read.
        head = key[:INLINE_BYTES_MAX]
        low, high = bisect_right(keys, head), bisect_left(keys, head + _AFTER_REFERENCES)
        while low < high:
            middle = (low + high) // 2
            other = self._store.load_key(keys[middle])
            if other == key:
                return middle, True
            if other < key:
                low = middle + 1
            else:
                high = middle
        return low, False

    def push_into_leaf(self, values: Iterable[bytes], *, right: bool) -> list[bytes]:
        """Like ``insert`` at one end for each of *values*, but stop before a page would split. Return those taken."""
        path, leaf, position = self._locate(self._length if right else 0)
        taken = list(islice(values, max(PAGE_ENTRIES_MAX - len(leaf.keys), 0)))
        if taken:
            stored = list(map(self._store.store_value, taken))
            leaf.keys[position:position] = [b""] * len(taken)
            leaf.values[position:position] = stored if right else stored[::-1]
            self._meter.spend((len(taken) - 1) * (SEARCH_WORK + CHANGE_WORK))
            self._update(path, leaf, len(taken), sum(map(len, taken)))
        return taken

    def _locate(self, index: int) -> tuple[_Path, Page, int]:
        """Return the path to the leaf that holds *index*, that leaf, and the position in it."""
        assert 0 <= index <= self._length, "the index is out of range"
        self._meter.spend(SEARCH_WORK)
        path: _Path = []
        page = self.root
        while page.counts:
            child = 0
            if index >= page.counts[0]:
                ends = list(accumulate(page.counts))
                child = min(bisect_right(ends, index), len(ends) - 1)
                index -= ends[child] - page.counts[child]
            path.append((page, child))
            page = self._store.page(page.values[child])
        return path, page, index

    def _leaves(self, start: int, stop: int | None, reverse: bool) -> Iterator[tuple[Page, range]]:
        """Yield each leaf that holds entries of a range, with the positions of those entries."""
        end = self._length if stop is None else min(stop, self._length)
        while start < end:
            _, leaf, position = self._locate(end - 1 if reverse else start)
            count = min(end - start, position + 1 if reverse else len(leaf.keys) - position)
            self._meter.spend(count)
            if reverse:
                yield leaf, range(position, position - count, -1)
                end -= count
            else:
                yield leaf, range(position, position + count)
                start += count

    # ------------------------------------------------------------------ changing

    def _insert(self, path: _Path, leaf: Page, position: int, key: bytes, value: bytes) -> None:
        stored = self._store.store_key(key)
        leaf.keys.insert(position, stored)
        leaf.values.insert(position, self._store.store_value(value))
        if path:
            self._index([stored])
        self._update(path, leaf, 1, len(key) + len(value))

    def _replace(self, path: _Path, leaf: Page, position: int, value: bytes) -> None:
        old = leaf.values[position]
        self._store.release(b"", old)
        leaf.values[position] = self._store.store_value(value)
        self._update(path, leaf, 0, len(value) - value_length(old))

    def _delete(self, path: _Path, leaf: Page, position: int) -> None:
        size = key_length(leaf.keys[position]) + value_length(leaf.values[position])
        self._drop_entries(leaf, position, position + 1)
        self._update(path, leaf, -1, -size)

    def _drop_entries(self, leaf: Page, start: int, stop: int) -> None:
        """Remove entries from *leaf*, and delete the records that belong to them."""
        if leaf is not self.root:
            self._unindex(leaf.keys[start:stop])
        for position in range(start, stop):
            self._store.release(leaf.keys[position], leaf.values[position])
        del leaf.keys[start:stop], leaf.values[start:stop]

    def _update(self, path: _Path, page: Page, count: int, size: int) -> None:
        """Restore the invariants after the leaf *page* has gained *count* entries and *size* bytes."""
        self._meter.spend(CHANGE_WORK)
        self._length += count
        self.size += size
        self._store.is_changed = True
        for parent, child in reversed(path):
            if page.keys:
                self._store.mark_dirty(parent.values[child], page)
                parent.keys[child] = page.keys[0]
                parent.counts[child] += count
                parent.sizes[child] += size
                if len(page.keys) > PAGE_ENTRIES_MAX:
                    self._split(parent, child, page)
                elif count < 0:
                    self._merge_if_small(parent, child, page)
            else:
                self._store.delete_page(parent.values[child])
                _drop_child(parent, child)
            page = parent
        self._balance_root()

    def _split(self, parent: Page, child: int, page: Page) -> None:
        """Move the second half of *page*, which is the *child* of *parent*, to a new page."""
        middle = len(page.keys) // 2
        right = Page([field[middle:] for field in page.fields()])
        for field in page.fields():
            del field[middle:]
        count, size = right.count(), right.size()
        parent.counts[child] -= count
        parent.sizes[child] -= size
        parent.keys.insert(child + 1, right.keys[0])
        parent.values.insert(child + 1, self._store.add_page(right))
        parent.counts.insert(child + 1, count)
        parent.sizes.insert(child + 1, size)

    def _merge_if_small(self, parent: Page, child: int, page: Page) -> None:
        """Merge *page*, the *child* of *parent*, with a neighbor if it is at most a quarter full and both fit."""
        if len(page.keys) > max(1, PAGE_ENTRIES_MAX // 4) or len(parent.keys) == 1:
            return
        first = child - 1 if child else 0
        if not page.counts and parent.counts[first] + parent.counts[first + 1] >= PAGE_ENTRIES_MAX:
            return  # The parent knows the lengths of leaves, which saves reading the neighbor.
        left, right = self._store.page(parent.values[first]), self._store.page(parent.values[first + 1])
        if len(left.keys) + len(right.keys) >= PAGE_ENTRIES_MAX:
            return
        for field, more in zip(left.fields(), right.fields(), strict=True):
            field.extend(more)
        parent.counts[first] += parent.counts[first + 1]
        parent.sizes[first] += parent.sizes[first + 1]
        self._store.mark_dirty(parent.values[first], left)
        self._store.delete_page(parent.values[first + 1])
        _drop_child(parent, first + 1)

    def _balance_root(self) -> None:
        """Split a root that is too full, and replace a root that has one child by that child."""
        root = self.root
        if len(root.keys) > PAGE_ENTRIES_MAX:
            self.root = Page([[root.keys[0]], [self._store.add_page(root)], [self._length], [self.size]])
            if not root.counts:
                self._index(root.keys)
            self._split(self.root, 0, root)
        while len(self.root.counts) == 1:
            id = self.root.values[0]
            self.root = self._store.page(id)
            self._store.delete_page(id)
            if not self.root.counts:
                self._unindex(self.root.keys)

    def _cut(self, page: Page, start: int, stop: int, detached: list[int] | None) -> None:
        """Remove a range, whose indexes count from the first entry under *page*.

        If *detached* is a list, it gets the id of each page that lies entirely in the range. Such a page is not read.
        """
        if not page.counts:
            self._drop_entries(page, start, stop)
            return
        end = page.count()
        for child in range(len(page.keys) - 1, -1, -1):
            id, count = page.values[child], page.counts[child]
            end -= count
            low, high = max(start - end, 0), min(stop - end, count)
            if low >= high:
                continue
            if high - low == count and detached is not None:
                detached.append(id)
                _drop_child(page, child)
                continue
            below = self._store.page(id)
            self._cut(below, low, high, detached)
            if below.keys:
                self._store.mark_dirty(id, below)
                page.keys[child], page.counts[child], page.sizes[child] = below.keys[0], below.count(), below.size()
            else:
                self._store.delete_page(id)
                _drop_child(page, child)


def _drop_child(parent: Page, child: int) -> None:
    del parent.keys[child], parent.values[child], parent.counts[child], parent.sizes[child]
