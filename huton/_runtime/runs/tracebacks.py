"""Tracebacks that begin at the application's code, without the frames of the worker that has called it."""

from __future__ import annotations

from traceback import TracebackException, walk_tb
from types import TracebackType
from typing import Final

CALLERS: Final = tuple(
    f"{name}." for name in ("huton", "asyncio", "trio", "contextlib", "asgiref", "django.tasks", "django_tasks")
)
"""The packages through which a worker calls a task or a step."""


def format_error(error: BaseException) -> str:
    """Return the traceback of *error*, with its causes and the members of its groups."""
    summary = TracebackException.from_exception(error, compact=True)
    pending = [(summary, error)]
    while pending:
        each, source = pending.pop()
        del each.stack[: _count_callers(source)]
        pairs = [(each.__cause__, source.__cause__), (each.__context__, source.__context__)]
        if isinstance(source, BaseExceptionGroup):
            pairs += zip(each.exceptions or (), source.exceptions, strict=False)
        pending += [(first, second) for first, second in pairs if first is not None and second is not None]
    return "".join(summary.format())


def exc_info(error: BaseException) -> tuple[type[BaseException], BaseException, TracebackType | None]:
    """Return the argument ``exc_info`` with which to log *error*."""
    traceback = error.__traceback__
    for _ in range(_count_callers(error)):
        traceback = traceback and traceback.tb_next
    return type(error), error, traceback


def _count_callers(error: BaseException) -> int:
    """Count the frames before the application's first one. If there is none, any of them may explain *error*."""
    modules = (f"{frame.f_globals.get('__name__')}." for frame, _ in walk_tb(error.__traceback__))
    return next((index for index, module in enumerate(modules) if not module.startswith(CALLERS)), 0)
