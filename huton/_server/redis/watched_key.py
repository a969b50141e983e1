"""Read a key, and build the conditions with which a later transaction checks that the key has not changed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import attrs

from huton._runtime.backend.submit import ReadWriteBackend, linearizable_state
from huton.core.kv.commands import check_key
from huton.core.kv.conditions import AtRevision, Condition, ExpiryIs
from huton.core.kv.entry import KeyValue
from huton.core.kv.keyspace import get_entry, get_expiry, remaining_ns, string_value
from huton.core.statemachine import StateReader

ATTEMPTS_MAX: Final = 1_000
"""Maximum number of attempts under contention before a command raises ``Overloaded``.

The limit is high for two reasons. With 100 clients on one key, only 1 attempt in 100 succeeds. And some client
libraries fall back to an unconditional write after an error.
"""


@attrs.frozen
class WatchedKey:
    """The state of a key at the time it was read.

    Attributes:
        value: the value, or None if the key did not exist.
        ttl: the remaining TTL in nanoseconds, or None if the key had no TTL or did not exist.
        unchanged_conditions: conditions that hold while the key and its expiry are unchanged.
    """

    value: bytes | None
    ttl: int | None
    unchanged_conditions: Sequence[Condition]


def read_watched_key(backend: ReadWriteBackend, state: StateReader, bucket: bytes, key: bytes) -> WatchedKey:
    """Read *key* from *state*, and return its value, its TTL, and conditions that hold while it is unchanged.

    The caller must have validated *key*, and must have obtained *state* from *backend*.

    Raises:
        WrongType: the key holds a collection.
    """
    entry, expiry = get_entry(state, bucket, key), get_expiry(state, bucket, key)
    ttl = None if expiry is None else remaining_ns(expiry, backend.cluster_time) or None
    return WatchedKey(string_value(entry), ttl, unchanged_conditions(bucket, key, entry, expiry))


def unchanged_conditions(bucket: bytes, key: bytes, entry: KeyValue | None, expiry: int | None) -> Sequence[Condition]:
    """Return conditions that hold while *key* keeps this *entry*, of any type, and this *expiry*."""
    if entry is None or expiry is None:
        return [AtRevision(bucket, key, (0,))]
    # Changing the TTL does not change the revision, so compare the expiry too.
    return [AtRevision(bucket, key, (entry.mod_revision,)), ExpiryIs(bucket, key, expiry)]


async def read_entry(backend: ReadWriteBackend, bucket: bytes, key: bytes) -> KeyValue | None:
    """Return the entry of *key* from a linearizable read."""
    return get_entry(await linearizable_state(backend), bucket, check_key(key))
