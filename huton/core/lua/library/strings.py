"""The ``string`` library (Reference Manual, §5.4)."""

from __future__ import annotations

import re
from math import isfinite
from typing import Final

from huton.core.lua.library.builtin import RESULTS_MAX, BadArgument, Builtin, Library, convert_argument
from huton.core.lua.numbers import truncate
from huton.core.lua.operators import get_index, to_string
from huton.core.lua.patterns import Matcher
from huton.core.lua.runtime import TABLE_FUEL, Function, Runtime
from huton.core.lua.values import Table, Value, is_true, show, type_name

STRING: Final = Library()

_SPECIAL: Final = re.compile(rb"[\^$*+?.(\[%-]")
_REFERENCE: Final = re.compile(rb"%(.?)", re.DOTALL)
_DIRECTIVE: Final = re.compile(rb"%([-+ #0]*)(\d{0,2})(?:\.(\d{0,2}))?(.?)", re.DOTALL)
_QUOTED: Final = ((b"\\", b"\\\\"), (b'"', b'\\"'), (b"\n", b"\\\n"), (b"\r", b"\\r"), (b"\0", b"\\000"))


def join(runtime: Runtime, pieces: list[bytes], separator: bytes = b"") -> bytes:
    """Pay for the joined *pieces*, and return them."""
    runtime.allocate(sum(map(len, pieces)) + len(separator) * max(0, len(pieces) - 1))
    return separator.join(pieces)


def _span(text: bytes, first: int, last: int) -> tuple[int, int]:
    """Convert Lua's inclusive positions, which count from the end if negative, to ``0 <= start <= end <= length``."""
    start = min(max(first - 1 if first >= 0 else len(text) + first, 0), len(text))
    return start, max(start, min(last if last >= 0 else len(text) + last + 1, len(text)))


@STRING.function("len", "s")
def _len(_runtime: Runtime, text: bytes) -> list[Value]:
    return [float(len(text))]


@STRING.function("sub", "siI")
def _sub(runtime: Runtime, text: bytes, first: int, last: int | None) -> list[Value]:
    start, end = _span(text, first, -1 if last is None else last)
    runtime.spend(8)
    runtime.allocate(end - start)
    return [text[start:end]]


@STRING.function("upper", "s")
def _upper(runtime: Runtime, text: bytes) -> list[Value]:
    runtime.allocate(len(text))
    return [text.upper()]


@STRING.function("lower", "s")
def _lower(runtime: Runtime, text: bytes) -> list[Value]:
    runtime.allocate(len(text))
    return [text.lower()]


@STRING.function("reverse", "s")
def _reverse(runtime: Runtime, text: bytes) -> list[Value]:
    runtime.allocate(len(text))
    return [text[::-1]]


@STRING.function("rep", "si")
def _rep(runtime: Runtime, text: bytes, count: int) -> list[Value]:
    count = max(count, 0) if text else 0
    runtime.allocate(len(text) * count)
    return [text * count]


@STRING.function("byte", "sII")
def _byte(runtime: Runtime, text: bytes, first: int | None, last: int | None) -> list[Value]:
    first = 1 if first is None else first
    start, end = _span(text, first, first if last is None else last)
    if end - start > RESULTS_MAX:
        raise runtime.error("stack overflow (string slice too long)")
    runtime.spend(8 + end - start)
    return [float(byte) for byte in text[start:end]]


@STRING.function("char", "*i")
def _char(_runtime: Runtime, *codes: int) -> list[Value]:
    for number, code in enumerate(codes, 1):
        if not 0 <= code <= 255:
            raise BadArgument(number, "invalid value")
    return [bytes(codes)]


# ---------------------------------------------------------------------- patterns


