"""Verify an LMDB tree by reading its file directly.

This module checks three things for each page:

- the page contains its own page number;
- its keys are ascending and within the bounds that the parent page sets;
- the sizes of its items (which LMDB calls nodes) add up to the recorded size.

Records have their own checksums. LMDB never changes the pages that an open read transaction uses, so those pages can be
read from the file safely.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import attrs

from huton._lmdb.env import LmdbEnvironment
from huton._lmdb.pages import BRANCH, LEAF, NO_PAGE, Page, PageFile
from huton._util.system import files
from huton.errors import CorruptRecord

ErrorHandler = Callable[[CorruptRecord], object]


@attrs.frozen
class _PageRef:
    """A reference to a page whose keys must be at least *low* and, unless *high* is None, below *high*."""

    page: int
    depth: int
    low: bytes
    high: bytes | None


class TreeVerifier:
    """Verifies the tree of one LMDB transaction. The checks raise ``CorruptRecord`` when they find corruption.

    Attributes:
        file: the transaction's pages.
    """

    def __init__(self, file: PageFile) -> None:
        self.file = file
        self._root, self._depth = file.tree.root, file.tree.depth

    def check_leftmost_path(self) -> Page | None:
        """Check the pages from the root to the first key, without checking records. Return the leaf, if any."""
        pending = self._root_refs()
        while pending and pending[0].depth < self._depth:
            pending = self._children(pending[0])
        return self._read_leaf(pending[0]) if pending else None

    def first_record(self, key: bytes) -> bytes:
        """Return the tree's first record, which must have *key*. The caller must verify it."""
        page = self.check_leftmost_path()
        if page is None or page.key(page.offsets[0]) != key:
            raise self.file.error(self._root if page is None else page.number, f"the key {key!r} is missing")
        return page.item(page.offsets[0])[1]

    def check_pages(self, start: bytes) -> None:
        """Check the tree's pages that hold keys from *start* onward, but not the records in them.

        The last page is always checked, even if all its keys are below *start*.
        """
        for ref in self._leaf_refs(start):
            page = self._read_leaf(ref)
            if any(page.overflow_pages(offset).stop > self.file.last_page + 1 for offset in page.offsets):
                raise page.error("a value is longer than the file")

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

    def readable_records(self, on_error: ErrorHandler) -> Iterator[tuple[bytes, bytes]]:
        """Yield the readable keys and records, and call *on_error* for each corrupt page.

        This includes what is left of a corrupt page, so the caller must verify each record. The intact records are in
        key order.
        """
        for number in self._find_leaves(on_error):
            page = Page(self.file, number, LEAF)
            for offset in filter(page.has_offset, page.offsets):
                try:
                    item = page.item(offset)
                except CorruptRecord as error:
                    on_error(error)
                else:
                    yield item

    # ------------------------------------------------------------------ pages

    def _root_refs(self) -> list[_PageRef]:
        return [] if self._root == NO_PAGE else [_PageRef(self._root, 1, b"", None)]

    def _leaf_refs(self, start: bytes, on_error: ErrorHandler | None = None) -> Iterator[_PageRef]:
        """Yield the leaves with keys from *start* onward. With *on_error*, skip the corrupt branch pages."""
        pending = self._root_refs()
        while pending:
            ref = pending.pop()
            if ref.high is not None and ref.high <= start:
                continue
            if ref.depth >= self._depth:
                yield ref
                continue
            try:
                pending.extend(reversed(self._children(ref)))
            except CorruptRecord as error:
                if on_error is None:
                    raise
                on_error(error)

    def _children(self, ref: _PageRef) -> list[_PageRef]:
        """Verify the branch page at *ref*, and return references to its children."""
        page = Page(self.file, ref.page, BRANCH)
        keys = page.check(ref.low, ref.high)
        return [
            _PageRef(page.child(offset), ref.depth + 1, low, high)
            for offset, low, high in zip(page.offsets, [ref.low, *keys], [*keys, ref.high], strict=True)
        ]

    def _read_leaf(self, ref: _PageRef) -> Page:
        page = Page(self.file, ref.page, LEAF)
        page.check(ref.low, ref.high)
        return page

    def _find_leaves(self, on_error: ErrorHandler) -> list[int]:
        """Return the numbers of the leaves in key order, including those that a corrupt branch page has cut off."""
        errors: list[CorruptRecord] = []
        intact = []
        for ref in self._leaf_refs(b"", errors.append):
            try:
                intact.append(self._read_leaf(ref).number)
            except CorruptRecord as error:
                errors.append(error)
        if not errors:
            return intact
        for found in errors:
            on_error(found)
        try:
            unused = set(self._unused_pages(self.file.free_tree.root, self.file.free_tree.depth))
        except CorruptRecord as error:
            on_error(error)
            return intact  # Any other leaf might be an outdated copy.
        leaves = []
        for number in range(self.file.last_page + 1):
            if number not in unused:
                with suppress(CorruptRecord):
                    page = Page(self.file, number, LEAF)
                    # Unlike the first key, the median is in the page's range even if a key is damaged.
                    if keys := sorted(map(page.key, filter(page.has_offset, page.offsets))):
                        leaves.append((keys[len(keys) // 2], number))
        return [number for _, number in sorted(leaves)]

    def _unused_pages(self, number: int, height: int) -> Iterator[int]:
        """Yield the pages of LMDB's free list from the page *number* down, and the pages that they list."""
        if number == NO_PAGE:
            return
        yield number
        page = Page(self.file, number, BRANCH if height > 1 else LEAF)
        page.check_offsets()
        page.check_sizes()
        for offset in page.offsets:
            if height > 1:
                yield from self._unused_pages(page.child(offset), height - 1)
            else:
                yield from page.listed_pages(offset)


@contextmanager
def open_file_tree(file: Path) -> Iterator[TreeVerifier]:
    """Open a verifier for the LMDB data *file*, which no process may have open.

    Raises:
        CorruptRecord: the file is missing or its meta pages are corrupt.
    """
    if not file.exists():
        raise CorruptRecord(f"{file}: the file is missing")
    with file.open("rb") as stream:
        yield TreeVerifier(PageFile(file, partial(files.pread, stream.fileno())))


@contextmanager
def open_environment_tree(environment: LmdbEnvironment) -> Iterator[TreeVerifier]:
    """Open a verifier for the current transaction of *environment*. Concurrent writes do not affect it."""
    while True:
        with environment.read() as transaction:
            if (pages := environment.pages(transaction)) is not None:
                yield TreeVerifier(pages)
                return
