"""Draw random mutants: the operators of Cosmic Ray, and the deletion of a statement, in the bodies of functions."""

from __future__ import annotations

import ast
import difflib
import random
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from typing import Any, Final

import parso
from cosmic_ray.mutating import mutate_code
from cosmic_ray.operators.operator import Operator
from cosmic_ray.plugins import get_operator, operator_names

OPERATORS: Final = re.compile(
    r"core/(AddNot|ExceptionReplacer|NumberReplacer|ZeroIterationForLoop|Replace\w+With\w+"
    r"|ReplaceBinaryOperator_(Add_Sub|Sub_Add|Mul_Div|FloorDiv_Mul)|ReplaceUnaryOperator_Delete_(Not|USub)"
    r"|ReplaceComparisonOperator_(Eq_NotEq|NotEq_Eq|Is_IsNot|IsNot_Is|(Lt|Gt)E?_(Lt|Gt)E?))"
)
"""The operators whose results a programmer could write by mistake. The others mostly cause a ``TypeError``."""

LOG_LEVELS: Final = {"debug", "info"}


class DeleteStatement(Operator):
    """Replace a call, an assignment to an attribute or item, ``del``, ``raise`` or a bare ``return`` with ``pass``."""

    def mutation_positions(self, node: Any) -> Iterator[Any]:
        if node.type == "simple_stmt":
            match ast.parse(node.get_code(include_prefix=False)).body[0]:
                case ast.Assign() if (
                    function := node.search_ancestor("funcdef")
                ) and function.name.value == "__init__":
                    pass  # Any use of the attribute would raise.
                case (
                    ast.Expr(ast.Call() | ast.Await())
                    | ast.Assign([ast.Attribute() | ast.Subscript()])
                    | ast.AugAssign()
                    | ast.Delete()
                    | ast.Raise()
                    | ast.Return(None)
                ):
                    yield node.start_pos, node.end_pos

    def mutate(self, node: Any, _index: int) -> Any:
        return parso.parse(f"{node.get_first_leaf().prefix}pass\n")

    @classmethod
    def examples(cls) -> tuple[()]:
        return ()


@dataclass(frozen=True)
class Mutant:
    """A changed module.

    Attributes:
        line: the line that a test must execute to meet the change.
    """

    module: str
    line: int
    original: str
    source: str

    def patch(self) -> str:
        """Return the change, for ``git apply``."""
        sides = self.original.splitlines(keepends=True), self.source.splitlines(keepends=True)
        return "".join(difflib.unified_diff(*sides, f"a/{self.module}", f"b/{self.module}"))


def draw(sources: Mapping[str, str], seed: int, count: int) -> list[Mutant]:
    """Return mutants at *count* different places in *sources*, each of which is equally likely.

    The first mutants of a seed do not depend on *count*.
    """
    places = [(module, *place) for module, source in sorted(sources.items()) for place in _places(source)]
    if count > len(places):
        raise ValueError(f"expected at most {len(places)} mutants, which is all that these modules have; got {count}")
    generator = random.Random(seed)
    generator.shuffle(places)
    mutants = []
    for module, line, changes in places[:count]:
        source = mutate_code(sources[module], *generator.choice(changes))
        source = source.replace("CosmicRayTestingException", "FloatingPointError")  # That name is not defined.
        mutants.append(Mutant(module, _executable_line(sources[module], line), sources[module], source))
    return mutants


@cache
def _operators() -> list[Operator]:
    return [
        DeleteStatement(),
        *(get_operator(name)() for name in sorted(operator_names()) if OPERATORS.fullmatch(name)),
    ]


def _places(source: str) -> Iterator[tuple[int, list[tuple[Operator, int]]]]:
    """Yield the line of each place, and the operators that apply there, each with the number of that occurrence."""
    lines = _behavior_lines(source)
    nodes = list(_nodes(parso.parse(source)))
    places = defaultdict(list)
    for operator in _operators():
        spans = (span for node in nodes for span in operator.mutation_positions(node))
        for occurrence, span in enumerate(spans):
            if span[0][0] in lines:
                places[span].append((operator, occurrence))
    for span, changes in sorted(places.items()):
        yield span[0][0], changes


def _nodes(node: Any) -> Iterator[Any]:
    """Yield the nodes in the order in which Cosmic Ray numbers the occurrences."""
    yield node
    for child in getattr(node, "children", ()):
        yield from _nodes(child)


def _behavior_lines(source: str) -> set[int]:
    """Return the lines in the bodies of functions, without assertions, ``__repr__`` and logs below a warning."""
    included: set[int] = set()
    excluded: set[int] = set()
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Assert() | ast.FunctionDef(name="__repr__"):
                excluded.update(range(node.lineno, node.end_lineno + 1))
            case ast.Call(ast.Attribute(attr=level)) if level in LOG_LEVELS:
                excluded.update(range(node.lineno, node.end_lineno + 1))
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                included.update(range(node.body[0].lineno, node.end_lineno + 1))
    return included - excluded


def _executable_line(source: str, line: int) -> int:
    """Return *line*, or the last line before it that has bytecode. Python folds the constants of several lines."""
    lines, codes = set(), [compile(source, "", "exec")]
    for code in codes:
        lines.update(number for *_, number in code.co_lines() if number)
        codes += [constant for constant in code.co_consts if isinstance(constant, type(code))]
    return max(number for number in lines if number <= line)
