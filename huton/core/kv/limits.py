"""Limits on commands, and the checks that validate a caller's arguments before a command is proposed.

``huton/core/kv/commands.py`` enforces the same limits when it decodes a command.

This module is compiled, and compiled code raises ``TypeError`` for an argument that does not match its annotation. The
checks therefore accept ``object``. They return exact built-in types; callers must use the returned value.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Literal, cast

import attr

from huton.errors import InvalidRequest, OversizedValue

BUCKET_NAME_BYTES_MAX: Final = 64
KEY_BYTES_MAX: Final = 8192
LOCK_NAME_BYTES_MAX: Final = 400
LABEL_CHARACTERS_MAX: Final = 100
VALUE_BYTES_MAX: Final = 8 << 20
"""The default maximum size of a value. A node can be configured with a higher limit, up to ``VALUE_BYTES_CAP``."""

VALUE_BYTES_CAP: Final = 16 << 20

KEYS_MAX: Final = 250_000
"""The maximum number of keys in one command or transaction, limited because other writes wait while it is applied."""

WORDS_MAX: Final = 2 * KEYS_MAX + 16
"""The most words in a Redis command: a pair for each of ``KEYS_MAX`` elements, with a name, a key and options."""

COMMAND_BYTES_MAX: Final = 32 << 20
"""The maximum size of an encoded command. One such command fits in a frame between peers."""

RESULT_BYTES_MAX: Final = 128 << 20
"""The maximum size of a command's result. Every member stores the result until the client acknowledges it."""

RAISED_LIMITS_SINCE: Final = 10
"""The first data version with the limits above. Earlier versions have those below, which must never change."""

V9_KEY_BYTES_MAX: Final = 400
V9_VALUE_BYTES_MAX: Final = 1 << 20
V9_KEYS_MAX: Final = 10_000
V9_WORDS_MAX: Final = 20_016
V9_COMMAND_BYTES_MAX: Final = 16 << 20
V9_RESULT_BYTES_MAX: Final = 16 << 20
V9_REPLY_ELEMENTS_MAX: Final = 100_000
V9_RECEIPT_BYTES_MAX: Final = 4 << 20
V9_WORK_MAX: Final = 2_000_000

TTL_NS_MAX: Final = 1 << 62
"""The longest TTL that is stored in nanoseconds: 146 years. See ``huton.core.kv.ttl`` for longer TTLs."""

INTEGER_MIN: Final = -(1 << 63)
INTEGER_MAX: Final = (1 << 63) - 1


OnlyIf = Literal["absent", "present"]
ExpireCondition = Literal["endless", "limited", "sooner", "later", "limited-later"]

_CONVERSIONS: Final[tuple[tuple[type, Callable[[Any], object]], ...]] = (
    (bytes, bytes.__bytes__),
    (str, str.__str__),
    (int, int.__int__),
    (float, float.__float__),
)
"""For each built-in type, the method that converts an instance of a subclass to that exact type.

Calling the built-in type's own method bypasses any override in the subclass.
"""


@attr.s(auto_attribs=True)
class Limits:
    """The limits of the state machine that depend on the data version. The defaults are the newest ones.

    Attributes:
        key_bytes, keys, words, command_bytes, result_bytes: see the constants of the same names.
        reply_elements: the most elements of a collection that one command returns.
        receipt_bytes: the maximum size of the reply to a pop with a receipt.
        work: the most units of work for one command, transaction or script. See ``huton.core.kv.work``.
        written_bytes: the maximum size of the records that those write, which stay in memory until a checkpoint.
        lua_fuel: the part of *work* that the Lua code of a script may use from the start.
        lua_earned_fuel: the most fuel that a script adds to *lua_fuel* by calling commands.
        lua_bytes: the maximum total size of the strings that a script creates or receives.
    """

    key_bytes: int = KEY_BYTES_MAX
    keys: int = KEYS_MAX
    words: int = WORDS_MAX
    command_bytes: int = COMMAND_BYTES_MAX
    result_bytes: int = RESULT_BYTES_MAX
    reply_elements: int = 2_000_000
    receipt_bytes: int = 32 << 20
    work: int = 100_000_000
    written_bytes: int = 512 << 20
    lua_fuel: int = 10_000_000
    lua_earned_fuel: int = 40_000_000
    lua_bytes: int = 512 << 20


LIMITS: Final = Limits()

