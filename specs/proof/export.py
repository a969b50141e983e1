"""Translate the clauses of the invariant into ``specs/Proof.tla``, so that TLC can check them on ``Raft.tla``."""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import z3

from specs.proof.invariant import CLAUSES
from specs.proof.protocol import any_state

MODULE_PATH: Final = Path(__file__).parents[1] / "Proof.tla"

_HEADER: Final = r"""------------------------------- MODULE Proof -------------------------------
(***************************************************************************)
(* The clauses of proof/invariant.py, as invariants of Raft.tla.           *)
(* `python -m specs.proof --export' generates this file. Do not edit it.   *)
(***************************************************************************)
EXTENDS ProofMapping
"""

_DOMAINS: Final = {"Server": "Servers", "Quorum": "Majorities", "Term": "AllTerms", "Index": "AllIndexes"}
_CONSTANTS: Final = {"term_0": "0", "index_0": "0"}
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
    """Return the text of ``Proof.tla``."""
    state = any_state()
    parts = [_HEADER]
    for clause in CLAUSES:
        lines = textwrap.wrap(_format(clause(state)), 118, subsequent_indent="  ", break_long_words=False)
        parts.append(f"\\* {clause.__doc__}\n{clause.__name__} ==\n" + "".join(f"  {line}\n" for line in lines))
    return "\n".join(parts) + "=" * 77 + "\n"


def _format(formula: z3.ExprRef) -> str:
    if z3.is_quantifier(formula):
        return _format_quantifier(formula)
    name, arguments = formula.decl().name(), formula.children()
    if name in _OPERATORS:
        return f" {_OPERATORS[name]} ".join(map(_format_operand, arguments))
    if name == "not":
        return f"~{_format_operand(arguments[0])}"
    return f"{name}({', '.join(map(_format, arguments))})" if arguments else _CONSTANTS.get(name, name)


def _format_operand(formula: z3.ExprRef) -> str:
    is_compound = z3.is_quantifier(formula) or formula.decl().name() in _OPERATORS
    return f"({_format(formula)})" if is_compound else _format(formula)


def _format_quantifier(formula: z3.QuantifierRef) -> str:
    """Format a quantifier. Each premise comes directly after its last variable, so that TLC can skip the other ones."""
    variables = [z3.Const(formula.var_name(at), formula.var_sort(at)) for at in range(formula.num_vars())]
    body = z3.substitute_vars(formula.body(), *reversed(variables))
    premises = []
    if formula.is_forall() and z3.is_implies(body):
        premises, body = _conjuncts(body.arg(0)), body.arg(1)
    symbol = "\\A" if formula.is_forall() else "\\E"
    words = []
    for bound, variable in enumerate(variables, start=1):
        words.append(f"{symbol} {variable} \\in {_DOMAINS[variable.sort().name()]} :")
        ready = [premise for premise in premises if not _mentions(premise, variables[bound:])]
        premises = [premise for premise in premises if _mentions(premise, variables[bound:])]
        if ready:
            words.append(" /\\ ".join(map(_format_operand, ready)) + " =>")
    return " ".join([*words, _format_operand(body)])


def _conjuncts(formula: z3.BoolRef) -> list[z3.BoolRef]:
    return [part for child in formula.children() for part in _conjuncts(child)] if z3.is_and(formula) else [formula]


def _mentions(formula: z3.ExprRef, variables: Sequence[z3.ExprRef]) -> bool:
    return any(formula.eq(variable) for variable in variables) or any(
        _mentions(child, variables) for child in formula.children()
    )
