"""The keys of memoized calls, which are the same in every process and on every Python version.

``repr`` and ``pickle`` cannot serve as keys. The first can contain memory addresses, and the second depends on object
identity and on the order of sets. Stored results are found by these keys, so never change the encoding.
"""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable, Mapping
from datetime import date, datetime, time, timedelta  # noqa: TID251  # used only as types
from decimal import Decimal
from enum import Enum
from hashlib import sha256
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID  # noqa: TID251  # used only as a type

import attrs
import msgspec

from huton.api.arguments import Key, key_bytes
from huton.errors import InvalidRequest
from huton.kv.limits import describe_value

__all__ = ["DIGEST_CHARS", "CallKeys"]

NAME_BYTES_MAX: Final = 200

DIGEST_CHARS: Final = 64
"""The length of the hexadecimal digest that ends each key."""


class _NoStableKey(Exception):
    """The value in ``args[0]`` has no encoding."""


class CallKeys:
    """Computes the key under which the result of a call to *function* is stored: ``prefix``, then a digest.

    *name* and *key* are the arguments of ``Bucket.memoize``.

    Raises:
        InvalidRequest: *function* has no signature or no usable name, or *name* is invalid.
    """

    def __init__(self, function: Callable[..., object], name: Key | None, key: Callable[..., object] | None) -> None:
        encoded = key_bytes(_default_name(function) if name is None else name)
        if not 0 < len(encoded) <= NAME_BYTES_MAX:
            raise InvalidRequest(f"name has {len(encoded):,} bytes: expected 1 to {NAME_BYTES_MAX}")
        try:
            self._signature: Final = inspect.signature(function)
        except ValueError as error:
            raise InvalidRequest(f"cannot memoize this function: {error}") from None
        self.name: Final = encoded.decode(errors="replace")
        self.prefix: Final = encoded + b":"
        self._key_function: Final = key

    def key(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> bytes:
        """Return the key of a call.

        Raises:
            TypeError: the arguments do not match the function's signature.
            InvalidRequest: an argument has no stable key.
        """
        bound = self._signature.bind(*args, **kwargs)
        if self._key_function is None:
            bound.apply_defaults()
            parts = [self._encode_argument(name, value) for name, value in bound.arguments.items()]
        else:
            parts = [self._encode_checked("the result of key=", self._key_function(*args, **kwargs))]
        return self.prefix + sha256(b"".join(parts)).hexdigest().encode()

    def _encode_argument(self, name: str, value: object) -> bytes:
        try:
            return _encode(name) + self._encode_checked(f"the argument {name!r}", value)
        except InvalidRequest:
            # A default such as a sentinel object stands for "not passed".
            if value is self._signature.parameters[name].default:
                return b""
            raise

    def _encode_checked(self, description: str, value: object) -> bytes:
        try:
            return _encode(value)
        except _NoStableKey as error:
            [part] = error.args
            problem = f"{'is' if part is value else 'contains'} {describe_value(part)}, which has no stable key"
        except RecursionError:
            problem = "contains itself, or is nested too deeply"
        raise InvalidRequest(
            f"cannot memoize this call to {self.name}: {description} {problem}. "
            "Pass plain values, or give memoize a key= function that returns plain values"
        )


def _default_name(function: Callable[..., object]) -> str:
    # Lambdas, bound methods and partial objects have no name that tells them apart.
    if inspect.ismethod(function) or getattr(function, "__name__", "<lambda>") == "<lambda>":
        raise InvalidRequest("cannot derive a name for a lambda, a bound method or a callable object: pass name=")
    return _qualified_name(function)


def _qualified_name(named: Any) -> str:  # Any: a class or a function
    # In processes that multiprocessing spawns, the main module has another name.
    module = "__main__" if named.__module__ == "__mp_main__" else named.__module__
    return f"{module}.{named.__qualname__}"


def _tagged(tag: str, *parts: bytes) -> bytes:
    """Join *parts*. The length in the header keeps neighboring values apart."""
    body = b"".join(parts)
    return b"%b %d %b" % (tag.encode(), len(body), body)


def _encode(value: Any) -> bytes:  # Any: the attributes depend on the type
    """Encode *value* and its type, so that ``1``, ``1.0`` and ``True`` are different keys."""
    kind = type(value)
    if kind is list or kind is tuple:
        return _tagged(kind.__name__, *map(_encode, value))
    if kind is set or kind is frozenset:
        return _tagged("set", *sorted(map(_encode, value)))
    if kind is dict:
        return _tagged("dict", *sorted(map(_encode, value.items())))
    if isinstance(value, Enum):
        return _tagged("enum", _encode((_qualified_name(kind), value.name or value.value)))
    if (scalar := _encode_scalar(value)) is not None:
        return scalar
    if (names := _field_names(value)) is not None:
        return _tagged("record", _encode((_qualified_name(kind), {name: getattr(value, name) for name in names})))
    raise _NoStableKey(value)


def _encode_scalar(value: object) -> bytes | None:  # noqa: PLR0911  # one for each type
    if value is None or isinstance(value, bool):
        return _tagged(str(value))
    if isinstance(value, str):
        return _tagged("str", str.encode(value, errors="surrogatepass"))
    if isinstance(value, (bytes, bytearray)):
        return _tagged("bytes", bytes(value))
    if isinstance(value, int):
        return _tagged("int", b"%x" % value)
    if isinstance(value, float):
        return _tagged("float", float.hex(value).encode())
    if isinstance(value, (datetime, time)):
        # Two zones can have the same offset now and different offsets later.
        return _tagged("time", _encode((value.isoformat(), value.fold, getattr(value.tzinfo, "key", None))))
    if isinstance(value, timedelta):
        return _tagged("timedelta", _encode((value.days, value.seconds, value.microseconds)))
    for kind in (date, Decimal, UUID, PurePath):
        if isinstance(value, kind):
            return _tagged(kind.__name__, _encode(str(value)))
    return None


def _field_names(value: object) -> list[str] | None:
    """Return the fields of a dataclass, an attrs class, a ``msgspec.Struct`` or a named tuple, and otherwise None."""
    kind = type(value)
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind)]
    if attrs.has(kind):
        return [field.name for field in attrs.fields(kind)]
    if isinstance(value, msgspec.Struct):
        return list(value.__struct_fields__)
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return list(value._fields)
    return None
