"""Removes from a value what pydantic would exclude or redact in its dataclasses. The plain codecs use this.

msgspec encodes a pydantic dataclass like any other, and stored values depend on that: pydantic writes bytes
differently, for example. So the value changes, and its encoding stays. An excluded field becomes its default instead of
being omitted, because msgspec would decode an omitted field as pydantic's ``FieldInfo``.
"""

from __future__ import annotations

import dataclasses
import json
import operator
import sys
from collections.abc import Iterator
from enum import Enum
from functools import lru_cache
from typing import Any, Final

from huton._api.values.classes import CLASSES_MAX, Unstorable, layout_of
from huton._api.values.pydantic_models import is_model

_SCALARS: Final = frozenset([type(None), bool, int, float, str, bytes])

# Any, throughout this module: the application's values, and pydantic's core schemas.


def redact(value: Any) -> Any:
    """Return *value*, or a copy without the data that pydantic would not write.

    Raises:
        Unstorable: such a field has no replacement that could be read back.
    """
    return _redact(value, False) if "pydantic.dataclasses" in sys.modules else value


def _redact(value: Any, is_in_pydantic: bool) -> Any:
    """Inside one of its dataclasses, pydantic also applies its options to a standard dataclass."""
    kind: Any = type(value)
    if kind in _SCALARS or isinstance(value, Enum) or is_model(kind):
        return value
    if (layout := layout_of(kind)) is not None:
        fields, changes = layout.fields(value), {}
        is_in_pydantic = is_in_pydantic or sys.modules["pydantic.dataclasses"].is_pydantic_dataclass(kind)
        if is_in_pydantic and dataclasses.is_dataclass(kind):
            changes = dict(_rules_of(layout.kind).replacements(value))
        for name, item in fields.items():
            if name not in changes and (redacted := _redact(item, is_in_pydantic)) is not item:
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
        self._name: Final = kind.__name__
        self._adapter: Final = sys.modules["pydantic"].TypeAdapter(kind)
        self._definitions: Final = {each["ref"]: each for each in self._adapter.core_schema.get("definitions", ())}
        schema, self._has_serializer = self._adapter.core_schema, False
        while schema["type"] != "dataclass-args":  # Validators wrap the schema.
            self._has_serializer |= _is_custom(schema)
            schema = self._definitions[schema["schema_ref"]] if "schema_ref" in schema else schema["schema"]
        self._schemas: Final = {
            field["name"]: field["schema"]
            for field in schema["fields"]
            if not field.get("init_only") and (self._has_serializer or self._may_hide(field))
        }
        self._validators: Final = {
            name: self._validator(each) for name, each in self._schemas.items() if self._may_hide(each)
        }

    def _may_hide(self, schema: Any) -> bool:
        """Return whether *schema* excludes or serializes a part. Nested models and dataclasses have their own rules."""
        parts, definitions = [schema], dict(self._definitions)
        for part in parts:
            if isinstance(part, list | tuple):
                parts += part
            elif isinstance(part, dict):
                if part.get("serialization_exclude") or part.get("serialization_exclude_if") or _is_custom(part):
                    return True
                if part.get("type") == "definition-ref":
                    parts.append(definitions.pop(part["schema_ref"], None))
                elif part.get("type") not in ("model", "dataclass"):
                    parts += part.values()
        return False

    def _validator(self, schema: Any) -> Any:
        core = sys.modules["pydantic_core"]
        return core.SchemaValidator(core.core_schema.definitions_schema(schema, list(self._definitions.values())))

    def replacements(self, record: Any) -> Iterator[tuple[str, Any]]:
        """Yield each field of *record* that would not come back from pydantic's JSON, with the value that would."""
        if not self._schemas:
            return
        include = None if self._has_serializer else set(self._schemas)
        dumped = self._adapter.dump_python(
            record, mode="json", include=include, by_alias=False, round_trip=True, warnings=False
        )
        whole = self._adapter.validate_json(json.dumps(dumped), by_name=True) if self._has_serializer else None
        for name in self._schemas:
            if self._has_serializer:
                restored = getattr(whole, name)
            elif name not in dumped:
                restored = self._default(name)
            elif name in self._validators:
                restored = self._restore(name, dumped[name])
            else:
                continue
            if restored != getattr(record, name):
                yield name, restored

    def _default(self, name: str) -> Any:
        schema = self._schemas[name]
        if "default" in schema:
            return schema["default"]
        # A factory could supply a secret, for example from the environment.
        if "default_factory" in schema and not schema.get("default_factory_takes_data"):
            default = schema["default_factory"]()
            if not default:
                return default
        raise Unstorable(f"pydantic excludes {self._name}.{name}: give it a constant default, or store a BaseModel")

    def _restore(self, name: str, dumped: Any) -> Any:
        try:
            return self._validators[name].validate_json(json.dumps(dumped))
        except ValueError:
            raise Unstorable(f"pydantic cannot read what the serializer of {self._name}.{name} writes") from None


_rules_of: Final = lru_cache(CLASSES_MAX)(_Rules)


def _is_custom(schema: Any) -> bool:
    """Return whether *schema* has a serializer that is not one of pydantic's own."""
    serializer = schema.get("serialization")
    function = serializer.get("function") if isinstance(serializer, dict) else None
    return callable(function) and str(getattr(function, "__module__", "")).partition(".")[0] != "pydantic"