V9_LIMITS: Final = Limits(
    key_bytes=V9_KEY_BYTES_MAX,
    keys=V9_KEYS_MAX,
    words=V9_WORDS_MAX,
    command_bytes=V9_COMMAND_BYTES_MAX,
    result_bytes=V9_RESULT_BYTES_MAX,
    reply_elements=V9_REPLY_ELEMENTS_MAX,
    receipt_bytes=V9_RECEIPT_BYTES_MAX,
    work=V9_WORK_MAX,
    # The limit on work is low enough to bound these too.
    written_bytes=INTEGER_MAX,
    lua_fuel=INTEGER_MAX,
    lua_earned_fuel=0,
    lua_bytes=INTEGER_MAX,
)


def limits_at(data_version: int) -> Limits:
    """Return the limits of *data_version*."""
    return LIMITS if data_version >= RAISED_LIMITS_SINCE else V9_LIMITS


def check_bucket_name(name: object) -> bytes:
    """Validate a bucket name and return it as UTF-8 bytes.

    Raises:
        InvalidRequest: the name is not 1 to ``BUCKET_NAME_BYTES_MAX`` bytes long.
    """
    return _check_bytes("bucket name", _encode_text("bucket name", name), 1, BUCKET_NAME_BYTES_MAX, " or str")


def check_lock_name(name: object, kind: str = "lock") -> bytes:
    """Validate the name of a lock, or of another *kind* of object outside buckets, and return it as UTF-8 bytes.

    Raises:
        InvalidRequest: the name is not 1 to ``LOCK_NAME_BYTES_MAX`` bytes long.
    """
    return _check_bytes(f"{kind} name", _encode_text(f"{kind} name", name), 1, LOCK_NAME_BYTES_MAX, " or str")


def check_label(label: object) -> str:
    """Validate and return *label*, the human-readable description of a lock holder.

    Raises:
        InvalidRequest: the label is not a string of at most ``LABEL_CHARACTERS_MAX`` characters.
    """
    label = to_builtin(label)
    if type(label) is not str:
        raise InvalidRequest(f"expected a label of type str, got {type(label).__name__}")
    if len(label) > LABEL_CHARACTERS_MAX:
        raise InvalidRequest(f"expected a label of at most {LABEL_CHARACTERS_MAX} characters, got {len(label)}")
    _encode_text("label", label)
    return label


def check_key(key: object) -> bytes:
    """Validate and return *key*.

    Raises:
        InvalidRequest: the key is not a byte string of 1 to ``KEY_BYTES_MAX`` bytes.
    """
    # Fast path: this is the most frequently called check.
    if type(key) is bytes and key and len(key) <= KEY_BYTES_MAX:
        return key
    return _check_bytes("key", key, 1, KEY_BYTES_MAX)


def check_value(value: object, bytes_max: int = VALUE_BYTES_MAX) -> bytes:
    """Validate and return *value*, which may be empty.

    Raises:
        InvalidRequest: the value is not a byte string.
        OversizedValue: it is longer than *bytes_max*.
    """
    if type(value) is bytes and len(value) <= bytes_max:
        return value
    return _check_bytes("value", value, 0, bytes_max, " (or a bucket with a codec)", size_error=OversizedValue)


def check_keys(keys: Sequence[bytes]) -> tuple[bytes, ...]:
    """Validate *keys* and return them as a tuple.

    Raises:
        InvalidRequest: there are not 1 to ``KEYS_MAX`` keys, or a key is invalid.
    """
    if not 1 <= len(keys) <= KEYS_MAX:
        raise InvalidRequest(f"expected 1 to {KEYS_MAX:,} keys, got {len(keys):,}")
    return tuple([key if type(key) is bytes and 0 < len(key) <= KEY_BYTES_MAX else check_key(key) for key in keys])


def check_items(
    items: Mapping[bytes, object], value_bytes_max: int = VALUE_BYTES_MAX
) -> tuple[tuple[bytes, bytes], ...]:
    """Validate *items* and return them as (key, value) pairs.

    Raises:
        InvalidRequest: there are not 1 to ``KEYS_MAX`` items, or a key or value is invalid.
    """
    if not items or len(items) > KEYS_MAX:
        raise InvalidRequest(f"expected 1 to {KEYS_MAX:,} keys, got {len(items):,}")
    return tuple([(check_key(key), check_value(value, value_bytes_max)) for key, value in items.items()])


