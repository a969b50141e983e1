"""Check autopilot against its documented rules, and that it finishes its work.

The checks use neither the policy, nor its view of the members, nor the leader's record of their progress. They watch
the messages of each leader, and take settings, connections, disks and deletions from the simulated world.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from huton.core.raft.events import (
    ChangeMembers,
    DiskSpaceChanged,
    PeerRestarted,
    PeerUnreachable,
    PersistDeferred,
    Timeout,
)
from huton.core.raft.messages import AppendEntries, AppendEntriesReply, PreVoteReply
from huton.core.raft.state import RaftState
from huton.core.raft.types import Configuration, Index, NodeId, RecoveredState, Role, Snapshot, Term
from huton.core.replica import Event, PeerReachable, PrepareStop, Receive, Send
from huton.core.statemachine import StateReader
from huton.core.wire.autopilot import Phase, PhaseApproved, PhaseReport
from huton.core.wire.forwarding import PeerMessage
from huton.sim.base_check import Check
from huton.sim.consistency.history import Operation
from huton.sim.run_state import RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


REPLACE_AFTER_TIMEOUTS: Final = 5
"""The documented silence, in election timeouts, before a voter is replaced."""


class AutopilotRules(Check):
    """Autopilot has a documented reason for each change, and approves no start or stop early."""

    name = "autopilot"
    source = "docs/operate/cluster.md"
    sent_types = (AppendEntries, PhaseApproved, PreVoteReply)
    received_types = (AppendEntriesReply, PhaseReport, PhaseApproved)
    event_types = (
        *(Timeout, ChangeMembers, PeerRestarted, PrepareStop, PeerReachable, PeerUnreachable),
        *(DiskSpaceChanged, PersistDeferred),
    )

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # What the leader of each term has received from each member.
        self._replied_at: dict[tuple[Term, NodeId], int] = {}
        self._said_full: dict[tuple[Term, NodeId], bool] = {}
        self._reports: dict[tuple[Term, NodeId], PhaseReport] = {}
        # The commit index of that leader when the report arrived.
        self._committed_at_report: dict[tuple[Term, NodeId], Index] = {}
        # Since when that leader may count each member as silent.
        self._silent_since: dict[tuple[Term, NodeId], int] = {}
        # The last heartbeat round that it has sent to each member, and the last one that an earlier process may echo.
        self._round_sent: dict[tuple[Term, NodeId], int] = {}
        self._stale_round: dict[tuple[Term, NodeId], int] = {}
        # What the simulated disk has last told each running process.
        self._is_disk_full: dict[NodeId, bool] = {}
        # The setting of each process, by its node and its epoch.
        self._expects: dict[tuple[NodeId, int], int] = {}
        self._ever_stopped: dict[NodeId, None] = {}
        self._ever_full: dict[NodeId, None] = {}
        self._connected: dict[NodeId, dict[NodeId, None]] = {}
        # The processes that are not ready yet, with the index of the last snapshot that they have installed, or 0.
        self._starting: dict[NodeId, int] = {}
        # The nodes that were lost when each node first started.
        self._lost_before: dict[NodeId, list[NodeId]] = {}
        # The entries in which an operator removed a member.
        self._bans: dict[tuple[Index, Term], tuple[NodeId, ...]] = {}

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        ids, id = self.world.ids, self.world.ids[member.name]
        self._connected[id], self._starting[id], self._expects[id, member.incarnation] = {}, 0, member.expect
        self._is_disk_full[id] = False
        lost = [ids[name] for name, node in self.world.members.items() if node.lost_reason and node.incarnation]
        self._lost_before.setdefault(id, lost)

    def on_snapshot_restore(self, member: SimMember, snapshot: Snapshot, state: StateReader) -> None:
        if self.world.ids[member.name] in self._starting:
            self._starting[self.world.ids[member.name]] = snapshot.index

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        message, key = event.message, (state.current_term, event.sender)
        self._check_readiness(member, state)
        if state.role is not Role.LEADER or key not in self._round_sent:
            return
        if isinstance(message, PhaseReport):
            known = self._reports.get(key)
            if known is None or known.epoch != message.epoch or known.phase < message.phase:
                self._reports[key], self._committed_at_report[key] = message, state.commit_index
        elif isinstance(message, AppendEntriesReply) and message.term == key[0]:
            if message.full and event.sender not in self._ever_full:
                raise self.violation(f"{self.world.names[event.sender]} reports a full disk, but has space")
            if message.round > self._stale_round.get(key, -1):
                self._replied_at[key] = self._silent_since[key] = state.cluster_time
                self._said_full[key] = message.full

    def on_event(self, member: SimMember, state: RaftState, event: Event) -> None:
        if isinstance(event, DiskSpaceChanged | PersistDeferred):
            self._is_disk_full[state.id] = isinstance(event, PersistDeferred) or not event.has_space
            self._ever_full[state.id] = None
        elif isinstance(event, PrepareStop):
            self._ever_stopped[state.id] = None
            self._starting.pop(state.id, None)
        self._check_readiness(member, state)
        if isinstance(event, PeerReachable):
            self._connected[state.id][event.peer] = None
        elif isinstance(event, PeerUnreachable):
            self._connected[state.id].pop(event.peer, None)
            if state.role is Role.LEADER and (key := (state.current_term, event.peer)) in self._silent_since:
                timeout_ago = state.cluster_time - self.world.options.election_timeout_ns
                self._silent_since[key] = min(self._silent_since[key], timeout_ago)
        elif state.role is not Role.LEADER:
            return
        elif isinstance(event, PeerRestarted):
            key = state.current_term, event.peer
            self._reports.pop(key, None)
            self._said_full.pop(key, None)
            self._silent_since[key] = state.cluster_time
        elif isinstance(event, ChangeMembers):
            if event.ban and state.log.last_cluster_time == state.cluster_time:
                self._bans.setdefault((state.log.last_index, state.current_term), event.remove)
        elif isinstance(event, Timeout):
            new = state.configuration if state.pending_change is None else state.pending_change.new
            is_new = new.decisions and new.decisions[-1].stamp == state.cluster_time
            if is_new and state.log.term_at(state.commit_index) == state.current_term:
                for problem in self._decision_problems(state, state.log.configurations.at(state.commit_index), new):
                    raise self.violation(f"{member.name} {problem}")

    # ------------------------------------------------------------------ decisions

    def _decision_problems(self, state: RaftState, old: Configuration, new: Configuration) -> Iterator[str]:
        options, names = self.world.options, self.world.names
        before, after = len(old.voters), len(new.voters)
        settings = {member.id: self._expect_of(state, member.id) for member in old.members}
        if after > before and after > max(settings.values()):
            yield f"goes to {after} voters, although no member expects that many"
        if before < after == len(new.members) == 2 < min(filter(None, settings.values())):
            yield "adds a second voter without a third member"
        for id, expect in settings.items():
            is_leaving = self._is_leaving(state, id)
            if after < before and not is_leaving and not 0 < expect <= after:
                yield f"goes to {after} voters, although {names[id]} may expect more"
            if all(member.id != id for member in new.members):
                if id in old.voters or not self._is_silent(
                    state, id, options.remove_after_ns // options.election_timeout_ns
                ):
                    yield f"removes {names[id]}, which is a voter or has replied recently"
            elif id in old.voters and id not in new.voters:
                if after == before and not (is_leaving or self._is_full(state, id)):
                    yield f"demotes {names[id]}, which has replied recently, has disk space and is not stopping"
                gone = [each for each in new.voters if self._is_surely_silent(state, each)]
                if after < before and gone and id in self._connected[state.id] and not self._is_silent(state, id, 2):
                    yield f"demotes {names[id]}, but keeps the silent {names[gone[0]]}"
            elif id in new.voters and id not in old.voters:
                if not self._is_eligible(state, id, 1) or (state.current_term, id) not in self._said_full:
                    yield f"promotes {names[id]}, which is silent or stopping"
                if all(each in new.voters or not self._is_leaving(state, each) for each in old.voters):
                    for lost in self._lost_before[id]:
                        if lost in new.voters and self._is_surely_silent(state, lost):
                            yield f"promotes {names[id]}, but keeps the deleted {names[lost]}"
                if self._is_full(state, id) and not self._needs_full_voter(state, old, new):
                    yield f"promotes {names[id]}, which is full, without need"

    def _needs_full_voter(self, state: RaftState, old: Configuration, new: Configuration) -> bool:
        """Return whether the change replaces a voter that has left, or adds one to a cluster that cannot write."""
        for id in old.voters:
            if id not in new.voters:
                return self._is_leaving(state, id)
        return 2 * sum([self._is_full(state, id) for id in old.voters]) >= len(old.voters)

    def _is_leaving(self, state: RaftState, id: NodeId) -> bool:
        return id in self._ever_stopped or self._is_silent(state, id, REPLACE_AFTER_TIMEOUTS)

    def _expect_of(self, state: RaftState, id: NodeId) -> int:
        """Return the setting of the process of *id* that has last reported to the leader, or 0 without a report."""
        if id == state.id:
            return self._expects[id, self.world.members[self.world.names[id]].incarnation]
        report = self._reports.get((state.current_term, id))
        return 0 if report is None else self._expects[id, report.epoch]

    def _is_silent(self, state: RaftState, id: NodeId, timeouts: int) -> bool:
        """Return whether the leader may count *id* as silent. A broken connection adds one election timeout."""
        silent_ns = state.cluster_time - self._replied_at.get((state.current_term, id), 0)
        return id != state.id and silent_ns >= (timeouts - 1) * self.world.options.election_timeout_ns

    def _is_surely_silent(self, state: RaftState, id: NodeId) -> bool:
        silent_ns = state.cluster_time - self._replied_at.get((state.current_term, id), 0)
        return id != state.id and silent_ns >= self.world.options.election_timeout_ns

    def _is_full(self, state: RaftState, id: NodeId) -> bool:
        return self._is_disk_full[id] if id == state.id else self._said_full.get((state.current_term, id), False)

    def _is_eligible(self, state: RaftState, id: NodeId, timeouts: int) -> bool:
        """Return whether *id* may vote, and has been silent for fewer than this many election *timeouts*."""
        key = state.current_term, id
        report = self._reports.get(key)
        return (
            report is not None
            and report.phase < Phase.STOPPING
            and state.cluster_time - self._silent_since[key] < timeouts * self.world.options.election_timeout_ns
        )

    # ------------------------------------------------------------------ approvals

    def _check_readiness(self, member: SimMember, state: RaftState) -> None:
        assert member.replica is not None
        if state.id not in self._starting or member.replica.autopilot.delays_readiness:
            return
        copied_at, scan = self._starting.pop(state.id), member.replica.comparison.scans.get(state.id)
        if copied_at and self.world.compares_states and (scan is None or scan.index <= copied_at):
            raise self.violation(f"{member.name} is ready, but has not compared the state that it has copied")
        if self._is_disk_full[state.id] and not any(
            2 * sum([id in self._ever_full for id in each.voters]) >= len(each.voters)
            for each in (self.run_state.initial_configuration, *self.run_state.configurations.values())
        ):
            raise self.violation(f"{member.name} is ready with a full disk, although most voters have space")

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        assert member.replica is not None
        message, name = send.message, self.world.names[send.to]
        if isinstance(message, AppendEntries):
            key, event = (message.term, send.to), self.run_state.event
            if isinstance(event, PeerRestarted) and event.peer == send.to:
                self._stale_round[key] = self._round_sent.get(key, -1)
            self._round_sent[key] = message.round
            self._silent_since.setdefault(key, message.stamp)
        elif isinstance(message, PhaseApproved) and message.phase is not Phase.STARTING:
            for problem in self._approval_problems(member.replica.raft.state, send.to, message.phase):
                raise self.violation(f"{member.name} allows {name} to be {message.phase.name.lower()}, but {problem}")
        elif isinstance(message, PreVoteReply) and message.removed_at:
            is_banned = self._is_banned(send.to, message.removed_at)
            if message.may_rejoin == is_banned:
                remover = "an operator" if is_banned else "autopilot"
                raise self.violation(f"{member.name} does not tell {name} that {remover} removed it")

    def _is_banned(self, id: NodeId, committed: Index) -> bool:
        for (index, term), ids in self._bans.items():
            if id in ids and index <= committed and self.run_state.committed_terms[index - 1] == term:
                before, after = [self.run_state.committed_configuration_at(at) for at in (index - 1, index)]
                if before.decisions == after.decisions and len(after.members) < len(before.members):
                    return True
        return False

    def _approval_problems(self, state: RaftState, id: NodeId, phase: Phase) -> Iterator[str]:
        names, voters = self.world.names, state.log.configurations.at(state.commit_index).voters
        if phase is Phase.RUNNING:
            needed = max(self._committed_at_report.get((state.current_term, id), 0), 1)
            if self.world.members[names[id]].storage.durable_last_index < needed:
                yield f"the disk of that member lacks entry {needed}"
            if id not in voters and self._is_eligible(state, id, 1):
                for lost in self._lost_before[id]:
                    if lost in voters:
                        yield f"the deleted {names[lost]} is still a voter"
        elif id in voters:
            for peer in [each.id for each in state.configuration.members]:
                timeouts = REPLACE_AFTER_TIMEOUTS if peer in self._connected[state.id] else 0
                if peer not in voters and self._is_eligible(state, peer, timeouts):
                    yield f"{names[peer]} could take its vote"
        elif id in (state.configuration if state.pending_change is None else state.pending_change.new).voters:
            yield "is promoting it"


class AutopilotFinishes(Check):
    """Deployments never lose the quorum. After the faults, all members become ready, and the deleted ones are gone."""

    name = "autopilot-finishes"
    source = "docs/operate/cluster.md"
    liveness = True

    def pending_work(self) -> str:
        return next(self._problems(), "")

    def on_run_end(self, history: Sequence[Operation]) -> None:
        for problem in self._problems():
            raise self.violation(problem)

    def _problems(self) -> Iterator[str]:
        world, configuration = self.world, self.run_state.possible_configurations()[0]
        voters = [world.names[id] for id in configuration.voters]
        if world.quorum_lost:
            yield f"the fleet waited for readiness, but deleted too many of the voters {', '.join(voters)}"
        nodes = [world.members[world.names[member.id]] for member in configuration.members]
        learners = [node for node in nodes if node.name not in voters]
        for node in nodes:
            if node.lost_reason and learners:
                yield f"{node.name} is still a {'voter' if node.name in voters else 'member'}, but {node.lost_reason}"
            if node.replica is not None and node.replica.autopilot.delays_readiness:
                yield f"{node.name} is not ready"
        running = [node.replica.config.autopilot for node in nodes if node.replica is not None]
        expect = max([settings.expect for settings in running if settings is not None], default=0)
        if len(voters) != expect <= len(nodes):
            yield f"{len(voters)} of {len(nodes)} members vote, but {expect} are expected"
