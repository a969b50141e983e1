"""LMDB's 64-bit page layout, for the modules that read an LMDB file without the library.

    page        header, an array of u16 offsets in key order, free space, then the items that the offsets point to
    item        ``NODE``, the key, and in a leaf page the value or a reference to its overflow pages
    meta page   header, then ``META``. Transactions alternate between the pages 0 and 1

LMDB trusts its pages: a flipped bit can silently hide keys, or point outside the map and crash the process. Here, a
page is a copy of its bytes, and whatever is inconsistent raises ``CorruptRecord``.
"""

from __future__ import annotations

import sys
from bisect import bisect_left
from collections.abc import Callable
from functools import cache, partial
from struct import Struct
from typing import TYPE_CHECKING, Final, NamedTuple

from huton.errors import CorruptRecord

if TYPE_CHECKING:
    from pathlib import Path


MAGIC: Final = Struct("=I").pack(0xBEEFC0DE)
META_PAGES_BYTES_MAX: Final = 2 * (1 << 16)
"""The maximum combined size of the two meta pages."""

META: Final = Struct("=4sI16x I2xH16xQQQ 6xH16xQQQ QQ")
"""The magic number, format version, page size, free ``Tree``, main ``Tree``, last page number and transaction id."""

NODE: Final = Struct("=HHHH")
"""The header of an item, which LMDB calls a node: the low and high half of the value's size, flags, the key's size.

In a branch page, the first three fields hold the child's page number instead, and the first item has no key.
"""
PAGE_NUMBER: Final = Struct("=Q")

BRANCH: Final = 1
LEAF: Final = 2
OVERFLOW: Final = 4

BIG_DATA: Final = 1
"""The flag of an item that holds the number of its first overflow page instead of its value."""

NO_PAGE: Final = (1 << 64) - 1
"""The root page number of an empty tree."""

_NO_PAGES: Final = range(0)
_unpack_node: Final = NODE.unpack_from
_NODE_BYTES: Final = NODE.size


class Format(NamedTuple):
    """What differs between LMDB's format versions.

    Attributes:
        header: reads a page's number, its kind, the end of its offsets and the start of its items.
        base: the position in the page that offsets are relative to.
        key_padding: 1 if a key of odd length is followed by a spare byte, otherwise 0.
        reference_bytes: the size of a reference to overflow pages.
    """

    header: Struct
    base: int
    key_padding: int
    reference_bytes: int


FORMATS: Final = {1: Format(Struct("=Q2xHHH"), 0, 0, 8), 3: Format(Struct("=Q10xHHH"), 24, 1, 24)}
"""LMDB 0.9 writes format 1, and LMDB 1.0 writes format 3."""


class Tree(NamedTuple):
    """A B+tree, as a meta page describes it."""

    depth: int
    overflow_pages: int
    records: int
    root: int


class PageFile:
    """The pages of one transaction of an LMDB file. LMDB leaves them unchanged while that transaction has a reader.

    Args:
        name: the file's name in error messages.
        read: takes a size and an offset, like ``os.pread``.
        transaction: the transaction's id. None selects the latest one.

    Attributes:
        tree: the tree of the records.
        free_tree: the tree whose values list the unused pages.

    Raises:
        CorruptRecord: the meta pages are corrupt.
        LookupError: the transaction is too old. LMDB keeps meta pages only for its two latest transactions.
    """

    def __init__(self, name: object, read: Callable[[int, int], bytes], transaction: int | None = None) -> None:
        self._name, self._read = name, read
        version, self.page_bytes = self._read_format()
        self.header, self.base, self.key_padding, self.reference_bytes = FORMATS[version]
        metas = [META.unpack(self._read_meta(number * self.page_bytes + self.header.size)) for number in (0, 1)]
        if metas[0][:3] != metas[1][:3]:
            raise self._meta_error()
        found = [meta for meta in metas if transaction in (None, meta[-1])]
        if not found:
            raise LookupError(f"transaction {transaction} of {name} is no longer available")
        meta = max(found, key=lambda meta: meta[-1])
        self.free_tree, self.tree = Tree(*meta[3:7]), Tree(*meta[7:11])
        self.last_page: int = meta[-2]
        self.transaction: int = meta[-1]

    def next_id_position(self) -> slice:
        """Return where in the file the next transaction will write its id."""
        end = (self.transaction + 1) % 2 * self.page_bytes + self.header.size + META.size
        return slice(end - PAGE_NUMBER.size, end)

    def read(self, number: int, kind: int, size: int) -> bytes:
        """Read *size* bytes from the start of the page *number*, and check that its header names it and its *kind*."""
        if not 2 <= number <= self.last_page - (size - 1) // self.page_bytes:
            raise self.error(number, "the page number is out of range")
        try:
            data = self._read(size, number * self.page_bytes)
        except OSError as error:
            raise self.error(number, f"read failed: {error.strerror}") from error
        if len(data) < size:
            raise self.error(number, "the page is past the end of the file")
        if self.header.unpack_from(data)[:2] != (number, kind):
            raise self.error(number, "the page header has the wrong number or type")
        return data

    def error(self, number: int, reason: str) -> CorruptRecord:
        """Return the exception for damage to the page *number*."""
        return CorruptRecord(f"{self._name}: page {number} is damaged: {reason}")

    def _read_format(self) -> tuple[int, int]:
        """Return the format version and the page size."""
        for version, format in FORMATS.items():
            magic, found, page_bytes, *_ = META.unpack(self._read_meta(format.header.size))
            if (magic, found) == (MAGIC, version) and page_bytes:
                return version, page_bytes
        raise self._meta_error()

    def _read_meta(self, offset: int) -> bytes:
        first, again = None, self._read(META.size, offset)
        while first != again:  # Retry if the meta page was being written.
            first, again = again, self._read(META.size, offset)
        if len(again) < META.size:
            raise self._meta_error()
        return again

    def _meta_error(self) -> CorruptRecord:
        return CorruptRecord(f"{self._name}: the LMDB meta pages are damaged")


