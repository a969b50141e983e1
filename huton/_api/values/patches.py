"""*Patches*, which restore what a value loses on its way through JSON or MessagePack.

The plain encoding of a value stays as every reader knows it. A patch, which is stored beside it, turns what that
encoding decodes to, the *base*, into the original. Patches are JSON:

    ["items", [[INDEX OR KEY, PATCH], ...]]     changes items of a list, a tuple or a dict
    ["fields", {NAME: PATCH, ...}, GIVEN]       changes fields of a record
    ["prefer", FORM]                            replaces the base, unless the reader lacks a class
    ["replace", FORM]                           replaces the base

GIVEN is optional, and lists the fields of a model that were set. Any other patch may end with a *seal*; see ``edits``.
A *form* describes a value without the help of an annotation. It is a JSON scalar, or a list that begins with a tag; see
``Patcher._value``.
"""

from __future__ import annotations

import base64
import copy
import ipaddress
import json
import sys
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta  # noqa: TID251  # reads no clock
from decimal import Decimal
from enum import Enum, Flag
from fractions import Fraction
from pathlib import Path, PurePosixPath, PureWindowsPath
from types import NoneType
from typing import Any, Final, Literal, cast
from uuid import UUID  # noqa: TID251  # creates no random id
from zoneinfo import ZoneInfo

import msgspec

from huton._api.values.classes import (
    Classes,
    Layout,
    UnknownClass,
    Unstorable,
    class_name,
    is_record,
    is_same_class,
    is_url,
    layout_of,
)
from huton._api.values.pydantic_models import dump_model, is_model, load_model
from huton._api.values.redaction import adds_text, find_transformed, has_data

TEXT_TYPES: Final[Mapping[str, Any]] = {
    kind.__name__: kind
    for kind in (
        *(Decimal, Fraction, complex, UUID, ZoneInfo, Path, PurePosixPath, PureWindowsPath),
        *(ipaddress.IPv4Address, ipaddress.IPv4Interface, ipaddress.IPv4Network),
        *(ipaddress.IPv6Address, ipaddress.IPv6Interface, ipaddress.IPv6Network),
    )
}
"""The classes that restore an instance from its ``str``."""

_COLLECTIONS: Final[Mapping[str, Any]] = {kind.__name__: kind for kind in (list, tuple, set, frozenset, deque)}
_DICTS: Final[Mapping[str, Any]] = {kind.__name__: kind for kind in (OrderedDict, Counter, dict, frozendict)}
_BINARY: Final[Mapping[str, Any]] = {kind.__name__: kind for kind in (bytes, bytearray, memoryview)}
_TIMES: Final[Mapping[str, Any]] = {"datetime": datetime, "time": time}
_SCALARS: Final = frozenset([NoneType, bool, int, float, str])
_SIMPLE: Final = _SCALARS | {bytes, date, timedelta, Decimal, UUID}
"""The types whose values need no patch if they decode to an equal value of the same type."""

_OMITTED: Final = object()

# Any, throughout this module: the application's values, type expressions, patches and forms.


