"""A member's simulated clock, which has an arbitrary offset, may drift, and may jump forward."""

from __future__ import annotations

from typing import Final

RATE_SCALE: Final = 1_000_000


class SimClock:
    """A monotonic clock, like ``CLOCK_BOOTTIME``.

    Args:
        reading_ns: the clock's reading at the start of the run.
        drift: the fraction by which the clock runs fast, or slow if negative.

    Attributes:
        jumps: the number of jumps so far.
        wall_offset: the wall clock minus this clock.
        was_set: whether a fault has changed the wall clock.
    """

    def __init__(self, reading_ns: int, drift: float = 0.0) -> None:
        self._normal_rate = self._rate = round(RATE_SCALE * (1 + drift))
        # The clock read ``_base_reading`` at virtual time ``_base_time``.
        self._base_time = 0
        self._base_reading = reading_ns
        self._jumped_ns = 0
        self.jumps = 0
        self.wall_offset = 0
        self.was_set = False

    def read(self, now: int) -> int:
        """Return the clock's reading at virtual time *now*."""
        if self._rate == RATE_SCALE:
            return self._base_reading + now - self._base_time
        return self._base_reading + (now - self._base_time) * self._rate // RATE_SCALE

    def time_of(self, reading_ns: int) -> int:
        """Return the first virtual time at which the clock reads at least *reading_ns*, at its current rate."""
        if self._rate == RATE_SCALE:
            return self._base_time + reading_ns - self._base_reading
        return self._base_time - (self._base_reading - reading_ns) * RATE_SCALE // self._rate

    def read_without_jumps(self, now: int) -> int:
        """Return the clock's reading at virtual time *now*, minus all jumps."""
        return self.read(now) - self._jumped_ns

    def jump(self, now: int, delta_ns: int) -> None:
        """Advance the clock by *delta_ns* at virtual time *now*."""
        self._base_reading, self._base_time = self.read(now) + delta_ns, now
        self._jumped_ns += delta_ns
        self.jumps += delta_ns > 0

    def set_rate(self, now: int, factor: float | None = None) -> None:
        """Run at *factor* times the speed of virtual time from *now* on. None restores the clock's normal rate."""
        self.jump(now, 0)
        self._rate = self._normal_rate if factor is None else max(1, round(RATE_SCALE * factor))
