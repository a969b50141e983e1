# ruff: noqa: D101  # the classes are inputs
"""An index reads each kind of class and field as the bucket's codec does, or ``Index`` says why it cannot."""

import enum
import pickle
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from math import inf, nan
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, NotRequired, TypeAliasType, TypedDict, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest

import huton
from huton._api.codecs import make_coder
from huton._api.coded_bucket import CodedBucket
from huton._runtime.backend.transactions.read_set import conflict_error
from huton._util.tuples import pack
from huton.core.kv.conditions import AtRevision, RangeUnchanged
from tests.api.indexes.store import new_bucket, write_raw
from tests.runtime.backend.fake_backend import run_now

T = TypeVar("T")
CODECS = (None, "plain-json", "exact-json")
NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


class Color(enum.Enum):
    BLUE = "blue"
    RED = "red"


class Level(enum.IntEnum):
    LOW = 2
    HIGH = 10


ASCENDING = [
    (str, ["", "Z", "a", "a\0", 'a"\\', "é", "\uffff", "😀"]),
    (int, [-(10**30), -1, 0, 9, 10, 2**64]),
    (float, [-1e300, 0.0, 1e-9, 0.1, 2, 1e22]),
    (Decimal, [Decimal("-1.5"), Decimal("1E-7"), Decimal("1.10"), Decimal("1E+3")]),
    (bool, [False, True]),
    (date, [date.min, date(2030, 1, 1), date.max]),
    (datetime, [NOON.replace(tzinfo=ZoneInfo("Asia/Tokyo")), NOON, NOON + timedelta(microseconds=1)]),
    (UUID, [UUID(int=1), UUID(int=2**127)]),
    (Color, list(Color)),
    (Level, list(Level)),
    (Literal["a", "b"] | None, [None, "a", "b"]),
    (Annotated[int, "a note"] | None, [None, -1, 1]),
    (NewType("UserId", int), [2, 10]),
]

MAKERS = {
    "dataclass": lambda kind: make_dataclass("Row", [("x", kind), ("other", int, 0)]),
    "attrs": lambda kind: attrs.make_class("Row", {"x": attrs.field(type=kind)}),
    "struct": lambda kind: msgspec.defstruct("Row", [("x", kind)], rename="upper", tag=True),
    "model": lambda kind: pydantic.create_model("Row", x=(kind, pydantic.Field()), other=(int, 0)),
    "pydantic dataclass": lambda kind: pydantic.dataclasses.dataclass(make_dataclass("Row", [("x", kind)])),
    "typed dict": lambda kind: TypedDict("Row", {"x": kind}),
}


def indexed(kind, *fields, codec=None):
    bucket, index = new_bucket(kind, codec=codec), huton.Index(kind, *fields)
    run_now(bucket.create_index(index))
    return bucket, index


def found(bucket, index, *values, **options):
    return [entry.key for entry in run_now(bucket.find(index, *values, **options))]


def check_order(cls, values, codec):
    bucket, index = indexed(cls, "x", codec=codec)
    keys = list("zyxwvuts"[: len(values)])
    run_now(bucket.set_many({key: cls(x=value) for key, value in zip(keys, values, strict=True)}))

    assert found(bucket, index) == keys
    assert [found(bucket, index, value) for value in values] == [[key] for key in keys]
    assert found(bucket, index, start=values[-1]) == keys[-1:]


@pytest.mark.parametrize("maker", MAKERS)
def test_each_type_is_ordered_in_each_kind_of_class(maker):
    for number, (kind, values) in enumerate(ASCENDING):
        check_order(MAKERS[maker](kind), values, None)
        check_order(MAKERS[maker](kind), values, CODECS[1 + number % 2])


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        (pydantic.AwareDatetime, [NOON, NOON + timedelta(1)]),
        (pydantic.PositiveInt | None, [None, 2, 10]),
        (Annotated[int, pydantic.PlainValidator(int)], [2, 10]),
        (pydantic.HttpUrl, ["http://a.example/", "http://b.example/"]),
        (TypeAliasType("Name", str), ["a", "b"]),
    ],
)
def test_types_of_pydantic(kind, values):
    check_order(MAKERS["model"](kind), values, None)


