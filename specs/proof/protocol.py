"""The abstract protocol: ``RaftChanges.tla`` without write queues.

- A server is its disk. Other servers see only durable state, so a step happens here when its write completes. A crash
  loses only steps that have not happened yet, and ends a candidacy.
- The exception is the log of each term's leader, which is sent before it is durable (R5). The leader's own disk
  receives that log through ``handle_append_entries``, like any follower's.
- A message is never removed, and any later step may depend on it. This covers loss, duplication, reordering and delay.
- An entry is a pair (index, term). A leader assigns each index once, so the pair identifies the command. Every log
  starts with the placeholder (0, 0), which holds the first configuration.
- A configuration entry is an entry that changes the voters. It takes effect as soon as it is in a log. Learners and
  removed servers take the same actions as voters, but no quorum needs them.

Each action has the name of its counterpart in TLA+. It may happen with any arguments that meet its conditions.
"""

# ruff: noqa: PLR0917  # The parameters of an action are its unknowns, which a run lists in order.

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping
from typing import Final

import attrs
from z3 import And, BoolRef, BoolSort, BoolVal, Const, ExprRef, ForAll, Function, If, Implies, Not, Or

from specs.proof.logic import (
    FIRST,
    INDEX_0,
    TERM_0,
    Configuration,
    Index,
    Quorum,
    Server,
    Term,
    any_index,
    any_term,
    c,
    decides,
    i,
    intersect,
    le,
    lt,
    member,
    n,
    q,
    r,
    u,
    up_to_date,
)

Relation = Callable[..., BoolRef]
Bool: Final = BoolSort()


def relation(*sorts: object) -> Relation:
    """Declare a relation between values of these *sorts*."""
    return attrs.field(metadata={"sorts": sorts})


@attrs.frozen(kw_only=True)
class State:
    """The disks of all servers, and every message sent so far.

    Attributes:
        left: ``left(n, t)``: the term on the disk of server n is higher than t.
        stored: ``stored(n, i, t)``: the log on the disk of n contains the entry (i, t).
        candidate: ``candidate(n, t)``: n is counting its votes in term t.
        asked: ``asked(n, t, i, u)``: n requested votes in term t, and its last entry was (i, u).
        voted: ``voted(n, t, c)``: n voted for c in term t.
        elected: ``elected(n, t)``: n won the election of term t.
        led: ``led(t)``: term t has had a leader. Term 0 counts as led, because it created the placeholder entry.
        sent: ``sent(t, i, u)``: the log of the leader of term t contains the entry (i, u).
        acked: ``acked(n, t, i, u)``: n acknowledged the entry (i, u) to the leader of term t.
        committed: ``committed(t, j)``: the log of the leader of term t is committed up to index j.
        applied: ``applied(n, i, u)``: n has applied the entry (i, u), possibly before a restart.
        configures: ``configures(i, u)``: the entry (i, u) is a configuration entry.
        quorum: ``quorum(i, u, q)``: q is a quorum of the configuration in the entry (i, u).
    """

    left: Relation = relation(Server, Term)
    stored: Relation = relation(Server, Index, Term)
    candidate: Relation = relation(Server, Term)
    asked: Relation = relation(Server, Term, Index, Term)
    voted: Relation = relation(Server, Term, Server)
    elected: Relation = relation(Server, Term)
    led: Relation = relation(Term)
    sent: Relation = relation(Term, Index, Term)
    acked: Relation = relation(Server, Term, Index, Term)
    committed: Relation = relation(Term, Index)
    applied: Relation = relation(Server, Index, Term)
    configures: Relation = relation(Index, Term)
    quorum: Relation = relation(Index, Term, Quorum)


SORTS: Final = {field.name: field.metadata["sorts"] for field in attrs.fields(State)}
"""The argument sorts of each relation of a state."""


ANY_STATE: Final = State(**{name: Function(name, *sorts, Bool) for name, sorts in SORTS.items()})
"""A state about which nothing is known."""

