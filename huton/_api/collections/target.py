"""``Target``: the key that a handle refers to, and the translation of commands into operations on that key."""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from huton._api.arguments import Key, Seconds, key_bytes
from huton._api.collections.arguments import Command, batch
from huton._runtime.backend.ttl import ttl_ns
from huton.core.kv.commands import Expire, Operation
from huton.core.kv.limits import INTEGER_MAX, V9_KEY_BYTES_MAX, check_integer, check_key, check_value
from huton.core.kv.queries import CallQuery
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.command_table import TABLE, WRITE


@attrs.frozen
class Target:
    """A key that holds a collection, and the options of its handle.

    Attributes:
        ttl_ns: the TTL that the key gets with each write that adds or changes elements.
        maxlen: the length to which a list is trimmed after each push.
    """

    bucket: bytes
    key: bytes
    ttl_ns: int | None
    maxlen: int | None

    def query(self, command: Command) -> CallQuery:
        """Return the query that runs the read-only *command*."""
        return CallQuery(self.bucket, (command[0], self.key, *command[1:]))

    def operations(self, commands: Sequence[Command], bytes_max: int) -> tuple[Operation, ...]:
        """Return a ``Call`` for each of *commands*, followed by an ``Expire`` if the TTL must be renewed.

        Raises:
            InvalidRequest: an element is longer than *bytes_max*.
        """
        operations: list[Operation] = []
        for name, *arguments in commands:
            check_value(max(arguments, key=len, default=b""), max(bytes_max, V9_KEY_BYTES_MAX))
            operations.append(Call(self.bucket, (name, self.key, *arguments), bytes_max=bytes_max))
        if self.ttl_ns is not None and any(TABLE[command[0]].flags == WRITE for command in commands):
            operations.append(Expire(self.bucket, self.key, self.ttl_ns))
        return tuple(operations)

    def push(self, elements: list[bytes], *, left: bool) -> list[Command]:
        """Return the commands that add *elements* at one end of a list, and trim the other end to ``maxlen``."""
        commands, maxlen = batch(b"LPUSH" if left else b"RPUSH", elements), self.maxlen
        if maxlen is None or not commands:
            return commands
        kept = (1, 0) if maxlen == 0 else (0, maxlen - 1) if left else (-maxlen, -1)
        return [*commands, (b"LTRIM", b"%d" % kept[0], b"%d" % kept[1])]


def make_target(bucket: bytes, key: Key, ttl: Seconds | None = None, maxlen: int | None = None) -> Target:
    """Validate the arguments of ``Bucket.as_dict`` or one of its relatives.

    Raises:
        InvalidRequest: an argument is invalid.
    """
    return Target(
        bucket,
        check_key(key_bytes(key)),
        None if ttl is None else ttl_ns(ttl),
        None if maxlen is None else check_integer("maxlen", maxlen, 0, INTEGER_MAX),
    )