def quick_diff(value: Any, base: Any) -> Any:
    """Like ``Patcher.diff``, but many times faster. Raise an error unless only time zones and unset fields differ."""
    kind, layout, given, was_given = type(value), None, (), ()
    if kind is not type(base):
        raise ValueError("the types differ")
    if kind is datetime and value == base:
        if type(zone := value.tzinfo) is ZoneInfo and zone.key and zone is not base.tzinfo:
            return ["prefer", ["datetime", value.isoformat(), zone.key, value.fold]]
        if zone == base.tzinfo and value.fold == base.fold:
            return None
    if kind is list and value and type(value[0]) is datetime and (times := _diff_times(value, base)):
        return ["items", times]
    pairs: Any
    if (kind is list or kind is tuple) and len(value) == len(base):
        pairs = enumerate(value)
    elif kind is dict and quick_diff(list(value), list(base)) is None:
        pairs = value.items()
    elif (layout := layout_of(kind)) is not None:
        given, was_given = layout.given(value), layout.given(base)
        pairs, base = layout.fields(value).items(), layout.fields(base)
    elif value is base or ((kind in _SIMPLE and value == base) or (kind is time and repr(value) == repr(base))):
        return None
    else:
        raise ValueError("the values differ")
    patches = {}
    for label, one in pairs:
        other = base[label]
        if one is other or (type(one) is type(other) and type(one) in _SIMPLE and one == other):
            continue
        if (patch := quick_diff(one, other)) is not None:
            if type(label) not in (str, int) or (layout is not None and label not in layout.visible):
                raise ValueError("the key needs a form, or the field is hidden")
            patches[label] = patch
    if layout is None:
        return ["items", list(map(list, patches.items()))] if patches else None
    rest: list[Any] = [] if given == was_given else [sorted(given)]
    return ["fields", patches, *rest] if patches or rest else None


def _diff_times(times: list[Any], base: list[Any]) -> list[Any] | None:
    """Return the patches of the items if each is a time that loses only its ``ZoneInfo``. This halves their cost."""
    zones = [it.tzinfo.key if type(it) is datetime and type(it.tzinfo) is ZoneInfo else None for it in times]
    if not all(zones) or times != base or times[0].tzinfo is base[0].tzinfo:
        return None
    texts = [text.replace("Z", "+00:00") for text in msgspec.to_builtins(times)]  # As ``isoformat`` writes them.
    return [[at, ["prefer", ["datetime", texts[at], zones[at], it.fold]]] for at, it in enumerate(times)]


def restore_given(patch: Any, base: Any) -> bool:
    """Apply *patch* in place if it only says which fields were set. Return False at the first part that does more."""
    action, content = patch[0], patch[1]
    if action == "items" and type(base) is list:
        indexes = range(len(base))
        return all(index in indexes and restore_given(each, base[index]) for index, each in content)
    if action != "fields" or (layout := layout_of(type(base))) is None:
        return False
    for name, each in content.items():
        if not layout.was_encoded(base, name) or not restore_given(each, getattr(base, name)):
            return False
    if len(patch) > 2:
        layout.set_given(base, patch[2], True)
    return True


def check_container(value: Any) -> None:
    """Raise ``Unstorable`` if *value* is a container that holds more than its items show, such as form data."""
    if (kind := type(value)) in _SIMPLE or kind in (dict, list, tuple):
        return
    advice = None
    method = next((name for name in ("getlist", "getall") if hasattr(kind, name)), None)
    if method is not None and isinstance(value, Mapping):
        if any(len(getattr(value, method)(key)) > 1 for key in value):
            lists = "dict(value.lists())" if hasattr(kind, "lists") else f"{{k: value.{method}(k) for k in value}}"
            advice = f"values of a repeated key: pass {lists}"
    elif isinstance(value, getattr(sys.modules.get("http.cookies"), "Morsel", ())):
        advice = "the cookie's value: pass its .value"
    elif isinstance(value, dict | frozendict) and not _is_equal(value, dict(value.items())):
        advice = "what its items do not show: convert it to a dict"
    if advice is not None:
        raise Unstorable(f"a {kind.__name__} would lose {advice}")


def essential(patch: Any) -> Any:
    """Return *patch* without the parts that ``==`` overlooks, such as a time zone. Return None if nothing is left."""
    if patch is None or patch[0] == "prefer":
        return None
    action, content, *rest = patch
    if action == "replace":
        return patch
    pairs = [[label, essential(each)] for label, each in (content.items() if action == "fields" else content)]
    if not (pairs := [pair for pair in pairs if pair[1] is not None]):
        return None
    return [action, dict(pairs)] if action == "fields" else [action, pairs, *rest]


def at(step: str, label: object, function: Callable[..., Any], *args: object) -> Any:
    """Call *function* for a part of a value. If that fails, add *step*, formatted with *label*, to the error's path."""
    try:
        return function(*args)
    except Unstorable as error:
        raise error.within(step.format(label)) from None


