"""The codec of a bucket with ``type=``.

It writes what msgspec writes. If that does not decode to the same value, it adds a patch (see ``values.patches``) where
other readers ignore it. An edit of the value wins over its patch (see ``values.edits``). The plain codecs write no
patch, and only the exact ones store hidden fields. ``docs/internals/formats.md`` describes the bytes.
"""

from __future__ import annotations

import json
import sys
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import is_dataclass
from functools import lru_cache, partial
from itertools import product
from math import isfinite
from operator import attrgetter
from typing import Any, Final, get_args, get_origin, is_typeddict

import attrs
import msgspec

from huton._api.values.classes import (
    EXTRA_ITEMS_ADVICE,
    Classes,
    HiddenField,
    has_extra_items,
    is_record,
    layout_of,
)
from huton._api.values.copies import check_copy, count_secrets, with_field_defaults
from huton._api.values.declared_types import from_json
from huton._api.values.edits import Part, apply_to_text, check_seals, seal
from huton._api.values.exact import check_read, find_needed, find_patch
from huton._api.values.patches import Patcher, essential, quick_diff, restore_given
from huton._api.values.pydantic_models import SECRET_MASK, dump_model, is_model, load_model, overrides_dump, parse_model
from huton._api.values.redaction import (
    find_redacted,
    is_equal,
    may_redact,
    raises,
    redact,
    refusal,
    reveal_model,
)
from huton._api.values.waivers import waiving
from huton._util.stored_patches import STAMP, append_patch, appended_patch, inserted_patch
from huton._util.system.annotations import bare_type

TYPED_CODECS_MAX: Final = 256
"""How many codecs for the *type* argument of ``Node.bucket`` are cached. The least recently used one is dropped."""

_KEY: Final = "$huton"
_MASK: Final = SECRET_MASK.encode()
_SCALAR_TYPES: Final = {
    f"{each}Type" for each in ("None", "Bool", "Int", "Float", "Str", "Decimal", "UUID", "Date", "DateTime", "Enum")
}

# Any, throughout this module: the application's values, type expressions and patches.


