"""Finds the fields that a value's class keeps out of its encoding, which may hold secrets.

A field is *redacted* if it holds a scalar that is neither in what pydantic writes for it, nor in what pydantic reads
back. So another format or order hides nothing. Where huton would store the attribute itself, its words must
also be in what pydantic writes. For excluded and private fields, see also ``Layout.visible``.

msgspec encodes a pydantic dataclass like any other, and stored values depend on that: pydantic writes bytes
differently, for example. So for a plain codec the value changes, and its encoding stays. An excluded field becomes its
default instead of being omitted, because msgspec would decode an omitted field as pydantic's ``FieldInfo``. A redacted
string becomes its mask if that consists of asterisks. Any other text of a serializer may be meant to be read back.
"""

from __future__ import annotations

import dataclasses
import json
import math
import operator
import re
import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta  # noqa: TID251  # reads no clock
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from typing import Any, Final, get_args, get_origin

import attrs
import msgspec
from typing_extensions import is_typeddict

from huton._api.values.classes import (
    CLASSES_MAX,
    EXTRA,
    HiddenField,
    field_types,
    is_record,
    is_same_class,
    layout_of,
)
from huton._api.values.pydantic_models import dump_model, is_model, is_pydantic_dataclass, overrides_dump
from huton._api.values.type_parts import is_transparent, parts_of
from huton._util.system.annotations import attribute_types

Field = tuple[type, str]
"""A class, and the name of one of its fields."""

_SCALARS: Final = frozenset([type(None), bool, int, float, str, bytes])
_DATA_MODULES: Final = (
    *("builtins", "collections", "datetime", "decimal", "fractions", "ipaddress", "pathlib", "pydantic.networks"),
    *("types", "typing", "uuid", "zoneinfo"),
)
_ABSENT: Final = object()
_attribute_types: Final[Any] = lru_cache(CLASSES_MAX)(attribute_types)
_is_transparent: Final[Any] = lru_cache(CLASSES_MAX)(is_transparent)

# Any, throughout this module: the application's values and type expressions, and pydantic's core schemas.


def refusal(
    field: Field, format_name: str, *, is_plain: bool = False, is_needed: bool = False, is_lost: bool = False
) -> HiddenField:
    """Return the error of the default or the plain codec for "json" or "msgpack", which would store *field*.

    If a reader fails without the field, it *is_needed*, and a plain codec is no remedy. If an exact codec would omit it
    all the same, it *is_lost*.
    """
    name, keep = f"{field[0].__name__}.{field[1]}", f'codec="exact-{format_name}" to keep it'
    if is_lost:
        return HiddenField(f'the excluded field {name} cannot be stored: give it a default, or pass codec="pickle"')
    if is_plain:
        advice = f"exclude it with an empty default, make its class a BaseModel, or pass {keep}"
        if is_model(field[0]):
            advice = f"create the model with its declared type arguments, or pass {keep}"
        return HiddenField(f"a plain codec cannot omit or redact the field {name}: {advice}")
    advice = f'pass codec="plain-{format_name}" to omit it, or {keep}'
    if is_needed or field[1] in _required_fields(field[0]) or field[1] in _declared_fields(field[0], True):
        advice = f"a plain codec cannot omit it, so pass {keep}"
    return HiddenField(f"the field {name} is excluded, private or redacted, and may hold a secret: {advice}")


def raises(function: Callable[..., object], *arguments: object) -> bool:
    """Return whether the call fails. A refusal advises a plain codec only after it has tried one."""
    try:
        function(*arguments)
    except Exception:
        return True
    return False


def redact(value: Any, kind: Any, format_name: str | None) -> Any:
    """Return *value*, a *kind*, or a copy without the data that pydantic would exclude or mask in its dataclasses.

    Raises:
        HiddenField: such data remains, and there is a *format_name* for the ``refusal``.
    """
    if find_redacted(value, kind) is None:
        return value
    value = _redact(value, False)
    if format_name and (field := find_redacted(value, kind)):
        raise refusal(field, format_name, is_plain=True)
    return value


