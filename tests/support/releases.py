"""Run the released versions of huton, from the git history."""

from __future__ import annotations

import io
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from huton._util.version import DATA_VERSION
from tests.support.archives import extract

ROOT = Path(__file__).parents[2]

RELEASED = {
    "82a8ff4": 1,
    "877e56a": 4,
    "d02a733": 7,
    "8d4e31dd": 9,
    "6e0c706b": 10,
    "7a52dae2": 10,
    "7cad2922": 11,
    "4fcf740c": 12,
}
"""Maps the commit of each release to the highest data version that it supports."""

LAST_RELEASE = list(RELEASED)[-1]

LAST_OLDER_FORMAT = [commit for commit, version in RELEASED.items() if version < DATA_VERSION][-1]
"""The last release with an older data version than this code. An upgrade from it holds that version, or raises it."""

UPGRADE_SOURCES = list(dict.fromkeys([LAST_OLDER_FORMAT, LAST_RELEASE]))
"""Both of these releases, or one if they are the same."""


def releases(since: int = 1) -> list[object]:
    """Return the releases from the data version *since* on, as parameters. Only the last one runs in the gate."""
    return [
        pytest.param(commit, marks=() if commit == LAST_RELEASE else pytest.mark.long)
        for commit, version in RELEASED.items()
        if version >= since
    ]


def extract_release(commit: str, directory: Path, *paths: str) -> None:
    """Extract *paths*, or else the whole repository, at *commit* into *directory*."""
    # The tests of the compiled wheel run in an untracked directory of the checkout.
    checkout = next((path for path in (ROOT, *ROOT.parents) if (path / ".git").exists()), ROOT)
    archive = subprocess.run(["git", "archive", commit, *paths], cwd=checkout, capture_output=True)
    assert not archive.returncode, f"release {commit} needs a clone with the full history: {archive.stderr.decode()}"
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        extract(files, directory)


def released_python(commit: str, directory: Path) -> tuple[str, ...]:
    """Extract the package at *commit* into *directory*, and return the command of a Python that imports it."""
    extract_release(commit, directory, "huton")
    return ("/usr/bin/env", f"PYTHONPATH={directory}", "PYTHONSAFEPATH=1", sys.executable)


def installed(commit: str, directory: Path) -> tuple[str, ...]:
    """Extract the package at *commit* into *directory*, and return the command that starts its agent."""
    return (*released_python(commit, directory), "-m", "huton.demo")
