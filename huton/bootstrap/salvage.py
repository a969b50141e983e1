"""Build a consistent state from the readable records of a corrupt one. Some keys may be missing."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from huton.base.text import quote_bytes
from huton.kv.keyspace import (
    BUCKET_COUNT,
    LAST_BUCKET_NUMBER_KEY,
    bucket_key,
    bucket_prefix,
    prefix_end,
    record_kind,
    record_revisions,
)
from huton.kv.size_limit import HAS_BACKLOG_KEY, account_limit, restored_account
from huton.kv.trees.collection import Collection
from huton.kv.trees.pages import LAST_NUMBER_KEY
from huton.kv.trees.repair import repair_collection
from huton.kv.work import WorkMeter
from huton.replica.revisions import revision_record
from huton.statemachine import StateWriter

__all__ = ["complete_salvaged_state", "repair_collections"]

NUMBERED_PREFIX_BYTES: Final = 10
"""The length of a stored key's prefix, which contains the number of the bucket that the key belongs to."""

UNUSED_NUMBER: Final = 1 << 62
"""A collection number above every number that the corrupt state can have assigned."""


def complete_salvaged_state(records: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the *records* that were rescued from a corrupt database, and recreate the metadata that is missing.

    The metadata includes the current revision, and one record per bucket that holds the bucket's name and number. If a
    bucket's record is lost, the bucket is named ``lost-<number>``. Buckets stored in the oldest format (data version 1)
    keep their names, because each of their keys contains the name.

    Records that refer to other records are dropped if the data does not depend on them: the indexes of size limits,
    which are built again, and the lists of detached pages. Call ``repair_collections`` on the result.

    Args:
        records: the readable state records, in key order.
    """
    revision_key, _ = revision_record(0)
    names: dict[bytes, None] = {}
    known_prefixes: dict[bytes, None] = {}
    revision, has_revision, last_number = 0, False, b""
    for key, value in records:
        kind = key[:1]
        if key == revision_key:
            has_revision = True
        elif kind == b"b":
            names[key[1:]] = known_prefixes[bucket_prefix(value, key[1:])] = None
        elif kind == b"g":
            # A cleared bucket whose disk space is being reclaimed.
            known_prefixes[key[1:]] = None
        elif kind in (b"h", b"n", b"o", b"p") or key == LAST_NUMBER_KEY:
            continue
        elif kind == b"m":
            yield from restored_account(key[1:], account_limit(value))
            continue
        elif key == LAST_BUCKET_NUMBER_KEY:
            last_number = value
            continue
        elif kind == b"k":
            prefix = key[:NUMBERED_PREFIX_BYTES] if key[1] == 0 else key[: 2 + key[1]]
            revision = max(revision, record_revisions(value)[1])
            if prefix not in known_prefixes:
                known_prefixes[prefix] = None
                name, namespace = prefix[2:], b""
                if key[1] == 0:
                    name, namespace = _unused_bucket_name(int.from_bytes(prefix[2:], "big"), names), prefix
                names[name] = None
                yield bucket_key(name), BUCKET_COUNT.pack(1) + namespace
            if key[1] == 0:
                last_number = max(last_number, prefix[2:])
        yield key, value
    if last_number:
        yield LAST_BUCKET_NUMBER_KEY, last_number
    if not has_revision:
        yield revision_record(revision)
    yield HAS_BACKLOG_KEY, b""
    yield LAST_NUMBER_KEY, UNUSED_NUMBER.to_bytes(8, "big")


def repair_collections(state: StateWriter) -> list[str]:
    """Delete each collection of a salvaged *state* that has lost elements, and return a description of each."""
    losses = []
    for bucket_state_key, bucket_record in state.scan(b"b", b"c"):
        bucket = bucket_state_key[1:]
        prefix = bucket_prefix(bucket_record, bucket)
        for state_key, record in state.scan(prefix, prefix_end(prefix)):
            if not record_kind(record):
                continue
            collection = Collection(state, WorkMeter(), record_kind(record), record)
            if not repair_collection(collection):
                state.delete(state_key)
                losses.append(
                    f"part of the {collection.type.name} {quote_bytes(state_key[len(prefix) :])} in the bucket "
                    f"{quote_bytes(bucket)} is unreadable: the whole key is lost"
                )
    return losses


def _unused_bucket_name(number: int, names: dict[bytes, None]) -> bytes:
    """Return a name that is not in *names* for the bucket with this *number*, whose original name was lost."""
    name = b"lost-%d" % number
    while name in names:
        name += b"+"
    return name
