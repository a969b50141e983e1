"""Convert between replies and Lua values, by the rules of Redis."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from huton.core.kv.redis.replies import FailureReply, KeyedReply, NullArray, PairsReply, Reply, SetReply, format_double
from huton.core.lua import LimitExceeded, Runtime, Table, Value
from huton.core.lua.numbers import truncate
from huton.core.lua.runtime import TABLE_FUEL

REPLY_NESTING_MAX: Final = 32
"""The limit on the nesting of a script's reply. Encoding and decoding a reply are recursive."""

MESSAGE_BYTES_MAX: Final = 4096
"""The limit on a status from a script. An error is cut to this length."""


def error_table(text: bytes) -> Table:
    """Return the Lua value of an error reply."""
    return Table.of({b"err": text})


def failure(text: bytes) -> FailureReply:
    """Return the error reply with *text*."""
    return FailureReply(_one_line(text).decode("utf-8", "backslashreplace"))


def _one_line(text: bytes) -> bytes:
    return text[:MESSAGE_BYTES_MAX].replace(b"\r", b" ").replace(b"\n", b" ")


def to_lua(runtime: Runtime, reply: Any, protocol: int) -> Value:
    """Return what a script gets for the *reply* of a command, in the RESP version *protocol*."""
    if isinstance(reply, bytes):
        runtime.allocate(len(reply))
        return reply
    runtime.spend(3)
    if isinstance(reply, int):
        return float(reply)
    if reply is None or isinstance(reply, NullArray):
        return False if protocol == 2 else None
    runtime.spend(TABLE_FUEL)
    if isinstance(reply, str):
        return Table.of({b"ok": reply.encode()})
    if isinstance(reply, float):
        return format_double(reply) if protocol == 2 else Table.of({b"double": reply})
    return _aggregate_to_lua(runtime, reply, protocol)


def _aggregate_to_lua(runtime: Runtime, reply: Any, protocol: int) -> Table:
    if isinstance(reply, Mapping | KeyedReply):
        pairs = reply.value if isinstance(reply, KeyedReply) else reply.items()
        if protocol == 3:
            return Table.of({b"map": Table.of({key: to_lua(runtime, value, 3) for key, value in pairs})})
        reply = pairs if isinstance(reply, KeyedReply) else [part for pair in pairs for part in pair]
    elif isinstance(reply, SetReply) and protocol == 3:
        return Table.of({b"set": Table.of({to_lua(runtime, member, 3): True for member in reply.value})})
    elif isinstance(reply, PairsReply) and protocol == 2:
        reply = [part for pair in reply.value for part in pair]
    elif isinstance(reply, SetReply | PairsReply):
        reply = reply.value
    values = [to_lua(runtime, item, protocol) for item in reply]
    while values and values[-1] is None:
        values.pop()
    return Table(values)


def to_reply(runtime: Runtime, value: Value, nesting: int = 0) -> Reply:
    """Return the reply for the *value* that a script has returned.

    Raises:
        LimitExceeded: the reply is too large or too deeply nested.
        Unsupported: a reply cannot hold the value.
    """
    runtime.spend(4)
    if type(value) is bytes:
        runtime.allocate(len(value))
        return value
    if type(value) is float:
        return truncate(value)
    if type(value) is not Table:
        return 1 if value is True else None
    if nesting == REPLY_NESTING_MAX:
        raise LimitExceeded(f"the script returned more than {REPLY_NESTING_MAX} nested tables")
    runtime.spend(2 * TABLE_FUEL)
    return _table_to_reply(runtime, value, nesting)


def _table_to_reply(runtime: Runtime, value: Table, nesting: int) -> Reply:
    if type(text := value.get(b"err")) is bytes:
        runtime.allocate(4 * len(text))
        return failure(text)
    if type(text := value.get(b"ok")) is bytes:
        runtime.allocate(4 * len(text))
        if len(text) > MESSAGE_BYTES_MAX:
            runtime.host.refuse(f"expected a status reply of at most {MESSAGE_BYTES_MAX} bytes, got {len(text)}")
        return _one_line(text).decode("ascii", "backslashreplace")
    if type(number := value.get(b"double")) is float:
        return number if number == number else b"nan"  # noqa: PLR0124  # the bits of a NaN depend on the processor
    if type(table := value.get(b"map")) is Table:
        runtime.spend(3 * table.slot_count)
        return {_to_name(runtime, key): to_reply(runtime, item, nesting + 1) for key, item in table.items()}
    if type(table := value.get(b"set")) is Table:
        runtime.spend(3 * table.slot_count)
        return SetReply([_to_name(runtime, key) for key, _ in table.items()])
    if type(value.get(b"big_number")) is bytes or type(value.get(b"verbatim_string")) is Table:
        runtime.host.refuse("a script cannot return a big number or a verbatim string")
    items = []
    for item in value.array:
        if item is None:
            break
        items.append(to_reply(runtime, item, nesting + 1))
    return items


def _to_name(runtime: Runtime, key: Value) -> Any:
    """Return the reply for a key of a map or a member of a set. A table cannot be one."""
    if type(key) is not Table:
        return to_reply(runtime, key)
    runtime.host.refuse("a script cannot return a table as a key of a map or a member of a set")
    return None