INITIAL: Final = attrs.evolve(
    State(**{name: lambda *_: BoolVal(False) for name in SORTS}),
    stored=lambda n, i, t: And(i == INDEX_0, t == TERM_0),
    led=lambda t: t == TERM_0,
    sent=lambda t, i, u: And(t == TERM_0, i == INDEX_0, u == TERM_0),
    acked=lambda n, t, i, u: And(t == TERM_0, i == INDEX_0, u == TERM_0),
    configures=lambda i, u: And(i == INDEX_0, u == TERM_0),
    quorum=lambda i, u, q: And(i == INDEX_0, u == TERM_0, decides(q, FIRST)),
)
"""Every server is in term 0, and has only the placeholder entry."""


def changed_relations(s: State) -> Iterator[tuple[str, list[ExprRef], BoolRef]]:
    """Yield each relation in which *s* differs from ``ANY_STATE``: its name, a row of variables, and its formula."""
    for name, sorts in SORTS.items():
        if getattr(s, name) is not getattr(ANY_STATE, name):
            row = [Const(f"x{place}", sort) for place, sort in enumerate(sorts, start=1)]
            yield name, row, getattr(s, name)(*row)


@attrs.frozen
class Step:
    """The conditions of an action, by description, and the state after it."""

    conditions: Mapping[str, BoolRef]
    after: State


Action = Callable[..., Step]


def any_arguments(action: Action) -> dict[str, ExprRef]:
    """Return an unknown value for each parameter of *action* other than the state. Its annotation gives its sort."""
    _, *parameters = inspect.signature(action, eval_str=True).parameters.values()
    # The prefix keeps a quantifier of the invariant from capturing an argument.
    return {parameter.name: Const(f"the_{parameter.name}", parameter.annotation) for parameter in parameters}


def add_row(old: Relation, *row: ExprRef) -> Relation:
    """Return the relation *old* with one more row."""
    return lambda *given: Or(old(*given), And([a == b for a, b in zip(given, row, strict=True)]))


def _follow(s: State, server: Server, term: Term) -> State:
    """Return *s* after *server* has raised its term to at least *term*, and has become a follower."""
    return attrs.evolve(
        s,
        left=lambda n, t: Or(s.left(n, t), And(n == server, lt(t, term))),
        candidate=lambda n, t: And(s.candidate(n, t), n != server),
    )


def leader_log(s: State, term: Term) -> Relation:
    """Return the log of the leader of *term*."""
    return lambda i, u: s.sent(term, i, u)


def _disk_log(s: State, server: Server) -> Relation:
    return lambda i, u: s.stored(server, i, u)


def no_change(s: State, log: Relation, after: Index, through: Index | None = None) -> BoolRef:
    """Return whether *log* has no configuration entry after the index *after*, up to *through* or else to its end."""
    in_range = [] if through is None else [le(any_index, through)]
    is_change = And(*in_range, log(any_index, any_term), s.configures(any_index, any_term))
    return ForAll([any_index, any_term], Implies(is_change, le(any_index, after)))


def quorum_rules(
    s: State, log: Relation, config: Index, config_term: Term, quorum: Quorum, through: Index | None = None
) -> dict[str, BoolRef]:
    """Return the conditions for counting *quorum* by the configuration in the entry (*config*, *config_term*).

    huton always uses the latest configuration in the log. A commit only needs one that is not replaced up to the
    committed index, *through*. This matters, because a follower may lack the leader's later entries.
    """
    return {
        "the configuration is in the log": log(config, config_term),
        "the configuration is not outdated": no_change(s, log, config, through),
        "the quorum belongs to the configuration": s.quorum(config, config_term, quorum),
    }


# ------------------------------------------------------------------ elections


def observe_term(s: State, server: Server, term: Term) -> Step:
    """A server becomes a follower, in its own or any higher term. This includes a step-down and a restart."""
    return Step({}, _follow(s, server, term))


def campaign(s: State, server: Server, old_term: Term, term: Term, last: Index, last_term: Term) -> Step:
    """A server moves to a higher term, votes for itself, and requests votes."""
    return Step(
        {
            "the term is new": And(Not(s.left(server, old_term)), lt(old_term, term)),
            "the request names the last entry": And(
                s.stored(server, last, last_term), ForAll([i, u], Implies(s.stored(server, i, u), le(i, last)))
            ),
        },
        attrs.evolve(
            _follow(s, server, term),
            candidate=lambda n, t: If(n == server, t == term, s.candidate(n, t)),
            voted=add_row(s.voted, server, term, server),
            asked=add_row(s.asked, server, term, last, last_term),
        ),
    )


