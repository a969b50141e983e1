"""Apply a patch to JSON that someone may have edited, so that the text wins wherever the two disagree.

A patch does not record the text that it was made for. So the reader encodes the patched value again, and compares that
*expected* text with the *stored* one. A part that differs is read as if it had no patch.

A patch names list items by position. If they have hidden fields, the patch ends with a *seal*, the number of the items
and a checksum of their text, and the reader refuses a list in which one of them has changed. Without a seal, it notices
that items have moved only if a patched position is gone, or if a patched part of the text is now in another item.
"""

from __future__ import annotations

import json
import zlib
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec

from huton._api.values.classes import Classes, Layout, Unstorable, field_types, layout_of
from huton._api.values.declared_types import from_json
from huton._api.values.patches import TEXT_TYPES, Patcher, from_text
from huton._api.values.pydantic_models import embed_model

SEARCH_STEPS_MAX: Final = 2000
"""How many wrong positions a read tries for the patches of moved list items. It then tries only the likeliest ones."""

ABSENT: Final[Any] = object()
_TEXT_CLASSES: Final = tuple(TEXT_TYPES.values())
_UNCLEAR_OWNER: Final = (
    "the items of a list were changed, removed or moved, so it is unclear which of them own its hidden fields: "
    "undo the edit, or copy those fields from the patch into the JSON and remove the patch"
)
_encode: Final = msgspec.json.Encoder(
    enc_hook=lambda it: str(it) if isinstance(it, _TEXT_CLASSES) else embed_model(it)
).encode

# Any, throughout this module: the application's values, their JSON, type expressions and patches.


class Part(NamedTuple):
    """A part of a value as JSON types, and what that decodes to without a patch. Either can be ``ABSENT``."""

    text: Any
    base: Any


def apply_to_text(patch: Any, base: Any, data: bytes, kind: Any, decode: Callable[[bytes], Any]) -> Any:
    """Apply the parts of *patch* that agree with the JSON *data*. *base* is ``decode(data)``, which is a *kind*."""
    patcher = Patcher(kind, unknown_class="base", is_editable=True)
    value = patcher.apply(patch, base)
    if _attempt(_encode, value) == data and not patcher.has_missed_item:
        return value
    stored = Part(json.loads(data), base)
    value = patcher.apply(realign(patch, stored, patcher), base)
    if (encoded := _attempt(_encode, value)) is ABSENT:  # The patch no longer suits the class.
        return base
    text = json.loads(encoded)
    if (again := _encode(value)) != encoded:
        text = _without_noise(text, json.loads(again), stored.text)
    return _Merger(patcher).merge(value, Part(text, _attempt(decode, encoded)), stored)


def seal(patch: Any, stored: Part, patcher: Patcher, *, has_redacted: bool, is_json: bool = True) -> Any:
    """Return *patch* with a seal for each list with hidden fields. If any field is redacted, each list may have one."""

    def change(patch: Any, part: Part) -> Any:
        action, content, *_ = patch
        is_list = isinstance(part.text, list) if action == "items" else action != "fields" and _has_list(part.text)
        if not is_list or not (has_redacted or _hides_data(patch, part, patcher)):
            return patch
        count = len(part.text) if isinstance(part.text, list) else None
        return [action, content, {"count": count, "crc32": _checksum(part.text) if is_json else None}]

    return _rewrite(patch, stored, patcher, change)


def check_seals(patch: Any, stored: Part, patcher: Patcher) -> None:
    """Raise ``Unstorable`` if *patch* could give the hidden fields of a list item to another item."""

    def check(patch: Any, part: Part) -> Any:
        if patch[0] == "fields" or len(patch) < 3 or part.text is ABSENT or not (part.text and part.base):
            return patch
        text, checksum = part.text, patch[2]["crc32"]
        sealed = text[: patch[2]["count"]] if isinstance(text, list) else text  # Items may have been appended.
        if checksum is not None and checksum != _checksum(sealed):
            raise Unstorable(_UNCLEAR_OWNER)
        if patch[0] == "items" and isinstance(part.base, list | tuple):  # A validator can filter or sort the items.
            texts = [_attempt(_text_of, each) for each in patcher.apply(patch, part.base)]
            bases = [_attempt(_text_of, each) for each in part.base]  # The patch itself undoes a serializer's sorting.
            if len(texts) != len(text) or (_has_moved(texts, text) and _has_moved(bases, text)):
                raise Unstorable("a validator has removed or moved list items that have hidden fields: remove it")
        return patch

    _rewrite(patch, stored, patcher, check)


