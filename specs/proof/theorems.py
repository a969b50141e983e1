"""The safety properties, as consequences of the invariant.

Quorums of different configurations need not intersect, so the argument of the Raft paper (section 5.4.3) needs one more
step. Take a candidate's configuration, and one that committed an entry. Before the newer of the two was appended, its
predecessor committed an entry of the same term. By induction, that entry is in the other log too. The other
configuration is therefore this predecessor, and the quorums of consecutive configurations do intersect.

Each proof only selects facts for Z3. A wrong selection makes the proof fail, but cannot prove a false theorem.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from z3 import And, BoolRef, Exists, ExprRef, ForAll, Implies, Not

from specs.proof import invariant
from specs.proof.facts import Facts
from specs.proof.invariant import Claim, config, config_term, counted, elects, last, last_term, quorum, server, won
from specs.proof.logic import i, j, k, le, lt, m, member, n, q, t, u, up_to_date, v, w, x
from specs.proof.protocol import ANY_STATE, State

Proof = Callable[[Facts], None]

THEOREMS: Final[dict[Claim, Proof]] = {}

LOGS: Final = (
    invariant.one_entry_per_index,
    invariant.only_leaders_send_entries,
    invariant.sent_logs_match,
    invariant.commits_are_of_their_term,
)
CONFIGURATIONS: Final = (invariant.configurations_are_entries, invariant.quorums_intersect)
ELECTION: Final = (server, last, last_term, config, config_term, quorum)


def proves(theorem: Claim) -> Callable[[Proof], Proof]:
    """Add *theorem* with its proof, in which the theorem's variables stand for arbitrary values."""
    return lambda proof: THEOREMS.setdefault(theorem, proof)


def _obtain_commit(facts: Facts) -> dict[str, ExprRef]:
    """Return the configuration (k, w) and the quorum q that committed the entry (i, t)."""
    found = facts.obtain(invariant.commits_have_quorums)
    return {"k": found["config"], "w": found["config_term"], "q": found["quorum"]}


# ------------------------------------------------------------------ Leader Completeness


def electable_logs_are_complete(s: State) -> BoolRef:
    """If all earlier leaders had the committed entries, then so does a log that a quorum finds up to date."""
    earlier = ForAll([v, j, x], Implies(And(s.committed(v, j), lt(v, x), lt(x, u), s.led(x)), s.sent(x, j, v)))
    voter_had = And(member(n, quorum), lt(v, u), s.committed(v, j), s.acked(n, v, j, v))
    electable = And(
        s.asked(server, u, last, last_term),
        elects(s, last, last_term, config, config_term, quorum),
        ForAll([n, v, j], Implies(voter_had, up_to_date(last, last_term, j, v))),
    )
    premise = And(earlier, electable, lt(t, u), counted(s, t, i, k, w, q))
    return ForAll([u, *ELECTION, t, i, k, w, q], Implies(premise, And(le(i, last), s.sent(last_term, i, t))))


@proves(electable_logs_are_complete)
def _(facts: Facts) -> None:
    facts.use(*LOGS, *CONFIGURATIONS, invariant.requests_name_earlier_entries)
    facts.obtain(invariant.changes_follow_commits, k=config, w=config_term)
    old = facts.obtain(invariant.changes_follow_commits)
    facts.induction(k, t=w, i=old["commit"], k=old["config"], w=old["config_term"], q=old["quorum"])


def leaders_have_commits(s: State) -> BoolRef:
    """The entry at a commit index is in the log of the leader of every later term."""
    return ForAll([t, i, u], Implies(And(s.committed(t, i), lt(t, u), s.led(u)), s.sent(u, i, t)))


@proves(leaders_have_commits)
def _(facts: Facts) -> None:
    facts.use(invariant.sent_logs_match)
    facts.induction(u)
    facts.apply(electable_logs_are_complete, **facts.obtain(invariant.leaders_have_quorums), **_obtain_commit(facts))


def leader_completeness(s: State) -> BoolRef:
    """An entry that is committed in one term is in the log of the leader of every later term."""
    is_committed = And(s.committed(t, j), le(i, j), s.sent(t, i, u))
    return ForAll([t, j, v, i, u], Implies(And(is_committed, s.led(v), le(t, v)), s.sent(v, i, u)))


@proves(leader_completeness)
def _(facts: Facts) -> None:
    facts.use(leaders_have_commits, invariant.sent_logs_match)


