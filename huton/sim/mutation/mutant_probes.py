"""Probes that tell, during a run of the real code, which mutants could have changed that run.

A mutant behaves like the real code until it reaches an edited statement. If the edit changes only a condition or a
value, the two also stay equal for as long as the old and the new expression agree. A run that triggers no probe of a
mutant therefore has the same result with that mutant, and need not be repeated. One probed run serves all mutants.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator, Sequence
from difflib import SequenceMatcher
from pathlib import Path
from typing import Final

from huton.sim.mutation.mutants import PACKAGE_DIR, Mutant, mutated_sources

TRIGGERED: Final = "_triggered_mutants"
"""The name of the builtin to which the probes report: a dict whose keys are the names of mutants."""

PURE_CALLS: Final = (
    *("abs", "all", "any", "bool", "isinstance", "len", "max", "min", "sum", "type"),
    *("endswith", "get", "items", "startswith", "term_at", "values"),
)
"""Functions without side effects, which a probe may call a second time. So may those named ``is_…`` or ``has_…``."""

FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef)
BLOCKS: Final = ("body", "orelse", "finalbody")

Probe = tuple[list[ast.stmt], int, str]
"""A block of the real code, a position in it, and the condition under which the mutant differs from there on."""


def probed_sources(mutants: Sequence[Mutant]) -> tuple[dict[Path, str], list[str]]:
    """Return the real code with the probes of *mutants*, by file, and the mutants that can change every run.

    The second group has edits outside function bodies, such as a changed constant.
    """
    trees: dict[Path, ast.Module] = {}
    probes: list[tuple[Probe, str]] = []
    unprobed = []
    for mutant in mutants:
        for file, source in mutated_sources(mutant).items():
            if file not in trees:
                trees[file] = ast.parse((PACKAGE_DIR.parent / file).read_text(encoding="utf-8"))
            functions = _changed_functions(trees[file].body, ast.parse(source).body)
            if functions is None:
                unprobed.append(mutant.name)
            for old, new in functions or ():
                probes.extend((probe, mutant.name) for probe in _find_probes(old, new))
    # Insert from the end of each block, so that the earlier positions stay valid.
    for (block, position, condition), name in sorted(probes, key=lambda item: -item[0][1]):
        report = f"{TRIGGERED}[{name!r}] = None"
        block[position:position] = ast.parse(f"try:\n if {condition}: {report}\nexcept Exception: {report}").body
    return {file: ast.unparse(tree) for file, tree in trees.items()}, unprobed


def _changed_functions(old: list[ast.stmt], new: list[ast.stmt]) -> list[tuple[list[ast.stmt], list[ast.stmt]]] | None:
    """Return the old and new bodies of the functions that differ, or None if anything else differs."""
    old, new = ([node for node in block if not isinstance(node, ast.Import | ast.ImportFrom)] for block in (old, new))
    if len(old) != len(new):
        return None
    changed = []
    for real, mutated in zip(old, new, strict=True):
        if ast.dump(real) == ast.dump(mutated):
            continue
        if _header(real) != _header(mutated):
            return None
        if isinstance(real, FUNCTIONS) and isinstance(mutated, FUNCTIONS):
            changed.append((real.body, mutated.body))
        elif isinstance(real, ast.ClassDef) and isinstance(mutated, ast.ClassDef):
            methods = _changed_functions(real.body, mutated.body)
            if methods is None:
                return None
            changed.extend(methods)
        else:
            return None
    return changed


def _find_probes(old: list[ast.stmt], new: list[ast.stmt]) -> Iterator[Probe]:
    """Yield a probe for each place at which the block *new* can start to behave differently from the block *old*."""
    matcher = SequenceMatcher(None, [*map(ast.dump, old)], [*map(ast.dump, new)], autojunk=False)
    for change, start, end, new_start, new_end in matcher.get_opcodes():
        removed, added = old[start:end], new[new_start:new_end]
        if change == "replace" and len(removed) == len(added):
            for position, (real, mutated) in enumerate(zip(removed, added, strict=True), start):
                yield from _compare_statements(real, mutated, old, position)
        elif change != "equal":
            yield old, start, " or ".join(_takes_effect(statement) for statement in (*removed, *added))


def _compare_statements(real: ast.stmt, mutated: ast.stmt, block: list[ast.stmt], position: int) -> Iterator[Probe]:
    """Yield the probes for a statement *real*, at *position* in *block*, that a mutant replaces with *mutated*."""
    if _header(real) != _header(mutated):
        field, template = ("test", "bool({}) != bool({})") if isinstance(real, ast.If) else ("value", "({}) != ({})")
        values = [getattr(statement, field, None) for statement in (real, mutated)]
        expressions = [value for value in values if isinstance(value, ast.expr) and _is_pure(value)]
        if len(expressions) < 2 or _header(real, field) != _header(mutated, field):
            yield block, position, "True"
            return
        yield block, position, template.format(*map(ast.unparse, expressions))
    for name in BLOCKS:
        yield from _find_probes(getattr(real, name, []), getattr(mutated, name, []))


def _takes_effect(statement: ast.stmt) -> str:
    """Return the condition under which it matters whether *statement* is present."""
    if isinstance(statement, ast.If) and not statement.orelse and _is_pure(statement.test):
        return f"({ast.unparse(statement.test)})"
    return "True"


def _header(statement: ast.stmt, *ignored: str) -> str:
    """Return a comparable form of *statement* without its nested blocks and the *ignored* fields."""
    fields = {name: value for name, value in ast.iter_fields(statement) if name not in (*BLOCKS, *ignored)}
    parts = (part for value in fields.values() for part in (value if isinstance(value, list) else [value]))
    return repr([type(statement), *(ast.dump(part) if isinstance(part, ast.AST) else part for part in parts)])


def _is_pure(expression: ast.expr) -> bool:
    """Return whether *expression* can be evaluated an extra time without changing the run."""
    for node in ast.walk(expression):
        if isinstance(node, ast.NamedExpr | ast.Await | ast.Yield | ast.YieldFrom):
            return False
        if isinstance(node, ast.Call):
            name = ast.unparse(node.func).rpartition(".")[2].lstrip("_")
            if name not in PURE_CALLS and not name.startswith(("is_", "has_")):
                return False
    return True
