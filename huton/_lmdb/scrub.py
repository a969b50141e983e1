"""Scan a member's state for corruption ("scrub" it), and record where corruption was found.

The scan proceeds in steps, each over a range of keys. When a step, a read or a checkpoint finds corruption, its key is
written to the file state.N/damaged. At its next start, the member checks that range again instead of assuming the
worst: the corruption may have been only in memory, with the disk still intact.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from typing import Final

from huton._lmdb.env import LmdbEnvironment
from huton._lmdb.filter import KeyFilter
from huton._lmdb.permissions import inherit_access
from huton._lmdb.reads import CheckedTree
from huton._lmdb.verify import open_environment_tree
from huton.core.storage import layout
from huton.errors import CorruptRecord

CORRUPTION_MARKER_FILE: Final = "damaged"

SCRUB_BATCH_PAGES: Final = 64
"""The number of pages that one step of the corruption scan checks. A step takes a few milliseconds."""

RECORD_OVERHEAD_BYTES: Final = 32
"""What a record adds to the size of a step besides its key and value: its headers, and its share of unused space."""


def check_at_startup(environment: LmdbEnvironment, salt: int) -> None:
    """Check the pages that startup reads first, and any range in which corruption was found before."""
    with open_environment_tree(environment) as tree:
        tree.check_leftmost_path()
    marker = environment.path / CORRUPTION_MARKER_FILE
    if marker.exists():
        key = marker.read_bytes()
        scrub_from(environment, salt, key, SCRUB_BATCH_PAGES, KeyFilter())
        with open_environment_tree(environment) as tree:
            # A read also depends on the records next to its key, which may be outside the pages of that step.
            records = CheckedTree(tree.file, layout.value_checksum_seed(salt))
            key = min(max(key, layout.STATE_PREFIX), layout.STATE_STOP)
            list(islice(records.scan(key, layout.STATE_STOP, reverse=False), 2))
            list(islice(records.scan(layout.STATE_PREFIX, key, reverse=True), 2))
        if not environment.is_read_only:
            marker.unlink()


def scrub_until(environment: LmdbEnvironment, salt: int, should_stop: Callable[[], bool], keys: KeyFilter) -> None:
    """Check the state for corruption, starting with the tree's branch pages. Stop if *should_stop* returns True."""
    with open_environment_tree(environment) as tree:
        tree.check_branches(should_stop)
    start: bytes | None = b""
    while start is not None and not should_stop():
        start = scrub_from(environment, salt, start, SCRUB_BATCH_PAGES, keys)


def scrub_from(environment: LmdbEnvironment, salt: int, start: bytes, pages: int, keys: KeyFilter) -> bytes | None:
    """Check about *pages* pages of the state from the key *start*, and add their keys to *keys*.

    Return the key to resume from, or None at the end.
    """
    found: list[bytes] = []
    next_key, remaining_bytes = None, pages * environment.page_bytes
    if not start:
        keys.begin_scrub(environment.records)
    try:
        with open_environment_tree(environment) as tree:
            # A scan verifies each page and record that it passes, but not the checkpoint's record before them.
            records = CheckedTree(tree.file, layout.value_checksum_seed(salt))
            if start <= layout.STATE_PREFIX:
                layout.decode_checkpoint(salt, tree.first_record(layout.CHECKPOINT_KEY))
            for key, value in records.scan(max(start, layout.STATE_PREFIX), layout.STATE_STOP, reverse=False):
                found.append(key)
                remaining_bytes -= len(key) + len(value) + RECORD_OVERHEAD_BYTES
                if remaining_bytes <= 0:
                    next_key = layout.STATE_PREFIX + key + b"\0"
                    break
    except CorruptRecord:
        mark_damage(environment, layout.STATE_PREFIX + found[-1] if found else start)
        raise
    keys.finish_step(start, next_key, found)
    return next_key


def has_damage_mark(environment: LmdbEnvironment) -> bool:
    """Return whether ``mark_damage`` has been called since the start."""
    return (environment.path / CORRUPTION_MARKER_FILE).exists()


def mark_damage(environment: LmdbEnvironment, key: bytes) -> None:
    """Have the next start check the state around LMDB's *key*, so that the member repairs it before it serves."""
    if environment.is_read_only:
        return
    with suppress(OSError):
        (environment.path / CORRUPTION_MARKER_FILE).write_bytes(key)
        inherit_access(environment.path / CORRUPTION_MARKER_FILE)