class TypedCodec:
    """Converts values of *value_type* with the codec *name*, which is a ``TypedCodecName``.

    Raises:
        TypeError: msgspec does not support *value_type*.
    """

    def __init__(self, name: str, value_type: Any) -> None:
        info = inspect_type(value_type)
        # msgspec accepts any class here, and fails only when it decodes a value.
        if isinstance(info, msgspec.inspect.CustomType) and not is_model(info.cls):
            raise TypeError(
                "expected a dataclass, an attrs class, a msgspec.Struct, a pydantic model or a type such as list[int]"
            )
        named = get_origin(named := bare_type(value_type)) or named
        self._class = named if is_checked_class(named) else None
        if is_model(named):  # Page[int] is a subclass of Page, but must accept a Page.
            self._class = named.__pydantic_generic_metadata__["origin"] or named
        choice, _, self._format = name.rpartition("-")
        self._name, self._type, self._is_json = name, value_type, self._format == "json"
        self._is_plain, self._is_exact = choice == "plain", choice == "exact"
        self._may_lose_items = self._is_plain and has_extra_items(value_type)
        self._is_equality_exact = not self._is_exact and _is_equality_exact(info)  # ``==`` may skip a hidden field.
        self._details = _detail_getter(info)
        self._may_redact = may_redact(value_type)
        self._decodes_new_objects = _decodes_new_objects(value_type)
        module = msgspec.json if self._is_json else msgspec.msgpack
        self._encode: Callable[[object], bytes] = module.Encoder(enc_hook=dump_model).encode
        self._encode_sorted: Callable[[object], bytes] = module.Encoder(
            enc_hook=dump_model, order="deterministic"
        ).encode
        is_native = self._is_plain and self._is_json  # pydantic writes aliases if a model is configured to.
        models = list(filter(is_model, Classes(value_type).mentioned())) if is_native else []
        self.reads_aliases = by_alias = is_native and not any(map(_has_alias_of_other_field, models))
        self._may_lose_aliases = any(_writes_unread_alias(each, by_alias) for each in models)
        hook = partial(load_model, by_alias=by_alias)
        with _unchanged_classes(value_type):
            self._decode = with_field_defaults(module.Decoder(value_type, dec_hook=hook).decode, value_type)
        self._encode_native = msgspec.json.Encoder(enc_hook=_native_model).encode if is_native else self._encode
        if self._is_json and is_model(value_type):
            self._decode = partial(parse_model, value_type, value_type.model_validate_json, by_alias)
            if is_native and not _overrides_only_dump(value_type):
                self._encode_native = _model_json
        elif is_native and _holds_only_models(value_type):
            adapter = sys.modules["pydantic"].TypeAdapter(value_type)
            if not any(overrides_dump(each) or overrides_dump(each, "model_dump_json") for each in models):
                self._encode_native = partial(adapter.dump_json, warnings=False)
            self._decode = partial(parse_model, value_type, adapter.validate_json, by_alias)

    @property
    def arguments(self) -> tuple[str, Any]:
        """The codec's name and the type."""
        return self._name, self._type

    def __reduce__(self) -> tuple[object, ...]:
        return TypedCodec, self.arguments

    def encode(self, value: object, select: Callable[[Any], Any] | None = None, seals: bool = True) -> bytes:
        """Encode *value*. *select* can reduce its patch."""
        if type(value) is not self._class:
            self._check_class(value)
        if self._is_plain or self._may_redact:
            value = self._screen(value)
        data, base = self._round_trip(value, self._encode_native(value))
        if self._is_plain:
            check_copy(value, base, self._type, self._format)
            if _MASK in data:
                self._encode(value)  # Refuses a secret that would be lost.
            if self._may_lose_aliases and not is_equal(value, base) and self._encode_native(base) != data:
                raise TypeError('pydantic writes an alias that it does not read: use alias=, or codec="json"')
            if self._may_lose_items and not is_equal(value, base):
                raise TypeError(EXTRA_ITEMS_ADVICE)
            return data
        if self._is_equality_exact and is_equal(value, base):
            if "pydantic.dataclasses" in sys.modules and self._encode(base) != data:
                self._screen(value)  # A class's own ``==`` may overlook a part of an undeclared class.
            return data
        try:
            if self._details is not None and self._details(value) == self._details(base):
                return data
        except Exception:  # noqa: S110  # An optional time may be None, and ``suppress`` is slower.
            pass
        try:
            patch, to_text = quick_diff(value, base), _quick_text
        except Exception:
            if isinstance(value, frozendict) and _has_non_finite_field(dict(value)):
                value = dict(value)  # An index finds the field only in the patch of a dict.
            patch, to_text = self._find_patch(value, base, data, seals), _exact_text
        if (patch := patch if select is None else select(patch)) is None:
            return data
        text = to_text(patch)
        patched: bytes | None
        if self._is_json:  # An index reads the patch of a field that JSON has turned into null.
            patched = append_patch(data, text, may_compress=to_text is _quick_text or not _has_non_finite_field(value))
        else:
            patched = self._insert_patch(data, text, base)
        if patched is None and not is_equal(value, base):
            problem = 'it would not be read back equal: declare its type, or use codec="json" or "plain-msgpack"'
            Patcher(self._type).refuse_loss(patch, base, problem)
        if patched and seals and (to_text is _exact_text or not _is_only_given(text)):
            check_read(value, partial(self.decode_valid, patched), self._type)
        return patched or data

    def _round_trip(self, value: object, data: bytes) -> tuple[bytes, object]:
        """Decode *data*, the encoding of *value*. An exact codec adds the hidden fields without which that fails."""
        try:
            return data, self._decode(data)  # msgspec checks types only when it decodes.
        except (ValueError, msgspec.ValidationError) as error:
            if "missing required field `_" in str(error) and any(map(attrs.has, Classes(self._type).mentioned())):
                raise TypeError(f"{error}: give a private field of an attrs class a default, or rename it") from None
            if (field := find_needed(value, self._type, partial(from_json, kind=self._type))) is None:
                raise
        if not self._is_exact:
            raise refusal(field, self._format, is_needed=True)
        data = (msgspec.json if self._is_json else msgspec.msgpack).encode(value, enc_hook=reveal_model)
        return data, self._decode(data)

    def _screen(self, value: object) -> object:
        """Deal with the hidden fields of pydantic's dataclasses, which msgspec would write into the plain encoding."""
        if self._is_plain:
            return redact(value, self._type, self._format)
        if not self._is_exact and (field := find_redacted(value, self._type)):
            raise self._refusal(field, value)
        return value

    def _refusal(self, field: tuple[type, str], value: object) -> HiddenField:
        plain = cached_typed_codec(f"plain-{self._format}", self._type)
        return refusal(field, self._format, is_needed=raises(plain.encode, value))

    def _find_patch(self, value: object, base: object, data: bytes, seals: bool) -> Any:
        if not self._is_exact:
            check_copy(value, base, self._type, self._format)
        patch = find_patch(value, base, patcher := Patcher(self._type, keeps_defaults=self._is_exact))
        redacted = find_redacted(value, self._type, in_models=patch is not None)
        if (field := next(iter(patcher.hidden_fields), redacted)) and not self._is_exact:
            raise self._refusal(field, value)
        if patch and field and seals:
            return seal(patch, self._part(data, base), patcher, has_redacted=bool(redacted), is_json=self._is_json)
        return patch

    def _part(self, data: bytes, base: object) -> Part:
        return Part(json.loads(data) if self._is_json else msgspec.msgpack.decode(data), base)

    def encode_result(self, value: object) -> bytes:
        """Like ``encode``, but a ``SecretStr`` that would be lost unasked counts as a hidden field."""
        try:
            data = self.encode(value)
        except HiddenField:
            raise
        except TypeError as error:
            if count_secrets(value):
                raise HiddenField(str(error)) from None
            raise
        copy = value if self._is_plain or "pydantic.types" not in sys.modules else self.decode(data)
        if not is_equal(value, copy) and count_secrets(value) > count_secrets(copy):
            raise HiddenField("it has a secret in a hidden field, which its copy would lack")
        return data

    def encode_comparable(self, value: object) -> bytes:
        """Like ``encode``, but omit what ``==`` overlooks, such as which fields of a model were set."""
        return self.encode(value, essential)

    def encode_patched(self, value: object) -> bytes:
        """Return the element that the default codec of version 0.8.0 has stored."""
        return cached_typed_codec(f"exact-{self._format}", self._type).encode(value, essential, seals=False)

    def encode_plain(self, value: object) -> bytes:
        """Encode without a patch."""
        self._check_class(value)
        self._screen(value)
        return self._round_trip(value, self._encode(value))[0]

    def encode_canonical(self, value: object) -> bytes:
        """Encode without a patch, sort dicts and sets, and convert each part to its declared type, such as 1 to 1.0."""
        self._check_class(value)
        return self._encode_sorted(self._decode(self._encode(self._screen(value))))

    def encode_new_member(self, value: object) -> bytes:
        """Like ``encode_canonical``, but refuse a value that would not be read back equal."""
        self._check_class(value)
        base = self._decode(self._encode(self._screen(value)))
        if not self._is_plain and not is_equal(value, base):
            problem = "as a member, it would not be read back equal: declare its exact type, or add its data instead"
            patch = find_patch(value, base, patcher := Patcher(self._type, keeps_defaults=False))
            if patcher.hidden_fields and essential(patch):
                kind, name = patcher.hidden_fields[0]
                problem = (
                    f'a member cannot keep the hidden field {kind.__name__}.{name}: pass codec="plain-{self._format}"'
                )
            patcher.refuse_loss(patch, base, problem)
        return self._encode_sorted(base)

    def decode(self, data: bytes) -> object:
        """Decode *data*, even if a time that had to be in the future has passed since the write."""
        try:
            return self.decode_valid(data)
        except ValueError, msgspec.ValidationError:
            with suppress(Exception), waiving():
                return self.decode_valid(data)
            raise

    def decode_valid(self, data: bytes) -> object:
        """Decode *data* if it passes all checks of its type now."""
        base = self._decode(data)
        if self._is_json:
            if data[-1] > 32 or (text := appended_patch(data)) is None:
                return base
        elif (text := self._inserted_patch(data, base)) is None:
            return base
        patch = json.loads(text.decode())
        if b'"crc32"' in text:
            check_seals(patch, self._part(data, base), Patcher(self._type, unknown_class="base", is_editable=True))
        is_only_given = _is_only_given(text)
        if is_only_given and self._decodes_new_objects and restore_given(patch, base):
            return base
        if self._is_json and not is_only_given:
            return apply_to_text(patch, base, data.rstrip(), self._type, self._decode)
        return Patcher(self._type, unknown_class="base", is_editable=True).apply(patch, base)

    def _check_class(self, value: object) -> None:
        # Another class may have a compatible encoding, but readers would get a different value. A class with the same
        # name is accepted, because a notebook or a reloader may have defined the class again.
        expected = self._class
        if expected is not None and not isinstance(value, expected) and type(value).__name__ != expected.__name__:
            raise TypeError(f"expected {expected.__name__}, got {type(value).__name__}")

    def _insert_patch(self, data: bytes, text: bytes, base: object) -> bytes | None:
        """Return the MessagePack *data* with the patch *text*, or None if no map can hide the patch."""
        head = b"%b%08x" % (STAMP, len(text))
        blank = head + b"0" * 8
        with suppress(Exception):
            size = len(self._encode(base))
            for candidate in _with_entry(msgspec.msgpack.decode(data), (blank + text).decode()):
                before, _, after = candidate.partition(blank)
                patched = b"%b%b%08x%b" % (before, head, zlib.crc32(before + after), after)
                with suppress(Exception):  # The type may refuse the entry, or keep it.
                    if len(self._encode(self._decode(patched))) == size:
                        return patched
        return None

    def _inserted_patch(self, data: bytes, base: object) -> bytes | None:
        if (text := inserted_patch(data)) is None:
            return None
        # The application's own data may look like a patch, for example if a user has supplied it.
        return None if STAMP + data.partition(STAMP)[2][:16] in self._encode(base) else text


