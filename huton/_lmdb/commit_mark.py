"""The file that holds a member's commit mark; see ``huton.core.raft.copies``.

The file is never synced. A mark stays true forever, so an outdated, torn or missing one only protects fewer entries.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import Final

from huton._lmdb.permissions import inherit_access
from huton._util.fork_safety import release_in_children
from huton._util.system import files
from huton.core.raft.types import NO_COMMIT_MARK, CommitMark
from huton.core.storage.records import PAYLOAD_OFFSET, decode_record, encode_record
from huton.errors import CorruptRecord

COMMIT_MARK_FILE: Final = "committed"
COMMIT_MARK_KEY: Final = b"C"
COMMIT_MARK: Final = Struct(">QQQ")  # index, term, timestamp


class CommitMarkFile:
    """The commit mark in the log's directory *path*. *salt* is always the cluster's ``checksum_salt``."""

    def __init__(self, path: Path) -> None:
        self._path = path / COMMIT_MARK_FILE
        self._fd = -1
        release_in_children(self)

    def read(self, salt: int) -> CommitMark:
        """Return the stored mark, or ``NO_COMMIT_MARK`` if there is no intact one."""
        try:
            record = self._path.read_bytes()[: PAYLOAD_OFFSET + COMMIT_MARK.size]
            payload = decode_record(salt, COMMIT_MARK_KEY, record, "commit mark")
        except OSError, CorruptRecord:
            return NO_COMMIT_MARK
        return COMMIT_MARK.unpack(payload) if len(payload) == COMMIT_MARK.size else NO_COMMIT_MARK

    def write(self, salt: int, mark: CommitMark) -> None:
        """Overwrite the stored mark, if the disk allows it."""
        with suppress(OSError):
            if self._fd < 0:
                self._fd = files.open_file(self._path, os.O_WRONLY | os.O_CREAT)
                inherit_access(self._path)
            files.pwrite(self._fd, encode_record(salt, COMMIT_MARK_KEY, COMMIT_MARK.pack(*mark)), 0)

    def close_handles(self) -> None:
        """Close the file. Idempotent."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