class Aliased(pydantic.BaseModel):
    x: str = pydantic.Field("none", validation_alias=pydantic.AliasChoices("X", "ex"))


class WrittenByAlias(pydantic.BaseModel, serialize_by_alias=True, validate_by_name=True):
    x: str = pydantic.Field("none", alias="X")


class Crossed(pydantic.BaseModel):
    x: str = pydantic.Field("none", alias="X")
    X: str = pydantic.Field("other", alias="x")


class Renamed(msgspec.Struct, omit_defaults=True):
    x: str = msgspec.field(default="none", name="X")


@dataclass
class Box(Generic[T]):
    x: str = "none"
    content: T | None = None


@pydantic.dataclasses.dataclass
class Constrained:
    x: str = pydantic.Field("none", min_length=1)


@attrs.define
class WithAttrs:
    x: str = attrs.field(default="none", alias="ex")
    _secret: str = ""


@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.parametrize("cls", [Aliased, WrittenByAlias, Crossed, Renamed, Box[int], Constrained, WithAttrs])
def test_names_and_defaults_agree_with_the_decoder(cls, codec):
    bucket, index = indexed(cls, "x", codec=codec)
    for number, text in enumerate(["{}", '{"x":"a"}', '{"X":"b"}', '{"ex":"c"}', '{"x":"a","X":"b","ex":"c"}']):
        write_raw(bucket, f"raw {number}", text)
        run_now(bucket.set(f"written {number}", run_now(bucket.get(f"raw {number}"))))

    entries = run_now(bucket.scan())
    for value in ("none", "other", "a", "b", "c"):
        assert found(bucket, index, value) == [entry.key for entry in entries if entry.value.x == value]


class Partial(TypedDict):
    x: NotRequired[int]


class Unset(msgspec.Struct):
    x: int | msgspec.UnsetType = msgspec.UNSET


@pytest.mark.parametrize("cls", [Partial, Unset])
def test_a_field_that_may_be_absent_counts_as_none(cls):
    bucket, index = indexed(cls, "x")
    run_now(bucket.set_many({"absent": cls(), "present": cls(x=1)}))

    assert found(bucket, index, None) == ["absent"]


@pytest.mark.parametrize("default", [field(default_factory=lambda: "new"), None, "long" * 100])
def test_a_field_without_a_usable_default_is_required(default):
    bucket, _ = indexed(make_dataclass("Row", [("x", str, default)]), "x")

    with pytest.raises(huton.CommandFailed, match=r"'key'.*'x'"):
        write_raw(bucket, "key", "{}")


class Hidden(pydantic.BaseModel):
    x: str = pydantic.Field("", exclude=True)
    password: pydantic.SecretStr | None = None
    path: str = pydantic.Field("", validation_alias=pydantic.AliasPath("a", 0))


class Rewritten(pydantic.BaseModel):
    encoded: pydantic.Base64Str
    nested: pydantic.Json[str]
    short: str
    cents: Annotated[int, pydantic.PlainSerializer(lambda cents: cents // 100)] | None
    aliased: TypeAliasType("Rounded", Annotated[float, pydantic.PlainSerializer(round)])
    url: Annotated[pydantic.HttpUrl, pydantic.PlainSerializer(lambda url: url.host)]
    day: date

    @pydantic.field_serializer("short", "day")
    def shorten(self, value):
        return str(value)[:3]


class Plain(pydantic.BaseModel):
    x: int


class Dumps(Plain):
    def model_dump(self, **options):
        return {"x": self.x + 1}


class DumpsJson(Plain):
    def model_dump_json(self, **options):
        return "{}"


class SerializesItself(Plain):
    serialize = pydantic.model_serializer(lambda self: {"x": 0})


class SerializesAll(Plain):
    serialize = pydantic.field_serializer("*")(lambda self, value: -value)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ((Box,), "1 to 8"),
        ((Box, ["x"]), "names of fields"),
        ((Box, "x", "x"), "different"),
        ((Box, "y"), "Box stores no field 'y': expected one of 'x', 'content'"),
        ((Renamed, "X"), "no field 'X'"),
        ((WithAttrs, "_secret"), "no field '_secret'"),
        *[((Rewritten, name), "a serializer") for name in Rewritten.model_fields],
        *[((cls, "x"), "a serializer") for cls in (Dumps, DumpsJson, SerializesItself, SerializesAll)],
        ((Hidden, "x"), "no field 'x'"),
        ((Hidden, "password"), "cannot index Hidden.password"),
        ((make_dataclass("Row", [("x" * 300, str)]), "x" * 300), "cannot index"),
        *[
            ((MAKERS["dataclass"](kind), "x"), "cannot index Row.x, which has the type")
            for kind in (list[str], int | float, Literal[1, "a"], Any, bytes, timedelta, Box, None)
        ],
        *[
            ((cls, "x"), "JSON object")
            for cls in (
                dict,
                "Box",
                Box(),
                list[Box],
                NamedTuple("Row", [("x", int)]),
                msgspec.defstruct("Row", [("x", int)], array_like=True),
                pydantic.RootModel[int],
            )
        ],
    ],
)
def test_an_impossible_index_is_refused(arguments, message):
    with pytest.raises(TypeError, match=message):
        huton.Index(*arguments)


