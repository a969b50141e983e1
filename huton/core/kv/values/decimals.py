"""Addition for Redis' INCRBYFLOAT. It uses decimal arithmetic, so the sum is identical on every machine."""

from __future__ import annotations

import re
from decimal import ROUND_HALF_EVEN, Context, Decimal, localcontext
from typing import Final

from huton.core.kv.redis.refusals import argument_error
from huton.core.kv.results import NOT_A_NUMBER
from huton.errors import CommandFailed

FLOAT_BYTES_MAX: Final = 5_000
"""The maximum length of a decimal number in bytes."""

_REDIS_BUFFER_BYTES: Final = 5_120

PRECISION: Final = Decimal("1e-17")
"""Sums are rounded to 17 decimal places, as in Redis."""

EXPONENT_MAX: Final = 308
"""The largest allowed decimal exponent, which is that of a double."""

_NUMBER: Final = re.compile(rb"[+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]{1,6})?")
_HEXADECIMAL: Final = re.compile(rb"[+-]?0x[0-9a-f.]+(?:p[+-]?[0-9]+)?", re.IGNORECASE)
_INFINITE: Final = re.compile(rb"[+-]?inf(?:inity)?", re.IGNORECASE)

_CONTEXT: Final = Context(
    prec=FLOAT_BYTES_MAX,
    rounding=ROUND_HALF_EVEN,
    Emin=-9_999_999,
    Emax=9_999_999,
    capitals=1,
    clamp=0,
    flags=[],
    traps=[],
)
"""The decimal context. Every field is set, because an omitted one would use the host application's default."""


def add_decimals(value: bytes, amount: bytes) -> bytes:
    """Return the sum of two decimal numbers, without trailing zeros in the fraction.

    Raises:
        CommandFailed: an operand is not a number, or the sum is too large; the code is ``NOT_A_NUMBER``.
    """
    with localcontext(_CONTEXT):
        total = (_parse_decimal(value) + _parse_decimal(amount)).quantize(PRECISION)
        # A sum that rounds to zero has no sign.
        return (f"{total:f}".rstrip("0").rstrip(".") if total else "0").encode()


def is_decimal(text: bytes) -> bool:
    """Return whether *text* is a finite decimal number."""
    return len(text) <= FLOAT_BYTES_MAX and _NUMBER.fullmatch(text) is not None


def is_infinite(text: bytes) -> bool:
    """Return whether *text* is a spelling of positive or negative infinity."""
    return _INFINITE.fullmatch(text) is not None


def number_error(text: bytes, message: str) -> CommandFailed:
    """Return the exception for the rejected operand *text*. Redis also accepts hexadecimal and larger numbers."""
    is_number = len(text) < _REDIS_BUFFER_BYTES and bool(_NUMBER.fullmatch(text) or _HEXADECIMAL.fullmatch(text))
    return argument_error(message, redis_accepts=is_number, code=NOT_A_NUMBER)


def _parse_decimal(text: bytes) -> Decimal:
    if not is_infinite(text) and not is_decimal(text):
        raise number_error(text, "value is not a valid float")
    number = Decimal(text.decode())
    if is_infinite(text) or (number and number.adjusted() > EXPONENT_MAX):
        raise number_error(text, "increment would produce NaN or Infinity")
    return number
