"""Reads are linearizable: a read's index is at least every index that any server had committed when the read started.

This adds ``huton/core/raft/reads.py``, ``follower_commit.py`` and ``Raft.may_read_alone`` to the protocol, with its
changes of voters. Reads do not affect each other, so the proof follows one read. ``start_read`` can choose any read at
any time. The read may be retried with any number of leaders.

No action changes Raft's state except by an action of ``protocol.py``, so Raft's invariant and theorems hold throughout.
"""

# ruff: noqa: PLR0917  # The parameters of an action are its unknowns.

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from typing import Final

import attrs
from z3 import And, BoolRef, BoolVal, Const, Consts, ForAll, Function, Implies, Not, Or

from specs.proof import invariant, protocol, theorems
from specs.proof.checker import Obligation
from specs.proof.facts import Facts, stated
from specs.proof.invariant import won
from specs.proof.layers import Layer
from specs.proof.logic import (
    AXIOMS,
    Index,
    Quorum,
    Server,
    Term,
    any_server,
    body,
    bound_variables,
    g,
    i,
    intersect,
    j,
    k,
    le,
    lt,
    m,
    member,
    n,
    q,
    t,
    u,
    v,
    w,
)
from specs.proof.protocol import ANY_STATE, INITIAL, SORTS, Action, Bool, Relation, State, Step, add_row, any_arguments
from specs.proof.theorems import CONFIGURATIONS, ELECTION, LOGS

Round: Final = Index
"""Rounds need only an order, so they share the sort of indexes."""

a, b = Consts("a b", Round)


@attrs.frozen(kw_only=True)
class Reads:
    """The state of Raft, of the leaders' shortcuts and rounds, and of one read.

    Attributes:
        raft: Raft's state.
        then: Raft's state when the read started. No condition of an action depends on it.
        counted: ``counted(t, i)``: the leader of term t has advanced its own commit index to i.
        announced: ``announced(t, i)``: that leader has sent ``Stored`` for its entry (i, t) or a later one.
        opened: ``opened(t, a)``: that leader has started round a.
        echoed: ``echoed(n, t, a)``: n has echoed that round.
        forwarded: ``forwarded(n, t)``: n has forwarded the read while it was in term t.
        waiting: ``waiting(t, a, g, i)``: the read waits for round a, which began at the commit index g, to get index i.
        answered: ``answered(i)``: the read may be served from a state that has applied index i.
    """

    raft: State
    then: State
    counted: Relation
    announced: Relation
    opened: Relation
    echoed: Relation
    forwarded: Relation
    waiting: Relation
    answered: Relation


_SORTS: Final = {
    "counted": (Term, Index),
    "announced": (Term, Index),
    "opened": (Term, Round),
    "echoed": (Server, Term, Round),
    "forwarded": (Server, Term),
    "waiting": (Term, Round, Index, Index),
    "answered": (Index,),
}
_THEN: Final = State(**{name: Function(f"then_{name}", *sorts, Bool) for name, sorts in SORTS.items()})
_ANY: Final = Reads(
    raft=ANY_STATE, then=_THEN, **{name: Function(name, *sorts, Bool) for name, sorts in _SORTS.items()}
)


def _empty(*_: object) -> BoolRef:
    return BoolVal(False)


def _is_latest_quorum(s: State, term: Term, config: Index, config_term: Term, quorum: Quorum) -> BoolRef:
    """Return whether *quorum* belongs to the latest configuration in the log of the leader of *term*."""
    return And(*protocol.quorum_rules(s, protocol.leader_log(s, term), config, config_term, quorum).values())


def _is_alone(s: State, server: Server, term: Term, config: Index, config_term: Term, quorum: Quorum) -> BoolRef:
    """Return whether the leader of *term* is a quorum by itself."""
    only_leader = ForAll([any_server], Implies(member(any_server, quorum), any_server == server))
    return And(s.elected(server, term), _is_latest_quorum(s, term, config, config_term, quorum), only_leader)


# ------------------------------------------------------------------ Raft's actions


def _extend(action: Action) -> Action:
    """Return Raft's *action*, as an action of this protocol."""

    @functools.wraps(action)
    def extended(s: Reads, **arguments: Const) -> Step:
        step = action(s.raft, **arguments)
        conditions, after = dict(step.conditions), attrs.evolve(s, raft=step.after)
        if action is protocol.maybe_commit:
            after = attrs.evolve(after, counted=add_row(s.counted, arguments["term"], arguments["index"]))
        elif action is protocol.commit_with_leader:
            conditions["the leader announced the entry"] = s.announced(arguments["term"], arguments["index"])
        return Step(conditions, after)

    return extended


