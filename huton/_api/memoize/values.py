"""Encodes arguments and functions for the keys of memoized calls, with the same bytes in every process.

``repr`` and ``pickle`` cannot serve as keys. The first can contain memory addresses, and the second depends on object
identity and on the order of sets. Stored results are found by these keys, so never change the encoding.
"""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone, tzinfo  # noqa: TID251  # used only as types
from decimal import Decimal
from enum import Enum
from functools import cache, cached_property, lru_cache, partial
from hashlib import sha256
from pathlib import Path, PurePath
from re import Pattern
from types import BuiltinMethodType, CodeType, FunctionType, MemberDescriptorType, MethodType, ModuleType, NoneType
from typing import Any, Final, cast, get_args, get_origin
from uuid import UUID  # noqa: TID251  # used only as a type

import attrs
import msgspec

from huton._api.memoize.arrays import describe_array, python_number
from huton._api.memoize.names import (
    ANALYZED_MAX,
    captured_variables,
    has_unique_code,
    is_global,
    qualified_name,
    script_of,
)
from huton._api.values.pydantic_models import is_model

# Any, throughout this module: the attributes of a value depend on its type.

# While freezegun freezes time, the imported names are its subclasses. The tables must not keep those.
_DATE: Final[Any] = next(base for base in date.__mro__ if base.__module__ == "datetime")
_DATETIME: Final[Any] = next(base for base in datetime.__mro__ if base.__module__ == "datetime")

PLAIN_TYPES: Final = frozenset([NoneType, bool, int, float, str, bytes, _DATE, timedelta, Decimal, UUID, type(Path())])
"""The types whose values ``encode`` describes completely."""

_CONTENTS: Final[dict[type, Callable[[Any], object]]] = {
    **{kind: kind.__repr__ for kind in (float, _DATE, timedelta, Decimal)},
    **{kind: kind.__str__ for kind in (str, UUID, PurePath)},
    **dict.fromkeys((bytes, bytearray), lambda value: bytes(memoryview(value))),
    **dict.fromkeys((set, frozenset), set),
    **dict.fromkeys((list, tuple), list),
    int: int.__int__,
    _DATETIME: _DATETIME.isoformat,
    time: time.isoformat,
    dict: lambda value: list(dict.items(value)),
}
"""What an instance of a subclass holds in its base class, whatever methods the subclass overrides."""

_GENERATED: Final = frozenset(
    ["_abc_impl", "_asdict", "_field_defaults", "_fields", "_is_protocol", "_make", "_replace", "model_config"]
)
"""The attributes that libraries add to a class, apart from those that start and end with an underscore."""

_IMMUTABLE_TYPE: Final = 1 << 8
"""The flag of classes that are written in C."""

_LRU_CACHE: Final = type(cache(abs))
_FUNCTIONS: Final = (FunctionType, BuiltinMethodType, _LRU_CACHE, partial, type)


class NoStableKey(Exception):
    """The value in ``args[0]`` has no encoding."""


def encode(value: Any) -> bytes:  # noqa: PLR0911  # one for each type
    """Encode *value* and its basic type, so that ``1``, ``1.0`` and ``True`` differ. Raises ``NoStableKey``."""
    kind = type(value)
    # The two most common types skip ``_encode_scalar``, which takes several times as long.
    if kind is str:
        body = value.encode("utf-8", "surrogatepass")
        return b"str %d %b" % (len(body), body)
    if kind is int:
        body = b"%x" % value
        return b"int %d %b" % (len(body), body)
    if kind is list or kind is tuple:
        return _tagged(kind.__name__, *map(encode, value))
    if kind is set or kind is frozenset:
        return _tagged("set", *sorted(map(encode, value)))
    if kind is dict or kind is frozendict:
        return _tagged("dict", *sorted(map(encode, value.items())))
    if isinstance(value, Enum):
        return _tagged("enum", encode((qualified_name(kind), value.name or value.value)))
    if (scalar := _encode_scalar(value)) is not None:
        return scalar
    if (fields := _fields(value)) is not None:
        return _tagged("record", encode((qualified_name(kind), fields)))
    if (number := python_number(value)) is not None:
        return encode(number)
    if (parts := _describe_library_value(value)) is not None:
        return _tagged("library", encode(parts))
    raise NoStableKey(value)


def is_plain(value: Any) -> bool:
    """Return True only if ``encode``, which must have accepted *value*, leaves nothing out of it."""
    kind = type(value)
    if kind in PLAIN_TYPES:
        return True
    if kind is list or kind is tuple or kind is set:
        return PLAIN_TYPES.issuperset(map(type, value)) or all(map(is_plain, value))
    if kind is dict:
        return len(value) < 2 and all(map(is_plain, value.items()))
    if kind is datetime:
        return _is_plain_zone(value.tzinfo)
    return not callable(value) and (isinstance(value, Enum) or _is_plain_dataclass(value)) and is_global(kind)


