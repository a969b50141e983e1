"""Finds the fields that a value's class keeps out of its encoding, which may hold secrets.

A field is *redacted* if pydantic's serializers lose some of its data. A serializer that only gives it another format,
from which pydantic reads the same value, hides nothing. For excluded and private fields, see also ``Layout.visible``.

msgspec encodes a pydantic dataclass like any other, and stored values depend on that: pydantic writes bytes
differently, for example. So for a plain codec the value changes, and its encoding stays. An excluded field becomes its
default instead of being omitted, because msgspec would decode an omitted field as pydantic's ``FieldInfo``. A redacted
string becomes its mask if that consists of asterisks. Any other text of a serializer may be meant to be read back.
"""

from __future__ import annotations

import dataclasses
import math
import operator
import sys
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime  # noqa: TID251  # reads no clock
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from typing import Any, Final, get_args

import msgspec

from huton._api.values.classes import CLASSES_MAX, Classes, HiddenField, field_types, is_record, layout_of
from huton._api.values.pydantic_models import is_model
from huton._util.system.annotations import attribute_types

Field = tuple[type, str]
"""A class, and the name of one of its fields."""

_SCALARS: Final = frozenset([type(None), bool, int, float, str, bytes])
_DATA_MODULES: Final = ("builtins", "collections", "datetime", "decimal", "pathlib", "types", "typing", "uuid")
_ABSENT: Final = object()

# Any, throughout this module: the application's values and type expressions, and pydantic's core schemas.


def refusal(field: Field, format_name: str, *, is_plain: bool = False) -> HiddenField:
    """Return the error of the default or the plain codec for "json" or "msgpack", which would store *field*."""
    name, keep = f"{field[0].__name__}.{field[1]}", f'codec="exact-{format_name}" to keep it'
    if is_plain:
        advice = f"exclude it with a constant default, make its class a BaseModel, or pass {keep}"
        return HiddenField(f"a plain codec cannot omit or redact the field {name} of a dataclass: {advice}")
    advice = f'pass codec="plain-{format_name}" to omit it, or {keep}'
    return HiddenField(f"the field {name} is excluded, private or redacted, and may hold a secret: {advice}")


def redact(value: Any, format_name: str | None) -> Any:
    """Return *value*, or a copy without the data that pydantic would exclude or mask in its dataclasses.

    Raises:
        HiddenField: such data remains, and there is a *format_name* for the ``refusal``.
    """
    if find_redacted(value) is None:
        return value
    value = _redact(value, False)
    if format_name and (field := find_redacted(value)):
        raise refusal(field, format_name, is_plain=True)
    return value


def find_redacted(value: Any, *, in_models: bool = False) -> Field | None:
    """Return a field in *value* that pydantic would redact, or would exclude although it is not hidden to msgspec."""
    if "pydantic.dataclasses" not in sys.modules and not (in_models and "pydantic.main" in sys.modules):
        return None
    parts, seen = [(value, False)], set()
    for part, is_in_pydantic in parts:
        if (kind := type(part)) in _SCALARS or (id(part), is_in_pydantic) in seen or isinstance(part, Enum):
            continue
        seen.add((id(part), is_in_pydantic))
        items: Any = ()
        applies = is_in_pydantic
        if (layout := layout_of(kind)) is not None:
            if not in_models and is_model(kind):
                continue
            if applies := is_in_pydantic or is_model(kind) or _is_pydantic_dataclass(kind):
                rules = _rules_of(layout.kind)
                if name := rules.hidden_field(part) if rules else _field_with_options(layout.kind):
                    return kind, name
            items = [item for name, item in layout.fields(part).items() if name in layout.visible]
        elif isinstance(part, dict):
            items = [*part, *part.values()]
        elif isinstance(part, list | tuple | set | frozenset | deque):
            items = part
        parts += [(item, applies) for item in items if type(item) not in _SCALARS]
    return None


def find_declared(kind: Any, *, is_plain: bool) -> Field | None:
    """Return a field of the type *kind* for which the codec refuses any value that has data in it.

    Only a value shows whether a serializer redacts it, or whether a hook derives a private attribute from other fields.
    """
    for each in filter(is_record, Classes(kind).mentioned(subclasses=False)):
        if names := _declared_fields(each, is_plain):
            return each, names[0]
    return None