def find_redacted(value: Any, kind: Any = Any, *, in_models: bool = False, required: bool = False) -> Field | None:
    """Return a field in *value*, a *kind*, that pydantic would redact, or would exclude although msgspec writes it.

    With *required*, prefer an excluded field of a model that has no default.
    """
    if "pydantic.dataclasses" not in sys.modules and not (
        "pydantic.main" in sys.modules and (in_models or may_redact(kind))
    ):
        return None
    own: Any
    parts, seen, checks = [(value, kind, False)], set(), []
    for part, declared, is_in_pydantic in parts:
        if (own := type(part)) in _SCALARS or (key := (id(part), is_in_pydantic)) in seen:
            continue
        seen.add(key)
        if (layout := layout_of(own)) is None or isinstance(part, Enum):
            parts += [(item, declared, is_in_pydantic) for item in items_of(part) if type(item) not in _SCALARS]
        elif required and is_model(own) and (names := _required_fields(own)):
            return own, names[0]
        elif in_models or not is_model(own):
            if applies := is_in_pydantic or is_model(own) or is_pydantic_dataclass(own):
                checks += [(part, each) for each in (*_declarations(own, declared, exactly=True), own)]
            fields = [pair for pair in layout.fields(part).items() if type(pair[1]) not in _SCALARS]
            parts += [(it, _field_type(own, name, declared), applies) for name, it in fields if name in layout.visible]
        elif own.__pydantic_generic_metadata__["parameters"]:  # A Page is written without the arguments of Page[X].
            checks += [(part, each) for each in _declarations(own, declared, exactly=True)]
    for part, declared in reversed(checks):  # The innermost field is the best one to name.
        own, rules = type(part), call_cached(_rules_of, declared)
        if name := next(rules.hidden_fields(part, in_models), None) if rules else _field_with_options(own):
            return own, name
    return None


def _required_fields(kind: Any) -> list[str]:
    if attrs.has(kind):
        return [it.name for it in attrs.fields(kind) if it.name[0] == "_" and it.init and it.default is attrs.NOTHING]
    return [name for name, it in kind.model_fields.items() if it.exclude and it.is_required()] if is_model(kind) else []


def reveal_model(value: Any) -> object:
    """Like ``dump_model``, but write the hidden fields that a reader may need as they are."""
    kind: Any = type(value)
    if not is_model(kind):
        return sys.modules["pydantic_core"].to_jsonable_python(value)
    layout, rules = layout_of(kind), _rules_of(kind)
    assert layout is not None
    hidden = {*_required_fields(kind), *(rules.hidden_fields(value, True) if rules else ())}
    texts: Any = dump_model(value)
    for name, item in layout.fields(value).items():
        if name in hidden or (name in layout.visible and find_redacted(item, in_models=True, required=True)):
            is_wrapped = name not in layout.visible and hasattr(item, "get_secret_value")
            text = json.loads(
                msgspec.json.encode(item.get_secret_value() if is_wrapped else item, enc_hook=reveal_model)
            )
            texts = (
                text
                if name == "root" and kind.__pydantic_root_model__
                else texts | (text if name == EXTRA else {name: text})
            )
    return texts


def adds_text(value: Any, known: Any) -> bool:
    """Return whether *value* has a word that *known* lacks. Only a string of digits counts, not a number or a time."""
    own = [it for it in _scalars(value, Any) if not isinstance(it, int | float | Decimal | date | time | timedelta)]
    return not words_of(own) <= words_of(known)


def words_of(value: Any) -> set[str]:
    """Return the words and numbers in *value*, in lower case."""
    return set(re.findall(r"[^\W_]+", " ".join(map(str, _scalars(value, Any))).lower()))


def find_declared(kind: Any, *, is_plain: bool) -> Field | None:
    """Return a field of the type *kind* for which the codec refuses any value that has data in it.

    Only a value shows whether a serializer redacts it, or whether a hook derives a private attribute from other fields.
    """
    for each in filter(is_record, parts_of(kind, in_records=True)):
        if names := _declared_fields(each, is_plain):
            return each, names[0]
    return None


def may_redact(kind: Any) -> bool:
    """Return False only if a value needs no search, as long as it has the same classes as its decoded copy."""
    return not call_cached(_is_transparent, kind)


def has_rules(kind: Any) -> bool:
    """Return whether pydantic may exclude or redact a field of the model or dataclass *kind*."""
    rules = _rules_of(kind)
    return (
        rules is None or not rules.is_empty or (is_model(kind) and any(it.exclude for it in kind.model_fields.values()))
    )


