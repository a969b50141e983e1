"""Delete idle queues, so that a program that uses each name only once does not fill the store.

A queue is *idle* once it has been empty for ``IDLE_NS`` (``huton.core.kv.queues.state``). Its record then holds only
its totals. Job ids and the marks of schedules are stored elsewhere, so they never repeat. A queue with limits is never
idle, because it holds their rules and slots.
"""

from __future__ import annotations

from itertools import islice

from huton.core.kv.keyspace import prefix_end
from huton.core.kv.queues.state import QUEUE_PREFIX, get_queue
from huton.core.statemachine import StateWriter

QUEUES_KEPT: int = 100
"""Idle queues are deleted only while there are more queues than this, so a fixed set of queues keeps its totals."""


def delete_idle_queues(state: StateWriter, swept: list[bytes]) -> None:
    """Delete those of the queues that a ``Sweep`` has just *swept* that are idle, if there are too many queues.

    A few other idle queues go with them, because no sweep is due for those from a backup or an older data version.
    """
    idle = [name for name in swept if _is_idle(state, name)]
    if not idle:
        return
    records = islice(state.scan(QUEUE_PREFIX, prefix_end(QUEUE_PREFIX)), 2 * QUEUES_KEPT + len(idle))
    first = [key[1:] for key, _ in records]
    excess = len(first) - QUEUES_KEPT
    for name in idle + first:
        if excess > 0 and _is_idle(state, name):
            state.delete(QUEUE_PREFIX + name)
            excess -= 1


def _is_idle(state: StateWriter, name: bytes) -> bool:
    queue = get_queue(state, name)
    return queue is not None and not any(queue.record.roots) and not queue.record.swept_at and not queue.has_limits
