"""Validate and convert the arguments of public methods, such as keys (bytes or str) and durations.

Public methods pass every argument through a check here or in ``huton.core.kv.limits``. The checks return plain built-in
types, never subclasses, so compiled modules and the node's event loop never see an instance of a caller's class.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import islice
from typing import Any, Final, Literal

from huton._runtime.backend.ttl import ttl_ns
from huton._util.address import Address
from huton._util.durations import Seconds, to_seconds
from huton.core.kv.limits import (
    KEYS_MAX,
    TTL_NS_MAX,
    ExpireCondition,
    check_keys,
    describe_value,
    to_builtin,
)
from huton.errors import InvalidRequest

__all__ = [
    "Bound",
    "ExpireWhen",
    "Items",
    "Key",
    "Prefix",
    "Seconds",
    "Ttl",
    "check_address",
    "check_batch",
    "check_error",
    "check_flag",
    "check_member_name",
    "check_timeout",
    "item_bytes",
    "key_bytes",
    "keys_bytes",
    "parse_expire_when",
    "parse_write_ttl",
]


Key = str | bytes
"""A key or key prefix. A str is encoded as UTF-8."""

type Prefix = Key | tuple[object, ...]
"""The beginning of a key. For a bucket whose keys are tuples, it is a tuple of their first parts."""

type Bound[K] = K | Prefix | None
"""The start or stop of a range: a key of the type ``K``, its beginning, or None if the range is open."""

type Items[V] = Mapping[str, V] | Mapping[bytes, V] | Mapping[Key, V]
"""A mapping of keys to values. It is a union because ``Mapping`` is invariant in its key type."""

Ttl = Seconds | Literal["keep"]
"""A key's time to live; "keep" preserves its current expiry."""

ExpireWhen = Literal["no-ttl", "has-ttl", "longer", "shorter", "has-ttl-shorter"]
"""The values of the ``when`` argument of ``Bucket.expire``."""

EXPIRE_CONDITIONS: Final[Mapping[str, ExpireCondition]] = {
    "no-ttl": "endless",
    "has-ttl": "limited",
    "longer": "sooner",
    "shorter": "later",
    "has-ttl-shorter": "limited-later",
}
"""Maps each ``when`` condition of ``Bucket.expire`` to its name in the Raft log."""

TIMEOUT_S_MAX: Final = TTL_NS_MAX // 10**9
"""The longest timeout: 146 years. A longer timeout, including infinity, is reduced to this value."""


def parse_write_ttl(ttl: Ttl | None) -> tuple[int | None, bool]:
    """Parse a write's *ttl* argument. See ``ttl_ns`` for errors.

    Return the TTL in nanoseconds (or None), and whether *ttl* is "keep", which preserves the key's current expiry.
    """
    if ttl is None:
        return None, False
    argument: object = to_builtin(ttl)
    return (None, True) if type(argument) is str and argument == "keep" else (ttl_ns(argument), False)


def parse_expire_when(when: ExpireWhen | None) -> ExpireCondition | None:
    """Convert *when*, the condition argument of ``Bucket.expire``, to the spelling that the Raft log stores.

    Raises:
        InvalidRequest: *when* is not a known condition.
    """
    argument: object = to_builtin(when)
    if argument is None:
        return None
    if type(argument) is str and argument in EXPIRE_CONDITIONS:
        return EXPIRE_CONDITIONS[argument]
    expected = ", ".join([repr(name) for name in EXPIRE_CONDITIONS])
    raise InvalidRequest(f"when is {describe_value(argument)}: expected {expected} or None")


def not_a_transaction(argument: object) -> InvalidRequest:
    """Return the error for an *argument* of ``Bucket.within`` that is not a transaction of the bucket's API."""
    kind = type(argument)
    return InvalidRequest(f"expected a transaction of this bucket's node, got {kind.__module__}.{kind.__name__}")


def key_bytes(key: object) -> bytes:
    """Return *key* as plain ``bytes`` (never a subclass), without checking its length.

    Raises:
        InvalidRequest: *key* is neither bytes nor a str that can be encoded as UTF-8.
    """
    if type(key) is bytes:
        return key
    argument: object = key if type(key) is str else to_builtin(key)
    if type(argument) is bytes:
        return argument
    if type(argument) is not str:
        raise InvalidRequest(f"expected a key of type bytes or str, got {type(key).__name__}")
    try:
        return argument.encode()
    except UnicodeEncodeError as error:
        raise InvalidRequest(f"the key cannot be encoded as UTF-8: {error}") from None


