"""The version of the running code. The package's metadata may already describe a newer installation."""

from typing import Final

__all__ = ["VERSION"]

VERSION: Final = "0.4.0"
"""A test checks that this equals the version in ``pyproject.toml``."""
