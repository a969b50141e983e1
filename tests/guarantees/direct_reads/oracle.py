"""Judge the histories that the random rounds and the scenarios record."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from huton.sim.consistency.history import Operation, format_operation
from huton.sim.consistency.linearizability import VerdictKind, check

VIOLATION_EXIT_CODE = 3


def check_linearizable(operations: Sequence[Operation]) -> Iterator[str]:
    """Yield a description of the violation if *operations* are not linearizable."""
    verdict = check(operations, steps_max=100_000_000)
    assert verdict.kind is not VerdictKind.UNKNOWN, verdict.evidence
    if verdict.kind is VerdictKind.ILLEGAL:
        yield f"not linearizable: {verdict.evidence}"


def check_never_going_back(operations: Sequence[Operation]) -> Iterator[str]:
    """Yield each read that is older than a value which the same client has already read or written.

    The writes to each key must have taken effect in the order of their calls.
    """
    written_at = {(write.key, write.value): write.call for write in operations if write.kind == "set"}

    def age(operation: Operation) -> int:
        return written_at.get((operation.key, operation.value or operation.output), 0)

    finished = [operation for operation in operations if operation.returned is not None]
    for read in finished:
        for earlier in finished:
            is_related = (earlier.client, earlier.key) == (read.client, read.key) and earlier.returned < read.call
            if is_related and (read.key, read.output) in written_at and age(read) < age(earlier):
                yield f"going back in time: {format_operation(read)} after {format_operation(earlier)}"