def agrees(value: Any, text: Any) -> bool:
    """Return whether *value* encodes to the JSON types *text*."""
    return (data := _attempt(_encode, value)) is not ABSENT and bool(data == _attempt(_encode, text))


def realign(patch: Any, stored: Part, patcher: Patcher) -> Any:
    """Return *patch* with the current indexes of list items. Raise ``Unstorable`` if hidden fields may have moved."""
    return _rewrite(patch, stored, patcher, _Merger(patcher).realign)


def moved_items(value: Any, parts: list[Part]) -> list[Any] | None:
    """Return the items of *value* in the order of their stored *parts*, or None if none was added, removed or moved."""
    if len(value) == len(parts) and not _has_moved([_attempt(_text_of, it) for it in value], [it.text for it in parts]):
        return None
    return _find_by_text(value, parts)


class _Merger:
    """Combines one patched value with the edits of its text."""

    def __init__(self, patcher: Patcher) -> None:
        self._patcher: Final = patcher
        self._steps = 0

    # ------------------------------------------------------------------ items that have moved

    def realign(self, patch: Any, stored: Part) -> Any:
        """Return *patch* with the current indexes of its own items, if it is that of a list."""
        if patch[0] == "items" and (items := items_of(stored)) is not None:
            return ["items", self._place(patch[1], items)]
        return patch

    def _place(self, pairs: list[Any], items: list[Part]) -> list[tuple[int, Any]]:
        """Give each patch to the item whose text it matches. If there is none, it follows the previous patch."""
        pairs = [pair for pair in pairs if type(pair[0]) is int and items]
        is_shortened = any(index >= len(items) for index, _ in pairs)
        shown = {index for index, patch in pairs if _is_shown(patch, items[min(index, len(items) - 1)].base)}
        unmoved = {at: it for at, it in pairs if at in shown and at < len(items) and self._is_in_place(it, items[at])}
        placed, unmatched, moves, shift = dict(unmoved), {}, {}, 0
        growth = len(items) - 1 - max((index for index, _ in pairs), default=0)  # If the last item has a patch.
        for index, patch in pairs:
            if index in unmoved:
                shift = 0
            elif (
                index in shown
                and (found := self._search(patch, items, index + shift, index + growth, placed)) is not None
            ):
                placed[found], moves[index], shift = patch, found, found - index
            elif not is_shortened:  # Otherwise, its item may be the removed one.
                unmatched[index + shift] = patch
        if (is_shortened or moves) and any(
            _hides_data(patch, items[moves.get(index, min(index, len(items) - 1))], self._patcher)
            for index, patch in pairs
        ):
            raise Unstorable(_UNCLEAR_OWNER)
        return [pair for pair in (unmatched | placed).items() if 0 <= pair[0] < len(items)]

    def _search(self, patch: Any, items: list[Part], start: int, guess: int, taken: dict[int, Any]) -> int | None:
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

    def _is_in_place(self, patch: Any, item: Part) -> bool:
        """Like ``_matches``, but allow for a serializer, which can give a part the text of its neighbor's value."""
        self._patcher.has_missed_item = False
        value = _attempt(self._patcher.apply, patch, item.base)
        is_applied = value is not item.base and not self._patcher.has_missed_item
        return (is_applied and agrees(value, item.text)) or self._matches(patch, item)

    def _matches(self, patch: Any, item: Part) -> bool:
        """Return whether the parts that *patch* replaces have the text that it describes."""
        if patch[0] == "fields":
            if (layout := layout_of(type(item.base))) is None:
                return False
            parts = fields_of(layout, item)
            names = [name for name in patch[1] if name in layout.visible]
            # A patch of a string may restore a redacted field, so any other part identifies the item better.
            names = [name for name in names if not isinstance(patch[1][name][1], str)] or names
            return all(self._matches(patch[1][name], parts[name]) for name in names)
        value = _attempt(self._patcher.apply, patch, item.base)
        return value is not item.base and _unordered(_attempt(_text_of, value)) == _unordered(item.text)

    # ------------------------------------------------------------------ parts that have changed

    def merge(self, value: Any, expected: Part, stored: Part) -> Any:
        """Return *value*, with the stored version of each part whose text is not the expected one."""
        if value is stored.base or _is_same_text(expected.text, stored.text):
            return value
        if expected.base is not ABSENT and type(expected.base) is not type(stored.base):
            return stored.base
        if (layout := layout_of(type(value))) is not None:
            return self._merge_record(value, layout, expected, stored)
        if isinstance(value, dict | frozendict):
            merged = self._merge_dict(value, expected, stored)
        elif type(value) in (list, tuple, deque, set, frozenset):
            merged = self._merge_items(value, expected, stored)
        else:
            merged = ABSENT
        if merged is not ABSENT:
            return merged
        return value if self._is_same(expected.base, stored.base) else stored.base  # Only the spelling may differ.

    def _merge_record(self, value: Any, layout: Layout, expected: Part, stored: Part) -> Any:
        if type(stored.base) is not layout.kind:  # Only the patch names this class.
            if type(expected.text) is not type(stored.text):
                return stored.base
            if not self._patcher.classes.is_declared(layout.kind):
                merged = _attempt(self._merge_undeclared, value, layout, expected.text, stored.text)
                return stored.base if merged is ABSENT else merged
            # pydantic writes only the fields of the declared class, which may be too few for its subclass.
            if (converted := _attempt(from_json, expected.text, layout.kind)) is not ABSENT:
                expected = Part(expected.text, converted)
                stored = Part(stored.text, from_json(stored.text, layout.kind))
        old, new, fields = fields_of(layout, expected), fields_of(layout, stored), layout.fields(value)
        given = layout.given(value)
        for name, each in fields.items():
            if new[name].base is ABSENT:
                continue
            if new[name].text is not ABSENT:
                fields[name] = (
                    self.merge(each, old[name], new[name]) if old[name].text is not ABSENT else new[name].base
                )
                if given is not None and old[name].text is ABSENT:
                    given = given | {name}
            elif old[name].text is not ABSENT:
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
            if not _is_same_text(before := old.get(name, ABSENT), text):
                kind, base = field_types(layout.kind).get(name, Any), text
                if kind in TEXT_TYPES.values() and isinstance(text, str):
                    base = from_text(kind, text)
                elif not Classes(kind).has_records:
                    base = from_json(text, kind)
                fields[name] = self.merge(fields.get(name), Part(before, ABSENT), Part(text, base))
        kept = {name: each for name, each in fields.items() if name in new or name not in old}
        return layout.build(kept | layout.derived(value), layout.given(value), False)

    def _merge_dict(self, value: Any, expected: Part, stored: Part) -> Any:
        own, old, new = entries_of(Part(expected.text, value)), entries_of(expected), entries_of(stored)
        if own is None or new is None:
            return ABSENT
        if all(type(each) is str for each in value.values()) and stored.text == {k: [v] for k, v in value.items()}:
            return value  # Form data shows one value for each key, but is encoded with lists.
        merged = empty_like(value)
        for name, (key, part) in new.items():
            if name in own:
                own_key, (text, item) = own[name]
                merged[own_key] = self.merge(item, old[name][1] if old else Part(text, ABSENT), part)
            else:
                merged[key] = part.base
        return frozendict(merged) if isinstance(value, frozendict) else merged

    def _merge_items(self, value: Any, expected: Part, stored: Part) -> Any:
        is_set = isinstance(value, set | frozenset)
        if is_set and _unordered(expected.text) == _unordered(stored.text):
            return value
        if isinstance(stored.base, set | frozenset):
            stored = Part(_attempt(_text_of, list(stored.base)), list(stored.base))
        if (new := items_of(stored)) is None or not isinstance(expected.text, list):
            return ABSENT
        if not is_set and len(value) == len(new) == len(expected.text) and not _has_moved(expected.text, stored.text):
            old = items_of(expected) or [Part(text, ABSENT) for text in expected.text]
            items = list(map(self.merge, value, old, new, strict=False))
        else:
            items = _find_by_text(value, new)
        if isinstance(value, deque):
            return deque(items, None if value.maxlen is None else max(value.maxlen, len(items)))
        return _attempt(type(value), items)

    def _is_same(self, first: Any, second: Any) -> bool:
        return first is not ABSENT and _attempt(self._patcher.diff, first, second) is None