def hidden_names(model: Any) -> list[str]:
    """Return the fields that the class of *model* excludes or redacts."""
    kind: Any = type(model)
    layout, rules = layout_of(kind), _rules_of(kind)
    assert layout is not None
    excluded = [name for name in layout.fields(model) if name not in layout.visible]
    return [*excluded, *(rules.hidden_fields(model, True) if rules else ())]


def find_transformed(record: Any) -> str | None:
    """Return a field of *record* with text that pydantic does not write, although it may read it back."""
    kind: Any = type(record)
    rules = _rules_of(kind) if is_model(kind) or is_pydantic_dataclass(kind) else None
    return next(rules.transformed_fields(record), None) if rules else None


@lru_cache(CLASSES_MAX)
def _declared_fields(kind: Any, is_plain: bool) -> list[str]:
    if is_pydantic_dataclass(kind):
        rules = _rules_of(kind)
        return rules.always_excluded(is_plain) if rules else []
    layout = layout_of(kind)
    assert layout is not None
    if is_plain or not (hidden := [name for name in layout.names if name not in layout.visible]):
        return []
    if is_model(kind):
        has_hook = kind.__pydantic_decorators__.model_validators or kind.model_post_init.__name__ == "model_post_init"
    else:
        has_hook = hasattr(kind, "__attrs_post_init__")
    private = getattr(kind, "__private_attributes__", {})  # Without an annotation, the default shows the type.
    types = {name: type(it.default) for name, it in private.items() if type(it.default) in _SCALARS} | {
        **attribute_types(kind),
        **field_types(kind),
    }
    return [name for name in hidden if not (has_hook and name[0] == "_") and _is_data(types.get(name))]


def _is_data(kind: Any) -> bool:
    """Return whether a patch can hold a *kind*. It omits a hidden field with a ``SecretStr`` or a lock, for example."""
    classes = [each for each in parts_of(kind, in_records=True) if isinstance(each, type)]
    is_known = kind is not None and any(
        each.__module__ not in ("types", "typing") for each in {*classes} - {type(None)}
    )
    return is_known and all(
        it.__module__.removesuffix("._local") in _DATA_MODULES
        or is_record(it)
        or is_typeddict(it)
        or issubclass(it, Enum)
        for it in classes
    )


def _redact(value: Any, is_in_pydantic: bool) -> Any:
    """Inside one of its dataclasses, pydantic also applies its options to a standard dataclass."""
    kind: Any = type(value)
    if kind in _SCALARS or isinstance(value, Enum) or is_model(kind):
        return value
    if (layout := layout_of(kind)) is not None:
        fields, changes = layout.fields(value), {}
        is_in_pydantic = is_in_pydantic or is_pydantic_dataclass(kind)
        if is_in_pydantic and (rules := _rules_of(layout.kind)) is not None:
            changes = dict(rules.replacements(value))
        for name, item in fields.items():
            if (redacted := _redact(changes.get(name, item), is_in_pydantic)) is not item:
                changes[name] = redacted
        return layout.replace(value, changes) if changes else value
    if isinstance(value, dict | frozendict):
        keys, items = list(value), list(value.values())
        new_keys, new_items = _redact(keys, is_in_pydantic), _redact(items, is_in_pydantic)
        if new_keys is keys and new_items is items:
            return value
        return (frozendict if isinstance(value, frozendict) else dict)(zip(new_keys, new_items, strict=True))
    for container in (list, tuple, set, frozenset):
        if isinstance(value, container) and not _SCALARS.issuperset(map(type, value)):
            items = [_redact(item, is_in_pydantic) for item in value]
            return value if all(map(operator.is_, items, value, strict=False)) else container(items)
    return value


