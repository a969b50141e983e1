"""Return the unused pages of a member's files to the file system; see "Compaction" in docs/internals/disk.md."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import groupby
from pathlib import Path
from typing import Final

from huton._lmdb.env import DATA_FILE, LmdbEnvironment, create_environment
from huton._lmdb.pages import BRANCH, LEAF, NO_PAGE, Page, PageFile, Tree
from huton._lmdb.state import LmdbState, state_headroom
from huton._lmdb.verify import open_environment_tree
from huton._util.system import files
from huton._util.system.fsync import sync_directory
from huton._util.system.mappings import punch_holes
from huton.core.storage import layout
from huton.errors import CorruptRecord

STEP_BYTES: int = 1 << 22
STEP_RECORDS: Final = 1 << 14
"""A step copies about this much. A checkpoint waits for at most one step."""

CHUNK_RECORDS: Final = 256

SPARE_PAGES: int = 256
"""The log keeps the space of the free pages that it will use next, so that a node can start on a full disk."""


class StateCopy:
    """A densely packed copy of the state *source* in the new directory *path*.

    It is built in steps, between which checkpoints may change *source*. Each record is verified as it is read.

    Invariants:
        below the key ``_position``, the copy differs from *source* only in ``source.changed_keys``.
    """

    def __init__(self, source: LmdbState, path: Path, salt: int, map_size_bytes: int) -> None:
        self.source: Final = source
        self._path, self._salt = path, salt
        self._position = layout.STATE_PREFIX
        try:
            create_environment(path, map_size_bytes, {})
            headroom = state_headroom(map_size_bytes)
            self._environment = LmdbEnvironment(path, map_size_bytes, readahead=False, headroom_bytes=headroom)
        except BaseException:
            files.discard_tree(path)
            raise
        self._changed_keys: set[bytes] = set()
        source.changed_keys = self._changed_keys

    def step(self, check_free_space: Callable[[int], None], between_chunks: Callable[[], object]) -> bool:
        """Copy more records in one synced transaction, and return whether the copy now equals its source."""
        changes = list(self._read_changes(between_chunks))
        records, is_complete = self._read_next(between_chunks)
        environment = self._environment
        # A record larger than half a page occupies whole pages, and each change can copy a page.
        added = 2 * sum(len(key) + len(record or b"") for key, record in [*changes, *records])
        check_free_space(added + min(environment.used_bytes, len(changes) * environment.page_bytes))
        with environment.write() as transaction, transaction.cursor() as cursor:
            transaction.put(layout.CHECKPOINT_KEY, layout.encode_checkpoint(self._salt, self.source.checkpoint))
            for key, record in changes:
                if record is None:
                    transaction.delete(key)
                else:
                    transaction.put(key, record)
            cursor.putmulti(records, append=True)
        self._changed_keys.clear()
        if records:
            self._position = records[-1][0] + b"\0"
        if is_complete and (found := environment.records) != (expected := self.source.environment.records):
            raise CorruptRecord(f"state: the tree is damaged: expected {expected} records, found {found}")
        return is_complete

    def _read_changes(self, between_chunks: Callable[[], object]) -> Iterator[tuple[bytes, bytes | None]]:
        reader = self.source.reader
        for count, key in enumerate(sorted(self._changed_keys), 1):
            if (stored_key := layout.STATE_PREFIX + key) >= self._position:
                break
            value = reader.get_slot(key)
            yield stored_key, None if value is None else layout.encode_value(reader.checksum_seed, key, value)
            if not count % CHUNK_RECORDS:
                between_chunks()

    def _read_next(self, between_chunks: Callable[[], object]) -> tuple[list[tuple[bytes, bytes]], bool]:
        records, size = [], 0
        with closing(self.source.pin_records()) as pinned:
            for key, record in pinned.scan(self._position):
                records.append((key, record))
                size += len(key) + len(record)
                if size >= STEP_BYTES or len(records) >= STEP_RECORDS:
                    return records, False
                if not len(records) % CHUNK_RECORDS:
                    between_chunks()
        return records, True

    def move(self, path: Path) -> None:
        """Durably rename the complete copy to *path*."""
        self._environment.close()
        sync_directory(self._path)
        files.replace(self._path, path)
        sync_directory(path.parent)

    def close(self) -> None:
        """Delete the copy, unless it has been moved."""
        self.source.changed_keys = None
        self._environment.close()
        files.discard_tree(self._path)


def release_unused_pages(environment: LmdbEnvironment) -> None:
    """Punch holes where *environment* has free pages. It must have no readers, because they may still use those.

    Raises:
        CorruptRecord: a page is damaged; nothing was changed.
    """
    # The write transaction changes nothing. It keeps other threads from reusing a page meanwhile.
    with environment.write(), open_environment_tree(environment) as verifier:
        file, used = verifier.file, {0, 1}
        oldest_first: list[int] = []
        for tree in (file.tree, file.free_tree):
            for page in _walk_leaves(file, tree, used):
                for offset in page.offsets:
                    used.update(page.overflow_pages(offset))
                    if tree is file.free_tree:
                        oldest_first += sorted(page.listed_pages(offset))
        free = set(oldest_first)
        if used & free:
            raise file.error(min(used & free), "it is in use, but listed as free")
        # LMDB merges its oldest lists of free pages until a write fits, and takes the lowest pages of the result.
        spare = {*oldest_first[:SPARE_PAGES], *sorted(free)[:SPARE_PAGES]}
        punch_holes(environment.path / DATA_FILE, _byte_ranges(file, free - spare))
        files.fill_holes(environment.path / DATA_FILE, _byte_ranges(file, spare))


def _byte_ranges(file: PageFile, pages: set[int]) -> list[tuple[int, int]]:
    runs = [list(run) for is_listed, run in groupby(range(file.last_page + 1), pages.__contains__) if is_listed]
    return [(run[0] * file.page_bytes, (run[-1] + 1) * file.page_bytes) for run in runs]


def _walk_leaves(file: PageFile, tree: Tree, visited: set[int]) -> Iterator[Page]:
    """Yield the leaves of *tree* in order, and add the numbers of its branch and leaf pages to *visited*."""
    pending = [] if tree.root == NO_PAGE else [(tree.root, tree.depth)]
    while pending:
        number, height = pending.pop()
        if number in visited:
            raise file.error(number, "several pages refer to it")
        visited.add(number)
        page = Page(file, number, BRANCH if height > 1 else LEAF)
        page.check_offsets()
        page.check_sizes()
        if height > 1:
            pending += [(page.child(offset), height - 1) for offset in reversed(page.offsets)]
        else:
            yield page