def check_batch(keys: Sequence[object], convert: Callable[[object], bytes] = key_bytes) -> tuple[bytes, ...]:
    """Validate *keys*, which may be empty, and return them as bytes.

    Raises:
        InvalidRequest: a key is invalid, or there are more than ``KEYS_MAX`` keys.
    """
    converted = keys_bytes(keys, convert)
    return check_keys(converted) if converted else ()


def keys_bytes(keys: Sequence[object], convert: Callable[[object], bytes] = key_bytes) -> list[bytes]:
    """Convert each of *keys* with *convert*.

    Raises:
        InvalidRequest: a key is invalid, or *keys* is a single key or an iterator that yields too many keys.
    """
    if type(keys) is list or type(keys) is tuple:
        if convert is key_bytes:
            return [key if type(key) is bytes else key_bytes(key) for key in keys]
        return [convert(key) for key in keys]
    if isinstance(keys, (str, bytes)) or not isinstance(keys, Iterable):
        raise InvalidRequest(f"expected a list of keys, got {describe_value(to_builtin(keys))}")
    checked = [convert(key) for key in islice(keys, KEYS_MAX + 1)]  # An iterator may be infinite.
    if len(checked) > KEYS_MAX:
        raise InvalidRequest(f"expected 1 to {KEYS_MAX} keys, got more")
    return checked


def item_bytes[V](items: Mapping[Any, V], convert: Callable[[object], bytes] = key_bytes) -> dict[bytes, V]:
    """Return *items* with each key converted by *convert*.

    Raises:
        InvalidRequest: *items* is not a mapping, or a key is invalid or occurs both as str and as bytes.
    """
    if not isinstance(items, (dict, Mapping)):
        raise InvalidRequest(f"expected a dict of keys and values, got {type(items).__name__}")
    checked = {key if type(key) is bytes else convert(key): value for key, value in items.items()}
    if len(checked) != len(items):
        raise InvalidRequest("the same key is given twice, as str and as bytes")
    return checked


def check_timeout(timeout: Seconds | None) -> float | None:
    """Return *timeout* in seconds as a plain ``float`` (never a subclass). None means no timeout.

    Raises:
        InvalidRequest: *timeout* is negative, or is neither a number nor a ``timedelta``.
    """
    if timeout is None:
        return None
    argument = to_builtin(to_seconds(timeout))
    if type(argument) not in (int, float, bool) or not argument >= 0:
        raise InvalidRequest(
            f"timeout is {describe_value(argument)}: expected a non-negative number of seconds, a timedelta or None"
        )
    return float(min(argument, TIMEOUT_S_MAX))


def check_flag(name: str, value: object) -> bool:
    """Return *value* as a bool. *name* is the argument's name, for the error message.

    Raises:
        InvalidRequest: *value* has no truth value, like a NumPy array.
    """
    try:
        return bool(to_builtin(value))
    except Exception as error:
        raise InvalidRequest(f"{name} is {describe_value(value)}: expected True or False") from error


def check_error(error: object) -> Exception:
    """Return *error* after checking its type.

    Raises:
        InvalidRequest: *error* is not an exception.
    """
    if not isinstance(error, Exception):
        raise InvalidRequest(f"expected an exception, got {describe_value(error)}")
    return error


def check_member_name(name: str) -> str:
    """Return the member name *name* as a plain ``str`` (never a subclass).

    Raises:
        InvalidRequest: *name* is not an ASCII string.
    """
    argument = to_builtin(name)
    if type(argument) is not str or not argument.isascii():
        raise InvalidRequest(f"expected the name of a member, got {describe_value(argument)}")
    return argument


def check_address(address: str | Address) -> str:
    """Return *address* as a plain ``str`` (never a subclass). The node parses the string later.

    Raises:
        InvalidRequest: *address* is neither a printable string nor an ``Address``.
    """
    argument = str(address) if type(address) is Address else to_builtin(address)
    if type(argument) is not str or not argument.strip().isprintable():
        raise InvalidRequest(f"expected an address such as 'host:7420', got {describe_value(argument)}")
    return argument
