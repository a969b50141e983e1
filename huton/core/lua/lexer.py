"""Split Lua source into tokens (Lua 5.1 Reference Manual, §2.1)."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from huton.core.lua.numbers import parse_number
from huton.core.lua.values import LuaSyntaxError, Value

NAME: Final = "<name>"
NUMBER: Final = "<number>"
STRING: Final = "<string>"
END: Final = "<eof>"

_KEYWORDS: Final = frozenset(
    b"and break do else elseif end false for function if in local nil not or repeat return then true until "
    b"while".split()
)

_TOKEN: Final = re.compile(
    rb"""(?P<space>(?:\s+|--(?!\[=*\[)[^\r\n]*)+)
    |(?P<name>[A-Za-z_]\w*)
    |(?P<number>\.?\d[\d.]*(?:[eE][-+]?)?\w*)
    |(?P<long>(?:--)?\[(?P<level>=*)\[)
    |(?P<quoted>"(?:[^"\\\r\n]+|\\\r\n|\\\n\r|\\.)*(?P<double>")?|'(?:[^'\\\r\n]+|\\\r\n|\\\n\r|\\.)*(?P<single>')?)
    |(?P<symbol>\.\.\.?|[=~<>]=|.)""",
    re.VERBOSE | re.DOTALL,
)
_NEWLINE: Final = re.compile(rb"\r\n?|\n\r?")
_ESCAPE: Final = re.compile(rb"\\(\d{1,3}|\r\n|\n\r|.)", re.DOTALL)
_ESCAPED: Final = {b"a": b"\a", b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t", b"v": b"\v"}


class Token(NamedTuple):
    """One token.

    Attributes:
        kind: ``NAME``, ``NUMBER``, ``STRING``, ``END``, or the text of a keyword or a symbol.
        text: the token as it appears in the source.
        line: the line on which the token ends.
        value: the value of a number or a string.
    """

    kind: str
    text: bytes
    line: int
    value: Value = None


def tokenize(source: bytes) -> Iterator[Token]:
    """Yield the tokens of *source*, and then ``END`` forever.

    Raises:
        LuaSyntaxError: a string, a comment or a number is malformed.
    """
    position, line = 0, 1
    while match := _TOKEN.match(source, position):
        group, text, position = match.lastgroup, match[0], match.end()
        if group == "space":
            line += len(_NEWLINE.findall(text))
        elif group == "name":
            yield Token(text.decode() if text in _KEYWORDS else NAME, text, line)
        elif group == "symbol":
            yield Token(text.decode("latin-1"), text, line)
        elif group == "number":
            number = parse_number(text)
            if number is None:
                raise LuaSyntaxError("malformed number", line, text)
            yield Token(NUMBER, text, line, number)
        elif group == "quoted":
            line += len(_NEWLINE.findall(text))
            if not (match["double"] or match["single"]):
                raise LuaSyntaxError("unfinished string", line, text if position < len(source) else END.encode())
            yield Token(STRING, text, line, _unescape(text, line))
        else:
            is_comment, closing = text.startswith(b"--"), b"]%b]" % match["level"]
            end = source.find(closing, position)
            body, newlines = _NEWLINE.subn(b"\n", source[position : len(source) if end < 0 else end])
            line += newlines
            if end < 0:
                raise LuaSyntaxError(f"unfinished long {'comment' if is_comment else 'string'}", line, END.encode())
            position = end + len(closing)
            if not is_comment:
                yield Token(STRING, source[match.start() : position], line, body.removeprefix(b"\n"))
    while True:
        yield Token(END, END.encode(), line)


def _unescape(quoted: bytes, line: int) -> bytes:
    def replace(match: re.Match[bytes]) -> bytes:
        escape = match[1]
        if not escape.isdigit():
            return b"\n" if escape[0] in b"\r\n" else _ESCAPED.get(escape, escape)
        if int(escape) > 255:
            raise LuaSyntaxError("escape sequence too large", line, quoted[: match.start() + 1])
        return bytes((int(escape),))

    return _ESCAPE.sub(replace, quoted[1:-1])
