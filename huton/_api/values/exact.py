"""Convert a value to JSON types and a patch, from which it comes back equal. See ``patches``."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any, Final, Literal

from huton._api.values.classes import Unstorable, class_name
from huton._api.values.declared_types import conform, from_json, load_json, to_json
from huton._api.values.patches import Patcher, quick_diff, to_scalar
from huton._api.values.pydantic_models import dump_model, is_model
from huton._api.values.redaction import redact, warn_once
from huton._api.values.task_edits import apply_to_task_value
from huton._api.values.waivers import waiving

Mode = Literal["typed", "json", "unchecked"]
"""The base of a patch: the JSON as the declared type, or the JSON itself. "unchecked" also ignores that type."""

NESTING_MAX: Final = 800
"""The deepest JSON. Below Python's recursion limit, this leaves room for the stack of a worker that decodes it."""

SURROGATE_PAIR: Final = re.compile(r"[\ud800-\udbff][\udc00-\udfff]")

_to_text: Final = json.JSONEncoder(ensure_ascii=False).encode

# Any, throughout this module: the application's values, type expressions and patches.


def dump_exact(value: object, kind: Any, mode: Mode = "typed", warns: bool = True) -> tuple[Any, list[Any] | None]:
    """Return *value* as JSON types, and the mode and patch that ``load_exact`` needs with them, if any.

    With the *mode* "json", the reader chooses the type. For *warns*, see ``warn_of_hidden_fields``.

    Raises:
        Unstorable: *value* is not a *kind*, or would not come back equal.
    """
    if mode == "typed" and (kind is Any or kind is type(value)) and _is_plain_scalar(value):
        return value, None
    patcher = Patcher(kind, is_lenient=mode == "json")
    _check_json(dumped := _dump(value, patcher, mode))
    if warns:
        warn_of_hidden_fields(patcher, None if mode == "json" else "json")
    return dumped


def _dump(value: object, patcher: Patcher, mode: Mode) -> tuple[Any, list[Any] | None]:
    kind = patcher.kind
    data = _plain(value, is_typed=mode == "json" or (kind is not Any and kind is not object))
    if mode != "typed":
        return data, [mode, patcher.checked_diff(value, data)]
    try:
        base = data if kind is Any else from_json(data, kind)
    except Exception:  # msgspec lacks the type, or the value does not match it.
        return data, ["json", patcher.checked_diff(conform(value, kind), data)]
    try:
        patch = quick_diff(value, base)
    except Exception:
        patch = find_patch(value, base, patcher)
    return data, None if patch is None else [mode, patch]


def dump_plain(value: object, kind: Any, mode: Mode = "typed") -> tuple[Any, list[Any] | None]:
    """Like ``dump_exact``, but make no patch. The value comes back as its JSON decodes."""
    _check_json(dumped := (to_json(redact(value)), None if mode == "typed" else [mode, None]))
    load_exact(*dumped, kind)
    return dumped


def load_accepted(data: Any, exact: list[Any] | None, kind: Any, sent_at: float | None = None) -> Any:
    """Like ``load_exact``, but waive the checks of *kind* that the value has passed before; see ``waivers``.

    The sender of an event does not know its *kind*. An event must pass all checks, as of the time *sent_at*.
    """
    try:
        return load_exact(data, exact, kind)
    except Exception:
        with suppress(Exception), waiving(sent_at=sent_at):
            return load_exact(data, exact, kind)
        if sent_at is None:
            with suppress(Exception), waiving(validators=True):
                value = load_exact(data, exact, kind)
                name = kind.__name__ if isinstance(kind, type) else kind
                warn_once(f"delivering a stored {name} that a validator now rejects")
                return value
        raise


def load_exact(data: Any, exact: list[Any] | None, kind: Any) -> Any:
    """Reverse ``dump_exact``."""
    if exact is None:
        return load_json(data, kind)
    mode, patch = exact
    if mode == "typed":
        patcher = Patcher(kind, unknown_class="prefer" if kind in (Any, object) or _is_placeholder(data) else "data")
        return _apply(patch, load_json(data, kind), data, patcher)
    patcher = Patcher(kind, is_lenient=True, unknown_class="refuse" if _is_placeholder(data) else "prefer")
    value = _apply(patch, data, data, patcher)
    return conform(value, kind) if mode == "json" else value


def _apply(patch: Any, base: Any, data: Any, patcher: Patcher) -> Any:
    return patcher.apply(patch, base) if _is_placeholder(data) else apply_to_task_value(patch, base, data, patcher)


def find_patch(value: object, base: object, patcher: Patcher) -> Any:
    """Return the patch that turns *base*, which was decoded as the declared type, into *value*, or None."""
    try:
        conformed = conform(value, patcher.kind)
    except Unstorable:
        with suppress(Unstorable):  # The plain encoding is enough, even if the annotation is imprecise.
            if patcher.diff(value, base) is None:
                return None
        raise
    return patcher.checked_diff(conformed, base)


def warn_of_hidden_fields(patcher: Patcher, format_name: str | None) -> None:
    """Log each excluded or private field that *patcher* stores, once. An event has no codec, and no *format_name*."""
    for kind, name in patcher.hidden_fields:
        field = f"{class_name(kind).replace(':', '.')}.{name}"
        advice = f'pass codec="plain-{format_name}" to omit it, or codec="exact-{format_name}" to keep it'
        warn_once(
            f"storing the excluded or private field {field}, which reaches the disk and the backups: "
            + (advice if format_name else "send a dict to omit it")
        )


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


def _is_placeholder(data: Any) -> bool:
    """Return whether ``_plain`` may have returned *data* for a value that only its patch holds."""
    return isinstance(data, str) and data.startswith("<")


def _describe(value: Any) -> object:
    if is_model(type(value)):
        return dump_model(value)
    return str(value) if (scalar := to_scalar(value)) is value else scalar