cached_typed_codec: Final = lru_cache(TYPED_CODECS_MAX)(TypedCodec)


class DeferredCodec(TypedCodec):
    """A ``TypedCodec`` that inspects its type on first use; see ``UnpickledType``."""

    def __init__(self, name: str, value_type: Any) -> None:
        self._name, self._type = name, value_type

    def __getattr__(self, name: str) -> Any:
        if not name.startswith("__"):
            vars(self).update(vars(cached_typed_codec(self._name, self._type)))
        return object.__getattribute__(self, name)


def is_checked_class(value_type: object) -> bool:
    """Return whether ``isinstance`` can check that a value is of *value_type*.

    It can for a dataclass, for example. It cannot for a TypedDict, or for ``float``, which also accepts an int.
    """
    return isinstance(value_type, type) and (
        issubclass(value_type, (str, bytes, msgspec.Struct))
        or is_dataclass(value_type)
        or attrs.has(value_type)
        or is_model(value_type)
    )


def _is_only_given(text: bytes) -> bool:
    """Return whether a patch only lists set fields, as most do. It then changes no data, and needs no comparison."""
    return b'"replace"' not in text and b'"prefer"' not in text


def _has_non_finite_field(value: object) -> bool:
    fields = layout.fields(value) if (layout := layout_of(type(value))) else value
    return isinstance(fields, dict) and any(isinstance(each, float) and not isfinite(each) for each in fields.values())


