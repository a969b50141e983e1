"""Log local times with their offset from UTC, so that they name one moment wherever they are read."""

from __future__ import annotations

import logging
from datetime import UTC, datetime


class LocalTimeFormatter(logging.Formatter):
    """Appends the offset to the usual form of ``%(asctime)s``."""

    def formatTime(self, record: logging.LogRecord, datefmt: str | None = None) -> str:  # noqa: N802  # an override
        return datetime.fromtimestamp(record.created, UTC).astimezone().isoformat(" ", "milliseconds").replace(".", ",")
