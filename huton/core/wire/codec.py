"""Encode a message as a type byte followed by its fields in MessagePack.

The fields are encoded as a map from names to values, so the field names of the message classes are part of the wire
format. msgspec converts such a map directly to and from the attrs class, without running Python code per field.

A map costs about 20 bytes more per log entry than an array, but is much faster overall, because converting an array to
a frozen attrs object in Python takes 0.5 µs. For an AppendEntries with 100 entries of 140 bytes:

- maps take 14 µs to encode and 24 µs to decode;
- arrays take 9 µs to encode and 51 µs to decode.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from huton.errors import FrameError

_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODE_ERRORS: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
"""The exceptions that msgspec raises for malformed input."""


class Codec[T]:
    """Encodes and decodes the message classes of one frame kind.

    Args:
        name: what error messages call these messages.
        classes: the class for each type byte. The bytes are part of the wire format: never reuse one.
        checks: for each class, a function that checks the field ranges that its type annotations cannot express.
    """

    def __init__(
        self, name: str, classes: Mapping[int, type[T]], checks: Mapping[type[T], Callable[[Any], bool]]
    ) -> None:
        self._name = name
        self._prefixes = {cls: bytes((type_byte,)) for type_byte, cls in classes.items()}
        self._decoders = {
            type_byte: (msgspec.msgpack.Decoder(cls), checks.get(cls, _accept_all))
            for type_byte, cls in classes.items()
        }

    def encode(self, value: T) -> bytes:
        """Encode *value* as a frame payload."""
        return self._prefixes[type(value)] + _ENCODER.encode(value)

    def decode(self, data: bytes) -> T:
        """Decode a frame payload.

        Raises:
            FrameError: the payload has an unknown type byte, invalid MessagePack, a missing field, a wrong type or a
                field out of range. No input raises any other exception.
        """
        entry = self._decoders.get(data[0]) if data else None
        if entry is None:
            raise FrameError(f"malformed {self._name}: unknown type byte {data[:1]!r}")
        decoder, check = entry
        try:
            value = decoder.decode(memoryview(data)[1:])
        except _DECODE_ERRORS as error:
            raise FrameError(f"malformed {self._name}: {error}") from None
        if not check(value):
            raise FrameError(f"malformed {self._name}: a field of {type(value).__name__} is out of range")
        return value


def _accept_all(_value: object) -> bool:
    return True
