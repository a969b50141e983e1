"""Support for ``simulate`` under Hypothesis's ``@given``. This module does not import Hypothesis.

Hypothesis has no public interface for these facts, so each function falls back to doing nothing.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final

__all__ = ["SEED_COUNT", "disable_deadline", "draw_seeds", "hypothesis_context", "is_searching", "use_context"]

SEED_COUNT: Final = 4_096
"""The number of seeds, or ranges of seeds, from which Hypothesis chooses. A larger number takes longer to shrink."""


def _context_variable() -> Any:
    return getattr(sys.modules.get("hypothesis.control"), "_current_build_context", None)


def hypothesis_context() -> Any:
    """Return Hypothesis's state for the example that the calling thread is running, or None."""
    return getattr(_context_variable(), "value", None)


def use_context(context: Any) -> AbstractContextManager[object]:
    """Make *context* current in the calling thread, so that ``assume`` and ``note`` work in it."""
    return nullcontext() if context is None else _context_variable().with_value(context)


def draw_seeds(count: int) -> range | None:
    """Let Hypothesis choose *count* consecutive seeds as a part of its example, which it can then shrink and replay.

    Return None outside Hypothesis, and in an explicit ``@example``, which cannot draw.
    """
    data = getattr(hypothesis_context(), "data", None)
    if data is None or 0 in (getattr(data, "max_choices", None), getattr(data, "max_length", None)):
        return None
    first = 1 + count * data.draw(sys.modules["hypothesis.strategies"].sampled_from(range(SEED_COUNT)))
    return range(first, first + count)


def is_searching() -> bool:
    """Return whether Hypothesis is generating or shrinking examples. It repeats the final example to report it."""
    return not getattr(hypothesis_context(), "is_final", True)


def disable_deadline(test: Callable[..., object]) -> None:
    """Turn off Hypothesis's default deadline of 200 ms for *test*. The test's own ``@settings`` take precedence."""
    if (settings := getattr(sys.modules.get("hypothesis"), "settings", None)) is not None:
        vars(test).setdefault("_hypothesis_internal_use_settings", settings(deadline=None))
