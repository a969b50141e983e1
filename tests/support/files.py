"""Search the repository. A test that searches a moved directory must fail, instead of passing with nothing to check."""

from __future__ import annotations

from pathlib import Path


def find_files(directory: Path, pattern: str) -> list[Path]:
    """Return the sorted paths below *directory* that match the glob *pattern*. Fail if there is none."""
    paths = sorted(directory.glob(pattern))
    assert paths, f"nothing in {directory} matches {pattern}"
    return paths
