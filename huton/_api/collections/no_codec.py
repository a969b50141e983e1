"""The coder for collections of bytes."""

from __future__ import annotations

from typing import Final

from huton._api.codecs import Coder, make_coder
from huton.core.kv.limits import VALUE_BYTES_CAP, check_value


class _NoCodec(Coder[bytes, bytes]):
    """Reports a value of the wrong type as ``Bucket.set`` does, without blaming a codec."""

    def encode(self, value: bytes) -> bytes:
        return check_value(value, VALUE_BYTES_CAP)


NO_CODEC: Final = _NoCodec(make_coder(None).codec)
"""The coder for the handles of a bucket that has neither a codec nor a key type."""
