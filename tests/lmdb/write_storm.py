"""The child process of ``test_kill``: it writes as fast as possible and reports each write until it is killed.

    write_storm.py PATH NEXT_BATCH

After each call returns, it prints ``log B`` for batch B or ``state K`` for a checkpoint at index K. The number alone
determines the contents of the write, so the parent can compute the expected contents of the disk.
"""

from __future__ import annotations

import os
import sys
import threading
from pathlib import Path
from queue import Queue

from huton._lmdb.storage import LmdbStorage
from huton.core.raft.effects import Persist
from huton.core.raft.types import Entry, HardState, Index, NodeId, Term
from tests.core.storage.harness import IDENTITY, MAP_SIZE_BYTES, entry, open_lmdb_storage, persist, snapshot_at

BATCH_ENTRIES = 5
CUT_ENTRIES = 2
STATE_KEYS = 20


def batch_after(number: int, last_index: int) -> list[Persist]:
    """Return batch *number* for a log that ends at *last_index*; it adds at least three entries."""
    term = 1 + number // 10
    hard_state = HardState(Term(term), NodeId(f"vote in batch {number}")) if number % 10 == 0 else None
    cut = CUT_ENTRIES if number % 3 == 2 else 0
    first = last_index + 1 - cut
    return [
        persist(
            *(entry(term, b"batch %d " % number + bytes(number * 37 % 2000)) for _ in range(BATCH_ENTRIES)),
            first=first,
            truncate_from=first if cut else None,
            hard_state=hard_state,
        )
    ]


def log_after(number: int) -> tuple[HardState, list[Entry]]:
    """Return the expected hard state and log entries after batches 0 to *number*."""
    hard_state = HardState()
    entries: list[Entry] = []
    for batch in range(number + 1):
        (change,) = batch_after(batch, len(entries))
        hard_state = change.hard_state or hard_state
        del entries[change.first_index - 1 :]
        entries += change.entries
    return hard_state, entries


def changes_at(index: int) -> list[tuple[bytes, bytes | None]]:
    """Return the changes for the checkpoint at *index*: one key is deleted, and all others are set to *index*."""
    keys = [b"%02d" % key for key in range(STATE_KEYS)]
    return [(key, None if number == index % STATE_KEYS else b"%d" % index) for number, key in enumerate(keys)]


def write_log(storage: LmdbStorage, number: int, done: Queue[int]) -> None:
    last_index = storage.recover().last_index
    while True:
        batch = batch_after(number, last_index)
        storage.persist(batch)
        emit(f"log {number}")
        last_index = Index(batch[0].first_index + BATCH_ENTRIES - 1)
        done.put(last_index)
        number += 1


def write_state(storage: LmdbStorage, done: Queue[int]) -> None:
    try:
        while True:
            index = done.get() - CUT_ENTRIES  # Stay behind any later truncation.
            storage.checkpoint(changes_at(index), snapshot_at(index))
            emit(f"state {index}")
    finally:
        os._exit(1)  # Exit, so that the log thread cannot hide a failure here.


def emit(line: str) -> None:
    os.write(1, line.encode() + b"\n")  # one atomic, unbuffered write


def main() -> None:
    storage = open_lmdb_storage(Path(sys.argv[1]), IDENTITY.name, IDENTITY.incarnation, map_size_bytes=MAP_SIZE_BYTES)
    done: Queue[int] = Queue()
    threading.Thread(target=write_state, args=(storage, done), daemon=True).start()
    write_log(storage, int(sys.argv[2]), done)


if __name__ == "__main__":
    main()
