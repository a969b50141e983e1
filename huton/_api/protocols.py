"""Protocols for type annotations that accept any implementation of a node or bucket.

``huton.Node``, ``huton.Bucket`` and their ``huton.aio`` equivalents implement them, whether embedded, shared or remote.
Use ``huton.testing.check_store`` to check that your own implementation behaves the same way.

Transactions, watches and locks each have a protocol that extends ``NodeProtocol``, so a store may leave them out.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol

from huton._api.arguments import ExpireWhen, Items, Key, Seconds, Ttl
from huton._runtime.backend.changes import Batch
from huton._runtime.backend.fencing import FencingToken
from huton._util.public import public
from huton.core.kv.commands import OnlyIf
from huton.core.kv.entry import KeyValue


@public("huton")
class BucketProtocol(Protocol):
    """The reads and writes of a bucket. ``huton.Bucket`` documents each method."""

    @property
    def name(self) -> bytes: ...

    async def set(self, key: Key, value: bytes, *, ttl: Ttl | None = None, only_if: OnlyIf | None = None) -> int: ...

    async def set_many(self, items: Items[bytes], *, ttl: Ttl | None = None, only_if: OnlyIf | None = None) -> int: ...

    async def compare_and_set(
        self, key: Key, value: bytes, *, expected_revision: int, ttl: Ttl | None = None
    ) -> int: ...

    async def compare_and_delete(self, key: Key, *, expected_revision: int) -> None: ...

    async def delete(self, *keys: Key) -> int: ...

    async def clear(self) -> int: ...

    async def increment(self, key: Key, amount: int = 1, *, ttl: Seconds | None = None) -> int: ...

    async def expire(self, key: Key, ttl: Seconds, *, when: ExpireWhen | None = None) -> bool: ...

    async def persist(self, key: Key) -> bool: ...

    async def get(self, key: Key) -> bytes | None: ...

    async def ttl(self, key: Key) -> float | None: ...

    async def get_entry(self, key: Key) -> KeyValue | None: ...

    async def get_many(self, keys: Sequence[Key]) -> list[KeyValue | None]: ...

    async def scan(
        self,
        prefix: Key = b"",
        *,
        start: Key | None = None,
        stop: Key | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[KeyValue]: ...

    async def count(self) -> int: ...


@public("huton")
class LocalReadsProtocol(Protocol):
    """Synchronous reads of a local copy, which may be stale. Buckets from ``huton.connect`` do not support them."""

    def get_local(self, key: Key) -> bytes | None: ...

    def get_entry_local(self, key: Key) -> KeyValue | None: ...

    def get_many_local(self, keys: Sequence[Key]) -> list[KeyValue | None]: ...

    def scan_local(
        self,
        prefix: Key = b"",
        *,
        start: Key | None = None,
        stop: Key | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[KeyValue]: ...

    def count_local(self) -> int: ...


@public("huton")
class NodeProtocol(Protocol):
    """A store that provides buckets, such as ``huton.Node``."""

    def bucket(self, name: str | bytes) -> BucketProtocol: ...

    async def buckets(self) -> list[bytes]: ...


# ---------------------------------------------------------------------- transactions


@public("huton")
class TransactionBucketProtocol(Protocol):
    """A bucket within a transaction. ``huton.TransactionBucket`` documents each method."""

    def get(self, key: Key) -> bytes | None: ...

    def scan(self, prefix: Key = b"") -> list[KeyValue]: ...

    def set(self, key: Key, value: bytes) -> None: ...

    def delete(self, *keys: Key) -> object: ...


@public("huton")
class TransactionProtocol(Protocol):
    """An open transaction, such as ``huton.Transaction``."""

    @property
    def revision(self) -> int | None: ...

    def bucket(self, name: str | bytes) -> TransactionBucketProtocol: ...


@public("huton")
class TransactionsProtocol(NodeProtocol, Protocol):
    """A store that also has transactions. ``huton.Node`` documents each method."""

    def transaction(self) -> AbstractAsyncContextManager[TransactionProtocol]: ...

    async def transact(self, function: Callable[..., Any], *args: Any) -> Any: ...


# ---------------------------------------------------------------------- watches


@public("huton")
class WatchProtocol(Protocol):
    """An open watch, such as ``huton.Watch``."""

    async def next(self) -> Batch[bytes]: ...


@public("huton")
class WatchedBucketProtocol(BucketProtocol, Protocol):
    """A bucket that can also be watched."""

    def watch(self, prefix: Key = b"", *, since: int = 0) -> AbstractAsyncContextManager[WatchProtocol]: ...


@public("huton")
class WatchesProtocol(NodeProtocol, Protocol):
    """A store whose buckets also have ``watch``. ``huton.Bucket`` documents that method."""

    def bucket(self, name: str | bytes) -> WatchedBucketProtocol: ...


# ---------------------------------------------------------------------- locks


@public("huton")
class LockProtocol(FencingToken, Protocol):
    """An acquired lock, such as ``huton.Lock``."""

    def check(self) -> None: ...


@public("huton")
class FencedBucketProtocol(BucketProtocol, Protocol):
    """A bucket whose ``set`` can require that a lock is still held."""

    async def set(
        self,
        key: Key,
        value: bytes,
        *,
        ttl: Ttl | None = None,
        only_if: OnlyIf | None = None,
        holding: FencingToken | None = None,
    ) -> int: ...


@public("huton")
class LocksProtocol(NodeProtocol, Protocol):
    """A store that also has ``lock``, and whose ``set`` takes ``holding``. ``huton.Node`` documents locks."""

    def bucket(self, name: str | bytes) -> FencedBucketProtocol: ...

    def lock(
        self, name: str | bytes, *, ttl: Seconds = 10.0, timeout: Seconds | None = None
    ) -> AbstractAsyncContextManager[LockProtocol]: ...
