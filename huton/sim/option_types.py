"""Validators and text formats for options. For example, a schedule stores ``delay_ns`` as ``"delay": "20ms"``."""

from __future__ import annotations

import re
from typing import Any, Final

import attrs

MS: Final = 1_000_000
SECOND: Final = 1_000_000_000

COUNT_MAX: Final = 1_000
"""The maximum number of members, clients or operators in a run. A larger run would be too slow to finish."""

UNITS: Final = {"ns": 1, "us": 1000, "ms": MS, "s": SECOND, "m": 60 * SECOND}


class OptionsError(ValueError):
    """An option name or value is invalid."""


def min_field(minimum: int, default: int) -> int:
    """Return an attrs field for an integer option that must be at least *minimum*."""

    def check(options: object, field: attrs.Attribute[int], value: int) -> None:
        if value < minimum:
            formatter = format_duration if field.name.endswith("_ns") else str
            raise OptionsError(f"{option_key(field)} must be at least {formatter(minimum)}, got {formatter(value)}")

    return attrs.field(default=default, validator=check)


def count_field(default: int, minimum: int = 0) -> int:
    """Return an attrs field for a count from *minimum* to ``COUNT_MAX``."""

    def check(options: object, field: attrs.Attribute[int], value: int) -> None:
        if not minimum <= value <= COUNT_MAX:
            bound = f"at least {minimum}" if value < minimum else f"at most {COUNT_MAX}"
            raise OptionsError(f"{option_key(field)} must be {bound}, got {value}")

    return attrs.field(default=default, validator=check)


def fraction_field(maximum: float = 1, *, minimum: float = 0, default: float = 0.0) -> float:
    """Return an attrs field for a float option from *minimum* to *maximum*."""

    def check(options: object, field: attrs.Attribute[float], value: float) -> None:
        if not minimum <= value <= maximum:
            raise OptionsError(f"{option_key(field)} must be from {minimum:g} to {maximum:g}, got {value:g}")

    return attrs.field(default=default, validator=check)


def option_key(field: attrs.Attribute[Any]) -> str:
    """Return the key under which a schedule file stores the option: its field name without the suffix ``_ns``."""
    return field.name.removesuffix("_ns")


def parse_duration(text: str) -> int:
    """Parse a number followed by ``ns``, ``us``, ``ms``, ``s`` or ``m``, and return nanoseconds.

    Raises:
        OptionsError: *text* is not a valid duration.
    """
    match = re.fullmatch(r"(\d+(?:\.\d+)?)(ns|us|ms|s|m)", str(text))
    if match is None:
        raise OptionsError(f"invalid duration {text!r}: expected a number followed by ns, us, ms, s or m")
    try:
        return round(float(match[1]) * UNITS[match[2]])
    except OverflowError:
        raise OptionsError("duration is too large") from None


def format_duration(ns: int) -> str:
    """Format *ns* as text that ``parse_duration`` accepts."""
    for unit, size in (("s", SECOND), ("ms", MS), ("us", 1000)):
        if ns % size == 0:
            return f"{ns // size}{unit}"
    return f"{ns}ns"


def coerce_int(value: Any) -> Any:
    """Convert a whole float such as 7.0, which some JSON tools write, to an int. Return other values unchanged."""
    return int(value) if isinstance(value, float) and value.is_integer() else value


def coerce_value(field: attrs.Attribute[Any], value: Any) -> Any:
    """Convert *value* to the type of the option *field*."""
    kind = str if field.default is attrs.NOTHING else type(field.default)
    if kind is int:
        value = coerce_int(value)
    if kind is tuple and isinstance(value, list | tuple):
        return tuple(map(str, value))
    if kind is float and isinstance(value, int | float) and not isinstance(value, bool):
        return float(value)
    if type(value) is not kind or (isinstance(value, int) and value < 0):
        raise OptionsError(f"invalid value {value!r} for {field.name}")
    return value
