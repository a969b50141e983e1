"""Tests search the repository only through ``find_files``, which fails if it finds nothing."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.files import find_files

ROOT = Path(__file__).parents[2]

# A constant or a module's location names a place in the repository. Temporary directories are local variables.
SEARCH = re.compile(r"(?:\b[A-Z][A-Z_]+|__file__\)[\w.\[\]]*|\([A-Z_]+ / [^()]+\))\.r?glob\(")


@pytest.mark.slow
def test_no_test_searches_the_repository_directly():
    sources = {path: path.read_text() for path in find_files(ROOT, "tests/**/*.py") if path != Path(__file__)}

    assert [path for path, source in sources.items() if SEARCH.search(source)] == []


@pytest.mark.parametrize("directory", ["ROOT", "(PACKAGE / name)", "Path(__file__).parents[1]"])
def test_a_direct_search_is_caught(directory):
    assert SEARCH.search(f"{directory}.rglob('*.py')")


def test_an_empty_search_fails(tmp_path):
    with pytest.raises(AssertionError, match="nothing in"):
        find_files(tmp_path, "*.py")
