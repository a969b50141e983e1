"""Codecs, which convert between the application's objects and stored bytes."""

from __future__ import annotations

import io
import json
import pickle  # noqa: TID251  # only for buckets that the application opens with codec="pickle"
import sys
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from math import inf
from typing import Any, Final, Generic, Literal, TypeVar, get_args, get_origin
from uuid import UUID  # noqa: TID251  # only the class, which draws no random numbers

import attrs
import msgspec

from huton._api.arguments import item_bytes, key_bytes
from huton._api.paging import Page
from huton._api.values.pydantic_models import dump_model
from huton._runtime.backend.changes import Batch, Change, K
from huton._runtime.backend.transactions.tracked_entries import TrackedEntry
from huton._util.public import public
from huton._util.tuples import ESCAPE, pack, unpack
from huton.core.kv.entry import CollectionEntry, KeyValue
from huton.core.kv.limits import VALUE_BYTES_CAP, check_value, describe_value, to_builtin
from huton.errors import InvalidRequest

V = TypeVar("V")

E = TypeVar("E", default=KeyValue)
"""The type of a bucket's entries."""

Codec = tuple[Callable[[V], bytes], Callable[[bytes], V]]
"""A pair of functions ``(encode, decode)`` that convert a value to bytes and back."""

TypedCodecName = Literal["json", "plain-json", "exact-json", "msgpack", "plain-msgpack", "exact-msgpack"]
CodecName = Literal["text", TypedCodecName, "pickle"]

_TYPED_CODECS: Final = get_args(TypedCodecName)


@public("huton")
@attrs.frozen
class Entry(Generic[V, K]):
    """Like ``KeyValue``, but with the value decoded by the bucket's codec."""

    key: K
    value: V
    create_revision: int
    mod_revision: int
    version: int
    ttl: float = attrs.field(default=inf, eq=False)

    @property
    def type(self) -> str:
        """See ``KeyValue.type``."""
        return "string"

    @property
    def length(self) -> int | None:
        """See ``KeyValue.length``."""
        return None


