"""The ``cjson`` library, with the default settings of Lua CJSON in Redis.

Python's ``json`` is not used: it works on text instead of bytes, and its limits and messages depend on the version.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from math import isfinite
from typing import Any, Final

from huton.core.lua.library.builtin import BadArgument, Library, convert_argument
from huton.core.lua.library.strings import join
from huton.core.lua.numbers import parse_number
from huton.core.lua.runtime import TABLE_FUEL, Runtime
from huton.core.lua.values import LuaError, Table, Userdata, Value, type_name

NULL: Final = Userdata()
CJSON: Final = Library(null=NULL)

NESTING_MAX: Final = 1000

DEFAULT_SETTINGS: Final[Mapping[str, Sequence[Any]]] = {
    "decode_invalid_numbers": (True,),
    "decode_max_depth": (NESTING_MAX,),
    "encode_invalid_numbers": (False,),
    "encode_keep_buffer": (True,),
    "encode_max_depth": (NESTING_MAX,),
    "encode_number_precision": (14,),
    "encode_sparse_array": (False, 2, 10),
}

_INVALID_NUMBER: Final = re.compile(rb"\+|-?(?:0[0-9x]|inf|nan)", re.IGNORECASE)
_UNSAFE: Final = re.compile(rb'[\0-\x1f"\\/\x7f]')
_SHORT_ESCAPES: Final = dict(zip(b'"\\/\b\f\n\r\t', b'"\\/bfnrt', strict=True))
_UNESCAPED: Final = {bytes((letter,)): bytes((byte,)) for byte, letter in _SHORT_ESCAPES.items()}
_ESCAPE: Final = re.compile(rb"\\(?:u([dD][89abAB]\w\w)\\u([dD][c-fC-F]\w\w)|u([0-9a-fA-F]{4})|(.))", re.DOTALL)
_TOKEN: Final = re.compile(
    rb"""[ \t\r\n]*+(?:(?P<symbol>[][{}:,])|(?P<string>")|(?P<literal>true|false|null)
    |(?P<number>[-+]?(?i:0x[0-9a-f]+|\d++\.?\d*+(?:e[-+]?\d+)?|inf(?:inity)?|nan))|(?P<end>\Z)|(?P<invalid>))""",
    re.VERBOSE,
)
_STRING_STOP: Final = re.compile(rb'["\0]|\\.|\Z', re.DOTALL)
_LITERALS: Final = {b"true": True, b"false": False, b"null": NULL}
_SYMBOLS: Final = {
    b"{": "T_OBJ_BEGIN",
    b"}": "T_OBJ_END",
    b"[": "T_ARR_BEGIN",
    b"]": "T_ARR_END",
    b":": "T_COLON",
    b",": "T_COMMA",
}


def setting(runtime: Runtime, name: str) -> Sequence[Any]:
    """Return the current arguments of the setting *name*. ``cjson_settings`` changes them."""
    return runtime.json_settings.get(name) or DEFAULT_SETTINGS[name]


@CJSON.function("encode", "*v")
def _encode(runtime: Runtime, *values: Value) -> list[Value]:
    if len(values) != 1:
        raise BadArgument(1, "expected 1 argument")
    pieces: list[bytes] = []
    _encode_into(runtime, pieces, values[0], 1)
    return [join(runtime, pieces)]


def _encode_into(runtime: Runtime, pieces: list[bytes], value: Value, nesting: int) -> None:
    runtime.spend(8)
    if type(value) is not Table:
        pieces.append(_encode_scalar(runtime, value))
        return
    if nesting > setting(runtime, "encode_max_depth")[0]:
        raise runtime.error(f"Cannot serialise, excessive nesting ({nesting})")
    runtime.descend(1)
    runtime.spend(TABLE_FUEL + 6 * value.slot_count)
    length = _array_length(runtime, value)
    pieces.append(b"[" if length else b"{")
    for index in range(length):
        pieces.append(b"," if index else b"")
        _encode_into(runtime, pieces, value.get(index + 1.0), nesting + 1)
    for index, (key, item) in enumerate(() if length else value.items()):
        if type(key) not in (bytes, float):
            raise runtime.error(f"Cannot serialise {type_name(key)}: table key must be a number or string")
        name = _encode_scalar(runtime, key)
        pieces += (b"," if index else b"", name if type(key) is bytes else b'"%b"' % name, b":")
        _encode_into(runtime, pieces, item, nesting + 1)
    pieces.append(b"]" if length else b"}")
    runtime.depth -= 1


def _array_length(runtime: Runtime, table: Table) -> int:
    """Return the length of the JSON array for *table*, or 0 if it becomes an object."""
    keys = [key for key, _ in table.items()]
    if not all(type(key) is float and key >= 1 and key.is_integer() for key in keys):
        return 0
    length = int(max(keys, default=0))
    becomes_object, ratio, safe_length = setting(runtime, "encode_sparse_array")
    if ratio and length > max(safe_length, ratio * len(keys)):
        if becomes_object:
            return 0
        raise runtime.error("Cannot serialise table: excessively sparse array")
    return length


def _encode_scalar(runtime: Runtime, value: Value) -> bytes:
    def escape(match: re.Match[bytes]) -> bytes:
        runtime.spend(8)
        byte = match[0][0]
        return b"\\%c" % _SHORT_ESCAPES[byte] if byte in _SHORT_ESCAPES else b"\\u%04x" % byte

    if type(value) is bytes:
        runtime.spend(4 + len(value) // 16)
        return b'"%b"' % _UNSAFE.sub(escape, value)
    if type(value) is float:
        allowed = isfinite(value) or setting(runtime, "encode_invalid_numbers")[0]
        if not allowed:
            raise runtime.error("Cannot serialise number: must not be NaN or Inf")
        return b"%.*g" % (setting(runtime, "encode_number_precision")[0], value) if allowed is True else b"null"
    if type(value) is bool:
        return b"true" if value else b"false"
    if value is None or value is NULL:
        return b"null"
    raise runtime.error(f"Cannot serialise {type_name(value)}: type not supported")


@CJSON.function("decode", "*v")
def _decode(runtime: Runtime, *values: Value) -> list[Value]:
    if len(values) != 1:
        raise BadArgument(1, "expected 1 argument")
    text = convert_argument(runtime, "s", values[0], 1)
    runtime.spend(10 + len(text) // 4)
    decoder = _Decoder(runtime, text)
    value = decoder.value(1)
    decoder.expect("T_END", "the end")
    return [value]


class _Decoder:
    """Parses JSON with one token of lookahead. Tokens have the names that Lua CJSON uses in its error messages."""

    def __init__(self, runtime: Runtime, text: bytes) -> None:
        self._runtime = runtime
        self._text = text
        self._start = self._end = 0
        self._kind = ""
        self._value: Value = None
        self._advance()

    def value(self, nesting: int) -> Value:
        kind = self._kind
        if kind in ("T_STRING", "T_NUMBER", "T_BOOLEAN", "T_NULL"):
            return self.expect(kind, "value")
        if kind not in ("T_OBJ_BEGIN", "T_ARR_BEGIN"):
            raise self._unexpected("value")
        if nesting > setting(self._runtime, "decode_max_depth")[0]:
            raise self._runtime.error(f"Found too many nested data structures ({nesting}) at character {self._end}")
        self._runtime.descend(1)
        self._runtime.spend(TABLE_FUEL)
        self._advance()
        table, is_object = Table(), kind == "T_OBJ_BEGIN"
        closing = "T_OBJ_END" if is_object else "T_ARR_END"
        has_more = self._kind != closing
        while has_more:
            if is_object:
                key = self.expect("T_STRING", "object key string")
                self.expect("T_COLON", "colon")
                table.set(key, self.value(nesting + 1))
            else:
                table.append(self.value(nesting + 1))
            has_more = self._kind != closing
            if has_more:
                self.expect("T_COMMA", f"comma or {'object' if is_object else 'array'} end")
        self._advance()
        self._runtime.depth -= 1
        return table

    def expect(self, kind: str, description: str) -> Value:
        if self._kind != kind:
            raise self._unexpected(description)
        value = self._value
        self._advance()
        return value

    def _unexpected(self, description: str) -> LuaError:
        return self._runtime.error(f"Expected {description} but found {self._kind} at character {self._start + 1}")

    def _advance(self) -> None:
        self._runtime.spend(14)
        match = _TOKEN.match(self._text, self._end)
        assert match is not None
        assert match.lastgroup is not None
        group, token = match.lastgroup, match[match.lastgroup]
        self._start, self._end = match.span(group)
        if group == "symbol":
            self._kind = _SYMBOLS[token]
        elif group == "string":
            self._read_string()
        elif group == "number":
            self._kind, self._value = "T_NUMBER", parse_number(token)
            if not setting(self._runtime, "decode_invalid_numbers")[0] and _INVALID_NUMBER.match(token):
                self._kind = "invalid number" if token[0] in b"-0" else "invalid token"
        elif group == "literal":
            self._kind, self._value = "T_NULL" if token == b"null" else "T_BOOLEAN", _LITERALS[token]
        else:
            self._kind = "T_END" if group == "end" else "invalid token"

    def _read_string(self) -> None:
        stop = next(match for match in self._string_stops() if not match[0].startswith(b"\\"))
        body, self._kind, self._end = self._text[self._end : stop.start()], "T_STRING", stop.end()
        self._value = _ESCAPE.sub(self._unescape, body)
        if self._kind == "T_STRING" and stop[0] != b'"':
            self._kind, self._start = "unexpected end of string", stop.start()

    def _string_stops(self) -> Iterator[re.Match[bytes]]:
        for match in _STRING_STOP.finditer(self._text, self._end):
            self._runtime.spend(6)
            yield match

    def _unescape(self, match: re.Match[bytes]) -> bytes:
        self._runtime.spend(12)
        if match[4] in _UNESCAPED:
            return _UNESCAPED[match[4]]
        try:
            if match[4] is None:
                return bytes.fromhex((match[3] or match[1] + match[2]).decode()).decode("utf-16-be").encode()
        except ValueError:
            pass  # A surrogate has no partner.
        if self._kind == "T_STRING":
            self._kind = "invalid escape code" if match[4] not in (None, b"u") else "invalid unicode escape code"
            self._start += 1 + match.start()
        return b""
