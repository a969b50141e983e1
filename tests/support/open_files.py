"""Apply Windows' rules for open files on Linux. Wine does not enforce all of them."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest


def open_files_in(path: Path) -> list[Path]:
    """Return the files at or below *path* that this process has open. LMDB keeps its mapped files open too."""
    found = []
    for descriptor in Path("/proc/self/fd").glob("*"):
        with suppress(OSError):
            if (file := descriptor.readlink()).is_relative_to(path) and file.is_file():
                found.append(file)
    return found


@pytest.fixture(autouse=True)
def open_files_stay_in_place() -> Iterator[None]:
    """Fail each test of the importing module that renames, replaces or deletes an open file or its directory."""
    if sys.platform != "linux":
        yield
        return
    offences = []

    def checked(real):
        def call(*paths, **options):
            base = Path() if options.get("dir_fd") is None else Path(f"/proc/self/fd/{options['dir_fd']}")
            offences.extend((real.__name__, file) for path in paths for file in open_files_in((base / path).resolve()))
            return real(*paths, **options)

        return call

    with pytest.MonkeyPatch.context() as patch:
        for name in ("rename", "replace", "unlink"):
            patch.setattr(os, name, checked(getattr(os, name)))
        yield
    assert offences == []
