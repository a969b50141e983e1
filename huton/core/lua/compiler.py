"""Compile a chunk to Python closures. No Python source is generated or executed.

Fuel is charged per block: when a block starts, it pays for all its statements, apart from their inner blocks. Every
iteration and every call starts a block, so no run can continue without paying.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from huton.core.lua import operators, syntax
from huton.core.lua.closures import BREAK, FIRST_VARIABLE, Closure, Evaluate, Execute, Frame, Prototype
from huton.core.lua.expressions import CALL_FUEL, ExpressionCompiler, describe, frame_position
from huton.core.lua.parser import parse
from huton.core.lua.runtime import Function, reserve_stack
from huton.core.lua.values import Value

_COMPILER_FRAMES: Final = 720
"""The most Python frames that the parser or the compiler needs: 7 for each nesting, or 3.5 for each level."""

_CALL_FRAMES: Final = 5
"""The most Python frames between an expression and the body of a function that it calls, such as a metamethod."""

_Store = Callable[[Frame, Value, Value, Value], None]
"""Assigns to a target. The arguments after the frame are the target's table and key, if it has any, and the value."""


class Chunk(NamedTuple):
    """A compiled script. It has no state, so any number of runs can share it."""

    function: Function
    token_count: int


def compile_chunk(source: bytes) -> Chunk:
    """Compile *source*.

    Raises:
        LuaSyntaxError: *source* is invalid or exceeds a limit.
    """
    reserve_stack(_COMPILER_FRAMES)
    main, token_count = parse(source)
    return Chunk(Closure(_Compiler().prototype(main), []), token_count)


