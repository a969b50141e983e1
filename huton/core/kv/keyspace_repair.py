"""Repair the buckets of a salvaged state, and the records that schedule sweeps.

See ``huton.core.kv.record_families``.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from huton._util.text import quote_bytes
from huton.core.kv.absence_marks import LAST_MARK_EXPIRY_KEY, MARK_RECORD
from huton.core.kv.coordination.locks import lock_sweep_times
from huton.core.kv.coordination.semaphores import scan_semaphores
from huton.core.kv.keyspace import (
    BUCKET_COUNT,
    HAS_CLEARED_KEY,
    LAST_BUCKET_NUMBER_KEY,
    NEXT_EXPIRY_KEY,
    bucket_key,
    bucket_prefix,
    expiry_key,
    prefix_end,
    record_expiry,
    scan_cleared_prefixes,
    scan_expiries,
)
from huton.core.kv.keyspace_audit import count_by_prefix
from huton.core.statemachine import StateReader, StateWriter


def repair_buckets(state: StateWriter) -> list[str]:
    """Count the keys of each bucket again, and give the keys that have no bucket one named ``lost-<number>``.

    A bucket of data version 1 keeps its name, because each of its keys contains the name.
    """
    counts, losses = count_by_prefix(state), []
    prefixes = list(counts)
    for prefix, _ in scan_cleared_prefixes(state):
        prefixes.append(prefix)
        counts.pop(prefix, None)
    for state_key, record in state.scan(b"b", b"c"):
        (expected,), count = BUCKET_COUNT.unpack_from(record), counts.pop(bucket_prefix(record, state_key[1:]), 0)
        if count != expected:
            losses.append(f"the bucket {quote_bytes(state_key[1:])} has {count:,} of its {expected:,} keys left")
            state.put(state_key, BUCKET_COUNT.pack(count) + record[BUCKET_COUNT.size :])
        if not count:
            state.delete(state_key)
    for prefix, count in counts.items():
        name = prefix[2:]
        if not prefix[1] or state.get(bucket_key(name)) is not None:
            name = unused_name(state, b"b", 0 if prefix[1] else int.from_bytes(name, "big"))
            losses.append(f"the name of a bucket is unreadable: its keys are now in the bucket {quote_bytes(name)}")
        state.put(bucket_key(name), BUCKET_COUNT.pack(count) + prefix)
    numbers = [prefix[2:] for prefix in prefixes if prefix.startswith(b"k\0")]
    if numbers and state.get(LAST_BUCKET_NUMBER_KEY) is None:
        state.put(LAST_BUCKET_NUMBER_KEY, max(numbers))
    return losses


def unused_name(reader: StateReader, prefix: bytes, number: int) -> bytes:
    """Return a name for the bucket or queue with this *number*. The names in use are the state keys after *prefix*."""
    name = b"lost-%d" % number
    while reader.get(prefix + name) is not None:
        name += b"+"
    return name


def repair_receipts(state: StateWriter) -> list[str]:
    """Schedule the expiry of each receipt."""
    times = [(key, msgspec.msgpack.decode(record)[0]) for key, record in state.scan(b"u", b"v")]
    lost = _schedule_sweeps(state, b"u", times)
    return ["popped elements whose delivery was not confirmed are lost"] if lost else []


def repair_locks(state: StateWriter) -> list[str]:
    """Schedule the sweep of each lock and semaphore."""
    semaphores = [(b"s" + name, semaphore.swept_at) for name, semaphore in scan_semaphores(state)]
    return [
        f"the lock or semaphore {quote_bytes(key[1:])} is unreadable: recent writes that required it may be lost"
        for key in _schedule_sweeps(state, b"ls", [*lock_sweep_times(state), *semaphores])
    ]


def repair_absence_marks(state: StateWriter) -> list[str]:
    """Schedule the sweep of each mark, and restore the record which says that there are marks."""
    times = [(key, MARK_RECORD.unpack(record)[1]) for key, record in state.scan(b"w", b"x")]
    last = max([int.from_bytes(state.get(LAST_MARK_EXPIRY_KEY) or b"", "big"), *[time for _, time in times]])
    if last:
        state.put(LAST_MARK_EXPIRY_KEY, last.to_bytes(8, "big"))
        times.append((LAST_MARK_EXPIRY_KEY, last))
    _schedule_sweeps(state, b"vw", times)
    return []


def repair_rate_limiters(state: StateWriter) -> list[str]:
    """Schedule the sweep of each rate limiter."""
    _schedule_sweeps(state, b"r", [(key, int.from_bytes(record[-8:], "big")) for key, record in state.scan(b"r", b"s")])
    return []


def repair_expiry_index(state: StateWriter) -> list[str]:
    """Give each key with a TTL an entry, and delete the entries of lost keys."""
    buckets = [(key[1:], bucket_prefix(record, key[1:])) for key, record in state.scan(b"b", b"c")]
    missing = [
        (expiry_key(expiry, key), bucket)
        for bucket, prefix in buckets
        for key, record in state.scan(prefix, prefix_end(prefix))
        if (expiry := record_expiry(record)) and state.get(expiry_key(expiry, key)) != bucket
    ]
    for entry, _ in scan_expiries(state, b""):
        if state.get(entry[8:]) is None:
            state.delete(b"e" + entry)
    for state_key, bucket in missing:
        state.put(state_key, bucket)
    if (first := next(scan_expiries(state, b""), None)) is not None:
        state.put(NEXT_EXPIRY_KEY, first[0])
    return []


def repair_discarded(state: StateWriter) -> list[str]:
    """Schedule a sweep exactly if prefixes were discarded."""
    if next(scan_cleared_prefixes(state), None) is None:
        state.delete(HAS_CLEARED_KEY)
    else:
        state.put(HAS_CLEARED_KEY, b"")
    return []


def _schedule_sweeps(state: StateWriter, prefixes: bytes, times: Iterable[tuple[bytes, int]]) -> list[bytes]:
    """Make *times* the expiry index's only entries for state keys that begin with a byte of *prefixes*.

    Returns:
        The state keys of the entries that were deleted.
    """
    missing, lost = {expiry_key(time, key): None for key, time in times}, []
    for entry, _ in scan_expiries(state, b""):
        if b"e" + entry in missing:
            del missing[b"e" + entry]
        elif entry[8] in prefixes:
            state.delete(b"e" + entry)
            lost.append(entry[8:])
    for state_key in missing:
        state.put(state_key, b"")
    return lost
