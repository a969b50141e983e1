"""Entries that the leader writes on its own: state machine maintenance, disk probes and session expiry.

A client's session can only expire while an entry is being applied. So the leader writes an entry when a session is due
to expire, even if no client is writing.

The state machine reports when it needs a maintenance command (``huton.core.statemachine.Maintenance``), but not how
many commands it needs. If a command leaves a backlog, for example because keys expire faster than they are removed, the
next entry holds several commands.

A budget limits the number of commands. The leader may write one command per ``INTERVAL_NS_MIN`` for free. Further
commands cost *credit*, which the leader earns for each record that callers' writes change. Maintenance thus keeps pace
with the writes that cause it, and leaves at least half of the capacity to callers.
"""

from __future__ import annotations

from typing import Final

from huton.core.raft import Raft
from huton.core.raft.types import Index
from huton.core.replica.admission import Admission
from huton.core.replica.applier import AppliedState
from huton.core.replica.driver_interface import ReplicaConfig
from huton.core.replica.sessions.encoding import NO_SESSION, encode_batch
from huton.core.statemachine import Maintenance, StateMachine

INTERVAL_NS_MIN: Final = 10_000_000
"""The minimum time between two log entries that the leader writes for maintenance, such as key expiry."""

CREDIT_PER_CHANGE: Final = 1
"""The budget for background maintenance, such as key expiry.

Maintenance may change this many records for each record that callers have changed.
"""

COMMANDS_MAX: int = 40
"""Maximum number of commands in one maintenance entry. No request is served while an entry is applied."""

FILL_MAX_WITHOUT_CREDIT: Final = 0.5
FILL_MAX_WITH_CREDIT: Final = 0.75
"""The leader writes no maintenance commands once ``AppliedState.fill_ratio`` reaches this value.

The ratio measures the memory used by changes that are not yet in a checkpoint. Above ``FILL_MAX_WITHOUT_CREDIT``, which
is lower, the leader only writes maintenance commands in proportion to callers' writes. The remaining memory is kept for
callers: their writes stall when memory is full, and checkpointing many removed keys can be slow.
"""

CLUSTER_TIME_SAVE_INTERVAL_NS: Final = 60_000_000_000
"""While something is waiting to expire, an idle leader writes an entry this often.

The entry stores the cluster time, the replicated clock for expiry. This bounds how far that clock falls back if all
members stop.
"""


