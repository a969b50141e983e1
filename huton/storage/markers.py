"""Recognize a data directory by its files, without loading the storage. ``huton.storage.directory`` has the layout."""

from __future__ import annotations

from pathlib import Path
from typing import Final

__all__ = ["FORMAT_FILE", "REPLACEMENT_DIRECTORY", "TEMP_FORMAT_FILE", "is_claimed", "is_data_directory"]

FORMAT_FILE: Final = "format"
TEMP_FORMAT_FILE: Final = "format.new"
REPLACEMENT_DIRECTORY: Final = "successor"


def is_data_directory(path: Path) -> bool:
    """Return whether *path* is a complete data directory of any version."""
    return (path / FORMAT_FILE).exists() or (path / REPLACEMENT_DIRECTORY).exists()


def is_claimed(path: Path) -> bool:
    """Return whether *path* is a data directory, either complete or still being created."""
    # In this order, because the creation ends by renaming the temporary file.
    return (path / TEMP_FORMAT_FILE).exists() or is_data_directory(path)
