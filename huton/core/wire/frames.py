"""Split a connection's byte stream into checksummed frames.

docs/internals/formats.md, "Frames", specifies the format; tests/repository/test_formats_page.py checks the code against
it.
"""

from __future__ import annotations

import enum
import struct
from typing import Final, NamedTuple
from zlib import crc32

from huton.errors import FrameError

MEMBER_ADDRESSES_MAX: Final = 64
"""The maximum number of addresses in one message, which equals the maximum cluster size."""

FRAME_BYTES_MAX: Final = 160 << 20
"""The maximum size of a frame's payload.

It leaves headroom above the largest reply to a client (128 MiB). The largest valid AppendEntries holds up to 1 MiB of
entries (``RaftConfig.append_bytes_max``) plus one entry with the largest command (32 MiB).
"""

HELLO_BYTES_MAX: Final = 32 << 10
"""The maximum size of a frame's payload before the handshake.

The limit bounds the memory that an unidentified peer can occupy. It is still large enough for the bootstrap messages
of the largest supported cluster.
"""

_MAGIC: Final = b"hu"
_VERSION: Final = 1
_HEADER: Final = struct.Struct(">4sII")  # magic, version and kind; length; checksum
_HEADER_BYTES: Final = 12
_CHECKSUMMED_HEADER: Final = struct.Struct(">2sBBI")  # the header fields before the checksum
_COPY_THRESHOLD_BYTES: Final = 4096  # Below this size, an extra copy is faster than a memoryview.
_new_frame: Final = tuple.__new__  # Bypasses the named tuple's slower Python-level constructor.


class FrameKind(enum.IntEnum):
    """The type of a frame's payload. The numbers are part of the wire format: never reuse one."""

    HANDSHAKE = 1
    MESSAGE = 2
    BOOTSTRAP = 3
    SNAPSHOT = 4
    CHUNK = 5
    ADDRESSES = 6
    RELAY = 7
    ADMIN = 8
    CLIENT = 9


_PREFIXES: Final = {_MAGIC + bytes((_VERSION, kind)): kind for kind in FrameKind}


class Frame(NamedTuple):
    """A complete frame with a verified checksum."""

    kind: FrameKind
    payload: bytes


def encode_frame(kind: FrameKind, payload: bytes) -> bytes:
    """Encode *payload* as one frame.

    Raises:
        ValueError: the payload exceeds ``FRAME_BYTES_MAX``, so every peer would reject it.
    """
    if len(payload) > FRAME_BYTES_MAX:
        raise ValueError(f"expected a frame of at most {FRAME_BYTES_MAX} bytes, got {len(payload)}")
    head = _CHECKSUMMED_HEADER.pack(_MAGIC, _VERSION, kind, len(payload))
    return head + crc32(payload, crc32(head)).to_bytes(4, "big") + payload


class FrameReader:
    """An incremental parser that turns received bytes into frames.

    An invalid frame is rejected as early as possible: a wrong magic, version or kind at the offending byte, and an
    oversized payload at the header. Close the connection once ``next_frame`` has raised. The start of the next frame is
    then unknown, and every later call raises again.

    Attributes:
        payload_bytes_max: the current payload size limit. It starts small; raise it to ``FRAME_BYTES_MAX`` once the
            peer is identified.
    """

    def __init__(self, payload_bytes_max: int = HELLO_BYTES_MAX) -> None:
        self.payload_bytes_max = payload_bytes_max
        # Invariant: holds at most one incomplete frame plus the data of one ``feed``, provided that the caller
        # consumes all frames before feeding again.
        self._buffer = bytearray()

    @property
    def buffered(self) -> int:
        """The number of buffered bytes. If it is not 0 when the connection ends, a frame was truncated."""
        return len(self._buffer)

    def feed(self, data: bytes | bytearray | memoryview) -> None:
        """Buffer received bytes. Afterwards, call ``next_frame`` until it returns None."""
        self._buffer += data

    def whole_payload(self, data: bytes | bytearray, kind: FrameKind) -> bytes | None:
        """Return the payload if *data* is exactly one valid frame of *kind*, and nothing is buffered.

        Otherwise return None, and change nothing. The caller then passes *data* to ``feed``.
        """
        length = len(data) - _HEADER_BYTES
        if self._buffer or not 0 <= length <= self.payload_bytes_max:
            return None
        head, payload = _CHECKSUMMED_HEADER.pack(_MAGIC, _VERSION, kind, length), bytes(data[_HEADER_BYTES:])
        return payload if data.startswith(head + crc32(payload, crc32(head)).to_bytes(4, "big")) else None

    def next_frame(self) -> Frame | None:
        """Return the next complete frame, or None if more data is needed.

        Raises:
            FrameError: the data is not a huton frame, exceeds ``payload_bytes_max``, or fails its checksum.
        """
        buffer = self._buffer
        if len(buffer) < _HEADER_BYTES:
            if buffer and not any(prefix.startswith(buffer[: len(prefix)]) for prefix in _PREFIXES):
                raise _bad_prefix_error(bytes(buffer[:4]))
            return None
        prefix, length, checksum = _HEADER.unpack_from(buffer)
        kind = _PREFIXES.get(prefix)
        if kind is None:
            raise _bad_prefix_error(prefix)
        if length > self.payload_bytes_max:
            raise FrameError(f"expected a frame of at most {self.payload_bytes_max} bytes, got {length}")
        end = _HEADER_BYTES + length
        if len(buffer) < end:
            return None
        payload = bytes(
            buffer[_HEADER_BYTES:end] if length < _COPY_THRESHOLD_BYTES else memoryview(buffer)[_HEADER_BYTES:end]
        )
        if crc32(payload, crc32(buffer[:8])) != checksum:
            raise FrameError(f"checksum mismatch in a frame of {length} bytes")
        del buffer[:end]
        return _new_frame(Frame, (kind, payload))


def _bad_prefix_error(prefix: bytes) -> FrameError:
    if not _MAGIC.startswith(prefix[:2]):
        return FrameError(f"expected a huton frame, got {prefix!r}")
    if prefix[2] != _VERSION:
        return FrameError(f"expected frame version {_VERSION}, got {prefix[2]}")
    return FrameError(f"unknown frame kind {prefix[3]}")