@lru_cache(CLASSES_MAX)
def may_redact(kind: Any) -> bool:
    """Return whether a *kind* can have a hidden field in its plain encoding. An undeclared class needs a patch."""
    return any(map(_is_pydantic_dataclass, Classes(kind).mentioned()))


def _is_pydantic_dataclass(kind: Any) -> bool:
    """Return whether *kind* is a dataclass of pydantic, or a subclass of one."""
    module = sys.modules.get("pydantic.dataclasses")
    return module is not None and isinstance(kind, type) and any(map(module.is_pydantic_dataclass, kind.__mro__))


@lru_cache(CLASSES_MAX)
def _declared_fields(kind: Any, is_plain: bool) -> list[str]:
    if _is_pydantic_dataclass(kind):
        rules = _rules_of(kind)
        return rules.always_excluded(is_plain) if rules else []
    layout = layout_of(kind)
    assert layout is not None
    if is_plain or not (hidden := [name for name in layout.names if name not in layout.visible]):
        return []
    if is_model(kind):
        has_hook = kind.__pydantic_decorators__.model_validators or kind.model_post_init.__name__ == "model_post_init"
    else:
        has_hook = hasattr(kind, "__attrs_post_init__")
    types = {**attribute_types(kind), **field_types(kind)}
    return [name for name in hidden if not (has_hook and name[0] == "_") and _is_data(types.get(name))]


def _is_data(kind: Any) -> bool:
    """Return whether a patch can hold a *kind*. It omits a hidden field with a ``SecretStr`` or a lock, for example."""
    classes = [each for each in Classes(kind).mentioned(subclasses=False) if isinstance(each, type)]
    is_known = kind is not None and any(
        each.__module__ not in ("types", "typing") for each in {*classes} - {type(None)}
    )
    return is_known and all(it.__module__ in _DATA_MODULES or is_record(it) or issubclass(it, Enum) for it in classes)


def _redact(value: Any, is_in_pydantic: bool) -> Any:
    """Inside one of its dataclasses, pydantic also applies its options to a standard dataclass."""
    kind: Any = type(value)
    if kind in _SCALARS or isinstance(value, Enum) or is_model(kind):
        return value
    if (layout := layout_of(kind)) is not None:
        fields, changes = layout.fields(value), {}
        is_in_pydantic = is_in_pydantic or _is_pydantic_dataclass(kind)
        if is_in_pydantic and (rules := _rules_of(layout.kind)) is not None:
            changes = dict(rules.replacements(value))
        for name, item in fields.items():
            if (redacted := _redact(changes.get(name, item), is_in_pydantic)) is not item:
                changes[name] = redacted
        return layout.replace(value, changes) if changes else value
    if isinstance(value, dict):
        keys, items = list(value), list(value.values())
        new_keys, new_items = _redact(keys, is_in_pydantic), _redact(items, is_in_pydantic)
        return value if new_keys is keys and new_items is items else dict(zip(new_keys, new_items, strict=True))
    for container in (list, tuple, set, frozenset):
        if isinstance(value, container) and not _SCALARS.issuperset(map(type, value)):
            items = [_redact(item, is_in_pydantic) for item in value]
            return value if all(map(operator.is_, items, value)) else container(items)
    return value