def handle_request_vote(s: State, server: Server, term: Term, candidate: Server, last: Index, last_term: Term) -> Step:
    """A server grants its vote. It remembers only the vote of its current term."""
    return Step(
        {
            "the candidate sent this request": s.asked(candidate, term, last, last_term),
            "the term is not outdated": Not(s.left(server, term)),
            "the server has voted for no other candidate": ForAll(
                [c], Implies(And(s.voted(server, term, c), Not(s.left(server, term))), c == candidate)
            ),
            "the candidate's log is up to date": ForAll(
                [i, u], Implies(s.stored(server, i, u), up_to_date(last, last_term, i, u))
            ),
        },
        attrs.evolve(_follow(s, server, term), voted=add_row(s.voted, server, term, candidate)),
    )


def handle_vote_reply(
    s: State, server: Server, term: Term, last: Index, last_term: Term, config: Index, config_term: Term, quorum: Quorum
) -> Step:
    """A candidate wins the election, and its log becomes the log of the term."""
    return Step(
        {
            "the server requested votes, and is still a candidate": And(
                s.asked(server, term, last, last_term), s.candidate(server, term)
            ),
            "a quorum voted for it": ForAll([n], Implies(member(n, quorum), s.voted(n, term, server))),
            **quorum_rules(s, _disk_log(s, server), config, config_term, quorum),
        },
        attrs.evolve(
            _follow(s, server, term),
            elected=add_row(s.elected, server, term),
            led=add_row(s.led, term),
            sent=lambda t, i, u: If(t == term, s.stored(server, i, u), s.sent(t, i, u)),
        ),
    )


# ------------------------------------------------------------------ replication


def handle_propose(s: State, server: Server, term: Term, index: Index) -> Step:
    """A leader appends an entry and sends it, without waiting for its disk. It may have been deposed already."""
    return Step(
        {
            "the server won the term": s.elected(server, term),
            "the entry follows all others": ForAll([i, u], Implies(s.sent(term, i, u), lt(i, index))),
        },
        attrs.evolve(s, sent=add_row(s.sent, term, index, term)),
    )


def handle_change_members(
    s: State,
    server: Server,
    term: Term,
    index: Index,
    new: Configuration,
    config: Index,
    config_term: Term,
    commit: Index,
) -> Step:
    """A leader appends the configuration *new*, which replaces the one in the entry (*config*, *config_term*).

    This covers adding, promoting, demoting or removing one voter, and entering or leaving a joint configuration.
    """
    append = handle_propose(s, server, term, index)
    return Step(
        {
            **append.conditions,
            "the old configuration is the latest one": And(
                s.sent(term, config, config_term),
                s.configures(config, config_term),
                no_change(s, leader_log(s, term), config),
            ),
            "an entry of the leader's term is committed": s.committed(term, commit),
            "the previous change is committed": le(config, commit),
            "old and new quorums intersect": ForAll(
                [q, r], Implies(And(s.quorum(config, config_term, q), decides(r, new)), intersect(q, r))
            ),
        },
        attrs.evolve(
            append.after,
            configures=add_row(s.configures, index, term),
            quorum=lambda i, u, q: Or(s.quorum(i, u, q), And(i == index, u == term, decides(q, new))),
        ),
    )


def _accept(s: State, server: Server, term: Term, last: Index, keeps_log: Bool, new_log: Relation) -> State:
    """Return *s* after *server* has stored and acknowledged the log of *term* up to *last*."""
    return attrs.evolve(
        _follow(s, server, term),
        stored=lambda n, i, u: If(And(n == server, Not(keeps_log)), new_log(i, u), s.stored(n, i, u)),
        acked=lambda n, t, i, u: Or(s.acked(n, t, i, u), And(n == server, t == term, le(i, last), s.sent(t, i, u))),
    )


