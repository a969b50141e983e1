"""Let a put and the take of a waiting worker share one log entry.

When a put arrives, the node gives a waiting consumer its turn at once, and holds the put back until the consumer's
take has arrived. Any other write also ends the hold, so only the put itself is ever delayed.

The node never takes a job on a consumer's behalf. That would save the round trip, but a paused or unreachable consumer
would then get the lease, and the job would lose a try without having started.

The lease needs a second commit if the worker waits on another member, or if the job is delayed or periodic. It can need
one if the node is busy, or if the write exceeds ``DECODED_BYTES_MAX``.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from huton._runtime.node.jobs.admission import CHECKED_TAGS
from huton.core.kv.commands import TransactionCommand, decode_command, encode_command
from huton.core.kv.queues.commands import PutJobs
from huton.core.kv.queues.state import QUEUE_NAMESPACE, read_queue
from huton.core.replica import ClientWrite, Replica, WriteSource
from huton.errors import CommandFailed, StorageError

HOLD_NS: int = 3_000_000
"""The longest time for which a put waits for a take."""

UNHELD_PUTS_MAX: Final = 63
"""After a hold has timed out, the next puts are not held. Their number doubles with each timeout, up to this limit."""

DECODED_BYTES_MAX: Final = 64 << 10
"""A larger encoded command is not searched for puts, because decoding it again would cost more than a handoff saves."""


class JobHandoff:
    """Decides when the driver of *replica* delays its queued write. It does no I/O.

    Attributes:
        held_until: when the driver must submit the held put, or None if no put is held.
    """

    def __init__(self, replica: Replica) -> None:
        self.held_until: int | None = None
        self._replica = replica
        self._backoff = self._unheld_left = 0

    def deadline(self) -> int | None:
        """Return when the driver must call ``is_holding`` again."""
        return self.held_until

    def on_write(self, now: int, source: WriteSource, *, is_alone: bool) -> None:
        """Handle a new write, which *is_alone* if no other write is queued."""
        if self.held_until is not None:
            self.held_until, self._backoff = None, 0
        for put in _find_puts(source):
            waiters = self._replica.watchers.wait_queues.get((QUEUE_NAMESPACE, put.name, 0))
            if waiters is not None and self._adds_ready_job(put) and waiters.give_early_turn() and is_alone:
                if self._unheld_left:
                    self._unheld_left -= 1
                else:
                    self.held_until = now + HOLD_NS

    def is_holding(self, now: int) -> bool:
        """Return whether the queued put must still wait."""
        if self.held_until is not None and now >= self.held_until:
            self.held_until = None
            self._unheld_left = self._backoff
            self._backoff = min(2 * self._backoff + 1, UNHELD_PUTS_MAX)
        return self.held_until is not None

    def _adds_ready_job(self, put: PutJobs) -> bool:
        """Return whether a take is likely to find a job after *put*. A wrong guess only costs an empty take."""
        replica = self._replica
        # Every process that runs a schedule puts each slot, and only one of them adds a job.
        if put.delay or put.schedule or replica.raft.disk_full or replica.is_applying:
            return False
        try:
            queue = read_queue(replica.state, put.name) if put.key else None
            return queue is None or not queue.key_owner(put.key)
        except StorageError, OSError:
            return False  # Applying the command reports the error.


def _find_puts(source: WriteSource) -> list[PutJobs]:
    """Return the puts in *source*, without encoding a command before the replica has capacity for it."""
    command: object = source.command if isinstance(source, ClientWrite) else source
    if isinstance(command, partial) and command.func is encode_command:
        command = command.args[0]
    elif isinstance(command, bytes) and 1 < len(command) <= DECODED_BYTES_MAX and command[1] in CHECKED_TAGS:
        try:
            command = decode_command(command)
        except CommandFailed:
            return []
    if isinstance(command, TransactionCommand):
        return [part for part in command.then if isinstance(part, PutJobs)]
    return [command] if isinstance(command, PutJobs) else []
