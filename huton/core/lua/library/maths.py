"""The ``math`` library (Reference Manual, §5.6), without trigonometry, whose results differ between platforms."""

from __future__ import annotations

import math
from typing import Final

from huton.core.lua import numbers
from huton.core.lua.library.builtin import BadArgument, Library
from huton.core.lua.runtime import Runtime
from huton.core.lua.values import Value

MATH: Final = Library(pi=math.pi, huge=math.inf)

_RANDOM_MAX: Final = (1 << 31) - 1


@MATH.function("abs", "n")
def _abs(_runtime: Runtime, number: float) -> list[Value]:
    return [abs(number)]


@MATH.function("floor", "n")
def _floor(_runtime: Runtime, number: float) -> list[Value]:
    return [math.copysign(math.floor(number), number) if math.isfinite(number) else number]


@MATH.function("ceil", "n")
def _ceil(_runtime: Runtime, number: float) -> list[Value]:
    return [math.copysign(math.ceil(number), number) if math.isfinite(number) else number]


@MATH.function("min", "n*n")
def _min(_runtime: Runtime, *values: float) -> list[Value]:
    return [min(values)]


@MATH.function("max", "n*n")
def _max(_runtime: Runtime, *values: float) -> list[Value]:
    return [max(values)]


@MATH.function("fmod", "nn")
@MATH.function("mod", "nn")
def _fmod(runtime: Runtime, left: float, right: float) -> list[Value]:
    runtime.spend(20)
    return [math.nan if right == 0 or math.isinf(left) else math.fmod(left, right)]


@MATH.function("modf", "n")
def _modf(_runtime: Runtime, number: float) -> list[Value]:
    return list(reversed(math.modf(number)))


@MATH.function("frexp", "n")
def _frexp(_runtime: Runtime, number: float) -> list[Value]:
    return [float(part) for part in math.frexp(number)]


@MATH.function("ldexp", "ni")
def _ldexp(_runtime: Runtime, number: float, exponent: int) -> list[Value]:
    try:
        return [math.ldexp(number, exponent)]
    except OverflowError:
        return [math.copysign(math.inf, number)]


@MATH.function("sqrt", "n")
def _sqrt(_runtime: Runtime, number: float) -> list[Value]:
    return [math.nan if number < 0 else math.sqrt(number)]


@MATH.function("pow", "nn")
def _pow(runtime: Runtime, base: float, exponent: float) -> list[Value]:
    runtime.spend(numbers.power_fuel(base, exponent))
    return [numbers.power(base, exponent)]


@MATH.function("exp", "n")
def _exp(runtime: Runtime, number: float) -> list[Value]:
    runtime.spend(numbers.DECIMAL_FUEL)
    return [numbers.exponential(number)]


@MATH.function("log", "n")
def _log(runtime: Runtime, number: float) -> list[Value]:
    runtime.spend(numbers.DECIMAL_FUEL)
    return [numbers.logarithm(number)]


@MATH.function("log10", "n")
def _log10(runtime: Runtime, number: float) -> list[Value]:
    runtime.spend(numbers.DECIMAL_FUEL)
    return [numbers.logarithm(number, is_decimal=True)]


@MATH.function("deg", "n")
def _deg(_runtime: Runtime, number: float) -> list[Value]:
    return [number / (math.pi / 180)]


@MATH.function("rad", "n")
def _rad(_runtime: Runtime, number: float) -> list[Value]:
    return [number * (math.pi / 180)]


@MATH.function("random", "*i")
def _random(runtime: Runtime, *bounds: int) -> list[Value]:
    # The generator is POSIX ``lrand48``, so a seed gives the same numbers as in Redis.
    runtime.random_state = (runtime.random_state * 0x5DEECE66D + 0xB) % (1 << 48)
    fraction = (runtime.random_state >> 17) % _RANDOM_MAX / _RANDOM_MAX
    if not bounds:
        return [fraction]
    if len(bounds) > 2:
        raise runtime.error("wrong number of arguments")
    low, high = (1, *bounds)[-2:]
    if low > high:
        raise BadArgument(len(bounds), "interval is empty")
    return [float(math.floor(fraction * (high - low + 1)) + low)]


@MATH.function("randomseed", "i")
def _randomseed(runtime: Runtime, seed: int) -> list[Value]:
    runtime.random_state = seed % (1 << 32) << 16 | 0x330E
    return []
