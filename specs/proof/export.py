"""Translate the protocol and its claims into ``specs/Abstract.tla``, which TLC compares with ``RaftChanges.tla``."""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import z3

from specs.proof.facts import stated
from specs.proof.invariant import CLAUSES
from specs.proof.logic import body, bound_variables
from specs.proof.protocol import ACTIONS, ANY_STATE, INITIAL, SORTS, Action, State, any_arguments, changed_relations
from specs.proof.theorems import SAFETY

MODULE_PATH: Final = Path(__file__).parents[1] / "Abstract.tla"

_HEADER: Final = r"""------------------------------ MODULE Abstract ------------------------------
(***************************************************************************)
(* The protocol and the claims of proof/. A state s has a set of rows for  *)
(* each relation. An action returns {next state}, or {} if it is disabled. *)
(* `python -m specs.proof --export' generates this file. Do not edit it.   *)
(***************************************************************************)
EXTENDS Integers, FiniteSets, TLC

CONSTANTS Servers, MaxTerm, MaxIndex, first

Terms == 0..MaxTerm
Indexes == 0..MaxIndex
Quorums == SUBSET Servers
member(n, q) == n \in q
decides(q, sets) == \A voters \in sets : 2 * Cardinality(q \cap voters) > Cardinality(voters)
"""

_DOMAINS: Final = {"Server": "Servers", "Quorum": "Quorums", "Term": "Terms", "Index": "Indexes"}
_CONSTANTS: Final = {"term_0": "0", "index_0": "0", "false": "FALSE"}
_OPERATORS: Final = {
    "and": "/\\",
    "or": "\\/",
    "=>": "=>",
    "=": "=",
    "distinct": "#",
    "Term_le": "<=",
    "Index_le": "<=",
}


def format_module() -> str:
    """Return the text of ``Abstract.tla``."""
    claims = (*CLAUSES, *SAFETY)
    initial = ", ".join(f"{name} |-> {rows}" for name, rows in _format_relations(INITIAL).items())
    parts = [
        _HEADER,
        _define("Initial", f"[{initial}]"),
        *map(_format_action, ACTIONS),
        *(_define(f"{claim.__name__}(s)", _format(stated(claim))) for claim in claims),
        _define("Claims(s)", " /\\ ".join(f"{claim.__name__}(s)" for claim in claims)),
    ]
    return "\n".join(parts) + "=" * 77 + "\n"


def _define(head: str, *paragraphs: str) -> str:
    lines = [
        textwrap.fill(text, 120, initial_indent="  ", subsequent_indent="    ", break_on_hyphens=False)
        for text in paragraphs
    ]
    return "\n".join([f"{head} ==", *lines, ""])


def _format_action(action: Action) -> str:
    arguments = any_arguments(action)
    step = action(ANY_STATE, **arguments)
    conditions = " /\\ ".join(map(_format_operand, step.conditions.values())) or "TRUE"
    changes = ", ".join(f"!.{name} = {rows}" for name, rows in _format_relations(step.after).items())
    head = f"{action.__name__}(s, {', '.join(map(str, arguments.values()))})"
    return _define(head, f"IF {conditions}", f"THEN {{[s EXCEPT {changes}]}}", "ELSE {}")


def _format_relations(state: State) -> dict[str, str]:
    sets = {}
    for name, row, formula in changed_relations(state):
        domains = [_DOMAINS[variable.sort().name()] for variable in row]
        rows = " \\X ".join(domains) if len(row) > 1 else f"{{<<x>> : x \\in {domains[0]}}}"
        sets[name] = f"TLCEval({{<<{', '.join(map(str, row))}>> \\in {rows} : {_format(formula)}}})"
    return sets


def _format(formula: z3.ExprRef) -> str:
    if z3.is_quantifier(formula):
        return _format_quantifier(formula)
    name, arguments = formula.decl().name(), formula.children()
    if name in _OPERATORS:
        return f" {_OPERATORS[name]} ".join(map(_format_operand, arguments))
    if name in SORTS and arguments:
        return f"(<<{', '.join(map(_format, arguments))}>> \\in s.{name})"
    if name == "if":
        return "(IF {} THEN {} ELSE {})".format(*map(_format, arguments))
    if name == "not":
        return f"~{_format_operand(arguments[0])}"
    return f"{name}({', '.join(map(_format, arguments))})" if arguments else _CONSTANTS.get(name, name)


def _format_operand(formula: z3.ExprRef) -> str:
    is_compound = z3.is_quantifier(formula) or formula.decl().name() in _OPERATORS
    return f"({_format(formula)})" if is_compound else _format(formula)


def _format_quantifier(formula: z3.QuantifierRef) -> str:
    """Format a quantifier. Each premise comes directly after its last variable, so that TLC can skip the other ones."""
    variables, inner = list(bound_variables(formula).values()), body(formula)
    if formula.is_exists():
        symbol, connective = "\\E", "/\\"
        *premises, inner = conjuncts(inner)
    else:
        symbol, connective = "\\A", "=>"
        premises, inner = (conjuncts(inner.arg(0)), inner.arg(1)) if z3.is_implies(inner) else ([], inner)
    words = []
    for bound, variable in enumerate(variables, start=1):
        words.append(f"{symbol} {variable} \\in {_DOMAINS[variable.sort().name()]} :")
        ready = [premise for premise in premises if not mentions(premise, variables[bound:])]
        premises = [premise for premise in premises if mentions(premise, variables[bound:])]
        if ready:
            words.append(" /\\ ".join(map(_format_operand, ready)) + f" {connective}")
    return " ".join([*words, _format_operand(inner)])


def conjuncts(formula: z3.BoolRef) -> list[z3.BoolRef]:
    """Return the parts of *formula* that must all hold."""
    return [part for child in formula.children() for part in conjuncts(child)] if z3.is_and(formula) else [formula]


def mentions(formula: z3.ExprRef, variables: Sequence[z3.ExprRef]) -> bool:
    """Return whether one of *variables* occurs in *formula*."""
    return any(formula.eq(variable) for variable in variables) or any(
        mentions(child, variables) for child in formula.children()
    )
