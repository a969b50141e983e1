"""Give Django's cache local hits, values in parts and calls inside transactions, through a bucket of ``huton.sync``.

See ``huton._runtime.backend.parts``.
"""

from __future__ import annotations

from typing import Protocol, cast

from huton._api.bridge import threads
from huton._api.bridge.trio_thread import Loop
from huton._api.bucket import Bucket
from huton._runtime.backend import parts
from huton._runtime.backend.interface import NodeBackend
from huton._runtime.backend.ttl import ttl_ns
from huton.core.kv.conditions import AtRevision
from huton.errors import WrongType


class _Facade(Protocol):
    _inner: Bucket


class _SyncBucket(_Facade, Protocol):
    _loop: Loop


def ignore_transactions(*buckets: _Facade) -> None:
    """Let *buckets* work inside a transaction. Unlike ``outside_transaction``, this adds no cost to a call."""
    for bucket in buckets:
        bucket._inner._ignores_transactions = True


def local_hit(bucket: _SyncBucket, key: bytes, staleness_s: float) -> bytes | None:
    """Return the value of the valid *key* if the member's copy has it in one piece, and is at most that stale."""
    inner = bucket._inner
    try:
        data = cast("NodeBackend", inner._backend).try_get_recent(inner.name, key, int(staleness_s * 1e9))
    except WrongType:
        return None
    return data if isinstance(data, bytes) else None


def read_value(bucket: _SyncBucket, key: bytes) -> bytes | None:
    """Return the value of *key*, whether or not it is stored in parts."""
    backend = cast("NodeBackend", bucket._inner._backend)
    return threads.call(bucket._loop, None, parts.read_value, backend, bucket._inner.name, key)


def write_parts(bucket: _SyncBucket, key: bytes, data: bytes, ttl: float | None, *, if_absent: bool) -> bool:
    """Store *data* at *key* for *ttl* seconds. Return False if *if_absent* is true and the key exists."""
    backend, name = cast("NodeBackend", bucket._inner._backend), bucket._inner.name
    expiry_ns, conditions = None if ttl is None else ttl_ns(ttl), (AtRevision(name, key, (0,)),) if if_absent else ()
    return threads.call(
        bucket._loop, None, parts.write_parts, backend, name, key, data, expiry_ns, conditions=conditions
    )
