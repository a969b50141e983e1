"""The points at which a long computation lets its node do other work.

See "Long commands" in docs/reference/clusters.md.

A loop whose length depends on a request or on the stored data calls ``pace``. The call has no effect on the result, and
does nothing unless a ``Pacer`` runs the computation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from threading import local  # noqa: TID251  # starts no thread
from typing import Final, Protocol

CHECK_UNITS: Final = 1_000
"""The units of work between two checks of the clock. A unit is about one visited element, or 1 µs."""

_ITEMS_PER_CHECK: Final = 256


class Interrupted(BaseException):
    """Unwinds a computation that is abandoned, or that will be started again. It must leave nothing changed."""


class Computation[T](Protocol):
    """Work that advances only during ``run_slice``."""

    result: T

    def run_slice(self) -> bool:
        """Continue the work briefly, and return whether ``result`` is set. Raises what the work raises."""
        ...

    def close(self) -> None:
        """Abandon the work, unless it has finished."""
        ...


class Pacer(Protocol):
    """Decides which work is long, and runs such work in slices."""

    def check(self) -> None:
        """Raise ``Interrupted`` if the work that is running directly must start again as a ``Computation``."""
        ...

    def start[T](self, work: Callable[[], T]) -> Computation[T]:
        """Return *work* as a computation that has not begun."""
        ...


class _Current(local):
    """``check`` pauses or interrupts the computation of this thread if its time is up."""

    check: Callable[[], None] | None = None


CURRENT: Final = _Current()

# All threads share this counter. A race only moves a check.
_units_left = [CHECK_UNITS]


def pace(units: int = CHECK_UNITS) -> None:
    """Count *units* of work. The node may handle other events before this returns.

    Raises:
        Interrupted: the caller must not catch this.
    """
    _units_left[0] -= units
    if _units_left[0] <= 0:
        _units_left[0] = CHECK_UNITS
        if (check := CURRENT.check) is not None:
            check()


def paced[T](items: Iterable[T]) -> Iterator[T]:
    """Yield *items*, and call ``pace`` regularly."""
    for count, item in enumerate(items, 1):
        if not count % _ITEMS_PER_CHECK:
            pace()
        yield item
