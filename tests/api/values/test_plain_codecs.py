"""The plain codecs omit what pydantic excludes or masks in a dataclass, and otherwise keep the released encoding."""

from __future__ import annotations

import dataclasses
from datetime import UTC, date, datetime
from typing import Annotated, Any, NotRequired

import attrs
import msgspec
import pydantic
import pydantic.dataclasses
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import Field, PlainSerializer
from typing_extensions import TypedDict

from huton import InvalidRequest
from huton._api.codecs import make_coder
from huton._api.values.exact import dump_plain

SECRET = "hunter2"
Masked = Annotated[str, PlainSerializer(lambda _: "***", when_used="json")]


@dataclasses.dataclass(frozen=True)
class Standard:
    """pydantic applies its options here only inside a ``User``."""

    pin: Annotated[str, Field(exclude=True)] = ""


@pydantic.dataclasses.dataclass(frozen=True)
class User:
    """Has each kind of hidden field, and two that pydantic would encode differently."""

    photo: bytes
    seen: datetime
    card: str
    codes: tuple[Masked, ...]
    nested: Standard
    password: str = Field(default="", exclude=True)
    tokens: tuple[str, ...] = Field(default_factory=tuple, exclude=True)

    @pydantic.field_serializer("card")
    def mask(self, card: str) -> str:
        return "****"

    @pydantic.field_serializer("seen")
    def timestamp(self, seen: datetime) -> float:
        return seen.timestamp()


class Team(msgspec.Struct):
    """Declares its users."""

    members: dict[str, list[User]]


@dataclasses.dataclass
class Box:
    """Does not declare its users."""

    content: Any


PLACES = [
    (User, lambda user: user),
    (frozenset[User], lambda user: frozenset([user])),
    (Team, lambda user: Team({"a": [user, user]})),
    (Box, lambda user: Box((1, {"a": user}))),
]


@pytest.mark.slow
@settings(max_examples=40)
@given(st.sampled_from(["json", "msgpack"]), st.sampled_from(PLACES), st.binary(), st.integers(0, 2**32))
def test_only_the_hidden_data_differs_from_what_msgspec_writes(format, place, photo, seconds):
    """Version 0.6.0 writes and reads these types with plain msgspec."""
    (kind, wrap), module, seen = place, getattr(msgspec, format), datetime.fromtimestamp(seconds, UTC)
    value = wrap(User(photo, seen, SECRET + "1234", (SECRET,), Standard(SECRET), SECRET, (SECRET,)))
    visible = wrap(User(photo, seen, "****", ("***",), Standard()))
    coder, released = make_coder(f"plain-{format}", kind), module.encode(value)

    assert coder.encode(value) == coder.encode_element(value) == module.encode(visible)
    assert coder.encode_new_member(value) == coder.encode_member(value) == coder.encode_member(visible)
    assert dump_plain(value, kind) == dump_plain(visible, kind)
    assert coder.decode(b"k", released) == module.decode(released, type=kind)
    assert module.encode(value) == released


@pydantic.dataclasses.dataclass
class Summarized:
    """Has a serializer for all fields."""

    name: str
    password: str = ""

    @pydantic.model_serializer
    def summary(self) -> dict[str, str]:
        return {"name": self.name}


def holder(annotation):
    return pydantic.dataclasses.dataclass(type("Holder", (), {"__annotations__": {"field": annotation}}))


@dataclasses.dataclass
class Foreign:
    """pydantic has no schema for this class."""

    team: Team


@dataclasses.dataclass
class ForeignWithPin(Foreign):
    """Has an option of pydantic nevertheless."""

    pin: Annotated[str, Field(exclude=True)] = SECRET


def test_a_class_that_only_msgspec_supports_is_stored():
    value = holder(Any)(Foreign(Team({})))
    assert make_coder("plain-json", type(value)).encode(value) == msgspec.json.encode(value)


def test_a_deep_value_is_stored():
    value = {}
    for _ in range(500):
        value = {"a": value}
    assert make_coder("plain-json", dict[str, Any]).encode(value) == msgspec.json.encode(value)


@pytest.mark.parametrize("format", ["json", "msgpack"])
@pytest.mark.parametrize(
    "value",
    [
        holder(Annotated[date, PlainSerializer(lambda day: day.strftime("%d.%m.%Y"))])(date(2024, 3, 1)),
        holder(Annotated[float, PlainSerializer(lambda number: round(number, 2))])(1.23456),
        holder(Annotated[str, PlainSerializer(lambda text: text.upper())])("ada"),
        holder(Annotated[int, PlainSerializer(lambda stars: "*" * stars)])(3),
        holder(Annotated[int, PlainSerializer(lambda number: 1 / number)])(0),
        holder(Annotated[int, Field(exclude=True)])(1),
        holder(Annotated[int, Field(exclude=True, default=None)])(1),
        holder(Annotated[int, Field(exclude=True, default_factory=lambda: 1234)])(1),
        holder(Any)(ForeignWithPin(Team({}))),
        Summarized("a", "b"),
    ],
)
def test_a_value_without_a_safe_replacement_is_refused(format, value):
    for codec in (format, f"plain-{format}"):
        with pytest.raises(InvalidRequest, match=f"exact-{format}"):
            make_coder(codec, type(value)).encode(value)


class Options(TypedDict):
    """Has an excluded key beside a formatted one."""

    ratio: Annotated[float, PlainSerializer(lambda number: round(number, 1))]
    token: NotRequired[Annotated[str, Field(exclude=True)]]


def test_excluded_data_is_removed_beside_a_serializer_that_loses_nothing():
    value = holder(Options)({"ratio": 0.5, "token": SECRET})
    assert make_coder("plain-json", type(value)).encode(value) == b'{"field":{"ratio":0.5}}'


@pytest.mark.parametrize("codec", ["json", "plain-json", "exact-json", "exact-msgpack"])
def test_a_required_private_field_of_attrs_is_refused_with_advice(codec):
    cls = attrs.make_class("Account", {"_pin": attrs.field(type=int)})

    with pytest.raises(InvalidRequest, match=r"`_pin`.*: give a private field of an attrs class a default"):
        make_coder(codec, list[cls]).encode([cls(7)])
