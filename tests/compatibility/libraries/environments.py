"""Install each program's dependencies into its own directory, without changing the system."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

import attrs

from tests.compatibility.libraries.expectations import HERE, Expectation

SHARING: Final = HERE / "sharing"
"""The directory with the helper code that the programs share."""


class Missing(Exception):
    """A requirement of a program is not installed. The message names it."""


@attrs.frozen
class Environment:
    """The interpreter command and the environment variables that run a program."""

    command: Sequence[str]
    variables: Mapping[str, str]


def prepare(expectation: Expectation, directory: Path) -> Environment:
    """Install the program's dependencies into *directory*, unless they are already there.

    Raises:
        Missing: a required tool or system package is not installed.
        CalledProcessError: a package could not be installed.
    """
    install, environment = KINDS[Path(expectation.program).suffix]
    installed, packages = directory / "installed", "\n".join(expectation.installs)
    if not installed.exists() or installed.read_text() != packages:
        directory.mkdir(parents=True, exist_ok=True)
        install(directory, expectation.installs)
        installed.write_text(packages)
    return environment(directory)


def _run(directory: Path, *command: str) -> None:
    if shutil.which(command[0]) is None:
        raise Missing(f"{command[0]} is not installed")
    subprocess.run(command, cwd=directory, check=True)


def _from_pypi(directory: Path, packages: Sequence[str]) -> None:
    _run(directory, "uv", "venv", "--quiet", "--clear", "--python", sys.executable, "venv")
    _run(directory, "uv", "pip", "install", "--quiet", "--python", "venv/bin/python", *packages)


def _from_npm(directory: Path, packages: Sequence[str]) -> None:
    # Without this file, npm installs into the nearest parent directory that has one.
    (directory / "package.json").write_text('{"private": true}')
    _run(directory, "npm", "install", "--no-audit", "--no-fund", "--loglevel=error", *packages)


def _from_debian(_directory: Path, packages: Sequence[str]) -> None:
    """Only check that *packages* are installed, because installing them would change the whole system."""
    query = ("dpkg-query", "--show", "--showformat=${db:Status-Status}\n", *packages)
    if shutil.which(query[0]) is None:
        raise Missing("needs Debian packages, but dpkg-query is not installed")
    found = subprocess.run(query, capture_output=True, text=True, check=False)
    if found.stdout.split() != ["installed"] * len(packages):
        raise Missing(f"needs: apt-get install {' '.join(packages)}")


def _python(directory: Path) -> Environment:
    # -P: each program is named after its library, and would otherwise shadow it.
    return Environment((str(directory / "venv/bin/python"), "-P"), {"PYTHONPATH": str(SHARING)})


def _node(directory: Path) -> Environment:
    return Environment(("node",), {"NODE_PATH": f"{directory / 'node_modules'}:{SHARING}"})


def _php(_directory: Path) -> Environment:
    return Environment(("php", "-d", f"include_path={SHARING}"), {})


Install = Callable[[Path, Sequence[str]], None]
KINDS: Final[Mapping[str, tuple[Install, Callable[[Path], Environment]]]] = {
    ".py": (_from_pypi, _python),
    ".js": (_from_npm, _node),
    ".php": (_from_debian, _php),
    ".rb": (_from_debian, lambda _: Environment(("ruby",), {})),
    ".pl": (_from_debian, lambda _: Environment(("perl",), {})),
}
"""The installer and the environment for each file extension."""
