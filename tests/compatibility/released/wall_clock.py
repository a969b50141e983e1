"""Choose the date at which a sample is opened. From data version 10, the time since it was written counts."""

from __future__ import annotations

import time

import pytest

DAY_S = 86_400
YEAR_S = 365 * DAY_S


def set_wall_clock(monkeypatch: pytest.MonkeyPatch, unix_time_s: int) -> None:
    """Let this process's wall clock continue from *unix_time_s*. With ``steady_clock``, nodes use no other date."""
    offset_ns = unix_time_s * 10**9 - time.monotonic_ns()
    monkeypatch.setattr(time, "time_ns", lambda: time.monotonic_ns() + offset_ns)
    monkeypatch.setattr(time, "time", lambda: time.time_ns() / 1e9)
