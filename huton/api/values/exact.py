"""Convert a value to JSON types and a patch, from which it comes back equal. See ``patches``."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any, Final, Literal

from huton.api.values.classes import Unstorable, layout_of
from huton.api.values.declared_types import check_keys, conform, from_json, to_json
from huton.api.values.patches import Patcher, is_same, to_scalar
from huton.api.values.pydantic_models import dump_model, is_model

__all__ = ["Mode", "dump_exact", "find_patch", "load_exact"]

Mode = Literal["typed", "json", "unchecked"]
"""The base of a patch: the JSON as the declared type, or the JSON itself. "unchecked" also ignores that type."""

NESTING_MAX: Final = 800
"""The deepest JSON. Below Python's recursion limit, this leaves room for the stack of a worker that decodes it."""

SURROGATE_PAIR: Final = re.compile(r"[\ud800-\udbff][\udc00-\udfff]")

_to_text: Final = json.JSONEncoder(ensure_ascii=False).encode

# Any, throughout this module: the application's values, type expressions and patches.


def dump_exact(value: object, kind: Any, mode: Mode = "typed") -> tuple[Any, list[Any] | None]:
    """Return *value* as JSON types, and the mode and patch that ``load_exact`` needs with them, if any.

    With the *mode* "json", the reader chooses the type.

    Raises:
        Unstorable: *value* is not a *kind*, or would not come back equal.
    """
    if mode == "typed" and (kind is Any or kind is type(value)) and _is_plain_scalar(value):
        return value, None
    _check_json(dumped := _dump(value, kind, mode))
    return dumped


def _dump(value: object, kind: Any, mode: Mode) -> tuple[Any, list[Any] | None]:
    data = _plain(value, is_typed=mode == "json" or (kind is not Any and kind is not object))
    if mode != "typed":
        return data, [mode, Patcher(kind, is_lenient=mode == "json").checked_diff(value, data)]
    try:
        base = data if kind is Any else from_json(data, kind)
    except Exception:  # msgspec lacks the type, or the value does not match it.
        check_keys(value, conformed := conform(value, kind))
        return data, ["json", Patcher(kind).checked_diff(conformed, data)]
    patch = find_patch(value, base, kind)
    return data, None if patch is None else [mode, patch]


def load_exact(data: Any, exact: list[Any] | None, kind: Any) -> Any:
    """Reverse ``dump_exact``."""
    if exact is None:
        try:
            return data if kind is Any or kind is type(data) else from_json(data, kind)
        except Exception:
            return conform(data, kind)  # For a type that msgspec lacks, or else for an error with a path.
    mode, patch = exact
    # A reader that names a type accepts what stands for it. One that names none must get the writer's classes.
    patcher = Patcher(kind, is_strict=mode == "json" and kind is Any)
    value = patcher.apply(patch, from_json(data, kind) if mode == "typed" else data)
    return conform(value, kind) if mode == "json" else value


def find_patch(value: object, base: object, kind: Any) -> Any:
    """Return the patch that turns *base*, which was decoded as a *kind*, into *value*. Return None if it needs none."""
    try:
        if (layout := layout_of(type(value))) is None or type(base) is not type(value):
            if is_same(value, base):
                return None
        elif is_same(layout.values(value), layout.values(base)):  # Most models differ at most in their unset fields.
            return None if (given := layout.given(value)) == layout.given(base) else ["fields", {}, sorted(given)]
    except (RecursionError, ArithmeticError):  # A cycle through private attributes, or a signaling NaN.
        pass
    try:
        conformed = conform(value, kind)
    except Unstorable:
        with suppress(Unstorable):  # The plain encoding is enough, even if the annotation is imprecise.
            if Patcher(kind).diff(value, base) is None:
                return None
        raise
    check_keys(value, conformed)
    return Patcher(kind).checked_diff(conformed, base)


def _check_json(parts: tuple[Any, Any]) -> None:
    """Raise an error unless *parts*, which consist of JSON types, come back equal from their text."""
    text = _to_text(parts)
    if not text.isascii() and (pair := SURROGATE_PAIR.search(text)):
        raise Unstorable(f"JSON would join the surrogates {pair[0]!a} into one character")
    level = list(parts) if text.count("[") + text.count("{") > NESTING_MAX else []
    for _ in range(NESTING_MAX + 1):
        if not (level := [each for each in level if isinstance(each, (list, tuple, dict))]):
            return
        level = [item for each in level for item in (each.values() if isinstance(each, dict) else each)]
    raise Unstorable(f"its JSON has more than {NESTING_MAX} levels of nesting")


def _is_plain_scalar(value: object) -> bool:
    if type(value) is str:
        return value.isascii()
    # JSON refuses an int with thousands of digits.
    return value is None or type(value) in (bool, float) or (type(value) is int and value.bit_length() <= 64)


def _plain(value: object, is_typed: bool) -> Any:
    """Return the JSON that version 0.4 stores for *value*. If it refuses the value, return something readable."""
    if not is_typed:
        try:
            return json.loads(json.dumps(value))
        except Exception:  # noqa: S110  # ``suppress`` is slower
            pass
    try:
        return to_json(value, _describe)
    except Exception:
        return f"<{type(value).__name__}>"


def _describe(value: Any) -> object:
    if is_model(type(value)):
        return dump_model(value)
    return str(value) if (scalar := to_scalar(value)) is value else scalar