@pytest.mark.filterwarnings("ignore:.*json_encoders")
def test_json_encoders_matter_only_to_their_types():
    cls = pydantic.create_model("Row", x=int, y=str, __config__={"json_encoders": {int: abs}})

    huton.Index(cls, "y")
    with pytest.raises(TypeError, match="a serializer"):
        huton.Index(cls, "x")


def test_only_a_description_of_the_stored_json_suits_a_model_that_rewrites_it():
    bucket, index = new_bucket(Dumps, codec="plain-json"), huton.Index(MAKERS["typed dict"](int), "x")

    with pytest.raises(huton.InvalidRequest, match="model_dump"):
        run_now(bucket.create_index(huton.Index(Plain, "x")))
    run_now(bucket.create_index(index))
    run_now(bucket.set("key", Dumps(x=1)))
    assert found(bucket, index, 2) == ["key"]


@pytest.mark.parametrize("maker", MAKERS)
@pytest.mark.parametrize("number", [nan, inf, -inf])
def test_a_float_that_json_stores_as_null_is_refused(maker, number):
    bucket, index = indexed(cls := MAKERS[maker](float | None), "x")

    with pytest.raises(huton.CommandFailed, match=r"(?i)'x' is null in the JSON, which may stand for NaN"):
        run_now(bucket.set("key", cls(x=number)))
    run_now(bucket.drop_index(index))
    run_now(bucket.set("key", cls(x=number)))
    with pytest.raises(huton.CommandFailed, match="NaN"):
        run_now(bucket.create_index(index))


def test_infinity_in_a_frozendict_is_refused():
    run_now((bucket := new_bucket(Mapping[str, Any])).create_index(huton.Index(Reading, "x")))

    with pytest.raises(huton.CommandFailed, match="may stand for NaN"):
        run_now(bucket.set("key", frozendict(x=inf)))


@dataclass
class Reading:
    x: float | None
    y: float | None = None
    history: list[float | None] = field(default_factory=list)


def test_only_nan_in_the_indexed_field_is_refused_however_long_the_patch_is():
    bucket, index = indexed(Reading, "x")
    run_now(bucket.set_many({"none": Reading(None, nan, [inf]), "one": Reading(1, nan)}))

    assert found(bucket, index) == ["none", "one"]
    with pytest.raises(huton.CommandFailed, match="NaN"):
        run_now(bucket.set("key", Reading(nan, history=[inf] * 100)))


@pytest.mark.parametrize("maker", ["dataclass", "typed dict"])
@pytest.mark.parametrize("other", [{"limit": inf}, {"x": nan}, ("text", inf), '"x":NaN', Reading(-inf)])
def test_none_is_accepted_beside_a_nested_nan(maker, other):
    fields = {"x": float | None, "other": Any}
    cls = TypedDict("Row", fields) if maker == "typed dict" else make_dataclass("Row", fields.items())
    bucket, index = indexed(cls, "x")
    run_now(bucket.set("key", cls(x=None, other=(other,) if isinstance(other, str) else other)))

    assert found(bucket, index, None) == ["key"]
    with pytest.raises(huton.CommandFailed, match="NaN"):
        run_now(bucket.set("key", cls(x=nan, other=other)))