@attrs.frozen
class Coder(Generic[V, K]):
    """Converts a bucket's keys and values. Exceptions of the codec become ``InvalidRequest`` errors.

    Attributes:
        codec: converts the values.
        text_keys: whether keys are returned as str. Bytes that are not UTF-8 become surrogate escapes, as in
            ``os.fsdecode``, so every stored key can be listed and passed back.
        is_builtin: whether the codec is built into huton. If so, error tracebacks omit the codec's stack frames.
    """

    codec: Codec[V]
    text_keys: bool = False
    is_builtin: bool = False

    @property
    def is_raw(self) -> bool:
        """Whether the application has set no codec, so that values must be bytes."""
        return self.codec[0] is _encode_bytes

    @property
    def key_type(self) -> Any:  # Any: a class or a type expression
        """The argument *key_type* of ``Node.bucket``."""
        return str if self.text_keys else bytes

    def for_elements(self) -> Coder[V, Any]:
        """Return the coder for the bucket's collections. The fields of a dict are never integers or tuples."""
        return self

    def encode_key(self, key: object) -> bytes:
        """Return *key* as bytes; see ``key_bytes``."""
        if self.text_keys and type(key) is str:
            try:
                return key.encode(errors="surrogateescape")
            except UnicodeEncodeError:
                pass  # ``key_bytes`` reports the error.
        return key if type(key) is bytes else key_bytes(key)

    def encode_prefix(self, prefix: object) -> tuple[bytes, bytes | None]:
        """Return the bytes that begin the keys with *prefix*, and an upper bound for them, if they need one."""
        return self.encode_key(prefix), None

    def encode_bound(self, bound: object) -> bytes:
        """Return the start or stop of a range as bytes."""
        return self.encode_key(bound)

    def describe_key(self, key: bytes) -> str:
        """Return the stored *key* for an error message."""
        return repr(key)

    def decode_key(self, key: bytes) -> K:
        """Return the stored *key* in the bucket's key type."""
        return key.decode(errors="surrogateescape") if self.text_keys else key  # type: ignore[return-value]  # a K

    def encode(self, value: V) -> bytes:
        """Encode *value* as bytes.

        Raises:
            InvalidRequest: the codec failed, or did not return bytes.
        """
        try:
            data: object = self.codec[0](value)
        except Exception as error:
            raise InvalidRequest(f"the codec cannot encode the value: {error}") from self._cause(error)
        if not isinstance(data, bytes):
            raise InvalidRequest(f"expected the codec to return bytes, got {type(data).__name__}")
        return data

    def encode_element(self, element: V) -> bytes:
        """Encode the *element* of a deque, which is searched by its bytes."""
        return self._variant("encode_comparable", self.codec[0]).encode(element)

    def element_encodings(self, element: V) -> list[bytes]:
        """Return the bytes under which a deque may hold *element*: its own, then those of the other typed codecs."""
        if (plain := self._variant("encode_plain", self.codec[0])) is self:
            return [self.encode_element(element)]
        encodings = [plain.encode(element)]
        with suppress(InvalidRequest):  # Earlier versions have stored elements that this one refuses.
            encodings.insert(0, self.encode_element(element))
        with suppress(InvalidRequest):
            encodings.append(self._variant("encode_patched", self.codec[0]).encode(element))
        return list(dict.fromkeys(encodings))

    def encode_member(self, member: V) -> bytes:
        """Encode the *member* of a set or a ranking, so that equal values get equal bytes.

        A codec that the application supplies must ensure that by itself.

        Raises:
            InvalidRequest: the codec failed, or has no unique encoding for the value.
        """
        if not self.is_builtin:
            return self.encode(member)
        return self._variant("encode_canonical", _CANONICAL_ENCODERS.get(self.codec[0], self.codec[0])).encode(member)

    def encode_new_member(self, member: V) -> bytes:
        """Like ``encode_member``, for a member to be stored. With ``type=``, it must be read back equal."""
        checked = self._variant("encode_new_member", self.codec[0])
        return self.encode_member(member) if checked is self else checked.encode(member)

    def _variant(self, method: str, default: Callable[[V], bytes]) -> Coder[V, K]:
        """Return a coder that encodes with that *method* of the ``TypedCodec``, or with *default* if there is none."""
        encode = getattr(getattr(self.codec[0], "__self__", None), method, default) if self.is_builtin else default
        return self if encode is self.codec[0] else Coder((encode, self.codec[1]), self.text_keys, self.is_builtin)

    def for_cache(self) -> Coder[V, K]:
        """Return a coder that refuses a value whose time has passed, so that a cache computes it again.

        It also refuses to encode a value without its ``SecretStr``.
        """
        typed: Any = getattr(self.codec[1], "__self__", None) if self.is_builtin else None
        if not hasattr(typed, "decode_valid"):
            return self
        return attrs.evolve(self, codec=(typed.encode_result, typed.decode_valid))

    def encode_items(self, items: Mapping[Any, V]) -> dict[bytes, bytes]:
        """Encode the keys and values of *items*; see ``item_bytes``."""
        return {key: self.encode(value) for key, value in item_bytes(items, self.encode_key).items()}

    def decode(self, key: bytes, data: bytes) -> V:
        """Decode *data*, the stored value of *key*.

        Raises:
            InvalidRequest: the codec failed, for example because the value was written without it.
        """
        try:
            return self.codec[1](data)
        except Exception as error:
            message = f"the codec cannot decode the value of {self.describe_key(key)}: {error}"
            raise InvalidRequest(message) from self._cause(error)

    def _cause(self, error: Exception) -> Exception:
        return error.with_traceback(None) if self.is_builtin else error

    def decode_value(self, item: tuple[bytes, bytes]) -> V:
        """Decode the value of *item*, a stored key and its value."""
        return self.decode(*item)

    def decode_item(self, item: tuple[bytes, bytes]) -> tuple[K, V]:
        """Decode *item*, a stored key and its value."""
        return self.decode_key(item[0]), self.decode(*item)

    def decode_entry(self, raw: KeyValue) -> Entry[V, K]:
        """Return *raw* with its key and value decoded.

        Raises:
            InvalidRequest: the codec cannot decode the value.
        """
        if isinstance(raw, CollectionEntry):
            return _CollectionEntry(raw, self)
        if isinstance(raw, TrackedEntry):
            return raw._convert(self.decode_entry)
        value = self.decode(raw.key, raw.value)
        return Entry(self.decode_key(raw.key), value, raw.create_revision, raw.mod_revision, raw.version, raw.ttl)

    # Any: an ``Entry``, or a ``KeyValue`` if the bucket has neither a codec nor a key type.

    def decode_optional_entry(self, raw: KeyValue | None) -> Any | None:
        """Like ``decode_entry``, but None stays None."""
        return None if raw is None else self.decode_entry(raw)

    def decode_optional_entries(self, raw: Iterable[KeyValue | None]) -> list[Any]:
        """Call ``decode_optional_entry`` for each item of *raw*."""
        return list(map(self.decode_optional_entry, raw))

    def decode_page(self, raw: Page[KeyValue]) -> Page[Any]:
        """Decode the entries of *raw*. A decoding error is deferred until the caller accesses that key or value."""
        return Page(map(self._decode_entry_or_defer, raw), raw.cursor)

    def _decode_entry_or_defer(self, raw: KeyValue) -> Entry[V, K]:
        try:
            return self.decode_entry(raw)
        except InvalidRequest:
            return _UnreadableEntry(raw, self)

    def decode_batch(self, raw: Batch[bytes]) -> Batch[V, K]:
        """Decode the values in the batch *raw*. A decoding error is deferred until the caller accesses that value."""
        changes = tuple([self._decode_change(change) for change in raw.changes])
        return Batch(raw.revision, changes, raw.reset, raw.complete)

    def _decode_change(self, raw: Change[bytes]) -> Change[V, K]:
        key, value, previous = raw.key, raw.value, raw.previous
        try:
            return Change(
                raw.kind,
                self.decode_key(key),
                None if value is None else self.decode(key, value),
                raw.mod_revision,
                raw.ttl,
                None if previous is None else self.decode(key, previous),
                raw.type,
                raw.length,
            )
        except InvalidRequest:
            return _UnreadableChange(raw, self)


