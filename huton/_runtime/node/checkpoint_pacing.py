"""Pace checkpoint writes, so that they do not cause latency spikes.

The checkpoint thread shares the GIL with the event loop, and all members start a checkpoint at the same log entry.
Checkpoints written at full speed would therefore slow down every request for a while. Pauses prevent that slowdown, and
make the checkpoint take a little longer.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from threading import Event, current_thread, main_thread  # noqa: TID251  # starts no thread
from typing import Final

BATCH_CHANGES: Final = 512
"""The number of changes written between two pauses: 1 to 2 ms of work."""

PAUSE_S: Final = 0.01
"""The length of each pause."""

YIELD_S: Final = 0.00001
"""A wait that is just long enough for a waiting thread to take the GIL."""

Change = tuple[bytes, bytes | None]


def yield_gil() -> None:
    """Let another thread run, if one is waiting for the GIL.

    A busy background thread calls this so that it does not delay the event loop. Without it, the event loop would wait
    5 ms to get the GIL back after each system call. The wait is even longer if the busy thread runs compiled code,
    which Python never preempts. LMDB does release the GIL in each write, but that does not help: it usually takes the
    GIL back before a waiting thread wakes up.
    """
    Event().wait(YIELD_S)


def is_background_thread() -> bool:
    """Return whether the caller runs beside a program's main thread, as the node of ``huton.aio`` does."""
    return current_thread() is not main_thread()


class PacedChanges:
    """Iterates over *changes* in the checkpoint thread, and sleeps between batches while *may_pause* returns True."""

    def __init__(self, changes: Iterable[Change], may_pause: Callable[[], bool]) -> None:
        self._changes = changes
        self._may_pause = may_pause

    def __iter__(self) -> Iterator[Change]:
        changes, never = iter(self._changes), Event()
        while batch := list(islice(changes, BATCH_CHANGES)):
            yield from batch
            if len(batch) == BATCH_CHANGES:
                never.wait(PAUSE_S if self._may_pause() else YIELD_S)