def announce_durable_index(s: Reads, term: Term, index: Index) -> Step:
    """A leader sends ``Stored``. A sole voter never does, because it has just committed all its durable entries."""
    return Step(
        {"the leader is no quorum by itself": ForAll([m, k, w, q], Not(_is_alone(s.raft, m, term, k, w, q)))},
        attrs.evolve(
            s, announced=lambda t, i: Or(s.announced(t, i), And(t == term, le(i, index), s.raft.sent(t, i, t)))
        ),
    )


# ------------------------------------------------------------------ the read


def start_read(s: Reads) -> Step:
    """A caller starts a read on any server, and the proof follows that read from now on."""
    return Step({}, attrs.evolve(s, then=s.raft, forwarded=_empty, waiting=_empty, answered=_empty))


def forward_read(s: Reads, server: Server, term: Term) -> Step:
    """A server sends the read to a leader, with its own term."""
    return Step(
        {"the server has not left the term": Not(s.raft.left(server, term))},
        attrs.evolve(s, forwarded=add_row(s.forwarded, server, term)),
    )


def open_round(s: Reads, term: Term, round: Round) -> Step:
    """A leader starts a round for other reads, for a change of voters, or after a follower's restart or snapshot."""
    return Step({}, attrs.evolve(s, opened=add_row(s.opened, term, round)))


def echo_round(s: Reads, server: Server, term: Term, round: Round) -> Step:
    """A server echoes a round, whether or not its log matches the leader's."""
    return Step(
        {
            "the leader started the round": s.opened(term, round),
            "the server has not left the term": Not(s.raft.left(server, term)),
        },
        attrs.evolve(s, echoed=add_row(s.echoed, server, term, round)),
    )


def _index_rules(s: Reads, term: Term, commit: Index, index: Index) -> dict[str, BoolRef]:
    """Return the conditions under which the leader of *term* may choose the read index *index*."""
    return {
        "the index covers a commit of the leader's term": And(s.raft.committed(term, commit), le(commit, index)),
        "the index covers the leader's commits": ForAll([i], Implies(s.counted(term, i), le(i, index))),
    }


def _announcement_rule(s: Reads, term: Term, index: Index) -> dict[str, BoolRef]:
    return {"the index covers the leader's announcements": ForAll([i], Implies(s.announced(term, i), le(i, index)))}


def _confirmation_rules(
    s: Reads, server: Server, term: Term, config: Index, config_term: Term, quorum: Quorum, confirms: BoolRef
) -> dict[str, BoolRef]:
    """Return the conditions under which the leader and each server n that *confirms* prove that it still leads."""
    return {
        "the server still leads": And(s.raft.elected(server, term), Not(s.raft.left(server, term))),
        "a quorum confirms it": ForAll([n], Implies(member(n, quorum), Or(n == server, confirms))),
        **protocol.quorum_rules(s.raft, protocol.leader_log(s.raft, term), config, config_term, quorum),
    }


def start_read_round(s: Reads, term: Term, round: Round, commit: Index, index: Index) -> Step:
    """A leader chooses the read's index, and starts a round."""
    return Step(
        {
            "the round is new": ForAll([a], Implies(s.opened(term, a), lt(a, round))),
            **_index_rules(s, term, commit, index),
            **_announcement_rule(s, term, index),
        },
        attrs.evolve(s, opened=add_row(s.opened, term, round), waiting=add_row(s.waiting, term, round, commit, index)),
    )


def confirm_read_rounds(
    s: Reads,
    server: Server,
    term: Term,
    round: Round,
    commit: Index,
    index: Index,
    config: Index,
    config_term: Term,
    quorum: Quorum,
) -> Step:
    """A leader answers the read. It counts echoes by its latest configuration, which may be newer than the round."""
    has_echoed = Not(ForAll([a], Not(And(s.echoed(n, term, a), le(round, a)))))
    return Step(
        {
            "the read waits for this round": s.waiting(term, round, commit, index),
            **_confirmation_rules(s, server, term, config, config_term, quorum, has_echoed),
        },
        attrs.evolve(s, answered=add_row(s.answered, index)),
    )


def read_index(
    s: Reads, server: Server, term: Term, commit: Index, index: Index, config: Index, config_term: Term, quorum: Quorum
) -> Step:
    """A leader answers a forwarded read without a round."""
    return Step(
        {
            **_index_rules(s, term, commit, index),
            **_announcement_rule(s, term, index),
            **_confirmation_rules(s, server, term, config, config_term, quorum, s.forwarded(n, term)),
        },
        attrs.evolve(s, answered=add_row(s.answered, index)),
    )


