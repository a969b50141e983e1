"""Range scans by simulated clients, and their observed results."""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from huton.core.kv.entry import KeyValue
from huton.core.kv.keyspace import count_keys, scan
from huton.core.statemachine import StateReader


@attrs.frozen
class ScanRange:
    """The range arguments of ``huton.core.kv.keyspace.scan``."""

    start: bytes | None
    stop: bytes | None
    limit: int | None
    reverse: bool


@attrs.frozen
class ScanObservation:
    """The result of a client's scan.

    Attributes:
        bucket: the scanned bucket.
        range: the requested range.
        found: the keys returned.
        count: the number of keys in the whole bucket.
    """

    bucket: bytes
    range: ScanRange
    found: Sequence[KeyValue]
    count: int


def observe_scan(reader: StateReader, bucket: bytes, scan_range: ScanRange) -> ScanObservation:
    """Scan and count the keys of *bucket*."""
    found = scan(
        reader, bucket, start=scan_range.start, stop=scan_range.stop, limit=scan_range.limit, reverse=scan_range.reverse
    )
    return ScanObservation(bucket, scan_range, found, count_keys(reader, bucket))
