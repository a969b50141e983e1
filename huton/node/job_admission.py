"""Refuse new jobs while there is still space for the writes that finish the stored ones.

A full store refuses those writes, so a backlog that had filled it could never drain. This applies to the puts of work
queues, and to pushes (``huton.kv.pushes``). The node that receives the write decides by its own free space, because
every member stores the same data.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from huton.base.text import quote_bytes
from huton.errors import CommandFailed, StorageError, StorageFull
from huton.eventloop.env import Clock
from huton.kv.commands import Command, TransactionCommand, decode_command
from huton.kv.conditions import LeaseHeld
from huton.kv.pushes import find_pushes, is_follow_up
from huton.kv.queues.commands import PutJobs
from huton.kv.queues.state import DELAYED, LEASED, READY, read_queue
from huton.kv.redis.calls import Call
from huton.kv.scripts.operation import ScriptCall
from huton.replica import Replica
from huton.storage.interface import FreeSpace

__all__ = ["RefusalLog", "check_space_for_jobs"]

log = logging.getLogger("huton.node")

LOG_INTERVAL_NS: Final = 60_000_000_000
"""The shortest time between two warnings about refused jobs."""

FINISH_BYTES: Final = 16 << 10
"""The space that is kept for each unfinished job of a queue, up to a limit."""

JOB_OVERHEAD_BYTES: Final = 200
"""Roughly what a job needs on disk in addition to its value."""

CHECKED_TAGS: Final = tuple([kind.__struct_config__.tag for kind in (PutJobs, TransactionCommand)])
"""The second byte of the encoded commands that can add jobs to a work queue."""

PUSH_TAGS: Final = tuple([kind.__struct_config__.tag for kind in (Call, ScriptCall, TransactionCommand)])
"""The second byte of the encoded commands that can push."""

_ALL_TAGS: Final = frozenset(CHECKED_TAGS + PUSH_TAGS)


class RefusalLog:
    """Warns about the jobs that *check* refuses, because a client that retries them reports nothing."""

    def __init__(self, clock: Clock, check: Callable[[bytes, int], None]) -> None:
        self._clock = clock
        self._check = check
        self._count = 0
        self._silent_until: int | None = None

    def admit(self, command: bytes, pending_bytes: int) -> None:
        """Call *check*. Log its ``StorageFull``, unless another was logged within ``LOG_INTERVAL_NS``."""
        try:
            self._check(command, pending_bytes)
        except StorageFull as error:
            self._count += 1
            now = self._clock.now()
            if self._silent_until is None or now >= self._silent_until:
                self._silent_until = now + LOG_INTERVAL_NS
                log.warning("refused a push or put (%d so far): %s", self._count, str(error))
            raise


def check_space_for_jobs(
    replica: Replica,
    free_space: Callable[[], FreeSpace],
    is_broker: Callable[[], bool],
    command: bytes,
    pending_bytes: int,
) -> None:
    """Raise ``StorageFull`` if the encoded *command* adds jobs that leave too little space to finish the others.

    *pending_bytes* is the size of this node's earlier commands that have not been applied yet.
    """
    if len(command) < 2 or command[1] not in _ALL_TAGS or replica.raft.disk_full:
        return  # With a full disk, the leader decides: it may have space.
    try:
        space = free_space()
        # Pages are only partly filled, so data can need twice its size.
        unsaved = replica.overlay.bytes_total + 2 * (pending_bytes + len(command))
        # Only a broker keeps as much space as a work queue does. Elsewhere, a long list need not be a backlog.
        finish_max = space.state_used + unsaved if is_broker() else 0
        if (room := space.state - unsaved) < space.reserve + finish_max and command[1] in PUSH_TAGS:
            _check_pushes(replica, command, room, space.reserve, finish_max)
        ample = space.reserve + space.state_used + 2 * unsaved + JOB_OVERHEAD_BYTES * len(command)
        if space.state <= ample and command[1] in CHECKED_TAGS:
            _check_puts(replica, command, space, unsaved)
    except StorageFull:
        replica.request_checkpoint()  # Deletions free no space until they are saved.
        raise
    except (CommandFailed, StorageError, OSError, MemoryError):
        return  # Writing or applying the command reports the error.


def _check_puts(replica: Replica, command: bytes, space: FreeSpace, unsaved: int) -> None:
    puts = [part for part in _new_work(command) if isinstance(part, PutJobs)]
    backlogs = [(put, _count_unfinished(replica, put.name)) for put in puts]
    added = sum([len(put.values) for put, _ in backlogs])
    unsaved += JOB_OVERHEAD_BYTES * added
    for put, backlog in backlogs:
        # An empty queue needs less, so that one queue's backlog does not block all others.
        margin = space.reserve if backlog else space.reserve // 2
        if space.state - unsaved < margin + min(FINISH_BYTES * (backlog + added), space.state_used + unsaved):
            raise StorageFull(
                f"the disk or quota has no room for more jobs in the queue {quote_bytes(put.name)}, which has "
                f"{backlog:,} unfinished; nothing was written: run workers, or free some space"
            )


def _check_pushes(replica: Replica, command: bytes, room: int, reserve: int, finish_max: int) -> None:
    """Keep up to ``reserve + finish_max`` of the *room* that is left after *command*."""
    calls = [part for part in _new_work(command) if isinstance(part, Call)]
    if all(call.frees_space for call in calls):
        return
    for push in find_pushes(calls, replica.state, replica.revisions.version):
        # Workers record their running jobs in sorted sets, with a transaction or a script.
        may_be_record = push.is_sorted_set and (len(calls) > 1 or isinstance(calls[0], ScriptCall))
        # A long backlog is stopped first, and what a worker may have sent is stopped last.
        margin = min(FINISH_BYTES * push.length, reserve // 2)
        if not (may_be_record or is_follow_up(command)):
            margin += reserve // 2 + min(FINISH_BYTES * push.length, finish_max)
        if room < margin and margin:
            error = StorageFull(
                f"the disk or quota has no room for more elements in {quote_bytes(push.key)}, which has "
                f"{push.length:,}; nothing was written: run workers, or free some space"
            )
            error._is_new_job = not may_be_record
            raise error


def _new_work(data: bytes) -> tuple[Command, ...]:
    """Return the operations of the encoded command *data*, unless they are part of a running job's work."""
    command = decode_command(data)
    if not isinstance(command, TransactionCommand):
        return (command,)
    is_fenced = any(isinstance(condition, LeaseHeld) for condition in command.conditions)
    return (*(() if is_fenced else command.then), *command.otherwise)


def _count_unfinished(replica: Replica, name: bytes) -> int:
    queue = read_queue(replica.state, name)
    return 0 if queue is None else sum([len(queue.index(state)) for state in (READY, DELAYED, LEASED)])
