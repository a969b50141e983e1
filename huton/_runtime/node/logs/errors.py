"""Log unexpected exceptions. Each one fails only the operation that raised it, and is logged once.

Errors that endanger the data are not handled here: a disk failure, a safety violation or any exception inside the
replica still stops the node.
"""

from __future__ import annotations

import logging
from typing import Final

from huton._util.system.files import native_error

LOGGED_MAX: Final = 256
"""The maximum number of errors that the node remembers so that it does not log the same error twice."""


def connect_failure_reason(error: Exception) -> str:
    """Return the operating system's error message for a failed connection attempt.

    If several addresses were tried, return the message for the last address.
    """
    cause = error.__cause__
    while isinstance(cause, BaseExceptionGroup):
        cause = cause.exceptions[-1]
    if isinstance(cause, OSError) and cause.errno:
        return str(native_error(cause.errno).strerror).rstrip(".").lower()
    return str(error) or type(error).__name__


def format_error(error: BaseException) -> str:
    """Format *error* as one line. For an exception group, list all of its errors."""
    if isinstance(error, BaseExceptionGroup):
        return "; ".join(dict.fromkeys(map(format_error, error.exceptions)))
    # The message may quote untrusted input.
    text = ascii(str(error))[1:-1]
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def format_error_types(error: BaseException) -> str:
    """Return the type name of *error*. For an exception group, list the type names of all of its errors."""
    if isinstance(error, BaseExceptionGroup):
        return " and ".join(dict.fromkeys(map(format_error_types, error.exceptions)))
    return type(error).__name__


class ErrorLog:
    """Logs the unexpected exceptions of one component, without duplicates.

    Args:
        log: the component's logger.
    """

    def __init__(self, log: logging.Logger) -> None:
        self._log: Final = log
        self._logged: dict[str, None] = {}

    def report(self, operation: str, error: Exception) -> None:
        """Log that *operation* failed with *error*, including the traceback. Skip a failure that was logged before."""
        text = f"{operation} failed: {format_error(error)}"
        if text not in self._logged:
            if len(self._logged) >= LOGGED_MAX:
                self._logged.clear()
            self._logged[text] = None
            self._log.error("%s", text, exc_info=error)
