"""Check the invariants of a member's Raft state after every step.

A stale field harms a client only if further faults follow. These rules fail in the step that leaves it behind.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import combinations
from typing import TYPE_CHECKING

from huton.core.raft.effects import PersistSnapshot
from huton.core.raft.messages import AppendEntries, PreVote, TimeoutNow
from huton.core.raft.quorum import acknowledged_by_majority, vote_result
from huton.core.raft.state import RaftState
from huton.core.raft.types import LEADER, Configuration, Index, Role
from huton.core.replica import Checkpoint, Event, Send
from huton.sim.base_check import Check
from huton.sim.options import Options
from huton.sim.reference_quorum import is_quorum, voter_sets
from huton.sim.run_state import RunState
from huton.sim.violation import BrokenStepRule, require

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class RaftStateRules(Check):
    """A member's Raft state fits its role, its disk and its configuration, and its messages describe its log."""

    name = "raft-state"
    source = "huton/core/raft/state.py"

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        return options.thorough

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._configurations: dict[str, Configuration] = {}
        self._log_bounds: dict[str, tuple[int, int, int, int]] = {}

    def on_step(self, member: SimMember, state: RaftState, event: Event) -> None:
        try:
            if state.role is LEADER:
                _check_leader(state)
            else:
                _check_other_roles(state)
            if not state.halted:
                _check_disk(member, state)
            self._check_configuration(member, state)
            for effect in self.run_state.effects:
                if type(effect) is Send:
                    _check_message(state, effect.to, effect.message)
                elif type(effect) is Checkpoint and not _precedes_snapshot(effect, self.run_state.effects):
                    index, term = effect.snapshot.index, effect.snapshot.term
                    require(state.restoring is None, "no checkpoint may start while a snapshot is restored")
                    require(state.log.term_at(index) == term, "a checkpoint must have the term of its last entry")
        except BrokenStepRule as rule:
            raise self.violation(f"{member.name}, {state.role.value} in term {state.current_term}: {rule}") from None

    def _check_configuration(self, member: SimMember, state: RaftState) -> None:
        log = state.log
        bounds = member.incarnation, log.base_index, log.last_index, log.last_term
        if self.run_state.configurations and self._log_bounds.get(member.name) != bounds:
            self._log_bounds[member.name] = bounds
            for index in (log.base_index, state.commit_index, log.last_index):
                expected = self.run_state.configuration_at(state, index)
                require(log.configurations.at(index) == expected, "each entry must have the configuration of the log")
        if self._configurations.get(member.name) is not state.configuration:
            self._configurations[member.name] = state.configuration
            _check_quorums(state)


def _precedes_snapshot(checkpoint: Checkpoint, effects: Sequence[object]) -> bool:
    """Return whether *checkpoint* began before this step's snapshot, as one that was requested between steps does."""
    return any(type(effect) is PersistSnapshot for effect in effects[effects.index(checkpoint) :])


def _check_leader(state: RaftState) -> None:
    log = state.log
    require(state.leader == state.voted_for == state.id, "a leader must have voted for itself")
    require(log.last_term == state.current_term, "a leader's log must end in its term")
    require(state.cluster_time >= log.last_cluster_time, "a leader's time must not be behind its log")
    require(state.announced_durable_index <= state.durability.index, "only durable entries may be announced")
    require(tuple(state.progress) == state.peers, "a leader must track exactly the other members")
    for progress in state.progress.values():
        require(progress.match_index < progress.next_index, "a match index must be below the next index")
        require(progress.next_index <= log.last_index + 1, "a next index must not be beyond the log")
        require(progress.round_acknowledged <= state.round, "only rounds that have started can be confirmed")
    if state.proposals:
        require(state.proposals[0].index > state.commit_index, "a committed proposal must be answered")
    if state.reads_waiting and not state.read_rounds:
        require(log.term_at(state.commit_index) != state.current_term, "waiting reads must start a round")