def _rewrite(patch: Any, part: Part, patcher: Patcher, change: Callable[[Any, Part], Any]) -> Any:
    """Return *patch* after a *change* of itself and then of each patch in it. *change* also gets the patched part."""
    if (patch := change(patch, part)) is None:
        return None
    action, content, *rest = patch

    def inner(each: Any, part: Part | None) -> Any:
        return each if part is None else _rewrite(each, part, patcher, change)

    if action == "fields" and content and (layout := layout_of(type(part.base))) is not None:
        fields = fields_of(layout, part)
        content = {name: inner(each, fields.get(name)) for name, each in content.items()}
    elif action == "items" and (items := items_of(part)) is not None:
        content = [[at, inner(each, items[at] if at in range(len(items)) else None)] for at, each in content]
    elif action == "items" and (entries := entries_of(part)) is not None:
        by_key = dict(entries.values())
        content = [[key, inner(it, by_key.get(_attempt(patcher.apply, ["replace", key], None)))] for key, it in content]
    return [action, content, *rest]


def _has_list(text: Any) -> bool:
    return isinstance(text, list) or (isinstance(text, dict) and any(map(_has_list, text.values())))


def _checksum(text: Any) -> int:
    return zlib.crc32(json.dumps(text, sort_keys=True).encode())