class _Rules:
    """The fields of the dataclass or model *kind* that pydantic may exclude, or that have a custom serializer."""

    def __init__(self, kind: type) -> None:
        self._kind: Final = kind
        self._adapter: Final = sys.modules["pydantic"].TypeAdapter(kind)
        self._definitions: Final = {each["ref"]: each for each in self._adapter.core_schema.get("definitions", ())}
        schema, self._has_serializer = self._adapter.core_schema, False
        while schema["type"] not in ("dataclass-args", "model-fields"):  # Validators wrap the schema.
            self._has_serializer |= _is_custom(schema)
            if schema.get("root_model"):
                schema = {"type": "model-fields", "fields": {"root": {"schema": schema["schema"]}}}
            else:
                schema = self._definitions[schema["schema_ref"]] if "schema_ref" in schema else schema["schema"]
        self._has_serializer |= _is_custom(schema)
        if is_model(kind):  # ``Patcher`` finds the fields that a model always excludes.
            fields = [
                {**it, "name": name} for name, it in schema["fields"].items() if not it.get("serialization_exclude")
            ]
        else:
            fields = [field for field in schema["fields"] if not field.get("init_only")]
        self._names: Final = [field["name"] for field in fields]
        self._excludable: Final = {field["name"]: field for field in fields if _may_exclude(field)}
        # By field that may hide a part: the keys that pydantic may exclude and that its TypedDicts do not require.
        self._optional_keys: Final[dict[str, set[str]]] = {}
        for field in fields:
            parts = list(self._parts(field["schema"]))
            if any(_may_exclude(part) or _is_custom(part) for part in parts):
                self._optional_keys[field["name"]] = {
                    key
                    for part in parts
                    if part.get("type") == "typed-dict"
                    for key, item in part["fields"].items()
                    if _may_exclude(item) and not item.get("required", True)
                }

    def _parts(self, schema: Any) -> Iterator[Any]:
        """Yield the dicts in *schema*. Nested models and dataclasses have their own rules."""
        parts, definitions = [schema], dict(self._definitions)
        for part in parts:
            if isinstance(part, list | tuple):
                parts += part
            elif isinstance(part, dict):
                yield part
                if part.get("type") == "definition-ref":
                    parts.append(definitions.pop(part["schema_ref"], None))
                elif part.get("type") not in ("model", "dataclass"):
                    parts += part.values()

    def always_excluded(self, is_plain: bool) -> list[str]:
        """Return the excluded fields. If the codec *is_plain*, return only those that it cannot replace."""
        names = [name for name, field in self._excludable.items() if field.get("serialization_exclude")]
        return [name for name in names if not is_plain or self._default(name) is _ABSENT]

    def hidden_field(self, record: Any) -> str | None:
        """Return a field of *record* with data that pydantic would not write."""
        names = []
        for name in self._names if self._has_serializer else self._excludable | self._optional_keys:
            value = getattr(record, name, None)
            if self._is_excluded(name, value):
                if value is not None and not _is_same(value, self._default(name)):
                    return name
            elif self._has_serializer or (name in self._optional_keys and not self._is_written(record, name, value)):
                names.append(name)
        if not names:
            return None
        with suppress(Exception):  # The application's serializers and validators can raise anything.
            text = self._adapter.dump_json(record, by_alias=False, round_trip=True, warnings=False)
            read = self._adapter.validate_json(text, by_alias=False, by_name=True)
            return next((name for name in names if not _is_same(getattr(record, name), getattr(read, name))), None)
        return next((name for name in names if not self._is_restored(record, name)), None)

    def replacements(self, record: Any) -> Iterator[tuple[str, Any]]:
        """Yield the fields of *record* that may hide data, with the values to store."""
        for name in self._excludable | self._optional_keys:
            if self._is_excluded(name, value := getattr(record, name, None)):
                yield name, value if (default := self._default(name)) is _ABSENT else default
            elif name in self._optional_keys and not self._has_serializer:
                yield name, _apply_masks(value, self._dumped(record, name), self._optional_keys[name])

    def _is_excluded(self, name: str, value: Any) -> bool:
        field = self._excludable.get(name)
        return bool(field and (field.get("serialization_exclude") or field["serialization_exclude_if"](value)))

    def _default(self, name: str) -> Any:
        """Return the default that can take the place of the excluded field *name*, or ``_ABSENT``."""
        schema = self._excludable[name]["schema"]
        if "default" in schema and (schema["default"] is not None or _accepts_none(self._kind, name)):
            return schema["default"]
        # A factory could supply a secret, for example from the environment.
        if "default_factory" in schema and not schema.get("default_factory_takes_data"):
            default = schema["default_factory"]()
            if not default:
                return default
        return _ABSENT

    def _is_written(self, record: Any, name: str, value: Any) -> bool:
        return (dumped := self._dumped(record, name)) is not _ABSENT and _is_same(value, dumped)

    def _is_restored(self, record: Any, name: str) -> bool:
        """Return whether pydantic reads one field back, even if it cannot write another, such as binary data."""
        value = getattr(record, name, None)
        with suppress(Exception):
            fields = {each: getattr(record, each) for each in self._names} | {name: self._dumped(record, name)}
            return _is_same(value, getattr(self._adapter.validate_python(fields, by_alias=False, by_name=True), name))
        return self._is_written(record, name, value)

    def _dumped(self, record: Any, name: str) -> Any:
        """Return the JSON types that pydantic writes for a field, or ``_ABSENT``."""
        options = {"mode": "json", "by_alias": False, "round_trip": True, "warnings": False}
        with suppress(Exception):
            if getattr(record, "__pydantic_root_model__", False):
                return self._adapter.dump_python(record, **options)
            return self._adapter.dump_python(record, include={name}, **options)[name]
        return _ABSENT


