"""The application's *records* (see ``is_record``): their fields, how to build one, and how to find a class by name."""

from __future__ import annotations

import copy
import dataclasses
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from functools import cached_property, lru_cache
from inspect import getattr_static
from pathlib import PurePath
from typing import Any, Final, NoExtraItems, ReadOnly, get_args, get_origin, is_typeddict

import attrs
import msgspec

from huton._api.values.pydantic_models import is_model, resolved_fields
from huton._api.values.waivers import REJECTIONS, waives_validators
from huton._moved import new_name
from huton._util.system.annotations import attribute_types, lazy_type, resolve

EXTRA_ITEMS: Final = "**"
"""The name under which ``field_types`` has the type of the undeclared keys of a ``TypedDict``."""

EXTRA_ITEMS_ADVICE: Final = "a plain codec would drop the extra items of a TypedDict: use the default codec"

CLASSES_MAX: Final = 1024
"""For how many classes the fields are cached. The least recently used one is dropped."""

EXTRA: Final = "__pydantic_extra__"
_HOOKS: Final = ("__post_init__", "__attrs_post_init__")

# Any, throughout this module: the application's values and classes, and type expressions.


def _cached[T](function: Callable[[Any], T]) -> Callable[[Any], T]:
    """Like ``lru_cache``, whose declaration makes mypy doubt that a class is hashable."""
    return lru_cache(CLASSES_MAX)(function)


class Unstorable(TypeError):
    """A part of a value cannot be stored, or restored.

    Attributes:
        path: leads from the value to the part, as in ``[0].name``.
    """

    path = ""

    def within(self, step: str) -> Unstorable:
        """Put *step* in front of the path."""
        self.path = step + self.path
        return self

    def __str__(self) -> str:
        return f"at {self.path}: {self.args[0]}" if self.path else str(self.args[0])


class UnknownClass(Unstorable):
    """This process lacks a class that a patch names."""


class HiddenField(Unstorable):
    """A codec would have to store an excluded, private or redacted field, which may hold a secret."""


def is_record(kind: object) -> bool:
    """Return whether *kind* is a dataclass, an attrs class, a ``Struct``, a named tuple or a pydantic model."""
    return isinstance(kind, type) and layout_of(kind) is not None


@_cached
def layout_of(kind: Any) -> Layout | None:
    """Return the layout of the class *kind*, or None if it is not a record."""
    if is_model(kind):
        return _ModelLayout(kind)
    if dataclasses.is_dataclass(kind):
        return Layout(kind, [field.name for field in dataclasses.fields(kind)])
    if attrs.has(kind):
        names = list(attrs.fields_dict(kind))
        return Layout(kind, names, hidden=[name for name in names if name.startswith("_")])
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return _TupleLayout(kind, kind._fields)
    return _StructLayout(kind, kind.__struct_fields__) if issubclass(kind, msgspec.Struct) else None


