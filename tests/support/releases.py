"""Run the last release of huton, from the git history. Older releases remain only as samples of their data."""

from __future__ import annotations

import io
import subprocess
import sys
import tarfile
from pathlib import Path

import huton.sync
from tests.support.waiting import DEADLINE_S

ROOT = Path(__file__).parents[2]

LAST_RELEASE = "a42dc772"
"""The commit of 0.8.0."""

LAST_DATA_VERSION = 12
"""The newest data version that the last release can read."""

AGENT = ("-m", "huton.cli.demo")
"""The arguments with which Python runs an agent for ``AgentProcess``."""


def extract_release(directory: Path, *paths: str) -> None:
    """Extract *paths* of the last release, or else its whole repository, into *directory*."""
    # The tests of the compiled wheel run in an untracked directory of the checkout.
    checkout = next((path for path in (ROOT, *ROOT.parents) if (path / ".git").exists()), ROOT)
    archive = subprocess.run(["git", "archive", LAST_RELEASE, *paths], cwd=checkout, capture_output=True)
    assert not archive.returncode, f"the last release needs a clone with the full history: {archive.stderr.decode()}"
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(directory)


def python_for(directory: Path) -> tuple[str, ...]:
    """Return the command of a Python that imports the package ``huton`` in *directory*."""
    return ("/usr/bin/env", f"PYTHONPATH={directory}", "PYTHONSAFEPATH=1", sys.executable)


def released_python(directory: Path) -> tuple[str, ...]:
    """Extract the last release's package into *directory*, and return the command of a Python that imports it."""
    extract_release(directory, "huton")
    return python_for(directory)


def create_released_directory(path: Path) -> None:
    """Create a data directory that the last release can open. A new one would have this release's data version."""
    huton.sync.open(path, shared=False, data_version=LAST_DATA_VERSION, timeout=DEADLINE_S).close()


def installed(directory: Path) -> tuple[str, ...]:
    """Extract the last release's package into *directory*, and return the command that starts its agent."""
    return (*released_python(directory), *AGENT)
