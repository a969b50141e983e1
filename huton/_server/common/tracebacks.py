"""Free the stack frames that a handled exception references."""

from __future__ import annotations


def clear_tracebacks(error: BaseException) -> None:
    """Clear the tracebacks of a handled *error* and of all exceptions chained to it.

    A frame often references the exception that passed through it. That cycle would keep the frame's locals, which may
    include a large reply, alive until the next garbage collection, and the agent collects rarely.
    """
    errors: list[BaseException | None] = [error]
    while errors:
        link = errors.pop()
        if link is None or link.__traceback__ is None:
            continue
        link.__traceback__ = None
        errors += (link.__cause__, link.__context__)
        if isinstance(link, BaseExceptionGroup):
            errors += link.exceptions
