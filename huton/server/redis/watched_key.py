"""Read a key, and build the conditions with which a later transaction checks that the key has not changed."""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from huton.api.backend import ReadWriteBackend
from huton.kv.conditions import AtRevision, Condition, ExpiryIs
from huton.kv.keyspace import get_entry, get_expiry, remaining_ns, string_value
from huton.statemachine import StateReader

__all__ = ["WatchedKey", "read_watched_key"]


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
    """
    entry, expiry = get_entry(state, bucket, key), get_expiry(state, bucket, key)
    if entry is None or expiry is None:
        return WatchedKey(None, None, [AtRevision(bucket, key, (0,))])
    value = string_value(entry)
    ttl = remaining_ns(expiry, backend.cluster_time) or None
    # Changing the TTL does not change the revision, so compare the expiry too.
    return WatchedKey(value, ttl, [AtRevision(bucket, key, (entry.mod_revision,)), ExpiryIs(bucket, key, expiry)])
