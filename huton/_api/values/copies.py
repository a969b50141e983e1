"""Compares a value with its decoded copy, to find the hidden fields that its encoding has kept or lost.

A dict that stands for a model is encoded whole. In another model or in a list, pydantic writes an instance of a
subclass by the rules of the declared class.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import Any

from huton._api.values.classes import CLASSES_MAX, HiddenField, is_record, layout_of
from huton._api.values.pydantic_models import is_model, is_pydantic_dataclass
from huton._api.values.redaction import (
    Field,
    call_cached,
    find_redacted,
    has_data,
    has_rules,
    hidden_names,
    is_equal,
    items_of,
)
from huton._api.values.type_parts import parts_of

# Any, throughout this module: the application's values and type expressions.


def check_copy(value: Any, decoded: Any, kind: Any, format_name: str) -> None:
    """Raise ``HiddenField`` if *decoded*, a *kind*, has a hidden field from a part of *value* with another class."""
    has_hidden, models = call_cached(_declared_classes, kind)
    if not (has_hidden or any(map(type.__subclasses__, models))) or is_equal(value, decoded):
        return
    pairs = [(value, decoded)]
    for part, copy in pairs:
        if (layout := layout_of(type(copy))) is None:
            pairs += zip(items_of(part), items_of(copy), strict=False)
        elif (own := layout_of(type(part))) is not None:
            fields, copies = own.fields(part), layout.fields(copy)
            for name in hidden_names(part) if own is not layout and is_model(own.kind) else ():
                if _was_given(copy, name) and is_equal(fields[name], copies[name]):
                    problem = f"pydantic writes a {own.kind.__name__} as the declared {layout.kind.__name__}"
                    raise _refusal(problem, (own.kind, name), "declare the subclass", format_name)
            pairs += [(fields.get(name), it) for name, it in copies.items() if name in layout.visible]
        elif isinstance(part, dict) and (field := _find_given(copy) or find_redacted(copy, type(copy), in_models=True)):
            problem = f"a dict stands for a {layout.kind.__name__}"
            raise _refusal(problem, field, "pass an instance of that class", format_name)


def count_secrets(value: Any) -> int:
    """Return the number of objects such as a ``SecretStr`` in *value*, also in its hidden fields."""
    return sum(hasattr(type(part), "get_secret_value") for part in _parts(value))


def _refusal(problem: str, field: Field, advice: str, format_name: str) -> HiddenField:
    return HiddenField(
        f"{problem}, with the field {field[0].__name__}.{field[1]}, which may hold a secret: "
        f'{advice}, or pass codec="exact-{format_name}" to keep it'
    )


@lru_cache(CLASSES_MAX)
def _declared_classes(kind: Any) -> tuple[bool, list[type]]:
    """Return whether a class of pydantic in *kind* may hide a field, and the models in *kind*."""
    classes = [it for it in parts_of(kind, in_records=True) if is_record(it)]
    models = list(filter(is_model, classes))
    return any(map(has_rules, [*models, *filter(is_pydantic_dataclass, classes)])), models


def _find_given(record: Any) -> Field | None:
    """Return an excluded field of a model in *record* that has received data."""
    for part in _parts(record):
        if (layout := layout_of(type(part))) is not None:
            for name in layout.names:
                if name not in layout.visible and _was_given(part, name):
                    return layout.kind, name
    return None


def _was_given(record: Any, name: str) -> bool:
    """Return whether the field *name* of *record* has received data from the encoding."""
    layout, item = layout_of(type(record)), getattr(record, name, None)
    return layout is not None and name in (layout.given(record) or ()) and has_data(item)


def _parts(value: Any) -> Iterator[Any]:
    parts, seen = [value], set()
    for part in parts:
        if id(part) not in seen:
            seen.add(id(part))
            yield part
            layout = layout_of(type(part))
            parts += items_of(part) if layout is None else layout.fields(part).values()
