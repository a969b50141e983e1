"""The inductive invariant: five safety properties, and the lemmas that they need.

All clauses hold in the initial state. If all hold before an action, then each holds after it. They therefore hold in
every reachable state. ``protocol.State`` defines the relations.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from z3 import And, BoolRef, Exists, ExprRef, ForAll, Implies, Not, Or

from specs.proof.logic import TERM_0, c, d, i, j, k, le, lt, m, member, n, q, t, u, up_to_date, v, w
from specs.proof.protocol import State

Clause = Callable[[State], BoolRef]

CLAUSES: Final[list[Clause]] = []


def clause(function: Clause) -> Clause:
    """Add *function* to the invariant."""
    CLAUSES.append(function)
    return function


# ------------------------------------------------------------------ the safety properties


@clause
def election_safety(s: State) -> BoolRef:
    """At most one server wins each term."""
    return ForAll([t, n, m], Implies(And(s.elected(n, t), s.elected(m, t)), n == m))


@clause
def log_matching(s: State) -> BoolRef:
    """If two logs contain the same entry, they are identical up to that entry."""
    same_entry = And(s.stored(n, i, t), s.stored(m, i, t))
    return ForAll([n, i, t, m, j, u], Implies(And(same_entry, le(j, i)), s.stored(n, j, u) == s.stored(m, j, u)))


@clause
def leader_completeness(s: State) -> BoolRef:
    """An entry that is committed in one term is in the log of the leader of every later term."""
    is_committed = And(s.committed(t, j), le(i, j), s.sent(t, i, u))
    return ForAll([t, j, v, i, u], Implies(And(is_committed, s.led(v), le(t, v)), s.sent(v, i, u)))


@clause
def state_machine_safety(s: State) -> BoolRef:
    """No two servers ever apply different entries at the same index, and no server does so after a restart."""
    both = And(s.applied(n, i, u, t, j), s.applied(m, i, w, v, k))
    return ForAll([n, i, u, t, j, m, w, v, k], Implies(both, u == w))


@clause
def commits_are_durable(s: State) -> BoolRef:
    """All committed entries are on the disks of a quorum."""
    on_disks = ForAll([n, i, u], Implies(And(member(n, q), le(i, j), s.sent(t, i, u)), s.stored(n, i, u)))
    return ForAll([t, j], Implies(s.committed(t, j), Exists([q], on_disks)))


def leader_append_only(before: State, after: State) -> BoolRef:
    """A leader never removes or replaces an entry of its log. This is a property of each step, not of a state."""
    return ForAll([t, i, u], Implies(before.sent(t, i, u), after.sent(t, i, u)))


# ------------------------------------------------------------------ lemmas about terms and votes


def _reached(s: State, server: ExprRef, term: ExprRef) -> BoolRef:
    """Return whether the term on the disk of *server* is at least *term*."""
    return ForAll([w], Implies(lt(w, term), s.left(server, w)))


@clause
def terms_are_left_in_order(s: State) -> BoolRef:
    """A server that has left a term has left all earlier terms."""
    return ForAll([n, t], Implies(s.left(n, t), _reached(s, n, t)))


@clause
def one_vote_per_term(s: State) -> BoolRef:
    """A server votes for at most one candidate in each term."""
    return ForAll([n, t, c, d], Implies(And(s.voted(n, t, c), s.voted(n, t, d)), c == d))


@clause
def votes_follow_terms(s: State) -> BoolRef:
    """The voter and the candidate have both reached the term of a vote."""
    return ForAll([n, t, c], Implies(s.voted(n, t, c), And(_reached(s, n, t), _reached(s, c, t))))


@clause
def requests_follow_terms(s: State) -> BoolRef:
    """A server has reached every term in which it requested votes."""
    return ForAll([n, t, i, u], Implies(s.asked(n, t, i, u), _reached(s, n, t)))


@clause
def one_request_per_term(s: State) -> BoolRef:
    """All vote requests of a candidate in one term name the same entry."""
    both = And(s.asked(n, t, i, u), s.asked(n, t, j, v))
    return ForAll([n, t, i, u, j, v], Implies(both, And(i == j, u == v)))


@clause
def candidates_are_current(s: State) -> BoolRef:
    """A server is a candidate only in its current term, which is not term 0."""
    return ForAll([n, t], Implies(s.candidate(n, t), And(t != TERM_0, _reached(s, n, t), Not(s.left(n, t)))))


@clause
def candidates_keep_their_logs(s: State) -> BoolRef:
    """A candidate still has the entry that its vote request named."""
    return ForAll([n, t, i, u], Implies(And(s.candidate(n, t), s.asked(n, t, i, u)), s.stored(n, i, u)))


@clause
def winners_stop_counting(s: State) -> BoolRef:
    """The winner of a term has reached that term, and cannot win it a second time."""
    won = And(s.led(t), t != TERM_0, _reached(s, n, t), Not(s.candidate(n, t)))
    return ForAll([n, t], Implies(s.elected(n, t), won))


@clause
def leaders_have_quorums(s: State) -> BoolRef:
    """Every leader got the votes of a quorum."""
    won = And(s.elected(c, t), ForAll([n], Implies(member(n, q), s.voted(n, t, c))))
    return ForAll([t], Implies(And(s.led(t), t != TERM_0), Exists([c, q], won)))


# ------------------------------------------------------------------ lemmas about logs


@clause
def one_entry_per_index(s: State) -> BoolRef:
    """A leader's log has at most one entry at each index, and the terms of its entries never decrease."""
    return ForAll([t, i, u, j, v], Implies(And(s.sent(t, i, u), le(i, j), s.sent(t, j, v)), le(u, v)))