def may_read_alone(
    s: Reads, server: Server, term: Term, commit: Index, index: Index, config: Index, config_term: Term, quorum: Quorum
) -> Step:
    """A sole voter serves the read from its state, which has applied *index*. It ignores its announcements."""
    return Step(
        {
            **_index_rules(s, term, commit, index),
            "the configuration is applied": le(config, index),
            **_confirmation_rules(s, server, term, config, config_term, quorum, BoolVal(False)),
        },
        attrs.evolve(s, answered=add_row(s.answered, index)),
    )


# ------------------------------------------------------------------ the invariant


def history_grows(s: Reads) -> BoolRef:
    """Since the read started, no server has returned to an earlier term, and no message or commit has been undone."""
    rows = {name: [Const(f"x{at}", sort) for at, sort in enumerate(sorts)] for name, sorts in SORTS.items()}
    return And(
        [
            ForAll(rows[name], Implies(getattr(s.then, name)(*rows[name]), getattr(s.raft, name)(*rows[name])))
            for name in ("left", "asked", "voted", "sent", "committed", "quorum")
        ]
    )


def old_entries_stay(s: Reads) -> BoolRef:
    """The entries that existed then have neither gained predecessors nor become configuration entries."""
    is_old = And(s.then.sent(t, j, v), Implies(s.raft.configures(j, v), s.then.configures(j, v)))
    return ForAll([t, i, u, j, v], Implies(And(s.then.sent(t, i, u), le(j, i), s.raft.sent(t, j, v)), is_old))


def leaders_know_commits(s: Reads) -> BoolRef:
    """The leader has counted or announced every commit of its term."""
    return ForAll([t, i], Implies(s.raft.committed(t, i), Or(s.counted(t, i), s.announced(t, i))))


def announcements_are_entries(s: Reads) -> BoolRef:
    """A leader announces only its own entries."""
    return ForAll([t, i], Implies(s.announced(t, i), s.raft.sent(t, i, t)))


def sole_voters_announce_nothing(s: Reads) -> BoolRef:
    """A sole voter has announced no entry after its configuration."""
    return ForAll([t, i, m, k, w, q], Implies(And(s.announced(t, i), _is_alone(s.raft, m, t, k, w, q)), le(i, k)))


def echoes_follow_rounds(s: Reads) -> BoolRef:
    """A server echoes only rounds that have started."""
    return ForAll([n, t, a], Implies(s.echoed(n, t, a), s.opened(t, a)))


def echoes_are_fresh(s: Reads) -> BoolRef:
    """A server that echoes the read's round, or a later one, had not left the term when the read started."""
    confirms = And(s.waiting(t, a, g, i), s.echoed(n, t, b), le(a, b))
    return ForAll([t, a, g, i, n, b], Implies(confirms, Not(s.then.left(n, t))))


def requests_are_fresh(s: Reads) -> BoolRef:
    """Nor had a server that forwards the read in that term."""
    return ForAll([n, t], Implies(s.forwarded(n, t), Not(s.then.left(n, t))))


def rounds_cover_commits(s: Reads) -> BoolRef:
    """The index of the read's round covers the earlier commits of the leader's term and of the terms before it."""
    covers = ForAll([v, j], Implies(And(s.then.committed(v, j), le(v, t)), le(j, i)))
    return ForAll([t, a, g, i], Implies(s.waiting(t, a, g, i), And(s.raft.committed(t, g), covers)))


def reads_are_linearizable(s: Reads) -> BoolRef:
    """The read's index covers every commit that preceded the read, whichever server made it in whichever term."""
    return ForAll([i, v, j], Implies(And(s.answered(i), s.then.committed(v, j)), le(j, i)))


# ------------------------------------------------------------------ lemmas


def commits_ascend(s: State) -> BoolRef:
    """A later term commits higher indexes."""
    return ForAll([v, j, t, i], Implies(And(s.committed(v, j), s.committed(t, i), lt(v, t)), lt(j, i)))


def next_winner_meets_quorums(s: State) -> BoolRef:
    """Once a leader has committed, its latest quorums intersect that of a later winner with no entry of a later term.

    The winner's log is a prefix of the leader's, and lacks at most the latest configuration.
    """
    is_next = And(won(s, u, *ELECTION), lt(t, u), le(invariant.last_term, t))
    premise = And(s.committed(t, i), _is_latest_quorum(s, t, k, w, q), is_next)
    return ForAll([t, i, k, w, q, u, *ELECTION], Implies(premise, intersect(q, invariant.quorum)))


def winners_stay_winners(s: Reads) -> BoolRef:
    """A candidate that had enough votes when the read started still has them."""
    return ForAll([u, *ELECTION], Implies(won(s.then, u, *ELECTION), won(s.raft, u, *ELECTION)))