@STRING.function("find", "ssIV")
def _find(runtime: Runtime, text: bytes, pattern: bytes, first: int | None, is_plain: Value) -> list[Value]:
    start = _span(text, 1 if first is None else first, -1)[0]
    runtime.spend(10 + len(pattern) // 8)
    if is_true(is_plain) or not _SPECIAL.search(pattern.partition(b"\0")[0]):
        found = text.find(pattern, start)
        # ``bytes.find`` may compare up to about 100 bytes at each position before it changes to a linear algorithm.
        runtime.spend(((len(text) if found < 0 else found) - start) * (8 + min(len(pattern), 100)) // 256)
        return [None] if found < 0 else [found + 1.0, float(found + len(pattern))]
    matcher = Matcher(runtime, text, pattern)
    span = matcher.search(start)
    return [None] if span is None else [span[0] + 1.0, float(span[1]), *matcher.captures(None)]


@STRING.function("match", "ssI")
def _match(runtime: Runtime, text: bytes, pattern: bytes, first: int | None) -> list[Value]:
    matcher = Matcher(runtime, text, pattern)
    span = matcher.search(_span(text, 1 if first is None else first, -1)[0])
    return [None] if span is None else matcher.captures(span)


@STRING.function("gmatch", "ss")
@STRING.function("gfind", "ss")
def _gmatch(runtime: Runtime, text: bytes, pattern: bytes) -> list[Value]:
    runtime.spend(2 * TABLE_FUEL)
    matcher, position = Matcher(runtime, text, pattern, can_anchor=False), 0

    def next_match(_runtime: Runtime) -> list[Value]:
        nonlocal position
        span = matcher.search(position)
        if span is None:
            return []
        position = max(span[1], span[0] + 1)
        return matcher.captures(span)

    return [Builtin("gmatch", "", next_match)]


@STRING.function("gsub", "ssVI")
def _gsub(runtime: Runtime, text: bytes, pattern: bytes, replacement: Value, count_max: int | None) -> list[Value]:
    if type(replacement) is float:
        replacement = to_string(runtime, replacement)
    if not isinstance(replacement, bytes | Table | Function):
        raise BadArgument(3, "string/function/table expected")
    matcher = Matcher(runtime, text, pattern)
    pieces: list[bytes] = []
    count = copied = position = 0
    while (count_max is None or count < count_max) and (span := matcher.search(position)) is not None:
        runtime.spend(15)
        count += 1
        new = _replace(runtime, matcher, text, span, replacement)
        if new is not None:
            pieces += (text[copied : span[0]], new)
            copied = span[1]
        if matcher.is_anchored:
            break
        position = max(span[1], span[0] + 1)
    return [join(runtime, [*pieces, text[copied:]]), float(count)]


def _replace(runtime: Runtime, matcher: Matcher, text: bytes, span: tuple[int, int], replacement: Value) -> Value:
    """Return the string that replaces the match at *span*, or None to keep the match."""
    if type(replacement) is bytes:
        runtime.allocate(len(replacement))
        return _expand(runtime, matcher, text, span, replacement) if b"%" in replacement else replacement
    if type(replacement) is Table:
        value = get_index(runtime, replacement, matcher.capture(0, span))
    else:
        value = runtime.call_for_value(replacement, *matcher.captures(span))
    new = to_string(runtime, value)
    if new is None and is_true(value):
        raise runtime.error(f"invalid replacement value (a {type_name(value)})")
    return new


def _expand(runtime: Runtime, matcher: Matcher, text: bytes, span: tuple[int, int], template: bytes) -> bytes:
    runtime.spend(10 + 3 * len(template))
    pieces = _REFERENCE.split(template)
    for at in range(1, len(pieces), 2):
        if pieces[at] == b"0":
            runtime.allocate(span[1] - span[0])
            pieces[at] = text[span[0] : span[1]]
        elif pieces[at].isdigit():
            pieces[at] = to_string(runtime, matcher.capture(int(pieces[at]) - 1, span))
        else:
            pieces[at] = pieces[at] or b"\0"
    return join(runtime, pieces)


# ---------------------------------------------------------------------- format


@STRING.function("format", "s*v")
def _format(runtime: Runtime, template: bytes, *values: Value) -> list[Value]:
    runtime.allocate(len(template))
    pieces, copied, number = [], 0, 1
    for directive in _DIRECTIVE.finditer(template):
        runtime.spend(25)
        pieces.append(template[copied : directive.start()])
        copied = directive.end()
        if directive[0] == b"%%":
            pieces.append(b"%")
            continue
        number += 1
        if number > len(values) + 1:
            raise BadArgument(number, "no value")
        pieces.append(_format_value(runtime, directive, values[number - 2], number))
    return [join(runtime, [*pieces, template[copied:]])]


def _format_value(runtime: Runtime, directive: re.Match[bytes], value: Value, number: int) -> bytes:
    flags, width, precision, conversion = directive.groups()
    if len(flags) > 5:
        raise runtime.error("invalid format (repeated flags)")
    if conversion.isdigit():
        raise runtime.error("invalid format (width or precision too long)")
    if not conversion or conversion not in b"cdiouxXeEfgGqs":
        raise runtime.error(f"invalid option '%{show(conversion)}' to 'format'")
    argument = convert_argument(runtime, "s" if conversion in b"qs" else "n", value, number)
    runtime.spend(int(width or 0) // 8)
    if conversion == b"q":
        runtime.spend(len(argument) // 2)
        for plain, escaped in _QUOTED:
            argument = argument.replace(plain, escaped)
        return b'"%b"' % argument
    if conversion == b"s":
        text: bytes = argument if precision is None else argument[: int(precision or 0)]
    elif conversion == b"c":
        text = bytes((truncate(argument) % 256,))
    elif conversion in b"diouxX":
        text = _format_integer(argument, flags, int(width or 0), precision, conversion)
    elif isfinite(argument):
        runtime.spend(int(precision or 0) + (100 if abs(argument) > 1e20 else 0))
        text = directive[0] % argument
    else:
        text = b"%%%b%b" % (flags.translate(None, b"0#"), conversion) % argument
    return text.ljust(int(width or 0)) if b"-" in flags else text.rjust(int(width or 0))


def _format_integer(value: float, flags: bytes, width: int, precision: bytes | None, conversion: bytes) -> bytes:
    """Format *value* as C does. Python's ``%`` differs for unsigned conversions and for some combinations of flags."""
    integer, prefix = truncate(value), b""
    if conversion in b"di":
        prefix = b"-" if integer < 0 else b"+" if b"+" in flags else b" " if b" " in flags else b""
    else:
        integer = int(value) if 0 <= value < 1 << 64 else integer % (1 << 64)
    digits = (b"%" + conversion) % abs(integer)
    if precision is not None:
        digits = digits.lstrip(b"0").zfill(int(precision or 0))
    if b"#" in flags and conversion == b"o" and not digits.startswith(b"0"):
        digits = b"0" + digits
    elif b"#" in flags and conversion in b"xX" and integer:
        prefix = b"0" + conversion
    if b"0" in flags and b"-" not in flags and precision is None:
        digits = digits.zfill(width - len(prefix))
    return prefix + digits
