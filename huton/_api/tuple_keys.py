"""The coder of a bucket whose keys are integers, UUIDs or tuples."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, get_args, get_origin
from uuid import UUID  # noqa: TID251  # only the class, which draws no random numbers

import attrs

from huton._api.codecs import Coder, V, describe_type
from huton._util.tuples import ESCAPE, pack, unpack
from huton.core.kv.limits import describe_value, to_builtin
from huton.errors import InvalidRequest

PART_TYPES: Final = (str, bytes, int, bool, UUID)


def part_types(key_type: object) -> tuple[type, ...]:
    """Return the types of the parts of the keys. A single int or UUID is stored as a tuple of one part.

    Raises:
        InvalidRequest: *key_type* is not supported.
    """
    if key_type is int or key_type is UUID:
        return (key_type,)
    parts = get_args(key_type) if get_origin(key_type) is tuple else ()
    if not parts or not all(part in PART_TYPES for part in parts):
        raise InvalidRequest(
            f"key_type is {key_type if parts else describe_type(key_type)}: expected the class str, bytes, int or "
            "UUID, or a tuple of these and bool with a fixed length, such as tuple[str, int]"
        )
    return parts


@attrs.frozen(kw_only=True)
class TupleCoder(Coder[V, Any]):
    """Stores keys of the type *declared*, whose parts have the types *parts*, in FoundationDB's format."""

    declared: Any
    parts: tuple[type, ...]

    @property
    def key_type(self) -> Any:
        return self.declared

    def for_elements(self) -> Coder[V, Any]:
        return Coder(self.codec, text_keys=True, is_builtin=self.is_builtin)

    def encode_key(self, key: object) -> bytes:
        return self._pack(key, "a key", len(self.parts))

    def encode_items(self, items: Mapping[Any, V]) -> dict[bytes, bytes]:
        if isinstance(items, Mapping):  # The base class would take bytes for encoded keys.
            items = {self.encode_key(key): value for key, value in items.items()}
        return super().encode_items(items)

    def encode_prefix(self, prefix: object) -> tuple[bytes, bytes | None]:
        if type(prefix) is bytes and not prefix:  # The default of the methods.
            return b"", None
        if self._is_scalar:
            raise InvalidRequest(f"keys of the type {self._type_name} have no prefixes: scan with start= and stop=")
        packed = self._pack(prefix, "the first parts of a key", 0)
        return packed, packed + ESCAPE if packed else None

    def encode_bound(self, bound: object) -> bytes:
        return self._pack(bound, "a key" if self._is_scalar else "the first parts of a key", 0)

    def decode_key(self, key: bytes) -> Any:
        if not key:  # The change "cleared".
            return ()
        if (parts := unpack(key)) is None or tuple(map(type, parts)) != self.parts:
            raise InvalidRequest(
                f"the stored key {key!r} does not have the type {self._type_name}: read or delete it through a bucket "
                "without key_type"
            )
        return parts[0] if self._is_scalar else parts

    def describe_key(self, key: bytes) -> str:
        parts = unpack(key)
        return repr(key if not parts else parts[0] if self._is_scalar and len(parts) == 1 else parts)

    @property
    def _is_scalar(self) -> bool:
        return self.declared is self.parts[0]

    @property
    def _type_name(self) -> str:
        return str(self.declared.__name__ if self._is_scalar else self.declared)

    def _pack(self, value: object, expected: str, parts_min: int) -> bytes:
        given = (value,) if self._is_scalar else value
        if not isinstance(given, tuple):
            raise InvalidRequest(f"expected {expected} of the type {self._type_name}, got {describe_value(value)}")
        parts = [UUID(int=part.int) if isinstance(part, UUID) else to_builtin(part) for part in given]
        if len(parts) < parts_min or tuple(map(type, parts)) != self.parts[: len(parts)]:
            types = ", ".join([type(part).__name__ for part in parts])
            got = describe_value(parts[0]) if self._is_scalar else f"tuple[{types or '()'}]"
            raise InvalidRequest(f"expected {expected} of the type {self._type_name}, got {got}")
        try:
            return pack(parts)
        except ValueError as error:
            raise InvalidRequest(f"the key cannot be encoded: {error}") from None
