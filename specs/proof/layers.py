"""Ask Z3 whether the invariant of a protocol on top of Raft is inductive. ``reads.py`` and ``sessions.py`` use this."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import attrs
import z3

from specs.proof.checker import Obligation
from specs.proof.logic import AXIOMS
from specs.proof.protocol import Action, Step, any_arguments


@attrs.frozen(kw_only=True, eq=False)
class Layer:
    """A protocol and its invariant.

    Attributes:
        any_state: a state about which nothing is known.
        clauses: each clause of the invariant, and the other clauses that its proof uses.
        lemmas: the queries that prove what *known* adds to the proof of Raft.
        known: returns facts that are proved elsewhere, for the proof that an action preserves a clause.
        inherited: the conditions that are broken in ``broken.py`` already, for each action.
    """

    name: str
    any_state: Any
    initial: Any
    actions: Sequence[Action]
    clauses: Mapping[Callable, Sequence[Callable]]
    lemmas: Callable[[], Iterator[Obligation]] = lambda: iter(())
    known: Callable[[Action, Callable], Sequence[z3.BoolRef]] = lambda action, clause: ()
    inherited: Callable[[Action], Sequence[str]] = lambda action: ()

    def obligations(self) -> Iterator[Obligation]:
        """Yield the claims that the lemmas hold, that each clause holds at first, and that each action preserves it."""
        yield from self.lemmas()
        for clause in self.clauses:
            yield Obligation(f"{clause.__name__} at first", (*AXIOMS, z3.Not(clause(self.initial))))
        for action in self.actions:
            yield from self.step_obligations(action)

    def step_obligations(self, action: Action, without: str | None = None) -> Iterator[Obligation]:
        """Yield the claims that *action* preserves each clause that it affects, if it omits the condition *without*."""
        step = _step(action, self.any_state)
        conditions = [condition for name, condition in step.conditions.items() if name != without]
        for clause, uses in self.clauses.items():
            if not (after := _stated(clause, step.after)).eq(before := _stated(clause, self.any_state)):
                facts = (before, *(_stated(used, self.any_state) for used in uses), *self.known(action, clause))
                yield Obligation(
                    f"{clause.__name__} after {action.__name__}", (*AXIOMS, *conditions, *facts, z3.Not(after))
                )

    def rules(self) -> Iterator[tuple[Action, str]]:
        """Yield each condition that this layer adds, with its action."""
        for action in self.actions:
            conditions = _step(action, self.any_state).conditions
            yield from ((action, name) for name in conditions if name not in self.inherited(action))

    def possible(self, action: Action) -> list[z3.BoolRef]:
        """Return formulas that can all be true if the invariant allows a state in which *action* can happen."""
        invariant = [_stated(clause, self.any_state) for clause in self.clauses]
        return [*AXIOMS, *invariant, *_step(action, self.any_state).conditions.values()]


@functools.cache
def _step(action: Action, state: Any) -> Step:
    return action(state, **any_arguments(action))


@functools.cache
def _stated(clause: Callable, state: Any) -> z3.BoolRef:
    return clause(state)
