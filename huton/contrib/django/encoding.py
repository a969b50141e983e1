"""Convert Django's cache keys, values and timeouts to huton's."""

from __future__ import annotations

import hashlib
import io
import math
import pickle
from collections.abc import Iterable, Iterator
from datetime import timedelta
from typing import Any, Final, NoReturn

KEY_BYTES_MAX: Final = 400
"""The length above which a key is hashed. Workers of all versions must agree on it."""

BATCH_KEYS_MAX: Final = 10_000
TTL_S_MAX: Final = 146 * 365 * 86_400
"""The most keys in a request, and the longest TTL, that every version of huton accepts."""

BATCH_BYTES_MAX: Final = 4 << 20
"""The size above which ``set_many`` starts another write. Larger writes would delay other clients."""

HASH_MARK: Final = b"\xff"
"""Separates a shortened key from its hash. UTF-8 never contains this byte, so no other key can look the same."""

PICKLE_PROTOCOL: Final = 5
"""Fixed, so that workers with different Python versions can read each other's values."""


def encode_key(key: str) -> bytes:
    """Return *key* as UTF-8. A key that is too long or empty becomes its beginning plus its SHA-256."""
    encoded = key.encode("utf-8", "surrogatepass")
    if 0 < len(encoded) <= KEY_BYTES_MAX:
        return encoded
    suffix = HASH_MARK + hashlib.sha256(encoded).digest()
    return encoded[: KEY_BYTES_MAX - len(suffix)] + suffix


def is_counter(value: object) -> bool:
    """Return whether *value* is a plain 64-bit integer, which huton can increment."""
    return type(value) is int and -(1 << 63) <= value < 1 << 63


def encode_value(value: object) -> bytes:
    """Return a 64-bit integer as decimal digits, and any other value as a pickle."""
    return str(value).encode() if is_counter(value) else pickle.dumps(value, PICKLE_PROTOCOL)


def decode_value(data: bytes) -> Any:  # Any: whatever the caller stored
    """Reverse ``encode_value``."""
    return pickle.loads(data) if data[:1] == pickle.PROTO else int(data)  # noqa: S301  # see ``HutonCache``


def decode_builtin_value(data: bytes) -> Any:
    """Like ``decode_value``, but raise ``UnpicklingError`` instead of calling any class or function."""
    return _BuiltinUnpickler(io.BytesIO(data)).load() if data[:1] == pickle.PROTO else int(data)


class _BuiltinUnpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str, /) -> NoReturn:
        raise pickle.UnpicklingError(f"the value refers to {module}.{name}")


def to_ttl(timeout: float | timedelta | None) -> float | None:
    """Convert a cache timeout to seconds. None means that the key never expires, and 0 that it expires at once."""
    if timeout is None:
        return None
    try:
        seconds = timeout.total_seconds() if isinstance(timeout, timedelta) else float(timeout)
        if math.isnan(seconds):
            raise ValueError
    except OverflowError:
        return None if timeout > 0 else 0  # type: ignore[operator]  # an integer that is too large for a float
    except TypeError, ValueError:
        raise TypeError(f"timeout: expected seconds, a timedelta or None, got {timeout!r}") from None
    return None if seconds > TTL_S_MAX else 0 if seconds <= 0 else seconds


def batches(items: Iterable[tuple[bytes, bytes]]) -> Iterator[dict[bytes, bytes]]:
    """Group *items* into batches that fit in one request."""
    batch: dict[bytes, bytes] = {}
    size = 0
    for key, value in items:
        if len(batch) == BATCH_KEYS_MAX or (batch and size + len(key) + len(value) > BATCH_BYTES_MAX):
            yield batch
            batch, size = {}, 0
        batch[key] = value
        size += len(key) + len(value)
    if batch:
        yield batch
