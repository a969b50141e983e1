"""Check the buckets, the expiry index and the discarded prefixes of a state. See ``huton.core.kv.record_families``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator

from huton.core.kv.keyspace import (
    BUCKET_COUNT,
    HAS_CLEARED_KEY,
    LAST_BUCKET_NUMBER_KEY,
    NEXT_EXPIRY_KEY,
    bucket_prefix,
    expiry_key,
    key_prefix_length,
    prefix_end,
    record_expiry,
    scan_cleared_prefixes,
    scan_expiries,
)
from huton.core.kv.trees.pages import LAST_NUMBER_KEY
from huton.core.statemachine import StateReader


def count_by_prefix(reader: StateReader) -> Counter[bytes]:
    """Return the number of stored keys under the prefix of each bucket, including cleared buckets."""
    return Counter(key[: key_prefix_length(key)] for key, _ in reader.scan(b"k", b"l"))


def audit_buckets(reader: StateReader) -> Iterator[str]:
    """Check that each key belongs to a bucket that counts it, or to a cleared bucket."""
    counts = count_by_prefix(reader)
    reachable = sum(counts[prefix] for prefix, _ in scan_cleared_prefixes(reader))
    for state_key, record in reader.scan(b"b", b"c"):
        bucket, (count,) = state_key[1:], BUCKET_COUNT.unpack_from(record)
        prefix = bucket_prefix(record, bucket)
        reachable += counts[prefix]
        if not 0 < counts[prefix] == count:
            yield f"the state counts {count} keys in {bucket!r}, but stores {counts[prefix]}"
        if not prefix[1] and prefix[2:] > (reader.get(LAST_BUCKET_NUMBER_KEY) or b""):
            yield f"{bucket!r} has the number of a future bucket"
    if reachable != counts.total():
        yield f"the state has {counts.total()} keys, but its buckets and its cleared buckets account for {reachable}"


def audit_expiry_index(reader: StateReader) -> Iterator[str]:
    """Check that each key with a TTL has an entry, and that each entry has a record."""
    entries = [entry for entry, _ in scan_expiries(reader, b"")]
    first = reader.get(NEXT_EXPIRY_KEY)
    if entries and (first is None or first > entries[0]):
        yield "the next sweep would start after the first entry of the expiry index"
    for entry in entries:
        expiry, key = int.from_bytes(entry[:8], "big"), entry[8:]
        record = reader.get(key)
        if record is None or (key[:1] == b"k" and record_expiry(record) != expiry):
            yield f"the expiry index has an outdated entry for {key!r} at time {expiry}"
    for state_key, bucket_record in reader.scan(b"b", b"c"):
        prefix = bucket_prefix(bucket_record, state_key[1:])
        for key, record in reader.scan(prefix, prefix_end(prefix)):
            if (expiry := record_expiry(record)) and reader.get(expiry_key(expiry, key)) != state_key[1:]:
                yield f"the expiry index has no entry for {key[len(prefix) :]!r} in {state_key[1:]!r}"


def audit_swept(prefixes: bytes) -> Callable[[StateReader], Iterator[str]]:
    """Return a check that each record that begins with a byte of *prefixes* has one entry in the expiry index."""

    def audit(reader: StateReader) -> Iterator[str]:
        keys = [key for first in prefixes for key, _ in reader.scan(bytes((first,)), bytes((first + 1,)))]
        if keys:
            counts = Counter(entry[8:] for entry, _ in scan_expiries(reader, b""))
            for key in keys:
                if counts[key] != 1:
                    yield f"the expiry index has {counts[key]} entries for the record {key!r}"

    return audit


def audit_discarded(reader: StateReader) -> Iterator[str]:
    """Check that a sweep is scheduled exactly if prefixes were discarded."""
    cleared = [prefix for prefix, _ in scan_cleared_prefixes(reader)]
    # The flag also schedules the sweeps of detached pages, which ``audit_collections`` checks.
    if bool(cleared) != (reader.get(HAS_CLEARED_KEY) is not None) and (cleared or reader.get(LAST_NUMBER_KEY) is None):
        yield f"the state has the cleared prefixes {cleared}, but its flag for them says otherwise"
