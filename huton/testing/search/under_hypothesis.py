"""Support for ``simulate`` under Hypothesis's ``@given``. This module does not import Hypothesis.

Hypothesis has no public interface for these facts, so each function falls back to doing nothing.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any


def _context_variable() -> Any:
    return getattr(sys.modules.get("hypothesis.control"), "_current_build_context", None)


def hypothesis_context() -> Any:
    """Return Hypothesis's state for the example that the calling thread is running, or None."""
    return getattr(_context_variable(), "value", None)


def use_context(context: Any) -> AbstractContextManager[object]:
    """Make *context* current in the calling thread, so that ``assume`` and ``note`` work in it."""
    return nullcontext() if context is None else _context_variable().with_value(context)


@contextmanager
def highest_targets() -> Iterator[None]:
    """Give ``hypothesis.target`` only the highest score of each label in the block. It accepts one for each example."""
    if hypothesis_context() is None:
        yield
        return
    real = sys.modules["hypothesis"].target
    scores: dict[str, float] = {}

    def target(observation: float, *, label: str = "") -> float:
        scores[label] = max(scores.get(label, observation), observation)
        return observation

    _replace_target(real, target)
    try:
        yield
    finally:
        _replace_target(target, real)
    for label, score in scores.items():
        real(score, label=label)


def _replace_target(old: object, new: object) -> None:
    for module in list(sys.modules.values()):
        if isinstance(names := getattr(module, "__dict__", None), dict) and names.get("target") is old:
            names["target"] = new


def is_searching() -> bool:
    """Return whether Hypothesis is generating or shrinking examples. It repeats the final example to report it."""
    return not getattr(hypothesis_context(), "is_final", True)


def set_default_settings(test: Callable[..., object]) -> None:
    """Turn off Hypothesis's deadline and its explain phase for *test*. The test's own ``@settings`` take precedence.

    That phase runs hundreds of variations of a failing example, which would delay the report by minutes.
    """
    if (hypothesis := sys.modules.get("hypothesis")) is not None:
        phases = [phase for phase in hypothesis.settings().phases if phase is not hypothesis.Phase.explain]
        vars(test).setdefault("_hypothesis_internal_use_settings", hypothesis.settings(deadline=None, phases=phases))
