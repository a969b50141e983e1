"""Validate the arguments of ``publish`` and ``subscribe``."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from itertools import islice
from typing import Final

from huton._api.codecs import make_coder
from huton._runtime.backend.interface import NAMES_MAX
from huton.core.kv.limits import check_lock_name, describe_value, to_builtin
from huton.core.kv.redis.calls import Call
from huton.core.kv.values.messages import PUBLISH
from huton.errors import InvalidRequest, OversizedValue

Patterns = str | bytes | Iterable[str | bytes]
"""One glob pattern, or several."""

_BUCKET: Final = b"0"
"""Every ``Call`` names a bucket. PUBLISH neither reads nor changes it."""


def encode_message(value: object, codec: object, value_type: object) -> bytes:
    """Return the bytes for *value*. *codec* and *value_type* are the arguments *codec* and *type* of ``Node.publish``.

    Raises:
        InvalidRequest: an argument is invalid.
    """
    if codec is not None or value_type is not None:
        return to_builtin(make_coder(codec, value_type).encode(value))
    data = to_builtin(value)
    if type(data) is not bytes:
        raise InvalidRequest(f"expected a message of type bytes (or a codec), got {type(value).__name__}")
    return data


def publish_command(channel: object, data: bytes, bytes_max: int) -> Call:
    """Return the operation that publishes *data*, which may be up to *bytes_max* bytes long, on *channel*.

    Raises:
        InvalidRequest: the channel is invalid, or the message is too long.
    """
    if len(data) > bytes_max:
        raise OversizedValue(f"expected a message of at most {bytes_max:,} bytes, got {len(data):,}")
    return Call(_BUCKET, (PUBLISH, _check_name("channel", channel), data), bytes_max=bytes_max)


def check_subscription(channels: tuple[object, ...], patterns: object) -> tuple[tuple[bytes, ...], tuple[bytes, ...]]:
    """Return the *channels* and the *patterns* of ``Node.subscribe`` as bytes.

    Raises:
        InvalidRequest: a name is invalid, or there are none or too many.
    """
    if isinstance(patterns, str | bytes):
        patterns = (patterns,)
    if not isinstance(patterns, Iterable):
        raise InvalidRequest(f"patterns is {describe_value(patterns)}: expected a pattern or a list of patterns")
    patterns = tuple(islice(patterns, NAMES_MAX + 1))
    if not 1 <= max(len(channels), len(patterns)) <= NAMES_MAX:
        raise InvalidRequest(f"expected at least one channel or pattern, and at most {NAMES_MAX:,} of each")
    return (
        tuple([_check_name("channel", channel) for channel in channels]),
        tuple([_check_name("pattern", pattern) for pattern in patterns]),
    )


def _check_name(kind: str, name: object) -> bytes:
    if type(name) is str:
        with suppress(UnicodeEncodeError):  # ``check_lock_name`` reports the error.
            name = name.encode(errors="surrogateescape")
    return check_lock_name(name, kind)