@attrs.frozen(kw_only=True)
class TupleCoder(Coder[V, Any]):
    """Stores keys of the type *declared*, whose parts have the types *parts*, in FoundationDB's format."""

    declared: Any
    parts: tuple[type, ...]

    @property
    def key_type(self) -> Any:
        return self.declared

    def for_elements(self) -> Coder[V, Any]:
        return Coder(self.codec, text_keys=True, is_builtin=self.is_builtin)

    def encode_key(self, key: object) -> bytes:
        return self._pack(key, "a key", len(self.parts))

    def encode_items(self, items: Mapping[Any, V]) -> dict[bytes, bytes]:
        if isinstance(items, Mapping):  # The base class would take bytes for encoded keys.
            items = {self.encode_key(key): value for key, value in items.items()}
        return super().encode_items(items)

    def encode_prefix(self, prefix: object) -> tuple[bytes, bytes | None]:
        if type(prefix) is bytes and not prefix:  # The default of the methods.
            return b"", None
        if self._is_scalar:
            raise InvalidRequest(f"keys of the type {self._type_name} have no prefixes: scan with start= and stop=")
        packed = self._pack(prefix, "the first parts of a key", 0)
        return packed, packed + ESCAPE if packed else None

    def encode_bound(self, bound: object) -> bytes:
        return self._pack(bound, "a key" if self._is_scalar else "the first parts of a key", 0)

    def decode_key(self, key: bytes) -> Any:
        if not key:  # The change "cleared".
            return ()
        if (parts := unpack(key)) is None or tuple(map(type, parts)) != self.parts:
            raise InvalidRequest(
                f"the stored key {key!r} does not have the type {self._type_name}: read or delete it through a bucket "
                "without key_type"
            )
        return parts[0] if self._is_scalar else parts

    def describe_key(self, key: bytes) -> str:
        parts = unpack(key)
        return repr(key if not parts else parts[0] if self._is_scalar and len(parts) == 1 else parts)

    @property
    def _is_scalar(self) -> bool:
        return self.declared is self.parts[0]

    @property
    def _type_name(self) -> str:
        return str(self.declared.__name__ if self._is_scalar else self.declared)

    def _pack(self, value: object, expected: str, parts_min: int) -> bytes:
        given = (value,) if self._is_scalar else value
        if not isinstance(given, tuple):
            raise InvalidRequest(f"expected {expected} of the type {self._type_name}, got {describe_value(value)}")
        parts = tuple(given)
        if tuple(map(type, parts)) != self.parts:
            parts = tuple([UUID(int=part.int) if isinstance(part, UUID) else to_builtin(part) for part in parts])
            if len(parts) < parts_min or tuple(map(type, parts)) != self.parts[: len(parts)]:
                types = ", ".join([type(part).__name__ for part in parts])
                got = describe_value(parts[0]) if self._is_scalar else f"tuple[{types or '()'}]"
                raise InvalidRequest(f"expected {expected} of the type {self._type_name}, got {got}")
        try:
            return pack(parts)
        except ValueError as error:
            raise InvalidRequest(f"the key cannot be encoded: {error}") from None


