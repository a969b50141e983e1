"""Compile expressions to Python closures, each of which takes a frame.

``huton.core.lua.compiler`` adds the statements.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Sequence
from typing import Any, Final

from huton.core.lua import operators, syntax
from huton.core.lua.closures import FIRST_VARIABLE, Closure, Evaluate, EvaluateAll, Frame, Prototype
from huton.core.lua.parser import TOO_DEEP
from huton.core.lua.runtime import TABLE_FUEL, Function
from huton.core.lua.syntax import Expression
from huton.core.lua.values import SourceTooLarge, Table, Value, show

LEVELS_MAX: Final = 200
"""The maximum height of the syntax tree. A chain such as ``a + b + c`` has one level for each operator."""

CALL_FUEL: Final = 8

_ORDERINGS: Final[dict[str, Callable[[float, float], bool]]] = {
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


def frame_position(local: syntax.Local) -> int:
    """Return the index of a variable or of its cell in the frame."""
    return FIRST_VARIABLE + local.variable.number if local.upvalue is None else -1 - local.upvalue


def describe(node: Expression) -> str:
    """Return how an error message names the value of *node*, such as ``local 'x'``, or an empty string."""
    while isinstance(node, syntax.Parenthesized):
        node = node.inner
    match node:
        case syntax.Local(variable, upvalue):
            return f"{'local' if upvalue is None else 'upvalue'} '{show(variable.name)}'"
        case syntax.Global(name):
            return f"global '{show(name)}'"
        case syntax.Index(_, syntax.Constant(bytes() as key)):
            return f"field '{show(key)}'"
        case syntax.Index():
            return "field '?'"
    return ""


class ExpressionCompiler:
    """Compiles expressions, and measures their fuel and their depth.

    Attributes:
        fuel: the cost of the code that has been compiled for the current block. The block pays it when it starts.
        level: the current level of the syntax tree. The code of each level uses at most one Python frame.
        highest_level: the highest level so far in the current function.
        line: the latest line that a node has named.
    """

    def __init__(self) -> None:
        self.fuel = 0
        self.level = 0
        self.highest_level = 0
        self.line = 1

    def prototype(self, node: syntax.FunctionBody) -> Prototype:
        """Compile the body of a function."""
        raise NotImplementedError

    def enter(self, node: object = None) -> None:
        """Begin a level of the tree. The caller decrements ``level`` afterwards."""
        self.fuel += 1
        self.level += 1
        self.highest_level = max(self.highest_level, self.level)
        self.line = getattr(node, "line", self.line)
        if self.level > LEVELS_MAX:
            raise SourceTooLarge(TOO_DEEP, self.line)

    def expression(self, node: Expression) -> Evaluate:
        """Compile *node* for its first value."""
        self.enter(node)
        code = _COMPILERS[type(node)](self, node)
        self.level -= 1
        return code

    def expressions(self, nodes: Sequence[Expression]) -> EvaluateAll:
        """Compile a list of expressions. A call or ``...`` in the last position contributes all its values."""
        self.enter()
        is_open = bool(nodes) and isinstance(nodes[-1], syntax.Call | syntax.Varargs)
        singles = [self.expression(node) for node in (nodes[:-1] if is_open else nodes)]
        rest = self._all_values(nodes[-1]) if is_open else None
        self.level -= 1

        def evaluate(frame: Frame) -> list[Value]:
            values = []
            for single in singles:
                values.append(single(frame))
            if rest is not None:
                more = rest(frame)
                frame[0].spend(len(more) // 2)
                values += more
            return values

        return evaluate

    def _all_values(self, node: Expression) -> EvaluateAll:
        self.enter(node)
        code: EvaluateAll = self.call(node, "all") if isinstance(node, syntax.Call) else operator.itemgetter(1)
        self.level -= 1
        return code

    def call(self, node: syntax.Call, wanted: str) -> Callable[[Frame], Any]:
        """Compile a call. *wanted* is "first", "all" or "none" of its results, or "tail" for a tail call."""
        self.fuel += CALL_FUEL
        target, get_arguments = self.expression(node.target), self.expressions(node.arguments)
        method, line, target_name = node.method, node.line, describe(node.target)
        name = target_name if method is None else f"method '{show(method)}'"
        is_tail, wants_all, wants_first = wanted == "tail", wanted == "all", wanted == "first"

        def call(frame: Frame) -> Any:
            runtime, function = frame[0], target(frame)
            if method is None:
                arguments = get_arguments(frame)
            else:
                runtime.line, receiver = line, function
                function = operators.get_index(runtime, receiver, method, target_name)
                arguments = [receiver, *get_arguments(frame)]
            runtime.line = line
            if not isinstance(function, Function):
                function = runtime.callable(function, arguments, name)
            if is_tail:
                return function, arguments
            results = function.call(runtime, arguments)
            if wants_first:
                return results[0] if results else None
            return results if wants_all else None

        return call

    def _first_result(self, node: syntax.Call) -> Evaluate:
        return self.call(node, "first")

    def _constant(self, node: syntax.Constant) -> Evaluate:
        value = node.value
        return lambda _frame: value

    def _varargs(self, _node: syntax.Varargs) -> Evaluate:
        return lambda frame: frame[1][0] if frame[1] else None

    def _parenthesized(self, node: syntax.Parenthesized) -> Evaluate:
        return self.expression(node.inner)

    def _local(self, node: syntax.Local) -> Evaluate:
        position = frame_position(node)
        return (lambda frame: frame[position][0]) if node.variable.is_captured else operator.itemgetter(position)

    def _global(self, node: syntax.Global) -> Evaluate:
        name, line = node

        def evaluate(frame: Frame) -> Value:
            runtime = frame[0]
            value = runtime.globals.get(name)
            if value is None:
                runtime.line = line
                runtime.check_implemented(name)
                raise runtime.error(f"Script attempted to access nonexistent global variable '{show(name)}'")
            return value

        return evaluate

    def _index(self, node: syntax.Index) -> Evaluate:
        self.fuel += 2
        get_table, get_key = self.expression(node.table), self.expression(node.key)
        name, line = describe(node.table), node.line

        def evaluate(frame: Frame) -> Value:
            table, key = get_table(frame), get_key(frame)
            if type(table) is Table and table.metatable is None:
                return operators.raw_get(frame[0], table, key)
            frame[0].line = line
            return operators.get_index(frame[0], table, key, name)

        return evaluate

    def _unary(self, node: syntax.Unary) -> Evaluate:
        operand, name, line = self.expression(node.operand), describe(node.operand), node.line

        def invert(frame: Frame) -> Value:
            value = operand(frame)
            return value is None or value is False

        def negate(frame: Frame) -> Value:
            value = operand(frame)
            frame[0].line = line
            return operators.negate(frame[0], value, name)

        def measure(frame: Frame) -> Value:
            value = operand(frame)
            if type(value) is Table:
                return float(len(value.array))
            if type(value) is bytes:
                return float(len(value))
            frame[0].line = line
            raise frame[0].type_error("get length of", value, name)

        return {"not": invert, "-": negate, "#": measure}[node.operator]

    def _binary(self, node: syntax.Binary) -> Evaluate:
        self.fuel += 1
        left, right = self.expression(node.left), self.expression(node.right)
        if node.operator in operators.ARITHMETIC:
            return _arithmetic(node, left, right)
        if node.operator in _ORDERINGS:
            return _ordering(node, left, right)
        if node.operator in ("==", "~="):
            return _equality(node, left, right)
        is_and = node.operator == "and"

        def evaluate(frame: Frame) -> Value:
            value = left(frame)
            return value if (value is None or value is False) is is_and else right(frame)

        return evaluate

    def _concat(self, node: syntax.Concat) -> Evaluate:
        self.fuel += 6 + 2 * len(node.parts)
        parts = [self.expression(part) for part in node.parts]
        names, line = [describe(part) for part in node.parts], node.line

        def evaluate(frame: Frame) -> Value:
            values = []
            for part in parts:
                values.append(part(frame))
            frame[0].line = line
            return operators.concatenate(frame[0], values, names)

        return evaluate

    def _table(self, node: syntax.TableConstructor) -> Evaluate:
        self.fuel += TABLE_FUEL + 3 * len(node.fields)
        nodes, line, get_rest = node.fields, node.line, None
        if nodes and nodes[-1][0] is None:
            nodes, get_rest = nodes[:-1], self.expressions([nodes[-1][1]])
        fields = [(None if key is None else self.expression(key), self.expression(value)) for key, value in nodes]

        def evaluate(frame: Frame) -> Value:
            array, keyed = [], []
            for get_key, get_value in fields:
                if get_key is None:
                    array.append(get_value(frame))
                else:
                    keyed.append((get_key(frame), get_value(frame)))
            if get_rest is not None:
                array += get_rest(frame)
            count = len(array)
            while array and array[-1] is None:
                array.pop()
            table, frame[0].line = Table(array), line
            for key, value in keyed:
                if not (type(key) is float and 1 <= key <= count and key.is_integer()):  # Positional fields win.
                    operators.raw_set(frame[0], table, key, value)
            return table

        return evaluate

    def _function(self, node: syntax.FunctionBody) -> Evaluate:
        self.fuel += TABLE_FUEL + len(node.upvalues)
        prototype = self.prototype(node)
        positions = [frame_position(upvalue) for upvalue in reversed(node.upvalues)]
        return lambda frame: Closure(prototype, [frame[position] for position in positions])


def _arithmetic(node: syntax.Binary, get_left: Evaluate, get_right: Evaluate) -> Evaluate:
    symbol, line, names = node.operator, node.line, (describe(node.left), describe(node.right))
    function, is_cheap = operators.ARITHMETIC[symbol][0], symbol not in "%^"

    def evaluate(frame: Frame) -> Value:
        left, right = get_left(frame), get_right(frame)
        if is_cheap and type(left) is float and type(right) is float:
            return function(left, right)
        frame[0].line = line
        return operators.arithmetic(frame[0], symbol, left, right, names)

    return evaluate


def _ordering(node: syntax.Binary, get_left: Evaluate, get_right: Evaluate) -> Evaluate:
    function, line = _ORDERINGS[node.operator], node.line
    is_reversed, or_equal = ">" in node.operator, "=" in node.operator

    def evaluate(frame: Frame) -> Value:
        left, right = get_left(frame), get_right(frame)
        if type(left) is float and type(right) is float:
            return function(left, right)
        if is_reversed:
            left, right = right, left
        frame[0].line = line
        return operators.is_less(frame[0], left, right, or_equal=or_equal)

    return evaluate


def _equality(node: syntax.Binary, get_left: Evaluate, get_right: Evaluate) -> Evaluate:
    expected, line = node.operator == "==", node.line

    def evaluate(frame: Frame) -> Value:
        left, right = get_left(frame), get_right(frame)
        frame[0].line = line
        return operators.equals(frame[0], left, right) is expected

    return evaluate


_COMPILERS: Final[dict[type, Callable[[ExpressionCompiler, Any], Evaluate]]] = {
    syntax.Constant: ExpressionCompiler._constant,
    syntax.Varargs: ExpressionCompiler._varargs,
    syntax.Local: ExpressionCompiler._local,
    syntax.Global: ExpressionCompiler._global,
    syntax.Index: ExpressionCompiler._index,
    syntax.Call: ExpressionCompiler._first_result,
    syntax.Parenthesized: ExpressionCompiler._parenthesized,
    syntax.Unary: ExpressionCompiler._unary,
    syntax.Binary: ExpressionCompiler._binary,
    syntax.Concat: ExpressionCompiler._concat,
    syntax.TableConstructor: ExpressionCompiler._table,
    syntax.FunctionBody: ExpressionCompiler._function,
}