@clause
def only_leaders_send_entries(s: State) -> BoolRef:
    """Only a term with a leader has a log, and that log has no entry of a later term."""
    return ForAll([t, i, u], Implies(s.sent(t, i, u), And(s.led(t), le(u, t))))


@clause
def sent_logs_match(s: State) -> BoolRef:
    """Up to each of its entries, a leader's log equals the log of the leader that created the entry."""
    return ForAll([t, i, u, j, v], Implies(And(s.sent(t, i, u), le(j, i)), s.sent(t, j, v) == s.sent(u, j, v)))


@clause
def stored_logs_match(s: State) -> BoolRef:
    """Up to each of its entries, a server's log equals the log of the leader that created the entry."""
    return ForAll([n, i, t, j, u], Implies(And(s.stored(n, i, t), le(j, i)), s.stored(n, j, u) == s.sent(t, j, u)))


@clause
def entries_follow_terms(s: State) -> BoolRef:
    """A server has reached the term of every entry on its disk."""
    return ForAll([n, i, t], Implies(s.stored(n, i, t), _reached(s, n, t)))


# ------------------------------------------------------------------ lemmas about commitment


@clause
def acks_are_for_sent_entries(s: State) -> BoolRef:
    """A server acknowledges only entries of the leader's log, and has reached that leader's term."""
    return ForAll([n, t, i, u], Implies(s.acked(n, t, i, u), And(s.sent(t, i, u), _reached(s, n, t))))


@clause
def current_entries_are_acked(s: State) -> BoolRef:
    """A server has acknowledged every stored entry of its current term. The follower commit relies on this."""
    return ForAll([n, i, t], Implies(s.stored(n, i, t), Or(s.left(n, t), s.acked(n, t, i, t))))


@clause
def commits_have_quorums(s: State) -> BoolRef:
    """A commit index points at an entry of its own term, which a quorum acknowledged."""
    acked = ForAll([n], Implies(member(n, q), s.acked(n, t, i, t)))
    return ForAll([t, i], Implies(s.committed(t, i), Exists([q], acked)))


@clause
def applied_entries_are_committed(s: State) -> BoolRef:
    """A server applies only committed entries."""
    is_committed = And(s.committed(t, j), le(i, j), s.sent(t, i, u))
    return ForAll([n, i, u, t, j], Implies(s.applied(n, i, u, t, j), is_committed))


# The last three lemmas are the core of the proof: section 5.4.3 of the Raft paper, as an induction over steps.


def _committable(s: State) -> BoolRef:
    """Return whether each member of quorum q has acknowledged the entry (i, t) in term t, or still can."""
    return And(s.sent(t, i, t), ForAll([m], Implies(And(member(m, q), s.left(m, t)), s.acked(m, t, i, t))))


@clause
def committable_entries_stay_stored(s: State) -> BoolRef:
    """While a quorum can still commit an entry, every server that acknowledged the entry has it on its disk."""
    return ForAll([t, i, q, n], Implies(And(_committable(s), s.acked(n, t, i, t)), s.stored(n, i, t)))


@clause
def committable_entries_restrict_votes(s: State) -> BoolRef:
    """A server that acknowledged such an entry votes in later terms only for logs that are as up to date."""
    later_vote = And(s.acked(n, t, i, t), lt(t, u), s.voted(n, u, c), s.asked(c, u, j, v))
    return ForAll([t, i, q, n, u, c, j, v], Implies(And(_committable(s), later_vote), up_to_date(j, v, i, t)))


@clause
def committable_entries_reach_leaders(s: State) -> BoolRef:
    """The leader of every later term therefore has such an entry."""
    return ForAll([t, i, q, u], Implies(And(_committable(s), s.led(u), lt(t, u)), s.sent(u, i, t)))
