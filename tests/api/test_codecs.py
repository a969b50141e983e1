"""Codecs by name and by type, and text keys."""

from __future__ import annotations

import pickle
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import attrs
import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton._api.codecs import make_coder
from huton.errors import InvalidRequest


@dataclass
class User:
    """A dataclass."""

    name: str
    year: int = 0


@attrs.frozen
class Team:
    """An attrs class."""

    members: list[User]


class Point(msgspec.Struct):
    """A msgspec struct."""

    x: float


class Opaque:
    """A class that msgspec does not support."""


@pytest.mark.parametrize(
    ("codec", "value_type", "value", "stored"),
    [
        (None, None, b"\xff", b"\xff"),
        ("text", None, "zoë", "zoë".encode()),
        ("json", None, {"a": [1]}, b'{"a":[1]}'),
        ("msgpack", None, {1: b"\xff"}, b"\x81\x01\xc4\x01\xff"),
        ("msgpack", None, datetime.fromtimestamp(1, UTC), b"\xd6\xff\x00\x00\x00\x01"),
        ("pickle", None, None, b"\x80\x05N."),
        (None, User, User("Ada", 1815), b'{"name":"Ada","year":1815}'),
        ("json", Team, Team([User("Ada")]), b'{"members":[{"name":"Ada","year":0}]}'),
        ("msgpack", Point, Point(0.0), b"\x81\xa1x\xcb" + bytes(8)),
        (None, list[int], [1], b"[1]"),
    ],
)
def test_each_codec_has_a_fixed_format_and_can_be_pickled(
    codec: Any, value_type: Any, value: Any, stored: bytes
) -> None:
    """Other programs read these bytes, and a bucket carries its codec to other processes."""
    original = make_coder(codec, value_type)

    for coder in (original, pickle.loads(pickle.dumps(original))):
        assert coder.encode(value) == stored
        assert coder.decode(b"k", stored) == value


@pytest.mark.parametrize(
    ("codec", "value_type", "value", "message"),
    [
        (None, None, "text", "expected bytes, got str"),
        ("text", None, b"bytes", "expected str, got bytes"),
        ("msgpack", None, {Team: 1}, "unsupported"),
        (None, User, "Ada", "expected User, got str"),
        (None, User, User("Ada", "1815"), r"Expected `int`, got `str` - at `\$.year`"),  # type: ignore[arg-type]
        (None, Point, Point(float("nan")), "Expected `float`, got `null`"),
    ],
)
def test_a_value_that_could_not_be_read_back_is_refused(codec: Any, value_type: Any, value: Any, message: str) -> None:
    """The writer gets the error, not the readers."""
    with pytest.raises(InvalidRequest, match=f"cannot encode the value: .*{message}"):
        make_coder(codec, value_type).encode(value)


def test_an_instance_of_another_class_is_refused() -> None:
    """Its encoding may fit the type, but readers would get a different value. A redefined class is accepted."""
    dog = msgspec.defstruct("Dog", ["name", "legs"])("Rex", 4)
    for value_type, value in [(User, dog), (User, {"name": "Ada"}), (str, b"Ada"), (bytes, "YQ==")]:
        with pytest.raises(InvalidRequest, match=f"expected {value_type.__name__}, got {type(value).__name__}"):
            make_coder(None, value_type).encode(value)
    with pytest.raises(InvalidRequest, match="expected a class, not an instance"):
        make_coder(None, dog)

    assert make_coder(None, User).encode(msgspec.defstruct("User", ["name"])("Ada")) == b'{"name":"Ada"}'


def test_a_class_can_gain_and_lose_fields() -> None:
    """A missing field takes its default, and an unknown field is ignored. A field of the wrong type is an error."""
    coder = make_coder(None, User)

    assert coder.decode(b"k", b'{"name":"Ada","title":"Countess"}') == User("Ada", 0)
    with pytest.raises(InvalidRequest, match=r"value of b'k'.*\$.name"):
        coder.decode(b"k", b'{"name":1}')


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("yaml",), "codec is 'yaml': expected 'text', 'json', 'msgpack', 'pickle' or a pair"),
        ((User,), "pass type=User instead"),
        (("pickle", User), "with type=, expected 'json' or 'msgpack'"),
        ((None, Opaque), "type is Opaque: expected a dataclass"),
        ((None, User("Ada")), "type is an object of type User"),
        ((None, "User"), "type is 'User'"),
        ((None, None, float), "key_type is float"),
        ((None, None, "str"), "key_type is 'str'"),
    ],
)
def test_invalid_arguments_are_refused_at_once(arguments: tuple[object, ...], message: str) -> None:
    """The error comes from ``bucket()``, not from the first read."""
    with pytest.raises(InvalidRequest, match=message):
        make_coder(*arguments)


@pytest.mark.parametrize("arguments", [(None,), ("text",), ("json",), ("msgpack",), (None, User), ("msgpack", User)])
def test_only_the_pickle_codec_unpickles(arguments: tuple[object, ...]) -> None:
    """No other codec falls back to pickle."""
    data = pickle.dumps(User("Ada"))

    try:
        value = make_coder(*arguments).decode(b"k", data)
    except InvalidRequest:
        value = data

    assert value == data
    assert make_coder("pickle").decode(b"k", data) == User("Ada")


@given(st.binary(max_size=8))
def test_every_stored_key_survives_the_conversion_to_text(key: bytes) -> None:
    """This includes keys that are not UTF-8."""
    coder = make_coder(None, None, str)

    text = coder.decode_key(key)

    assert type(text) is str
    assert coder.encode_key(text) == key
