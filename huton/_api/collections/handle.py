"""The base class of all handles, which converts their elements with the bucket's codec."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from huton._util.signatures import K

if TYPE_CHECKING:
    from huton._api.codecs import Coder
    from huton._api.collections.target import Target


V = TypeVar("V")


class Handle(Generic[V, K]):
    """A reference to the collection at *target*. It holds no elements, and the key does not have to exist."""

    def __init__(self, target: Target, coder: Coder[V, K]) -> None:
        self._target = target
        self._coder: Coder[V, K] = coder.for_elements()

    @property
    def key(self) -> bytes:
        """The key that holds the collection."""
        return self._target.key

    def __repr__(self) -> str:
        return f"<huton {type(self).__name__} {self.key!r} in bucket {self._target.bucket!r}>"

    def _encode(self, value: V) -> bytes:
        return _to_bytes(self._coder.encode(value))

    def _encode_element(self, element: V) -> bytes:
        return _to_bytes(self._coder.encode_element(element))

    def _element_encodings(self, element: V) -> list[bytes]:
        return list(map(_to_bytes, self._coder.element_encodings(element)))

    def _encode_new_member(self, member: V) -> bytes:
        return _to_bytes(self._coder.encode_new_member(member))

    def _encode_member(self, member: V) -> bytes:
        return _to_bytes(self._coder.encode_member(member))

    def _decode(self, data: bytes) -> V:
        return self._coder.decode(self.key, data)

    def _decode_scored(self, entry: Sequence[Any]) -> tuple[V, float]:
        return self._decode(entry[0]), entry[1]


def _to_bytes(data: bytes) -> bytes:
    if type(data) is bytes:
        return data
    # ``huton.sync`` derives classes from ``Handle`` before it needs the API.
    from huton.core.kv.limits import to_builtin

    return to_builtin(data)
