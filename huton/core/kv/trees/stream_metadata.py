"""What a stream stores beside its trees. An id is 16 bytes: the milliseconds and a sequence number."""

from __future__ import annotations

from struct import Struct
from typing import Final

import attrs

ID_BYTES: Final = 16
ZERO_ID: Final = bytes(ID_BYTES)

_LAYOUT: Final = Struct(">16sQ16sq")


@attrs.define
class StreamMetadata:
    """The decoded metadata of a stream.

    Data version 9 has only *last_id*, and the other fields are omitted while they are all 0. They are shorter than any
    entry, so removing an entry never makes a stream grow.

    Attributes:
        last_id: the id above which new entries are added.
        removed: the number of entries that were added and no longer exist.
        max_deleted_id: the highest id that XDEL has removed.
        clock_offset_ms: the *stream's clock*, on which its consumer groups measure idle times, minus the cluster time.
            It is 0 if the stream has never had a group.
    """

    last_id: bytes
    removed: int
    max_deleted_id: bytes
    clock_offset_ms: int

    @staticmethod
    def decode(metadata: bytes) -> StreamMetadata:
        """Decode *metadata*, which is empty if the stream does not exist."""
        return StreamMetadata(*_LAYOUT.unpack_from(metadata.ljust(_LAYOUT.size, b"\0")))

    def encode(self) -> bytes:
        """Return the stored form."""
        if not self.removed and self.max_deleted_id == ZERO_ID and not self.clock_offset_ms:
            return self.last_id
        return _LAYOUT.pack(self.last_id, self.removed, self.max_deleted_id, self.clock_offset_ms)