class Page:
    """A branch or leaf page. Creating it checks only its header; call ``check_offsets`` before you read its items.

    Attributes:
        data: the page's bytes, from the position that offsets are relative to.
        offsets: the offset of each item, in key order. The methods identify an item by its offset.
    """

    __slots__ = ("_file", "_items_start", "_kind", "_last_rank", "data", "number", "offsets")

    def __init__(self, file: PageFile, number: int, kind: int) -> None:
        data = file.read(number, kind, file.page_bytes)
        _, _, lower, upper = file.header.unpack_from(data)
        count = (lower + file.base - file.header.size) // 2
        if count < 1 or not lower <= upper <= len(data) - file.base:
            raise file.error(number, "invalid node count")
        self._file, self.number, self._kind, self._items_start = file, number, kind, upper
        self.data = data[file.base :]
        self._last_rank = b"", 0
        self.offsets: tuple[int, ...] = _offset_array(count).unpack_from(data, file.header.size)

    def key(self, offset: int) -> bytes:
        """Return the key of an item."""
        start = offset + _NODE_BYTES
        return self.data[start : start + _unpack_node(self.data, offset)[3]]

    def child(self, offset: int) -> int:
        """Return the page number in an item of a branch page."""
        low, middle, high, _ = _unpack_node(self.data, offset)
        number: int = low | middle << 16 | high << 32
        return number

    def item(self, offset: int) -> tuple[bytes, bytes]:
        """Return the key and the value of an item of a leaf page."""
        key, value = self.inline_item(offset)
        if value is None:
            low, high, _, _ = _unpack_node(self.data, offset)
            skip = self._file.header.size
            value = self._file.read(self.overflow_pages(offset).start, OVERFLOW, skip + (low | high << 16))[skip:]
        return key, value

    def inline_item(self, offset: int) -> tuple[bytes, bytes | None]:
        """Like ``item``, but the value is None if it is in overflow pages."""
        data = self.data
        low, high, flags, key_bytes = _unpack_node(data, offset)
        offset += _NODE_BYTES
        start = offset + key_bytes + (key_bytes & self._file.key_padding)
        return data[offset : offset + key_bytes], None if flags else data[start : start + (low | high << 16)]

    def rank(self, key: bytes) -> int:
        """Return the number of items of a leaf page whose keys are below *key*."""
        last = self._last_rank  # A scan asks twice: to check the neighbors of its start, and to begin there.
        if last[0] != key:
            last = self._last_rank = key, bisect_left(self.offsets, key, key=self.key)
        return last[1]

    def overflow_pages(self, offset: int) -> range:
        """Return the numbers of the pages that hold the value of an item of a leaf page. A short value has none."""
        low, high, flags, key_bytes = _unpack_node(self.data, offset)
        if not flags:
            return _NO_PAGES
        if flags != BIG_DATA:
            raise self.error("a node has unexpected flags")
        file = self._file
        start = offset + _NODE_BYTES + key_bytes + (key_bytes & file.key_padding)
        first = int.from_bytes(self.data[start : start + PAGE_NUMBER.size], sys.byteorder)
        return range(first, first + 1 + (file.header.size + (low | high << 16) - 1) // file.page_bytes)

    def listed_pages(self, offset: int) -> list[int]:
        """Return the page numbers in an item of the tree of unused pages. Its value is a count, then the numbers."""
        value = self.item(offset)[1]
        numbers = [] if len(value) % PAGE_NUMBER.size else [number for (number,) in PAGE_NUMBER.iter_unpack(value)]
        if not numbers or numbers[0] >= len(numbers) or 0 in numbers[1 : 1 + numbers[0]]:
            raise self.error("a list of unused pages is malformed")
        return numbers[1 : 1 + numbers[0]]

    def has_offset(self, offset: int) -> bool:
        """Return whether an item can start at *offset*. The free space may still hold items that were deleted."""
        return bool(self._items_start <= offset <= len(self.data) - _NODE_BYTES)

    def check_offsets(self) -> None:
        """Check that the offsets are distinct, and point into the area of the items."""
        offsets = sorted(self.offsets)
        if not (self.has_offset(offsets[0]) and self.has_offset(offsets[-1])) or len(set(offsets)) < len(offsets):
            raise self.error("a node offset is out of bounds or repeated")

    def check_sizes(self, used_bytes: int = 0, unmeasured: int | None = None) -> None:
        """Check that the items fill their area. Otherwise a damaged header may hide the last ones.

        A caller that has measured all but the first *unmeasured* items passes their total size as *used_bytes*.
        """
        data, padding, reference_bytes = self.data, self._file.key_padding, self._file.reference_bytes
        offsets, is_leaf = self.offsets[:unmeasured], self._kind == LEAF
        used_bytes += _NODE_BYTES * len(offsets)
        for offset in offsets:
            low, high, flags, size = _unpack_node(data, offset)
            if is_leaf:
                size += (size & padding) + (reference_bytes if flags else low | high << 16)
            used_bytes += size + (size & 1)
        if used_bytes != len(data) - self._items_start:
            raise self.error("the sizes of the nodes do not add up")

    def check(self, low: bytes, high: bytes | None) -> list[bytes]:
        """Make all checks and return the keys, which must be ascending and in the range ``low <= key < high``."""
        self.check_offsets()
        self.check_sizes()
        keys = list(map(self.key, self.offsets[self._kind == BRANCH :]))
        for number, key in enumerate(keys):
            if key < low or (key == low and number):
                raise self.error(f"key {key!r} is out of order after {low!r}")
            low = key
        if high is not None and low >= high:
            raise self.error(f"key {low!r} is not below the upper bound {high!r}")
        return keys

    def error(self, reason: str) -> CorruptRecord:
        """Return the exception for damage to this page."""
        return self._file.error(self.number, reason)


@cache
def _offset_array(count: int) -> Struct:
    return Struct(f"={count}H")


def read_format_version(file: Path) -> int | None:
    """Return the LMDB format version of *file*, or None if its two meta pages are corrupt or disagree."""
    with file.open("rb") as stream:
        _, *found = stream.read(META_PAGES_BYTES_MAX).split(MAGIC)
    numbers = [int.from_bytes(after[:4], sys.byteorder) for after in found[:2]]
    return numbers[0] if len(numbers) == 2 and numbers[0] == numbers[1] else None


def has_all_pages(file: Path, count: int) -> bool:
    """Return whether the first *count* pages of *file* include every page that its latest transaction refers to.

    LMDB's page count includes pages that a transaction allocated and freed again. If those are the last pages, they are
    never written, so a valid file can be shorter than the count implies.
    """
    from huton._util.system import files  # A script that only reads does not need this slow import.

    with file.open("rb") as stream:
        try:
            pages = PageFile(file, partial(files.pread, stream.fileno()))
            return all(_ends_before(pages, tree, count) for tree in (pages.free_tree, pages.tree))
        except CorruptRecord:
            return False


def _ends_before(file: PageFile, tree: Tree, count: int) -> bool:
    """Return whether all page numbers in *tree* are below *count*."""
    pending = [] if tree.root == NO_PAGE else [(tree.root, tree.depth)]
    for _ in range(count):
        if not pending:
            break
        number, height = pending.pop()
        if number >= count:
            return False
        if height > 1 or tree.overflow_pages:
            page = Page(file, number, BRANCH if height > 1 else LEAF)
            page.check_offsets()
            if height > 1:
                pending += [(page.child(offset), height - 1) for offset in page.offsets]
            elif any(page.overflow_pages(offset).stop > count for offset in page.offsets):
                return False
    return not pending