@lru_cache(CLASSES_MAX)
def _rules_of(kind: Any) -> _Rules | None:
    if not (is_model(kind) or dataclasses.is_dataclass(kind)):
        return None
    try:
        return _Rules(kind)
    except Exception:  # A standard dataclass can have types that only msgspec supports.
        return None


@lru_cache(CLASSES_MAX)
def _field_with_options(kind: Any) -> str | None:
    """Return a field that may be hidden, if *kind* is a dataclass that has no ``_Rules``."""
    for field in dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ():
        options = [field.default, field_types(kind).get(field.name)]
        for each in options:
            options += get_args(each)
        if any(type(it).__module__ in ("pydantic.fields", "pydantic.functional_serializers") for it in options):
            return field.name
    return None


def _is_same(value: Any, other: Any) -> bool:
    """Return whether *other* has all the data of *value*, except for a rounding error or a time's zone and fraction."""
    with suppress(Exception):  # An array compares its elements.
        if value == other:
            return True
        if isinstance(value, datetime) and isinstance(other, datetime):
            on_clock = value.replace(tzinfo=None) - other.replace(tzinfo=None)
            return abs(on_clock.total_seconds()) < 1 or abs(value.timestamp() - other.timestamp()) < 1
        if isinstance(value, float | Decimal) and math.isclose(value, other, rel_tol=1e-15):
            return True
    with suppress(Exception):
        to_json = sys.modules["pydantic_core"].to_json
        return bool(to_json(value, bytes_mode="base64") == to_json(other, bytes_mode="base64"))
    return False


def _apply_masks(value: Any, dumped: Any, optional_keys: set[str]) -> Any:
    """Return *value* with the masks that its JSON *dumped* has, and without the *optional_keys* that it lacks."""
    if isinstance(dumped, str):
        return dumped if type(value) is str and set(dumped) == {"*"} else value
    if isinstance(dumped, list) and type(value) in (list, tuple) and len(value) == len(dumped):
        return type(value)(_apply_masks(*pair, optional_keys) for pair in zip(value, dumped, strict=True))
    if isinstance(dumped, dict) and type(value) is dict:
        kept = [key for key in value if key in dumped or key not in optional_keys]
        return {key: _apply_masks(value[key], dumped.get(key), optional_keys) for key in kept}
    return value


def _accepts_none(kind: type, name: str) -> bool:
    """Return whether msgspec reads None for a field. In pydantic, it can be the default of any field."""
    try:
        msgspec.convert(None, field_types(kind).get(name, Any))
    except (msgspec.ValidationError, TypeError):
        return False
    return True


def _may_exclude(schema: Any) -> bool:
    return bool(schema.get("serialization_exclude") or schema.get("serialization_exclude_if"))


def _is_custom(schema: Any) -> bool:
    """Return whether *schema* has a serializer that is not one of pydantic's own."""
    serializer = schema.get("serialization")
    function = serializer.get("function") if isinstance(serializer, dict) else None
    return callable(function) and str(getattr(function, "__module__", "")).partition(".")[0] != "pydantic"
