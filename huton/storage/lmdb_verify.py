"""Verify an LMDB tree by reading its file directly.

LMDB trusts its pages. A flipped bit can silently hide keys, or point outside the map and crash the process. This module
reads the pages as bytes and checks three things for each page:

- the page contains its own page number;
- its keys are ascending and within the bounds that the parent page sets;
- the sizes of its items (which LMDB calls nodes) add up to the recorded size.

Records have their own checksums. LMDB never changes the pages that an open read transaction uses, so those pages can be
read from the file safely.
"""

from __future__ import annotations

import os
import struct
import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import attrs

from huton.errors import CorruptRecord
from huton.storage.lmdb_env import DATA_FILE, LmdbEnvironment
from huton.storage.lmdb_pages import BIG_DATA, BRANCH, NO_PAGE, NODE, PAGE_NUMBER, read_format_version

__all__ = ["RecordCheck", "TreeVerifier", "open_environment_tree", "open_file_tree"]

PAGE_HEADERS: Final = {1: (struct.Struct("=Q2xHHH"), 0), 3: (struct.Struct("=Q10xHHH"), 24)}
"""The page layout for each LMDB format version.

A page holds a header, an array of offsets, and the items that those offsets point to. Each value here is a pair. Its
first element is a struct that reads the header: page number, flags, end of the offset array and start of the items. Its
second is the position in the page that the offsets are relative to.
"""
META: Final = struct.Struct("=24x 8x4Q Q 6xH4Q Q Q Q")
"""The fields that are read from an LMDB meta page: those of ``lmdb_pages.META_TREES``, and the main tree's depth."""

PAGE_SIZE_OFFSET: Final = 24
"""The offset of the page size field in the first meta page, counted from the end of the page header."""

LEAF: Final = 2
OVERFLOW: Final = 4

RecordCheck = Callable[[bytes, bytes], object]
"""A function that takes a key and its record and raises ``CorruptRecord`` if the record is corrupt."""


@attrs.frozen
class _PageRef:
    """A reference to a page whose keys must be at least *low* and, unless *high* is None, below *high*."""

    page: int
    depth: int
    low: bytes
    high: bytes | None


