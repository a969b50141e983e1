"""Convert a value to JSON types and a patch, from which it comes back equal. See ``patches``."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, Final, Literal

import msgspec

from huton._api.values.classes import (
    CLASSES_MAX,
    EXTRA_ITEMS_ADVICE,
    HiddenField,
    UnknownClass,
    Unstorable,
    has_extra_items,
)
from huton._api.values.copies import check_copy
from huton._api.values.declared_types import conform, from_json, load_json, to_json
from huton._api.values.edits import Part, seal
from huton._api.values.patches import Patcher, essential, quick_diff, to_scalar
from huton._api.values.pydantic_models import dump_model, is_model
from huton._api.values.redaction import (
    Field,
    find_declared,
    find_redacted,
    is_equal,
    may_redact,
    raises,
    redact,
    refusal,
    reveal_model,
)
from huton._api.values.task_edits import apply_to_task_value
from huton._api.values.waivers import waiving
from huton._util.system.loggers import get_logger

log: Final = get_logger("huton.values")

__all__ = [
    "HiddenField",
    "Mode",
    "check_read",
    "check_type",
    "dump_exact",
    "dump_plain",
    "find_needed",
    "find_patch",
    "load_accepted",
    "warn_once",
]

Mode = Literal["typed", "json", "unchecked"]
"""The base of a patch: the JSON as the declared type, or the JSON itself. "unchecked" also ignores that type."""

NESTING_MAX: Final = 800
"""The deepest JSON. Below Python's recursion limit, this leaves room for the stack of a worker that decodes it."""

SURROGATE_PAIR: Final = re.compile(r"[\ud800-\udbff][\udc00-\udfff]")

_to_text: Final = json.JSONEncoder(ensure_ascii=False).encode

# Any, throughout this module: the application's values, type expressions and patches.


def dump_exact(
    value: object, kind: Any, mode: Mode = "typed", *, keeps_hidden: bool = False, may_lose: bool = False
) -> tuple[Any, list[Any] | None]:
    """Return *value* as JSON types, and the mode and patch that ``load_exact`` needs with them, if any.

    With the *mode* "json", the reader chooses the type.

    Raises:
        HiddenField: a hidden field would have to be stored, and the codec is not one that *keeps_hidden* fields.
            Unless it *may_lose* data, a required field that cannot be stored raises this error too.
        Unstorable: *value* is not a *kind*, or would not come back equal.
    """
    if mode == "typed" and (kind is Any or kind is type(value)) and _is_plain_scalar(value):
        return value, None
    is_lenient = mode == "json"
    patcher = Patcher(kind, is_lenient=is_lenient, keeps_defaults=keeps_hidden)
    stored, mode, patch, is_copy = _dump(value, patcher, mode)
    _check_json((stored.text, [mode, patch]))
    if not is_copy and not keeps_hidden:
        check_copy(value, stored.base, kind, "json")
    if patcher.lost_fields and not may_lose:
        raise refusal(patcher.lost_fields[0], "json", is_lost=True)
    is_clear = is_copy and (kind is Any or not may_redact(kind))  # The copy of an ``Any`` consists of JSON types.
    redacted = None if is_clear else find_redacted(value, kind, in_models=not is_copy and patch is not None)
    if (field := next(iter(patcher.hidden_fields), redacted)) is not None:
        if not keeps_hidden:
            raise refusal(field, "json", is_needed=raises(dump_plain, value, kind, "json" if is_lenient else "typed"))
        patch = patch and seal(patch, stored, patcher, has_redacted=redacted is not None)
    if patch is not None:
        with suppress(*[UnknownClass] if is_lenient else []):  # Only the reader may be able to find a class.
            if is_lenient:
                Patcher(kind, is_lenient=True, unknown_class="refuse").apply(patch, stored.text)
            read = partial(load_exact, stored.text, [mode, patch], kind)
            check_read(value, read, Any if mode == "unchecked" else kind)
    return stored.text, None if mode == "typed" and patch is None else [mode, patch]


def check_read(value: object, read: Callable[[], object], kind: Any) -> None:
    """Raise ``Unstorable`` unless *read*, which decodes what is about to be stored, returns *value*, a *kind*."""
    problem = 'it changes when it is restored: pass its data instead, or use codec="pickle"'
    try:
        restored = read()
    except Unstorable as error:
        raise Unstorable(f"{problem} (a read would fail: {error})") from None
    if not is_equal(value, restored) and essential(find_patch(value, restored, Patcher(kind))) is not None:
        raise Unstorable(problem)


def _dump(value: object, patcher: Patcher, mode: Mode) -> tuple[Part, Mode, Any, bool]:
    """Return the JSON with its base, the mode, the patch, and whether the base has the value's classes and data."""
    kind = patcher.kind
    data = _plain(value, is_typed=mode == "json" or (kind is not Any and kind is not object))
    if mode != "typed":
        return Part(data, data), mode, patcher.diff(value, data), False
    try:
        base = data if kind is Any else from_json(data, kind)
    except Exception:  # msgspec lacks the type, or the value does not match it.
        return Part(data, data), "json", patcher.diff(conform(value, kind), data), False
    try:
        return Part(data, base), mode, quick_diff(value, base), True
    except Exception:
        return Part(data, base), mode, find_patch(value, base, patcher), False


def dump_plain(
    value: object, kind: Any, mode: Mode = "typed", *, keeps_hidden: bool = False
) -> tuple[Any, list[Any] | None]:
    """Like ``dump_exact``, but make no patch, and keep only the hidden fields that cannot be redacted."""
    data = to_json(redact(value, kind, None if keeps_hidden else "json"))
    _check_json(dumped := (data, None if mode == "typed" else [mode, None]))
    try:
        decoded = load_exact(*dumped, kind)
    except Exception:
        if not keeps_hidden and (field := find_needed(value, kind, lambda it: load_exact(it, dumped[1], kind))):
            with suppress(Unstorable):
                _dump(value, patcher := Patcher(kind, keeps_defaults=False), mode)
            raise refusal(field, "json", is_needed=True, is_lost=field in patcher.lost_fields) from None
        raise
    if not is_equal(value, decoded) and has_extra_items(kind):
        raise Unstorable(EXTRA_ITEMS_ADVICE)
    if not keeps_hidden:
        check_copy(value, decoded, kind, "json")
    return dumped


def find_needed(value: object, kind: Any, read: Callable[[Any], object]) -> Field | None:
    """Return a hidden field of *value*, whose plain encoding is invalid, if *read* accepts JSON types that have it."""
    with suppress(Exception):
        read(to_json(value, reveal_model))
        return find_redacted(value, kind, in_models=True, required=True)
    return None


def check_type(kind: Any, *, is_plain: bool) -> None:
    """Raise ``HiddenField`` if the default or the plain codec would refuse the hidden fields of the type *kind*."""
    if (field := find_declared(kind, is_plain=is_plain)) is not None:
        raise refusal(field, "json", is_plain=is_plain, is_needed=raises(msgspec.inspect.type_info, field[0]))


@lru_cache(CLASSES_MAX)
def warn_once(message: str) -> None:
    log.warning("%s", message)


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
    return patcher.diff(conformed, base)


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
