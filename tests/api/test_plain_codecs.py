"""The plain codecs store nothing that pydantic excludes or redacts in a dataclass, and keep the released encoding."""

from __future__ import annotations

import dataclasses
from datetime import UTC, datetime
from typing import Annotated, Any

import msgspec
import pydantic
import pydantic.dataclasses
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import Field, PlainSerializer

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
    def last_digits(self, card: str) -> str:
        return card[-4:]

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
    visible = wrap(User(photo, seen, "1234", ("***",), Standard()))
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


def test_a_model_serializer_decides_what_is_stored():
    assert make_coder("plain-json", Summarized).encode(Summarized("a", SECRET)) == b'{"name":"a","password":""}'


@pytest.mark.parametrize(
    ("annotation", "message"),
    [
        (Annotated[int, Field(exclude=True)], "excludes Login.pin"),
        (Annotated[int, Field(exclude=True, default_factory=lambda: 1234)], "excludes Login.pin"),
        (Annotated[int, PlainSerializer(lambda _: "***")], "serializer of Login.pin"),
    ],
)
def test_a_field_without_a_readable_replacement_is_refused(annotation, message):
    kind = pydantic.dataclasses.dataclass(type("Login", (), {"__annotations__": {"pin": annotation}}))
    with pytest.raises(InvalidRequest, match=message):
        make_coder("plain-json", kind).encode(kind(1234))
