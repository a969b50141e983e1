"""Checks that compare members with each other and with the past: the safety properties of the Raft paper, Figure 3."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from huton.core.raft.types import Configuration, Entry, NodeId, Role, Term
from huton.sim.exhaust.observations import View
from huton.sim.reference_quorum import is_quorum
from huton.sim.violation import Violation


class History(NamedTuple):
    """The facts about earlier steps that the safety checks need. Each state of the exhaustive search includes them.

    Attributes:
        leaders: each term that has had a leader, with that leader.
        committed: the entries that any member has committed.
        committed_in: for each of those entries, the term in which it was first committed.
        committed_by: the cluster configurations of the member that most recently added entries to ``committed``, from
            before and after the step in which it did so.
        reads: the id of each read, with the number of entries that were committed when the read started.
    """

    leaders: tuple[tuple[Term, NodeId], ...] = ()
    committed: tuple[Entry, ...] = ()
    committed_in: tuple[Term, ...] = ()
    committed_by: tuple[Configuration, ...] = ()
    reads: tuple[tuple[int, int], ...] = ()


def check_cluster(history: History, before: View, after: View, views: Sequence[View]) -> History:
    """Check the cluster after one member has changed from *before* to *after*, and return the new history.

    *views* holds the current state of all members.

    Raises:
        Violation: a property does not hold.
    """
    if after.role is Role.LEADER and (before.role is not Role.LEADER or before.term != after.term):
        history = _record_leader(history, after, views)
    history = _record_commit(history, before, after)
    committed = history.committed
    holding = [view.name for view in views if view.disk.entries[: len(committed)] == committed]
    if committed and not any(is_quorum(configuration, holding) for configuration in history.committed_by):
        raise Violation(
            "commit-durable",
            f"entry {len(committed)} of term {committed[-1].term} is committed, but is on the disks of no quorum "
            f"({', '.join(holding) or 'no member'} has it)",
        )
    for view in views:
        _check_logs_match(after, view)
        if view.role is Role.LEADER:
            _check_leader(history, view, views)
    return history


def check_reads(history: History, view: View, started: int | None, answered: Sequence[tuple[int, int]]) -> History:
    """Check that no linearizable read is stale, and return the updated *history*.

    A read must see all entries that were committed when the read started. *answered* holds the id and the read index of
    each read to check. *started* is the id of a read that has just started, or None.

    Raises:
        Violation: a read is stale.
    """
    if started is not None:
        history = history._replace(reads=tuple(sorted((*history.reads, (started, len(history.committed))))))
    for id, index in answered:
        required = dict(history.reads)[id]
        if index < required:
            raise Violation(
                "read-freshness",
                f"{view.name} confirms read {id} at entry {index}, but entry {required} was committed before the read "
                "started",
            )
    return history


def _record_leader(history: History, leader: View, views: Sequence[View]) -> History:
    other = dict(history.leaders).get(leader.term)
    if other is not None:
        raise Violation("election-safety", f"{other} and {leader.name} are both leader in term {leader.term}")
    # A member in a later term may have voted for this leader before it left the leader's term.
    voters = [
        view.name
        for view in views
        if (synced := view.disk.hard_state).term > leader.term
        or (synced.term, synced.voted_for) == (leader.term, leader.name)
    ]
    if not is_quorum(leader.configuration, voters):
        raise Violation("elected", f"{leader.name} becomes leader of term {leader.term} without the votes of a quorum")
    return history._replace(leaders=tuple(sorted((*history.leaders, (leader.term, leader.name)))))


def _record_commit(history: History, before: View, after: View) -> History:
    entries = after.written.entries[: after.commit]
    for index, (entry, earlier) in enumerate(zip(entries, history.committed, strict=False), start=1):
        if entry != earlier:
            raise Violation(
                "state-machine-safety",
                f"{after.name} commits entry {index} of term {entry.term}, but the entry committed earlier has term "
                f"{earlier.term}",
            )
    added = len(entries) - len(history.committed)
    if added <= 0:
        return history
    return history._replace(
        committed=entries,
        committed_in=history.committed_in + (after.term,) * added,
        committed_by=tuple(dict.fromkeys((before.configuration, after.configuration))),
    )


def _check_logs_match(first: View, second: View) -> None:
    one, other = first.written.entries, second.written.entries
    for index in range(min(len(one), len(other)), 0, -1):
        if one[index - 1].term == other[index - 1].term:
            if one[:index] != other[:index]:
                raise Violation(
                    "log-matching",
                    f"{first.name} and {second.name} have the same term at index {index}, but their logs differ up to "
                    "there",
                )
            return


def _check_leader(history: History, leader: View, views: Sequence[View]) -> None:
    log = leader.written.entries
    for index, (entry, term) in enumerate(zip(history.committed, history.committed_in, strict=True), start=1):
        # Delayed votes can elect a leader for an old term. That leader may lack entries committed in later terms.
        if term < leader.term and log[index - 1 : index] != (entry,):
            raise Violation(
                "leader-completeness",
                f"{leader.name} is leader of term {leader.term}, but lacks committed entry {index} of term "
                f"{entry.term}",
            )
    match = dict(leader.match)
    for view in views:
        index = match.get(view.name, 0)
        if view.disk.hard_state.term <= leader.term and view.disk.entries[:index] != log[:index]:
            raise Violation(
                "match-durable", f"{leader.name} counts entry {index} as replicated to {view.name}, whose disk lacks it"
            )
