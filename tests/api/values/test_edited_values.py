"""A typed value is read as its text says, after edits and changes of its class, and from each release that wrote it."""

import json
import operator
import os
import subprocess
import sys
from collections import deque
from dataclasses import dataclass, make_dataclass
from datetime import date, datetime, timedelta
from functools import cache
from pathlib import Path
from typing import Annotated, Any, NamedTuple
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import huton
from huton._api.codecs import make_coder
from huton._util.stored_patches import appended_patch, has_patch
from huton.tasks._calls.values import dump, load
from tests.compatibility.released.harness import SAMPLES

DAY = date(2031, 1, 15)
PARIS = datetime(2031, 1, 15, tzinfo=ZoneInfo("Europe/Paris"))

SOURCE = """
import dataclasses, datetime, typing, zoneinfo
import attrs, msgspec, pydantic

def declare(style, fields):
    body = {"__annotations__": fields} | ({"added": 7} if "added" in fields else {})
    if style == "model":
        return pydantic.create_model("Row", **{name: (kind, body.get(name, ...)) for name, kind in fields.items()})
    if style == "struct":
        return type(msgspec.Struct)("Row", (msgspec.Struct,), body)
    return {"dataclass": dataclasses.dataclass, "attrs": attrs.define}[style](type("Row", (), body))

STYLES = ["dataclass", "attrs", "struct", "model"]
FIELDS = {"name": str, "at": datetime.datetime, "loose": typing.Any}
ZONES = ["Europe/Paris", "Europe/Rome", "Asia/Tokyo", "America/Lima"]
LOOSE = [(1, datetime.date(2030, 1, 2)), {1: "a"}, "text", frozenset("abcd")]
ROWS = [
    {"name": zone, "at": datetime.datetime(2031, 1, 1 + n, tzinfo=zoneinfo.ZoneInfo(zone)), "loose": LOOSE[n]}
    for n, zone in enumerate(ZONES)
]

def write():
    from huton._api.codecs import make_coder
    kinds = {style: declare(style, FIELDS) for style in STYLES}
    return {style: make_coder(None, list[it]).encode([it(**row) for row in ROWS]) for style, it in kinds.items()}
"""


@cache
def writer():
    exec(SOURCE, names := {"__name__": __name__})
    return names


@cache
def reader(style, change):
    fields = writer()["FIELDS"] | ({"added": int} if change == "added" else {})
    if change in ("name", "loose"):
        del fields[change]
    kind = writer()["declare"](style, fields)
    return make_coder(None, list[kind]), fields


@pytest.fixture(scope="module", params=["0.4.0", "0.5.0", "this"])
def written(request):
    if request.param == "this":
        return writer()["write"]()
    texts = json.loads((SAMPLES / "rows.json").read_text())[request.param]
    return {style: text.encode() for style, text in texts.items()}


@pytest.mark.slow
@settings(max_examples=150)
@given(st.data())
def test_edited_parts_follow_the_text_and_the_others_keep_their_patches(written, data):
    def choose(choices):
        return data.draw(st.sampled_from(choices))

    stored = written[choose(writer()["STYLES"])]
    is_patched, texts = has_patch(stored), json.loads(stored)
    rows = [dict(row) for row in writer()["ROWS"]] if is_patched else [as_plain(text) for text in texts]
    moves = choose([False, True])  # An item that is both moved and edited cannot be recognized.
    for number in range(choose([1, 2, 3])):
        index = choose(range(len(rows)))
        new = {"name": "new", "at": f"204{number}-01-01T00:00:00+01:00", "loose": choose([None, True, "x", {"b": 2}])}
        action = choose(["name", "insert", "remove", "reverse"] if moves else ["nothing", *new])
        for items, item in ((texts, new), (rows, as_plain(new))):
            if action in new:
                items[index][action] = item[action]
            elif action == "insert":
                items.insert(index, item)
            elif action == "remove":
                del items[index]
            elif action == "reverse":
                items.reverse()
        text = json.dumps(texts, **choose([{"separators": (",", ":")}, {"indent": 1, "sort_keys": True}]))
        coder, fields = reader(choose(writer()["STYLES"]), choose([None, "added", "name", "loose"]))

        read = coder.decode(b"key", text.encode() + stored[len(stored.rstrip()) :] + choose([b"", b"\n"]))

        for record, row in zip(read, rows, strict=True):
            assert {name: getattr(record, name) for name in fields} == {name: row.get(name, 7) for name in fields}
            assert getattr(record.at.tzinfo, "key", None) == getattr(row["at"].tzinfo, "key", None)
        assert coder.decode(b"key", coder.encode(read)) == read


