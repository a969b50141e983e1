"""Translate the invariant into ``specs/single_steps/clauses.py``, which evaluates it on concrete states without Z3."""

from __future__ import annotations

import re
import textwrap
from collections import Counter
from pathlib import Path
from typing import Final

import z3

from specs.proof.export import conjuncts, mentions
from specs.proof.facts import stated
from specs.proof.invariant import CLAUSES
from specs.proof.logic import body, bound_variables
from specs.proof.protocol import SORTS

PYTHON_PATH: Final = Path(__file__).parents[1] / "single_steps" / "clauses.py"

_HEADER: Final = '''"""The clauses of ``specs/proof/invariant.py``. A state s has a set of rows for each relation.

``python -m specs.proof --export`` generates this file. Do not edit it.
"""

# fmt: off
'''

_DOMAINS: Final = {"Server": "s.servers", "Quorum": "s.quorums", "Term": "s.terms", "Index": "s.indexes"}
_TEMPLATES: Final = {
    "not": "(not {})",
    "=": "({} == {})",
    "distinct": "({} != {})",
    "Term_le": "({} <= {})",
    "Index_le": "({} <= {})",
    "=>": "(not {} or {})",
    "member": "({} in {})",
    "term_0": "0",
    "index_0": "0",
}


def format_python() -> str:
    """Return the text of ``clauses.py``."""
    functions, table = [], []
    for clause in CLAUSES:
        text = _format(stated(clause), Counter())
        lines = textwrap.fill(f"return {text}", 120, initial_indent=" " * 4, subsequent_indent=" " * 8)
        functions.append(f"def {clause.__name__}(s):\n{lines}\n")
        used = [name for name in SORTS if re.search(rf"\bs\.{name}\b", text)]
        table.append(f'    {clause.__name__}: "{" ".join(used)}",\n')
    return "\n\n".join([_HEADER, *functions, f"RELATIONS_USED = {{\n{''.join(table)}}}\n"])


def _format(formula: z3.ExprRef, names: Counter[str]) -> str:
    if z3.is_quantifier(formula):
        return _format_quantifier(formula, names)
    name, parts = formula.decl().name(), [_format(part, names) for part in formula.children()]
    if name in ("and", "or"):
        return f"({f' {name} '.join(parts)})"
    if name in SORTS and parts:
        return f"({_format_row(parts)} in s.{name})"
    if name in _TEMPLATES:
        return _TEMPLATES[name].format(*parts)
    assert not parts, f"no translation for {name}"
    return name


def _format_quantifier(formula: z3.QuantifierRef, names: Counter[str]) -> str:
    """Format a search for an example or a counterexample. Where it can, it iterates over the rows of a relation."""
    variables = {name: z3.Const(_new_name(name, names), old.sort()) for name, old in bound_variables(formula).items()}
    inner, unbound = body(formula, **variables), {str(variable): variable for variable in variables.values()}
    if formula.is_exists():
        wanted = conjuncts(inner)
    else:
        wanted = [*conjuncts(inner.arg(0)), z3.Not(inner.arg(1))] if z3.is_implies(inner) else [z3.Not(inner)]
    words = []
    while unbound:
        atoms = [part for part in wanted if z3.is_app(part) and part.decl().name() in SORTS]
        atom = next((atom for atom in atoms if mentions(atom, list(unbound.values()))), None)
        if atom is None:
            name, variable = unbound.popitem()
            words.append(f"for {name} in {_DOMAINS[variable.sort().name()]}")
        else:
            wanted = [part for part in wanted if part is not atom]
            given = [_format(argument, names) for argument in atom.children()]
            row = [name if unbound.pop(name, None) is not None else _new_name("x", names) for name in given]
            words.append(f"for {_format_row(row)} in s.{atom.decl().name()}")
            words += [f"if {found} == {name}" for found, name in zip(row, given, strict=True) if found != name]
        words += [f"if {_format(part, names)}" for part in wanted if not mentions(part, list(unbound.values()))]
        wanted = [part for part in wanted if mentions(part, list(unbound.values()))]
    return f"({'' if formula.is_exists() else 'not '}any(True {' '.join(words)}))"


def _format_row(values: list[str]) -> str:
    return f"({', '.join(values)}{',' * (len(values) == 1)})"


def _new_name(name: str, names: Counter[str]) -> str:
    names[name] += 1
    return f"{name}{names[name]}"