def to_scalar(value: Any) -> Any:
    """Return an instance of a subclass of str, int or float as the equal built-in, and any other *value* as it is."""
    if isinstance(value, Enum | bool):
        return value
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int):
        return int.__int__(value)
    return float.__float__(value) if isinstance(value, float) else value


def from_text(kind: Any, text: str) -> Any:
    """Return *text* as a *kind*, which is one of the ``TEXT_TYPES``."""
    if kind is Fraction and "e" in text.lower():  # 1e999999999 would take hours.
        raise ValueError("expected a fraction without an exponent")
    return kind(text)


class Patcher:
    """Makes or applies the patch of one value that is declared as a *kind*.

    Args:
        is_lenient: whether the reader chooses the type, and so may keep the base if it lacks a class.
        unknown_class: what a reader does if it lacks a class. It keeps the "base", keeps only a base that is JSON
            "data" and so has lost no field, keeps the base only where the patch says "prefer", or can "refuse".
        is_editable: whether someone may have edited the text of the base; see ``Layout.set_given``.
        keeps_defaults: whether the form of a record holds the hidden fields that the reader would restore by itself.

    Attributes:
        hidden_fields: the classes and names of the excluded and private fields that ``diff`` has put into a patch.
        lost_fields: the excluded fields without a default that ``diff`` has omitted, because it cannot store them.
        has_missed_item: whether ``apply`` has skipped an item that the base lacks, or a time that has changed.
    """

    def __init__(
        self,
        kind: Any,
        is_lenient: bool = False,
        unknown_class: Literal["base", "data", "prefer", "refuse"] = "prefer",
        is_editable: bool = False,
        keeps_defaults: bool = True,
    ) -> None:
        self.kind: Final = kind
        self.classes: Final = Classes(kind)
        self.hidden_fields: Final[list[tuple[type, str]]] = []
        self.lost_fields: Final[list[tuple[type, str]]] = []
        self.has_missed_item = False
        self._is_editable: Final = is_editable
        self._is_lenient: Final = is_lenient
        self._keeps_defaults: Final = keeps_defaults
        self._unknown_class: Final = unknown_class
        self._enclosing: Final[set[int]] = set()  # The ids of the records around the current part.
        self._is_in_hidden_field = False

    # ------------------------------------------------------------------ writing

    def diff(self, value: Any, base: Any) -> Any:
        """Return the patch that turns *base* into *value*, or None if they are the same. Raises ``Unstorable``."""
        if value is base or (type(value) is type(base) and type(value) in _SIMPLE and value == base):
            return None
        count = len(self.hidden_fields)
        if (patch := self._diff(value, base)) is None:
            del self.hidden_fields[count:]  # Their forms were only compared.
        return patch

    def _diff(self, value: Any, base: Any) -> Any:
        kind = type(value)
        if (layout := layout_of(kind)) is not None:
            if is_same_class(kind, type(base)):
                return self._within(value, self._diff_fields, layout, base)
        elif (items := self._diff_items(value, base)) is not None:
            return ["items", items] if items else None
        try:
            form = self._form(value)
        except Unstorable:
            if _is_equal(value, base):
                return None
            raise
        if isinstance(value, type(base)):
            with suppress(Unstorable):
                if json.dumps(form, ensure_ascii=False) == json.dumps(self._form(base), ensure_ascii=False):
                    return None
        return ["prefer" if self._is_lenient or _is_equal(value, base) else "replace", form]

    def refuse_loss(self, patch: Any, base: Any, problem: str) -> None:
        """Raise ``Unstorable`` with *problem* and the path of a part of *base* that is unequal without *patch*."""
        match essential(patch):
            case ["fields", patches] if layout := layout_of(type(base)):
                for name, each in patches.items():
                    at(".{}", name, self.refuse_loss, each, layout.fields(base).get(name), problem)
            case ["items", pairs, *_]:
                for form, each in pairs:
                    at("[{!r:.50}]", key := self._value(form), self.refuse_loss, each, base[key], problem)
            case ["replace", ["datetime", text, str(), _]] if base == datetime.fromisoformat(text):
                pass  # The same instant. For ``==``, a time in a repeated hour differs from all times in other zones.
            case ["replace", *_]:
                raise Unstorable(problem)

    def _within(self, record: Any, function: Callable[..., Any], *args: object) -> Any:
        if id(record) in self._enclosing:
            raise RecursionError("it contains itself")
        self._enclosing.add(id(record))
        try:
            return function(record, *args)
        finally:
            self._enclosing.remove(id(record))

    def _field(self, name: str, is_visible: bool, function: Callable[..., Any], *args: object) -> Any:
        """Like ``at``, but return ``_OMITTED`` for a hidden field that cannot be stored whole, such as a client."""
        if is_visible or self._is_in_hidden_field:
            return at(".{}", name, function, *args)
        self._is_in_hidden_field = True
        try:
            return function(*args)
        except Exception:
            return _OMITTED
        finally:
            self._is_in_hidden_field = False

    def _diff_fields(self, record: Any, layout: Layout, base: Any) -> Any:
        patches, old, given = {}, layout.fields(base), layout.given(record)
        for name, value in layout.fields(record).items():
            other = old.get(name, _OMITTED)
            if type(value) is type(other) and type(value) in _SCALARS and value == other:
                continue
            if (patch := self._field(name, layout.was_encoded(base, name), self.diff, value, other)) is _OMITTED:
                given = given and given - {name}
            elif patch is not None:
                patches[name] = patch
                was_dropped = name in (given or ()) and not layout.was_encoded(base, name)
                if name not in layout.visible or (was_dropped and has_data(value)):
                    self.hidden_fields.append((layout.kind, name))
        if given != layout.given(base):
            return ["fields", patches, sorted(given)]
        return ["fields", patches] if patches else None

    def _diff_items(self, value: Any, base: Any) -> list[Any] | None:
        """Return the patches of the items, or None if the two are not containers of the same shape."""
        kind = type(base)
        if not (kind is list or kind is tuple or isinstance(base, dict | frozendict)):
            return None
        if not isinstance(value, kind) or len(value) != len(base):
            return None
        check_container(value)
        keys: Any = range(len(base))
        if isinstance(base, dict | frozendict):
            keys = list(value)
            if (kind is dict and type(value) in (OrderedDict, Counter)) or keys != list(base):
                return None
            if at("{}", ".keys()", self.diff, keys, list(base)) is not None:
                return None
        patches = [(key, at("[{!r:.50}]", key, self.diff, value[key], base[key])) for key in keys]
        return [[self._form(key), patch] for key, patch in patches if patch is not None]

    def _form(self, value: Any) -> Any:  # noqa: PLR0911  # one for each kind of value
        if (kind := type(value)) in _SCALARS:
            return value
        if isinstance(value, Enum):
            if isinstance(value, int | float | str) and value == value.value:
                return ["constant", class_name(kind), self._form(value.value)]
            return ["enum", self._name(kind), self._form(value.value)]
        if (layout := layout_of(kind)) is not None:
            return self._within(value, self._record_form, layout)
        if is_url(kind):
            return ["url", self._name(kind), str(value)]
        check_container(value)
        # An instance of a subclass becomes an equal one of its base class. A hidden field is omitted instead, so that a
        # default such as a ``defaultdict`` keeps its behavior.
        for each in (kind,) if self._is_in_hidden_field and not isinstance(value, Path) else kind.__mro__:
            if each in _SCALARS:
                return to_scalar(value)
            if (form := self._container_form(value, each)) is not None:
                return form
            if (form := _leaf_form(value, each)) is not None and (each is kind or _leaf_value(form) == value):
                return form
        if hasattr(value, "get_secret_value"):
            raise Unstorable(f"pydantic masks a {kind.__name__}, which would lose it: give its field a serializer")
        raise Unstorable(
            f'an instance of {kind.__name__} would not arrive equal: pass its data instead, or use codec="pickle"'
        )

    def _container_form(self, value: Any, kind: type) -> Any:
        if _DICTS.get(tag := kind.__name__) is kind:
            keys = [at("{}", ".keys()", self._form, key) for key in value]
            return [tag, keys, [at("[{!r:.50}]", key, self._form, item) for key, item in value.items()]]
        if _COLLECTIONS.get(tag) is not kind:
            return None
        items = [at("[{}]", index, self._form, item) for index, item in enumerate(value)]
        if kind is deque:
            return [tag, items, value.maxlen]
        return [tag, sorted(items, key=json.dumps) if kind in (set, frozenset) else items]

    def _record_form(self, record: Any, layout: Layout) -> Any:
        if not is_model(layout.kind) or not self.classes.is_declared(layout.kind):
            return self._fields_form(record, layout)
        # Only pydantic can convert a field with its own serializer. But a lenient reader may not declare the model.
        if self._is_lenient:
            with suppress(Unstorable):
                return self._fields_form(record, layout)
        name = self._name(layout.kind)
        try:
            base = load_model(self.classes.find(name), data := dump_model(record))
        except Exception:
            return self._fields_form(record, layout)
        return ["model", name, data, self._diff_fields(record, layout, base)]

    def _fields_form(self, record: Any, layout: Layout) -> Any:
        tag, name = "namedtuple", class_name(layout.kind)
        if not isinstance(record, tuple):
            tag, name = "record", self._name(layout.kind)
        fields, given = layout.fields(record) | layout.derived(record), layout.given(record)
        forms = {key: self._field(key, key in layout.visible, self._form, value) for key, value in fields.items()}
        private = [key for key in fields if key not in layout.visible and (key in layout.names or key[0] == "_")]
        hidden = [key for key in private if forms[key] is not _OMITTED]
        if not self._keeps_defaults and (transformed := find_transformed(record)):
            self.hidden_fields.append((layout.kind, transformed))
        visible = {key: value for key, value in layout.fields(record).items() if key in layout.visible}
        runs_hooks = not self._is_lenient and self.classes.is_declared(layout.kind)
        for key in hidden:
            if self._keeps_defaults:
                self.hidden_fields.extend([(layout.kind, key)] if key in layout.names else [])
            elif forms[key] == self._default_form(layout, visible, key, runs_hooks):
                del forms[key]
            # A reader that may not run the hook needs its result. But a hook can also fetch a secret.
            elif adds_text(fields[key], visible) or not self._is_derived(record, layout, visible, key, forms[key]):
                self.hidden_fields.append((layout.kind, key))
        if is_model(kind := layout.kind) and not self._is_in_hidden_field:
            required = [key for key, it in kind.model_fields.items() if it.is_required()]
            self.lost_fields.extend((kind, key) for key in required if forms.get(key) is _OMITTED)
        form = [tag, name, {key: each for key, each in forms.items() if each is not _OMITTED}]
        return form if given is None else [*form, sorted(key for key in given if forms.get(key) is not _OMITTED)]

    def _default_form(self, layout: Layout, visible: dict[str, Any], name: str, runs_hooks: bool) -> Any:
        """Return the form of the hidden field *name* in a record that is built from its *visible* fields."""
        try:
            record = layout.build(copy.deepcopy(visible) if runs_hooks else visible, None, runs_hooks)
            return self._field(name, False, self._form, (layout.fields(record) | layout.derived(record))[name])
        except Exception:  # The field has no default, or a hook needs a hidden field.
            return _OMITTED

    def _is_derived(self, record: Any, layout: Layout, visible: dict[str, Any], name: str, form: Any) -> bool:
        """Return whether a hook or a validator gives the hidden field *name* that *form*, from the *visible* fields."""
        if name not in layout.names or form == self._default_form(layout, visible, name, True):
            return True
        with suppress(Exception):
            return bool(form == self._form(getattr(load_model(layout.kind, dump_model(record)), name)))
        return False

    def _name(self, kind: type) -> str:
        name = class_name(kind)
        if not self._is_lenient and not is_same_class(kind, self.classes.find(name)):
            raise Unstorable(f"two classes have the name {kind.__qualname__}: rename one")
        return name

    # ------------------------------------------------------------------ reading

    def apply(self, patch: Any, base: Any) -> Any:
        """Reverse ``diff``. If the declaration has changed since, skip the parts that *base* no longer has.

        A damaged patch can raise any ``Exception``.
        """
        if patch is None:
            return base
        action, content, *given = patch
        if action == "fields":
            return self._apply_fields(content, base, *given)
        if action == "items":
            return self._apply_items(content, base)
        if action not in ("prefer", "replace"):
            raise Unstorable(f"the stored action {action!r:.50} is unknown: upgrade huton")
        try:
            value = self._value(content)
        except Unstorable as error:
            if base is not _OMITTED and self._may_keep(base, action, error):
                return base
            raise
        if action == "prefer" and type(value) is datetime and not self._is_lenient:
            # It was equal to its base, unless the declaration or the text has changed. ``edits`` handles editable text.
            is_stale = type(base) is str if self._is_editable else base != datetime.fromisoformat(content[1])
            self.has_missed_item |= is_stale
            return base if is_stale else value
        return value

    def _may_keep(self, base: Any, action: str, error: Unstorable) -> bool:
        if action == "prefer":
            return self._unknown_class != "refuse"
        return isinstance(error, UnknownClass) and (
            self._unknown_class == "base" or (self._unknown_class == "data" and not is_record(type(base)))
        )

    def _apply_fields(self, patches: Mapping[str, Any], base: Any, given: Any = None) -> Any:
        if (layout := layout_of(type(base))) is None:
            return base
        old, new = layout.fields(base) if patches else {}, {}
        for name, patch in patches.items():
            if name in layout.names:
                value = self._field(name, layout.was_encoded(base, name), self.apply, patch, old.get(name, _OMITTED))
                if value is not _OMITTED:
                    new[name] = value
        record = layout.replace(base, new)
        if given is not None:
            layout.set_given(record, given, self._is_editable)
        return record

    def _apply_items(self, pairs: list[Any], base: Any) -> Any:
        if type(base) not in (list, tuple) and not isinstance(base, dict | frozendict):
            return base
        if isinstance(base, frozendict):
            return frozendict(self._apply_items(pairs, dict(base)))
        items = copy.copy(base) if isinstance(base, dict) else dict(enumerate(base))
        for key, patch in {self._value(form): patch for form, patch in pairs}.items():  # Each item is copied once.
            if key in items:
                items[key] = at("[{!r:.50}]", key, self.apply, patch, items[key])
            else:
                self.has_missed_item = True
        return items if isinstance(base, dict) else type(base)(items.values())

    def _value(self, form: Any) -> Any:  # noqa: PLR0911  # one for each tag
        """Reverse ``_form``."""
        if not isinstance(form, list):
            return form
        match form:
            case ["enum", name, value]:
                return self._member(name, self._value(value))
            case ["constant", name, value]:  # A member of an enum that is equal to its value.
                with suppress(Unstorable):
                    return self._member(name, value)
                return value
            case ["url", name, text]:
                return self._find(name, is_url)(text)
            case ["model", name, data, patch]:
                kind = self._find(name, lambda kind: is_model(kind) and self.classes.is_declared(kind))
                return self.apply(patch, load_model(kind, data))
            case ["record", name, fields, *given]:
                return self._record(self._find(name, is_record), fields, *given)
            case ["namedtuple", name, fields]:
                try:
                    kind = self._find(name, lambda kind: is_record(kind) and issubclass(kind, tuple))
                except Unstorable:
                    return tuple(map(self._value, fields.values()))
                return self._record(kind, fields)
            case [tag, keys, items] if tag in _DICTS:
                pairs = zip([at("{}", ".keys()", self._value, key) for key in keys], items, strict=True)
                return _DICTS[tag]({key: at("[{!r:.50}]", key, self._value, item) for key, item in pairs})
            case [tag, items, *maxlen] if tag in _COLLECTIONS:
                return _COLLECTIONS[tag](
                    [at("[{}]", index, self._value, it) for index, it in enumerate(items)], *maxlen
                )
        return _leaf_value(form)

    def _member(self, name: str, value: Any) -> Any:
        kind = self._find(name, lambda kind: issubclass(kind, Enum))
        if self.classes.is_declared(kind) or (issubclass(kind, Flag) and type(value) is int):
            return kind(value)
        for member in kind:  # Calling the class would pass the value to its ``_missing_``.
            if member.value == value:
                return member
        raise Unstorable(f"{kind.__name__} has no member with the stored value: add it again")

    def _record(self, kind: Any, forms: Mapping[str, Any], given: Any = None) -> Any:
        layout = layout_of(kind)
        assert layout is not None
        values = {name: self._field(name, name in layout.visible, self._value, form) for name, form in forms.items()}
        fields = {name: value for name, value in values.items() if value is not _OMITTED}
        return layout.build(fields, given, self.classes.is_declared(kind))

    def _find(self, name: str, is_expected: Callable[[type], bool]) -> Any:
        if not is_expected(kind := self.classes.find(name)):
            raise Unstorable(f"cannot restore the class {name}: name it in the annotation")
        return kind