def as_plain(text):
    return text | {"at": datetime.fromisoformat(text["at"])}


@dataclass
class Box:
    """Declares nothing about its content."""

    content: Any


@dataclass
class Crate(Box):
    """Has a field that its base class lacks."""

    due: date = DAY


class Pair(NamedTuple):
    """An array in JSON."""

    day: date
    count: int


class Renamed(msgspec.Struct, rename="camel", tag=True):
    """Has other names in JSON."""

    starts_at: datetime
    the_rest: Any = None


def edited(value, kind, old, new, reader=None):
    data = make_coder("exact-json", kind).encode(value)
    assert has_patch(data)
    assert old.encode() in data
    return make_coder(None, reader or kind).decode(b"key", data.replace(old.encode(), new.encode(), 1))


@pytest.mark.parametrize(
    ("value", "old", "new", "expected"),
    [
        (Box((DAY, 7)), "7", "8", Box((DAY, 8))),
        (Box((1, DAY)), "[1", "[true", Box((True, DAY))),
        (Box((7, DAY)), "7,", "", Box((DAY,))),
        (Box({7, DAY}), '"2031-01-15"', "7", Box({7})),
        (Box({DAY: 7, 2: (3,)}), "7", "8", Box({DAY: 8, 2: (3,)})),
        (Box({"a": DAY, "b": DAY}), '"a"', '"c"', Box({"c": "2031-01-15", "b": DAY})),
        (Box(frozendict(a=DAY, b=7)), "7", "8", Box(frozendict(a=DAY, b=8))),
        (Box(Pair(DAY, 7)), "2031", "2032", Box(Pair(DAY.replace(2032), 7))),
        (Box(Pair(DAY, 7)), "7", '"x"', Box(["2031-01-15", "x"])),
        (Crate((7,)), "2031", "2032", Crate((7,), DAY.replace(2032))),
        (Crate((7,)), "7", "8", Crate((8,))),
        (Renamed(PARIS, (7,)), "7", "8", Renamed(PARIS, (8,))),
        (Renamed(PARIS, (7,)), ',"theRest":[7]', "", Renamed(PARIS)),
    ],
)
def test_an_edit_within_a_patched_part_keeps_the_rest(value, old, new, expected):
    assert repr(edited(value, Box if isinstance(value, Box) else Renamed, old, new)) == repr(expected)


def test_an_edit_that_does_not_fit_a_subclass_is_refused():
    with pytest.raises(huton.InvalidRequest, match="date"):
        edited(Crate(1), Box, "2031-01-15", "soon")


def test_a_time_that_is_now_declared_as_text_is_text():
    assert edited([PARIS], list[datetime], "", "", list[str]) == [PARIS.isoformat()]


def test_a_long_list_keeps_its_patches_when_its_first_items_are_removed():
    times = [PARIS + timedelta(days) for days in range(1200)]
    removed = "".join(f'"{each.isoformat()}",' for each in times[:10])

    assert [repr(each) for each in edited(times, list[datetime], removed, "")] == [repr(each) for each in times[10:]]


def test_an_edited_time_wins_in_the_record_of_a_task():
    stored = dump("it", [PARIS, PARIS], list[datetime])
    stored.data[0] = stored.data[0].replace("2031", "2032")
    first, second = load("it", stored, list[datetime])

    assert (first.year, repr(second)) == (2032, repr(PARIS))


def test_an_edit_reaches_the_hidden_unset_and_extra_fields_of_a_model():
    import pydantic

    class User(pydantic.BaseModel, extra="allow"):
        name: str
        note: str = "none"
        password: str = pydantic.Field("", exclude=True)

    class Revealed(User):
        password: str = ""

    user = User(name="ada", password="old", since=DAY, visits=7)

    assert edited(user, User, "7", "8") == user.model_copy(update={"visits": 8})
    assert edited(user, User, "2031", "2032").since == "2032-01-15"
    assert edited(user, User, "{", '{"password":"new",').password == "new"
    assert edited(user, User, "ada", "eve", Revealed).password == "old"
    assert edited(User(name="ada"), User, "ada", "eve").model_fields_set == {"name"}
    assert edited(User(name="ada"), User, "none", "some").model_fields_set == {"name", "note"}


@cache
def accounts():
    import pydantic

    class Excluded(pydantic.BaseModel):
        name: str
        since: datetime | None = None
        password: str = pydantic.Field("", exclude=True)

    class Redacted(Excluded):
        password: Annotated[str, pydantic.PlainSerializer(lambda _: "")] = ""

    return Excluded, Redacted


