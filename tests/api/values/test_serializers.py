"""The promises of the codecs for generated classes whose serializers format some fields and mask others."""

import dataclasses
import itertools
import warnings
from datetime import UTC, datetime, time
from decimal import Decimal
from typing import Annotated, Any, Generic, TypeVar

import pydantic
import pydantic.dataclasses
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import BaseModel, PlainSerializer, WrapSerializer
from pydantic_core import core_schema

from huton import InvalidRequest
from huton._api.codecs import make_coder
from tests.api.values.routes import NOW, ROUTES, SECRET, through

T = TypeVar("T")
NUMBERS = itertools.count()


class Password(str):
    """Is masked without a function in its schema."""

    __slots__ = ()

    def __str__(self):
        return "***"

    @classmethod
    def __get_pydantic_core_schema__(cls, _source, _handler):
        serialization = core_schema.to_string_ser_schema()
        return core_schema.no_info_after_validator_function(cls, core_schema.str_schema(), serialization=serialization)


@pydantic.dataclasses.dataclass
class Box(Generic[T]):
    """Only its type argument has a serializer."""

    item: T


class Page(BaseModel, Generic[T]):
    """Can be created without its type argument."""

    item: T


class Pet(BaseModel):
    """Is declared in place of its subclass."""

    name: str


class Dog(Pet):
    """Has a field that pydantic omits for a ``Pet``."""

    breed: str


@dataclasses.dataclass
class Visit:
    """Takes its ``json_encoders`` from the model around it."""

    at: datetime


def written(kind, write, **options):
    return Annotated[kind, PlainSerializer(write, **options)]


Masked = written(str, lambda _: "***")
FORMATTED = [
    (written(datetime, lambda it: it.strftime("%Y-%m-%dT%H:%M:%SZ")), NOW),
    (written(datetime, lambda it: round(it.timestamp())), datetime(2030, 1, 2, 3, 4, 5, 999_000, UTC)),
    (written(time, lambda it: it.strftime("%H:%M:%S")), NOW.time()),
    (written(Decimal, lambda it: float(it)), Decimal("0.12345678901234567890")),
    (written(list[Decimal], lambda it: [float(each) for each in it]), [Decimal("1.10"), Decimal(2) / 3]),
    (written(list[str], lambda it: sorted(it)), ["b", "c", "a"]),
    (written(list[int], lambda it: sorted(set(it))), [2, 1, 2]),
    (written(list[Pet], lambda it: sorted(it, key=str)), [Pet(name="b"), Pet(name="a")]),
    (Annotated[Any, WrapSerializer(lambda it, handler: handler(it))], {1: (NOW, b"a", None)}),
    (datetime, NOW),
    (Visit, Visit(NOW)),
    (Pet, Dog(name="rex", breed="pug")),
]
MASKED = [
    (Masked, SECRET),
    (written(str, lambda it: it[-2:], when_used="json"), SECRET),
    (written(list[str], lambda it: it[:1]), ["a", SECRET]),
    (written(dict[str, int], lambda it: {"***": 1}), {SECRET: 1}),
    (written(Pet, lambda _: {"name": ""}), Pet(name=SECRET)),
    (Password, Password(SECRET)),
]
CONTAINERS = [
    lambda kind, it: (kind, it),
    lambda kind, it: (kind | None, it),
    lambda kind, it: (list[kind], [it, it]),
    lambda kind, it: (dict[str, kind], {"a": it}),
    lambda kind, it: (Box[kind], Box(it)),
]
STYLES = ["model", "dataclass", "wrap", "encoders", "extra", "typed extra"]


