"""Check Raft's five safety properties (paper, Figure 3) against one canonical list of committed entries.

The first member to commit an entry adds it to the list, and all other members must agree. The list stores only terms,
because index and term identify an entry (the Log Matching property, which has its own check).
``huton/sim/checks/state_machine.py`` compares the results of the commands.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import TYPE_CHECKING

from huton.core.raft.effects import Persist
from huton.core.raft.state import RaftState
from huton.core.raft.types import Index, Role, Term
from huton.sim.base_check import Check
from huton.sim.run_state import ObservedRaftState, RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class ElectionSafety(Check):
    """At most one leader can be elected in a given term."""

    name = "election-safety"
    source = "Raft paper, Figure 3"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._leaders: dict[Term, str] = {}

    def on_elected(self, member: SimMember, state: RaftState) -> None:
        other = self._leaders.setdefault(state.current_term, member.name)
        if other != member.name:
            raise self.violation(f"{other} and {member.name} are both leader in term {state.current_term}")


class LeaderAppendOnly(Check):
    """A leader never overwrites or deletes entries in its log; it only appends new entries."""

    name = "leader-append-only"
    source = "Raft paper, Figure 3"

    def on_truncate(self, member: SimMember, state: RaftState, previous: ObservedRaftState, persist: Persist) -> None:
        if previous.role is Role.LEADER and state.role is Role.LEADER and previous.term == state.current_term:
            raise self.violation(f"{member.name} truncates its log while leader of term {state.current_term}")


class LogMatching(Check):
    """If two logs contain an entry with the same index and term, the logs are identical up to that entry."""

    name = "log-matching"
    source = "Raft paper, Figure 3"

    def on_full_check(self, members: Sequence[SimMember]) -> None:
        logs = [(member.name, member.storage.base, member.storage.entries) for member in members]
        for position, (name, base, entries) in enumerate(logs):
            for other_name, other_base, other_entries in logs[position + 1 :]:
                first = max(base.index, other_base.index)
                local, other = entries[first - base.index :], other_entries[first - other_base.index :]
                last = min(len(local), len(other))
                while last and local[last - 1].term != other[last - 1].term:
                    last -= 1
                if local[:last] != other[:last]:
                    raise self.violation(
                        f"{name} and {other_name} have the same term at index {first + last}, but their logs differ "
                        "up to there"
                    )


class LeaderCompleteness(Check):
    """A committed entry is present in the logs of the leaders of all higher terms."""

    name = "leader-completeness"
    source = "Raft paper, Figure 3"

    def on_elected(self, member: SimMember, state: RaftState) -> None:
        # Delayed votes can elect a leader for an old term. That leader may lack entries committed in later terms.
        binding = bisect_left(self.run_state.committing_terms, state.current_term)
        # Compacted entries have already been applied.
        base = state.log.base_index
        for index, term in enumerate(self.run_state.committed_terms[:binding][max(0, base - 1) :], start=max(1, base)):
            if state.log.term_at(Index(index)) != term:
                raise self.violation(
                    f"{member.name} is leader of term {state.current_term}, but lacks committed entry {index} of "
                    f"term {term}"
                )


class CommitsCurrentTerm(Check):
    """Only log entries from the leader's current term are committed by counting replicas."""

    name = "commits-own-term"
    source = "Raft paper §5.4.2"

    def on_commit(self, member: SimMember, state: RaftState, previous_commit: Index) -> None:
        if state.role is not Role.LEADER:
            return
        term = state.log.term_at(state.commit_index)
        if term != state.current_term:
            raise self.violation(
                f"{member.name}, leader of term {state.current_term}, commits entry {state.commit_index} of term "
                f"{term}, but may only advance its commit index to an entry of its own term"
            )


class CommittedLogAgreement(Check):
    """No two members commit different entries at the same index."""

    name = "state-machine-safety"
    source = "Raft paper, Figure 3"

    def on_commit(self, member: SimMember, state: RaftState, previous_commit: Index) -> None:
        committed, log = self.run_state.committed_terms, state.log
        for number in range(previous_commit + 1, state.commit_index + 1):
            term = log.term_at(Index(number))
            if number < log.base_index and number <= len(committed):
                continue  # The entry arrived in a snapshot.
            assert term is not None, "a committed entry is in the log or in a snapshot"
            if number > len(committed):
                committed.append(term)
                self.run_state.committing_terms.append(state.current_term)
            elif committed[number - 1] != term:
                other = committed[number - 1]
                raise self.violation(
                    f"{member.name} commits entry {number} of term {term}, but the entry committed earlier has "
                    f"term {other}"
                )
