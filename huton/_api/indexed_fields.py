"""Find out where and how the codec of a class stores a field, so that an index reads what the decoder reads."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import date, datetime  # noqa: TID251  # reads no clock
from decimal import Decimal
from enum import EnumMeta
from types import NoneType, UnionType
from typing import Any, Final, Literal, Union, get_args, get_origin
from uuid import UUID  # noqa: TID251  # creates no random id

import msgspec

from huton._api.typed_codec import inspect_type, read_aliases
from huton._api.values.classes import field_types, is_url, layout_of
from huton._api.values.pydantic_models import is_field_info, is_model, resolved_fields
from huton._util.system.annotations import unwrapped
from huton.core.kv.indexes.fields import Kind

# Any, throughout this module: the application's classes and defaults, and type expressions.

_KINDS: Final[dict[object, Kind]] = {
    **dict.fromkeys((str, "EmailStr"), "text"),
    **dict.fromkeys((int, Decimal), "number"),
    **dict.fromkeys((datetime, "AwareDatetime", "PastDatetime", "FutureDatetime"), "time"),
    **dict.fromkeys((date, "PastDate", "FutureDate"), "date"),
    float: "float",
    bool: "bool",
    UUID: "uuid",
}
"""The kind of each type. A string is the name of a class of pydantic."""


def describe_field(cls: Any, name: str, *, by_alias: bool) -> tuple[list[str], Kind, bool, Any]:
    """Return a field's JSON names in the decoder's order, its kind, whether it is optional, and its constant default.

    The default is ``msgspec.NODEFAULT`` if there is none. *by_alias* says whether the decoder reads pydantic's aliases.

    Raises:
        TypeError: *cls* does not store such a field, or its type has no order.
    """
    stored = _model_fields(cls, by_alias) if is_model(cls) else _other_fields(cls)
    if name not in stored:
        raise TypeError(f"{cls.__name__} stores no field {name!r}: expected one of {', '.join(map(repr, stored))}")
    names, default = stored[name]
    annotation = default.annotation if is_model(cls) else field_types(get_origin(cls) or cls)[name]
    types = set(leaf_types(annotation))
    kinds = {_kind_of(each) for each in types - {NoneType, msgspec.UnsetType}}
    if len(kinds) != 1 or (kind := kinds.pop()) is None:
        raise TypeError(
            f"cannot index {cls.__name__}.{name}, which has the type {annotation}: expected str, int, Decimal, float, "
            "bool, datetime, date or UUID, or an enum or a Literal of one of them, optionally with None"
        )
    if is_field_info(default):
        default = msgspec.NODEFAULT if default.is_required() or default.default_factory else default.default
    if not all(isinstance(each, str) for each in names):
        raise TypeError(f'cannot index {cls.__name__}.{name} with codec="plain-json", which reads its alias path')
    is_absent = default is msgspec.UNSET or (msgspec.UnsetType in types and default is msgspec.NODEFAULT)
    return names, kind, is_absent or NoneType in types, None if is_absent else default


def _model_fields(cls: Any, by_alias: bool) -> dict[str, tuple[list[Any], Any]]:
    if cls.__pydantic_root_model__:
        raise TypeError(f"cannot index {cls.__name__}, which is not stored as a JSON object")
    return {
        name: ([each for each in read_aliases(field) if by_alias and each not in (None, name)] + [name], field)
        for name, field in resolved_fields(cls).items()
        if not field.exclude
    }


def _other_fields(cls: Any) -> dict[str, tuple[list[Any], Any]]:
    info, kinds = inspect_type(cls) if isinstance(get_origin(cls) or cls, type) else None, msgspec.inspect
    if isinstance(info, kinds.TypedDictType):
        return {each.name: ([each.name], msgspec.NODEFAULT if each.required else msgspec.UNSET) for each in info.fields}
    if not isinstance(info, kinds.DataclassType | kinds.StructType) or getattr(info, "array_like", False):
        raise TypeError(
            "expected a class that is stored as a JSON object: a dataclass, an attrs class, a msgspec.Struct, a "
            f"pydantic model or a TypedDict, got {cls!r}"
        )
    layout = layout_of(get_origin(cls) or cls)
    return {
        each.name: ([each.encode_name], each.default) for each in info.fields if layout and each.name in layout.visible
    }


def _kind_of(leaf: Any) -> Kind | None:
    if not isinstance(leaf, type):
        return None
    return "text" if is_url(leaf) else _KINDS.get(leaf.__name__ if leaf.__module__.startswith("pydantic.") else leaf)


def leaf_types(annotation: Any) -> Iterator[Any]:
    """Yield the classes of the values that *annotation* allows. An enum counts as the values of its members."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin is Literal:
        parts = [type(each) for each in arguments]
    elif origin in (Union, UnionType):
        parts = list(arguments)
    elif isinstance(annotation, EnumMeta):
        parts = [type(each.value) for each in annotation.__members__.values()]  # type: ignore[var-annotated]  # any enum
    elif (inner := unwrapped(annotation)) is not annotation:
        parts = [inner]
    else:
        parts = []
        yield annotation
    for part in parts:
        yield from leaf_types(part)