def _check_other_roles(state: RaftState) -> None:
    require(state.leader != state.id, "only a leader may name itself as the leader")
    require(not (state.progress or state.proposals or state.uncommitted_bytes), "only a leader may track replication")
    require(not (state.reads_waiting or state.read_rounds), "only a leader may hold reads")
    require(not (state.durable_subscribers or state.announced_durable_index), "only a leader may announce entries")
    require(state.transfer is None, "only a leader may have a leadership transfer")
    require(state.pending_change is None and state.change_request is None, "only a leader may hold a change")
    require(state.matched <= state.log.last_index, "only entries of the log can match the leader's")
    if state.role is not Role.FOLLOWER:
        require(state.leader is None, "a member that campaigns must follow no leader")
        granted = [voter for voter, is_granted in state.votes.items() if is_granted]
        copies = [*state.unconfirmed_voters, state.id] if state.is_unconfirmed else state.unconfirmed_voters
        if any(voter not in granted for voter in state.voters):
            granted = [voter for voter in granted if voter not in copies]
        require(not is_quorum(state.configuration, granted), "a quorum of votes must end the campaign")
    if state.role is Role.CANDIDATE:
        require(state.voted_for == state.id, "a candidate must have voted for itself")


def _check_disk(member: SimMember, state: RaftState) -> None:
    log, storage, durability = state.log, member.storage, state.durability
    if durability.hard_state_durable:
        stored = storage.durable_hard_state
        require(stored.term == state.current_term, "a term must be on disk or being written")
        require(stored.voted_for == state.voted_for, "a vote must be on disk or being written")
    require(state.checkpoint_index <= storage.durable_checkpoint_index, "only a durable checkpoint counts")
    if state.restoring is not None:
        require(durability.index <= state.applying_index, "the entries that a snapshot replaces are no longer durable")
        return
    require(log.base_index <= state.checkpoint_index, "only checkpointed entries may be compacted")
    require(state.applying_index <= durability.index, "only durable entries may be applied")
    term = log.term_at(durability.index)
    require(term is not None and storage.has_durable_entry(durability.index, term), "a durable entry must be on disk")
    if durability.oldest_pending_since() is None:
        require(log.last_index == durability.index, "each entry must be durable or being written")
        require(log.last_index == storage.durable_last_index, "an idle disk must hold exactly the log")


def _check_quorums(state: RaftState) -> None:
    """Compare the member's quorum arithmetic with the reference, for every subset of the members."""
    ids = [member.id for member in state.configuration.members]
    for size in range(len(ids) + 1):
        for subset in combinations(ids, size):
            expected = is_quorum(state.configuration, subset)
            won = vote_result(state.quorums, {id: id in subset for id in ids})
            has_won_early = vote_result(state.quorums, dict.fromkeys(subset, True)) is True
            require(won == has_won_early == expected, "exactly a quorum must win a vote")
            stored = acknowledged_by_majority(state.quorums, dict.fromkeys(subset, 1), 0)
            require(stored == int(expected), "exactly a quorum must commit an entry")
            if size == 2:
                is_majority = state.log.configurations.are_majority(subset[0], subset[1])
                require(is_majority == expected, "two members may commit alone exactly if they are a quorum")
            elif size == 1 and state.log.configurations.only_voter == subset[0]:
                require(expected, "only a member that is a quorum may act alone")


def _check_message(state: RaftState, recipient: str, message: object) -> None:
    log = state.log
    if type(message) is AppendEntries and state.role is LEADER:
        require(message.leader_commit <= state.commit_index, "only committed entries may be announced as committed")
        index = message.prev_log_index
        for term in (message.prev_log_term, *[entry.term for entry in message.entries]):
            require(index < log.base_index or log.term_at(index) == term, "a leader must send the entries of its log")
            index = Index(index + 1)
    elif type(message) is PreVote:
        last = message.last_log_index, message.last_log_term
        require(last == (log.last_index, log.last_term), "a PreVote must name the last entry")
    elif type(message) is TimeoutNow:
        require(recipient in voter_sets(state.configuration)[0], "only a voter may be asked to take over")
