"""Tell whether any client holds a lease: a lock, a permit of a semaphore, or a job."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from huton.core.kv.coordination.locks import scan_locks
from huton.core.kv.coordination.semaphores import SemaphoreRecord
from huton.core.kv.keyspace import prefix_end
from huton.core.kv.queues.state import LEASED, QUEUE_PREFIX, read_queue
from huton.core.statemachine import StateReader

RECORDS_MAX: Final = 1_000


def may_have_leases(state: StateReader) -> bool:
    """Return whether a lease is held, or more than ``RECORDS_MAX`` records would have to be read to rule that out."""
    return any(is_held or count >= RECORDS_MAX for count, is_held in enumerate(_scan_held(state)))


def _scan_held(state: StateReader) -> Iterator[bool]:
    now = state.cluster_time
    for _, lock in scan_locks(state):
        yield lock.until > now
    for _, record in state.scan(b"s", prefix_end(b"s")):
        yield any(holder.until > now for holder in msgspec.msgpack.decode(record, type=SemaphoreRecord).holders)
    for key, _ in state.scan(QUEUE_PREFIX, prefix_end(QUEUE_PREFIX)):
        queue = read_queue(state, key[1:])
        yield queue is not None and bool(queue.record.roots[LEASED])
