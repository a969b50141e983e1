"""Conversions and arithmetic with the same results on every platform.

IEEE 754 defines the basic operations, ``sqrt`` and ``fmod`` exactly. The C library's ``pow``, ``exp`` and ``log``
differ between platforms in the last bit, so this module computes them with integers or correctly rounded decimals.
"""

from __future__ import annotations

import decimal
import re
from math import copysign, floor, inf, isfinite, nan
from typing import Final

DECIMAL_FUEL: Final = 1000
"""The fuel for a function that computes with decimals."""

_EXACT_EXPONENT_MAX: Final = 64
_INTEGER_LIMIT: Final = 1 << 63

_NUMBER: Final = re.compile(
    rb"\s*+([-+]?(?:(0x(?:[0-9a-f]++\.?[0-9a-f]*+|\.[0-9a-f]++)(?:p[-+]?\d++)?)"
    rb"|(?:\d++\.?\d*+|\.\d++)(?:e[-+]?\d++)?|inf(?:inity)?|nan))\s*",
    re.IGNORECASE,
)


def parse_number(text: bytes) -> float | None:
    """Return the number that *text* denotes, as C's ``strtod`` reads it, or None."""
    match = _NUMBER.fullmatch(text.partition(b"\0")[0])
    if match is None:
        return None
    if match[2] is None:
        return float(match[1])
    try:
        return float.fromhex(match[1].decode())
    except OverflowError:
        return -inf if match[1].startswith(b"-") else inf


def format_number(number: float) -> bytes:
    """Return *number* as ``tostring`` does. NaN never has a sign, because that sign depends on the processor."""
    return b"%.14g" % number


def truncate(number: float) -> int:
    """Round *number* towards zero. Like x86-64, return the lowest 64-bit integer if the result does not fit."""
    return int(number) if -_INTEGER_LIMIT <= number < _INTEGER_LIMIT else -_INTEGER_LIMIT


def divide(left: float, right: float) -> float:
    """Return ``left / right``, which is infinite or NaN if *right* is zero."""
    return left / right if right else left * copysign(inf, right)


def modulo(left: float, right: float) -> float:
    """Return ``left - floor(left / right) * right``."""
    quotient = divide(left, right)
    return left - (floor(quotient) if quotient and isfinite(quotient) else quotient) * right


def power(base: float, exponent: float) -> float:
    """Return ``base ^ exponent``, with the special cases of C's ``pow``."""
    if base == 0 or not isfinite(base) or not isfinite(exponent):
        try:
            return float(base**exponent)  # Python handles these cases without the C library.
        except ZeroDivisionError:
            return copysign(inf, base) if exponent % 2 == 1 else inf
    if base < 0 and not exponent.is_integer():
        return nan
    sign = -1.0 if base < 0 and exponent % 2 == 1 else 1.0
    if not _is_small_integer(exponent):
        context = _context()
        logged = context.ln(context.create_decimal_from_float(abs(base)))
        return sign * float(context.exp(context.multiply(logged, context.create_decimal_from_float(exponent))))
    top, bottom = abs(base).as_integer_ratio()
    if exponent < 0:
        top, bottom = bottom, top
    count = int(abs(exponent))
    try:
        return sign * float(top**count / bottom**count)  # The division of integers is correctly rounded.
    except OverflowError:
        return sign * inf


def power_fuel(base: float, exponent: float) -> int:
    """Return the fuel that ``power`` needs for these arguments."""
    if _is_small_integer(exponent) and 1e-9 < abs(base) < 1e18:
        return 12 + int(abs(exponent))
    return 3 * DECIMAL_FUEL


def exponential(number: float) -> float:
    """Return e to the power of *number*."""
    context = _context()
    return float(context.exp(context.create_decimal_from_float(number)))


def logarithm(number: float, *, is_decimal: bool = False) -> float:
    """Return the natural logarithm of *number*, or the one with the base 10."""
    context = _context()
    argument = context.create_decimal_from_float(number)
    return float(context.log10(argument) if is_decimal else context.ln(argument))


def _is_small_integer(exponent: float) -> bool:
    return exponent.is_integer() and abs(exponent) <= _EXACT_EXPONENT_MAX


def _context() -> decimal.Context:
    """Return a context that inherits nothing from ``decimal.DefaultContext``, which the host program may change."""
    return decimal.Context(40, decimal.ROUND_HALF_EVEN, -9999, 9999, 1, 0, [], [])
