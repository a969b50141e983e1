"""A run of three servers that starts in the initial state and takes every action.

An action whose conditions can never hold would preserve any invariant. This run shows that there is no such action.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from typing import Final

import z3

from specs.proof import protocol
from specs.proof.checker import at_most, solve
from specs.proof.logic import AXIOMS, INDEX_0, TERM_0, Index, Quorum, Server, Term, lt, member
from specs.proof.protocol import INITIAL, SORTS, Action, Relation, State

n1, n2, n3 = z3.Consts("n1 n2 n3", Server)
q12, q13, q23 = z3.Consts("q12 q13 q23", Quorum)
t0, t1, t2 = TERM_0, *z3.Consts("t1 t2", Term)
i0, i1, i2 = INDEX_0, *z3.Consts("i1 i2", Index)
NEW_LOG: Final = z3.BoolVal(False)

RUN: Final = (
    # n1 wins term 1 with the vote of n2, and appends two entries.
    (protocol.campaign, n1, t0, t1, i0, t0),
    (protocol.handle_request_vote, n2, t1, n1, i0, t0),
    (protocol.handle_vote_reply, n1, t1, q12, i0, t0),
    (protocol.handle_propose, n1, t1, i1),
    (protocol.handle_propose, n1, t1, i2),
    # n1 stores both entries. n2 stores the first one, and commits and applies it on its own.
    (protocol.handle_append_entries, n1, t1, i0, t0, i2, t1, NEW_LOG),
    (protocol.handle_append_entries, n2, t1, i0, t0, i1, t1, NEW_LOG),
    (protocol.commit_with_leader, n2, n1, t1, i1, q12),
    (protocol.handle_commit_learned, n2, t1, i1, t1, t1, i1),
    # n2 wins term 2 with the vote of n3, and appends a different second entry.
    (protocol.campaign, n2, t1, t2, i1, t1),
    (protocol.observe_term, n3, t2),
    (protocol.handle_request_vote, n3, t2, n2, i1, t1),
    (protocol.handle_vote_reply, n2, t2, q23, i1, t1),
    (protocol.handle_propose, n2, t2, i2),
    # n1 drops its conflicting entry, n3 catches up through a snapshot, and n2 commits its entry.
    (protocol.defer, n1, t2, i2, t2),
    (protocol.handle_snapshot, n3, t2, i1, t1, NEW_LOG),
    (protocol.handle_append_entries, n3, t2, i1, t1, i2, t2, NEW_LOG),
    (protocol.handle_append_entries, n2, t2, i1, t1, i2, t2, NEW_LOG),
    (protocol.maybe_commit, t2, i2, t2, q23),
)
"""The steps, each as an action and its arguments."""

_VALUES: Final = {Server: (n1, n2, n3), Quorum: (q12, q13, q23), Term: (t0, t1, t2), Index: (i0, i1, i2)}

_CLUSTER: Final = (
    *AXIOMS,
    *(z3.And(z3.Distinct(*values), at_most(sort, values)) for sort, values in _VALUES.items()),
    z3.And(lt(t1, t2), lt(i1, i2)),
    *(
        member(server, quorum) == (not server.eq(outsider))
        for quorum, outsider in ((q12, n3), (q13, n2), (q23, n1))
        for server in _VALUES[Server]
    ),
)


def replay(run: Sequence[tuple] = RUN) -> Iterator[Action]:
    """Yield the action of each step of *run*. Stop at a step whose conditions do not hold, or that changes nothing."""
    state = INITIAL
    for action, *arguments in run:
        step = action(state, *arguments)
        model = solve([*_CLUSTER, *step.conditions.values()]).model
        if model is None:
            return
        changed = {}
        for name in SORTS:
            before, after = getattr(state, name), getattr(step.after, name)
            if after is not before and (rows := _rows(model, name, after)) != _rows(model, name, before):
                changed[name] = _table(rows)
        if not changed:
            return
        state = State(**{name: changed.get(name, getattr(state, name)) for name in SORTS})
        yield action


def _rows(model: z3.ModelRef, name: str, relation: Relation) -> list[tuple[z3.ExprRef, ...]]:
    """Return the arguments for which *relation*, a value of the state's relation *name*, is true."""
    variables = [z3.FreshConst(sort) for sort in SORTS[name]]
    formula = relation(*variables)
    return [
        row
        for row in itertools.product(*(_VALUES[sort] for sort in SORTS[name]))
        if z3.is_true(model.eval(z3.substitute(formula, *zip(variables, row, strict=True))))
    ]


def _table(rows: list[tuple[z3.ExprRef, ...]]) -> Relation:
    """Return the relation that is true exactly for *rows*."""
    return lambda *given: z3.Or([z3.And([a == b for a, b in zip(given, row, strict=True)]) for row in rows])