@pytest.mark.parametrize("maker", ["dataclass", "model"])
def test_nan_is_refused_in_a_subclass_whose_patch_replaces_the_whole_value(maker):
    bucket, _ = indexed(cls := MAKERS[maker](float | None), "x")

    with pytest.raises(huton.CommandFailed, match="NaN"):
        run_now(bucket.set("key", type("Special", (cls,), {})(x=nan)))


@pytest.mark.parametrize(
    ("kind", "config"),
    [
        (Annotated[str, pydantic.Field(pattern="(?!blue)[a-z]+")], {"regex_engine": "python-re"}),
        (Color, {"use_enum_values": True}),
    ],
)
def test_a_configuration_that_rewrites_nothing_is_accepted(kind, config):
    bucket, index = indexed(cls := pydantic.create_model("Row", x=kind, __config__=config), "x")
    run_now(bucket.set("key", cls(x="red")))

    assert found(bucket, index, "red") == ["key"]


@pytest.mark.parametrize("is_opened_early", [False, True])
def test_a_model_may_name_a_class_that_is_defined_after_it(is_opened_early, monkeypatch):
    class Row(pydantic.BaseModel):
        x: Later  # noqa: F821

    if is_opened_early:
        new_bucket(Row)
    monkeypatch.setitem(globals(), "Later", Color)
    bucket, index = indexed(Row, "x")
    run_now(bucket.set("key", Row(x=Color.RED)))

    assert found(bucket, index, Color.RED) == ["key"]


def test_an_alias_path_matters_only_to_the_codec_that_reads_it():
    indexed(Hidden, "path")
    with pytest.raises(TypeError, match="alias path"):
        indexed(Hidden, "path", codec="plain-json")


@pytest.mark.parametrize(
    ("kind", "codec"),
    [
        (Box, "msgpack"),
        (Box, "plain-msgpack"),
        (None, "msgpack"),
        (None, "pickle"),
        (None, "text"),
        (None, (pickle.dumps, pickle.loads)),
        (Renamed, None),
        (Partial, None),
        (list[Box], None),
    ],
)
def test_a_handle_whose_values_cannot_fit_creates_no_index(kind, codec):
    bucket = new_bucket(kind, codec=codec)

    with pytest.raises(huton.InvalidRequest, match=r"codec|type"):
        run_now(bucket.create_index(huton.Index(Box, "x")))
    assert run_now(bucket.indexes()) == []


@pytest.mark.parametrize(
    ("kind", "codec"), [(None, None), (None, "json"), (dict[str, Any], None), (WithAttrs, None), (Box | None, None)]
)
def test_any_handle_that_may_store_fitting_json_can_use_an_index(kind, codec):
    bucket, index = new_bucket(kind, codec=codec), huton.Index(Box, "x")
    run_now(bucket.create_index(index))
    write_raw(bucket, "key", '{"x":"a"}')

    assert found(bucket, index, "a") == ["key"]


@dataclass
class Event:
    name: str
    at: datetime
    size: float = 0


class Text(str):
    __slots__ = ()


class Time(datetime):
    pass


@pytest.mark.parametrize(
    ("values", "options", "message"),
    [
        ((b"a",), {}, "str for 'name'"),
        ((None,), {}, "str for 'name'"),
        (("\ud800",), {}, "'name'"),
        (("a", "2030-01-01T12:00:00Z"), {}, "time zone for 'at'"),
        (("a", NOON.replace(tzinfo=None)), {}, "time zone for 'at'"),
        (("a",), {"start": NOON.date()}, "time zone for 'at'"),
        (("a", NOON, True), {}, "number for 'size'"),
        (("a", NOON), {"stop": float("nan")}, "number for 'size'"),
        (("a", NOON, 1, 2), {}, "3 fields"),
        (("a", NOON, 1), {"start": 1}, "3 fields"),
        (("a",), {"prefix": "2030"}, "prefix"),
        ((), {"prefix": b"a"}, "str for 'name'"),
        ((), {"limit": -1}, "limit"),
        ((), {"limit": "1"}, "limit"),
        ((), {"after": b"AAAA"}, "cursor"),
        ((), {"after": "nonsense"}, "cursor"),
    ],
)
def test_an_invalid_lookup_is_refused(values, options, message):
    bucket, index = indexed(Event, "name", "at", "size")

    with pytest.raises(huton.InvalidRequest, match=message):
        found(bucket, index, *values, **options)