def handle_append_entries(
    s: State, server: Server, term: Term, prev: Index, prev_term: Term, last: Index, last_term: Term, keeps_log: Bool
) -> Step:
    """A server stores the leader's entries after *prev* up to *last*, and acknowledges them."""

    def in_message(i: Index, u: Term) -> BoolRef:
        return And(lt(prev, i), le(i, last), s.sent(term, i, u))

    def new_log(i: Index, u: Term) -> BoolRef:
        return Or(And(le(i, prev), s.stored(server, i, u)), in_message(i, u))

    return Step(
        {
            "the leader sent these entries": And(
                s.sent(term, prev, prev_term), s.sent(term, last, last_term), le(prev, last)
            ),
            "the term is not outdated": Not(s.left(server, term)),
            "the preceding entry matches": s.stored(server, prev, prev_term),
            "the log is kept exactly if it has all the entries": keeps_log
            == ForAll([i, u], Implies(in_message(i, u), s.stored(server, i, u))),
        },
        _accept(s, server, term, last, keeps_log, new_log),
    )


def handle_snapshot(s: State, server: Server, term: Term, last: Index, last_term: Term, keeps_log: Bool) -> Step:
    """A server replaces its log with a snapshot, which stands for the leader's log up to *last*."""
    return Step(
        {
            "the leader has the last entry": s.sent(term, last, last_term),
            "the term is not outdated": Not(s.left(server, term)),
            "the log is kept exactly if it has the last entry": keeps_log == s.stored(server, last, last_term),
        },
        _accept(s, server, term, last, keeps_log, lambda i, u: And(le(i, last), s.sent(term, i, u))),
    )


def defer(s: State, server: Server, term: Term, index: Index, entry_term: Term) -> Step:
    """A server removes the entries that conflict with the leader's log, but its disk is too full for the new ones."""
    return Step(
        {
            "the term is not outdated": Not(s.left(server, term)),
            "the leader has another entry at this index": And(
                s.sent(term, index, entry_term), Not(s.stored(server, index, entry_term))
            ),
        },
        attrs.evolve(
            _follow(s, server, term), stored=lambda n, i, u: And(s.stored(n, i, u), Or(n != server, lt(i, index)))
        ),
    )


# ------------------------------------------------------------------ commitment


def maybe_commit(
    s: State, term: Term, index: Index, entry_term: Term, config: Index, config_term: Term, quorum: Quorum
) -> Step:
    """The leader commits an entry and all entries before it. It counts itself only if its disk has the entry (R6)."""
    return Step(
        {
            "a quorum acknowledged the entry": ForAll(
                [n], Implies(member(n, quorum), s.acked(n, term, index, entry_term))
            ),
            "the entry is from the leader's term": entry_term == term,
            **quorum_rules(s, leader_log(s, term), config, config_term, quorum, index),
        },
        attrs.evolve(s, committed=add_row(s.committed, term, index)),
    )


def commit_with_leader(
    s: State, server: Server, leader: Server, term: Term, index: Index, config: Index, config_term: Term, quorum: Quorum
) -> Step:
    """A follower commits an entry that it and the leader have stored, possibly before the leader knows of it."""
    return Step(
        {
            "the follower has stored the entry": s.stored(server, index, term),
            "the entry is from the follower's term": Not(s.left(server, term)),
            "the leader reported the entry as durable": s.acked(leader, term, index, term),
            "the two are a quorum": ForAll([n], Implies(member(n, quorum), Or(n == server, n == leader))),
            **quorum_rules(s, _disk_log(s, server), config, config_term, quorum, index),
        },
        attrs.evolve(s, committed=add_row(s.committed, term, index)),
    )


def handle_commit_learned(
    s: State, server: Server, term: Term, last: Index, last_term: Term, commit_term: Term, commit: Index
) -> Step:
    """A server applies its log up to *last*. The leader of *term* may pass on a commit index of an earlier term."""
    return Step(
        {
            "the index is committed": And(s.committed(commit_term, commit), le(commit_term, term), le(last, commit)),
            "the server has the leader's entry": And(s.sent(term, last, last_term), s.stored(server, last, last_term)),
        },
        attrs.evolve(
            s, applied=lambda n, i, u: Or(s.applied(n, i, u), And(n == server, le(i, last), s.stored(n, i, u)))
        ),
    )


ACTIONS: Final[tuple[Action, ...]] = (
    observe_term,
    campaign,
    handle_request_vote,
    handle_vote_reply,
    handle_propose,
    handle_change_members,
    handle_append_entries,
    handle_snapshot,
    defer,
    maybe_commit,
    commit_with_leader,
    handle_commit_learned,
)
