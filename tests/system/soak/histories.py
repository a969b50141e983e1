"""Check that the history of operations on one key is linearizable.

A window begins with the key's value at a time when no client was using it, and ends with a read at another such time.
A long run can therefore be checked window by window, without keeping its whole history.
"""

from __future__ import annotations

from typing import Final

import attrs

from huton.sim.consistency.history import Operation
from huton.sim.consistency.linearizability import VerdictKind, check

__all__ = ["SETTLED_NS", "Increment", "Window", "as_swaps", "check_window", "unsettled"]

SETTLED_NS: Final = 60_000_000_000
"""After this time, a write with an unknown outcome is assumed to have been applied or lost for good."""


@attrs.frozen
class Increment:
    """One increment of a counter.

    Attributes:
        client: the client that sent it.
        call, returned: the times of the request and the reply, as in ``Operation``.
        sum: the returned value, or None if the outcome is unknown.
    """

    client: str
    call: int
    returned: int | None
    sum: int | None


@attrs.frozen
class Window:
    """A part of one key's history that is checked as a unit.

    Attributes:
        key: the key.
        initial: its value at the start of the window.
        operations: the operations since then; the last is a read.
        increments: the increments since then, if the key is a counter.
    """

    key: bytes
    initial: bytes | None
    operations: tuple[Operation, ...]
    increments: tuple[Increment, ...] = ()


def check_window(window: Window) -> str | None:
    """Return why *window* is not linearizable, or None if it is."""
    swaps, _ = as_swaps(window)
    initial = {} if window.initial is None else {window.key: window.initial}
    verdict = check([*window.operations, *swaps], initial=initial)
    return None if verdict.kind is VerdictKind.LINEARIZABLE else f"{verdict.kind.value}: {verdict.evidence}"


def as_swaps(window: Window) -> tuple[list[Operation], list[Increment]]:
    """Return the applied increments as compare-and-set operations, and the increments that may still be applied.

    Increments with an unknown outcome account for the values that no client received. Each may have been applied at any
    time after its call, so it is enough to assign lower values to earlier calls.
    """
    if not window.increments:
        return [], []
    last = window.operations[-1].output
    assert not isinstance(last, bool)
    returned_sums = {item.sum for item in window.increments}
    missing = [n for n in range(int(window.initial or 0) + 1, int(last or 0) + 1) if n not in returned_sums]
    unknown = sorted((item for item in window.increments if item.sum is None), key=lambda item: item.call)
    made = [(item, item.sum) for item in window.increments if item.sum is not None]
    made += zip(unknown, missing, strict=False)
    swaps = [
        Operation(
            client=item.client,
            kind="cas",
            key=window.key,
            value=b"%d" % number,
            expected=b"%d" % (number - 1) if number > 1 else None,
            call=item.call,
            returned=item.returned,
            output=True,
        )
        for item, number in made
    ]
    return swaps, unknown[len(missing) :]


def unsettled(window: Window) -> tuple[list[Operation], list[Increment]]:
    """Return the writes that may still be applied after *window*: unacknowledged, and not observed by any read."""
    since = window.operations[-1].call - SETTLED_NS
    seen = {window.initial, *(item.output if item.kind == "get" else item.expected for item in window.operations)}
    operations = [
        item
        for item in window.operations
        if item.returned is None
        and item.kind != "get"
        and item.call > since
        and (item.value is None or item.value not in seen)
    ]
    return operations, [item for item in as_swaps(window)[1] if item.call > since]