def confirmed_leaders_were_the_latest(s: Reads) -> BoolRef:
    """If no member of a leader's latest quorum had left its term when the read started, no later term had a leader."""
    is_confirmed = ForAll([n], Implies(member(n, q), Not(s.then.left(n, t))))
    premise = And(s.raft.committed(t, i), _is_latest_quorum(s.raft, t, k, w, q), is_confirmed, s.then.led(u))
    return ForAll([t, i, k, w, q, u], Implies(premise, le(u, t)))


def _lemmas() -> Iterator[Obligation]:
    def query(lemma: Callable, state: State | Reads, *facts: BoolRef) -> Obligation:
        return Obligation(lemma.__name__, (*AXIOMS, *facts, Not(body(lemma(state)))))

    logs = [stated(claim) for claim in LOGS]
    yield query(commits_ascend, ANY_STATE, *logs, stated(theorems.leaders_have_commits))

    facts = Facts([*invariant.CLAUSES, *theorems.THEOREMS])
    facts.use(*LOGS, *CONFIGURATIONS, invariant.requests_name_earlier_entries)
    facts.apply(theorems.winners_have_commits)
    facts.apply(theorems.winners_have_commits, t=w, i=facts.obtain(invariant.changes_follow_commits)["commit"])
    yield query(next_winner_meets_quorums, ANY_STATE, *facts.formulas)

    requests = invariant.requests_name_earlier_entries(_THEN)
    yield query(winners_stay_winners, _ANY, history_grows(_ANY), old_entries_stay(_ANY), requests)

    # By induction over u. The variables of the election that made u a led term stand for the values that exist.
    is_led, election = body(invariant.leaders_have_quorums(_THEN)).children()
    assert list(bound_variables(election)) == list(map(str, ELECTION))
    earlier = body(confirmed_leaders_were_the_latest(_ANY), u=invariant.last_term)
    yield query(
        confirmed_leaders_were_the_latest,
        _ANY,
        Implies(lt(invariant.last_term, u), earlier),
        Implies(is_led, body(election)),
        body(winners_stay_winners(_ANY)),
        body(next_winner_meets_quorums(ANY_STATE)),
        requests,
        invariant.only_leaders_send_entries(_THEN),
        invariant.votes_follow_terms(_THEN),
    )


@functools.cache
def _known(action: Action, clause: Callable) -> list[BoolRef]:
    """Return the lemmas and the results about Raft that Z3 needs."""
    if clause is rounds_cover_commits:
        return [commits_ascend(ANY_STATE)]
    if clause is reads_are_linearizable:
        led = [claim(_THEN) for claim in (invariant.commits_are_of_their_term, invariant.only_leaders_send_entries)]
        return [commits_ascend(ANY_STATE), confirmed_leaders_were_the_latest(_ANY), *led]
    if clause not in (history_grows, old_entries_stay, announcements_are_entries, sole_voters_announce_nothing):
        return []
    facts = [stated(claim) for claim in (invariant.only_leaders_send_entries, invariant.sent_logs_match)]
    facts += [stated(claim) for claim in (*CONFIGURATIONS, invariant.winners_stop_counting)]
    if action.__name__ == protocol.handle_vote_reply.__name__:
        facts.append(
            theorems.action_lemma(
                action.__name__, any_arguments(action), Facts([*invariant.CLAUSES, *theorems.THEOREMS])
            )
        )
    return facts


def _inherited(action: Action) -> list[str]:
    original = getattr(action, "__wrapped__", None)
    return [] if original is None else list(original(ANY_STATE, **any_arguments(original)).conditions)


READS: Final = Layer(
    name="reads",
    any_state=_ANY,
    initial=Reads(raft=INITIAL, then=INITIAL, **dict.fromkeys(_SORTS, _empty)),
    actions=(
        *map(_extend, protocol.ACTIONS),
        announce_durable_index,
        start_read,
        forward_read,
        open_round,
        echo_round,
        start_read_round,
        confirm_read_rounds,
        read_index,
        may_read_alone,
    ),
    clauses={
        history_grows: [],
        old_entries_stay: [history_grows],
        leaders_know_commits: [],
        announcements_are_entries: [],
        sole_voters_announce_nothing: [announcements_are_entries],
        echoes_follow_rounds: [],
        echoes_are_fresh: [history_grows, echoes_follow_rounds],
        requests_are_fresh: [history_grows],
        rounds_cover_commits: [history_grows, leaders_know_commits],
        reads_are_linearizable: [
            history_grows,
            leaders_know_commits,
            sole_voters_announce_nothing,
            echoes_are_fresh,
            requests_are_fresh,
            rounds_cover_commits,
        ],
    },
    lemmas=_lemmas,
    known=_known,
    inherited=_inherited,
)