class LeaderMaintenance:
    """Decides when the leader writes a maintenance entry, and what it contains. One entry is pending at a time.

    Args:
        config: the replica's settings.
        machine: the state machine.
        raft: the Raft core, for its log and cluster time.
        applied: the applied state.
    """

    def __init__(self, config: ReplicaConfig, machine: StateMachine, raft: Raft, applied: AppliedState) -> None:
        self._disk_probe_interval_ns = config.raft.election_timeout_ns
        self._machine = machine if isinstance(machine, Maintenance) else None
        self._raft = raft
        self._applied = applied
        self._written_at = 0
        # The next maintenance entry waits until this index is applied.
        self._wait_index = Index(0)
        # Whether the last entry left more work to do.
        self._has_backlog = False
        # The credit that one more command costs, in records changed by callers.
        self._command_cost = 1
        # The records changed by maintenance, and the credit spent so far.
        self._maintenance_changes = 0
        self._credit_spent = 0

    def on_elected(self) -> None:
        """Note that this node became the leader: maintenance waits until the existing entries are applied."""
        self._wait_index = self._raft.log.last_index

    def deadline(self) -> int | None:
        """Return when to call ``pop_due_entry`` next, or None if no entry is scheduled."""
        due = self._next_due()
        return None if due is None else due[0]

    def is_due_within(self, duration_ns: int) -> bool:
        """Return whether the state machine needs a command at most *duration_ns* after the last applied entry."""
        overlay = self._applied.overlay
        due = None if self._machine is None else self._machine.next_maintenance(overlay)
        return due is not None and due[0] <= overlay.cluster_time + duration_ns

    def pop_due_entry(self, now: int, admission: Admission) -> bytes | None:
        """Return the entry to propose now, if one is due and has room. The caller must then call ``on_proposed``."""
        due = self._next_due()
        if due is None or due[0] > now:
            return None
        _, command, count = due
        self._written_at = now
        commands = admission.admit_maintenance(command, count) if count else []
        if count and not commands:
            return None
        client_changes = self._client_changes()
        self._credit_spent = (
            min(self._credit_spent + len(commands) * self._command_cost, client_changes)
            if self._has_backlog
            else client_changes
        )
        return encode_batch([(NO_SESSION, 0, [(0, each) for each in commands])] if count else [])

    def on_proposed(self) -> None:
        """Record that the Raft core has appended or rejected the entry from ``pop_due_entry``."""
        self._wait_index = self._raft.log.last_index

    def on_applied(self, commands: int, changed: int) -> None:
        """Record that a maintenance entry was applied: it held *commands* commands and modified *changed* records."""
        if self._machine is None or not commands:
            return
        overlay = self._applied.overlay
        due = self._machine.next_maintenance(overlay)
        self._has_backlog = due is not None and due[0] <= overlay.cluster_time
        self._command_cost = max(1, changed // commands // CREDIT_PER_CHANGE)
        self._maintenance_changes += changed

    def _client_changes(self) -> int:
        """Return how many records have been changed by ordinary writes, as opposed to maintenance commands."""
        return self._applied.overlay.change_count - self._maintenance_changes

    def _next_due(self) -> tuple[int, bytes, int] | None:
        """Return the next log entry that the leader must propose for maintenance, or None.

        The result is (due time, command, count). The entry holds the command *count* times: more than once to work off
        a backlog, and not at all if an empty entry is enough.
        """
        if self._raft.log_full:
            return self._disk_probe_due()  # The remaining space is kept for membership changes.
        due, probe = self._due_for_state(), self._disk_probe_due()
        return probe if due is None or (probe is not None and probe[0] < due[0]) else due

    def _disk_probe_due(self) -> tuple[int, bytes, int] | None:
        """Schedule an empty entry if a follower is waiting for entries to be read from the leader's disk.

        Writing the entry tests the disk. The leader must step down if its disk has stalled, but it only detects a stall
        when a write does not complete. A pending write already is such a test. The probe waits for nothing else,
        because committing or applying an earlier entry may require a read too.
        """
        if self._raft.has_pending_write or not self._applied.revisions.is_counted:
            return None
        followers = self._raft.progress.values()
        waits = [progress.reading_since for progress in followers if progress.reading_from is not None]
        return (max(min(waits), self._written_at) + self._disk_probe_interval_ns, b"", 0) if waits else None

    def _due_for_state(self) -> tuple[int, bytes, int] | None:
        """Return the next log entry that state machine maintenance or session expiry needs, or None.

        The result is (due time, command, how many times the entry holds the command).

        If the applied changes have reached their memory limit, the result is an empty entry that tests the disk. The
        leader only notices a stalled disk when a write does not complete, and all other writes are blocked at that
        limit.
        """
        raft, applied = self._raft, self._applied
        is_full = applied.is_full and not applied.may_sweep_while_stalled
        if raft.stepped_at is None or not applied.revisions.is_counted or (raft.disk_full and is_full):
            return None
        if is_full:
            # Probe even if committed entries are waiting to be applied: they are already on disk.
            return self._written_at + self._disk_probe_interval_ns, b"", 0
        if applied.index < self._wait_index:
            return None
        due = None if self._machine is None else self._machine.next_maintenance(applied.overlay)
        clients_due = applied.sessions.next_client_expiry()
        if due is None or (clients_due is not None and clients_due < due[0]):
            return None if clients_due is None else (self._local_time_for(clients_due), b"", 0)
        # On a full disk, checkpoints must stay small.
        count = self._command_budget() if self._has_backlog and not raft.disk_full else 1
        if not count:
            return None
        return self._local_time_for(due[0]), due[1], count

    def _local_time_for(self, cluster_time: int) -> int:
        """Convert *cluster_time*, a due time on the replicated clock, to the local time at which to write the entry."""
        raft = self._raft
        assert raft.stepped_at is not None, "a leader has been stepped at least once"
        cluster_time = min(cluster_time, raft.log.last_cluster_time + CLUSTER_TIME_SAVE_INTERVAL_NS)
        return max(raft.stepped_at + cluster_time - raft.cluster_time, self._written_at + INTERVAL_NS_MIN)

    def _command_budget(self) -> int:
        """Return how many commands the leader may put in its next maintenance entry to work off a backlog."""
        filled = self._applied.fill_ratio
        if filled >= FILL_MAX_WITH_CREDIT:
            return 0
        affordable = (self._client_changes() - self._credit_spent) // self._command_cost
        return min(affordable + 1 if filled < FILL_MAX_WITHOUT_CREDIT else affordable, COMMANDS_MAX)