class _Rules:
    """The fields of the dataclass or model *kind* that pydantic may exclude, or that have a custom serializer."""

    def __init__(self, kind: Any) -> None:
        self._declared: Final = kind
        self._kind: Final = get_origin(kind) or kind
        self._adapter: Final = sys.modules["pydantic"].TypeAdapter(kind)
        self._definitions: Final = {each["ref"]: each for each in self._adapter.core_schema.get("definitions", ())}
        schema, self._has_serializer = self._adapter.core_schema, overrides_dump(kind)
        while schema["type"] not in ("dataclass-args", "model-fields"):  # Validators wrap the schema.
            self._has_serializer |= _is_custom(schema)
            if schema.get("root_model"):
                schema = {"type": "model-fields", "fields": {"root": {"schema": schema["schema"]}}}
            else:
                schema = self._definitions[schema["schema_ref"]] if "schema_ref" in schema else schema["schema"]
        self._has_serializer |= _is_custom(schema)
        if is_model(kind):  # ``Patcher`` finds the fields that a model always excludes.
            named = {
                **schema["fields"],
                EXTRA: {"schema": [schema.get("extras_schema"), schema.get("extras_keys_schema")]},
            }
            fields = [{**it, "name": name} for name, it in named.items() if not it.get("serialization_exclude")]
        else:
            fields = [field for field in schema["fields"] if not field.get("init_only")]
        self._excludable: Final[dict[str, Any]] = {field["name"]: field for field in fields if _may_exclude(field)}
        # By field that may hide a part: the keys that pydantic may exclude and that its TypedDicts do not require.
        self._optional_keys: Final[dict[str, set[str]]] = {}
        for field in fields:
            parts = list(self._parts(field["schema"]))
            if self._has_serializer or any(_may_exclude(part) or _is_custom(part) for part in parts):
                self._optional_keys[field["name"]] = {
                    key
                    for part in parts
                    if part.get("type") == "typed-dict"
                    for key, item in part["fields"].items()
                    if _may_exclude(item) and not item.get("required", True)
                }

    @property
    def is_empty(self) -> bool:
        return not self._excludable and not self._optional_keys

    def _parts(self, schema: Any) -> Iterator[Any]:
        """Yield the dicts in *schema*. Nested classes of pydantic have their own rules, unless they are generic."""
        parts, definitions = [schema], dict(self._definitions)
        for part in parts:
            if isinstance(part, list | tuple):
                parts += part
            elif isinstance(part, dict):
                yield part
                if part.get("type") == "definition-ref":
                    parts.append(definitions.pop(part["schema_ref"], None))
                elif "generic_origin" in part or not (
                    is_model(part.get("cls")) or is_pydantic_dataclass(part.get("cls"))
                ):
                    parts += part.values()

    def always_excluded(self, is_plain: bool) -> list[str]:
        """Return the excluded fields. If the codec *is_plain*, return only those that it cannot replace."""
        names = [name for name, field in self._excludable.items() if field.get("serialization_exclude")]
        return [name for name in names if not is_plain or not _is_harmless(self._default(name))]

    def hidden_fields(self, record: Any, in_models: bool) -> Iterator[str]:
        """Yield the fields of *record* with data that pydantic would not write."""
        for name in self._excludable:
            if self._is_excluded(name, value := getattr(record, name, None)) and has_data(value):
                is_default = is_equal(value, self._default(name))
                if not is_default or not (is_model(self._kind) or _is_harmless(value)):
                    yield name
        lost: dict[str, list[Any]] = {}
        for name in self._optional_keys:
            if not self._is_excluded(name, value := getattr(record, name, None)):
                scalars = _scalars(value, _field_type(self._kind, name, self._declared), in_models)
                lost[name] = list(map(_spellings, scalars))
        for fields in self._outputs(record, lost):
            for name in lost.keys() & fields.keys():
                shown = {each for scalar in _scalars(fields[name], Any, in_models) for each in _spellings(scalar)}
                lost[name] = list(filter(shown.isdisjoint, lost[name]))
        yield from filter(lost.get, lost)
        if not is_model(self._kind):  # msgspec writes the attributes.
            yield from self.transformed_fields(record)

    def transformed_fields(self, record: Any) -> Iterator[str]:
        """Yield the fields of *record* with words that pydantic does not write, as if it encrypts them."""
        for name in self._optional_keys:
            scalars = _scalars(getattr(record, name, None), _field_type(self._kind, name, self._declared))
            texts = [it for it in scalars if isinstance(it, str)]
            if adds_text(texts, next(self._outputs(record, {name: texts}), texts)):
                yield name

    def _outputs(self, record: Any, lost: dict[str, Any]) -> Iterator[dict[str, Any]]:
        """Yield what pydantic writes for fields, and what it reads back, for as long as any field has *lost* data."""
        layout, names = layout_of(self._kind), {"by_alias": False, "by_name": True}
        assert layout is not None
        with suppress(Exception):  # The application's serializers and validators can raise anything.
            if any(lost.values()):
                text = self._adapter.dump_json(record, by_alias=False, round_trip=True, warnings=False)
                if overrides_dump(self._kind):
                    text = json.dumps(dump_model(record))
                yield layout.texts(json.loads(text))
                if any(lost.values()):
                    yield layout.fields(self._adapter.validate_json(text, **names))
            return
        for name in filter(lost.get, lost):  # One field can fail alone, for example with binary data.
            yield (dumped := {name: self._dumped(record, name)})
            with suppress(Exception):
                read = self._adapter.validate_python(layout.fields(record) | dumped, **names)
                yield {name: getattr(read, name)}

    def replacements(self, record: Any) -> Iterator[tuple[str, Any]]:
        """Yield the fields of *record* that may hide data, with the values to store."""
        for name in self._excludable | self._optional_keys:
            if self._is_excluded(name, value := getattr(record, name, None)):
                yield name, value if (default := self._default(name)) is _ABSENT else default
            elif name in self._optional_keys and not self._has_serializer:
                yield name, _apply_masks(value, self._dumped(record, name), self._optional_keys[name])

    def _is_excluded(self, name: str, value: Any) -> bool:
        field = self._excludable.get(name)
        return bool(field and (field.get("serialization_exclude") or field["serialization_exclude_if"](value)))

    def _default(self, name: str) -> Any:
        """Return the default that can take the place of the excluded field *name*, or ``_ABSENT``."""
        schema = self._excludable[name]["schema"]
        if "default" in schema and (schema["default"] is not None or _accepts_none(self._kind, name)):
            return schema["default"]
        # A factory could supply a secret, for example from the environment.
        if "default_factory" in schema and not schema.get("default_factory_takes_data"):
            default = schema["default_factory"]()
            if not default:
                return default
        return _ABSENT

    def _dumped(self, record: Any, name: str) -> Any:
        """Return the JSON types that pydantic writes for a field, or ``_ABSENT``."""
        options = {"mode": "json", "by_alias": False, "round_trip": True, "warnings": False}
        with suppress(Exception):
            return self._adapter.dump_python(record, include={name}, **options)[name]
        return _ABSENT


