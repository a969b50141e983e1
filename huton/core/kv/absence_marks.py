"""Marks on absent keys, which let a transaction prove that a key was not created and deleted again.

    state key                                 state value
    "w", len(bucket) as u8, bucket, key       revision of the command that set the mark (u64), expiry (u64)
    "v"                                       the latest expiry of any mark (u64)

A deleted key leaves no record. So if a key is absent both when a transaction reads it and when it commits, the key may
still have existed in between. To rule that out, the client stores a mark on the absent key. Creating the key removes
the mark, so a mark that is still there proves that the key was not created meanwhile.

Marks expire and are removed like keys with a TTL. If the record "v" does not exist, there are no marks, so a command
that creates a key does not need to look for a mark.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from huton.core.statemachine import StateReader

LAST_MARK_EXPIRY_KEY: Final = b"v"

MARK_RECORD: Final = Struct(">QQ")


def mark_key(bucket: bytes, key: bytes) -> bytes:
    """Return the storage key of the record that marks *key* as absent from *bucket*."""
    return b"w" + bytes((len(bucket),)) + bucket + key


def get_mark(reader: StateReader, state_key: bytes) -> tuple[int, int]:
    """Return the (revision, expiry) of the absence mark stored at *state_key*, or ``(0, 0)`` if there is none.

    An absence mark is a record that states that a key does not exist. This function also returns expired marks.
    """
    record = reader.get(state_key)
    mark: tuple[int, int] = (0, 0) if record is None else MARK_RECORD.unpack(record)
    return mark


def stayed_absent(reader: StateReader, bucket: bytes, key: bytes, since: int) -> bool:
    """Return whether *key* is known not to have existed at any time since revision *since*.

    The proof is an unexpired absence mark: a record that ``MarkAbsent`` stores and that creating the key removes.
    """
    revision, expiry = get_mark(reader, mark_key(bucket, key))
    return revision <= since and reader.cluster_time < expiry
