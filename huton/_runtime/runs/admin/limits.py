"""Describe the limits of tasks, and who holds their slots, from this node's copy of the data."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice, takewhile
from typing import Any, Final

from huton._runtime.runs.limiters import ABANDONED_SUFFIX, HolderInfo, encode_key
from huton.core.kv.queues import limit_reads
from huton.core.kv.queues.fields import QUEUE_NAME_BYTES_MAX
from huton.core.kv.queues.reads import queue_counts, scan_queue_names
from huton.core.statemachine import StateReader

QUEUES_MAX: Final = 100
LIMITS_MAX: Final = 1_000

HOLDERS_MAX: Final = 1_000
"""The limits of one list share this many holders."""

# Any, throughout this module: JSON values.


def list_limits(reader: StateReader, bucket: str, name: str | None, key: str | None) -> list[dict[str, Any]]:
    """Return the limits of *bucket*, or those with *name*. *key* selects among their holders."""
    everything = (
        (queue, limit) for queue in _queues(reader, bucket) for limit in limit_reads.list_limits(reader, queue)
    )
    found = [(queue, limit) for queue, limit in islice(everything, LIMITS_MAX) if name in (None, limit.name)]
    described = []
    for queue, limit in found:
        rules, count = limit.rules, HOLDERS_MAX // len(found)
        pages = [
            limit_reads.list_holders(reader, queue, b"", count, limit=limit.name, key=each)
            for each in ([None] if key is None else stored_keys(key))
        ]
        rate = {"starts": rules.starts, "seconds": rules.period / 1e9, "per_key": rules.is_rate_per_key}
        described.append(
            {
                "name": limit.name,
                "queue": queue.decode(errors="backslashreplace").removeprefix(f"{bucket}/"),
                "per_key": rules.per_key or None,
                "total": rules.total or None,
                "rate": rate if rules.starts else None,
                "blocked": limit.blocked,
                "holders": [_describe(holder) for holders, _ in pages for holder in holders],
                "holders_omitted": any(after for _, after in pages),
            }
        )
    return described


def count_unstarted(reader: StateReader, bucket: str) -> tuple[int, int]:
    """Return the number of blocked jobs in the queues of *bucket*, and that of the other ready or delayed ones."""
    counts = [queue_counts(reader, queue, reader.cluster_time) for queue in _queues(reader, bucket)]
    blocked = sum(each.blocked for each in counts)
    return blocked, sum(each.ready + each.delayed for each in counts) - blocked


def find_holder(reader: StateReader, bucket: str, queue: str, run_id: str) -> HolderInfo | None:
    """Return the holder of a run. Its record can name any *queue*, but the client may read only those of *bucket*."""
    name = queue.encode(errors="replace")[:QUEUE_NAME_BYTES_MAX]
    return limit_reads.get_holders(reader, name, [run_id])[0] if queue.startswith(f"{bucket}/") else None


def key_text(stored: str) -> str | None:
    """Return a key as operators see and type it: a string as it is, and a tuple or None as JSON."""
    with suppress(ValueError, RecursionError):
        if isinstance(key := json.loads(stored), str):
            return key.encode(errors="backslashreplace").decode()
    return stored.encode(errors="backslashreplace").decode() or None


def stored_keys(text: str) -> list[str]:
    """Return the stored keys that an operator can mean by *text*."""

    def normalize(key: object) -> object:
        return list(map(normalize, key)) if isinstance(key, list) else None if key is None else str(key)

    with suppress(ValueError, RecursionError):
        if isinstance(key := json.loads(text), list | None):
            return [encode_key(text), encode_key(normalize(key))]
    return [encode_key(text)]


def _queues(reader: StateReader, bucket: str) -> Iterator[bytes]:
    prefix = f"{bucket}/".encode()
    names = [name for name, _ in scan_queue_names(reader, prefix, QUEUES_MAX)]
    return takewhile(lambda name: name.startswith(prefix), names)


def _describe(holder: HolderInfo) -> dict[str, Any]:
    run_id = holder.name.removesuffix(ABANDONED_SUFFIX)
    state = "waiting" if holder.waits_for else "started" if holder.has_started else "ready"
    return {"id": run_id, "key": key_text(holder.key), "state": state if run_id == holder.name else "stray"}
