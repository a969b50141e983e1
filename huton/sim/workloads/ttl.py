"""The TTL workload: random writes to expiring keys."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from huton.core.kv.commands import (
    Append,
    Clear,
    Expire,
    Increment,
    IncrementWithTtl,
    SetWithOptions,
    TransactionCommand,
    encode_command,
)

TTL_BUCKET: Final = b"brief"
"""The bucket that holds the expiring keys."""


CLEAR_COMMAND: Final = encode_command(Clear(TTL_BUCKET))

PLAIN_WRITE_ONE_IN: Final = 5
"""If the workload option ``plain`` is set, one in this many writes to the TTL bucket has no TTL."""

CLEAR_ONE_IN: Final = 6
"""Among the writes that have no TTL, one in this many clears the whole bucket."""


FAILING_WRITE_ONE_IN: Final = 4
"""If the workload option ``failing`` is set, one in this many writes is designed to fail."""


def draw_ttl_command(
    numbers: Sequence[int], unique: int, *, keys: int, ttl_ns: int, plain: bool, failing: bool = False
) -> bytes:
    """Return a random write command for an expiring key.

    Args:
        numbers: random numbers.
        unique: a small number that no other write uses, which makes the command unique.
        keys: the number of keys.
        ttl_ns: the approximate TTL.
        plain: whether some of the writes have no TTL.
        failing: whether some of the writes are designed to fail.
    """
    kind_draw, key_draw, ttl = numbers[:3]
    key, ttl_ns = b"e%d" % (key_draw % keys), ttl_ns * (1 + ttl % 4) // 2 + unique
    if failing and numbers[3] % FAILING_WRITE_ONE_IN == 0:
        store = SetWithOptions(TTL_BUCKET, ((key, b"%d" % unique),), ttl_ns)
        return encode_command(TransactionCommand((), (store, Append(TTL_BUCKET, key, b"too long", 0))))
    if plain and numbers[4] % PLAIN_WRITE_ONE_IN == 0:
        return (
            CLEAR_COMMAND
            if numbers[4] // PLAIN_WRITE_ONE_IN % CLEAR_ONE_IN == 0
            else encode_command(Increment(TTL_BUCKET, key, unique))
        )
    match kind_draw % 16:
        case 0:
            return encode_command(Expire(TTL_BUCKET, key, 0, None, unique))
        case 1 | 2 | 3 | 4:
            return encode_command(Expire(TTL_BUCKET, key, ttl_ns))
        case 5 | 6:
            return encode_command(IncrementWithTtl(TTL_BUCKET, b"n%d" % (key_draw % keys), unique, ttl_ns))
        case _:
            return encode_command(SetWithOptions(TTL_BUCKET, ((key, b"%d" % unique),), ttl_ns))