def _is_plain_dataclass(value: Any) -> bool:
    """Return whether *value* is a dataclass that holds nothing but plain values in its fields."""
    kind = type(value)
    if kind.__bases__ != (object,) or hasattr(kind, "__slots__") or not dataclasses.is_dataclass(kind):
        return False
    fields = _fields(value) or {}
    return vars(value).keys() <= fields.keys() and all(map(is_plain, fields.values()))


class ExactEncoder:
    """Encodes what ``encode`` leaves out too: exact types, the order of dicts, and attributes that are not fields.

    If ``encode`` leaves nothing out of a value, both give the same bytes. This class also accepts functions.

    Args:
        has_key_function: whether ``key=`` identifies the result. It then stands for the objects that functions capture.
    """

    def __init__(self, *, has_key_function: bool = False) -> None:
        self._has_key_function: Final = has_key_function
        self._enclosing: Final[list[object]] = []

    def encode(self, value: Any) -> bytes:  # noqa: PLR0911  # one for each type
        """Encode *value*. Raises ``NoStableKey``."""
        kind = type(value)
        if kind in PLAIN_TYPES:
            return encode(value)
        if kind is list or kind is tuple:
            return _tagged(kind.__name__, *map(self.encode, value))
        if kind is set or kind is frozenset:
            return _tagged(kind.__name__, *sorted(map(self.encode, value)))
        if kind is dict:
            # The tag differs even if the keys are sorted: up to 0.8.0, "dict" stood for every order.
            return _tagged("dict" if len(value) < 2 else "ordered dict", *map(self.encode, value.items()))
        if kind is sentinel:
            return _tagged("sentinel", encode(value.__module__), encode(value.__name__))
        if kind is frozendict:
            return _tagged("frozendict", *map(self.encode, value.items()))
        for depth, other in enumerate(self._enclosing):
            if other is value:
                return _tagged("cycle", encode(depth))
        self._enclosing.append(value)
        try:
            if isinstance(value, FunctionType) and not is_global(value):
                return self._encode_function(value)
            return self._encode_object(value)
        finally:
            self._enclosing.pop()

    def _encode_object(self, value: Any) -> bytes:
        kind = type(value)
        if (parts := self._describe_definition(value)) is not None:
            return _tagged("definition", self.encode(parts))
        if (parts := _describe_library_value(value)) is not None:
            return _tagged("library", self.encode((kind, parts)))
        details: list[object]
        if isinstance(value, Enum):
            basic, details = encode(value), [] if is_global(kind) else [value.value, *_class_attributes(kind)]
        elif (scalar := _encode_scalar(value)) is not None:
            basic, details = scalar, [] if kind in (datetime, time) else [kind, *_state(value, {})]
            if isinstance(value, (datetime, time)) and not _is_plain_zone(value.tzinfo):
                details.append(value.tzinfo)
        elif (fields := _fields(value)) is not None:
            encoded = _tagged("dict", *sorted(map(self.encode, fields.items())))
            basic = _tagged("record", _tagged("tuple", encode(qualified_name(kind)), encoded))
            details = [*_state(value, fields), *_class_attributes(kind)]
        else:
            raise NoStableKey(value)
        return _tagged("exact", basic, self.encode(details)) if details else basic

    def _describe_definition(self, value: Any) -> tuple[object, ...] | None:  # noqa: PLR0911  # one for each type
        """Return the parts that identify a function, a class or a similar object, and otherwise None."""
        if get_origin(value) is not None:
            return "generic", get_origin(value), get_args(value)
        if callable(value) and is_global(value):
            return "global", qualified_name(value), script_of(value)
        match value:
            case type():
                return "class", qualified_name(value), *_class_attributes(value)
            case MethodType():
                return "method", value.__func__, value.__self__
            case BuiltinMethodType():
                return "method", value.__name__, value.__self__
            case CodeType():
                names = value.co_qualname, value.co_names, value.co_varnames, value.co_freevars
                return "code", *names, value.co_code, value.co_consts, value.co_exceptiontable
            case partial():
                return type(value), value.func, value.args, value.keywords
            case property():
                return type(value), value.fget
            case cached_property():
                return type(value), value.func
            case ModuleType():
                return "module", value.__name__
            case Pattern():
                return "pattern", value.pattern, value.flags
            case logging.Logger() | tzinfo() | slice() | range():
                return "reduced", value.__reduce__()
        if type(value) in (classmethod, staticmethod, _LRU_CACHE):
            return "wrapper", value.__wrapped__
        if qualified_name(type(value)) in ("_thread.lock", "_thread.RLock", "asyncio.locks.Lock"):
            return ("lock",)
        return ("constant", repr(value)) if value is ... or type(value) is complex else None

    def _encode_function(self, function: Any) -> bytes:
        """Encode the definition and the current state of a function that is not global."""
        keys = getattr(function, "__memoize_keys__", None)
        if keys is not None and keys.function is function.__wrapped__:
            return _tagged("memoized", encode(keys.name), b"" if keys.is_named else self.encode(keys.function))
        state: list[tuple[object, object]] = list(captured_variables(function))
        if function.__defaults__ or function.__kwdefaults__:
            defaults = [*enumerate(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).items()]
            state += [item for item in defaults if type(item[1]) is not object]  # A bare object is a sentinel.
        if attributes := vars(function):
            copied = getattr(getattr(function, "__wrapped__", None), "__dict__", {})  # by functools.wraps
            state += [(name, item) for name, item in attributes.items() if name[:2] != "__" and name not in copied]
        if self._has_key_function:
            state = [(name, item) for name, item in state if type(item) in PLAIN_TYPES or type(item) in _FUNCTIONS]
        script = script_of(function)
        code = None if script is None and has_unique_code(function) else function.__code__
        source = _digest_source(qualified_name(function), script, code, function.__code__.co_qualname)
        return _tagged("function", source, *[encode(name) + self.encode(item) for name, item in state])


