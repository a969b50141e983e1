"""The ``bit`` library, which Redis takes from LuaBitOp: operations on signed 32-bit integers."""

from __future__ import annotations

import operator
from collections.abc import Callable
from functools import partial, reduce
from math import isfinite
from typing import Final

from huton.core.lua.library.builtin import Library
from huton.core.lua.runtime import Runtime
from huton.core.lua.values import Value

BIT: Final = Library()

_MASK: Final = (1 << 32) - 1


def _signed(bits: int) -> int:
    return ((bits & _MASK) ^ 1 << 31) - (1 << 31)


def _unsigned(number: float) -> int:
    return round(number) & _MASK if isfinite(number) else 0


_OPERATIONS: Final[dict[str, tuple[str, Callable[..., int]]]] = {
    "tobit": ("n", lambda bits: bits),
    "bnot": ("n", operator.invert),
    "bswap": ("n", lambda bits: int.from_bytes(bits.to_bytes(4, "big"), "little")),
    "band": ("n*n", lambda *operands: reduce(operator.and_, operands)),
    "bor": ("n*n", lambda *operands: reduce(operator.or_, operands)),
    "bxor": ("n*n", lambda *operands: reduce(operator.xor, operands)),
    "lshift": ("nn", lambda bits, count: bits << count % 32),
    "rshift": ("nn", lambda bits, count: bits >> count % 32),
    "arshift": ("nn", lambda bits, count: _signed(bits) >> count % 32),
    "rol": ("nn", lambda bits, count: bits << count % 32 | bits >> -count % 32),
    "ror": ("nn", lambda bits, count: bits >> count % 32 | bits << -count % 32),
}


def _apply(operation: Callable[..., int], runtime: Runtime, *operands: float) -> list[Value]:
    runtime.spend(4 + 3 * len(operands))
    return [float(_signed(operation(*map(_unsigned, operands))))]


for _name, (_signature, _operation) in _OPERATIONS.items():
    BIT.function(_name, _signature)(partial(_apply, _operation))


@BIT.function("tohex", "nN")
def _tohex(_runtime: Runtime, number: float, digits: float | None) -> list[Value]:
    count = 8 if digits is None else _signed(_unsigned(digits))
    text = (b"%08X" if count < 0 else b"%08x") % _unsigned(number)
    return [text[8 - min(abs(count), 8) :]]
