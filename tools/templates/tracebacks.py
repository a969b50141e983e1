"""The error handling that the generators put around each method that has arguments."""

from __future__ import annotations

from collections.abc import Callable

from huton.errors import InvalidRequest


def with_short_traceback(body: Callable[[], None]) -> None:
    try:
        body()
    except InvalidRequest as invalid:
        invalid.__traceback__ = None
        raise
