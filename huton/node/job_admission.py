"""Refuse new jobs while there is still space for the writes that finish the stored ones.

A full store refuses those writes, so a backlog that had filled it could never drain. The node that receives a put
decides by its own free space, because every member stores the same data.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from huton.base.text import quote_bytes
from huton.errors import CommandFailed, StorageError, StorageFull
from huton.kv.commands import TransactionCommand, decode_command
from huton.kv.conditions import LeaseHeld
from huton.kv.queues.commands import PutJobs
from huton.kv.queues.state import DELAYED, LEASED, READY, read_queue
from huton.replica import Replica
from huton.storage.interface import FreeSpace

__all__ = ["check_space_for_jobs"]

FINISH_BYTES: Final = 16 << 10
"""The space that is kept for each unfinished job of a queue, up to the size of all data."""

JOB_OVERHEAD_BYTES: Final = 200
"""Roughly what a job needs on disk in addition to its value."""

CHECKED_TAGS: Final = tuple([kind.__struct_config__.tag for kind in (PutJobs, TransactionCommand)])
"""The second byte of the encoded commands that can add jobs."""


def check_space_for_jobs(
    replica: Replica, free_space: Callable[[], FreeSpace], command: bytes, pending_bytes: int
) -> None:
    """Raise ``StorageFull`` if the encoded *command* adds jobs that leave too little space to finish the others.

    *pending_bytes* is the size of this node's earlier commands that have not been applied yet.
    """
    if len(command) < 2 or command[1] not in CHECKED_TAGS or replica.raft.disk_full:
        return  # With a full disk, the leader decides: it may have space.
    try:
        space = free_space()
        # Pages are only partly filled, so data can need twice its size.
        unsaved = replica.overlay.bytes_total + 2 * (pending_bytes + len(command))
        if space.state - space.reserve > space.state_used + 2 * unsaved + JOB_OVERHEAD_BYTES * len(command):
            return
        backlogs = [(put, _count_unfinished(replica, put.name)) for put in _new_work(command)]
    except (CommandFailed, StorageError, OSError):
        return  # Writing or applying the command reports the error.
    added = sum([len(put.values) for put, _ in backlogs])
    unsaved += JOB_OVERHEAD_BYTES * added
    for put, backlog in backlogs:
        # An empty queue needs less, so that one queue's backlog does not block all others.
        margin = space.reserve if backlog else space.reserve // 2
        if space.state - unsaved < margin + min(FINISH_BYTES * (backlog + added), space.state_used + unsaved):
            replica.request_checkpoint()  # Deletions free no space until they are saved.
            raise StorageFull(
                f"the disk or quota has no room for more jobs in the queue {quote_bytes(put.name)}, which has "
                f"{backlog:,} unfinished; nothing was written: run workers, or free some space"
            )


def _new_work(data: bytes) -> list[PutJobs]:
    """Return the puts in the encoded command *data*, unless they are part of a running job's work."""
    command = decode_command(data)
    if not isinstance(command, TransactionCommand):
        return [command] if isinstance(command, PutJobs) else []
    is_fenced = any(isinstance(condition, LeaseHeld) for condition in command.conditions)
    return [part for part in (*(() if is_fenced else command.then), *command.otherwise) if isinstance(part, PutJobs)]


def _count_unfinished(replica: Replica, name: bytes) -> int:
    queue = read_queue(replica.state, name)
    return 0 if queue is None else sum([len(queue.index(state)) for state in (READY, DELAYED, LEASED)])
