"""A recursive-descent parser for Lua 5.1 (Reference Manual, §8), which also resolves names to variables."""

from __future__ import annotations

from typing import Final

from huton.core.lua import syntax
from huton.core.lua.lexer import END, NAME, NUMBER, STRING, Token, tokenize
from huton.core.lua.syntax import Block, Constant, Expression, Local, Statement, Variable
from huton.core.lua.values import LuaSyntaxError, SourceTooLarge

NESTING_MAX: Final = 100
"""How deeply blocks and expressions can be nested."""

TOKENS_MAX: Final = 30_000
"""The most tokens in a chunk, which limits the time to compile it."""

VARIABLES_MAX: Final = 200
UPVALUES_MAX: Final = 60

TOO_DEEP: Final = "chunk has too many syntax levels"

_PRIORITIES: Final = {
    "or": (1, 1),
    "and": (2, 2),
    **dict.fromkeys(("<", ">", "<=", ">=", "~=", "=="), (3, 3)),
    "..": (5, 5),
    **dict.fromkeys("+-", (6, 6)),
    **dict.fromkeys("*/%", (7, 7)),
    "^": (10, 9),
}
"""How strongly each binary operator binds its left and its right operand."""

_UNARY_PRIORITY: Final = 8
_BLOCK_ENDS: Final = ("else", "elseif", "end", "until", END)
_LITERALS: Final = {"nil": None, "true": True, "false": False}


def parse(source: bytes) -> tuple[syntax.FunctionBody, int]:
    """Return the main function of *source*, and the number of tokens.

    Raises:
        LuaSyntaxError: *source* is invalid or exceeds a limit.
    """
    parser = _Parser(source)
    body = parser.block()
    parser.expect(END)
    return syntax.FunctionBody([], True, body, [], parser.scope.variable_count), parser.token_count


class _FunctionScope:
    """The variables of a function that is being parsed."""

    def __init__(self, outer: _FunctionScope | None) -> None:
        self.outer = outer
        self.visible: list[Variable] = []
        self.variable_count = 0
        self.upvalues: list[Local] = []
        self.captured: dict[bytes, Local | None] = {}  # The outer scopes cannot change while this one is parsed.
        self.has_varargs = outer is None
        self.loop_depth = 0

    def resolve(self, name: bytes) -> Local | None:
        for variable in reversed(self.visible):
            if variable.name == name:
                return Local(variable)
        if name not in self.captured:
            found = None if self.outer is None else self.outer.resolve(name)
            self.captured[name] = None if found is None else Local(found.variable, len(self.upvalues))
            if found is not None:
                found.variable.is_captured = True
                self.upvalues.append(found)
        return self.captured[name]


