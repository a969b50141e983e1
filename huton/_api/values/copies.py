"""Finds the hidden fields in a dict that stands for a declared model. The dict is encoded whole, with those fields."""

from __future__ import annotations

from functools import lru_cache
from typing import Any

from huton._api.values.classes import CLASSES_MAX, HiddenField, is_record, layout_of
from huton._api.values.pydantic_models import is_model, is_pydantic_dataclass
from huton._api.values.redaction import Field, call_cached, find_redacted, has_rules, is_equal, items_of
from huton._api.values.type_parts import parts_of

# Any, throughout this module: the application's values and type expressions.


def check_dicts(value: Any, decoded: Any, kind: Any, format_name: str) -> None:
    """Raise ``HiddenField`` if a dict in *value* has given a hidden field to a record in *decoded*, a *kind*."""
    pairs = [(value, decoded)] if call_cached(_declares_hidden_fields, kind) else []
    for part, copy in pairs:
        if (layout := layout_of(type(copy))) is None:
            pairs += zip(items_of(part), items_of(copy), strict=False)
        elif (own := layout_of(type(part))) is not None:
            fields = own.fields(part)
            pairs += [(fields.get(name), it) for name, it in layout.fields(copy).items() if name in layout.visible]
        elif isinstance(part, dict) and (field := _find_given(copy) or find_redacted(copy, type(copy), in_models=True)):
            raise HiddenField(
                f"a dict stands for a {layout.kind.__name__}, and has the field {field[0].__name__}.{field[1]}, which "
                f'may hold a secret: pass an instance of that class, or pass codec="exact-{format_name}" to keep it'
            )


@lru_cache(CLASSES_MAX)
def _declares_hidden_fields(kind: Any) -> bool:
    classes = filter(is_record, parts_of(kind, in_records=True))
    return any(has_rules(each) for each in classes if is_model(each) or is_pydantic_dataclass(each))


def _find_given(record: Any) -> Field | None:
    """Return an excluded field of a model in *record* that has received data."""
    parts, seen = [record], set()
    for part in parts:
        if id(part) in seen:  # A validator may have made a cycle.
            continue
        seen.add(id(part))
        if (layout := layout_of(type(part))) is None:
            parts += items_of(part)
            continue
        for name, item in layout.fields(part).items():
            if name in layout.visible:
                parts.append(item)
            elif name in (layout.given(part) or ()) and item is not None and not is_equal(item, ""):
                return layout.kind, name
    return None
