"""Broken rules. With each one, Z3 must find a step that violates the invariant.

This shows that the axioms and the invariant do not contradict each other, which would prove anything. It also shows
that the proof needs every condition of every action.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Final

import attrs
import z3
from z3 import And, If, Or

from specs.proof.checker import at_most, solve, step_obligations
from specs.proof.logic import AXIOMS, ORDERS_ARE_TOTAL, Index, Quorum, Server, Term, lt
from specs.proof.protocol import ACTIONS, Action, State, Step, any_arguments, any_state, handle_vote_reply

SMALL_CLUSTER: Final = tuple(
    at_most(sort, [z3.FreshConst(sort) for _ in range(size)])
    for sort, size in ((Server, 3), (Quorum, 3), (Term, 4), (Index, 3))
)
"""Bounds that keep counterexamples short. The proof itself does not use them."""


@attrs.frozen
class BrokenRule:
    """A faulty action, or a correct action with too few axioms."""

    description: str
    action: Action
    axioms: Sequence[z3.BoolRef] = AXIOMS


def refute(rule: BrokenRule) -> tuple[str, z3.ModelRef] | None:
    """Return the first clause that *rule* violates and a counterexample, or None if Z3 finds none."""
    for obligation in step_obligations(rule.action, (*rule.axioms, *SMALL_CLUSTER)):
        model = solve(obligation.formulas).model
        if model is not None:
            return obligation.clause, model
    return None


def lose_entries(s: State, server: Server, index: Index) -> Step:
    """R3: a crash loses entries that the server has acknowledged."""
    return Step({}, attrs.evolve(s, stored=lambda n, i, t: And(s.stored(n, i, t), Or(n != server, lt(i, index)))))


def lose_term(s: State, server: Server, term: Term) -> Step:
    """R4: a crash takes a server back to an earlier term."""
    return Step({}, attrs.evolve(s, left=lambda n, t: And(s.left(n, t), Or(n != server, lt(t, term)))))


def resume_as_leader(s: State, server: Server, term: Term) -> Step:
    """R10: a restarted leader continues its term with the log on its disk."""
    return Step(
        {"the server won its current term": And(s.elected(server, term), z3.Not(s.left(server, term)))},
        attrs.evolve(s, sent=lambda t, i, u: If(t == term, s.stored(server, i, u), s.sent(t, i, u))),
    )


def _without(action: Action, condition: str) -> Action:
    @functools.wraps(action)
    def broken(s: State, **arguments: z3.ExprRef) -> Step:
        step = action(s, **arguments)
        return Step({name: kept for name, kept in step.conditions.items() if name != condition}, step.after)

    return broken


def broken_rules() -> list[BrokenRule]:
    """Return one rule for each omitted condition, one for the quorum axiom, and those for faulty restarts."""
    return [
        *(
            BrokenRule(f"{action.__name__} does not check that {condition}", _without(action, condition))
            for action in ACTIONS
            for condition in action(any_state(), **any_arguments(action)).conditions
        ),
        BrokenRule("M13: two quorums need not intersect", handle_vote_reply, (ORDERS_ARE_TOTAL,)),
        *(BrokenRule(action.__doc__.rstrip("."), action) for action in (lose_entries, lose_term, resume_as_leader)),
    ]