def after_edit(place, value, kind, edit):
    """Store *value* in a bucket or a task, let *edit* change its JSON in place, and read it."""
    if place == "task":
        edit((stored := dump("it", value, kind, "exact-json")).data)
        return load("it", stored, kind)
    data = (coder := make_coder("exact-json", kind)).encode(value)
    edit(text := json.loads(data))
    return coder.decode(b"key", msgspec.json.encode(text) + data[len(data.rstrip()) :])


@pytest.mark.parametrize("place", ["bucket", "task"])
@pytest.mark.parametrize("style", [0, 1], ids=["excluded", "redacted"])
def test_a_list_with_hidden_fields_is_refused_if_its_items_have_changed(place, style):
    kind = accounts()[style]

    def read(edit, has_times=False):
        times = [PARIS + timedelta(days) if has_times else None for days in range(3)]
        team = [kind(name=name, password=name, since=since) for name, since in zip("abc", times, strict=True)]
        value = after_edit(place, {"team": team}, dict[str, list[kind]], lambda text: edit(text["team"]))
        return [it.name + it.password for it in value["team"]]

    assert read(lambda text: text.append({"name": "x"})) == ["aa", "bb", "cc", "x"]
    assert read(list.clear) == []
    for edit, has_times in (
        (lambda text: text[1].update(name="x"), False),
        (list.reverse, False),
        (list.pop, False),
        (lambda text: text.pop(0), False),
        (lambda text: text.insert(0, {"name": "x"}), True),
        (list.reverse, True),
    ):
        with pytest.raises(huton.InvalidRequest, match="unclear which"):
            read(edit, has_times)


@pytest.mark.parametrize("place", ["bucket", "task"])
def test_a_hidden_field_reaches_no_other_item_of_a_replaced_tuple(place):
    kind = accounts()[0]
    team = tuple(kind(name=name, password=name) for name in "ab")

    with pytest.raises(huton.InvalidRequest, match="unclear which"):
        after_edit(place, (team, None), tuple[Any, kind | None], lambda text: text[0].reverse())
    twins = tuple(kind(name="a", password=password) for password in "12")
    with pytest.raises(huton.InvalidRequest, match="unclear which"):
        after_edit(place, (twins, None), tuple[Any, kind | None], lambda text: text[0].pop())


@pytest.mark.parametrize(
    ("value", "kind", "key", "text", "expected"),
    [
        ((DAY, 7), Any, 1, 8, (DAY, 8)),
        ({"a": DAY, "b": DAY}, Any, "a", None, {"a": None, "b": DAY}),
        (frozendict(a=DAY, b=DAY), Any, "a", None, frozendict(a=None, b=DAY)),
        (Crate((7,)), Box, "due", "2032-01-15", Crate((7,), DAY.replace(2032))),
        (Crate((7,)), Any, "content", [8], Crate((8,))),
        ([Path("a"), Path("b")], list[Path], 0, "c", [Path("c"), Path("b")]),
        ([Path("a"), Path("b")], Any, 0, "c", [Path("c"), Path("b")]),
        ([DAY, 7], Any, slice(0), ["x"], ["x", DAY, 7]),
        ({1: DAY, 2: 7}, Any, "2", 8, {1: DAY, 2: 8}),
        ({7}, Any, 0, 8, {8}),
    ],
)
def test_an_edit_wins_in_the_record_of_a_task(value, kind, key, text, expected):
    assert after_edit("task", value, kind, lambda stored: operator.setitem(stored, key, text)) == expected


def test_a_converted_or_described_value_of_a_task_is_no_edit():
    import pydantic

    class Price(pydantic.BaseModel):
        amount: Annotated[int, pydantic.PlainSerializer(lambda it: it * 100)]

    class Brief(datetime):
        def __str__(self):
            return f"{self:%Y-%m-%d %H:%M:%S}"

    @dataclass
    class Shouted:
        word: str

        def __post_init__(self):
            self.word = self.word.upper()

    moment = Brief(2031, 1, 15, microsecond=5)
    for value, kind, expected in (
        ([moment, deque([1]), {(1, 2): 3}], Any, None),
        ([moment, deque([1]), (float("inf"),), [None]], Any, None),
        (([Price(amount=10), Price(amount=1000)], moment), tuple[list[Price], Any], None),
        (["a//b", {"word": "a"}], tuple[Path, Shouted], (Path("a/b"), Shouted("A"))),
    ):
        assert load("it", dump("it", value, kind, "exact-json"), kind) == (expected or value)


