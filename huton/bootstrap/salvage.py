"""Build a consistent state from the readable records of a corrupt one. Some keys may be missing."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from huton.kv.keyspace import BUCKET_COUNT, LAST_BUCKET_NUMBER_KEY, bucket_key, bucket_prefix, record_revisions
from huton.replica.revisions import revision_record

__all__ = ["complete_salvaged_state"]

NUMBERED_PREFIX_BYTES: Final = 10
"""The length of a stored key's prefix, which contains the number of the bucket that the key belongs to."""


def complete_salvaged_state(records: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the *records* that were rescued from a corrupt database, and recreate the metadata that is missing.

    The metadata includes the current revision, and one record per bucket that holds the bucket's name and number. If a
    bucket's record is lost, the bucket is named ``lost-<number>``. Buckets stored in the oldest format (data version 1)
    keep their names, because each of their keys contains the name.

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


def _unused_bucket_name(number: int, names: dict[bytes, None]) -> bytes:
    """Return a name that is not in *names* for the bucket with this *number*, whose original name was lost."""
    name = b"lost-%d" % number
    while name in names:
        name += b"+"
    return name
