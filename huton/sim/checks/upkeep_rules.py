"""The rules for the work that a member starts by itself: checkpoints, compaction and a leader's maintenance entries."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from huton.kv.machine import KeyValueMachine
from huton.raft.effects import Persist
from huton.raft.events import Timeout
from huton.raft.snapshots import LAGGING_RETENTION_FACTOR
from huton.raft.types import COMMAND
from huton.replica import Checkpoint, CheckpointPersisted, Replica, applier, maintenance
from huton.replica.comparison.scan import SCAN_ENTRY
from huton.replica.sessions.encoding import NO_SESSION, decode_commands
from huton.sim.observation.raft_copies import RaftStep
from huton.sim.run_state import RunState
from huton.sim.violation import require

__all__ = ["UpkeepRules"]

UNREACHED_LOG_BYTES: Final = 16 << 20
"""A size that the log of no run reaches."""


class UpkeepRules:
    """Follows one process. ``PacingRules`` applies these rules."""

    def __init__(self, replica: Replica, run_state: RunState) -> None:
        self._replica = replica
        self._run_state = run_state
        self._checkpoint_index = self._counted_index = replica.raft.applied
        self._is_checkpointing = self._was_full = False
        self._changes_max, self._steps_max = applier.FIRST_CHANGES_MAX, applier.FIRST_STEPS_MAX
        # Lower bounds of the bytes and steps that a restart would replay: since the last checkpoint began, and before.
        self._replay = self._sealed_replay = (0, 0)
        self._change_count = 0
        self._maintained_at = self._maintenance_index = 0
        # When the core may last have held back or rejected a maintenance entry.
        self._obstructed_at = 0

    def check(self, step: RaftStep) -> None:
        """Raise ``BrokenStepRule`` if *step* breaks a rule."""
        old, new = step.old, step.new
        if old.restoring is not None and new.restoring is None:
            self._is_checkpointing = self._was_full = False
            self._restart_count(step)
        self._check_checkpoints(step)
        if old.restoring is None and new.restoring is None:
            _check_compaction(step)
            if new.applied > old.applied or new.window_first > old.window_first:
                self._check_window(step)
        if not step.keeps_leading:
            self._maintenance_index = old.last_entry[0] + 1
        elif type(step.input) is Timeout:
            if old.transfer or new.transfer or self._replica.raft.disk_full_members():
                self._obstructed_at = step.now
            if old.transfer is None:
                self._check_maintenance(step)

    def _restart_count(self, step: RaftStep) -> None:
        self._counted_index, self._change_count, self._replay = (
            step.new.applied,
            self._replica.overlay.change_count,
            (0, 0),
        )

    def _check_checkpoints(self, step: RaftStep) -> None:
        replica, event, applied = self._replica, step.input, step.new.applied
        if (
            type(event) is CheckpointPersisted
            and event.snapshot.index == self._checkpoint_index
            and self._is_checkpointing
        ):
            self._is_checkpointing = self._was_full = False
            self._changes_max, self._steps_max = event.changes_max or 1, applier.STEPS_MAX
        require(not self._was_full or applied == step.old.applied, "applying must wait for a checkpoint at the limit")
        for effect in step.effects:
            if type(effect) is Checkpoint:
                require(effect.snapshot.index > self._checkpoint_index, "a checkpoint must have new entries")
                self._checkpoint_index, self._is_checkpointing = effect.snapshot.index, True
                self._sealed_replay = self._replay
                self._restart_count(step)
        if replica.is_applying or step.new.restoring is not None:
            return
        if step.new.disk_full and not self._is_checkpointing:
            require(applied == step.new.checkpoint_index, "a full disk must get a checkpoint at once")
        if applied == self._counted_index:
            return
        overlay, skipped = replica.overlay, bool(self._run_state.initial_state)
        entries = self._run_state.applied_entries[self._counted_index - skipped : applied - skipped]
        size = self._replay[0] + sum([len(entry.data) + applier.ENTRY_BYTES for entry in entries])
        steps = overlay.change_count - self._change_count
        self._counted_index, self._replay = applied, (size, steps)
        if self._is_checkpointing:
            size, steps = size + self._sealed_replay[0], steps + self._sealed_replay[1]
        bytes_max = applier.CHECKPOINT_DIVISOR * replica.config.overlay_bytes_max
        usage = [(overlay.bytes_total, bytes_max), (overlay.changes_total, self._changes_max)]
        usage += [(size, applier.REPLAY_FACTOR * bytes_max), (steps, self._steps_max)]
        for used, limit in usage:
            require(self._is_checkpointing or 4 * used < limit, "a checkpoint must start at a quarter of each limit")
            require(2 * used < limit or not replica.has_checkpoint_headroom(), "half of a limit leaves no headroom")
            self._was_full |= used >= limit

    def _check_window(self, step: RaftStep) -> None:
        """Entries that leave memory too early must be read from the disk again."""
        old, new, config = step.old, step.new, step.state.config
        if new.window_first <= max(old.window_first, new.base_index + 1):
            if not config.window_bytes_max and new.window_first <= new.applied:
                held = step.state.log.cached_entries(new.window_first, new.applied, UNREACHED_LOG_BYTES) or ()
                require(not any(entry.data for entry in held), "applied entries must leave memory at the limit")
        elif config.window_bytes_max >= UNREACHED_LOG_BYTES and old.configuration is new.configuration:
            needed = [fields[0] + 1 for fields in new.peers.values()] if step.keeps_leading else []
            require(new.window_first <= min([new.applied + 1, *needed]), "entries must stay in memory for followers")

    def _check_maintenance(self, step: RaftStep) -> None:
        replica, state, now = self._replica, step.state, step.now
        due = KeyValueMachine().next_maintenance(replica.overlay)
        due_times = [time for time in (due and due[0], replica.sessions.next_client_expiry()) if time is not None]
        waits = [each.reading_since for each in step.old.followers.values() if each.reading_since is not None]
        for index, count in _maintenance_entries(step):
            require(now >= self._maintained_at + maintenance.INTERVAL_NS_MIN, "maintenance must pause between entries")
            require(count <= (1 if state.disk_full else maintenance.COMMANDS_MAX), "maintenance must keep its budget")
            if count or not (self._is_checkpointing or replica.is_applying):  # Otherwise the entry tests the disk.
                require(state.applied >= self._maintenance_index, "maintenance must wait for the earlier entries")
                probe_times = [at - now + state.cluster_time + state.config.election_timeout_ns for at in waits]
                is_due = any(time <= state.cluster_time for time in (*due_times, *probe_times))
                is_due = is_due or now >= self._maintained_at + maintenance.CLUSTER_TIME_SAVE_INTERVAL_NS
                require(is_due, "a maintenance entry must have a reason")
            self._maintained_at, self._maintenance_index = now, index
        is_idle = state.applied == state.log.last_index and not (self._is_checkpointing or state.disk_full)
        if is_idle and replica.revisions.is_counted:
            for time in due_times:
                wait_ns = max(time - state.cluster_time, maintenance.INTERVAL_NS_MIN)
                require((replica.deadline() or 0) <= now + wait_ns, "an idle leader must wake up for maintenance")
            for each in [each for each in state.progress.values() if each.reading_from is not None]:
                since = max(each.reading_since, self._maintained_at, self._obstructed_at)
                require(
                    now < since + state.config.election_timeout_ns, "a leader must test its disk during a long read"
                )
            is_near = due is not None and due[0] - replica.overlay.cluster_time <= state.config.heartbeat_interval_ns
            require(replica.is_maintenance_near() == is_near, "a leader must know of maintenance before its heartbeat")


def _maintenance_entries(step: RaftStep) -> Iterator[tuple[int, int]]:
    """Yield the index and the number of commands of each new entry that belongs to no session."""
    for write in [effect for effect in step.effects if type(effect) is Persist]:
        for index, entry in enumerate(write.entries, write.first_index):
            groups = decode_commands(entry.data) if entry.kind is COMMAND and entry.data != SCAN_ENTRY else None
            if groups is not None and all(group[0] == NO_SESSION for group in groups):
                yield index, sum([len(group[2]) for group in groups])


def _check_compaction(step: RaftStep) -> None:
    """Early compaction makes followers need snapshots, and late compaction fills the disk."""
    old, new, config = step.old, step.new, step.state.config
    dropped, last_index = new.base_index - old.base_index, new.last_entry[0]
    if old.disk_full or new.disk_full:
        if type(step.input) is Timeout:
            require(dropped > 0 or old.base_index == old.checkpoint_index, "a full disk must drop entries at once")
        return
    if not dropped and old.last_entry == new.last_entry:
        return
    writes = [len(effect.entries) for effect in step.effects if type(effect) is Persist and effect.entries]
    require(dropped <= sum([config.compact_entries + 2 * count for count in writes]), "compaction must follow appends")
    if old.role is not new.role or old.configuration is not new.configuration or not writes:
        return
    needed = max([config.log_entries_kept, *[last_index - fields[0] for fields in new.peers.values()]])
    kept = min(needed, LAGGING_RETENTION_FACTOR * config.log_entries_kept)
    if not dropped:
        spare = min(last_index - kept, old.checkpoint_index) - old.base_index
        require(spare < config.compact_entries, "a log must not outgrow its limit")
    elif config.log_bytes_kept >= UNREACHED_LOG_BYTES:
        require(last_index - new.base_index >= kept, "a compaction must keep the newest entries, and a follower's")
        require(dropped >= config.compact_entries, "a compaction must wait for enough entries")