class TreeVerifier:
    """Verifies the tree of one LMDB transaction. The checks raise ``CorruptRecord`` when they find corruption.

    Args:
        file: the LMDB data file.
        page_bytes: the file's page size.
        transaction: the id of the transaction. None selects the latest one, and requires that nothing is writing to the
            file.

    Attributes:
        pages_read: the number of pages read so far.

    Raises:
        LookupError: the transaction is too old. LMDB keeps meta pages only for its two latest transactions.
    """

    def __init__(self, file: Path, page_bytes: int, transaction: int | None = None) -> None:
        self._file = file
        self._page_bytes = page_bytes
        self.pages_read = 0
        self._head, self._base = PAGE_HEADERS[read_format_version(file) or 1]
        # The size of a reference to overflow pages: the page number, plus two more fields in format 3.
        self._overflow_ref_bytes = 24 if self._base else PAGE_NUMBER.size
        self._fd = os.open(file, os.O_RDONLY | os.O_CLOEXEC)
        try:
            first, again = b"", os.pread(self._fd, 2 * page_bytes, 0)
            while first != again:  # Retry if a meta page was being written.
                first, again = again, os.pread(self._fd, 2 * page_bytes, 0)
            metas = [META.unpack_from(first, number * page_bytes + self._head.size) for number in (0, 1)]
        except BaseException:
            self.close()
            raise
        found = [meta for meta in metas if transaction in (None, meta[-1])]
        if not found:
            self.close()
            raise LookupError(f"transaction {transaction} of {file} is no longer available")
        *_, self._depth, _, _, _, _, self._root, self._last_page, _ = max(found, key=lambda meta: meta[-1])

    def close(self) -> None:
        os.close(self._fd)

    def check_leftmost_path(self) -> None:
        """Check the pages from the root to the first key, without checking records."""
        pending = self._root_refs()
        while pending and pending[0].depth < self._depth:
            pending = self._children(pending[0])
        if pending:
            self._read_page(pending[0], LEAF)

    def check_pages(self, start: bytes) -> None:
        """Check the tree's pages that hold keys from *start* onward, but not the records in them.

        The last page is always checked, even if all its keys are below *start*.
        """
        pending = self._root_refs()
        while pending:
            ref = pending.pop()
            if ref.high is not None and ref.high <= start:
                continue
            if ref.depth < self._depth:
                pending.extend(self._children(ref))
            else:
                _, nodes = self._read_page(ref, LEAF)
                for _, _, size, flags in nodes:
                    if flags and size > self._last_page * self._page_bytes:
                        raise self._corrupt_error(ref.page, "a value is longer than the file")

    def check_branches(self, should_stop: Callable[[], bool]) -> bool:
        """Check the branch pages from the root down.

        Return False if *should_stop* ended the check early.
        """
        pending = deque(self._root_refs())
        while pending and pending[0].depth < self._depth:
            if should_stop():
                return False
            pending.extend(self._children(pending.popleft()))
        return True

    def check_leaves(self, start: bytes, check: RecordCheck) -> Iterator[bytes | None]:
        """Check the pages with keys from *start* onward, and every record in them.

        This generator pauses after each leaf page and after each value that is stored in overflow pages. It yields the
        key at which a later check can resume, or None at the end of the tree.
        """
        pending = self._root_refs()
        while pending:
            ref = pending.pop()
            if ref.high is not None and ref.high <= start:
                continue
            if ref.depth < self._depth:
                pending.extend(reversed(self._children(ref)))
            else:
                yield from self._check_leaf(ref, start, check)
                yield ref.high

    def readable_records(
        self, start: bytes, on_error: Callable[[CorruptRecord], object]
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the readable keys and records from *start* onward. Call *on_error* for each corrupt page."""
        pending = self._root_refs()
        while pending:
            ref = pending.pop()
            if ref.high is not None and ref.high <= start:
                continue
            data = b""
            nodes: list[tuple[bytes, int, int, int]] = []
            try:
                if ref.depth < self._depth:
                    pending.extend(reversed(self._children(ref)))
                else:
                    data, nodes = self._read_page(ref, LEAF)
            except CorruptRecord as error:
                on_error(error)
            for key, position, size, flags in nodes:
                if key >= start:
                    record: bytes | None = None
                    try:
                        record = self._read_value(data, position, size, flags)
                    except CorruptRecord as error:
                        on_error(error)
                    if record is not None:
                        yield key, record

    def _root_refs(self) -> list[_PageRef]:
        return [] if self._root == NO_PAGE else [_PageRef(self._root, 1, b"", None)]

    # ------------------------------------------------------------------ pages

    def _read_page(self, ref: _PageRef, kind: int) -> tuple[bytes, list[tuple[bytes, int, int, int]]]:
        """Read and verify the LMDB page that *ref* points to.

        Returns:
            The page's bytes, and a list with one tuple for each item in the page. The fields of a tuple are the item's
            key, the offset of its value, the size of its value, and its flags.
        """
        data = self._read_pages(ref.page, kind)
        _, _, lower, upper = self._head.unpack_from(data)
        base, end = self._base, len(data)
        count = (lower + base - self._head.size) // 2
        if count < 1 or not self._head.size + 2 * count <= upper + base <= end:
            raise self._corrupt_error(ref.page, "invalid node count")
        nodes: list[tuple[bytes, int, int, int]] = []
        used_bytes, last = 0, ref.low
        for offset in struct.unpack_from(f"={count}H", data, self._head.size):
            position = base + offset
            if not upper <= offset <= end - base - NODE.size:
                raise self._corrupt_error(ref.page, "a node offset is out of bounds")
            low, high, flags, key_bytes = NODE.unpack_from(data, position)
            key_at = position + NODE.size
            value_at = key_at + key_bytes + (key_bytes % 2 if base else 0)
            key = data[key_at : key_at + key_bytes]
            value, size = low | high << 16, 0
            if kind == BRANCH:
                value |= flags << 32
            elif flags & ~BIG_DATA:
                raise self._corrupt_error(ref.page, "a node has unexpected flags")
            else:
                size = self._overflow_ref_bytes if flags else value
            if value_at + size > end:
                raise self._corrupt_error(ref.page, "a node extends past the end of the page")
            if (nodes or kind != BRANCH) and not (last < key or (last == key and not nodes)):
                raise self._corrupt_error(ref.page, f"key {key!r} is out of order after {last!r}")
            used_bytes += (value_at + size - position + 1) // 2 * 2
            nodes.append((key, value_at, value, flags))
            last = max(last, key)
        if ref.high is not None and last >= ref.high:
            raise self._corrupt_error(ref.page, f"key {last!r} is not below the upper bound {ref.high!r}")
        if used_bytes != end - base - upper:
            raise self._corrupt_error(ref.page, "some nodes are missing")
        return data, nodes

    def _children(self, ref: _PageRef) -> list[_PageRef]:
        """Return references to the child pages of the branch page at *ref*."""
        _, nodes = self._read_page(ref, BRANCH)
        lows = [ref.low, *(key for key, _, _, _ in nodes[1:])]
        highs = [*lows[1:], ref.high]
        return [
            _PageRef(page, ref.depth + 1, low, high)
            for (_, _, page, _), low, high in zip(nodes, lows, highs, strict=True)
        ]

    def _check_leaf(self, ref: _PageRef, start: bytes, check: RecordCheck) -> Iterator[bytes]:
        data, nodes = self._read_page(ref, LEAF)
        for key, position, size, flags in nodes:
            if key < start:
                continue
            check(key, self._read_value(data, position, size, flags))
            if flags & BIG_DATA:
                yield key + b"\0"

    def _read_value(self, data: bytes, position: int, size: int, flags: int) -> bytes:
        """Return the value of one item in the LMDB page *data*, reading it from overflow pages if necessary.

        The arguments come from ``_read_page``.
        """
        if not flags & BIG_DATA:
            return data[position : position + size]
        (first,) = PAGE_NUMBER.unpack_from(data, position)
        value = self._read_pages(first, OVERFLOW, 1 + (self._head.size + size - 1) // self._page_bytes)
        return value[self._head.size : self._head.size + size]

    def _read_pages(self, first: int, kind: int, count: int = 1) -> bytes:
        """Read *count* pages starting at page number *first*, and check that the first page has the type *kind*."""
        if not 2 <= first <= self._last_page + 1 - count:
            raise self._corrupt_error(first, "the page number is out of range")
        self.pages_read += count
        try:
            data = os.pread(self._fd, count * self._page_bytes, first * self._page_bytes)
        except OSError as error:
            raise self._corrupt_error(first, f"read failed: {error.strerror}") from error
        if len(data) < count * self._page_bytes:
            raise self._corrupt_error(first, "the page is past the end of the file")
        number, flags, *_ = self._head.unpack_from(data)
        if number != first or flags != kind:
            raise self._corrupt_error(first, "the page header has the wrong number or type")
        return data

    def _corrupt_error(self, page: int, reason: str) -> CorruptRecord:
        return CorruptRecord(f"{self._file}: page {page} is damaged: {reason}")


@contextmanager
def open_file_tree(file: Path) -> Iterator[TreeVerifier]:
    """Open a verifier for the LMDB data *file*, which no process may have open.

    Raises:
        CorruptRecord: the file is missing or its meta pages are corrupt.
    """
    number = read_format_version(file) if file.exists() else None
    if number not in PAGE_HEADERS:
        raise CorruptRecord(f"{file}: {'the LMDB meta pages are damaged' if file.exists() else 'the file is missing'}")
    with file.open("rb") as stream:
        stream.seek(PAGE_HEADERS[number][0].size + PAGE_SIZE_OFFSET)
        page_bytes = int.from_bytes(stream.read(4), sys.byteorder)
    tree = TreeVerifier(file, page_bytes)
    try:
        yield tree
    finally:
        tree.close()


@contextmanager
def open_environment_tree(environment: LmdbEnvironment) -> Iterator[TreeVerifier]:
    """Open a verifier for the current transaction of *environment*. Concurrent writes do not affect it."""
    while True:
        with environment.read() as transaction:
            try:
                tree = TreeVerifier(environment.path / DATA_FILE, environment.page_bytes, transaction.id())
            except LookupError:
                continue  # Two commits have overwritten this transaction's meta page.
            try:
                yield tree
            finally:
                tree.close()
            return