def _hides_data(patch: Any, part: Part, patcher: Patcher) -> bool:
    """Return whether *patch* holds an excluded, private or redacted field."""
    hidden = []

    def note(patch: Any, part: Part) -> Any:
        action, form, *_ = patch
        is_redacted = isinstance(form, str | int) and form != part.text
        value = _attempt(patcher.apply, patch, part.base) if action in ("prefer", "replace") else None
        if part.text is ABSENT or is_redacted or _has_hidden_fields(value):
            hidden.append(patch)
        return None if hidden else patch

    _rewrite(patch, part, patcher, note)
    return bool(hidden)


def _has_hidden_fields(value: Any) -> bool:
    patcher = Patcher(Any, is_lenient=True)
    _attempt(patcher.diff, value, None)
    return bool(patcher.hidden_fields)


def _find_by_text(value: Any, parts: list[Part]) -> list[Any]:
    """Return the item of *value* that has the text of each part, or else the part's base."""
    by_text = {repr(_attempt(_text_of, item)): item for item in value}
    texts = {repr(part.text) for part in parts}
    may_be_edited = texts - by_text.keys() and by_text.keys() - texts
    if (len(by_text) < len(value) or may_be_edited) and _has_hidden_fields(value):
        raise Unstorable(_UNCLEAR_OWNER)
    return [by_text.get(repr(part.text), part.base) for part in parts]


def _has_moved(old: list[Any], new: list[Any]) -> bool:
    """Return whether an item has left its position for another one."""
    changes = [pair for pair in zip(map(repr, old), map(repr, new), strict=True) if pair[0] != pair[1]]
    return not {before for before, _ in changes}.isdisjoint(after for _, after in changes)


def fields_of(layout: Layout, part: Part) -> dict[str, Part]:
    """Return the fields of a record by name."""
    texts, own = layout.texts(part.text), layout_of(type(part.base))
    bases = {} if own is None else own.fields(part.base)
    return {name: Part(texts.get(name, ABSENT), bases.get(name, ABSENT)) for name in layout.names}


def items_of(part: Part) -> list[Part] | None:
    """Return the items of a list, or None unless its text and its base have the same length."""
    if isinstance(part.text, list) and isinstance(part.base, list | tuple | deque) and len(part.text) == len(part.base):
        return list(map(Part, part.text, part.base, strict=False))
    return None


def empty_like(value: Any) -> Any:
    """Return an empty dict of the class of *value*, with its settings. A ``frozendict`` gets a plain one."""
    empty = {} if isinstance(value, frozendict) else value.copy()
    empty.clear()
    return empty


def entries_of(part: Part) -> dict[str, tuple[Any, Part]] | None:
    """Return the decoded key and the item for each key in the text of a dict."""
    text, base = part
    if not isinstance(text, dict) or not isinstance(base, dict | frozendict):
        return None
    if base.keys() <= text.keys():  # A ``TypedDict`` ignores unknown keys.
        return {key: (key, Part(text[key], base[key])) for key in base}
    if len(text) != len(base):
        return None
    return {name: (key, Part(text[name], base[key])) for name, key in zip(text, base, strict=True)}


def _is_shown(patch: Any, base: Any) -> bool:
    """Return whether *patch* replaces a part that is in the text, by which its item can be recognized."""
    if patch[0] == "fields" and (layout := layout_of(type(base))) is not None:
        fields = layout.fields(base)
        return any(name in layout.visible and _is_shown(each, fields.get(name)) for name, each in patch[1].items())
    if patch[0] == "items" and isinstance(base, list | tuple | dict | frozendict):
        sample = next(iter(base.values() if isinstance(base, dict | frozendict) else base), None)
        return any(_is_shown(each, sample) for _, each in patch[1])
    return True


def _without_noise(first: Any, second: Any, stored: Any) -> Any:
    """Return *first*, but take from *stored* what a serializer writes differently each time, such as a salted hash."""
    if type(first) is type(second) is type(stored) is dict:
        return {key: _without_noise(item, second.get(key), stored.get(key)) for key, item in first.items()}
    if type(first) is type(second) is type(stored) is list and len(first) == len(second) == len(stored):
        return list(map(_without_noise, first, second, stored, strict=False))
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
    """Return ``ABSENT`` if the call fails. The application's serializers and validators can raise anything."""
    with suppress(Exception):
        return function(*args)
    return ABSENT