@lru_cache(ANALYZED_MAX)
def _digest_source(name: str, script: str | None, code: CodeType | None, code_name: str) -> bytes:
    """Return a digest of a function's definition. Code objects that compare equal can differ in their *code_name*."""
    return sha256(ExactEncoder().encode((name, script, code, code_name))).digest()


def _state(value: Any, fields: dict[str, object]) -> Iterator[object]:
    """Yield what *value* holds outside its *fields*."""
    kind, attributes = type(value), dict(getattr(value, "__dict__", {}))
    builtin = next((base for base in kind.__mro__ if base in _CONTENTS), object)
    if builtin is not object and not (builtin is tuple and hasattr(value, "_fields")):
        yield _CONTENTS[builtin](value)
    for base in kind.__mro__:
        if base in builtin.__mro__ or base.__module__.partition(".")[0] in ("msgspec", "pathlib", "typing"):
            continue
        if base.__flags__ & _IMMUTABLE_TYPE:  # Its state is out of reach.
            raise NoStableKey(value)
        for name, slot in vars(base).items():
            if isinstance(slot, MemberDescriptorType) and name != "_attrs_cached_hash":
                with suppress(AttributeError):
                    attributes[name] = slot.__get__(value)
    yield from [(name, attributes[name]) for name in sorted(attributes) if name not in fields]


def _class_attributes(kind: type) -> Iterator[object]:
    """Yield what sets *kind* apart from other classes of the same name, such as those that one factory creates."""
    if is_global(kind):
        return
    yield from [base for base in kind.__bases__ if base not in (object, tuple, msgspec.Struct)]
    fields = (*getattr(kind, "_fields", ()), *getattr(kind, "__members__", ()))
    for name, item in vars(kind).items():
        if name[0] == name[-1] == "_":
            # Libraries generate most of these. A method that is written in the class has the class in its code's name.
            if isinstance(item, FunctionType) and item.__code__.co_qualname == f"{kind.__qualname__}.{name}":
                yield name, item
        elif name not in _GENERATED and name not in fields and not isinstance(item, MemberDescriptorType):
            yield name, item


def _is_plain_zone(zone: tzinfo | None) -> bool:
    """Return whether the offset and the ``key`` of *zone* identify it."""
    if isinstance(zone, timezone):
        return zone.tzname(None) == timezone(zone.utcoffset(None)).tzname(None)
    return zone is None or getattr(zone, "key", None) is not None


def _describe_library_value(value: Any) -> tuple[object, ...] | None:
    """Return the parts of an object of numpy or pandas, or of a URL or secret of pydantic, and otherwise None."""
    module = type(value).__module__
    if module == "pydantic.networks":
        return (str(value),)
    if module == "pydantic.types" and hasattr(value, "get_secret_value"):
        return (value.get_secret_value(),)
    return describe_array(value)


def _tagged(tag: str, *parts: bytes) -> bytes:
    """Join *parts*. The length in the header keeps neighboring values apart."""
    body = b"".join(parts)
    return b"%b %d %b" % (tag.encode(), len(body), body)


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
        return _tagged("time", encode((value.isoformat(), value.fold, getattr(value.tzinfo, "key", None))))
    if isinstance(value, timedelta):
        return _tagged("timedelta", encode((value.days, value.seconds, value.microseconds)))
    for kind in (date, Decimal, UUID, PurePath):
        if isinstance(value, kind):
            return _tagged(kind.__name__, encode(str(value)))
    return None


def _fields(value: object) -> dict[str, object] | None:
    names = _field_names(value)
    return None if names is None else {name: getattr(value, name) for name in names if hasattr(value, name)}


def _field_names(value: object) -> list[str] | None:
    """Return the fields of a record, such as a dataclass or a named tuple, and otherwise None."""
    kind = type(value)
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind)]
    if attrs.has(kind):
        return [field.name for field in attrs.fields(kind)]
    if isinstance(value, msgspec.Struct):
        return list(value.__struct_fields__)
    if is_model(kind):
        return list(cast("Any", kind).model_fields)
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return list(value._fields)
    return None