def test_a_lookup_accepts_equal_values_of_other_types():
    bucket, index = indexed(Event, "name", "at", "size")
    run_now(bucket.set("key", Event("blue", NOON, 2.0)))

    assert found(bucket, index, Text("blue"), Time.fromtimestamp(NOON.timestamp(), UTC), Decimal(2)) == ["key"]
    assert found(bucket, index, Color.BLUE, NOON.astimezone(timezone(timedelta(hours=-3))), Level.LOW) == ["key"]


def test_a_url_that_was_read_can_be_looked_up():
    bucket, index = indexed(cls := MAKERS["model"](pydantic.HttpUrl), "x")
    run_now(bucket.set("key", cls(x="http://a.example")))

    assert found(bucket, index, run_now(bucket.get("key")).x) == ["key"]


@pytest.mark.parametrize("kind", [int, float, Decimal])
def test_a_bound_may_be_infinite(kind):
    bucket, index = indexed(cls := MAKERS["dataclass"](kind | None), "other", "x")
    run_now(bucket.set_many({"a": cls(None), "b": cls(kind(-5)), "c": cls(kind(5)), "d": cls(kind(0), other=1)}))

    assert found(bucket, index, 0, start=-inf, stop=Decimal("Infinity")) == ["b", "c"]
    assert found(bucket, index, 0, start=inf) == found(bucket, index, 0, stop=-inf) == []


@pytest.mark.parametrize(
    ("key_type", "key", "shown"),
    [
        (int, 7, "7"),
        (tuple[str, int], ("é", 7), r"('\xe9', 7)"),
        (str, "00:1a:2b:3c:4d:5e", "b'00:1a:2b:3c:4d:5e'"),  # These bytes are also a packed UUID.
    ],
)
def test_an_error_shows_a_key_as_the_program_wrote_it(key_type, key, shown):
    bucket = CodedBucket(new_bucket(None), make_coder("json", None, key_type))
    run_now(bucket.create_index(huton.Index(Box, "x", unique=True)))
    write_raw(bucket, "holder", "{}")

    with pytest.raises(huton.UniqueViolation, match=re.escape(f"the keys {shown} and b'holder' ")):
        run_now(bucket.set(key, {}))
    with pytest.raises(huton.CommandFailed, match=re.escape(f"the key {shown} does not fit") + ".*in bucket b'b'"):
        run_now(bucket.set(key, {"x": 1}))


@pytest.mark.parametrize(
    "condition", [AtRevision(b"b", pack(("acme", 7)), (1,)), RangeUnchanged(b"b", pack(("acme", 7)), None, 0, 0)]
)
def test_a_conflict_shows_a_key_as_the_program_wrote_it(condition):
    assert "('acme', 7) in bucket" in str(conflict_error(condition))


def test_a_cursor_of_another_index_or_of_a_scan_is_refused():
    bucket, index = indexed(Event, "name")
    run_now(bucket.create_index(other := huton.Index(Event, "at")))
    run_now(bucket.set_many(dict.fromkeys("ab", Event("a", NOON))))

    for page in (run_now(bucket.find(other, limit=1)), run_now(bucket.scan(limit=1))):
        with pytest.raises(huton.InvalidRequest, match="cursor"):
            found(bucket, index, after=page.cursor)
    with pytest.raises(huton.InvalidRequest, match="cursor"):
        run_now(bucket.scan(after=run_now(bucket.find(index, limit=1)).cursor))


def test_each_call_refuses_what_is_not_an_index():
    bucket = new_bucket(Event)

    for call in (bucket.create_index, bucket.drop_index, bucket.find):
        with pytest.raises(huton.InvalidRequest, match=r"huton\.Index"):
            run_now(call("name"))


def test_an_index_and_its_description_can_be_pickled():
    bucket, index = indexed(Event, "name", "at")
    index, (info,) = pickle.loads(pickle.dumps((index, run_now(bucket.indexes()))))

    assert repr(index) == "Index(Event, 'name', 'at')"
    assert found(bucket, index) == []
    assert run_now(bucket.drop_index(info))
