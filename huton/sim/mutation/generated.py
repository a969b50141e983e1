"""Generated mutants: every small change of three kinds that the simulated code allows.

A mutant drops one operand of ``and`` or ``or``, swaps ``min`` and ``max``, or shifts a boundary (``<`` and ``<=``, or
``>`` and ``>=``). The population has every such change in the body of a function in ``SIMULATED_CODE``, whether or not
a run reaches it. It omits assertions, the arguments of ``raise``, and operands that assign a name.
"""

from __future__ import annotations

import ast
from collections.abc import Container, Iterator, Sequence
from copy import deepcopy
from itertools import takewhile
from pathlib import Path
from typing import Final

import attrs

from huton.sim.mutation.mutant_probes import FUNCTIONS, is_pure
from huton.sim.mutation.mutants import PACKAGE_DIR

SIMULATED_CODE: Final = (
    *("core/raft/", "core/replica/", "core/kv/", "core/statemachine/", "core/peers/", "core/wire/", "core/archive/"),
    *(
        "core/bootstrap/discovery.py",
        "core/bootstrap/join.py",
        "core/bootstrap/protocol.py",
        "core/bootstrap/responder.py",
    ),
    *("core/bootstrap/force_new_cluster.py", "core/storage/overlay.py", "_lmdb/snapshots.py", "_lmdb/journal.py"),
    *(
        "_lmdb/mapped/publisher.py",
        "_lmdb/mapped/tree.py",
        "_runtime/node/direct_reads.py",
        "_runtime/rpc/mapped_reader.py",
    ),
    *("_runtime/rpc/client_protocol.py", "_runtime/rpc/server_protocol.py", "_runtime/rpc/failover.py"),
    *(
        "_runtime/backend/leases/job_ledger.py",
        "_runtime/backend/leases/lock_lease.py",
        "_runtime/backend/transactions/transaction_buffer.py",
    ),
    *("_runtime/backend/waiting/",),
)
"""The packages and modules of huton whose logic the simulator runs, by the start of their paths."""

ASSERTION_ERRORS: Final = ("AssertionError", "SafetyViolation")
SHIFTED: Final[dict[type[ast.cmpop], type[ast.cmpop]]] = {
    ast.Lt: ast.LtE,
    ast.LtE: ast.Lt,
    ast.Gt: ast.GtE,
    ast.GtE: ast.Gt,
}
SWAPPED: Final = {"min": "max", "max": "min"}


@attrs.frozen
class GeneratedMutant:
    """One change of one expression.

    Attributes:
        file: the path of the module, relative to the package.
        number: the mutant's position among those of its module.
        expression: the real expression.
        part: the position of the operand or the comparison that changes.
    """

    file: str
    number: int
    expression: ast.BoolOp | ast.Compare | ast.Call
    part: int

    @property
    def name(self) -> str:
        return f"{self.file}:{self.expression.lineno}#{self.number}"

    @property
    def about(self) -> str:
        """The change, as text."""
        real = ast.unparse(self.expression)
        if isinstance(self.expression, ast.BoolOp):
            return f"drop `{ast.unparse(self.expression.values[self.part])}` from `{real}`"
        return f"`{ast.unparse(self._mutated())}` instead of `{real}`"

    def _mutated(self) -> ast.expr:
        node = deepcopy(self.expression)
        if isinstance(node, ast.BoolOp):
            del node.values[self.part]
            return node if len(node.values) > 1 else node.values[0]
        if isinstance(node, ast.Compare):
            node.ops[self.part] = SHIFTED[type(node.ops[self.part])]()
        else:
            node.func = ast.Name(SWAPPED[ast.unparse(node.func)])
        return node

    def sources(self) -> dict[Path, str]:
        """Return the mutated text of the module, by its path relative to the checkout."""
        node = self.expression
        assert node.end_lineno is not None
        lines = (PACKAGE_DIR / self.file).read_bytes().splitlines(keepends=True)  # Columns count bytes.
        before = b"".join(lines[: node.lineno - 1]) + lines[node.lineno - 1][: node.col_offset]
        after = lines[node.end_lineno - 1][node.end_col_offset :] + b"".join(lines[node.end_lineno :])
        return {Path("huton", self.file): f"{before.decode()}({ast.unparse(self._mutated())}){after.decode()}"}


