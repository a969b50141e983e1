"""Compares a value with its decoded copy, to find the hidden fields that its encoding has kept or lost.

A dict that stands for a model is encoded whole. In another model or in a list, pydantic writes an instance of a
subclass by the rules of the declared class.
"""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache, partial
from typing import Any

import msgspec

from huton._api.values.classes import CLASSES_MAX, HiddenField, is_record, layout_of
from huton._api.values.pydantic_models import dump_model, is_field_info, is_model, is_pydantic_dataclass, load_model
from huton._api.values.redaction import (
    Field,
    call_cached,
    has_data,
    has_rules,
    hidden_names,
    is_equal,
    items_of,
    may_redact,
    words_of,
)
from huton._api.values.type_parts import parts_of

# Any, throughout this module: the application's values and type expressions.


def check_copy(value: Any, decoded: Any, kind: Any, format_name: str) -> None:
    """Raise ``HiddenField`` if *decoded*, a *kind*, has a hidden field from a part of *value* with another class."""
    has_hidden, models = call_cached(_declared_classes, kind)
    is_vague = "pydantic.main" in sys.modules and may_redact(kind)
    if not (has_hidden or is_vague or any(map(type.__subclasses__, models))) or is_equal(value, decoded):
        return
    pairs = [(value, decoded)]
    for part, copy in pairs:
        if (layout := layout_of(type(copy))) is None:
            if len(items := items_of(part)) == len(items_of(copy)) > 0:
                pairs += zip(items, items_of(copy), strict=True)
            elif not isinstance(part, str | int | float | None):  # The type does not declare the models in this part.
                for model in filter(lambda it: is_model(type(it)), _parts(part, in_models=False)):
                    _check_model(model, format_name)
        elif (own := layout_of(type(part))) is not None:
            fields, copies = own.fields(part), layout.fields(copy)
            for name in hidden_names(part) if own is not layout and is_model(own.kind) else ():
                if _was_given(copy, name) and is_equal(fields[name], copies[name]):
                    problem = f"pydantic writes a {own.kind.__name__} as the declared {layout.kind.__name__}"
                    raise _refusal(problem, (own.kind, name), "declare the subclass", format_name)
            pairs += [(fields.get(name), it) for name, it in copies.items() if name in layout.visible]
        elif isinstance(part, dict | frozendict) and not (is_model(layout.kind) or is_pydantic_dataclass(layout.kind)):
            copies = layout.fields(copy)
            pairs += [(it, copies.get(name)) for name, it in layout.texts(part).items()]
        elif (
            isinstance(part, dict | frozendict)
            and _declared_classes(layout.kind)[0]
            and (key := _unwritten_key(part, copy))
        ):
            problem = f"a dict stands for a {layout.kind.__name__}"
            raise _refusal(problem, (layout.kind, key), "pass an instance of that class", format_name)


def _check_model(model: Any, format_name: str) -> None:
    """Like ``check_copy``, for a *model* that is stored without a declared type."""
    kind: Any = type(model)
    if _declared_classes(kind)[0]:
        try:
            decoded = load_model(kind, dump_model(model))
        except Exception:  # The application's serializers and validators can raise anything.
            return
        if is_model(type(decoded)):
            check_copy(model, decoded, kind, format_name)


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


def _unwritten_key(data: Mapping[Any, Any], record: Any) -> str | None:
    """Return a key of *data* with a word or number that pydantic does not write for *record*, which *data* has made."""
    convert = partial(sys.modules["pydantic_core"].to_jsonable_python, by_alias=False, fallback=str, bytes_mode="hex")
    written = words_of(convert(record))
    return next((str(key) for key, it in data.items() if not words_of(convert(it)) <= written), None)


def _was_given(record: Any, name: str) -> bool:
    """Return whether the field *name* of *record* has received data from the encoding."""
    layout, item = layout_of(type(record)), getattr(record, name, None)
    return layout is not None and name in (layout.given(record) or ()) and has_data(item)


def with_field_defaults(decode: Callable[[bytes], object], kind: Any) -> Callable[[bytes], object]:
    """Correct msgspec's *decode* for *kind*. It takes pydantic's ``Field`` for the value of a missing field."""
    classes = filter(is_pydantic_dataclass, parts_of(kind, in_records=True))
    if not any(is_field_info(each.default) for it in classes for each in dataclasses.fields(it)):
        return decode

    def complete(data: bytes) -> object:
        for part in _parts(value := decode(data), in_models=False):
            for each in dataclasses.fields(part) if is_pydantic_dataclass(type(part)) else ():
                if is_field_info(each.default) and getattr(part, each.name, None) is each.default:
                    info: Any = each.default
                    if info.is_required():
                        raise msgspec.ValidationError(f"Object missing required field `{each.name}`")
                    object.__setattr__(part, each.name, info.get_default(call_default_factory=True))
        return value

    return complete


def _parts(value: Any, *, in_models: bool = True) -> Iterator[Any]:
    parts, seen = [value], set()
    for part in parts:
        if id(part) not in seen:
            seen.add(id(part))
            yield part
            layout = layout_of(type(part)) if in_models or not is_model(type(part)) else None
            parts += items_of(part) if layout is None else layout.fields(part).values()