class _Unreadable(Generic[V, K]):
    """An entry or change whose key or value failed to decode. Accessing that raises; other attributes work."""

    __slots__ = ()
    _coder: Coder[V, K]
    _raw: Change[bytes] | KeyValue

    def __init__(self, raw: Change[bytes] | KeyValue, coder: Coder[V, K]) -> None:
        # The inherited slots stay unset, so that Python falls back to __getattr__ for them.
        object.__setattr__(self, "_raw", raw)
        object.__setattr__(self, "_coder", coder)

    def __getattr__(self, name: str) -> object:
        raw = getattr(self._raw, name)
        if name == "key":
            return self._coder.decode_key(raw)
        if raw is None or name not in ("value", "previous"):
            return raw
        return self._coder.decode(self._raw.key, raw)

    def __repr__(self) -> str:
        return f"<unreadable {self._raw!r}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Unreadable) and self._raw == other._raw

    def __hash__(self) -> int:
        return hash(self._raw)

    def __reduce__(self) -> tuple[object, ...]:
        decode = self._coder._decode_change if isinstance(self, Change) else self._coder._decode_entry_or_defer
        return decode, (self._raw,)


class _UnreadableChange(_Unreadable[V, K], Change[V, K]):
    __slots__ = ("_coder", "_raw")


class _UnreadableEntry(_Unreadable[V, K], Entry[V, K]):
    __slots__ = ("_coder", "_raw")


class _CollectionEntry(_UnreadableEntry[V, K]):
    """The entry of a key that holds a collection. Accessing its value raises ``WrongType``."""

    __slots__ = ()
    _raw: CollectionEntry

    @property
    def type(self) -> str:
        return self._raw.type

    @property
    def length(self) -> int:
        return self._raw.length

    def __repr__(self) -> str:
        return repr(self._raw)


# ---------------------------------------------------------------------- built-in codecs


def _encode_bytes(value: object) -> bytes:
    if not isinstance(value, bytes):
        raise TypeError(f"expected bytes, got {type(value).__name__}")
    return value


def _encode_text(value: object) -> bytes:
    if not isinstance(value, str):
        raise TypeError(f"expected str, got {type(value).__name__}")
    return str.encode(value)


