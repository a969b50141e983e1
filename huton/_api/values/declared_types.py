"""Check a value against an annotation, and convert the parts that only stand for the declared type."""

from __future__ import annotations

import json
import sys
from collections import abc, deque
from contextlib import suppress
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NotRequired, TypeVar, Union, get_args, get_origin

import msgspec

from huton._api.values.classes import EXTRA_ITEMS, Unstorable, field_types, is_record, is_same_class, layout_of
from huton._api.values.patches import TEXT_TYPES, at, check_container, from_text, to_scalar
from huton._api.values.pydantic_models import dump_model, is_model, load_model
from huton._api.values.waivers import current_waiver, lenient_validator, waives_validators
from huton._util.system.annotations import unwrapped, with_arguments

_BINARY: Final = (bytes, bytearray, memoryview)
_COLLECTIONS: Final = (list, tuple, set, frozenset, deque)

# Any, throughout this module: the application's values, and type expressions.


def to_json(value: object, hook: abc.Callable[[Any], object] = dump_model) -> Any:
    """Return *value* as JSON types. *hook* converts what msgspec does not know."""
    return json.loads(json.dumps(msgspec.to_builtins(value, str_keys=True, enc_hook=hook)))


def from_json(data: Any, kind: Any) -> Any:
    """Return the JSON types *data* as a *kind*."""
    return msgspec.convert(data, kind, str_keys=True, dec_hook=load_model)


def load_json(data: Any, kind: Any) -> Any:
    """Like ``from_json``, but accept the types that msgspec lacks, and raise an error with a path."""
    try:
        return data if kind is Any or kind is type(data) else from_json(data, kind)
    except Exception:
        return conform(data, kind)


def conform(value: Any, kind: Any) -> Any:  # noqa: PLR0911  # one for each kind of annotation
    """Return *value* itself if it is a *kind*. Otherwise convert it, as from a dict to a model or from 1 to 1.0.

    Raises:
        Unstorable: a part of *value* neither is nor stands for its declared type.
    """
    if kind is Any or kind is object or isinstance(kind, TypeVar):
        return value
    if type(value) is kind and (kind in (int, str, float, bool) or is_model(kind)):
        return value
    origin, arguments = get_origin(kind) or kind, get_args(kind)
    if origin is Annotated and any(isinstance(each, msgspec.Meta) for each in arguments[1:]):
        _convert(value, kind)  # Checks the constraints.
    if (inner := unwrapped(kind)) is not kind:
        return conform(value, inner)
    if origin is Union or origin is UnionType:
        return _conform_union(value, kind)
    if origin is Literal:
        return (
            value if any(type(each) is type(value) and each == value for each in arguments) else _convert(value, kind)
        )
    if not isinstance(origin, type):
        return conform(value, NoneType if kind is None else Any)
    if is_record(origin):
        return _conform_record(value, kind, origin)
    if issubclass(origin, abc.Mapping) and isinstance(value, dict | frozendict):
        return _conform_dict(value, kind, origin)
    if isinstance(value, _COLLECTIONS) and any(issubclass(each, origin) for each in _COLLECTIONS if _is_abc(origin)):
        return _conform_items(value, kind, origin)
    try:
        is_instance = isinstance(value, origin)
    except TypeError:  # A protocol, which only a type checker can check.
        is_instance = not hasattr(origin, "__required_keys__")
    return value if is_instance else _convert(value, kind)


def _is_abc(origin: type) -> bool:
    return origin in _COLLECTIONS or origin.__module__ == abc.__name__


def _conform_union(value: Any, kind: Any) -> Any:
    results, errors = [], []
    for member in get_args(kind):
        try:
            results.append(conform(value, member))
        except Unstorable as error:
            errors.append(error)
        if results and results[-1] is value:
            return value
    if len(results) > 1:
        with suppress(Unstorable):  # A tag or a discriminator may decide.
            return _convert(value, kind)
    if results:
        return results[0]
    raise (
        max(errors, key=lambda error: len(error.path))
        if any(error.path for error in errors)
        else _mismatch(value, kind)
    )


def _conform_record(value: Any, kind: Any, origin: type) -> Any:
    if not isinstance(value, origin) and not is_same_class(type(value), origin):
        try:
            return _convert(value, kind)
        except Unstorable:
            if not waives_validators() or is_model(origin) or not isinstance(value, dict | frozendict):
                raise
            return _build_record(dict(value), origin)
    if is_model(origin) or (layout := layout_of(type(value))) is None:  # pydantic has checked a model.
        return value
    fields = {name: each for name, each in layout.fields(value).items() if name in layout.visible}
    if isinstance(value, msgspec.Struct) and value.__struct_config__.omit_defaults:  # msgspec never checks these.
        defaults = dict(zip(reversed(value.__struct_fields__), reversed(value.__struct_defaults__), strict=False))
        fields = {name: each for name, each in fields.items() if name not in defaults or each is not defaults[name]}
    types = field_types(origin)
    if kind is not origin and not any(getattr(base, "__parameters__", ()) for base in origin.__mro__[1:]):
        types = {name: with_arguments(each, kind) for name, each in types.items()}  # A base class may reuse a variable.
    new = {name: at(".{}", name, conform, each, types.get(name, Any)) for name, each in fields.items()}
    return value if _are_same(new.values(), fields.values()) else layout.replace(value, new)