@pytest.mark.slow
def test_patches_have_the_bytes_of_their_release():
    program = f"""{SOURCE}
from huton._api.codecs import make_coder
from huton._api.values.exact import dump_exact

class User(pydantic.BaseModel):
    password: str = pydantic.Field("", exclude=True)

from huton._api import typed_codec
from huton._api.values import exact
typed_codec.seal = exact.seal = lambda patch, *_, **__: patch  # That release wrote no seals, and ignores them.
make_coder = lambda _, kind, make=make_coder: make("exact-json", kind)
dump_exact = lambda *args: exact.dump_exact(*args, keeps_hidden=True)

times = [datetime.datetime(2031, month, 1, tzinfo=zoneinfo.ZoneInfo("Europe/London")) for month in (1, 7)]
for value, kind in (
    ([User(password="a"), User()], list[User]),
    (LOOSE[:3], list[typing.Any]),
    *((dict([(key, times)]), dict[str, list[datetime.datetime]]) for key in map(chr, (97, 127, 233))),
):
    print(ascii([make_coder(None, kind).encode(value), dump_exact(value, kind), dump_exact(value, kind, "json")]))
"""
    released = (SAMPLES / "patches-0.5.0.txt").read_text()

    assert subprocess.check_output([sys.executable, "-c", program], text=True) == released


@pytest.mark.parametrize("last", [PARIS, PARIS.replace(1900), PARIS.replace(2031, 10, 26, 2, fold=1), None])
def test_a_list_of_times_keeps_its_zones(last):
    times = [PARIS.replace(tzinfo=ZoneInfo("Europe/London"), microsecond=5), last]
    coder = make_coder(None, list[datetime | None])

    assert repr(coder.decode(b"key", coder.encode(times))) == repr(times)


@pytest.mark.parametrize("size", [0.5, 1, float("-0")])
@pytest.mark.parametrize("at", [PARIS, PARIS.replace(tzinfo=None), PARIS.replace(tzinfo=None, fold=1), None])
def test_a_record_of_scalars_gets_the_patch_of_any_other_record(at, size):
    flat = make_dataclass("Flat", [("at", datetime | None), ("size", float)])
    nested = make_dataclass("Flat", [("at", datetime | None), ("size", float), ("more", list[int] | None, None)])

    patches = [appended_patch(make_coder(None, cls).encode(cls(at, size))) for cls in (flat, nested)]

    assert patches[0] == patches[1]


def test_a_serializer_that_hides_or_varies_a_value_is_no_edit():
    import pydantic

    class Card(pydantic.BaseModel):
        owner: str
        number: Annotated[str, pydantic.PlainSerializer(lambda _: "hidden")]
        pin: Annotated[str, pydantic.PlainSerializer(lambda _: os.urandom(8).hex())]

    card = Card(owner="ada", number="1", pin="2")

    assert edited(card, Card, "ada", "eve") == Card(owner="eve", number="1", pin="2")
    assert edited(card, Card, "hidden", "3") == Card(owner="ada", number="3", pin="2")


def test_a_read_does_not_change_an_instance_that_a_validator_shares():
    import pydantic

    class Unit(pydantic.BaseModel):
        name: str = "m"

    shared = Unit(name="m")

    class Length(pydantic.BaseModel):
        unit: Annotated[Unit, pydantic.AfterValidator(lambda _: shared)]

    assert edited(Length.model_construct(unit=Unit()), Length, "", "").unit.model_fields_set == set()
    assert shared.model_fields_set == {"name"}


# ---------------------------------------------------------------------- the choice of a codec


def test_a_plain_codec_writes_what_the_library_writes():
    import pydantic

    class Account(pydantic.BaseModel, serialize_by_alias=True):
        since: datetime = pydantic.Field(alias="memberSince")
        password: str = pydantic.Field("", exclude=True)
        token: pydantic.SecretStr | None = None

        @pydantic.computed_field
        def year(self) -> int:
            return self.since.year

    account, coder = Account(memberSince=PARIS, password="secret"), make_coder("plain-json", Account)
    text = account.model_dump_json().encode()

    assert coder.encode(account) == text
    assert make_coder("plain-json", list[Account]).encode([account]) == b"[%b]" % text
    assert make_coder("plain-json", tuple[bytes, Account]).encode((b"a", account)) == b'["YQ==",%b]' % text
    assert coder.decode(b"key", text) == Account(memberSince=PARIS)
    assert coder.decode(b"key", make_coder("exact-json", Account).encode(account)) == account
    for name in ("json", "msgpack"):
        assert make_coder(f"plain-{name}", Box).encode(Crate(PARIS)) == getattr(msgspec, name).encode(Crate(PARIS))
    assert make_coder("exact-json", Account).encode_element(account) in coder.element_encodings(account)
    with pytest.raises(huton.InvalidRequest, match="masks"):
        coder.encode(Account(memberSince=PARIS, token="secret"))
    with pytest.raises(huton.InvalidRequest, match="Expected `int`"):
        make_coder("plain-json", list[int]).encode(["a"])
    with pytest.raises(huton.InvalidRequest, match="pass type="):
        make_coder("plain-json")