def _encode_json(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()


def _refuse_redacted(value: object) -> None:
    """Pydantic encodes its models, but msgspec would write all fields of its dataclasses."""
    if "pydantic.dataclasses" in sys.modules:
        from huton._api.values.redaction import find_redacted, refusal

        if (field := find_redacted(value)) is not None:
            raise type(error := refusal(field, "msgpack"))(f"{error}. Both need type=")


def _encode_msgpack(value: object) -> bytes:
    _refuse_redacted(value)
    data = msgspec.msgpack.encode(value, enc_hook=dump_model)
    msgspec.msgpack.decode(data)  # For example, a dict with a frozen dataclass as a key could not be read back.
    return data


def _encode_pickle(value: object) -> bytes:
    # A fixed protocol, so that a newer Python writes values that older ones can read.
    return pickle.dumps(value, protocol=5)


def _canonical_json(value: object) -> bytes:
    data = _encode_json(value)
    if b"{" not in data:
        return data
    # Decoding first turns all keys into strings, so they sort in the same order after the member is read back.
    return json.dumps(json.loads(data), ensure_ascii=False, separators=(",", ":"), sort_keys=True).encode()


def _canonical_msgpack(value: object) -> bytes:
    _refuse_redacted(value)
    # The first pass orders sets. The second orders the fields of classes, which are read back as dicts.
    decoded = msgspec.msgpack.decode(msgspec.msgpack.encode(value, enc_hook=dump_model, order="deterministic"))
    return msgspec.msgpack.encode(decoded, order="deterministic")


def _canonical_pickle(value: object) -> bytes:
    parts = [value]
    for part in parts:
        if type(part) is tuple:
            parts += part
        elif part is not None and type(part) not in (bool, int, float, str, bytes):
            raise TypeError(
                f"equal objects of type {type(part).__name__} can have different pickles, so a member must be None, "
                "a bool, an int, a float, a str, bytes or a tuple of these"
            )
    file = io.BytesIO()
    pickler = pickle.Pickler(file, protocol=5)
    pickler.fast = True  # Without its memo, the pickle does not depend on which parts are the same object.
    pickler.dump(value)
    return file.getvalue()


_CANONICAL_ENCODERS: Final[Mapping[object, Callable[[Any], bytes]]] = {
    _encode_json: _canonical_json,
    _encode_msgpack: _canonical_msgpack,
    _encode_pickle: _canonical_pickle,
}

_BYTES: Final[Codec[bytes]] = (_encode_bytes, bytes)

_NAMED_CODECS: Final[Mapping[str, Codec[Any]]] = {
    "text": (_encode_text, bytes.decode),
    "json": (_encode_json, json.loads),
    "msgpack": (_encode_msgpack, msgspec.msgpack.decode),
    "pickle": (_encode_pickle, pickle.loads),
}


@attrs.frozen
class UnpickledType:
    """The *type* argument of an unpickled handle, which must not be inspected yet.

    If cloudpickle copies a class whose methods use the handle, it restores the handle before the class has its fields.
    """

    value_type: object


def make_coder(codec: object, value_type: object = None, key_type: object = None) -> Coder[Any, Any]:
    """Return the ``Coder`` for the arguments *codec*, *type* and *key_type* of ``Node.bucket``.

    Raises:
        InvalidRequest: an argument is invalid.
    """
    codec = to_builtin(codec)
    pair = _find_codec(codec) if value_type is None else _typed_codec(codec, value_type)
    if key_type is None or key_type is str or key_type is bytes:
        return Coder(pair, text_keys=key_type is str, is_builtin=pair is not codec)
    return TupleCoder(pair, is_builtin=pair is not codec, declared=key_type, parts=_part_types(key_type))


def coder_arguments(coder: Coder[Any, Any]) -> dict[str, Any]:
    """Reverse ``make_coder``: return the arguments of ``Node.bucket`` that result in *coder*, for a pickle."""
    codec: object = None if coder.is_raw else coder.codec
    codec, value_type = next((name for name, pair in _NAMED_CODECS.items() if pair == codec), codec), None
    if coder.is_builtin and (typed := getattr(coder.codec[0], "__self__", None)) is not None:
        codec, value_type = typed.arguments[0], UnpickledType(typed.arguments[1])
    return {"codec": codec, "type": value_type, "key_type": coder.key_type}


_PART_TYPES: Final = (str, bytes, int, bool, UUID)


def _part_types(key_type: object) -> tuple[type, ...]:
    """Return the types of the parts of the keys. A single int or UUID is stored as a tuple of one part.

    Raises:
        InvalidRequest: *key_type* is not supported.
    """
    if key_type is int or key_type is UUID:
        return (key_type,)
    parts = get_args(key_type) if get_origin(key_type) is tuple else ()
    if not parts or not all(part in _PART_TYPES for part in parts):
        raise InvalidRequest(
            f"key_type is {key_type if parts else _describe_type(key_type)}: expected the class str, bytes, int or "
            "UUID, or a tuple of these and bool with a fixed length, such as tuple[str, int]"
        )
    return parts


def _find_codec(codec: object) -> Codec[Any]:
    if codec is None:
        return _BYTES
    if type(codec) is str and codec in _NAMED_CODECS:
        return _NAMED_CODECS[codec]
    if isinstance(codec, tuple) and len(codec) == 2 and all(map(callable, codec)):
        return codec
    if type(codec) is str and codec in _TYPED_CODECS:
        raise InvalidRequest(f"codec is {codec!r}: pass type= as well, or use {codec.partition('-')[2]!r}")
    if isinstance(codec, type):
        raise InvalidRequest(f"codec is the class {codec.__name__}: pass type={codec.__name__} instead")
    names = ", ".join(map(repr, _NAMED_CODECS))
    raise InvalidRequest(f"codec is {describe_value(codec)}: expected {names} or a pair of functions (encode, decode)")


def _typed_codec(name: object, value_type: Any) -> Codec[Any]:  # Any: a class or a type expression
    # Most programs need none of this module's imports.
    from huton._api.typed_codec import DeferredCodec, cached_typed_codec, is_checked_class

    if isinstance(value_type, UnpickledType):
        deferred = DeferredCodec(str(name), value_type.value_type)
        return deferred.encode, deferred.decode
    if name is not None and (type(name) is not str or name not in _TYPED_CODECS):
        names = "'json' or 'msgpack', optionally with the prefix 'plain-' or 'exact-'"
        raise InvalidRequest(f"codec is {describe_value(name)}: with type=, expected {names}")
    if not isinstance(value_type, type) and is_checked_class(type(value_type)):
        raise InvalidRequest(f"type is {describe_value(value_type)}: expected a class, not an instance")
    try:
        typed = cached_typed_codec(name or "json", value_type)
    except Exception as error:  # Evaluating the annotations of a class can raise anything.
        raise InvalidRequest(f"type is {_describe_type(value_type)}: {error}") from None
    return typed.encode, typed.decode


def _describe_type(value: object) -> str:
    return value.__name__ if isinstance(value, type) else describe_value(value)


def _unchanged(raw: Any) -> Any:
    return raw


class _NoCodec(Coder[bytes, bytes]):
    """Leaves entries as they are stored, and reports a value of the wrong type without blaming a codec."""

    def encode(self, value: bytes) -> bytes:
        return check_value(value, VALUE_BYTES_CAP)

    encode_key = staticmethod(key_bytes)
    encode_items = staticmethod(item_bytes)
    decode_optional_entry = decode_optional_entries = staticmethod(_unchanged)
    decode_page = decode_batch = staticmethod(_unchanged)


NO_CODEC: Final[Coder[Any, Any]] = _NoCodec(make_coder(None).codec)
"""The coder of a bucket that has neither a codec nor a key type."""
