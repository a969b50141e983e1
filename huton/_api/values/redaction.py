"""Removes from a value what pydantic would exclude or mask in its dataclasses. The plain codecs use this.

msgspec encodes a pydantic dataclass like any other, and stored values depend on that: pydantic writes bytes
differently, for example. So the value changes, and its encoding stays. An excluded field becomes its default instead of
being omitted, because msgspec would decode an omitted field as pydantic's ``FieldInfo``.

A serializer that formats a value cannot be told from one that redacts it, and programs rely on reading that value back.
So only a mask of asterisks replaces a value. Whatever has no safe replacement is stored with a warning, not refused.
"""

from __future__ import annotations

import dataclasses
import operator
import sys
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from functools import lru_cache
from typing import Any, Final

import msgspec

from huton._api.values.classes import CLASSES_MAX, class_name, field_types, layout_of
from huton._api.values.pydantic_models import is_model
from huton._util.system.loggers import get_logger

log: Final = get_logger("huton.values")

_SCALARS: Final = frozenset([type(None), bool, int, float, str, bytes])

# Any, throughout this module: the application's values, and pydantic's core schemas.


def redact(value: Any) -> Any:
    """Return *value*, or a copy without the data that pydantic would exclude or mask."""
    if "pydantic.dataclasses" not in sys.modules:
        return value
    try:
        return _redact(value, False)
    except RecursionError:  # msgspec can encode deeper values.
        _warn_of_stored(type(value), "", "it is nested too deeply to look for excluded fields")
        return value


@lru_cache(CLASSES_MAX)
def warn_once(message: str) -> None:
    log.warning("%s", message)


def _warn_of_stored(kind: type, field: str, reason: str) -> None:
    name = f"{class_name(kind).replace(':', '.')}.{field}".removesuffix(".")
    warn_once(f"storing {name} in full, because {reason}: if it holds a secret, exclude that field with a default")


def _redact(value: Any, is_in_pydantic: bool) -> Any:
    """Inside one of its dataclasses, pydantic also applies its options to a standard dataclass."""
    kind: Any = type(value)
    if kind in _SCALARS or isinstance(value, Enum) or is_model(kind):
        return value
    if (layout := layout_of(kind)) is not None:
        fields, changes = layout.fields(value), {}
        is_in_pydantic = is_in_pydantic or sys.modules["pydantic.dataclasses"].is_pydantic_dataclass(kind)
        if is_in_pydantic and dataclasses.is_dataclass(kind) and (rules := _rules_of(layout.kind)) is not None:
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
    """The fields of the dataclass *kind* that pydantic may exclude, or that have a serializer of the application."""

    def __init__(self, kind: type) -> None:
        self._kind: Final = kind
        self._adapter: Final = sys.modules["pydantic"].TypeAdapter(kind)
        self._definitions: Final = {each["ref"]: each for each in self._adapter.core_schema.get("definitions", ())}
        schema, self._has_serializer = self._adapter.core_schema, False
        while schema["type"] != "dataclass-args":  # Validators wrap the schema.
            self._has_serializer |= _is_custom(schema)
            schema = self._definitions[schema["schema_ref"]] if "schema_ref" in schema else schema["schema"]
        fields = [field for field in schema["fields"] if not field.get("init_only")]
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

    def replacements(self, record: Any) -> Iterator[tuple[str, Any]]:
        """Yield the fields of *record* that may hide data, with the values to store."""
        if self._has_serializer:
            _warn_of_stored(self._kind, "", "its model serializer may only format it")
        for name in self._excludable | self._optional_keys:
            value, field = getattr(record, name, None), self._excludable.get(name)
            if field and (field.get("serialization_exclude") or field["serialization_exclude_if"](value)):
                yield name, self._default(name, value)
            elif name in self._optional_keys and not self._has_serializer:
                yield name, self._masked(record, name, value)

    def _default(self, name: str, value: Any) -> Any:
        """Return the default of the excluded field *name*, or else its *value*."""
        schema = self._excludable[name]["schema"]
        if "default" in schema and (schema["default"] is not None or _accepts_none(self._kind, name)):
            return schema["default"]
        # A factory could supply a secret, for example from the environment.
        if "default_factory" in schema and not schema.get("default_factory_takes_data"):
            default = schema["default_factory"]()
            if not default:
                return default
        if value is not None:
            _warn_of_stored(self._kind, name, "it is excluded but has no constant default of its type")
        return value

    def _masked(self, record: Any, name: str, value: Any) -> Any:
        with suppress(Exception):  # msgspec can encode what the serializer cannot.
            dumped = self._adapter.dump_python(
                record, mode="json", include={name}, by_alias=False, round_trip=True, warnings=False
            )[name]
            value = _apply_masks(value, dumped, self._optional_keys[name])
            if sys.modules["pydantic_core"].to_jsonable_python(value) == dumped:
                return value
        _warn_of_stored(self._kind, name, "what pydantic writes for it may not be read back equal")
        return value


@lru_cache(CLASSES_MAX)
def _rules_of(kind: type) -> _Rules | None:
    try:
        return _Rules(kind)
    except Exception:  # A standard dataclass can have types that only msgspec supports.
        _warn_of_stored(kind, "", "pydantic cannot describe its fields")
        return None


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
