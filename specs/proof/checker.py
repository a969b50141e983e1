"""Ask Z3 whether the invariant is inductive.

Each obligation is one query: is there a state that satisfies the whole invariant, and a step from it that violates one
clause? The answer ``unsat`` proves that there is none, in a cluster of any size. Any other answer fails the proof.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Iterator, Sequence
from typing import Final

import attrs
import z3

from specs.proof.invariant import CLAUSES, leader_append_only
from specs.proof.logic import AXIOMS, Index, Quorum, Server, Term, le, member
from specs.proof.protocol import INITIAL, SORTS, Action, any_arguments, any_state

RESOURCE_LIMIT: Final = 50_000_000
"""Z3's budget per query, about three times what the hardest one needs.

Unlike a timeout, it gives the same result on a busy machine.
"""

BEFORE: Final = any_state()


@attrs.frozen
class Obligation:
    """The claim that *clause* holds in the initial state, or after an action.

    Attributes:
        formulas: the assumptions and the negated claim. The claim holds if these contradict each other.
    """

    clause: str
    formulas: Sequence[z3.BoolRef]


@attrs.frozen
class Answer:
    """Z3's answer to one query.

    Attributes:
        result: "unsat", "sat", or "unknown" if Z3 gave up.
        model: the values that satisfy the query, if the result is "sat".
    """

    result: str
    model: z3.ModelRef | None


def solve(formulas: Sequence[z3.BoolRef], limit: int = RESOURCE_LIMIT) -> Answer:
    """Return whether *formulas* can all be true."""
    # A separate context makes the search independent of earlier queries.
    context = z3.Context()
    solver = z3.SimpleSolver(ctx=context)
    solver.set(rlimit=limit)
    solver.add(z3.And(*formulas).translate(context))
    result = solver.check()
    return Answer(str(result), solver.model().translate(z3.main_ctx()) if result == z3.sat else None)


def at_most(sort: z3.SortRef, values: Sequence[z3.ExprRef]) -> z3.BoolRef:
    """Return the claim that *sort* has no values other than *values*."""
    other = z3.FreshConst(sort)
    return z3.ForAll([other], z3.Or([other == value for value in values]))


def initial_obligations() -> Iterator[Obligation]:
    """Yield the claims that the initial state satisfies each clause."""
    for clause in CLAUSES:
        yield Obligation(clause.__name__, (*AXIOMS, z3.Not(clause(INITIAL))))


def step_obligations(action: Action, axioms: Sequence[z3.BoolRef] = AXIOMS) -> Iterator[Obligation]:
    """Yield the claims that *action* preserves each clause. A clause that the action does not affect needs none."""
    step = action(BEFORE, **any_arguments(action))
    assumed = (*axioms, *_invariant(), *step.conditions.values())
    for clause, before in zip(CLAUSES, _invariant(), strict=True):
        after = clause(step.after)
        if not after.eq(before):
            yield Obligation(clause.__name__, (*assumed, z3.Not(after)))
    yield Obligation(leader_append_only.__name__, (*assumed, z3.Not(leader_append_only(BEFORE, step.after))))


@functools.cache
def _invariant() -> tuple[z3.BoolRef, ...]:
    return tuple(clause(BEFORE) for clause in CLAUSES)


def describe_counterexample(action: Action | None, model: z3.ModelRef) -> list[str]:
    """Return the state before the step that violates a clause, and the step. The state need not be reachable."""

    def holds(formula: z3.BoolRef) -> bool:
        return z3.is_true(model.eval(formula, model_completion=True))

    values = {sort: list(model.get_universe(sort) or ()) for sort in (Server, Quorum, Term, Index)}
    names = {}
    for sort, prefix in ((Server, "n"), (Quorum, "q")):
        names |= {value: f"{prefix}{number}" for number, value in enumerate(values[sort], start=1)}
    for sort, prefix in ((Term, "t"), (Index, "i")):
        names |= {a: f"{prefix}{sum(holds(le(b, a)) for b in values[sort]) - 1}" for a in values[sort]}

    lines = []
    for quorum in values[Quorum]:
        members = ", ".join(names[server] for server in values[Server] if holds(member(server, quorum)))
        lines.append(f"{names[quorum]} = {{{members}}}")
    if action is None:
        return lines
    for name, sorts in SORTS.items():
        rows = (row for row in itertools.product(*map(values.get, sorts)) if holds(getattr(BEFORE, name)(*row)))
        if facts := sorted(f"({', '.join(map(names.get, row))})" for row in rows):
            lines.append(f"{name}: {' '.join(facts)}")
    arguments = {name: model.eval(value, model_completion=True) for name, value in any_arguments(action).items()}
    shown = ", ".join(f"{name}={names.get(value, value)}" for name, value in arguments.items())
    return [*lines, f"then {action.__name__}({shown})"]