def _leaf_form(value: Any, kind: type) -> list[Any] | None:
    tag = kind.__name__
    if TEXT_TYPES.get(tag) is kind:
        return [tag, str(value)]
    if _BINARY.get(tag) is kind:
        return [tag, base64.b64encode(value).decode()]
    if _TIMES.get(tag) is kind:  # Any other kind of time zone becomes its offset.
        return [tag, value.isoformat(), value.tzinfo.key if isinstance(value.tzinfo, ZoneInfo) else None, value.fold]
    if kind is date:
        return [tag, date.isoformat(value)]
    if kind is timedelta:
        return [tag, value.days, value.seconds, value.microseconds]
    return ["unset"] if value is msgspec.UNSET else None


def _leaf_value(form: list[Any]) -> Any:
    match form:
        case [tag, str(text)] if tag in TEXT_TYPES:
            return from_text(TEXT_TYPES[tag], text)
        case [tag, text] if tag in _BINARY:
            return _BINARY[tag](base64.b64decode(text))
        case [tag, text, zone, fold] if tag in _TIMES:
            moment = _TIMES[tag].fromisoformat(text).replace(fold=fold)
            try:
                return moment if zone is None else moment.replace(tzinfo=ZoneInfo(zone))
            except KeyError:
                raise Unstorable(f"the time zone {zone} is unknown: install tzdata") from None
        case ["date", text]:
            return date.fromisoformat(text)
        case ["timedelta", *parts]:
            return timedelta(*parts)
        case ["unset"]:
            return msgspec.UNSET
    raise Unstorable(f"the stored type {form[0]!r:.50} is unknown: upgrade huton")


def _is_equal(value: Any, base: Any) -> bool:
    """Return whether the two are equal. If their class cannot tell, trust the serializer that has restored *base*."""
    kind: Any = type(value)
    if kind is msgspec.Raw:  # It stands for its content.
        for module in (msgspec.json, msgspec.msgpack):
            with suppress(msgspec.DecodeError):
                if module.decode(value) == base:
                    return True
    if (
        (is_same_kind := kind is type(base))
        and cast("object", kind.__eq__) is object.__eq__
        and not isinstance(value, Enum)
    ):
        return base is not _OMITTED
    try:
        return bool(value == base)
    except Exception:  # An array compares its elements.
        return is_same_kind
