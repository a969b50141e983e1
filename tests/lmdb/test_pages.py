"""Detect an LMDB file's format, and whether a short file is complete or truncated."""

from __future__ import annotations

import os
import sys
import tempfile
from pathlib import Path

import lmdb
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from huton._lmdb.env import LmdbEnvironment
from huton._lmdb.pages import MAGIC, has_all_pages, read_format_version
from huton.errors import CorruptRecord, FormatTooNew

MAP_SIZE_BYTES = 1 << 26
FORMATS = {0: 1, 1: 3}
"""The file format for each LMDB version, as selected by ``LMDB_DEFAULT_LIB_VERSION`` or by the system's library."""


@pytest.mark.slow
@pytest.mark.parametrize("version", FORMATS)
@example([(300, 900, 0.5)])
@given(st.lists(st.tuples(st.integers(1, 300), st.sampled_from([30, 900, 5000]), st.floats(0, 1)), max_size=4))
def test_unwritten_freed_pages_are_not_reported_as_truncation(
    version: int, transactions: list[tuple[int, int, float]]
) -> None:
    """Like a log, each transaction appends records and deletes some from the beginning."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "log")
        lmdb.open(str(path), lib_version=version).close()
        assert read_format_version(path / "data.mdb") == FORMATS[version]
        first = end = 0
        for added, size, dropped in transactions:
            environment = LmdbEnvironment(path, MAP_SIZE_BYTES, readahead=True)
            with environment.write() as transaction, transaction.cursor() as cursor:
                cursor.putmulti([(b"%08d" % key, bytes(size)) for key in range(end, end + added)], append=True)
                end += added
                stop = first + int(dropped * (end - first))
                while first < stop:
                    assert cursor.set_key(b"%08d" % first)
                    cursor.delete()
                    first += 1
            environment.close()

        environment = LmdbEnvironment(path, MAP_SIZE_BYTES, readahead=True)

        with environment.read() as transaction:
            assert [int(key) for key, _ in transaction.cursor()] == list(range(first, end))
        in_use, page_bytes = environment.used_bytes, environment.page_bytes
        environment.close()
        assert not in_use or not cut(path / "data.mdb", in_use + page_bytes, page_bytes)


def cut(file: Path, left: int, page_bytes: int) -> bool:
    """Truncate *file* to *left* bytes, including its two meta pages, and return whether it still has all its pages."""
    os.truncate(file, left)
    return has_all_pages(file, left // page_bytes)


@pytest.mark.parametrize("version", FORMATS)
@pytest.mark.parametrize(
    ("pages", "error"), [((0, 1), FormatTooNew), ((0,), CorruptRecord), ((1,), CorruptRecord)], ids=str
)
def test_newer_lmdb_format_is_distinguished_from_corruption(
    tmp_path: Path, version: int, pages: tuple[int, ...], error: type[Exception]
) -> None:
    """A newer format appears in both meta pages, a flipped bit in only one."""
    lmdb.open(str(tmp_path), lib_version=version).close()
    file = tmp_path / "data.mdb"
    first, *parts = file.read_bytes().split(MAGIC)
    for page in pages:
        parts[page] = (5).to_bytes(4, sys.byteorder) + parts[page][4:]
    file.write_bytes(MAGIC.join([first, *parts]))

    with pytest.raises(error, match=r"data\.mdb: .*LMDB format 5" if error is FormatTooNew else None):
        LmdbEnvironment(tmp_path, MAP_SIZE_BYTES, readahead=True)
