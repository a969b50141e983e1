"""The codec of a bucket with ``type=``.

It writes what msgspec writes. If that does not decode to the same value, it adds a patch (see ``values.patches``) where
other readers ignore it. A program that rewrites the value without knowing about patches leaves no patch in effect.
``docs/internals/formats.md`` describes the bytes.
"""

from __future__ import annotations

import json
import operator
import zlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import is_dataclass
from functools import lru_cache
from itertools import product
from typing import Any, Final

import attrs
import msgspec

from huton.api.values.exact import find_patch
from huton.api.values.patches import Patcher, essential, is_same
from huton.api.values.pydantic_models import dump_model, is_model, load_model

__all__ = ["cached_typed_codec", "is_checked_class"]

TYPED_CODECS_MAX: Final = 256
"""How many codecs for the *type* argument of ``Node.bucket`` are cached. The least recently used one is dropped."""

PLAIN_PATCH_BYTES_MAX: Final = 256
"""After JSON, a longer patch is compressed."""

EXPANSION_MAX: Final = 32
"""A compressed patch holds at most this many bytes for each byte of the stored value. Readers refuse a larger one."""

STAMP_OFFSET_MAX: Final = 1024
"""Readers search only this many bytes of MessagePack for a patch."""

_MARKER: Final = b"\t\r\r\t"
_SPACES: Final = [bytes(each) for each in product(b" \t\n\r", repeat=4)]
_DIGITS: Final = bytes.maketrans(b" \t\n\r", b"0123")
_KEY: Final = "$huton"
_STAMP: Final = b"$huton:"
_to_text: Final = json.JSONEncoder(separators=(",", ":")).encode

# Any, throughout this module: the application's values, type expressions and patches.


class TypedCodec:
    """Converts values of *value_type* to and from the format *name*, which is "json" or "msgpack".

    Raises:
        TypeError: msgspec does not support *value_type*.
    """

    def __init__(self, name: str, value_type: Any) -> None:
        # msgspec accepts any class here, and fails only when it decodes a value.
        info = msgspec.inspect.type_info(value_type)
        if isinstance(info, msgspec.inspect.CustomType) and not is_model(info.cls):
            raise TypeError(
                "expected a dataclass, an attrs class, a msgspec.Struct, a pydantic model or a type such as list[int]"
            )
        self._class = value_type if is_checked_class(value_type) else None
        self._is_model = is_model(value_type)
        if self._is_model:  # Page[int] is a subclass of Page, but must accept a Page.
            self._class = value_type.__pydantic_generic_metadata__["origin"] or value_type
        module = msgspec.json if name == "json" else msgspec.msgpack
        self._name, self._type, self._is_json = name, value_type, name == "json"
        self._is_unchanged = _quick_check(info)
        self._encode: Callable[[object], bytes] = module.Encoder(enc_hook=dump_model).encode
        self._encode_sorted: Callable[[object], bytes] = module.Encoder(
            enc_hook=dump_model, order="deterministic"
        ).encode
        self._decode: Callable[[bytes], object] = module.Decoder(value_type, dec_hook=load_model).decode

    def __reduce__(self) -> tuple[object, ...]:
        return TypedCodec, (self._name, self._type)

    def encode(self, value: object, select: Callable[[Any], Any] | None = None) -> bytes:
        """Encode *value*. *select* can reduce its patch."""
        if type(value) is not self._class:
            self._check_class(value)
        data = self._encode(value)
        base = self._decode(data)  # msgspec checks types only when it decodes.
        try:
            if self._is_unchanged is not None and self._is_unchanged(value, base):
                return data
        except Exception:  # noqa: S110  # the slow comparison decides
            pass
        patch = find_patch(value, base, self._type)
        if (patch := patch if select is None else select(patch)) is None:
            return data
        text = _to_text(patch).encode()
        if self._is_json:
            return _append_patch(data, text)
        if (patched := self._insert_patch(data, text, base)) is None and not _is_plainly_equal(value, base):
            problem = 'it would not be read back equal: declare its type, or use codec="json"'
            Patcher(self._type).refuse_loss(patch, base, problem)
        return patched or data

    def encode_comparable(self, value: object) -> bytes:
        """Like ``encode``, but omit what ``==`` overlooks, such as which fields of a model were set."""
        return self.encode(value, essential)

    def encode_plain(self, value: object) -> bytes:
        """Encode without a patch, as version 0.4 does."""
        self._check_class(value)
        self._decode(data := self._encode(value))
        return data

    def encode_canonical(self, value: object) -> bytes:
        """Encode without a patch, sort dicts and sets, and convert each part to its declared type, such as 1 to 1.0."""
        self._check_class(value)
        return self._encode_sorted(self._decode(self._encode(value)))

    def encode_new_member(self, value: object) -> bytes:
        """Like ``encode_canonical``, but refuse a value that would not be read back equal."""
        self._check_class(value)
        base = self._decode(self._encode(value))
        if not _is_plainly_equal(value, base):
            problem = "as a member, it would not be read back equal: declare its exact type, or add its data instead"
            Patcher(self._type).refuse_loss(find_patch(value, base, self._type), base, problem)
        return self._encode_sorted(base)

    def decode(self, data: bytes) -> object:
        base = self._decode(data)
        if self._is_json:
            if data[-1] > 32 or (text := _appended_patch(data)) is None:
                return base
        elif data.find(_STAMP, 0, STAMP_OFFSET_MAX) < 0 or (text := self._inserted_patch(data, base)) is None:
            return base
        patch = json.loads(text.decode())
        if self._is_model and len(patch) == 3 and patch[:2] == ["fields", {}]:
            object.__setattr__(base, "__pydantic_fields_set__", set(patch[2]))  # The usual patch needs no copy.
            return base
        return Patcher(self._type).apply(patch, base)

    def _check_class(self, value: object) -> None:
        # Another class may have a compatible encoding, but readers would get a different value. A class with the same
        # name is accepted, because a notebook or a reloader may have defined the class again.
        expected = self._class
        if expected is not None and not isinstance(value, expected) and type(value).__name__ != expected.__name__:
            raise TypeError(f"expected {expected.__name__}, got {type(value).__name__}")

    def _insert_patch(self, data: bytes, text: bytes, base: object) -> bytes | None:
        """Return the MessagePack *data* with the patch *text*, or None if no map can hide the patch."""
        head = b"%b%08x" % (_STAMP, len(text))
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
        before, _, rest = data.partition(_STAMP)
        if rest[8:16] != b"%08x" % zlib.crc32(before + rest[16:]):
            return None
        # The application's own data may look like a patch, for example if a user has supplied it.
        if _STAMP + rest[:16] in self._encode(base):
            return None
        return rest[16 : 16 + int(rest[:8], 16)]