def test_a_plain_codec_loses_no_field_to_an_alias():
    import pydantic

    class Row(pydantic.BaseModel):
        remote_id: int = pydantic.Field(alias="id")
        id: int = pydantic.Field(alias="pk")

    class Output(pydantic.BaseModel, serialize_by_alias=True):
        unit_price: int = pydantic.Field(0, serialization_alias="unitPrice")

    for kind, value in (Row, row := Row(id=1, pk=2)), (list[Row], [row]), (tuple[Row, bytes], (row, b"")):
        coder = make_coder("plain-json", kind)
        assert coder.decode(b"key", coder.encode(value)) == value
    with pytest.raises(huton.InvalidRequest, match="alias"):
        make_coder("plain-json", list[Output]).encode([Output(unit_price=3)])


# ---------------------------------------------------------------------- checks whose outcome changes


def test_a_stored_time_may_pass():
    """pydantic reads the real clock, so this test stores a past time through a class that accepts it."""
    import pydantic

    class Before(pydantic.BaseModel):
        at: datetime
        size: int = 1

    class Reminder(pydantic.BaseModel):
        at: pydantic.FutureDatetime
        size: pydantic.PositiveInt = 1
        later: list[Reminder] = []
        _owner: str = "nobody"

    past = PARIS.replace(year=2001)
    expected, coder = Reminder.model_construct(at=past), make_coder(None, Reminder)
    stored, event = make_coder(None, Before).encode(Before(at=past)), dump("it", {"at": past}, dict, mode="json")

    assert repr(coder.decode(b"key", stored)) == repr(expected)
    assert load("it", dump("it", [Before(at=past)], list[Before]), list[Reminder]) == [expected]
    assert load("it", dump("it", expected, Reminder), Reminder) == expected
    assert load("it", dump("it", past, datetime), pydantic.FutureDatetime) == past
    assert load("it", {"at": "2200-01-01T00:00Z", "later": [{"at": str(past)}]}, Reminder).later == [expected]
    assert load("it", event, Reminder, sent_at=past.timestamp() - 1) == expected
    for refused in (
        lambda: load("it", event, Reminder, sent_at=past.timestamp() + 1),
        lambda: load("it", dump("it", Before(at=past, size=0), Before), Reminder),
        lambda: dump("it", {"at": past}, Reminder),
        lambda: coder.for_cache().decode(b"key", stored),
    ):
        with pytest.raises(huton.InvalidRequest):
            refused()


def test_a_stored_argument_arrives_although_a_validator_now_rejects_it():
    import pydantic

    taken = set()

    def check(name):
        if name in taken:
            raise ValueError("the name is taken")
        return name

    class Model(pydantic.BaseModel):
        name: Annotated[
            str, pydantic.BeforeValidator(check), pydantic.WrapValidator(lambda it, handler: check(handler(it)))
        ]
        at: Annotated[datetime, pydantic.PlainSerializer(lambda it: f"@{it}")]

        @pydantic.field_validator("at", mode="before")
        @classmethod
        def parse(cls, at):
            return at.removeprefix("@") if isinstance(at, str) else at

        @pydantic.model_validator(mode="after")
        def is_free(self):
            return check(self.name) and self

    class Names(pydantic.RootModel[list[Model]]):
        pass

    @dataclass
    class Hooked:
        name: str
        data: bytes

        def __post_init__(self):
            check(self.name)

    @attrs.frozen
    class Validated:
        name: str = attrs.field(validator=lambda _self, _field, name: check(name))

    values = [model := Model(name="a", at=PARIS), Names([model]), Hooked("a", b"\xff"), Validated("a")]
    stored = [dump("it", {"key": value}, dict[str, type(value) | None]) for value in values]
    taken.add("a")

    for value, data in zip(values, stored, strict=True):
        assert repr(load("it", data, dict[str, type(value) | None])) == repr({"key": value})
    with pytest.raises(huton.InvalidRequest, match="taken"):
        dump("it", {"name": "a"}, Validated)
    with pytest.raises(huton.InvalidRequest, match="taken"):
        load("it", {"name": "a"}, Validated, sent_at=0)