def _quick_text(patch: Any) -> bytes:
    """A faster ``_exact_text`` for the result of ``quick_diff``. msgspec escapes fewer characters."""
    text = msgspec.json.encode(patch)
    return text if text.isascii() and b"\x7f" not in text else _exact_text(patch)


def _exact_text(patch: Any) -> bytes:
    """Encode a patch that may hold NaN or a lone surrogate, which msgspec would lose or refuse."""
    return json.dumps(patch, separators=(",", ":"), check_circular=False).encode()


def inspect_type(kind: Any) -> msgspec.inspect.Type:
    """Return msgspec's description of *kind*."""
    with _unchanged_classes(kind):
        return msgspec.inspect.type_info(kind)


@contextmanager
def _unchanged_classes(kind: Any) -> Iterator[None]:
    """Remove the attributes that the block adds to the classes in *kind*.

    msgspec leaves a cache there, which would keep cloudpickle from copying a script's class.
    """
    mentioned = [] if is_model(kind) else Classes(kind).mentioned()
    before = {each: set(vars(each)) for each in mentioned if is_record(each) or is_typeddict(each)}
    yield
    for each, names in before.items():
        for name in set(vars(each)) - names:
            with suppress(AttributeError):  # Another thread may have removed it.
                delattr(each, name)


def _model_json(model: Any) -> bytes:
    return str.encode(model.model_dump_json())


def _native_model(value: Any) -> object:
    is_native = is_model(type(value)) and not _overrides_only_dump(type(value))
    return msgspec.Raw(value.model_dump_json()) if is_native else dump_model(value)


