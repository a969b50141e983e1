"""Client histories, the input of the linearizability and log-order checks.

A history is a sequence of single-key operations. Each operation covers the closed interval from its call to its return,
on one clock shared by all clients. Two operations are therefore concurrent even if they share only one nanosecond. Each
value should be written only once: a read then identifies the write that it saw, which keeps the search short.
"""

from __future__ import annotations

from typing import Final, Literal

import attrs

from huton._util.public import public

OperationKind = Literal["set", "get", "delete", "cas"]

DISPLAY_BYTES_MAX: Final = 40
"""Keys and values longer than this many bytes are truncated in messages."""


@public("huton.testing")
@attrs.frozen(kw_only=True)
class Operation:
    """One operation on one key.

    A history must not contain an operation that certainly did not happen, such as one rejected before it entered a log.
    A read without a reply has no effect and no result, so both checks ignore it.

    Attributes:
        client: the client's name, for messages only. The checks use the times, and do not assume sequential clients.
        kind: the operation; "cas" is compare-and-set.
        key: the key operated on.
        value: the value that a set or cas writes, otherwise None.
        expected: for a cas, the required value, or None if the key must be absent. None for other kinds.
        call: the time of the request, in nanoseconds.
        returned: the time of the reply, not before *call*. None if there was no reply; a write may then have taken
            effect at any time after *call*, or never.
        output: the result. For a get, the value or None; for a delete, whether the key existed; for a cas, whether it
            wrote; for a set, None. Meaningless if *returned* is None.
        index: the position in the log, taken from the cluster and used only by ``log_order``. For a write, including a
            failed cas, its revision, or None if it is not in the log. For a read, the revision that it read.
        traced: whether *index* is known. False for clients that use a network connection.
    """

    client: str
    kind: OperationKind
    key: bytes
    value: bytes | None
    expected: bytes | None
    call: int
    returned: int | None
    output: bytes | bool | None
    index: int | None = None
    traced: bool = True

    def __attrs_post_init__(self) -> None:
        if self.returned is not None and self.returned < self.call:
            raise ValueError(f"an operation cannot return before it is called: {self!r}")
        if (self.value is not None) != (self.kind in ("set", "cas")):
            raise ValueError(f"set and cas require a value, and other operations must not have one: {self!r}")


def format_operation(operation: Operation) -> str:
    """Format an operation's client, interval, arguments and result as one line."""
    key = format_bytes(operation.key)
    action = {
        "set": f"set {key} = {format_bytes(operation.value)}",
        "get": f"get {key}",
        "delete": f"delete {key}",
        "cas": f"cas {key} from {format_bytes(operation.expected)} to {format_bytes(operation.value)}",
    }[operation.kind]
    if operation.returned is None:
        end, output = "...", "no reply"
    else:
        end, output = _format_seconds(operation.returned), _format_output(operation)
    at = "" if operation.index is None else f" at index {operation.index}"
    return f"{operation.client} [{_format_seconds(operation.call)}, {end}] {action} -> {output}{at}"


def _format_output(operation: Operation) -> str:
    match operation.kind:
        case "get":
            assert not isinstance(operation.output, bool)
            return format_bytes(operation.output)
        case "set":
            return "done"
        case "delete":
            return "deleted" if operation.output else "not found"
        case "cas":
            return "done" if operation.output else "compare failed"


def _format_seconds(time: int) -> str:
    return f"{time // 1_000_000_000}.{time % 1_000_000_000:09d}s"


def format_bytes(data: bytes | None) -> str:
    if data is None:
        return "none"
    return (
        ascii(data)[1:]
        if len(data) <= DISPLAY_BYTES_MAX
        else f"{ascii(data[:DISPLAY_BYTES_MAX])[1:]}... ({len(data)} bytes)"
    )
