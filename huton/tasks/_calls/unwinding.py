"""End a task's function from within one of its calls to huton."""

from __future__ import annotations

import sys
import threading
from contextvars import ContextVar
from types import FrameType
from typing import Any, Final, NoReturn

SWALLOWED_MAX: Final = 3
"""Code that has caught ``Suspended`` this often, and still calls huton, is in a loop."""

_swallowed: Final = ContextVar("swallowed", default=0)
_displaced: Final = threading.local()


class Suspended(BaseException):
    """Unwinds a task's function, which must wait or has lost its run. It bypasses ``except Exception``."""


def unwind() -> NoReturn:
    """Raise ``Suspended`` in a function that should have ended already."""
    if sys.exception() is None:  # Otherwise the caller is cleaning up, as in ``finally``.
        _swallowed.set(_swallowed.get() + 1)
        if _swallowed.get() >= SWALLOWED_MAX:
            _raise_in_next_handler()
    raise Suspended


def _raise_in_next_handler() -> None:
    """Leave a loop with a bare ``except``, which would hold its worker for good.

    No exception passes such a clause, except one that is raised inside it. A trace function does that. Python removes
    the function once it has raised.
    """

    def trace(_frame: FrameType, event: str, _argument: object) -> Any:  # Any: itself
        if event == "line":
            raise Suspended
        return trace

    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_globals.get("__name__", "").startswith("huton."):
        frame = frame.f_back
    while frame is not None and not frame.f_globals.get("__name__", "").startswith("huton."):
        frame.f_trace, frame = trace, frame.f_back
    vars(_displaced).setdefault("trace", sys.gettrace())
    sys.settrace(lambda *_: None)


def restore_trace() -> None:
    """Give a debugger or a coverage tool its trace function back. Call this after a task's function has ended."""
    if vars(_displaced):
        sys.settrace(vars(_displaced).pop("trace"))
