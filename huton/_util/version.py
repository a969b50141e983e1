"""The version of the running code. The package's metadata may already describe a newer installation."""

from typing import Final

VERSION: Final = "0.7.0"
"""A test checks that this equals the version in ``pyproject.toml``."""

DATA_VERSION: Final = 11
"""The newest data version (format of log and state) that this release can read. A cluster switches to a version once
all its members can read that version.
"""