def _build_record(data: dict[str, Any], kind: type) -> Any:
    """Convert *data* field by field, because msgspec would stop at a validator or a hook of the class."""
    layout, types = layout_of(kind), field_types(kind)
    assert layout is not None
    return layout.build({name: load_json(it, types[name]) for name, it in layout.texts(data).items()}, None, True)


def _conform_dict(value: dict[Any, Any] | frozendict[Any, Any], kind: Any, origin: Any) -> Any:
    key_type, item_type, *_ = *get_args(kind), Any, Any
    if (
        isinstance(value, dict)
        and type(value) is not dict
        and (get_origin(item_type) or item_type) in (*_COLLECTIONS, abc.Sequence)
    ):
        value = dict(dict.items(value)) if hasattr(type(value), "getlist") else value  # Form data holds lists.
    check_container(value)
    types: abc.Mapping[str, Any] = {}
    if is_typed := hasattr(origin, "__required_keys__"):
        types = field_types(origin)
        key_type, item_type = Any, types.get(EXTRA_ITEMS, Any)
        required = [name for name in sorted(origin.__required_keys__) if get_origin(types.get(name)) is not NotRequired]
        if missing := [name for name in required if name not in value]:
            raise Unstorable(f"{origin.__name__} needs the key {missing[0]!r}: add it, or change the annotation")
    keys = [at("{}", ".keys()", _conform_key, key, key_type) for key in value]
    items = [at("[{!r:.50}]", key, conform, item, types.get(key, item_type)) for key, item in value.items()]
    was_frozen = isinstance(value, frozendict)
    is_frozen = issubclass(origin, frozendict) or (was_frozen and not issubclass(origin, abc.MutableMapping))
    if is_frozen == was_frozen and _are_same(keys, value) and _are_same(items, value.values()):
        return value
    if len(new := dict(zip(keys, items, strict=True))) < len(value) and not is_typed:
        raise Unstorable("two keys become the same key: give all keys their declared type")
    return frozendict(new) if is_frozen else new


def _conform_key(key: Any, kind: Any) -> Any:
    try:
        return conform(key, kind)
    except Unstorable:
        if not isinstance(key, _BINARY) and kind not in _BINARY:
            with suppress(Exception):  # In JSON, a key is a string even if it stands for a number.
                return next(iter(from_json(to_json({key: None}), dict[kind, None])))
        raise


def _conform_items(value: Any, kind: Any, origin: Any) -> Any:
    types = get_args(kind)
    if origin is not tuple or not types or types[-1] is ...:
        types = (types[0] if types else Any,) * len(value)
    if len(types) != len(value):
        raise Unstorable(f"expected {len(types)} items, got {len(value)}: correct the value or the annotation")
    items = [at("[{}]", index, conform, *pair) for index, pair in enumerate(zip(value, types, strict=True))]
    if isinstance(value, origin) and _are_same(items, value):
        return value
    containers = [each for each in _COLLECTIONS if issubclass(each, origin)]
    return next((each for each in containers if isinstance(value, each)), containers[0])(items)


def _are_same(first: abc.Iterable[Any], second: abc.Iterable[Any]) -> bool:
    return all(one is other for one, other in zip(first, second, strict=True))


def _convert(value: Any, kind: Any) -> Any:
    try:
        converted = from_json(to_json(to_scalar(value)), kind)
    except Exception as error:
        try:
            if isinstance(value, str) and kind in TEXT_TYPES.values():
                return from_text(kind, value)
            if hasattr(kind, "__get_pydantic_core_schema__") and not is_model(kind):
                if (waiver := current_waiver.get()) is not None:
                    return lenient_validator(kind, waiver).validate_python(value)
                return sys.modules["pydantic"].TypeAdapter(kind).validate_python(value)
        except Exception as other:
            raise _mismatch(value, kind, other) from None
        check_container(value)
        raise _mismatch(value, kind, error) from None
    if isinstance(value, _BINARY) != isinstance(converted, _BINARY):  # One would be taken for Base64.
        raise Unstorable(f"expected {type(converted).__name__}, got {type(value).__name__}: use encode() or decode()")
    return value if type(converted) is float and isinstance(value, int) and converted != value else converted


def _mismatch(value: object, kind: Any, cause: Exception | None = None) -> Unstorable:
    name = kind.__name__ if isinstance(kind, type) else kind
    detail = "" if cause is None else f" ({cause})"
    return Unstorable(f"expected {name}, got {type(value).__name__}{detail}: correct the value or the annotation")