class Layout:
    """Reads and writes the fields of the class *kind*. This base class handles dataclasses and attrs classes.

    Attributes:
        names: the fields. Those of a model include its private attributes, and one for all of its extra fields.
        visible: the fields that the plain encoding contains. The others are *hidden*.
    """

    def __init__(self, kind: Any, names: Any, hidden: Any = ()) -> None:
        self.kind: Final = kind
        self.names: Final[tuple[str, ...]] = tuple(names)
        self.visible: Final = frozenset(names).difference(hidden)

    def fields(self, record: Any) -> dict[str, Any]:
        """Return the fields that have a value."""
        return {name: getattr(record, name) for name in self.names if hasattr(record, name)}

    def texts(self, text: Any) -> dict[str, Any]:
        """Split the JSON types *text* of a record into those of its fields."""
        return self._known(text) if isinstance(text, dict) else {}

    def derived(self, record: Any) -> dict[str, Any]:
        """Return the attributes that ``__post_init__`` may have added to the fields."""
        if not any(hasattr(self.kind, hook) for hook in _HOOKS):
            return {}
        return {name: value for name, value in getattr(record, "__dict__", {}).items() if self._is_derived(name)}

    def _is_derived(self, name: str) -> bool:
        return name not in self.names and not hasattr(self.kind, name)

    def given(self, record: Any) -> Any:
        """Return the names of the fields that were set explicitly, or None if the class does not keep track."""
        return None

    def set_given(self, record: Any, given: Any, is_editable: bool) -> None:
        """Reverse ``given``, in place. If the text *is_editable*, a field that has left its default counts as set."""

    def was_encoded(self, decoded: Any, name: str) -> bool:
        """Return whether the field *name* was in the plain encoding of the record *decoded*."""
        return name in self.visible

    def replace(self, record: Any, fields: Mapping[str, Any], given: Any = None) -> Any:
        """Return a copy of *record* with other *fields*, which must be in ``names``. This runs no validator."""
        return self._assign(copy.copy(record), fields)

    def build(self, fields: Mapping[str, Any], given: Any, is_declared: bool) -> Any:
        """Reverse ``fields``, ``derived`` and ``given``. The class may have lost a field, or gained one with a default.

        Only a class that *is_declared* runs its ``__post_init__``; see ``Classes``.
        """
        # As in msgspec, this bypasses ``__init__``, whose parameters can differ from the fields.
        known = self._known(fields)
        record = self._assign(self.kind.__new__(self.kind), known)
        self._assign(record, dict(self._defaults(record, known)))
        if is_declared:
            for hook in _HOOKS:
                with suppress(*REJECTIONS if waives_validators() else ()):
                    getattr(record, hook, lambda: None)()
        elif hasattr(record, "__dict__"):
            vars(record).update({name: value for name, value in fields.items() if self._is_derived(name)})
        self._require(self.fields(self._assign(record, known)))
        return record

    def _known(self, fields: Mapping[str, Any]) -> dict[str, Any]:
        return {name: fields[name] for name in self.names if name in fields}

    def _require(self, fields: Mapping[str, Any]) -> None:
        if missing := sorted(self.visible.difference(fields)):
            raise Unstorable(f"{self.kind.__name__} lacks the field {missing[0]!r}: give it a default")

    def _assign(self, record: Any, fields: Mapping[str, Any]) -> Any:
        for name, value in fields.items():
            object.__setattr__(record, name, value)
        return record

    def _defaults(self, record: Any, known: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
        field: Any
        for field in attrs.fields(self.kind) if attrs.has(self.kind) else dataclasses.fields(record):
            if field.name in known:
                continue
            if getattr(field, "default_factory", dataclasses.MISSING) is not dataclasses.MISSING:
                yield field.name, field.default_factory()
            elif type(field.default) is attrs.Factory:
                yield field.name, field.default.factory(*[record] if field.default.takes_self else [])
            elif field.default is not dataclasses.MISSING and field.default is not attrs.NOTHING:
                yield field.name, field.default


class _TupleLayout(Layout):
    def texts(self, text: Any) -> dict[str, Any]:
        return dict(zip(self.names, text, strict=False)) if isinstance(text, list) else {}

    def replace(self, record: Any, fields: Mapping[str, Any], given: Any = None) -> Any:
        return self.build(self.fields(record) | dict(fields), None, False)

    def build(self, fields: Mapping[str, Any], given: Any, is_declared: bool) -> Any:
        self._require(known := self._known({**getattr(self.kind, "_field_defaults", {}), **fields}))
        return tuple.__new__(self.kind, known.values())


class _StructLayout(Layout):
    def texts(self, text: Any) -> dict[str, Any]:
        if isinstance(text, list):
            return dict(zip(self.names, text if self.kind.__struct_config__.tag is None else text[1:], strict=False))
        keys = zip(self.names, self.kind.__struct_encode_fields__, strict=True)
        return {name: text[key] for name, key in keys if key in text} if isinstance(text, dict) else {}

    def build(self, fields: Mapping[str, Any], given: Any, is_declared: bool) -> Any:
        return self._assign(self.kind(**self._known(fields)), self._known(fields))

    def _assign(self, record: Any, fields: Mapping[str, Any]) -> Any:
        for name, value in fields.items():
            msgspec.structs.force_setattr(record, name, value)
        return record


class _ModelLayout(Layout):
    def __init__(self, kind: Any) -> None:
        self._declared: Final[Mapping[str, Any]] = resolved_fields(kind)
        self._private: Final[Mapping[str, Any]] = getattr(kind, "__private_attributes__", {})
        hidden = [*self._private, *(name for name, field in self._declared.items() if field.exclude)]
        super().__init__(kind, [*self._declared, *self._private, EXTRA], hidden)
        self._constants: Final = {
            name: field.default
            for name, field in self._declared.items()
            if isinstance(field.default, str | int | float | Enum | None)
            and not (field.validate_default or kind.model_config.get("validate_default"))
        }

    def texts(self, text: Any) -> dict[str, Any]:
        if self.kind.__pydantic_root_model__:
            return {"root": text}
        if not isinstance(text, dict):
            return {}
        texts = {name: item for name, item in text.items() if name in self._declared}
        if self.kind.model_config.get("extra") == "allow":
            texts[EXTRA] = {name: item for name, item in text.items() if name not in texts}
        return texts

    def set_given(self, record: Any, given: Any, is_editable: bool) -> None:
        names = set(given)
        if is_editable:
            for name in record.__pydantic_fields_set__ - names:
                if name not in self._declared:
                    names.add(name)
                elif name in self._constants:
                    value, default = record.__dict__[name], self._constants[name]
                    if value is not default and (default is None or value != default):
                        names.add(name)
        object.__setattr__(record, "__pydantic_fields_set__", names)

    def fields(self, record: Any) -> dict[str, Any]:
        state = record.__dict__
        fields = {name: state[name] for name in self._declared if name in state}
        if self._private:
            fields.update(record.__pydantic_private__ or ())
        fields[EXTRA] = record.__pydantic_extra__
        return fields

    def given(self, record: Any) -> Any:
        return record.__pydantic_fields_set__

    def was_encoded(self, decoded: Any, name: str) -> bool:
        return name == EXTRA or name in decoded.__pydantic_fields_set__

    def replace(self, record: Any, fields: Mapping[str, Any], given: Any = None) -> Any:
        record = self._assign(record.__copy__(), fields)
        if given is not None:
            object.__setattr__(record, "__pydantic_fields_set__", set(given))
        return record

    def build(self, fields: Mapping[str, Any], given: Any, is_declared: bool) -> Any:
        # ``model_construct`` would always run ``model_post_init``.
        record, known = object.__new__(self.kind), self._known(fields)
        state = {
            name: known[name] if name in known else field.get_default(call_default_factory=True, validated_data=known)
            for name, field in self._declared.items()
            if name in known or not field.is_required()
        }
        self._require(state | {EXTRA: None})
        object.__setattr__(record, "__dict__", state)
        object.__setattr__(record, "__pydantic_fields_set__", set(given or ()))
        if not record.__pydantic_root_model__:
            object.__setattr__(record, EXTRA, known.get(EXTRA))
        if self._private or not record.__pydantic_root_model__:
            object.__setattr__(
                record, "__pydantic_private__", dict(self._private_defaults()) if self._private else None
            )
        if is_declared:
            record.model_post_init(None)
        return self._assign(record, known)

    def _private_defaults(self) -> Iterator[tuple[str, Any]]:
        for name, attribute in self._private.items():
            if attribute.default_factory is not None:
                yield name, attribute.default_factory()
            elif attribute.default is not sys.modules["pydantic_core"].PydanticUndefined:
                yield name, copy.deepcopy(attribute.default)

    def _assign(self, record: Any, fields: Mapping[str, Any]) -> Any:
        for name, value in fields.items():
            if name != EXTRA:
                (record.__pydantic_private__ if name in self._private else record.__dict__)[name] = value
            elif not record.__pydantic_root_model__:
                object.__setattr__(record, name, value)
        return record


@_cached
def field_types(kind: Any) -> Mapping[str, Any]:
    """Return the annotations of the fields of a record or a ``TypedDict``, including ``EXTRA_ITEMS``."""
    if is_model(kind):
        return {name: field.annotation for name, field in resolved_fields(kind).items()}
    types = {name: get_args(it)[0] if get_origin(it) is ReadOnly else it for name, it in attribute_types(kind).items()}
    if (extra := getattr(kind, "__extra_items__", NoExtraItems)) is not NoExtraItems:
        types[EXTRA_ITEMS] = resolve(kind, extra)
    return types


def has_extra_items(kind: Any) -> bool:
    """Return whether *kind* mentions a ``TypedDict`` with ``extra_items``, which msgspec drops when it decodes."""
    classes = [each for each in Classes(kind).mentioned() if isinstance(each, type)]
    return any(hasattr(each, "__extra_items__") and EXTRA_ITEMS in field_types(each) for each in classes)


def is_url(kind: type) -> bool:
    """Return whether *kind* is one of pydantic's classes for URLs."""
    return issubclass(kind, getattr(sys.modules.get("pydantic.networks"), "AnyUrl", ()))


def is_same_class(first: type, second: type) -> bool:
    """Like ``is``, but ignore type arguments, and accept a class that a notebook or a reloader has defined again."""
    if first is second:
        return True
    return class_name(first) == class_name(second) and (
        _origin(first) is _origin(second) or not issubclass(first, second)
    )


def class_name(kind: type) -> str:
    """Return the name under which ``Classes.find`` finds *kind*, also in a process that imports this one's script."""
    kind = _origin(kind)
    module = _script_name() if kind.__module__ in ("__main__", "__mp_main__") else kind.__module__
    return f"{module}:{kind.__qualname__}"


def _origin(kind: Any) -> Any:
    return getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind


def _script_name() -> str:
    main = sys.modules["__main__"]
    return getattr(getattr(main, "__spec__", None), "name", "") or PurePath(getattr(main, "__file__", "__main__")).stem


class Classes:
    """Finds the records, enums and URLs that stored data names, for a value that is declared as a *kind*.

    A class is *declared* if *kind* mentions it or one of its base classes, also through fields. Stored data is
    untrusted, so it reaches the validators and hooks of declared classes only, and never causes an import.
    """

    def __init__(self, kind: Any) -> None:
        self._kind: Final = kind
        self._found: Final[dict[str, Any]] = {}

    def find(self, name: str) -> Any:
        """Reverse ``class_name``. A declared class may have moved to another module. Raises ``Unstorable``."""
        if name not in self._found:
            self._found[name] = self._search(name)
        return self._found[name]

    def is_declared(self, kind: type) -> bool:
        return _origin(kind) in self._declared

    @property
    def has_records(self) -> bool:
        return any(map(is_record, self._declared))

    def _search(self, name: str) -> Any:
        module, _, qualname = name.partition(":")
        namesakes = [kind for kind in self._declared if kind.__qualname__ == qualname]
        imported: Any = sys.modules.get("__main__" if module == _script_name() else new_name(module) or module)
        for part in qualname.split("."):
            imported = getattr_static(imported, part, None)  # ``getattr`` would load a lazy module.
        for kind in (*(kind for kind in namesakes if class_name(kind) == name), imported, *namesakes):
            if _is_named(kind) and (self.is_declared(kind) or _is_passive(kind)):
                return kind
        raise UnknownClass(
            f"cannot find the class {module}.{qualname}: name it in the annotation"
            + ("" if _is_named(imported) else ", or define it at the top level of a module that the reader imports")
        )

    @cached_property
    def _declared(self) -> list[type]:
        return list(filter(_is_named, self.mentioned()))

    def mentioned(self) -> list[Any]:
        """Return the types in the declaration, those of their fields, and their subclasses."""
        found = [self._kind]
        seen: dict[int, Any] = {}
        for kind in found:
            if id(kind) in seen:
                continue
            seen[id(kind)] = kind
            found += [*get_args(kind), *filter(None, [get_origin(kind)])]
            if not isinstance(kind, type):  # An alias or a NewType.
                found += [lazy_type(kind, name) for name in ("__value__", "__supertype__")]
            elif (is_record(kind) or is_typeddict(kind)) and not _is_library_base(kind):
                found += [_origin(kind), *field_types(kind).values()]
                found += reversed(type.__subclasses__(kind))
        return list(seen.values())


def _is_library_base(kind: type) -> bool:
    return kind is msgspec.Struct or class_name(kind) in ("pydantic.main:BaseModel", "pydantic.root_model:RootModel")


def _is_named(kind: Any) -> bool:
    # ``isinstance`` would evaluate a lazy proxy.
    return issubclass(type(kind), type) and (is_record(kind) or issubclass(kind, Enum) or is_url(kind))


def _is_passive(kind: type) -> bool:
    """Return whether an instance can be built and dropped without passing its fields to a hook."""
    return not hasattr(kind, "__del__") and not (issubclass(kind, msgspec.Struct) and hasattr(kind, "__post_init__"))
