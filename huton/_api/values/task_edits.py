"""Let an edit of a task's record win over its patch, where the difference can only be an edit.

Unlike a bucket's text, a task's text need not be the encoding of the patched value. It may only describe that value, or
hold what the caller passed before it was converted to the declared type. An accepted value must also outlive a change
of its serializers. So the patch wins wherever the application's code could explain a difference.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import date, datetime, time, timedelta  # noqa: TID251  # reads no clock
from enum import Enum
from typing import Any

import attrs

from huton._api.values.classes import Classes, Layout, field_types, layout_of
from huton._api.values.declared_types import conform, from_json, to_json
from huton._api.values.edits import (
    ABSENT,
    Part,
    agrees,
    check_seals,
    empty_like,
    entries_of,
    fields_of,
    items_of,
    moved_items,
    realign,
)
from huton._api.values.patches import TEXT_TYPES, Patcher, at, from_text
from huton._api.values.pydantic_models import is_model

# Any, throughout this module: the application's values, their JSON and patches.


def apply_to_task_value(patch: Any, base: Any, text: Any, patcher: Patcher) -> Any:
    """Apply *patch* to *base*, which the JSON types *text* decode to, and keep the edits of *text*."""
    if "crc32" in repr(patch):
        check_seals(patch, Part(text, base), patcher)
    value = patcher.apply(patch, base)
    if patch is None or (not patcher.has_missed_item and agrees(value, text)):
        return value
    stored = Part(text, base)
    return _follow(patcher.apply(realign(patch, stored, patcher), base), stored)


def _follow(value: Any, stored: Part) -> Any:
    """Return *value* with the edits of its text, or *value* itself if there is none."""
    if value is stored.base or stored.text is ABSENT:
        return value
    if stored.base is ABSENT:
        stored = Part(stored.text, stored.text)
    if (layout := layout_of(type(value))) is not None:
        return _follow_record(value, layout, stored)
    if isinstance(stored.text, dict):
        return _follow_dict(value, stored)
    if isinstance(stored.text, list):
        return _follow_items(value, stored)
    return _follow_scalar(value, stored)


def _follow_record(value: Any, layout: Layout, stored: Part) -> Any:
    # In an array, the positions of fields may have changed with the class.
    if _may_convert_fields(layout.kind) or not isinstance(stored.text, dict):
        return value
    parts, changes = fields_of(layout, stored), {}
    for name, old in layout.fields(value).items():
        if name in layout.visible and (new := _follow(old, parts[name])) is not old:
            kind = field_types(layout.kind).get(name, Any)
            # Stored data must not reach the validators of an undeclared class.
            changes[name] = new if Classes(kind).has_records else at(".{}", name, conform, new, kind)
    return layout.replace(value, changes) if changes else value


def _may_convert_fields(kind: Any) -> bool:
    if attrs.has(kind):
        return hasattr(kind, "__attrs_post_init__") or any(field.converter for field in attrs.fields(kind))
    return is_model(kind) or hasattr(kind, "__post_init__")


def _follow_dict(value: Any, stored: Part) -> Any:
    if not isinstance(value, dict | frozendict) or (entries := entries_of(stored)) is None:
        return value
    try:
        keys = dict(zip(to_json(dict.fromkeys(value)), value, strict=True))
    except TypeError, ValueError:
        return value
    if not (keys.keys() <= entries.keys() or entries.keys() <= keys.keys()):  # The keys may have been converted.
        return value
    new = empty_like(value)
    for name, key in keys.items():
        if name in entries:
            new[key] = _follow(value[key], entries[name][1])
    for name, (key, part) in entries.items():
        if name not in keys:
            new[key] = part.base
    if len(new) == len(value) and all(new[key] is value[key] for key in value):
        return value
    return frozendict(new) if isinstance(value, frozendict) else new


def _follow_items(value: Any, stored: Part) -> Any:
    if type(value) in (set, frozenset) and all(type(each) in (str, int) for each in (*value, *stored.text)):
        return value if value == set(stored.text) else type(value)(stored.text)
    if type(value) not in (list, tuple) or (parts := items_of(stored)) is None:
        return value
    if (items := moved_items(value, parts)) is None:
        items = list(map(_follow, value, parts, strict=False))
        if all(new is old for new, old in zip(items, value, strict=True)):
            return value
    return type(value)(items)


def _follow_scalar(value: Any, stored: Part) -> Any:
    kind, text = type(value), stored.text
    if isinstance(value, Enum):
        return next((member for member in (value, *type(value)) if member.value == text), value)
    if value is None or text is None or kind in (bool, int, float, str):
        return value if value == text or agrees(value, text) else stored.base
    with suppress(Exception):  # Any other text may be the ``str`` of a subclass, and so may a time with a space.
        if kind in (bytes, date, datetime, time, timedelta) and " " not in text:
            return value if (new := from_json(text, kind)) == from_json(to_json(value), kind) else new
        if isinstance(value, tuple(TEXT_TYPES.values())) and isinstance(text, str) and text != str(value):
            return from_text(kind, text)
    return value
