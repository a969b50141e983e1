"""Simulated memory corruption, which replaces one counter in a message with an impossibly large value."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from huton.core.wire.forwarding import PeerMessage
from huton.core.wire.messages import decode_message, encode_message
from huton.errors import FrameError
from huton.sim.rng import KeyedRandom

EXTREME_VALUES: Final = ((1 << 62) + 1, (1 << 63) - 1, (1 << 63), (1 << 64) - 1)

RANDOM_FIELD: Final = "epoch"
"""The only integer field of a message that holds a random number rather than a counter.

The field is never corrupted, because any value would be valid.
"""


def corrupt_message(message: PeerMessage, rng: KeyedRandom, *key: str | int) -> PeerMessage | None:
    """Return a copy of *message* with one counter set to an extreme value.

    Return None if the message has no counter, or if the changed message cannot be decoded.
    """
    payload = encode_message(message)
    fields = msgspec.msgpack.decode(payload[1:])
    places = list(find_int_fields(fields))
    if not places:
        return None
    container, name = rng.choice(places, "place", *key)
    container[name] = rng.choice(EXTREME_VALUES, "extreme", *key)
    try:
        return decode_message(payload[:1] + msgspec.msgpack.encode(fields))
    except FrameError:
        return None


def find_int_fields(value: Any) -> Iterator[tuple[Any, Any]]:
    """Yield (container, key or index) for each counter in a decoded message."""
    # *value* is Any because msgpack values can be nested arbitrarily.
    items = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for name, item in items:
        if isinstance(item, int) and not isinstance(item, bool):
            if name != RANDOM_FIELD:
                yield value, name
        else:
            yield from find_int_fields(item)
