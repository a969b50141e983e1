"""Check that the order of the log explains the client history, using each operation's known log position.

The check replays the operations in log order. If every operation gives the result that its client received, and the
order respects real time, then the history is linearizable. The check costs only a sort. A history that fails the check
may, by luck, still be linearizable in another order. The cluster has a bug nonetheless, because it guarantees
linearizability through the order of the log.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from huton.sim.consistency.history import Operation, format_bytes, format_operation


def check(history: Sequence[Operation], *, initial: Mapping[bytes, bytes] | None = None) -> str | None:
    """Check *history* against the order of the log. Return a description of the first contradiction, or None.

    Args:
        history: the operations, in any order. A completed operation without an ``index`` is a violation. A write with
            an unknown outcome has an ``index`` if it is in the log, and otherwise never happened.
        initial: the keys' values before the first entry. Other keys are initially absent.
    """
    ordered: list[tuple[int, bool, Operation]] = []
    for operation in history:
        read = operation.kind == "get"
        if operation.index is not None and not (read and operation.returned is None):
            ordered.append((operation.index, read, operation))
        elif operation.returned is not None:
            return f"operation completed but is not in the log: {format_operation(operation)}"
    # A read comes after all writes at or below its index. Ties are ordered by call time.
    ordered.sort(key=lambda entry: (entry[0], entry[1], entry[2].call))
    return _replay(ordered, initial or {}) or _check_real_time_order(ordered)


def _replay(ordered: Sequence[tuple[int, bool, Operation]], initial: Mapping[bytes, bytes]) -> str | None:
    """Apply the operations in order, and compare the results with those that the clients received."""
    state: dict[bytes, bytes | None] = dict(initial)
    last_write: Operation | None = None
    for index, read, operation in ordered:
        if not read:
            if last_write is not None and last_write.index == index:
                return (
                    f"two writes have the same log position:\n  {format_operation(last_write)}\n"
                    f"  {format_operation(operation)}"
                )
            last_write = operation
        before = state.get(operation.key)
        expected: bytes | bool | None
        match operation.kind:
            case "get":
                expected = before
            case "set":
                expected, state[operation.key] = None, operation.value
            case "delete":
                expected, state[operation.key] = before is not None, None
            case "cas":
                expected = before == operation.expected
                if expected:
                    state[operation.key] = operation.value
        if operation.returned is not None and operation.output != expected:
            return f"in log order the key had {format_bytes(before)}: {format_operation(operation)}"
    return None


def _check_real_time_order(ordered: Sequence[tuple[int, bool, Operation]]) -> str | None:
    """Check that the log respects real time: if operation A returned before B was called, A precedes B in the log."""
    returned = sorted(
        ((operation.returned, index, operation) for index, _, operation in ordered if operation.returned is not None),
        key=lambda entry: entry[:2],
    )
    latest: tuple[int, Operation] | None = None
    position = 0
    for index, read, operation in sorted(ordered, key=lambda entry: entry[2].call):
        while position < len(returned) and returned[position][0] < operation.call:
            _, other_index, other = returned[position]
            if latest is None or other_index > latest[0]:
                latest = other_index, other
            position += 1
        if latest is not None and (latest[0] > index or (latest[0] == index and not read)):
            return (
                f"the first returned before the second was called, but the log has them in another order:\n"
                f"  {format_operation(latest[1])}\n  {format_operation(operation)}"
            )
    return None
