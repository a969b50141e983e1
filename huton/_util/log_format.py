"""The format of the logs that huton's own processes write."""

from __future__ import annotations

import logging

from huton._util.system.local_time import LocalTimeFormatter
from huton._util.text import escape_controls


class EscapingFormatter(LocalTimeFormatter):
    """Escapes control characters in log records, including tracebacks, as ``escape_controls`` does."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the formatted *record*; line feeds and tabs are kept."""
        return escape_controls(super().format(record), keep="\n\t")
