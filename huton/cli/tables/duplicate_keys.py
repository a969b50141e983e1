"""Detection of duplicate keys in an import, in bounded memory."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from huton._util.text import quote_bytes

KEYS_MAX: Final = 500_000
"""The maximum number of keys that the duplicate check remembers. Further keys are checked but not remembered.

Keys are stored as 64-bit hashes, which take about 35 MB at this limit.
"""

WARNINGS_MAX: Final = 5
"""Maximum number of duplicates that are reported individually. The rest are only counted."""


class DuplicateDetector:
    """Warns about duplicate keys, and warns if the input was too large to check completely."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._hashes: set[int] = set()
        self._count = 0
        self._previous = b""
        self._sorted = True
        self._overflowed = False

    def add(self, line: int, key: bytes) -> None:
        """Record *key*, which was read on line number *line*, and warn if it is a duplicate."""
        digest = hash(key)
        if digest in self._hashes or key == self._previous:
            self._count += 1
            if self._count <= WARNINGS_MAX:
                self._warn(f"line {line}: duplicate key {quote_bytes(key)}; the last row wins")
        elif len(self._hashes) < KEYS_MAX:
            self._hashes.add(digest)
        else:
            self._overflowed = True
        # In sorted input, such as an export, duplicates are adjacent and none is missed.
        self._sorted = self._sorted and key >= self._previous
        self._previous = key

    def finish(self) -> None:
        """Report the total number of duplicates, and whether the check was incomplete."""
        if self._count > WARNINGS_MAX:
            self._warn(f"{self._count:,} rows in total have a duplicate key")
        if self._overflowed and not self._sorted:
            self._warn(f"the check for duplicates covers only the first {KEYS_MAX:,} keys")
