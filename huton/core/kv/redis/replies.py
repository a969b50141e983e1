"""The replies of the commands in ``huton.core.kv.redis.command_table``, and their encoding in results.

A reply is a plain value that does not depend on the client's protocol:

    Python              RESP2                   RESP3
    None, NULL_ARRAY    null string, null array null
    int, bytes, str     integer, bulk string, simple string
    float               bulk string             double
    list                array
    dict                flat array              map
    SetReply            array                   set
    PairsReply          flat array              array of pairs
    KeyedReply          array of pairs          map
    FailureReply        error

Replies are encoded as MessagePack, with an extension type for each class in this module.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from huton._util.pacing import pace
from huton.core.kv.results import NOT_A_NUMBER, VALUE_TOO_LONG
from huton.core.kv.work import BYTES_PER_UNIT, TOO_MUCH_WORK
from huton.errors import CommandFailed, NotAnInteger, ValueTooLarge, WrongType

INVALID_ARGUMENT: Final = "invalid-argument"
"""The error ``code`` of a command whose arguments are invalid. The message is that of Redis."""

NO_GROUP: Final = "no-group"
GROUP_EXISTS: Final = "group-exists"
"""The error codes for a consumer group that is missing, and for one that already exists."""


class TaggedReply:
    """A reply that MessagePack has no type for. It is not a dataclass, because msgspec would encode that as a map."""

    __slots__ = ("value",)

    def __init__(self, value: Any = None) -> None:
        self.value = value

    def __eq__(self, other: object) -> bool:
        return isinstance(other, TaggedReply) and type(other) is type(self) and other.value == self.value

    __hash__ = None  # type: ignore[assignment]  # the value may be a list

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.value!r})"


class NullArray(TaggedReply):
    """The type of ``NULL_ARRAY``."""


class SetReply(TaggedReply):
    """A set. ``value`` is the list of its members."""

    value: Sequence[bytes]


class PairsReply(TaggedReply):
    """Pairs, such as members with their scores. ``value`` is a list of lists that have two items each."""

    value: Sequence[Sequence[Reply]]


class KeyedReply(TaggedReply):
    """The reply of XREAD. ``value`` is a list of lists that each hold a key and its data."""

    value: Sequence[Sequence[Any]]


class FailureReply(TaggedReply):
    """An error that does not undo the command's writes, as scripts need. ``value`` is a text from ``error_text``."""

    value: str


NULL_ARRAY: Final = NullArray()
"""The null that a RESP2 client gets in place of an array."""

Reply = bytes | int | float | str | None | TaggedReply | Sequence["Reply"] | Mapping[bytes, "Reply"]

_EXTENSIONS: Final = (NullArray, SetReply, PairsReply, FailureReply, KeyedReply)
"""The classes, in the order of their extension codes. The codes are stored in results, so only append."""


def _to_extension(reply: TaggedReply) -> msgspec.msgpack.Ext:
    return msgspec.msgpack.Ext(_EXTENSIONS.index(type(reply)), encode_reply(reply.value))


def _from_extension(code: int, data: memoryview) -> TaggedReply:
    return _EXTENSIONS[code](_DECODER.decode(data)) if code else NULL_ARRAY


_ENCODER: Final = msgspec.msgpack.Encoder(enc_hook=_to_extension)
_DECODER: Final[msgspec.msgpack.Decoder[Any]] = msgspec.msgpack.Decoder(ext_hook=_from_extension)


def encode_reply(reply: Reply) -> bytes:
    """Encode *reply* for a ``CallResult``."""
    data = _ENCODER.encode(reply)
    pace(len(data) // BYTES_PER_UNIT)  # The caller copies the reply again.
    return data


def decode_reply(data: bytes) -> Any:
    """Decode the output of ``encode_reply``. Every sequence becomes a list."""
    return _DECODER.decode(data)


def format_double(number: float) -> bytes:
    """Return the shortest text that identifies *number*, laid out as Redis 7.2 does: ``3``, ``0.1``, ``1e+30``."""
    if number - number != 0:
        return repr(number).encode()  # "inf", "-inf" or "nan"
    if abs(number) <= 1 << 62 and number == int(number):
        return b"%d" % number
    mantissa, _, power = repr(abs(number)).partition("e")
    whole, _, fraction = mantissa.partition(".")
    digits = (whole + fraction).strip("0")
    # The number is ``digits * 10 ** scale``.
    scale = int(power or 0) + len(whole) - len((whole + fraction).rstrip("0"))
    exponent = scale + len(digits) - 1
    if 0 <= scale < 8:
        text = digits + "0" * scale
    elif scale < 0 and (scale > -7 or abs(exponent) < 4):
        text = f"0.{'0' * (-exponent - 1)}{digits}" if exponent < 0 else f"{digits[:scale]}.{digits[scale:]}"
    else:
        text = f"{digits[0]}{'.' if digits[1:] else ''}{digits[1:]}e{exponent:+d}"
    return (f"-{text}" if number < 0 else text).encode()


def command_error(message: str) -> CommandFailed:
    """Return the exception for invalid arguments. A Redis client gets ``ERR`` and the *message*."""
    return CommandFailed(INVALID_ARGUMENT, message)


_REDIS_WORDED_CODES: Final = (INVALID_ARGUMENT, NOT_A_NUMBER, NotAnInteger.CODE, TOO_MUCH_WORK, VALUE_TOO_LONG)
"""The codes for which a Redis client gets only the message, without huton's code."""

_REDIS_MESSAGES: Final = {
    "the value is no 64-bit integer in decimal": "value is not an integer or out of range",
    "the sum is out of the range of 64 bits": "increment or decrement would overflow",
}
"""The wording of Redis for the messages of ``huton.core.kv.values.strings.add_integer``."""


def error_text(error: CommandFailed) -> str:
    """Return the text that a Redis client gets for *error*. It begins with a code such as ``ERR``."""
    if isinstance(error, WrongType):
        return "WRONGTYPE Operation against a key holding the wrong kind of value"
    if isinstance(error, ValueTooLarge):
        return f"OOM {error}"
    if error.code in (NO_GROUP, GROUP_EXISTS):
        return f"{'NOGROUP' if error.code == NO_GROUP else 'BUSYGROUP'} {error}"
    if error.code in _REDIS_WORDED_CODES:
        return f"ERR {_REDIS_MESSAGES.get(str(error), error)}"
    return f"ERR {error.code}: {error}"
