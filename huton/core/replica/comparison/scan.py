"""Hash a member's whole state as of one log entry, in slices, while the member applies later entries."""

from __future__ import annotations

from hashlib import sha256
from typing import Final

from huton.core.replica.applier import AppliedState
from huton.core.statemachine import FIRST_KEY
from huton.core.wire.comparison import ScanResult

SCAN_ENTRY: Final = b"\3\xdc\0\0"
"""The payload of the log entry at which all members start a scan.

It is an empty batch, so it changes nothing and a full disk accepts it. ``encode_batch`` never uses this longer form.
"""

SLICE_BYTES: int = 256 << 10
RECORD_COST_BYTES: Final = 512
"""A slice ends after ``SLICE_BYTES``, where each record counts this much more than its size."""


class StateScan:
    """A scan of *applied* as it is now: the revision, the sessions and all records of the state machine.

    The sessions' cached results are left out, because the text of an error may depend on the Python version.
    """

    def __init__(self, applied: AppliedState) -> None:
        self._index = applied.index
        self._state = applied.overlay.pin()
        self._next_key = FIRST_KEY
        self._records = 0
        self._hash = sha256(b"%d;" % applied.revisions.last)
        sessions = {**applied.sessions.member_sessions, **applied.sessions.client_sessions}
        for id in sorted(sessions):
            self._hash.update(b"%d,%d,%d;" % (id, sessions[id].used_at, sessions[id].last_sequence))

    def advance(self) -> ScanResult | None:
        """Hash the next slice. Return the result if it was the last one."""
        pieces: list[bytes] = []
        size, is_finished = 0, True
        for key, value in self._state.scan(self._next_key, None):
            if size >= SLICE_BYTES:
                self._next_key, is_finished = key, False
                break
            pieces += ((len(key) << 32 | len(value)).to_bytes(8, "big"), key, value)
            size += len(key) + len(value) + RECORD_COST_BYTES
            self._records += 1
        self._hash.update(b"".join(pieces))
        return ScanResult(index=self._index, records=self._records, digest=self._hash.digest()) if is_finished else None

    def close(self) -> None:
        """Release the point-in-time view of the state."""
        self._state.close()