def _is_harmless(default: Any) -> bool:
    """Return whether msgspec may write the *default* of an excluded field. A text may come from the environment."""
    return default is not _ABSENT and (isinstance(default, Enum) or not default or not adds_text(default, None))


def call_cached(function: Any, kind: Any) -> Any:
    """Call a *function* with an ``lru_cache``."""
    try:
        return function(kind)
    except TypeError:  # A type argument is not hashable.
        return function.__wrapped__(kind)


@lru_cache(CLASSES_MAX)
def _rules_of(kind: Any) -> _Rules | None:
    try:
        return _Rules(kind) if is_model(kind) or dataclasses.is_dataclass(get_origin(kind) or kind) else None
    except Exception:  # A standard dataclass can have types that only msgspec supports.
        return None


@lru_cache(CLASSES_MAX)
def _field_with_options(kind: Any) -> str | None:
    """Return a field that may be hidden, if *kind* is a dataclass that has no ``_Rules``."""
    for field in dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ():
        options = [field.default, field_types(kind).get(field.name)]
        for each in options:
            options += get_args(each)
        if any(type(it).__module__ in ("pydantic.fields", "pydantic.functional_serializers") for it in options):
            return field.name
    return None


def items_of(value: Any) -> Any:
    """Return the parts of a container or an enum. Any other *value* has none."""
    if isinstance(value, Enum):
        return [value.value]
    if isinstance(value, dict | frozendict):
        return [*value, *value.values()]
    return value if isinstance(value, list | tuple | set | frozenset | deque) else ()


def _field_type(kind: type, name: str, declared: Any) -> Any:
    """Return the annotation of a field. That of a generic class also needs the arguments that were *declared*."""
    own = (_attribute_types(kind) if name == EXTRA else field_types(kind)).get(name, Any)
    return (own, declared) if getattr(kind, "__parameters__", ()) else own


