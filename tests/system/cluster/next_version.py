"""Simulate a later release: this code, with a higher ``DATA_VERSION``."""

from __future__ import annotations

import shutil
import sys
from importlib import import_module
from pathlib import Path

import attrs
import pytest

import huton
from huton._util.settings_table import SETTINGS
from huton._util.version import DATA_VERSION
from huton.core.raft import configurations
from tests.support.files import find_files
from tests.support.releases import python_for

NEXT_VERSION = DATA_VERSION + 1

PACKAGE = Path(huton.__file__).parent


def _skip_if_compiled() -> None:
    if not configurations.__file__.endswith(".py"):
        pytest.skip("DATA_VERSION cannot be patched in compiled modules")


def next_python(directory: Path) -> tuple[str, ...]:
    """Write a package with ``NEXT_VERSION`` into *directory*, and return the command of a Python that imports it."""
    _skip_if_compiled()
    shutil.copytree(PACKAGE, directory / "huton")
    module = directory / "huton" / "_util" / "version.py"
    before, found, after = module.read_text().partition(f"\nDATA_VERSION: Final = {DATA_VERSION}\n")
    assert found
    module.write_text(f"{before}\nDATA_VERSION: Final = {NEXT_VERSION}\n{after}")
    return python_for(directory)


def patch_data_version(monkeypatch: pytest.MonkeyPatch, version: int = NEXT_VERSION) -> None:
    """Let the nodes of this process read the data *version*."""
    _skip_if_compiled()
    # Each module has its own copy of the constant. One that was imported during the test would keep the patched value.
    for path in find_files(PACKAGE, "**/*.py"):
        name = ".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts).removesuffix(".__init__")
        if name not in sys.modules and not name.startswith("huton.sim") and b"DATA_VERSION" in path.read_bytes():
            import_module(name)
    for name, module in tuple(sys.modules.items()):
        if name.startswith("huton.") and "DATA_VERSION" in vars(module):
            monkeypatch.setattr(module, "DATA_VERSION", version)
    monkeypatch.setitem(SETTINGS, "data_version", attrs.evolve(SETTINGS["data_version"], maximum=version))
