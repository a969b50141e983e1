"""The base class of all handles, which converts their elements with the bucket's codec."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, Generic, TypeVar

from huton.api.codecs import Coder, make_coder
from huton.api.collections.target import Target
from huton.backend.changes import K
from huton.kv.limits import VALUE_BYTES_CAP, check_value, to_builtin

__all__ = ["NO_CODEC", "Handle"]

V = TypeVar("V")


class _NoCodec(Coder[bytes, bytes]):
    """Reports a value of the wrong type as ``Bucket.set`` does, without blaming a codec."""

    def encode(self, value: bytes) -> bytes:
        return check_value(value, VALUE_BYTES_CAP)


NO_CODEC: Final = _NoCodec(make_coder(None).codec)
"""The coder for the handles of a bucket that has neither a codec nor a key type."""


class Handle(Generic[V, K]):
    """A reference to the collection at *target*. It holds no elements, and the key does not have to exist."""

    def __init__(self, target: Target, coder: Coder[V, K]) -> None:
        self._target = target
        self._coder = coder

    @property
    def key(self) -> bytes:
        """The key that holds the collection."""
        return self._target.key

    def __repr__(self) -> str:
        return f"<huton {type(self).__name__} {self.key!r} in bucket {self._target.bucket!r}>"

    def _encode(self, value: V) -> bytes:
        return to_builtin(self._coder.encode(value))

    def _encode_element(self, element: V) -> bytes:
        return to_builtin(self._coder.encode_element(element))

    def _element_encodings(self, element: V) -> list[bytes]:
        return list(map(to_builtin, self._coder.element_encodings(element)))

    def _encode_new_member(self, member: V) -> bytes:
        return to_builtin(self._coder.encode_new_member(member))

    def _encode_member(self, member: V) -> bytes:
        return to_builtin(self._coder.encode_member(member))

    def _decode(self, data: bytes) -> V:
        return self._coder.decode(self.key, data)

    def _decode_scored(self, entry: Sequence[Any]) -> tuple[V, float]:
        return self._decode(entry[0]), entry[1]
