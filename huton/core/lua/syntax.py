"""The syntax tree. Names are already resolved to variables, and ``line`` is the line that an error reports."""

from __future__ import annotations

from typing import NamedTuple

from huton.core.lua.values import Value


class Variable:
    """A local variable or a parameter.

    Attributes:
        name: its name.
        number: its position among the variables that are in scope in its function.
        is_captured: whether an inner function uses it.
    """

    def __init__(self, name: bytes, number: int) -> None:
        self.name = name
        self.number = number
        self.is_captured = False


class Constant(NamedTuple):
    """``nil``, ``true``, ``false``, a number or a string."""

    value: Value


class Varargs(NamedTuple):
    """``...``."""


class Local(NamedTuple):
    """A use of a variable. If it belongs to an outer function, *upvalue* is its index in this function's upvalues."""

    variable: Variable
    upvalue: int | None = None


class Global(NamedTuple):
    """A use of a name that no variable has."""

    name: bytes
    line: int


class Index(NamedTuple):
    """``table[key]`` or ``table.key``."""

    table: Expression
    key: Expression
    line: int


class Call(NamedTuple):
    """``target(arguments)`` or ``target:method(arguments)``."""

    target: Expression
    method: bytes | None
    arguments: list[Expression]
    line: int


class Parenthesized(NamedTuple):
    """``(inner)``, which has exactly one value."""

    inner: Expression


class Unary(NamedTuple):
    """``-``, ``not`` or ``#`` with its operand."""

    operator: str
    operand: Expression
    line: int


class Binary(NamedTuple):
    """Any binary operator except ``..``, with its operands."""

    operator: str
    left: Expression
    right: Expression
    line: int


class Concat(NamedTuple):
    """``a .. b .. c``."""

    parts: list[Expression]
    line: int


class TableConstructor(NamedTuple):
    """``{[key] = value, value}``. The key of a positional field is None."""

    fields: list[tuple[Expression | None, Expression]]
    line: int


class FunctionBody(NamedTuple):
    """``function (parameters) body end``. *upvalues* are expressions of the enclosing function."""

    parameters: list[Variable]
    has_varargs: bool
    body: Block
    upvalues: list[Local]
    variable_count: int


class Declare(NamedTuple):
    """``local variables = values``. A ``local function`` is in scope in its own value."""

    variables: list[Variable]
    values: list[Expression]


class Assign(NamedTuple):
    """``targets = values``."""

    targets: list[Expression]
    values: list[Expression]
    line: int


class Do(NamedTuple):
    """``do body end``."""

    body: Block


class If(NamedTuple):
    """``if`` and each ``elseif`` as (condition, body). An ``else`` is a last branch with the condition ``true``."""

    branches: list[tuple[Expression, Block]]


class While(NamedTuple):
    """``while condition do body end``."""

    condition: Expression
    body: Block


class Repeat(NamedTuple):
    """``repeat body until condition``."""

    body: Block
    condition: Expression


class ForRange(NamedTuple):
    """``for variable = start, limit, step do body end``. *bounds* has all three expressions."""

    variable: Variable
    bounds: list[Expression]
    body: Block
    line: int


class ForIn(NamedTuple):
    """``for variables in values do body end``."""

    variables: list[Variable]
    values: list[Expression]
    body: Block
    line: int


class Return(NamedTuple):
    """``return values``."""

    values: list[Expression]


class Break(NamedTuple):
    """``break``."""


Expression = (
    Constant
    | Varargs
    | Local
    | Global
    | Index
    | Call
    | Parenthesized
    | Unary
    | Binary
    | Concat
    | TableConstructor
    | FunctionBody
)
Statement = Declare | Assign | Call | Do | If | While | Repeat | ForRange | ForIn | Return | Break
Block = list[Statement]