# ------------------------------------------------------------------ Election Safety


def winners_have_commits(s: State) -> BoolRef:
    """A candidate with enough votes has the entries that earlier terms committed, even if the term has a leader."""
    premise = And(won(s, u, *ELECTION), lt(t, u), s.committed(t, i))
    return ForAll([u, *ELECTION, t, i], Implies(premise, And(le(i, last), s.sent(last_term, i, t))))


@proves(winners_have_commits)
def _(facts: Facts) -> None:
    facts.use(leaders_have_commits, invariant.acked_entries_restrict_votes)
    facts.apply(electable_logs_are_complete, **_obtain_commit(facts))


def only_the_leader_has_won(s: State) -> BoolRef:
    """If a term has a leader, no other candidate has enough votes, whichever configuration it uses."""
    return ForAll([u, *ELECTION], Implies(And(s.led(u), won(s, u, *ELECTION)), s.elected(server, u)))


@proves(only_the_leader_has_won)
def _(facts: Facts) -> None:
    facts.use(*LOGS, *CONFIGURATIONS, invariant.requests_name_earlier_entries, invariant.one_vote_per_term)
    leader = facts.obtain(invariant.leaders_have_quorums)
    candidate = {str(variable): variable for variable in ELECTION}
    for one, other in ((leader, candidate), (candidate, leader)):
        old = facts.obtain(invariant.changes_follow_commits, k=one["config"], w=one["config_term"])
        facts.apply(winners_have_commits, **other, t=one["config_term"], i=old["commit"])


# ------------------------------------------------------------------ the other safety properties


def log_matching(s: State) -> BoolRef:
    """If two logs contain the same entry, they are identical up to that entry."""
    same_entry = And(s.stored(n, i, t), s.stored(m, i, t))
    return ForAll([n, i, t, m, j, u], Implies(And(same_entry, le(j, i)), s.stored(n, j, u) == s.stored(m, j, u)))


@proves(log_matching)
def _(facts: Facts) -> None:
    facts.use(invariant.stored_logs_match)


def state_machine_safety(s: State) -> BoolRef:
    """No two servers ever apply different entries at the same index, and no server does so after a restart."""
    return ForAll([n, i, u, m, w], Implies(And(s.applied(n, i, u), s.applied(m, i, w)), u == w))


@proves(state_machine_safety)
def _(facts: Facts) -> None:
    facts.use(*LOGS, leader_completeness)
    facts.apply(invariant.applied_entries_are_committed)
    facts.apply(invariant.applied_entries_are_committed, n=m, u=w)


def commits_are_durable(s: State) -> BoolRef:
    """The log up to a commit index stays on the disks of the quorum that committed it."""
    premise = And(counted(s, t, i, k, w, q), member(n, q), le(j, i), s.sent(t, j, u))
    return ForAll([t, i, k, w, q, n, j, u], Implies(premise, s.stored(n, j, u)))


@proves(commits_are_durable)
def _(facts: Facts) -> None:
    facts.use(leaders_have_commits, invariant.stored_logs_match)
    facts.apply(invariant.acked_entries_stay_stored)


SAFETY: Final = (leader_completeness, log_matching, state_machine_safety, commits_are_durable)
"""The results of this module. ``election_safety`` and ``leader_append_only`` are in ``invariant.py``."""

# ------------------------------------------------------------------ lemmas about actions


def action_lemma(action: str, arguments: Mapping[str, ExprRef], facts: Facts) -> BoolRef | None:
    """Return a consequence of the action's conditions that the clauses need, and add the *facts* that prove it."""
    if action == "handle_vote_reply":
        facts.use(invariant.winners_stop_counting, invariant.candidates_keep_their_logs, invariant.stored_logs_match)
        election = {name: value for name, value in arguments.items() if name != "term"}
        facts.apply(only_the_leader_has_won, u=arguments["term"], **election)
        return Not(ANY_STATE.led(arguments["term"]))
    if action == "handle_change_members":
        facts.use(invariant.one_entry_per_index, invariant.quorums_intersect)
        facts.apply(invariant.commits_have_quorums, t=arguments["term"], i=arguments["commit"])
        commit = [arguments[name] for name in ("term", "commit", "config", "config_term")]
        return Exists([quorum], counted(ANY_STATE, *commit, quorum))
    return None
