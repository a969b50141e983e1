"""Check the documented timeouts and bounds whose violation is safe, so that no other check would notice it.

A rule here must hold for any reasonable tuning of the product. Exact thresholds belong in unit tests.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from huton.core.raft.effects import ChangeFinished, Persist
from huton.core.raft.events import ChangeMembers, Timeout
from huton.core.raft.messages import AppendEntries
from huton.core.raft.snapshots import LAGGING_RETENTION_FACTOR
from huton.core.raft.state import RaftState
from huton.core.raft.types import LEADER, MemberRole, RecoveredState, RequestId
from huton.core.replica import (
    Answer,
    Checkpoint,
    CheckpointPersisted,
    Event,
    LocalReadReady,
    Replica,
    Send,
    Submit,
    SubmitReads,
)
from huton.core.replica.watchers import Watchers
from huton.core.wire.forwarding import ForwardWrites
from huton.errors import NoLeader
from huton.sim.base_check import Check
from huton.sim.checks.divergence import PLANTED_KEY
from huton.sim.observation.raft_copies import RaftStep, RaftSteps
from huton.sim.options import Options
from huton.sim.run_state import RunState
from huton.sim.violation import BrokenStepRule, require
from huton.sim.workloads.kv import BUCKET

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


UNREACHED_LOG_BYTES: Final = 16 << 20
"""A size that the log of no run reaches."""


class PacingRules(Check):
    """Timers and requests keep their timeouts, messages and logs keep their limits, and a change wakes its watchers."""

    name = "pacing"
    source = "docs/internals/buffers.md; docs/internals/disk.md"

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        return options.thorough

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._steps = run_state.shared(RaftSteps)
        self._processes: dict[str, _Process] = {}

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        assert member.replica is not None
        self._processes[member.name] = _Process(member.replica, self.world.options)

    def on_step(self, member: SimMember, state: RaftState, event: Event) -> None:
        step = self._steps.current(self.run_state, member.name, state, member.now())
        if state.halted:
            return
        try:
            self._processes[member.name].check(step)
        except BrokenStepRule as rule:
            raise self.violation(f"{step.describe(member.name)}: {rule}") from None


class _Process:
    """Follows the requests, checkpoints and changes of one process."""

    def __init__(self, replica: Replica, options: Options) -> None:
        self._replica = replica
        self._options = options
        self._read_deadlines: dict[RequestId, int] = {}
        self._write_deadlines: dict[RequestId, int] = {}
        self._checkpoint_index = replica.raft.applied
        self._is_checkpointing = False
        # Simulated clients poll, which hides a lost wake-up. This separate watcher does not affect the run.
        interval_ns = replica.config.progress_notify_interval_ns
        self._watchers = Watchers(replica.history, lambda: replica.revision, interval_ns, replica.contact)
        self._watcher = self._watchers.add(BUCKET, b"")

    def check(self, step: RaftStep) -> None:
        self._check_requests(step)
        self._check_checkpoints(step)
        _check_compaction(step)
        _check_message_sizes(step)
        if self._options.workload.watchers:
            self._check_watcher(step)
        if step.is_first or step.was_suspended:
            return
        if type(step.input) is Timeout:
            _check_timers(step, self._replica.deadline())
        elif type(step.input) is ChangeMembers and step.keeps_leading:
            _check_change(step, step.input)

    def _check_requests(self, step: RaftStep) -> None:
        event, reads, writes = step.input, self._read_deadlines, self._write_deadlines
        expires_at = step.now + self._options.request_timeout_ns
        if type(event) is SubmitReads:
            reads.update(dict.fromkeys(event.requests, expires_at))
        elif type(event) is Submit and step.state.peers:  # A sole member's step is recorded only after its sync.
            writes.update({id: expires_at for id, command in event.requests if type(command) is bytes})
        for effect in step.effects:
            if type(effect) is LocalReadReady:
                reads.pop(effect.id, 0)
            elif type(effect) is Answer:
                deadline = reads.pop(effect.id, 0) or writes.pop(effect.id, 0)
                if type(event) is Timeout and type(effect.result) is NoLeader:
                    require(step.now >= deadline, "a request must not fail before its timeout")
        if reads and type(event) is Timeout and not self._options.long_commands:  # Those extend the timeouts.
            first = min(reads.values())
            require(step.now < first and (self._replica.deadline() or 0) <= first, "a read must time out")

    def _check_checkpoints(self, step: RaftStep) -> None:
        event, new = step.input, step.new
        is_restored = step.old.restoring is not None and new.restoring is None
        if is_restored or (type(event) is CheckpointPersisted and event.snapshot.index == self._checkpoint_index):
            self._is_checkpointing = False
        for effect in step.effects:
            if type(effect) is Checkpoint:
                # The fault ``diverge`` changes the state without an entry.
                is_new = effect.snapshot.index > self._checkpoint_index or PLANTED_KEY in dict(effect.changes)
                require(is_new, "a checkpoint must have new entries")
                self._checkpoint_index, self._is_checkpointing = effect.snapshot.index, True
        if new.disk_full and new.restoring is None and not (self._is_checkpointing or self._replica.is_applying):
            require(new.applied == new.checkpoint_index, "a full disk must get a checkpoint at once")

    def _check_watcher(self, step: RaftStep) -> None:
        watchers, watcher = self._watchers, self._watcher
        watchers.dispatch(step.now)
        if watcher.consume_wakeup():
            watcher.reset()
        require(not (watcher.has_more or watcher.compacted), "a change must wake its watcher")
        if type(step.input) is Timeout:
            first, last = self._replica.history.compacted_revision, self._replica.revision
            for since in (first - 1, first, last, last + 1):
                resumed = watchers.add(BUCKET, b"", since)
                require(resumed.compacted != (since in range(first, last + 1)), "a watch resumes within the history")
                watchers.remove(resumed)


def _check_timers(step: RaftStep, wakeup: int | None) -> None:
    old, new, state = step.old, step.new, step.state
    if old.role is not LEADER and step.now < old.election_deadline:
        require((old.role, old.term) == (new.role, new.term), "a member must not campaign before its timeout")
    timers = [state.election_deadline]
    if new.role is LEADER:
        timers = [state.heartbeat_deadline, state.quorum_deadline]
        timers += [each.deadline for each in (state.transfer, state.pending_change) if each is not None]
    require(step.now < min(timers), "a timer must act when it is due")
    require(wakeup is not None and wakeup <= min(timers), "a member must wake up for its first timer")


def _check_change(step: RaftStep, request: ChangeMembers) -> None:
    if any(type(each) is ChangeFinished and each.id == request.id and each.reason is not None for each in step.effects):
        return
    before, after, pending = step.old.configuration, step.new.configuration, step.state.pending_change
    if pending is not None and pending.id == request.id:
        after = pending.new
        wait_ns = pending.deadline - step.now
        require(wait_ns <= step.state.config.election_timeout_ns, "a change must not wait long for its quorums")
    members = {member.id: member for member in before.members if member.id not in request.remove}
    for put in request.put:
        if put.part is not MemberRole.JOINING or put.id not in before.voters:
            members[put.id] = put
    require(members == {member.id: member for member in after.members}, "a change must have the requested effect")
    require(request.ban or after.banned == before.banned, "only a request may ban a member")


def _check_message_sizes(step: RaftStep) -> None:
    for message in [effect.message for effect in step.effects if type(effect) is Send]:
        sizes: list[int] = []
        if type(message) is AppendEntries:
            sizes = [len(entry.data) for entry in message.entries]
        elif type(message) is ForwardWrites:
            sizes = [len(data) for _, data in message.requests]
        require(len(sizes) < 2 or sum(sizes) <= step.state.config.append_bytes_max, "a message must keep its limit")


def _check_compaction(step: RaftStep) -> None:
    """Early compaction makes followers need snapshots, and late compaction fills the disk."""
    old, new, config = step.old, step.new, step.state.config
    if old.restoring is not None or new.restoring is not None:
        return
    is_compacted, last_index = new.base_index > old.base_index, new.last_entry[0]
    if old.disk_full or new.disk_full:
        if type(step.input) is Timeout:
            require(is_compacted or old.base_index == old.checkpoint_index, "a full disk must drop entries at once")
    elif is_compacted:
        is_kept = last_index - new.base_index >= config.log_entries_kept
        require(is_kept or config.log_bytes_kept < UNREACHED_LOG_BYTES, "a compaction must keep the newest entries")
    elif old.last_entry != new.last_entry and any(type(each) is Persist and each.entries for each in step.effects):
        droppable = min(last_index - LAGGING_RETENTION_FACTOR * config.log_entries_kept, old.checkpoint_index)
        require(droppable - new.base_index < config.compact_entries, "a log must not outgrow its limit")