def check_only_if(only_if: object) -> OnlyIf | None:
    """Validate and return *only_if*.

    Raises:
        InvalidRequest: *only_if* is not "absent", "present" or None.
    """
    if only_if is None:
        return None
    only_if = to_builtin(only_if)
    if type(only_if) is str and only_if in ("absent", "present"):
        return cast("OnlyIf", only_if)
    raise InvalidRequest(f"only_if must be 'absent', 'present' or None, got {describe_value(only_if)}")


def check_revision(revision: object) -> int:
    """Validate and return *revision*; 0 means that the key does not exist.

    Raises:
        InvalidRequest: the revision is not an integer from 0 to 2**63 - 1.
    """
    return check_integer("revision", revision, 0, INTEGER_MAX)


def check_amount(amount: object) -> int:
    """Validate and return the *amount* of an increment.

    Raises:
        InvalidRequest: the amount is not a signed 64-bit integer.
    """
    return check_integer("amount", amount, INTEGER_MIN, INTEGER_MAX)


def check_range(prefix: bytes, start: bytes | None, stop: bytes | None, limit: int | None) -> None:
    """Validate the arguments of a scan. A bound may be empty, or one byte longer than the longest key.

    Raises:
        InvalidRequest: a bound is too long, or the limit is not a non-negative integer.
    """
    # Allow one extra byte: pagination resumes from the last key followed by a zero byte.
    for name, bound in (("prefix", prefix), ("start", start), ("stop", stop)):
        if bound is not None:
            _check_bytes(name, bound, 0, KEY_BYTES_MAX + 1)
    check_limit(limit)


def check_limit(limit: object) -> int | None:
    """Validate and return the *limit* of a scan.

    Raises:
        InvalidRequest: the limit is not None or a non-negative integer.
    """
    return None if limit is None else check_integer("limit", limit, 0, INTEGER_MAX)


def check_size_limit(limit: object) -> int | None:
    """Validate and return the size limit of a bucket, in bytes; None means no limit.

    Raises:
        InvalidRequest: the limit is not None or a positive integer.
    """
    return None if limit is None else check_integer("the size limit", limit, 1, INTEGER_MAX)


def describe_value(value: object) -> str:
    """Return a short description of *value* for an error message, without running user-defined methods."""
    kind = type(value)
    if kind is int and isinstance(value, int) and value.bit_length() > 128:
        return f"an integer of {value.bit_length()} bits"
    if value is None or kind is int or kind is bool or kind is float:
        return repr(value)
    if (kind is str or kind is bytes) and isinstance(value, (str, bytes)):
        return repr(value[:100])
    return f"an object of type {kind.__name__}"


def to_builtin[T](value: T) -> T:
    """If *value* is an instance of a subclass of ``bytes``, ``str``, ``int`` or ``float``, convert it to the base type.

    Other values are returned unchanged. The conversion is needed because msgspec does not encode subclasses such as
    ``numpy.bytes_``, and because a subclass's methods could raise exceptions inside the node.
    """
    kind = type(value)
    if kind is bytes or kind is str or kind is int or kind is bool or kind is float or value is None:
        return value
    for base, convert in _CONVERSIONS:
        if issubclass(kind, base):
            return cast("T", convert(value))
    return value


def _encode_text(name: str, value: object) -> object:
    """Encode *value* as UTF-8 if it is a string; otherwise return it unchanged."""
    value = to_builtin(value)
    if type(value) is not str:
        return value
    try:
        return value.encode()
    except UnicodeEncodeError as error:
        raise InvalidRequest(f"the {name} is not valid Unicode: {error}") from None


def _check_bytes(
    name: str,
    value: object,
    minimum: int,
    maximum: int,
    hint: str = "",
    *,
    size_error: type[InvalidRequest] = InvalidRequest,
) -> bytes:
    value = to_builtin(value)
    if type(value) is not bytes:
        raise InvalidRequest(f"expected a {name} of type bytes{hint}, got {type(value).__name__}")
    if not minimum <= len(value) <= maximum:
        raise size_error(
            f"expected a {name} of {f'{minimum} to' if minimum else 'at most'} {maximum} bytes, got {len(value)}"
        )
    return value


def check_integer(name: str, value: object, minimum: int, maximum: int) -> int:
    """Validate and return *value*, the argument called *name*.

    Raises:
        InvalidRequest: the value is not an integer from *minimum* to *maximum*.
    """
    value = to_builtin(value)
    if type(value) is not int:
        raise InvalidRequest(f"{name} must be an integer, got {describe_value(value)}")
    if not minimum <= value <= maximum:
        raise InvalidRequest(f"{name} must be from {minimum} to {maximum}, got {describe_value(value)}")
    return value