def _overrides_only_dump(kind: Any) -> bool:
    """Return whether the ``model_dump_json`` of the model *kind* would bypass its own ``model_dump``."""
    return overrides_dump(kind) and not overrides_dump(kind, "model_dump_json")


def _has_alias_of_other_field(model: Any) -> bool:
    """Return whether *model* writes a field under a name that is the alias of another field."""
    return not model.model_config.get("serialize_by_alias") and any(
        alias != name and isinstance(alias, str) and alias in model.model_fields
        for name, field in model.model_fields.items()
        for alias in read_aliases(field)
    )


def _writes_unread_alias(model: Any, by_alias: bool) -> bool:
    return bool(model.model_config.get("serialize_by_alias")) and any(
        field.serialization_alias not in (None, name, *(read_aliases(field) if by_alias else ()))
        for name, field in model.model_fields.items()
    )


def read_aliases(field: Any) -> list[Any]:
    """Return the aliases under which pydantic reads a model's *field*: strings, paths, or only None."""
    return getattr(field.validation_alias, "choices", [field.validation_alias])


def _holds_only_models(kind: Any) -> bool:
    """Return whether *kind* is a type such as ``list[Model]``, in which msgspec would have nothing to convert."""
    parts = [each for each in get_args(kind) if each not in (str, int, type(None), ...)]
    return is_model(kind) or (bool(parts) and all(map(_holds_only_models, parts)))


def _decodes_new_objects(kind: Any) -> bool:
    """Return True only if *kind* consists of models without validators or hooks, which could supply a shared object."""
    if not is_model(kind):
        return _holds_only_models(kind) and all(map(_decodes_new_objects, filter(_holds_only_models, get_args(kind))))
    parts = [kind.__pydantic_core_schema__]
    for part in parts:
        if isinstance(part, dict) and any(part.get(key) for key in ("function", "post_init", "custom_init")):
            return False
        if isinstance(part, dict | list | tuple):
            parts += part.values() if isinstance(part, dict) else part
    return isinstance(parts[0], dict)  # A model with an undefined annotation has no schema yet.


def _is_equality_exact(info: msgspec.inspect.Type) -> bool:
    """Return whether the type has no part of which ``==`` overlooks something, as it does a time zone."""
    kinds = msgspec.inspect
    parts: list[Any] = [info]
    for part in parts:
        if isinstance(part, kinds.AnyType | kinds.CustomType | kinds.DateTimeType | kinds.TimeType):
            return False
        children = part if isinstance(part, tuple) else msgspec.structs.astuple(part)
        parts += [
            child
            for child in children
            if isinstance(child, kinds.Type | kinds.Field | tuple) and not any(child is each for each in parts)
        ]
    return True


def _detail_getter(info: msgspec.inspect.Type) -> Callable[[object], object] | None:
    """For a record of scalars, return a function that gets all that ``quick_diff`` compares, but is much faster."""
    kinds, paths = msgspec.inspect, ["__class__"]
    if not isinstance(info, kinds.DataclassType | kinds.StructType):
        return None
    for field in info.fields:
        parts = {type(each).__name__ for each in getattr(field.type, "types", [field.type])}
        if field.name.startswith("_") or not parts <= _SCALAR_TYPES:
            return None
        details = ("__class__", "tzinfo", "fold") if "DateTimeType" in parts else ("__class__",)
        paths += [field.name, *[f"{field.name}.{each}" for each in details]]
    return attrgetter(*paths)


def _with_entry(plain: Any, value: str) -> Iterator[bytes]:
    """Yield encodings of *plain* in which a map on the way to its first scalar starts with an entry for *value*.

    A class ignores an unknown key. Failing that, the entry repeats the map's first key, whose later value wins.
    """
    hosts, part = [], plain
    while isinstance(part, dict | list):
        hosts += [part] if isinstance(part, dict) else []
        part = next(iter(part.values() if isinstance(part, dict) else part), None)
    encode = msgspec.msgpack.encode
    for is_repeated, host in product((False, True), hosts):
        original, key = dict(host), next(iter(host), _KEY) if is_repeated else _KEY
        host.clear()
        host.update({value: value} | original)  # A dict cannot repeat a key, so *value* stands in for it.
        yield encode(plain).replace(encode(value), encode(key), 1)
        del host[value]
