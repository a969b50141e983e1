"""Refuse new jobs while there is still space for the writes that finish the stored ones.

A full store refuses those writes, so a backlog that had filled it could never drain. This applies to the puts of work
queues, and to pushes (``huton.core.kv.pushes``). The node that receives the write decides by its own free space,
because every member stores the same data. It also refuses any large write that does not fit.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable, Sequence
from operator import itemgetter
from typing import Final

from huton._runtime.eventloop.env import Clock
from huton._util.system.loggers import get_logger
from huton._util.text import quote_bytes
from huton.core.kv.commands import Command, TransactionCommand, decode_command, frees_space
from huton.core.kv.conditions import LeaseHeld
from huton.core.kv.limits import LIMITS
from huton.core.kv.pushes import find_pushes, is_follow_up
from huton.core.kv.queues.commands import ChangeLimits, PutJobs
from huton.core.kv.queues.limit_changes import Put
from huton.core.kv.queues.limiter import BLOCKED
from huton.core.kv.queues.state import DELAYED, LEASED, READY, read_queue
from huton.core.kv.redis.calls import Call
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.kv.trees.collection import SET, SORTED_SET
from huton.core.replica import Replica
from huton.core.storage.interface import FreeSpace
from huton.errors import CommandFailed, StorageError, StorageFull

log = get_logger("huton.node")

LOG_INTERVAL_NS: Final = 60_000_000_000
"""The shortest time between two warnings about refused jobs."""

FINISH_BYTES: Final = 16 << 10
"""The space that is kept for each unfinished job of a queue, up to a limit."""

JOB_OVERHEAD_BYTES: Final = 200
"""Roughly what a job needs on disk in addition to its value."""

SMALL_BYTES: Final = 32 << 10
"""A write of up to this size is left to the reserve, unless it adds jobs."""

TRIAL_BYTES: Final = 64 << 20
"""With less space than this and a reserve, the node measures each push before it accepts it."""

COPY_BYTES: Final = LIMITS.written_bytes
"""The most that one write can add. With less space, the node measures each push if the store is half full."""

CHECKED_TAGS: Final = tuple([kind.__struct_config__.tag for kind in (PutJobs, ChangeLimits, TransactionCommand)])
"""The second byte of the encoded commands that can add jobs to a work queue."""

PUSH_TAGS: Final = tuple([kind.__struct_config__.tag for kind in (Call, ScriptCall, TransactionCommand)])
"""The second byte of the encoded commands that can push."""

_ALL_TAGS: Final = frozenset(CHECKED_TAGS + PUSH_TAGS)
_tag: Final = itemgetter(1)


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


class JobAdmission:
    """Decides whether *replica*, whose storage has *free_space*, sends a command that adds jobs."""

    def __init__(self, replica: Replica, free_space: Callable[[], FreeSpace], is_broker: Callable[[], bool]) -> None:
        self._replica = replica
        self._free_space = free_space
        self._is_broker = is_broker
        self._admitted_bytes = 0
        self._claims = _Claims()

    def check(self, command: bytes, pending_bytes: int) -> None:
        """Raise ``StorageFull`` if the encoded *command* adds jobs that leave too little space to finish the others.

        *pending_bytes* is the size of this node's earlier commands that have not been applied yet.
        """
        # With a full disk, the leader decides: it may have space.
        size = len(command)
        if size > 1 and (command[1] in _ALL_TAGS or size > SMALL_BYTES) and not self._replica.raft.disk_full:
            try:
                self._check_jobs(command, pending_bytes)
            except StorageFull:
                self._replica.request_checkpoint()  # Deletions free no space until they are saved.
                raise
            except CommandFailed, StorageError, OSError, MemoryError:
                pass  # Writing or applying the command reports the error.
        self._admitted_bytes += size

    def may_refuse(self, commands: Sequence[bytes], size: int) -> bool:
        """Return False if ``check`` would admit all of *commands*, which have *size* bytes, while none is pending."""
        tags = set(map(_tag, commands))
        if size <= SMALL_BYTES and _ALL_TAGS.isdisjoint(tags):
            return False
        _, _, is_tight_for_pushes, is_tight_for_puts = self._measure(self._free_space(), size, 0)
        return is_tight_for_pushes or (is_tight_for_puts and not tags.isdisjoint(CHECKED_TAGS))

    def _measure(self, space: FreeSpace, size: int, pending_bytes: int) -> tuple[int, int, bool, bool]:
        """Return the unsaved bytes, the most space to keep for a backlog, and whether to examine pushes and puts."""
        # Pages are only partly filled, so data can need twice its size.
        unsaved = self._replica.overlay.bytes_total + 2 * (pending_bytes + size)
        spare, used = space.state - unsaved - space.reserve, space.state_used + unsaved
        # Only a broker keeps as much space as a work queue does. Elsewhere, a long list need not be a backlog.
        finish_max = used if self._is_broker() else 0
        # A short command can store the data again, as an index or a copy, and a script can generate data.
        is_tight = spare < TRIAL_BYTES or (spare < used and spare < max(finish_max, COPY_BYTES))
        return unsaved, finish_max, is_tight, spare <= used + JOB_OVERHEAD_BYTES * size

    def _check_jobs(self, command: bytes, pending_bytes: int) -> None:
        space = self._free_space()
        free_bytes = space.state + space.reserve - self._replica.overlay.bytes_total
        if free_bytes < 0 or len(command) > max(SMALL_BYTES, space.reserve // 4):
            _check_fits(command, free_bytes - pending_bytes)
        unsaved, finish_max, is_tight_for_pushes, is_tight_for_puts = self._measure(space, len(command), pending_bytes)
        if is_tight_for_pushes and command[1] in PUSH_TAGS:
            self._claims.release(self._admitted_bytes - pending_bytes)
            self._check_pushes(command, space, space.state - unsaved, finish_max)
        if is_tight_for_puts and command[1] in CHECKED_TAGS:
            _check_puts(self._replica, command, space, unsaved)

    def _check_pushes(self, command: bytes, space: FreeSpace, room: int, finish_max: int) -> None:
        """Keep up to a reserve and *finish_max* of the *room* that is left if *command* needs twice its size."""
        calls = [part for part in _new_work(command) if isinstance(part, Call)]
        if all(call.frees_space for call in calls):
            return
        pushes, growth = find_pushes(calls, self._replica.state, self._replica.revisions.version, space.page)
        # Any push may be the one that builds an index, because the trial does not see the pending ones.
        claims: dict[Hashable, int] = {(push.bucket, push.key): push.index_bytes for push in pushes if push.index_bytes}
        if (excess := growth - 2 * len(command) - sum(claims.values())) > 0:
            claims[self._admitted_bytes] = excess
        room -= self._claims.total_with(claims)
        # Workers record their running jobs in sorted sets, with a transaction or a script, and register in sets.
        is_compound = len(calls) > 1 or isinstance(calls[0], ScriptCall)
        record_kinds = (SET.tag, SORTED_SET.tag) if is_compound else (SET.tag,)
        for push in sorted(pushes, key=lambda push: push.kind in record_kinds):
            may_be_record = push.kind in record_kinds
            # A long backlog is stopped first, and what a worker may have sent is stopped last.
            margin = min(max(FINISH_BYTES * push.length, push.size), space.reserve // 2)
            if not (may_be_record or is_follow_up(command)):
                margin += space.reserve // 2 + min(FINISH_BYTES * push.length, finish_max)
            if room < margin and (margin or excess > space.reserve):
                error = StorageFull(
                    f"the disk or quota has no room for more elements in {quote_bytes(push.key)}, which has "
                    f"{push.length:,}; nothing was written: run workers, or free some space"
                )
                error._is_new_job = not may_be_record
                raise error
        self._claims.add(claims, self._admitted_bytes + len(command))


class _Claims:
    """The space that pending pushes need in addition to twice their size. A claim replaces one of the same name."""

    def __init__(self) -> None:
        self._total = 0
        # The size of each claim, and where its command ends in the bytes of all admitted commands.
        self._claims: OrderedDict[Hashable, tuple[int, int]] = OrderedDict()

    def total_with(self, claims: dict[Hashable, int]) -> int:
        return self._total + sum([size - self._claims.get(name, (0, 0))[0] for name, size in claims.items()])

    def add(self, claims: dict[Hashable, int], end: int) -> None:
        self._total = self.total_with(claims)
        for name, size in claims.items():
            self._claims[name] = size, end
            self._claims.move_to_end(name)

    def release(self, applied_bytes: int) -> None:
        while self._claims and next(iter(self._claims.values()))[1] <= applied_bytes:
            self._total -= self._claims.popitem(last=False)[1][0]


def _check_fits(command: bytes, free_bytes: int) -> None:
    """Refuse any write that is too large for the reserve to absorb. No deletion can follow a checkpoint that fails."""
    if len(command) > free_bytes and not frees_space(command):
        raise StorageFull(
            f"the disk or quota has no room for a write of {len(command):,} bytes; nothing was written: free some space"
        )


def _check_puts(replica: Replica, command: bytes, space: FreeSpace, unsaved: int) -> None:
    puts = [part for part in _new_work(command) if isinstance(part, PutJobs | ChangeLimits) and _count_new(part)]
    backlogs = [(put, _count_unfinished(replica, put.name)) for put in puts]
    added = sum([_count_new(put) for put, _ in backlogs])
    unsaved += JOB_OVERHEAD_BYTES * added
    for put, backlog in backlogs:
        # An empty queue needs less, so that one queue's backlog does not block all others.
        margin = space.reserve if backlog else space.reserve // 2
        if space.state - unsaved < margin + min(FINISH_BYTES * (backlog + added), space.state_used + unsaved):
            raise StorageFull(
                f"the disk or quota has no room for more jobs in the queue {quote_bytes(put.name)}, which has "
                f"{backlog:,} unfinished; nothing was written: run workers, or free some space"
            )


def _count_new(command: PutJobs | ChangeLimits) -> int:
    """Return how many jobs *command* adds to the backlog. A put with a position only moves one."""
    if isinstance(command, PutJobs):
        return len(command.values)
    return sum([isinstance(change, Put) and change.position is None for change in command.changes])


def _new_work(data: bytes) -> tuple[Command, ...]:
    """Return the operations of the encoded command *data*, unless they are part of a running job's work."""
    command = decode_command(data)
    if not isinstance(command, TransactionCommand):
        return (command,)
    is_fenced = any(isinstance(condition, LeaseHeld) for condition in command.conditions)
    return (*(() if is_fenced else command.then), *command.otherwise)


def _count_unfinished(replica: Replica, name: bytes) -> int:
    queue = read_queue(replica.state, name)
    return 0 if queue is None else queue.count(READY, DELAYED, LEASED, BLOCKED)
