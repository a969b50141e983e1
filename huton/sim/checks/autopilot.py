"""Check autopilot's decisions against the messages that the leader has received, and that it finishes its work."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from huton.raft.events import ChangeMembers, PeerRestarted, PeerUnreachable, Timeout
from huton.raft.messages import AppendEntriesReply, PreVoteReply
from huton.raft.state import RaftState
from huton.raft.types import Configuration, Index, NodeId, RecoveredState, Role, Term
from huton.replica import PeerReachable, PrepareStop, Receive, Send
from huton.sim.checks.base import Check
from huton.sim.consistency.history import Operation
from huton.sim.run_state import RunState
from huton.wire import PeerMessage
from huton.wire.autopilot import Phase, PhaseApproved, PhaseReport

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember

__all__ = ["AutopilotFinishes", "AutopilotRules"]

REPLACE_AFTER_TIMEOUTS: Final = 5
"""The documented silence, in election timeouts, before a voter is replaced."""


class AutopilotRules(Check):
    """Autopilot keeps the number of voters, acts only on silent or stopping members, and approves nothing early."""

    name = "autopilot"
    source = "docs/membership.md"
    sent_types = (PhaseApproved, PreVoteReply)
    received_types = (AppendEntriesReply, PhaseReport)
    event_types = (Timeout, ChangeMembers, PeerRestarted, PrepareStop, PeerReachable, PeerUnreachable)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # What the leader of each term has received from each member.
        self._replied_at: dict[tuple[Term, NodeId], int] = {}
        self._reports: dict[tuple[Term, NodeId], PhaseReport] = {}
        self._ever_stopped: dict[NodeId, None] = {}
        self._connected: dict[NodeId, dict[NodeId, None]] = {}
        # The nodes that were lost when each node first started.
        self._lost_before: dict[NodeId, list[NodeId]] = {}
        # The entries in which an operator removed a member.
        self._bans: dict[tuple[Index, Term], tuple[NodeId, ...]] = {}

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        ids = self.world.ids
        self._connected[ids[member.name]] = {}
        lost = [ids[name] for name, node in self.world.members.items() if node.lost_reason and node.incarnation]
        self._lost_before.setdefault(ids[member.name], lost)

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        message, key, progress = event.message, (state.current_term, event.sender), state.progress.get(event.sender)
        if progress is None:
            return
        if isinstance(message, PhaseReport):
            known = self._reports.get(key)
            if known is None or known.epoch != message.epoch or known.phase < message.phase:
                self._reports[key] = message
        elif progress.last_contact_at == state.cluster_time:
            self._replied_at[key] = state.cluster_time

    def on_event(
        self,
        member: SimMember,
        state: RaftState,
        event: Timeout | ChangeMembers | PeerRestarted | PrepareStop | PeerReachable | PeerUnreachable,
    ) -> None:
        if isinstance(event, PrepareStop):
            self._ever_stopped[state.id] = None
        elif isinstance(event, PeerReachable):
            self._connected[state.id][event.peer] = None
        elif isinstance(event, PeerUnreachable):
            self._connected[state.id].pop(event.peer, None)
        elif state.role is not Role.LEADER:
            return
        elif isinstance(event, PeerRestarted):
            self._reports.pop((state.current_term, event.peer), None)
        elif isinstance(event, ChangeMembers):
            if event.ban and state.log.last_cluster_time == state.cluster_time:
                self._bans.setdefault((state.log.last_index, state.current_term), event.remove)
        else:
            new = state.configuration if state.pending_change is None else state.pending_change.new
            is_new = new.decisions and new.decisions[-1].stamp == state.cluster_time
            if is_new and state.log.term_at(state.commit_index) == state.current_term:
                for problem in self._decision_problems(state, state.log.configurations.at(state.commit_index), new):
                    raise self.violation(f"{member.name} {problem}")

    def _decision_problems(self, state: RaftState, old: Configuration, new: Configuration) -> Iterator[str]:
        options, names = self.world.options, self.world.names
        if not len(old.voters) <= len(new.voters) <= max(len(old.voters), options.expect):
            yield f"goes from {len(old.voters)} to {len(new.voters)} voters, although {options.expect} are expected"
        if len(old.voters) < len(new.voters) == len(new.members) == 2 < options.expect:
            yield "adds a second voter without a third member"
        for id in [member.id for member in old.members]:
            # A broken connection counts as one election timeout of silence.
            replied_at = self._replied_at.get((state.current_term, id), 0) - options.election_timeout_ns
            silent_ns = 0 if id == state.id else state.cluster_time - replied_at
            if all(member.id != id for member in new.members):
                if id in old.voters or silent_ns < options.remove_after_ns:
                    yield f"removes {names[id]}, which is a voter or has replied recently"
            elif id in old.voters and id not in new.voters:
                if id not in self._ever_stopped and silent_ns < REPLACE_AFTER_TIMEOUTS * options.election_timeout_ns:
                    yield f"demotes {names[id]}, which has replied recently and is not stopping"
            elif id in new.voters and id not in old.voters and not self._is_available(state, id):
                yield f"promotes {names[id]}, which is silent or stopping"

    def _is_available(self, state: RaftState, id: NodeId) -> bool:
        return state.progress[id].data_version > 0 and self._is_eligible(state, id, 1)

    def _may_become_available(self, state: RaftState, id: NodeId) -> bool:
        return id in self._connected[state.id] and self._is_eligible(state, id, REPLACE_AFTER_TIMEOUTS)

    def _is_eligible(self, state: RaftState, id: NodeId, timeouts: int) -> bool:
        """Return whether *id* may vote, and has been silent for fewer than this many election *timeouts*."""
        report, progress = self._reports.get((state.current_term, id)), state.progress[id]
        return (
            report is not None
            and report.phase < Phase.STOPPING
            and state.cluster_time - progress.last_contact_at < timeouts * self.world.options.election_timeout_ns
            and not (progress.disk_full or state.disk_full)
        )

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        assert member.replica is not None
        message, name = send.message, self.world.names[send.to]
        if isinstance(message, PhaseApproved):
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
            if not state.progress[id].match_index:
                yield "that member has no data yet"
            if id not in voters and self._is_available(state, id):
                for lost in self._lost_before[id]:
                    if lost in voters:
                        yield f"the deleted {names[lost]} is still a voter"
        elif id in voters:
            for peer in state.progress:
                if peer not in voters and (self._is_available(state, peer) or self._may_become_available(state, peer)):
                    yield f"{names[peer]} could take its vote"
        elif id in (state.configuration if state.pending_change is None else state.pending_change.new).voters:
            yield "is promoting it"


class AutopilotFinishes(Check):
    """Deployments never lose the quorum. After the faults, all members become ready, and the deleted ones are gone."""

    name = "autopilot-finishes"
    source = "docs/membership.md"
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
        if len(voters) < world.options.expect <= len(nodes):
            yield f"only {len(voters)} of {len(nodes)} members vote"
