"""Check the parts of a member's state that clients cannot read: sessions, counters, configuration and indexes.

A bug in these parts harms a client only after further faults, such as a retry that follows a restart. The checks here
fail in the step that produces the wrong state.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from huton.core.bootstrap.force_new_cluster import apply_all_entries
from huton.core.kv.record_families import audit_state
from huton.core.kv.timeline import TIMELINES_SINCE
from huton.core.raft.state import RaftState
from huton.core.raft.types import Entry, Index, NodeId, RaftConfig, RecoveredState, Snapshot, Term
from huton.core.replica import CheckpointPersisted, ReplicaConfig, SnapshotPersisted
from huton.core.replica.applier import AppliedState
from huton.core.replica.revisions import Revisions
from huton.core.replica.sessions.table import SessionTable
from huton.core.statemachine import StateReader
from huton.core.storage.interface import LiveState
from huton.core.storage.memory import MemoryState
from huton.sim.base_check import Check
from huton.sim.checks.retries import ClientSessionRules, RetryRules
from huton.sim.checks.state_machine import SnapshotEqualsReplay
from huton.sim.run_state import RunState
from huton.sim.violation import BrokenStepRule, Violation

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


CHECKPOINT_SAMPLE: Final = 8
"""One in this many checkpoints is read back. Some runs write a checkpoint for almost every entry."""

Summary = dict[str, object]
"""The parts of a state, by a name that a failure message can use."""


class WholeStateEqualsReplay(Check):
    """A member's sessions, revision, data version, cluster time and configuration equal those of a reference replay.

    The replay applies each committed entry once, and never restarts or writes a checkpoint. The check compares it with
    the state after each start and each snapshot, with some of the checkpoints, and periodically with all members.
    """

    name = "snapshot-equals-replay"
    source = "Raft paper §7; Raft thesis §6.3"
    event_types = (SnapshotPersisted, CheckpointPersisted)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        options = world.options
        self._config = ReplicaConfig(
            raft=RaftConfig(id=NodeId("replay")),
            session_idle_ns=options.session_idle_ns,
            sessions_max=options.sessions_max,
            clients_idle_ns=options.session_idle_ns,
            clients_max=options.sessions_max,
            history_bytes_max=0,
        )
        self._first_index = len(run_state.cluster_times)
        self._replay: AppliedState | None = None
        # The replay's state at each index from ``_first_index`` on.
        self._summaries: list[Summary] = []
        self._checkpoints = 0
        self._client_sessions = ClientSessionRules(options)

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        self._compare_process(member, "starts with")

    def on_event(self, member: SimMember, state: RaftState, event: Any) -> None:
        if type(event) is SnapshotPersisted:
            self._compare_process(member, "continues after a snapshot with")
            return
        self._checkpoints += 1
        if self._checkpoints % CHECKPOINT_SAMPLE == 0 and not member.storage.is_damaged:
            self._compare_checkpoint(member)

    def on_full_check(self, members: Sequence[SimMember]) -> None:
        for member in members:
            self._compare_process(member, "has")

    def compare_restored(self, subject: str, state: AppliedState) -> None:
        """Check a *state* that belongs to no member."""
        self._compare(subject, state.index, _summarize(state.sessions, state.revisions, state.overlay.cluster_time))

    def _compare_process(self, member: SimMember, verb: str) -> None:
        replica = member.replica
        if replica is not None and not replica.is_applying:
            state = replica.raft.state
            found = _summarize(replica.sessions, replica.revisions, replica.state.cluster_time)
            # While a snapshot is being written, it has replaced the log but not yet the state.
            if state.restoring is None:
                found["configuration"] = state.log.configurations.at(state.applied)
            self._compare(f"{member.name} {verb}", state.applied, found)

    def _compare_checkpoint(self, member: SimMember) -> None:
        """Compare what a restart would load from the checkpoint that *member* has just written."""
        checkpoint, state = member.storage.durable_contents().checkpoint, member.storage.state()
        loaded = self._load(checkpoint, state)
        found = _summarize(loaded.sessions, loaded.revisions, checkpoint.stamp)
        found["configuration"] = checkpoint.configuration
        self._compare(f"{member.name} writes a checkpoint with", checkpoint.index, found)
        data = self.world.checks.find(SnapshotEqualsReplay)
        if data is not None:
            data.compare(member, checkpoint.index, state, "wrote")

    def _load(self, checkpoint: Snapshot, state: LiveState) -> AppliedState:
        return apply_all_entries(self._config, checkpoint, state, ())

    def _compare(self, subject: str, index: int, found: Summary) -> None:
        # A member that applies new entries in this step is compared at the next opportunity.
        if not self._first_index <= index <= self._first_index + len(self.run_state.applied_entries):
            return
        expected = self._summary_at(index)
        found.setdefault("configuration", expected["configuration"])
        for part in (*expected, *found):
            if found.get(part) != expected.get(part):
                raise self.violation(
                    f"{subject} the {part} {found.get(part)} at entry {index}, but a replay of the log gives "
                    f"{expected.get(part)}"
                )

    def _summary_at(self, index: int) -> Summary:
        run_state, summaries = self.run_state, self._summaries
        replay = self._replay
        if replay is None:
            first = Snapshot(Index(self._first_index), Term(1), 0, run_state.initial_configuration)
            replay = self._replay = self._load(first, MemoryState(dict(run_state.initial_state)))
        while self._first_index + len(summaries) <= index:
            position = Index(self._first_index + len(summaries))
            configuration = run_state.committed_configuration_at(position)
            if summaries:
                entry = run_state.applied_entries[len(summaries) - 1]
                replay.apply(position, entry)
                if self.world.options.thorough:
                    self._check_client_sessions(position, entry, replay.sessions)
                replay.revisions.change_version(position, configuration.version)
            summaries.append(_summarize(replay.sessions, replay.revisions, replay.overlay.cluster_time))
            summaries[-1]["configuration"] = configuration
        return summaries[index - self._first_index]

    def _check_client_sessions(self, index: Index, entry: Entry, sessions: SessionTable) -> None:
        """The replay runs the production code, so its sessions need a check of their own."""
        try:
            self._client_sessions.follow(entry, sessions)
        except BrokenStepRule as rule:
            raise Violation(RetryRules.name, f"at entry {index}: {rule}", RetryRules) from None


def _summarize(sessions: SessionTable, revisions: Revisions, cluster_time: int) -> Summary:
    summary: Summary = {
        "data version": revisions.version,
        "revision counter": revisions.last if revisions.is_counted else None,
        "last write": revisions.last_write if revisions.version >= TIMELINES_SINCE else None,
        "cluster time": cluster_time,
        "order of client sessions by last use": [session.used_at for session in sessions.client_sessions.values()],
    }
    for id, session in (*sessions.member_sessions.items(), *sessions.client_sessions.items()):
        numbers = (session.used_at, session.last_sequence, session.acked_below, session.long_bytes)
        summary[f"session {id}"] = (*numbers, list(session.results.items()))
    return summary


class IndexesMatchData(Check):
    """The key counts, the expiry index and the trees describe exactly the stored records, and no record is leaked."""

    name = "indexes-match"
    source = "huton/core/kv/record_families.py"

    def on_snapshot_restore(self, member: SimMember, snapshot: Snapshot, state: StateReader) -> None:
        self._audit(member, state)

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        self._audit(member, member.storage.state())

    def on_full_check(self, members: Sequence[SimMember]) -> None:
        for member in members:
            if member.replica is not None:
                self._audit(member, member.replica.state)

    def _audit(self, member: SimMember, state: StateReader) -> None:
        for problem in audit_state(state):
            raise self.violation(f"on {member.name}, {problem}")