def record(style, parts):
    """Return a new class with a field for each of the *parts*, and an instance. The last part may be an extra."""
    types, values = ({f"f{at}": part[side] for at, part in enumerate(parts)} for side in (0, 1))
    body, last = {"__annotations__": types, "__module__": __name__}, f"f{len(parts) - 1}"
    if style == "wrap":
        body["write"] = pydantic.model_serializer(mode="wrap")(lambda self, handler: handler(self))
    elif style == "encoders":
        body["model_config"] = {"json_encoders": {datetime: lambda it: it.strftime("%Y-%m-%d %H:%M:%S")}}
    elif style == "typed extra":
        body["model_config"], types["__pydantic_extra__"] = {"extra": "allow"}, dict[str, types.pop(last)]
    elif style == "extra":
        hidden = {"more": "***"} if SECRET in repr(values) else {}
        body["model_config"], values["more"] = {"extra": "allow"}, SECRET if hidden else "text"
        body["write"] = pydantic.model_serializer(mode="wrap")(lambda self, handler: handler(self) | hidden)
        if hidden:  # Only the extra is masked.
            del types[last], values[last]
    with warnings.catch_warnings(action="ignore"):  # ``json_encoders`` is deprecated.
        kind = type(f"Generated{next(NUMBERS)}", () if style == "dataclass" else (BaseModel,), body)
        globals()[kind.__name__] = kind = pydantic.dataclasses.dataclass(kind) if style == "dataclass" else kind
    return kind, kind(**values)


def contained(parts):
    return st.builds(lambda part, place: place(*part), st.sampled_from(parts), st.sampled_from(CONTAINERS))


@pytest.mark.slow
@settings(max_examples=150)
@given(
    st.sampled_from(STYLES),
    st.lists(contained(FORMATTED), min_size=1, max_size=2),
    st.lists(contained(MASKED), max_size=1),
    st.sampled_from(CONTAINERS),
)
def test_a_write_reads_back_equal_and_only_masked_data_is_refused(style, formatted, masked, place):
    kind, value = place(*record(style, formatted + masked))
    assert SECRET not in pydantic.TypeAdapter(kind).dump_json(value, warnings=False).decode()

    routes = ROUTES if isinstance(kind, type) else ROUTES[:3]  # The others have no type arguments.
    for route, prefix in itertools.product(routes, ["", "plain-", "exact-"]):
        try:
            stored, read = through(route, prefix, kind, value)
        except InvalidRequest as error:
            assert "cannot decode the value" not in str(error), "the write has succeeded"
            assert "does not match its declaration" not in str(error), "the write has succeeded"
            assert masked or (route == "msgpack" and "hold a secret" not in str(error))  # It needs a map for a patch.
        else:
            assert prefix == "plain-" or read == value
            assert prefix == "exact-" or SECRET not in stored


@pytest.mark.parametrize("route", ROUTES[:3])
@pytest.mark.parametrize("prefix", ["", "plain-"])
@pytest.mark.parametrize("generic", [Box, Page])
def test_a_declared_type_argument_masks_a_field(route, prefix, generic):
    value = [generic(item=SECRET)]
    with pytest.raises(InvalidRequest, match=r"\.item"):
        through(route, prefix, list[generic[Masked]], value)
    assert through(route, prefix, list[generic[str]], value)[1] == value


@pytest.mark.parametrize("route", ROUTES)
def test_an_exact_codec_keeps_a_sorted_list_beside_a_masked_field(route):
    kind, value = record("model", [FORMATTED[5], FORMATTED[7], MASKED[0]])
    assert through(route, "exact-", kind, value)[1] == value


@pytest.mark.parametrize("codec", ["json", "plain-json", "exact-json"])
def test_a_field_that_an_older_value_lacks_gets_its_default_or_is_required(codec):
    @pydantic.dataclasses.dataclass(frozen=True)
    class Order:
        count: int = pydantic.Field(gt=0)
        notes: list[str] = pydantic.Field(default_factory=list)

    coder = make_coder(codec, dict[str, list[Order]])

    assert coder.decode(b"key", b'{"a":[{"count":1}]}') == {"a": [Order(1, [])]}
    with pytest.raises(InvalidRequest, match="missing required field `count`"):
        coder.decode(b"key", b'{"a":[{}]}')
