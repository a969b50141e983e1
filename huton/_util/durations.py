"""The type of every duration that the public API accepts."""

from __future__ import annotations

from datetime import timedelta  # noqa: TID251  # a duration type, not a clock

Seconds = float | timedelta
"""A duration: a number of seconds, or a ``timedelta``."""


def to_seconds(duration: Seconds) -> float:
    """Convert a ``timedelta`` to seconds. Return any other value unchanged, for the caller to validate."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration
