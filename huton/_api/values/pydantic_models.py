"""Converts models of pydantic 2.11 or later to and from the values that msgspec encodes, without importing pydantic."""

from __future__ import annotations

import json
import sys
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from typing import Any, Final

import msgspec

from huton._api.values.waivers import current_waiver, lenient_validator

SECRET_MASK: Final = "*" * 10
_SCALARS: Final = frozenset([type(None), bool, int, float, str])

# Any, throughout this module: models and their contents.


def is_model(kind: object) -> bool:
    """Return whether *kind* is a subclass of ``pydantic.BaseModel``."""
    base = getattr(sys.modules.get("pydantic.main"), "BaseModel", ())
    return isinstance(kind, type) and base in kind.__mro__ and hasattr(kind, "model_dump")


def is_pydantic_dataclass(kind: object) -> bool:
    """Return whether *kind* is a dataclass of pydantic, or a subclass of one."""
    module = sys.modules.get("pydantic.dataclasses")
    return module is not None and isinstance(kind, type) and any(map(module.is_pydantic_dataclass, kind.__mro__))


def is_field_info(default: object) -> bool:
    """Return whether *default* is the result of pydantic's ``Field``."""
    return isinstance(default, getattr(sys.modules.get("pydantic.fields"), "FieldInfo", ()))


def resolved_fields(kind: Any) -> Mapping[str, Any]:
    """Return the fields of the model *kind*. By itself, pydantic resolves forward references only when it validates."""
    with suppress(Exception):  # The model's first use reports the problem.
        kind.model_rebuild(raise_errors=False)
    fields: Mapping[str, Any] = kind.model_fields
    return fields


def has_serializer(kind: Any, name: str) -> bool:
    """Return whether the model *kind* has its own way to write the field *name*, or all of its fields."""
    decorators, field = kind.__pydantic_decorators__, kind.model_fields[name]
    if overrides_dump(kind) or overrides_dump(kind, "model_dump_json") or decorators.model_serializers:
        return True
    if any(name in each.info.fields or "*" in each.info.fields for each in decorators.field_serializers.values()):
        return True
    config = {key: value for key, value in kind.model_config.items() if key in ("json_encoders", "regex_engine")}
    config["arbitrary_types_allowed"] = True
    parts = [sys.modules["pydantic"].TypeAdapter(field.rebuild_annotation(), config=config).core_schema]
    for part in parts:
        if isinstance(part, dict) and (part.get("type") == "json" or _is_rewriting(part.get("serialization"))):
            return True
        if isinstance(part, dict | list | tuple):
            parts += part.values() if isinstance(part, dict) else part
    return False


def _is_rewriting(serialization: Any) -> bool:
    """Pydantic's URLs and validators have serializers too, but these write the value as it is."""
    module = getattr(serialization.get("function"), "__module__", None) if serialization else None
    return bool(serialization) and module not in ("pydantic.networks", "pydantic.functional_validators")


def overrides_dump(kind: Any, method: str = "model_dump") -> bool:
    """Return whether *kind* is a model with its own *method*, which pydantic does not call for a part of a value."""
    return is_model(kind) and getattr(kind, method) is not getattr(sys.modules["pydantic.main"].BaseModel, method)


def dump_model(value: Any) -> object:
    """Return the model *value* as JSON types. This is msgspec's ``enc_hook``.

    Raises:
        TypeError: *value* is not a model, or it has a secret that would be lost.
    """
    if not is_model(type(value)):
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")  # msgspec's wording
    # Aliases can differ between input and output, so only the names of the fields can always be read back.
    return _normalize(value, value.model_dump(mode="json", by_alias=False, round_trip=True, warnings=False))


def embed_model(value: Any) -> object:
    """A faster ``dump_model`` for JSON that is only compared. It neither sorts sets nor looks for secrets."""
    return msgspec.Raw(value.model_dump_json(by_alias=False, round_trip=True, warnings=False))


def load_model(kind: Any, data: object, by_alias: bool = False) -> object:
    """Reverse ``dump_model``. This is msgspec's ``dec_hook``, and msgspec rejects a result that is not a *kind*."""
    if not is_model(kind):
        return data
    # A strict model accepts a date as a string, or a tuple as a list, only if the input is JSON text.
    return parse_model(kind, kind.model_validate_json, by_alias, json.dumps(data))


def parse_model(kind: Any, validate: Callable[..., object], by_alias: bool, text: str | bytes) -> object:
    """Return the JSON *text* as a *kind*, which is a model or a container of models that pydantic can *validate*."""
    _check_version(sys.modules["pydantic"].VERSION)
    try:
        return validate(text, by_alias=by_alias, by_name=True)
    except ValueError:
        if (waiver := current_waiver.get()) is None:
            raise
        return lenient_validator(kind, waiver).validate_json(text, by_alias=by_alias, by_name=True)


@cache
def _check_version(version: str) -> None:
    if tuple(map(int, version.split(".")[:2])) < (2, 11):
        raise TypeError(f"expected pydantic 2.11 or later, got {version}")


def _normalize(value: Any, dumped: Any) -> object:
    """Return *dumped*, the dump of *value*, with sets in a fixed order. Raise ``TypeError`` for a masked secret."""
    if not isinstance(dumped, (dict, list)) and dumped != SECRET_MASK:
        return dumped
    if type(dumped) is dict and _SCALARS.issuperset(map(type, dumped.values())) and SECRET_MASK not in dumped.values():
        return dumped
    if is_model(type(value)) and value.__pydantic_root_model__:
        return _normalize(value.root, dumped)
    if isinstance(dumped, dict):
        is_dict = isinstance(value, dict | frozendict) and len(value) == len(dumped)
        parts = value.values() if is_dict else [getattr(value, name, None) for name in dumped]
        return dict(zip(dumped, map(_normalize, parts, dumped.values(), strict=False), strict=True))
    if isinstance(dumped, list) and isinstance(value, (list, tuple, deque, set, frozenset)):
        items = list(map(_normalize, value, dumped, strict=False)) if len(value) == len(dumped) else dumped
        return sorted(items, key=json.dumps) if isinstance(value, (set, frozenset)) else items
    if hasattr(value, "get_secret_value") and dumped == SECRET_MASK:
        raise TypeError(f"pydantic masks a {type(value).__name__}, which would lose it: give its field a serializer")
    return dumped
