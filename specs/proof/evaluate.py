"""Run the abstract protocol on concrete values, without a solver.

A server is a letter, a quorum is a string of servers, and a configuration is one set of voters, such as ``"abc"``, or
two for a joint configuration, such as ``"abc abd"``. Terms, indexes and attempts are numbers. Writes and sessions are
letters.
"""

from __future__ import annotations

import functools
import itertools
import operator
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import attrs
import z3

from specs.proof.facts import stated
from specs.proof.invariant import Claim
from specs.proof.layers import Layer
from specs.proof.logic import Index, Quorum, Server, Term, body, bound_variables
from specs.proof.protocol import ANY_STATE, INITIAL, Action, State, any_arguments
from specs.proof.sessions import Attempt, Session, Write

Run = tuple[tuple, ...]
"""Steps, each as an action and its arguments."""

Values = Mapping[str, Any]
"""The value of each constant, and the set of rows of each relation."""

_SERVERS: Final = "abcde"
_DOMAINS: Final = {
    Server: _SERVERS,
    Quorum: ["".join(some) for size in range(len(_SERVERS) + 1) for some in itertools.combinations(_SERVERS, size)],
    Term: range(4),
    Index: range(6),
    Write: "uvw",
    Attempt: range(4),
    Session: "e",
}
_CONSTANTS: Final = {"true": True, "false": False, "term_0": 0, "index_0": 0, "first": "abc"}
_FUNCTIONS: Final = {
    "not": operator.not_,
    "=": operator.eq,
    "distinct": operator.ne,
    "Term_le": operator.le,
    "Index_le": operator.le,
    "=>": lambda premise, conclusion: conclusion or not premise,
    "if": lambda condition, then, otherwise: then if condition else otherwise,
    "member": lambda server, quorum: server in quorum,
    "decides": lambda quorum, sets: all(2 * len(set(quorum) & set(voters)) > len(voters) for voters in sets.split()),
}


@attrs.frozen
class Outcome:
    """The state after a run, and each condition that a step did not meet, with its action."""

    state: Values
    unmet: tuple[tuple[Action, str], ...] = ()

    def satisfies(self, claim: Claim, layer: Layer | None = None) -> bool:
        return _compile(claim(layer.any_state) if layer else stated(claim))(self.state)


@functools.cache
def replay(run: Run, layer: Layer | None = None) -> Outcome:
    """Take the steps of *run* from the initial state of Raft or of *layer*, whether or not their conditions hold."""
    initial, any_state = (layer.initial, layer.any_state) if layer else (INITIAL, ANY_STATE)
    if not run:
        return Outcome(_CONSTANTS | _compile_state(initial, any_state)(_CONSTANTS))
    before, (action, *arguments) = replay(run[:-1], layer), run[-1]
    if layer:  # A layer extends each action of Raft under the same name.
        (action,) = (each for each in layer.actions if each.__name__ == action.__name__)
    names, conditions, changes = _compile_action(action, any_state)
    values = before.state | dict(zip(names, arguments, strict=True))
    unmet = [(action, name) for name, holds in conditions.items() if not holds(values)]
    return Outcome(before.state | changes(values), (*before.unmet, *unmet))


@functools.cache
def _compile_action(action: Action, any_state: Any) -> tuple[list[str], dict[str, Callable], Callable]:
    arguments = any_arguments(action)
    step = action(any_state, **arguments)
    conditions = {name: _compile(condition) for name, condition in step.conditions.items()}
    return list(map(str, arguments.values())), conditions, _compile_state(step.after, any_state)


def _compile_state(state: Any, any_state: Any) -> Callable[[Values], Values]:
    relations = dict(_compile_changes(state, any_state))
    return lambda values: {name: rows(values) for name, rows in relations.items()}


def _compile_changes(state: Any, any_state: Any) -> Iterator[tuple[str, Callable]]:
    """Yield each relation in which *state* differs from *any_state*: its name, and a function that finds its rows."""
    for new, old in zip(attrs.astuple(state, recurse=False), attrs.astuple(any_state, recurse=False), strict=True):
        if isinstance(old, State):
            yield from _compile_changes(new, old)
        elif new is not old:
            row = [z3.Const(f"row_{place}", old.domain(place)) for place in range(old.arity())]
            yield old.name(), _compile_rows(row, new(*row))


def _compile_rows(variables: list[z3.ExprRef], formula: z3.BoolRef) -> Callable[[Values], set[tuple]]:
    """Return a function that finds the values of *variables* for which *formula* holds."""
    names, holds = list(map(str, variables)), _compile(formula)
    rows = list(itertools.product(*(_DOMAINS[variable.sort()] for variable in variables)))
    return lambda values: {row for row in rows if holds(values | dict(zip(names, row, strict=True)))}


def _compile(formula: z3.ExprRef) -> Callable[[Values], Any]:
    if z3.is_quantifier(formula):
        exists = formula.is_exists()
        rows = _compile_rows(list(bound_variables(formula).values()), body(formula) == exists)
        return lambda values: bool(rows(values)) == exists
    name, parts = formula.decl().name(), list(map(_compile, formula.children()))
    if name in ("and", "or"):
        combine = all if name == "and" else any
        return lambda values: combine(part(values) for part in parts)
    if name in _FUNCTIONS:
        return lambda values: _FUNCTIONS[name](*[part(values) for part in parts])
    if parts:
        return lambda values: tuple([part(values) for part in parts]) in values[name]
    return operator.itemgetter(name)