class _Parser:
    def __init__(self, source: bytes) -> None:
        self.scope = _FunctionScope(None)
        self.token_count = 0
        self._tokens = tokenize(source)
        self._token = next(self._tokens)
        self._lookahead: Token | None = None
        self._line = 1  # The line of the last token that was consumed.
        self._nesting = 0

    # ------------------------------------------------------------------ tokens

    def _advance(self) -> Token:
        token = self._token
        self._token, self._lookahead, self._line = self._lookahead or next(self._tokens), None, token.line
        self.token_count += 1
        if self.token_count > TOKENS_MAX:
            raise SourceTooLarge(f"chunk has more than {TOKENS_MAX} tokens", token.line)
        return token

    def _peek(self) -> Token:
        self._lookahead = self._lookahead or next(self._tokens)
        return self._lookahead

    def _accept(self, kind: str) -> bool:
        if self._token.kind != kind:
            return False
        self._advance()
        return True

    def expect(self, kind: str, opening: Token | None = None) -> Token:
        if self._token.kind == kind:
            return self._advance()
        if opening is None or opening.line == self._token.line:
            raise self._error(f"'{kind}' expected")
        raise self._error(f"'{kind}' expected (to close '{opening.kind}' at line {opening.line})")

    def _names(self) -> list[bytes]:
        names = [self.expect(NAME).text]
        while self._accept(","):
            names.append(self.expect(NAME).text)
        return names

    def _error(self, message: str) -> LuaSyntaxError:
        return LuaSyntaxError(message, self._token.line, self._token.text)

    def _nest(self) -> None:
        self._nesting += 1
        if self._nesting > NESTING_MAX:
            raise SourceTooLarge(TOO_DEEP, self._token.line)

    # ------------------------------------------------------------------ variables

    def _declare(self, names: list[bytes]) -> list[Variable]:
        scope = self.scope
        variables = [Variable(name, number) for number, name in enumerate(names, len(scope.visible))]
        scope.visible += variables
        scope.variable_count = max(scope.variable_count, len(scope.visible))
        if scope.variable_count > VARIABLES_MAX:
            raise LuaSyntaxError(f"function has more than {VARIABLES_MAX} local variables", self._line)
        return variables

    def _variable(self) -> Expression:
        name = self.expect(NAME).text
        return self.scope.resolve(name) or syntax.Global(name, self._line)

    # ------------------------------------------------------------------ statements

    def block(self) -> Block:
        visible = len(self.scope.visible)
        statements = self._statements()
        del self.scope.visible[visible:]
        return statements

    def _statements(self) -> Block:
        self._nest()
        statements: Block = []
        while self._token.kind not in _BLOCK_ENDS:
            statements.append(self._statement())
            self._accept(";")
            if isinstance(statements[-1], syntax.Return | syntax.Break):
                break
        self._nesting -= 1
        return statements

    def _statement(self) -> Statement:
        parse_rest = _KEYWORD_STATEMENTS.get(self._token.kind)
        return self._call_or_assignment() if parse_rest is None else parse_rest(self, self._advance())

    def _call_or_assignment(self) -> Statement:
        targets = [self._suffixed()]
        if isinstance(targets[0], syntax.Call):
            return targets[0]
        while True:
            if not isinstance(targets[-1], Local | syntax.Global | syntax.Index):
                raise self._error("syntax error")
            if not self._accept(","):
                break
            targets.append(self._suffixed())
        self.expect("=")
        return syntax.Assign(targets, self._expressions(), self._line)

    def _if(self, opening: Token) -> Statement:
        branches: list[tuple[Expression, Block]] = []
        while not branches or self._accept("elseif"):
            condition = self._expression()
            self.expect("then")
            branches.append((condition, self.block()))
        if self._accept("else"):
            branches.append((Constant(True), self.block()))
        self.expect("end", opening)
        return syntax.If(branches)

    def _do(self, opening: Token) -> Statement:
        body = self.block()
        self.expect("end", opening)
        return syntax.Do(body)

    def _while(self, opening: Token) -> Statement:
        return syntax.While(self._expression(), self._loop_body([], opening)[1])

    def _repeat(self, opening: Token) -> Statement:
        visible = len(self.scope.visible)
        self.scope.loop_depth += 1
        body = self._statements()
        self.scope.loop_depth -= 1
        self.expect("until", opening)
        condition = self._expression()  # The condition sees the body's variables.
        del self.scope.visible[visible:]
        return syntax.Repeat(body, condition)

    def _for(self, opening: Token) -> Statement:
        names = self._names()
        if len(names) == 1 and self._accept("="):
            bounds = [self._expression()]
            self.expect(",")
            bounds.append(self._expression())
            bounds.append(self._expression() if self._accept(",") else Constant(1.0))
            variables, body = self._loop_body(names, opening)
            return syntax.ForRange(variables[0], bounds, body, opening.line)
        if len(names) == 1 and self._token.kind != "in":
            raise self._error("'=' or 'in' expected")
        self.expect("in")
        values = self._expressions()
        variables, body = self._loop_body(names, opening)
        return syntax.ForIn(variables, values, body, opening.line)

    def _loop_body(self, names: list[bytes], opening: Token) -> tuple[list[Variable], Block]:
        self.expect("do")
        visible = len(self.scope.visible)
        variables = self._declare(names)
        self.scope.loop_depth += 1
        body = self._statements()
        self.scope.loop_depth -= 1
        del self.scope.visible[visible:]
        self.expect("end", opening)
        return variables, body

    def _function_statement(self, opening: Token) -> Statement:
        target, is_method = self._variable(), False
        while not is_method and self._token.kind in (".", ":"):
            is_method = self._advance().kind == ":"
            target = syntax.Index(target, Constant(self.expect(NAME).text), self._line)
        return syntax.Assign([target], [self._function(opening, is_method=is_method)], opening.line)

    def _local(self, _opening: Token) -> Statement:
        if self._token.kind == "function":
            opening = self._advance()
            variables = self._declare([self.expect(NAME).text])
            return syntax.Declare(variables, [self._function(opening)])
        names = self._names()
        values = self._expressions() if self._accept("=") else []
        return syntax.Declare(self._declare(names), values)

    def _return(self, _opening: Token) -> Statement:
        return syntax.Return([] if self._token.kind in (*_BLOCK_ENDS, ";") else self._expressions())

    def _break(self, _opening: Token) -> Statement:
        if not self.scope.loop_depth:
            raise self._error("no loop to break")
        return syntax.Break()

    # ------------------------------------------------------------------ expressions

    def _expressions(self) -> list[Expression]:
        expressions = [self._expression()]
        while self._accept(","):
            expressions.append(self._expression())
        return expressions

    def _expression(self, priority: int = 0) -> Expression:
        """Parse an expression, up to the first operator that does not bind more strongly than *priority*."""
        self._nest()
        left: Expression
        if self._token.kind in ("not", "-", "#"):
            left = syntax.Unary(self._advance().kind, self._expression(_UNARY_PRIORITY), self._line)
        else:
            left = self._operand()
        while _PRIORITIES.get(self._token.kind, (0, 0))[0] > priority:
            operator = self._advance().kind
            right = self._expression(_PRIORITIES[operator][1])
            if operator == "..":
                parts = [left, right]
                while self._accept(".."):
                    parts.append(self._expression(_PRIORITIES[operator][1]))
                left = syntax.Concat(parts, self._line)
            else:
                left = syntax.Binary(operator, left, right, self._line)
        self._nesting -= 1
        return left

    def _operand(self) -> Expression:
        kind = self._token.kind
        if kind in (NUMBER, STRING):
            return Constant(self._advance().value)
        if kind in _LITERALS:
            return Constant(_LITERALS[self._advance().kind])
        if kind == "...":
            if not self.scope.has_varargs:
                raise self._error("cannot use '...' outside a vararg function")
            self._advance()
            return syntax.Varargs()
        if kind == "{":
            return self._table()
        return self._function(self._advance()) if kind == "function" else self._suffixed()

    def _suffixed(self) -> Expression:
        """Parse a name or an expression in parentheses, and the indexes and calls that follow."""
        if self._token.kind == NAME:
            result = self._variable()
        elif self._token.kind == "(":
            opening = self._advance()
            result = syntax.Parenthesized(self._expression())
            self.expect(")", opening)
        else:
            raise self._error("unexpected symbol")
        while True:
            if self._accept("."):
                result = syntax.Index(result, Constant(self.expect(NAME).text), self._line)
            elif self._accept("["):
                result = syntax.Index(result, self._expression(), self.expect("]").line)
            elif self._accept(":"):
                result = self._call(result, self.expect(NAME).text)
            elif self._token.kind in ("(", "{", STRING):
                result = self._call(result, None)
            else:
                return result

    def _call(self, target: Expression, method: bytes | None) -> Expression:
        opening = self._token
        arguments: list[Expression]
        if opening.kind == STRING:
            arguments = [Constant(self._advance().value)]
        elif opening.kind == "{":
            arguments = [self._table()]
        elif opening.kind != "(":
            raise self._error("function arguments expected")
        elif opening.line != self._line:
            raise self._error("ambiguous syntax (function call x new statement)")
        else:
            self._advance()
            arguments = [] if self._token.kind == ")" else self._expressions()
            self.expect(")", opening)
        return syntax.Call(target, method, arguments, opening.line)

    def _table(self) -> Expression:
        opening = self._advance()
        fields: list[tuple[Expression | None, Expression]] = []
        while self._token.kind != "}":
            key: Expression | None = None
            if self._token.kind == NAME and self._peek().kind == "=":
                key = Constant(self._advance().text)
            elif self._accept("["):
                key = self._expression()
                self.expect("]")
            if key is not None:
                self.expect("=")
            fields.append((key, self._expression()))
            if not (self._accept(",") or self._accept(";")):
                break
        return syntax.TableConstructor(fields, self.expect("}", opening).line)

    def _function(self, opening: Token, *, is_method: bool = False) -> Expression:
        outer = self.scope
        scope = self.scope = _FunctionScope(outer)
        names = [b"self"] if is_method else []
        self.expect("(")
        has_more = self._token.kind != ")"
        while has_more:
            scope.has_varargs = self._accept("...")
            if not scope.has_varargs:
                if self._token.kind != NAME:
                    raise self._error("<name> or '...' expected")
                names.append(self._advance().text)
            has_more = not scope.has_varargs and self._accept(",")
        self.expect(")")
        parameters = self._declare(names)
        body = self._statements()
        self.expect("end", opening)
        if len(scope.upvalues) > UPVALUES_MAX:
            raise LuaSyntaxError(f"function at line {opening.line} has more than {UPVALUES_MAX} upvalues", self._line)
        self.scope = outer
        return syntax.FunctionBody(parameters, scope.has_varargs, body, scope.upvalues, scope.variable_count)


_KEYWORD_STATEMENTS: Final = {
    "if": _Parser._if,
    "do": _Parser._do,
    "while": _Parser._while,
    "repeat": _Parser._repeat,
    "for": _Parser._for,
    "function": _Parser._function_statement,
    "local": _Parser._local,
    "return": _Parser._return,
    "break": _Parser._break,
}
