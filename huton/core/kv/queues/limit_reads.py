"""The reads of the limits of work queues. ``huton.core.kv.queues.limiter`` explains the terms."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import Final

import msgspec

from huton.core.kv.keyspace import prefix_end
from huton.core.kv.queues.fields import BATCH_JOBS_MAX
from huton.core.kv.queues.limit_changes import Rules
from huton.core.kv.queues.limiter import BLOCKED, ID_BYTES, POOL_BYTES, RATE, Holder, Limiter, key_digest, limit_id
from huton.core.kv.queues.state import decode_job, read_queue
from huton.core.statemachine import StateReader

LIMITS_MAX: Final = 1_000

PAGE_JOBS: int = BATCH_JOBS_MAX


class LimitInfo(msgspec.Struct, frozen=True, array_like=True):
    """A limit, with the number of its *blocked* jobs. See ``Limit`` for the rest."""

    name: str
    rules: Rules
    is_declared: bool
    is_closed: bool
    blocked: int


class HolderInfo(msgspec.Struct, frozen=True, array_like=True):
    """A holder. *waits_for* is "slot" or "rate" if its job is blocked, or else "". See ``Holder`` and ``Limiter``."""

    name: str
    limit: str
    key: str
    position: int | None
    has_started: bool
    waits_for: str
    is_in_wait_queue: bool
    job: int


HoldersPage = tuple[list[HolderInfo], bytes]
"""Holders, and the *after* of the next page, or b"" if this is the last one."""


def list_limits(reader: StateReader, name: bytes) -> list[LimitInfo]:
    """Return up to ``LIMITS_MAX`` limits of the queue *name*, in the order of their names."""
    if (queue := read_queue(reader, name)) is None:
        return []
    found = []
    for limit in islice(queue.limiter.limits.stored(), LIMITS_MAX):
        index, id = queue.index(BLOCKED), limit_id(limit.name)
        blocked = index.rank(id + b"\xff") - index.rank(id)
        found.append(LimitInfo(limit.name, limit.rules, limit.is_declared, bool(limit.closed_until), blocked))
    return sorted(found, key=lambda limit: limit.name)


def get_holders(reader: StateReader, name: bytes, holders: Sequence[str]) -> list[HolderInfo | None]:
    """Return each of the *holders* in the queue *name*, or None for one that does not exist."""
    if (queue := read_queue(reader, name)) is None:
        return [None] * len(holders)
    found = [queue.limiter.holders[each.encode()] for each in holders]
    return [None if holder is None else _describe(queue.limiter, holder) for holder in found]


def list_holders(
    reader: StateReader, name: bytes, after: bytes, count: int, *, limit: str | None = None, key: str | None = None
) -> HoldersPage:
    """Return up to *count* holders with a slot, the started ones first. *key* applies only together with *limit*."""
    if (queue := read_queue(reader, name)) is None:
        return [], b""
    base = queue.prefix + b"a"
    selection = b"" if limit is None else limit_id(limit) + (b"" if key is None else key_digest(key))
    found: list[bytes] = []
    for prefix in (base + b"\0" + selection, base + b"\1" + selection):
        if (start := max(prefix, base + after + b"\0")) < (stop := prefix_end(prefix)):
            found += [each[len(base) :] for each, _ in islice(reader.scan(start, stop), count + 1 - len(found))]
    holders = [_describe(queue.limiter, queue.limiter.holder(each[POOL_BYTES:].decode())) for each in found[:count]]
    return holders, found[count - 1] if len(found) > count else b""


def unblocked_jobs(reader: StateReader, name: bytes, before: int) -> tuple[list[int], int]:
    """Return a page of the ids of unblocked jobs, the newest first, and the *before* of the next page or 0.

    The ids are below *before*, unless that is 0. A page can be empty even if more follow.
    """
    if (queue := read_queue(reader, name)) is None:
        return [], 0
    prefix = queue.prefix + b"j"
    records = reader.scan(prefix, prefix + before.to_bytes(8) if before else prefix_end(prefix), reverse=True)
    jobs = [decode_job(record) for _, record in islice(records, PAGE_JOBS)]
    return [job.id for job in jobs if job.state != BLOCKED], jobs[-1].id if len(jobs) == PAGE_JOBS else 0


def _describe(limiter: Limiter, holder: Holder) -> HolderInfo:
    waits_for = "" if not holder.wait_queue else "rate" if holder.wait_queue[ID_BYTES] == RATE else "slot"
    limit = limiter.limit(holder.limit).name
    return HolderInfo(
        holder.name,
        limit,
        holder.key,
        holder.position,
        holder.has_started,
        waits_for,
        limiter.is_in_wait_queue(holder),
        holder.job,
    )
