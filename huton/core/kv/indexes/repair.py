"""Repair and audit the records of indexes. See ``huton.core.kv.record_families``."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from huton._util.text import quote_bytes
from huton.core.kv.indexes.state import (
    BUILDS_KEY,
    LAST_INDEX_KEY,
    all_indexes,
    covered_end,
    entry_size,
    index_size,
    key_prefix,
    parse_value,
    size_key,
    unfinished_builds,
)
from huton.core.kv.indexes.writer import BucketIndexes
from huton.core.kv.keyspace import (
    discard_prefix,
    is_expired,
    prefix_end,
    record_kind,
    record_payload,
    scan_cleared_prefixes,
)
from huton.core.statemachine import ApplyContext, StateReader, StateWriter
from huton.errors import CommandFailed

_PREFIX_BYTES: Final = 9


def repair_indexes(state: StateWriter) -> list[str]:
    """Discard all entries of a salvaged *state*, and build each index again, as far as it was built.

    An unfinished index must stay so, or it could refuse acknowledged writes when the log is replayed.
    """
    indexes, last, start = list(all_indexes(state)), state.get(LAST_INDEX_KEY) or b"", b"J"
    prefixes = [index.prefix for _, index in indexes] + [prefix for prefix, _ in scan_cleared_prefixes(state)]
    lost = []
    while (item := next(state.scan(start, b"K"), None)) is not None:
        if (prefix := item[0][:_PREFIX_BYTES]) not in prefixes:
            lost.append(f"the index number {int.from_bytes(prefix[1:], 'big')} may be lost: call create_index")
        discard_prefix(state, prefix)
        last, start = max(last, prefix[1:]), prefix_end(prefix)
    if last := max([last, *[prefix[1:] for prefix in prefixes if prefix[:1] == b"J"]]):
        state.put(LAST_INDEX_KEY, last)
    for state_key in [BUILDS_KEY, *dict(state.scan(b"L", b"M"))]:
        state.delete(state_key)
    for bucket, index in indexes:
        if index.failure is None:
            writer = BucketIndexes(ApplyContext(0, state.cluster_time), state, bucket, key_prefix(state, bucket), None)
            if reason := writer.rebuild(index):
                lost.append(f"an index of the bucket {quote_bytes(bucket)} has failed: {reason}")
            writer.save()
    return lost


def audit_indexes(reader: StateReader) -> Iterator[str]:
    """Check that the entries and their sizes are exactly those that the stored values call for."""
    unclaimed = dict(reader.scan(b"J", b"K")) | dict(reader.scan(b"L", b"M"))
    for bucket, index in all_indexes(reader):
        if index.is_building and bucket not in unfinished_builds(reader):
            yield f"the build of an index of {bucket!r} is not scheduled"
        prefix, size, label = key_prefix(reader, bucket), 0, f"the index on {index.definition.label} of {bucket!r}"
        for state_key, record in reader.scan(prefix, covered_end(index, prefix)):
            key, value = state_key[len(prefix) :], record_payload(record)
            if record_kind(record):
                continue
            try:
                entry = index.prefix + index.definition.position(key, value, parse_value(key, value))
            except CommandFailed:
                entry = b""
            if unclaimed.get(entry) == key:
                size += entry_size(entry, unclaimed.pop(entry))
            elif not is_expired(record, reader.cluster_time):
                yield f"{label} lacks {key!r}"
        unclaimed.pop(size_key(index.prefix), None)
        if size != index_size(reader, index):
            yield f"{label} has the size {size}, but its record says {index_size(reader, index)}"
    discarded = dict(scan_cleared_prefixes(reader))
    for state_key in unclaimed:
        if state_key[:_PREFIX_BYTES] not in discarded:
            yield f"the record {state_key!r} is leaked"
