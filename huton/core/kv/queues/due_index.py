"""The index of queues by the time at which their next delay or lease ends.

    state key                   state value
    "x"                         a lower bound for the first entry, without its "x"
    "x" time u64 name           empty

Queues do not use the expiry index of keys. An expired key is invisible before it is swept, but a waiting worker gets a
due job only after a ``Sweep`` has moved it. A mass expiry of keys must therefore not delay these entries.
"""

from __future__ import annotations

from typing import Final

from huton.core.kv.keyspace import prefix_end
from huton.core.statemachine import StateReader, StateWriter

NEXT_DUE_KEY: Final = b"x"


def due_key(time: int, name: bytes) -> bytes:
    """Return the state key of the entry which says that the queue *name* needs a sweep at *time*."""
    return NEXT_DUE_KEY + time.to_bytes(8, "big") + name


def next_due_time(state: StateReader) -> int | None:
    """Return a cluster time before which no queue needs a sweep, or None if no queue needs one."""
    bound = state.get_cached(NEXT_DUE_KEY)
    return None if bound is None else int.from_bytes(bound[:8], "big")


def reschedule(state: StateWriter, name: bytes, old_time: int, time: int) -> None:
    """Move the entry of the queue *name* from *old_time* to *time*. The time 0 means that there is no entry."""
    if old_time:
        state.delete(due_key(old_time, name))
    if time:
        key, bound = due_key(time, name), state.get_cached(NEXT_DUE_KEY)
        state.put(key, b"")
        if bound is None or key[1:] < bound:
            state.put(NEXT_DUE_KEY, key[1:])


def pop_due_queues(state: StateWriter, now: int, limit: int) -> list[bytes]:
    """Remove the first *limit* entries that are due at the time *now*, and return the names of their queues."""
    bound = state.get_cached(NEXT_DUE_KEY)
    if bound is None or int.from_bytes(bound[:8], "big") > now:
        return []
    names: list[bytes] = []
    for key, _ in state.scan(NEXT_DUE_KEY + bound, prefix_end(NEXT_DUE_KEY)):
        if len(names) >= limit or int.from_bytes(key[1:9], "big") > now:
            state.put(NEXT_DUE_KEY, key[1:])
            return names
        state.delete(key)
        names.append(key[9:])
    state.delete(NEXT_DUE_KEY)
    return names