def generate_mutants(prefixes: Sequence[str] = ()) -> list[GeneratedMutant]:
    """Return the mutants of the modules whose paths start with one of *prefixes*, or all if there is no prefix."""
    files = sorted(path.relative_to(PACKAGE_DIR).as_posix() for path in PACKAGE_DIR.rglob("*.py"))
    return [
        mutant
        for file in files
        if file.startswith(SIMULATED_CODE) and file.startswith(tuple(prefixes) or "")
        for mutant in _mutants_of(file, _parse(file))
    ]


def _parse(file: str) -> ast.Module:
    return ast.parse((PACKAGE_DIR / file).read_bytes())


def _mutants_of(file: str, tree: ast.Module) -> list[GeneratedMutant]:
    places = _find_places(tree, in_function=False)
    return [GeneratedMutant(file, number, node, part) for number, (node, part) in enumerate(places, start=1)]


def _find_places(node: ast.AST, *, in_function: bool) -> Iterator[tuple[ast.BoolOp | ast.Compare | ast.Call, int]]:
    """Yield each expression in *node* that has mutants, once with each part that can change."""
    children = list(ast.iter_child_nodes(node))
    match node:
        case ast.Assert() | ast.Raise() | ast.JoinedStr():
            return
        case ast.If(body=[ast.Raise(exc=ast.Call(func=ast.Name(id=error)))]) if error in ASSERTION_ERRORS:
            children = [*node.orelse]
        case _ if isinstance(node, FUNCTIONS):
            children, in_function = [*node.body], True
        case ast.BoolOp() if in_function:
            for part, operand in enumerate(node.values):
                if not any(isinstance(each, ast.NamedExpr) for each in ast.walk(operand)):
                    yield node, part
        case ast.Compare() if in_function:
            yield from ((node, part) for part, operator in enumerate(node.ops) if type(operator) in SHIFTED)
        case ast.Call(func=ast.Name(id=function)) if in_function and function in SWAPPED:
            yield node, 0
    for child in children:
        yield from _find_places(child, in_function=in_function)


# ------------------------------------------------------------------ probes


def probed_source(file: str, names: Container[str]) -> str:
    """Return the module *file* with a call into ``expression_probes`` for each of its mutants in *names*."""
    tree = _parse(file)
    conditions = _find_conditions(tree)

    mutants = [mutant for mutant in _mutants_of(file, tree) if mutant.name in names]
    remainders = [_remainder(mutant) for mutant in mutants]
    for mutant, remainder in zip(mutants, remainders, strict=True):
        node, part, name = mutant.expression, mutant.part, ast.Constant(mutant.name)
        if isinstance(node, ast.BoolOp):
            facts = (isinstance(node.op, ast.Or), part == len(node.values) - 1, node in conditions)
            place = ast.Tuple([ast.Constant(fact) for fact in facts])
            node.values[part] = _call("operand", name, node.values[part], remainder, place)
        elif isinstance(node, ast.Compare):
            sides = [node.left, *node.comparators]
            sides[part : part + 2] = _call("left", name, sides[part]), _call("right", name, sides[part + 1])
            node.left, *node.comparators = sides
        else:
            node.args = [ast.Starred(_call("candidates", name, *node.args))]
    # Each module starts with a docstring and the import from ``__future__``.
    tree.body[2:2] = ast.parse("from huton.sim.mutation import expression_probes as _probes").body
    return ast.unparse(tree)


def _call(probe: str, *arguments: ast.expr) -> ast.expr:
    return ast.Call(ast.Attribute(ast.Name("_probes"), probe), list(arguments), [])


def _remainder(mutant: GeneratedMutant) -> ast.expr:
    """Return a lambda for the operands after the dropped one, up to the first that may have a side effect, or None."""
    node = mutant.expression
    if isinstance(node, ast.BoolOp) and (operands := list(takewhile(is_pure, node.values[mutant.part + 1 :]))):
        return ast.parse(f"lambda: {ast.unparse(ast.BoolOp(node.op, operands))}", mode="eval").body
    return ast.Constant(None)


def _find_conditions(tree: ast.Module) -> list[ast.expr]:
    """Return the expressions of which only the truth value is used."""
    conditions: list[ast.expr] = []
    for node in ast.walk(tree):
        match node:
            case ast.If(test=test) | ast.While(test=test) | ast.IfExp(test=test) | ast.UnaryOp(ast.Not(), test):
                conditions.append(test)
            case ast.comprehension():
                conditions += node.ifs
            case ast.BoolOp() if node in conditions:
                conditions += node.values
    return conditions