cached_typed_codec: Final = lru_cache(TYPED_CODECS_MAX)(TypedCodec)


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


def _is_plainly_equal(value: object, base: object) -> bool:
    try:
        return bool(value == base)
    except Exception:  # An array compares its elements.
        return False


def _quick_check(info: msgspec.inspect.Type) -> Callable[[Any, Any], bool] | None:
    """Return a function that is true only if a value needs no patch, if there is one that beats ``is_same``."""
    if _is_equality_exact(info):
        return operator.eq
    if not isinstance(info, msgspec.inspect.DataclassType | msgspec.inspect.StructType):
        return None
    others = operator.attrgetter(*[field.name for field in info.fields if not _is_equality_exact(field.type)])
    return lambda value, base: value == base and is_same(others(value), others(base))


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


def _append_patch(data: bytes, text: bytes) -> bytes:
    if len(text) > PLAIN_PATCH_BYTES_MAX:
        compressed = zlib.compress(text)
        if len(text) <= EXPANSION_MAX * (len(data) + 4 * len(compressed)):
            text = compressed
    return b"".join([data, _MARKER, *operator.itemgetter(*text)(_SPACES)])


def _appended_patch(data: bytes) -> bytes | None:
    if not (spaces := data[len(data.rstrip()) :]).startswith(_MARKER):
        return None
    digits = spaces[4 : len(spaces) // 4 * 4].translate(_DIGITS)  # An editor may have added a line feed.
    text = int(digits, 4).to_bytes(len(digits) // 4)
    if text.startswith(b"["):
        return text
    inflater = zlib.decompressobj()
    text = inflater.decompress(text, EXPANSION_MAX * len(data))
    if not inflater.eof:
        raise ValueError("its patch is incomplete or too large")
    return text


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