class _Compiler(ExpressionCompiler):
    def prototype(self, node: syntax.FunctionBody) -> Prototype:
        outer_highest, self.highest_level = self.highest_level, self.level
        body = self._block(node.body, 4 + len(node.parameters) + (node.variable_count + len(node.upvalues)) // 8)
        depth, self.highest_level = self.highest_level - self.level + _CALL_FRAMES, outer_highest
        captured = [FIRST_VARIABLE + variable.number for variable in node.parameters if variable.is_captured]
        return Prototype(body, len(node.parameters), captured, [None] * node.variable_count, depth)

    def _block(self, nodes: syntax.Block, extra_fuel: int = 0) -> Execute:
        outer_fuel, self.fuel = self.fuel, extra_fuel + 1
        self.enter()
        statements = []
        for node in nodes:
            self.enter(node)
            statements.append(_COMPILERS[type(node)](self, node))
            self.level -= 1
        self.level -= 1
        fuel, self.fuel = self.fuel, outer_fuel

        def execute(frame: Frame) -> Any:
            runtime = frame[0]
            runtime.fuel -= fuel
            if runtime.fuel < runtime.check_below:
                runtime.check_fuel()
            for statement in statements:
                signal = statement(frame)
                if signal is not None:
                    return signal
            return None

        return execute

    def _call_statement(self, node: syntax.Call) -> Execute:
        return self.call(node, "none")

    def _return(self, node: syntax.Return) -> Execute:
        if len(node.values) == 1 and isinstance(node.values[0], syntax.Call):
            return self.call(node.values[0], "tail")
        return self.expressions(node.values)

    def _break(self, _node: syntax.Break) -> Execute:
        return lambda _frame: BREAK

    def _do(self, node: syntax.Do) -> Execute:
        return self._block(node.body)

    # ------------------------------------------------------------------ assignments

    def _declare(self, node: syntax.Declare) -> Execute:
        self.fuel += 2 * len(node.variables)
        first = node.variables[0]
        position = FIRST_VARIABLE + first.number
        if len(node.variables) > 1 or len(node.values) != 1:
            bind, get_values = _binder(node.variables), self.expressions(node.values)
            return lambda frame: bind(frame, get_values(frame))
        get_value = self.expression(node.values[0])

        def declare(frame: Frame) -> None:
            frame[position] = get_value(frame)

        def declare_cell(frame: Frame) -> None:
            # The cell exists first, because a ``local function`` can capture itself.
            cell = frame[position] = [None]
            cell[0] = get_value(frame)

        return declare_cell if first.is_captured else declare

    def _assign(self, node: syntax.Assign) -> Execute:
        target = node.targets[0]
        if len(node.targets) == len(node.values) == 1 and isinstance(target, syntax.Local):
            store_local, get_value = _local_store(target), self.expression(node.values[0])
            self.fuel += 1
            return lambda frame: store_local(frame, None, None, get_value(frame))
        targets = [self._target(target, node.line) for target in node.targets]
        get_values = self.expressions(node.values)

        def assign(frame: Frame) -> None:
            places = []
            for get_table, get_key, store in targets:
                places.append((get_table(frame), get_key(frame), store))
            values = get_values(frame)
            while places:  # Lua assigns from right to left.
                table, key, store = places.pop()
                store(frame, table, key, values[len(places)] if len(places) < len(values) else None)

        return assign

    def _target(self, node: syntax.Expression, line: int) -> tuple[Evaluate, Evaluate, _Store]:
        """Compile the target of an assignment: the code for its table, for its key, and for storing a value."""
        self.fuel += 8
        name = describe(node.table) if isinstance(node, syntax.Index) else ""

        def store_field(frame: Frame, table: Value, key: Value, value: Value) -> None:
            frame[0].line = line
            operators.set_index(frame[0], table, key, value, name)

        def store_global(frame: Frame, _table: Value, _key: Value, _value: Value) -> None:
            frame[0].line = line
            raise frame[0].error("Attempt to modify a readonly table")

        if isinstance(node, syntax.Index):
            return self.expression(node.table), self.expression(node.key), store_field
        return _nil, _nil, _local_store(node) if isinstance(node, syntax.Local) else store_global

    # ------------------------------------------------------------------ control flow

    def _if(self, node: syntax.If) -> Execute:
        branches = [(self.expression(condition), self._block(body)) for condition, body in node.branches]

        def execute(frame: Frame) -> Any:
            for condition, body in branches:
                value = condition(frame)
                if value is not None and value is not False:
                    return body(frame)
            return None

        return execute

    def _conditional_loop(self, node: syntax.While | syntax.Repeat) -> Execute:
        fuel_before = self.fuel
        condition = self.expression(node.condition)
        body = self._block(node.body, self.fuel - fuel_before)

        def execute_while(frame: Frame) -> Any:
            while (value := condition(frame)) is not None and value is not False:
                if (signal := body(frame)) is not None:
                    return None if signal is BREAK else signal
            return None

        def execute_repeat(frame: Frame) -> Any:
            while (signal := body(frame)) is None:
                if (value := condition(frame)) is not None and value is not False:
                    return None
            return None if signal is BREAK else signal

        return execute_while if isinstance(node, syntax.While) else execute_repeat

    def _for_range(self, node: syntax.ForRange) -> Execute:
        self.fuel += 6
        bounds = list(zip(map(self.expression, node.bounds), ("initial value", "limit", "step"), strict=True))
        body, line = self._block(node.body, 1), node.line
        position, is_captured = FIRST_VARIABLE + node.variable.number, node.variable.is_captured

        def execute(frame: Frame) -> Any:
            runtime, numbers = frame[0], []
            for get_bound, name in bounds:
                number = operators.to_number(runtime, get_bound(frame))
                if number is None:
                    runtime.line = line
                    raise runtime.error(f"'for' {name} must be a number")
                numbers.append(number)
            value, limit, step = numbers
            value = value - step + step  # Lua rounds the first value in this way.
            while value <= limit if step > 0 else value >= limit:
                frame[position] = [value] if is_captured else value
                if (signal := body(frame)) is not None:
                    return None if signal is BREAK else signal
                value += step
            return None

        return execute

    def _for_in(self, node: syntax.ForIn) -> Execute:
        self.fuel += CALL_FUEL
        get_values, bind, line = self.expressions(node.values), _binder(node.variables), node.line
        body = self._block(node.body, 2 * len(node.variables) + 2)

        def execute(frame: Frame) -> Any:
            runtime = frame[0]
            iterator, state, control = [*get_values(frame), None, None, None][:3]
            while True:
                runtime.line, arguments = line, [state, control]
                values = runtime.callable(iterator, arguments).call(runtime, arguments)
                if not values or (control := values[0]) is None:
                    return None
                bind(frame, values)
                if (signal := body(frame)) is not None:
                    return None if signal is BREAK else signal

        return execute


def _nil(_frame: Frame) -> None:
    return None


def _local_store(local: syntax.Local) -> _Store:
    position = frame_position(local)

    def store(frame: Frame, _table: Value, _key: Value, value: Value) -> None:
        frame[position] = value

    def store_in_cell(frame: Frame, _table: Value, _key: Value, value: Value) -> None:
        frame[position][0] = value

    return store_in_cell if local.variable.is_captured else store


def _binder(variables: Sequence[syntax.Variable]) -> Callable[[Frame, list[Value]], None]:
    """Return a function that creates *variables* with the given values. Missing values are nil."""
    slots = [(at, FIRST_VARIABLE + variable.number, variable.is_captured) for at, variable in enumerate(variables)]

    def bind(frame: Frame, values: list[Value]) -> None:
        for at, position, is_captured in slots:
            value = values[at] if at < len(values) else None
            frame[position] = [value] if is_captured else value

    return bind


_COMPILERS: Final[dict[type, Callable[[_Compiler, Any], Execute]]] = {
    syntax.Declare: _Compiler._declare,
    syntax.Assign: _Compiler._assign,
    syntax.Call: _Compiler._call_statement,
    syntax.Do: _Compiler._do,
    syntax.If: _Compiler._if,
    syntax.While: _Compiler._conditional_loop,
    syntax.Repeat: _Compiler._conditional_loop,
    syntax.ForRange: _Compiler._for_range,
    syntax.ForIn: _Compiler._for_in,
    syntax.Return: _Compiler._return,
    syntax.Break: _Compiler._break,
}