def _declarations(kind: type, declared: Any, *, exactly: bool) -> list[Any]:
    """Return the types in *declared* that are *kind* with type arguments or, unless *exactly*, its base classes."""
    found = []
    for part in parts_of(declared, in_records=False):
        if is_record(origin := get_origin(part) or part) and (
            (part is not kind and is_same_class(kind, origin)) if exactly else issubclass(kind, origin)
        ):
            found.append(part if exactly else origin)
    return found


def _scalars(value: Any, kind: Any, in_models: bool = True) -> list[Any]:
    """Return the storable data in *value*. Like pydantic, skip the fields that a subclass adds to *kind*."""
    parts, seen, found = [(value, kind)], {}, []
    for part, declared in parts:
        if (own := type(part)) in _SCALARS:
            found.append(part)
        elif isinstance(part, Enum):
            parts.append((part.value, Any))
        elif id(part) in seen:
            continue
        elif (layout := layout_of(own)) is not None:
            base = min(_declarations(own, declared, exactly=False), key=own.__mro__.index, default=own)
            fields = layout.fields(part) if in_models or not is_model(own) else layout.texts(dump_model(part))
            names = layout.visible & getattr(layout_of(base), "visible", layout.visible)
            parts += [(it, _field_type(own, name, declared)) for name, it in fields.items() if name in names]
        elif isinstance(part, dict | frozendict):  # A serializer may drop the keys that have no data.
            parts += [(each, declared) for pair in part.items() if has_data(pair[1]) for each in pair]
        elif isinstance(part, list | tuple | set | frozenset | deque):
            parts += [(item, declared) for item in items_of(part)]
        elif any(each.__module__.removesuffix("._local") in _DATA_MODULES for each in own.__mro__[:-1]):
            found.append(part)
        seen[id(part)] = part
    return [it for it in found if not (it is None or it == "" or (type(it) is float and not math.isfinite(it)))]


def _spellings(scalar: Any) -> list[Any]:
    """Return keys of which two scalars share one if they differ only in format, precision, or a time's zone."""
    keys: list[Any] = [scalar if isinstance(scalar, int) else repr(scalar)]
    with suppress(Exception):
        if isinstance(scalar, float | Decimal):
            keys.append(float(f"{float(scalar):.15g}"))
        elif isinstance(scalar, datetime):
            instants = scalar.replace(tzinfo=UTC).timestamp(), scalar.timestamp()
            keys += [("second", whole(each)) for each in instants for whole in (math.floor, round)]
        elif isinstance(scalar, time):
            keys.append(scalar.strftime("%H:%M:%S"))
        keys.append(str(sys.modules["pydantic_core"].to_jsonable_python(scalar, fallback=str)))
    return keys


def has_data(value: Any) -> bool:
    return value is not None and not (type(value) in (str, bytes, list, tuple, dict, frozendict, set) and not value)


def is_equal(value: Any, other: Any) -> bool:
    with suppress(Exception):  # An array compares its elements.
        return bool(value == other)
    return False


def _apply_masks(value: Any, dumped: Any, optional_keys: set[str]) -> Any:
    """Return *value* with the masks that its JSON *dumped* has, and without the *optional_keys* that it lacks."""
    if isinstance(dumped, str):
        return dumped if type(value) is str and set(dumped) == {"*"} else value
    if isinstance(dumped, list) and type(value) in (list, tuple) and len(value) == len(dumped):
        return type(value)(_apply_masks(*pair, optional_keys) for pair in zip(value, dumped, strict=True))
    if isinstance(dumped, dict) and type(value) in (dict, frozendict):
        kept = [key for key in value if key in dumped or key not in optional_keys]
        return type(value)({key: _apply_masks(value[key], dumped.get(key), optional_keys) for key in kept})
    return value


def _accepts_none(kind: type, name: str) -> bool:
    """Return whether msgspec reads None for a field. In pydantic, it can be the default of any field."""
    try:
        msgspec.convert(None, field_types(kind).get(name, Any))
    except msgspec.ValidationError, TypeError:
        return False
    return True


def _may_exclude(schema: Any) -> bool:
    return bool(schema.get("serialization_exclude") or schema.get("serialization_exclude_if"))


def _is_custom(schema: Any) -> bool:
    """Return whether *schema* has a serializer that is not one of pydantic's own."""
    serializer = schema.get("serialization")
    module = getattr(serializer.get("function"), "__module__", "") if isinstance(serializer, dict) else "pydantic"
    return str(module).partition(".")[0] != "pydantic"
