"""Copies of a member's Raft state before and after a step, for the checks that compare them."""

from __future__ import annotations

from typing import Final

from huton.core.raft.effects import MessageRefused
from huton.core.raft.events import SnapshotReceived
from huton.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    RequestVote,
    RequestVoteReply,
    Stored,
    TimeoutNow,
)
from huton.core.raft.state import RaftState
from huton.core.raft.types import LEADER, NodeId
from huton.core.replica import Receive
from huton.sim.run_state import RunState

_WITH_SENDERS_TERM: Final = (
    *(AppendEntries, AppendEntriesReply, RequestVote, RequestVoteReply, Stored, TimeoutNow, SnapshotReceived),
)
_NOBODY: Final = NodeId("")


class RaftCopy:
    """The fields of a Raft state that the rules compare."""

    def __init__(self, state: RaftState) -> None:
        self.original = state
        self.has_timers = state.stepped_at is not None
        self.term = state.current_term
        self.role = state.role
        self.leader = state.leader
        self.allegiance = state.current_term, state.role, state.voted_for, state.leader
        self.election_deadline = state.election_deadline
        self.quorum_deadline = state.quorum_deadline
        self.suspended_after = state.clock.suspended_after
        self.votes = dict(state.votes)
        self.commit_index = state.commit_index
        self.applied = state.applied
        self.base_index = state.log.base_index
        self.checkpoint_index = state.checkpoint_index
        self.last_entry = state.log.last_index, state.log.last_term
        self.durable_index = state.durability.index
        self.disk_full = state.disk_full
        self.configuration = state.configuration
        self.restoring = state.restoring
        self.matched = state.matched
        self.round_seen = state.round_seen
        self.leader_durable_index = state.leader_durable_index
        self.round = state.round
        self.read_round = state.read_rounds[0] if state.read_rounds else None
        self.announced_durable_index = state.announced_durable_index
        self.peers = {
            peer: (progress.match_index, progress.round_acknowledged, progress.active)
            for peer, progress in state.progress.items()
        }


class RaftStep:
    """One step of a member, at the time *now* on its clock.

    Attributes:
        input: the message or other event.
        cause: the same, or None if it is stale or invalid.
        keeps_leading: whether the member leads the same term before and after the step.
        is_first: whether the core had yet to start its timers, or the earlier state is unknown.
        was_suspended: a leader then handles a timeout first, so the step has two causes.
    """

    def __init__(self, run_state: RunState, old: RaftCopy, new: RaftCopy, now: int) -> None:
        event = run_state.event
        self.old = old
        self.new = new
        self.now = now
        self.state = new.original
        self.effects = run_state.effects
        self.input: object = event.message if isinstance(event, Receive) else event
        self.sender = event.sender if isinstance(event, (Receive, SnapshotReceived)) else _NOBODY
        is_stale = type(self.input) in _WITH_SENDERS_TERM and not old.term <= getattr(self.input, "term", 0) <= new.term
        self.cause = None if is_stale or MessageRefused in [type(effect) for effect in self.effects] else self.input
        self.keeps_leading = old.role is LEADER and new.role is LEADER and old.term == new.term
        self.is_first = old is new or not old.has_timers
        self.was_suspended = now > old.suspended_after

    def describe(self, name: str) -> str:
        """Return the start of the evidence against the member *name*."""
        return f"{name} handles {type(self.input).__name__} in term {self.new.term}"


class RaftSteps:
    """Copies each state once per step. The checks share one instance through ``RunState.shared``."""

    def __init__(self) -> None:
        self._copies: dict[str, RaftCopy] = {}
        self._step: RaftStep | None = None
        self._number = -1

    def current(self, run_state: RunState, name: str, state: RaftState, now: int) -> RaftStep:
        """Return the step of the member *name* that is being checked."""
        if self._step is None or self._number != run_state.step_count:
            old, new = self._copies.get(name), RaftCopy(state)
            self._copies[name], self._number = new, run_state.step_count
            self._step = RaftStep(run_state, new if old is None or old.original is not state else old, new, now)
        return self._step
