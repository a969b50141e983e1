"""Apply a patch to JSON that someone may have edited, so that the text wins wherever the two disagree.

A patch does not record the text that it was made for. So the reader encodes the patched value again, and compares that
*expected* text with the *stored* one. A part that differs is read as if it had no patch.

The writer adds checksums where that comparison cannot notice an edit: to a list whose items have hidden fields, and to
the replaced parts of a task's value, whose text may only describe them.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec

from huton.api.values.checksums import checksum, find_items, item_checksums
from huton.api.values.classes import Classes, Layout, Unstorable, field_types, layout_of
from huton.api.values.declared_types import from_json
from huton.api.values.patches import TEXT_TYPES, Patcher, from_text
from huton.api.values.pydantic_models import embed_model

__all__ = ["add_checksums", "apply_to_task_value", "apply_to_text"]

SEARCH_STEPS_MAX: Final = 2000
"""How many wrong positions a read tries for the patches of moved list items. It then tries only the likeliest ones."""

_ABSENT: Final[Any] = object()
_encode: Final = msgspec.json.Encoder(enc_hook=embed_model).encode

# Any, throughout this module: the application's values, their JSON, type expressions and patches.


class _Part(NamedTuple):
    """A part of a value as JSON types, and what that decodes to without a patch. Either can be ``_ABSENT``."""

    text: Any
    base: Any


def add_checksums(patch: Any, base: Any, text: Any, patcher: Patcher, is_for_task: bool = False) -> Any:
    """Return *patch* with checksums of the JSON types *text*, for ``apply_to_text`` or ``apply_to_task_value``."""

    def add(patch: Any, part: _Part) -> Any:
        if patch[0] == "items" and _items(part) is not None and _hides_data(patch, part, patcher):
            return [*patch, checksum(part.text), [item_checksums(item) for item in part.text]]
        if is_for_task and patch[0] in ("prefer", "replace"):
            return [*patch, None if part.text is _ABSENT else checksum(part.text)]
        return patch

    return None if patch is None else _rewrite(patch, _Part(text, base), patcher, add)


def apply_to_task_value(patch: Any, base: Any, text: Any, patcher: Patcher, convert: Callable[[Any], Any]) -> Any:
    """Like ``apply_to_text``, for the JSON types *text*. Only a wrong checksum counts as an edit."""
    if patch is None or not _has_checksums(patch):
        return patcher.apply(patch, base)
    edited = []

    def drop_edited(patch: Any, part: _Part) -> Any:
        match patch:
            case ["prefer" | "replace", _, expected] if part.text is not _ABSENT and expected != checksum(part.text):
                edited.append(patch)
                return None
        return _follow_items(patch, part)

    value = patcher.apply(_rewrite(patch, _Part(text, base), patcher, drop_edited), base)
    if not edited:
        return value
    merged = apply_to_text(patch, base, json.dumps(text).encode(), patcher.kind, lambda it: convert(json.loads(it)))
    return value if merged is base else merged  # A merge needs a value that msgspec can encode.


def apply_to_text(patch: Any, base: Any, data: bytes, kind: Any, decode: Callable[[bytes], Any]) -> Any:
    """Apply the parts of *patch* that agree with the JSON *data*. *base* is ``decode(data)``, which is a *kind*."""
    patcher = Patcher(kind, unknown_class="base", is_editable=True)
    if _has_checksums(patch):
        patch = _rewrite(patch, _Part(json.loads(data), base), patcher, _follow_items)
    value = patcher.apply(patch, base)
    if _attempt(_encode, value) == data and not patcher.has_missed_item:
        return value
    merger, stored = _Merger(patcher), _Part(json.loads(data), base)
    value = patcher.apply(_rewrite(patch, stored, patcher, merger.realign), base)
    if (encoded := _attempt(_encode, value)) is _ABSENT:  # The patch no longer suits the class.
        return base
    text = json.loads(encoded)
    if (again := _encode(value)) != encoded:
        text = _without_noise(text, json.loads(again), stored.text)
    return merger.merge(value, _Part(text, _attempt(decode, encoded)), stored)


class _Merger:
    """Combines one patched value with the edits of its text."""

    def __init__(self, patcher: Patcher) -> None:
        self._patcher: Final = patcher
        self._steps = 0

    # ------------------------------------------------------------------ items that have moved

    def realign(self, patch: Any, stored: _Part) -> Any:
        """Return *patch* with the current indexes of list items, which change if someone adds or removes an item."""
        if patch[0] == "items" and len(patch) == 2 and (items := _items(stored)) is not None:
            return ["items", self._place(patch[1], items)]
        return patch

    def _place(self, pairs: list[Any], items: list[_Part]) -> list[tuple[int, Any]]:
        """Give each patch to the item whose text it matches. If there is none, it follows the previous patch."""
        pairs = [pair for pair in pairs if type(pair[0]) is int and items]
        is_shortened = any(index >= len(items) for index, _ in pairs)
        shown = {index for index, patch in pairs if _is_shown(patch, items[min(index, len(items) - 1)].base)}
        unmoved = {at: it for at, it in pairs if at in shown and at < len(items) and self._matches(it, items[at])}
        placed, unmatched, shift = dict(unmoved), {}, 0
        growth = len(items) - 1 - max((index for index, _ in pairs), default=0)  # If the last item has a patch.
        for index, patch in pairs:
            if index in unmoved:
                shift = 0
            elif (
                index in shown
                and (found := self._search(patch, items, index + shift, index + growth, placed)) is not None
            ):
                placed[found], shift = patch, found - index
            elif not is_shortened:  # Otherwise, the hidden fields of a removed item could reach its neighbor.
                unmatched[index + shift] = patch
        return [pair for pair in (unmatched | placed).items() if 0 <= pair[0] < len(items)]

    def _search(self, patch: Any, items: list[_Part], start: int, guess: int, taken: dict[int, Any]) -> int | None:
        """Return the free position nearest to *start* that matches *patch*. After too many steps, try only a few."""

        def fits(index: int) -> bool:
            return 0 <= index < len(items) and index not in taken and self._matches(patch, items[index])

        start = min(start, len(items) - 1)
        for distance in range(len(items) + 1):
            for index in dict.fromkeys([start + distance, start - distance]):
                if fits(index):
                    return index
                self._steps += 1
            if distance > 1 and self._steps > SEARCH_STEPS_MAX:
                break
        return guess if fits(guess) else None

    def _matches(self, patch: Any, item: _Part) -> bool:
        """Return whether the parts that *patch* replaces have the text that it describes."""
        if patch[0] == "fields":
            if (layout := layout_of(type(item.base))) is None:
                return False
            parts = _fields(layout, item)
            names = [name for name in patch[1] if name in layout.visible]
            return all(self._matches(patch[1][name], parts[name]) for name in names)
        value = _attempt(self._patcher.apply, patch, item.base)
        return value is not item.base and _unordered(_attempt(_text_of, value)) == _unordered(item.text)

    # ------------------------------------------------------------------ parts that have changed

    def merge(self, value: Any, expected: _Part, stored: _Part) -> Any:
        """Return *value*, with the stored version of each part whose text is not the expected one."""
        if value is stored.base or _is_same_text(expected.text, stored.text):
            return value
        if expected.base is not _ABSENT and type(expected.base) is not type(stored.base):
            return stored.base
        if (layout := layout_of(type(value))) is not None:
            return self._merge_record(value, layout, expected, stored)
        if isinstance(value, dict):
            merged = self._merge_dict(value, expected, stored)
        elif type(value) in (list, tuple, deque, set, frozenset):
            merged = self._merge_items(value, expected, stored)
        else:
            merged = _ABSENT
        if merged is not _ABSENT:
            return merged
        return value if self._is_same(expected.base, stored.base) else stored.base  # Only the spelling may differ.

    def _merge_record(self, value: Any, layout: Layout, expected: _Part, stored: _Part) -> Any:
        if type(stored.base) is not layout.kind:  # Only the patch names this class.
            if type(expected.text) is not type(stored.text):
                return stored.base
            if not self._patcher.classes.is_declared(layout.kind):
                merged = _attempt(self._merge_undeclared, value, layout, expected.text, stored.text)
                return stored.base if merged is _ABSENT else merged
            # pydantic writes only the fields of the declared class, which may be too few for its subclass.
            if (converted := _attempt(from_json, expected.text, layout.kind)) is not _ABSENT:
                expected = _Part(expected.text, converted)
                stored = _Part(stored.text, from_json(stored.text, layout.kind))
        old, new, fields = _fields(layout, expected), _fields(layout, stored), layout.fields(value)
        given = layout.given(value)
        for name, each in fields.items():
            if new[name].base is _ABSENT:
                continue
            if new[name].text is not _ABSENT:
                fields[name] = (
                    self.merge(each, old[name], new[name]) if old[name].text is not _ABSENT else new[name].base
                )
                if given is not None and old[name].text is _ABSENT:
                    given = given | {name}
            elif old[name].text is not _ABSENT:
                # A field that would need no patch in the text was hidden when it was written. Any other was removed.
                fields[name] = each if self._is_same(each, old[name].base) else new[name].base
            elif name in (layout.given(stored.base) or ()) and not self._is_same(old[name].base, new[name].base):
                fields[name] = new[name].base  # The model's serializer gives the text another shape.
        return layout.replace(stored.base if type(stored.base) is layout.kind else value, fields, given)

    def _merge_undeclared(self, value: Any, layout: Layout, expected: Any, stored: Any) -> Any:
        """Raise an error if the edit does not fit the class. Stored data must not reach its validators."""
        if isinstance(stored, list) and len(stored) > len(expected):
            raise Unstorable("it has too many items")
        old, new, fields = layout.texts(expected), layout.texts(stored), layout.fields(value)
        if not new:
            raise Unstorable("it has none of its fields")
        for name, text in new.items():
            if not _is_same_text(before := old.get(name, _ABSENT), text):
                kind, base = field_types(layout.kind).get(name, Any), text
                if kind in TEXT_TYPES.values() and isinstance(text, str):
                    base = from_text(kind, text)
                elif not Classes(kind).has_records:
                    base = from_json(text, kind)
                fields[name] = self.merge(fields.get(name), _Part(before, _ABSENT), _Part(text, base))
        kept = {name: each for name, each in fields.items() if name in new or name not in old}
        return layout.build(kept | layout.derived(value), layout.given(value), False)

    def _merge_dict(self, value: Any, expected: _Part, stored: _Part) -> Any:
        own, old, new = _entries(_Part(expected.text, value)), _entries(expected), _entries(stored)
        if own is None or new is None:
            return _ABSENT
        if all(type(each) is str for each in value.values()) and stored.text == {k: [v] for k, v in value.items()}:
            return value  # Form data shows one value for each key, but is encoded with lists.
        merged = value.copy()
        merged.clear()
        for name, (key, part) in new.items():
            if name in own:
                own_key, (text, item) = own[name]
                merged[own_key] = self.merge(item, old[name][1] if old else _Part(text, _ABSENT), part)
            else:
                merged[key] = part.base
        return merged

    def _merge_items(self, value: Any, expected: _Part, stored: _Part) -> Any:
        is_set = isinstance(value, set | frozenset)
        if is_set and _unordered(expected.text) == _unordered(stored.text):
            return value
        if isinstance(stored.base, set | frozenset):
            stored = _Part(_attempt(_text_of, list(stored.base)), list(stored.base))
        if (new := _items(stored)) is None or not isinstance(expected.text, list):
            return _ABSENT
        if not is_set and len(value) == len(new) == len(expected.text) and not _has_moved(expected.text, stored.text):
            old = _items(expected) or [_Part(text, _ABSENT) for text in expected.text]
            items = list(map(self.merge, value, old, new))
        else:
            by_text = {repr(_attempt(_text_of, item)): item for item in value}
            items = [by_text.get(repr(part.text), part.base) for part in new]
        if isinstance(value, deque):
            return deque(items, None if value.maxlen is None else max(value.maxlen, len(items)))
        return _attempt(type(value), items)

    def _is_same(self, first: Any, second: Any) -> bool:
        return first is not _ABSENT and _attempt(self._patcher.diff, first, second) is None


def _rewrite(patch: Any, part: _Part, patcher: Patcher, change: Callable[[Any, _Part], Any]) -> Any:
    """Return *patch* after a *change* of itself and then of each patch in it. *change* also gets the patched part."""
    if (patch := change(patch, part)) is None:
        return None
    action, content, *rest = patch

    def inner(each: Any, part: _Part | None) -> Any:
        return each if part is None else _rewrite(each, part, patcher, change)

    if action == "fields" and content and (layout := layout_of(type(part.base))) is not None:
        fields = _fields(layout, part)
        content = {name: inner(each, fields.get(name)) for name, each in content.items()}
    elif action == "items" and (items := _items(part)) is not None:
        content = [[at, inner(each, items[at] if at in range(len(items)) else None)] for at, each in content]
    elif action == "items" and (entries := _entries(part)) is not None:
        by_key = dict(entries.values())
        content = [[key, inner(it, by_key.get(_attempt(patcher.apply, ["replace", key], None)))] for key, it in content]
    return [action, content, *rest]


def _hides_data(patch: Any, part: _Part, patcher: Patcher) -> bool:
    """Return whether *patch* holds a hidden field, a redacted one, or a whole model, which may have either."""
    hidden = []

    def note(patch: Any, part: _Part) -> Any:
        match patch:
            case [_, ["model", *_] | ["record", _, _, _]]:
                hidden.append(patch)
            case [_, form, *_] if part.text is _ABSENT or (isinstance(form, str | int) and form != part.text):
                hidden.append(patch)
        return None if hidden else patch

    _rewrite(patch, part, patcher, note)
    return bool(hidden)


def _has_checksums(patch: Any) -> bool:
    if patch[0] == "fields":
        return any(map(_has_checksums, patch[1].values()))
    return len(patch) > 2 or (patch[0] == "items" and any(_has_checksums(each) for _, each in patch[1]))


def _follow_items(patch: Any, part: _Part) -> Any:
    """Return *patch* with the current indexes of its items, if it has their checksums."""
    match patch:
        case ["items", pairs, expected, old] if isinstance(part.text, list) and expected != checksum(part.text):
            places = find_items(dict(pairs), old, new := [item_checksums(item) for item in part.text])
            return ["items", list(places.items()), checksum(part.text), new]
    return patch


def _has_moved(old: list[Any], new: list[Any]) -> bool:
    """Return whether an item has left its position for another one."""
    changes = [pair for pair in zip(map(repr, old), map(repr, new), strict=True) if pair[0] != pair[1]]
    return not {before for before, _ in changes}.isdisjoint(after for _, after in changes)


def _fields(layout: Layout, part: _Part) -> dict[str, _Part]:
    texts, own = layout.texts(part.text), layout_of(type(part.base))
    bases = {} if own is None else own.fields(part.base)
    return {name: _Part(texts.get(name, _ABSENT), bases.get(name, _ABSENT)) for name in layout.names}


def _items(part: _Part) -> list[_Part] | None:
    if isinstance(part.text, list) and isinstance(part.base, list | tuple | deque) and len(part.text) == len(part.base):
        return list(map(_Part, part.text, part.base))
    return None


def _entries(part: _Part) -> dict[str, tuple[Any, _Part]] | None:
    """Return the decoded key and the item for each key in the text of a dict."""
    text, base = part
    if not isinstance(text, dict) or not isinstance(base, dict):
        return None
    if base.keys() <= text.keys():  # A ``TypedDict`` ignores unknown keys.
        return {key: (key, _Part(text[key], base[key])) for key in base}
    if len(text) != len(base):
        return None
    return {name: (key, _Part(text[name], base[key])) for name, key in zip(text, base, strict=True)}


def _is_shown(patch: Any, base: Any) -> bool:
    """Return whether *patch* replaces a part that is in the text, by which its item can be recognized."""
    if patch[0] == "fields" and (layout := layout_of(type(base))) is not None:
        fields = layout.fields(base)
        return any(name in layout.visible and _is_shown(each, fields.get(name)) for name, each in patch[1].items())
    if patch[0] == "items" and isinstance(base, list | tuple | dict):
        sample = next(iter(base.values() if isinstance(base, dict) else base), None)
        return any(_is_shown(each, sample) for _, each in patch[1])
    return True


def _without_noise(first: Any, second: Any, stored: Any) -> Any:
    """Return *first*, but take from *stored* what a serializer writes differently each time, such as a salted hash."""
    if type(first) is type(second) is type(stored) is dict:
        return {key: _without_noise(item, second.get(key), stored.get(key)) for key, item in first.items()}
    if type(first) is type(second) is type(stored) is list and len(first) == len(second) == len(stored):
        return list(map(_without_noise, first, second, stored))
    return first if first == second else stored


def _is_same_text(first: Any, second: Any) -> bool:
    return bool(first == second) and repr(first) == repr(second)  # ``==`` takes true for 1.


def _unordered(text: Any) -> str:
    """Describe *text* without the order of its arrays and keys. Each process writes a set in another order."""
    if isinstance(text, dict):
        return "{" + ",".join(sorted(f"{key!r}:{_unordered(item)}" for key, item in text.items())) + "}"
    return "[" + ",".join(sorted(map(_unordered, text))) + "]" if isinstance(text, list) else repr(text)


def _text_of(value: Any) -> Any:
    return json.loads(_encode(value))


def _attempt(function: Callable[..., Any], *args: Any) -> Any:
    """Return ``_ABSENT`` if the call fails. The application's serializers and validators can raise anything."""
    with suppress(Exception):
        return function(*args)
    return _ABSENT
