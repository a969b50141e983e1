"""A sole member's writes, which skip the queues for retries and flow control; see ``huton.core.raft.sole_member``.

The log entry is the one that the general path would append, so neither other members nor a replay can tell the paths
apart. A driver takes three steps, and passes no event to the replica between them:

1. ``prepare`` returns the entry. If the driver stops here, it submits the writes as usual.
2. The driver makes the entry durable.
3. ``commit`` applies the entry, and returns the results.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import attr

from huton.core.raft import Raft
from huton.core.raft.types import Entry, Index
from huton.core.replica.admission import Admission
from huton.core.replica.applier import AppliedState
from huton.core.replica.driver_interface import ClientWrite, ReplicaConfig, WriteSource
from huton.core.replica.requests.write_results import result_from_outcome
from huton.core.replica.requests.writes import COMMAND_OVERHEAD_BYTES, PendingWrites
from huton.core.replica.sessions.encoding import SessionCommands, encode_batch
from huton.core.wire.forwarding import OutcomeStatus, WriteOutcome
from huton.errors import RequestError

ENTRY_BYTES_MAX: int = 1 << 16
"""Larger entries take the general path, whose cost is small beside their own."""

_DONE: Final = OutcomeStatus.DONE


@attr.s(auto_attribs=True)
class Unanswered:
    """A committed entry whose writes the general path must answer. *outcomes* is None if applying has been paused."""

    index: Index
    entry: Entry
    outcomes: list[WriteOutcome] | None


class SoleMember:
    """Commits the queued writes in one step.

    Args:
        has_effects: returns whether the replica holds effects, such as a requested checkpoint, for its next ``step``.

    Attributes:
        unanswered: set from a ``commit`` that returns None until the driver has submitted the writes.
        may_refuse: returns whether ``WriteQueue.admit`` could refuse one of the commands, given their total size.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        raft: Raft,
        applied: AppliedState,
        writes: PendingWrites,
        *,
        admission: Admission,
        has_effects: Callable[[], bool],
    ) -> None:
        self.unanswered: Unanswered | None = None
        self.may_refuse: Callable[[Sequence[bytes], int], bool] | None = None
        self._raft: Final = raft
        self._applied: Final = applied
        self._writes: Final = writes
        self._admission: Final = admission
        self._has_effects: Final = has_effects
        self._requests_max: Final = config.requests_max
        self._bytes_max: Final = min(
            ENTRY_BYTES_MAX, config.raft.append_bytes_max, config.raft.uncommitted_bytes_max, config.requests_bytes_max
        )
        self._last_sequence = 0

    def prepare(self, now: int, sources: list[WriteSource]) -> Entry | None:
        """Return the entry that holds all of *sources*, or None if they must take the general path.

        A source that turns out to be large is replaced by its bytes, so that it is not encoded again.
        """
        raft, writes = self._raft, self._writes
        if not raft.may_commit_alone(now) or self._applied.is_blocked_on_checkpoint or self._has_effects():
            return None
        own = writes.idle_session(now)
        if own is None or len(sources) > self._requests_max or not self._applied.revisions.is_counted:
            return None
        commands: list[bytes] = []
        groups: list[SessionCommands] = []
        group: list[tuple[int, bytes]] = []
        previous, last_sequence, size = None, own.last_sequence, COMMAND_OVERHEAD_BYTES * len(sources)
        try:
            for source in sources:
                if type(source) is ClientWrite:
                    session, sequence, command = source.session, source.sequence, source.command
                else:
                    session, command = own, source if type(source) is bytes else source()  # type: ignore[operator]
                    sequence = last_sequence = last_sequence + 1
                size += len(command)
                if size > self._bytes_max:
                    if type(source) is partial:
                        sources[len(commands)] = command
                    return None
                if session is not previous:
                    previous, group = session, []
                    groups.append((session.id, session.acked_below, group))
                group.append((sequence, command))
                commands.append(command)
            may_refuse = self.may_refuse is not None and self.may_refuse(commands, size)
            if may_refuse or not self._admission.admits_at_once(commands, size):
                return None
        except Exception:
            return None  # The general path reports the error to the write that caused it.
        self._last_sequence = last_sequence
        return raft.next_entry(encode_batch(groups))

    def commit(self, now: int, entry: Entry) -> list[bytes | RequestError] | None:
        """Commit and apply the durable *entry* from ``prepare``, and return the result of each write.

        Return None if a command is long or a session has ended. The replica's next event must then be a ``Submit`` of
        the same writes, which it answers as usual, without appending them again.

        Raises:
            MemoryError, OSError: from the state machine or its reads; the node must stop.
        """
        index = self._raft.commit_alone(entry)
        outcomes = self._applied.apply(index, entry)
        if outcomes is not None:
            self._raft.finish_alone()
            results: list[bytes | RequestError] = []
            for outcome in outcomes:
                if outcome.status is _DONE:
                    results.append(outcome.data)
                elif outcome.status is OutcomeStatus.FAILED:
                    results.append(result_from_outcome(outcome))
                else:
                    break
            else:
                own = self._writes.session.current
                if own is not None and own.last_sequence < self._last_sequence:
                    own.last_sequence, own.acked_below, own.used_at = self._last_sequence, self._last_sequence + 1, now
                return results
        self.unanswered = Unanswered(index, entry, outcomes)
        return None
