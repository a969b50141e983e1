"""``BatchingBucket``: fewer calls for a transaction that changes many runs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from huton._runtime.runs.records import Entry

WRITES_MAX: Final = 200
"""This many writes are passed on at once, so that a call stays within the limits of one request."""


class _Written(NamedTuple):
    key: bytes
    value: bytes


class BatchingBucket:
    """Stands for the *bucket* of a transaction, reads each key once, and holds back writes until ``flush``.

    With ``huton.sync``, each call on *bucket* is a round trip to the node's thread, which costs more than its work.
    """

    def __init__(self, bucket: Any) -> None:  # Any: the APIs are on higher layers
        self._bucket: Final = bucket
        self._entries: Final[dict[bytes, Entry | None]] = {}
        self._writes: Final[dict[bytes, tuple[bytes, float | None] | None]] = {}

    def get_many(self, keys: Sequence[str]) -> list[Entry | None]:
        encoded = [key.encode() for key in keys]
        if missing := [key for key in dict.fromkeys(encoded) if key not in self._entries]:
            self._entries.update(zip(missing, self._bucket.get_many(missing), strict=True))
        return [self._entries[key] for key in encoded]

    def scan(self, prefix: str, *, limit: int | None = None) -> Sequence[Entry]:
        start = prefix.encode()
        if any(key.startswith(start) for key in self._writes):
            self.flush()
        entries: Sequence[Entry] = self._bucket.scan(prefix, limit=limit)
        return entries

    def set(self, key: str | bytes, value: bytes, *, ttl: float | None = None) -> None:
        self._writes[key := _to_bytes(key)] = value, ttl
        self._entries[key] = _Written(key, value)
        self._limit_writes()

    def delete(self, key: str | bytes) -> None:
        key = _to_bytes(key)
        self._writes[key] = self._entries[key] = None
        self._limit_writes()

    def expire(self, key: bytes, ttl: float) -> None:
        self.flush()
        self._entries.pop(key, None)
        self._bucket.expire(key, ttl)

    def persist(self, key: bytes) -> None:
        self.flush()
        self._entries.pop(key, None)
        self._bucket.persist(key)

    def flush(self) -> None:
        """Pass the writes on to the transaction, in one call for each TTL."""
        by_ttl: dict[float | None, dict[bytes, bytes]] = {}
        for key, write in self._writes.items():
            if write is not None:
                by_ttl.setdefault(write[1], {})[key] = write[0]
        for ttl, items in by_ttl.items():
            self._bucket.set_many(items, ttl=ttl)
        if deleted := [key for key, write in self._writes.items() if write is None]:
            self._bucket.delete(*deleted)
        self._writes.clear()

    def _limit_writes(self) -> None:
        if len(self._writes) >= WRITES_MAX:
            self.flush()


def _to_bytes(key: str | bytes) -> bytes:
    return key.encode() if isinstance(key, str) else key
