"""The probes of generated mutants. Each returns the value that it is given, and counts when its mutant would differ.

A probe judges only its own expression, so it also counts differences that the surrounding code ignores.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable
from typing import Any, Final, TypeVar

T = TypeVar("T")

DIFFERENCES: Final[Counter[str]] = Counter()
"""How often each mutant would have given another value, by name."""

_left_sides: Final[dict[str, object]] = {}


def operand(name: str, value: T, remainder: Callable[[], object] | None, place: tuple[bool, bool, bool]) -> T:
    """Probe an operand that has *value*. *remainder* evaluates the later operands.

    *place* says which truth value ends the evaluation, whether the operand is the last, and whether only the truth of
    the result is used.
    """
    stops_at, is_last, is_condition = place
    if bool(value) is not stops_at:
        if is_last and not is_condition and type(value) is not bool:
            DIFFERENCES[name] += 1
    elif remainder is None:
        DIFFERENCES[name] += 1
    else:
        # Runs of real nodes can preempt a thread at any call, so they must not see this one.
        profiler = sys.getprofile()
        sys.setprofile(None)
        try:
            other = remainder()
            if bool(other) is not stops_at or not (is_condition or other is value):
                DIFFERENCES[name] += 1
        except Exception:
            DIFFERENCES[name] += 1
        finally:
            sys.setprofile(profiler)
    return value


def left(name: str, value: T) -> T:
    """Probe the left side of a comparison."""
    _left_sides[name] = value
    return value


def right(name: str, value: T) -> T:
    """Probe the right side of a comparison. Its boundary matters if both sides are equal."""
    if _left_sides[name] == value:
        DIFFERENCES[name] += 1
    return value


def candidates(name: str, *arguments: Any) -> tuple[Any, ...]:
    """Probe the positional *arguments* of ``min`` or ``max``."""
    items = list(arguments[0] if len(arguments) == 1 else arguments)
    if any(item != items[0] for item in items):
        DIFFERENCES[name] += 1
    return (items,)
