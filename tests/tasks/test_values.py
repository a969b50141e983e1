"""A value arrives equal, or is refused with its path: in tasks, and in the codecs that share their code."""

import asyncio
import contextvars
import enum
import functools
import json
import re
import subprocess
import sys
import threading
import zlib
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from functools import reduce
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, ReadOnly, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

import huton
from huton._api.codecs import make_coder
from huton._runtime.runs.records import Exact, State
from huton._util.stored_patches import _MARKER, _SPACES
from huton.tasks import Tasks
from huton.tasks._calls.values import dump, load
from tests.compatibility.released.harness import SAMPLES, unpack
from tests.support.agents import make_agents, stop_on_exit
from tests.support.releases import released_python
from tests.tasks.simulated import simulated, start_worker

DAY = date(2030, 1, 2)
AMBIGUOUS = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Paris"))


class Color(enum.IntEnum):
    """Equal to its JSON."""

    RED = 1


@dataclass
class Box:
    """Declares nothing about its content."""

    content: Any


@dataclass
class Crate(Box):
    """Has a field that its base class lacks."""

    weight: int = 0


@dataclass
class Doubled:
    """Changes its field each time that it is created."""

    number: int

    def __post_init__(self):
        self.number *= 2


@attrs.frozen
class Tag:
    """Has slots."""

    label: Any


class Pair(NamedTuple):
    """Equal to a tuple."""

    left: Any
    right: Any


class Cell(msgspec.Struct, frozen=True):
    """Refuses ``object.__setattr__``."""

    item: Any


@dataclass
class Parcel[T]:
    """A generic class."""

    content: T


type Many[T] = list[T]


class Open(TypedDict, extra_items=float):
    """Has the qualifiers that msgspec lacks."""

    fixed: ReadOnly[date]


class Row(TypedDict):
    """Declares a type for one key."""

    day: date
    note: Any


@dataclass
class Hooked:
    """Records the calls of its hook."""

    text: str

    def __post_init__(self):
        self.length = len(self.text)
        HOOK_CALLS.append(self.text)


HOOK_CALLS = []


def through_codec(value, kind, codec):
    coder = make_coder(codec, kind)
    return coder.decode(b"key", coder.encode(value))


def with_patch(data, text):
    return data + _MARKER + b"".join(_SPACES[byte] for byte in text)


def through_json(value, kind, reader=None, **options):
    state = State(status="RUNNING").succeeded(dump("it", value, kind, **options), 0)
    state = State.decode(state.encode())
    return load("it", Exact.join(state.return_value, state.exact), reader or kind)


def describe(value):
    """Return text that differs if a type, a time zone or a sign does, but not with the order of a set."""
    if isinstance(value, set | frozenset):
        return f"{type(value).__name__}{sorted(map(describe, value))}"
    return repr(value)


ZONES = st.sampled_from([None, UTC, timezone(timedelta(hours=-3)), AMBIGUOUS.tzinfo])
KEYS = st.one_of(st.none(), st.booleans(), st.integers(), st.text(max_size=3), st.dates(), st.tuples(st.integers()))
SCALARS = {
    int: st.integers(),
    float: st.floats(),
    str: st.text(st.characters(), max_size=4),
    bytes: st.binary(max_size=4),
    date: st.dates(),
    datetime: st.datetimes(datetime(1990, 1, 1), datetime(2100, 1, 1), timezones=ZONES),
    timedelta: st.timedeltas(),
    Decimal: st.decimals(allow_nan=False),
    UUID: st.uuids(),
    Path: st.sampled_from([Path("a/b"), Path()]),
    Color: st.just(Color.RED),
    Doubled: st.builds(Doubled, st.integers()),
}


def nest(inner):
    """Extend a strategy of pairs of an annotation and a value of that type."""
    shapes = [
        lambda kind, value, _: (Any, value),
        lambda kind, value, _: (kind | None, value),
        lambda kind, value, _: (str | kind | Box, value),
        lambda kind, value, _: (list[kind], [value, value]),
        lambda kind, value, _: (Sequence[kind], (value,)),
        lambda kind, value, key: (tuple[kind, Any], (value, key)),
        lambda kind, value, _: (deque[kind], deque([value], 3)),
        lambda kind, value, _: (dict[str, kind], {"a": value}),
        lambda kind, value, key: (dict, {key: value, "1": 1}),
        lambda kind, value, key: (dict, OrderedDict({key: value})),
        lambda kind, value, _: (frozendict[str, kind], frozendict(a=value)),
        lambda kind, value, key: (frozendict, frozendict({key: value})),
        lambda kind, value, _: (Mapping[str, kind], frozendict(a=value)),
        lambda kind, value, key: (Row, {"day": DAY, "note": value}),
        lambda kind, value, key: (Box, Box(value)),
        lambda kind, value, key: (Box, Crate(value, 2)),
        lambda kind, value, key: (Tag, Tag(value)),
        lambda kind, value, key: (Cell, Cell(value)),
        lambda kind, value, key: (Pair, Pair(key, value)),
    ]
    return st.builds(lambda shape, pair, key: shape(*pair, key), st.sampled_from(shapes), inner, KEYS)


LEAVES = st.one_of([st.tuples(st.just(kind), values) for kind, values in SCALARS.items()])
TYPED_VALUES = st.one_of(LEAVES, st.tuples(st.just(set), st.sets(KEYS, max_size=2)), nest(LEAVES), nest(nest(LEAVES)))


@pytest.mark.slow
@settings(max_examples=150)
@given(TYPED_VALUES)
def test_every_value_of_a_supported_type_arrives_the_same(pair):
    kind, value = pair

    assert describe(through_json(value, kind)) == describe(value)
    assert describe(through_json(value, Any)) == describe(value)
    assert describe(through_json(value, type(value), kind, mode="json")) == describe(value)


@pytest.mark.slow
@settings(max_examples=200)
@given(TYPED_VALUES, st.sampled_from(["json", "msgpack"]))
def test_a_codec_accepts_what_msgspec_does_and_returns_it_the_same(pair, codec):
    kind, value = pair
    module, holder = getattr(msgspec, codec), msgspec.defstruct("Holder", [("it", kind)])
    try:
        old = module.decode(module.encode(holder(value)), type=holder)
    except TypeError, ValueError, OverflowError, msgspec.MsgspecError:
        return
    coder = make_coder(codec, holder)
    data = coder.encode(holder(value))
    decoded = coder.decode(b"key", data).it

    assert decoded == value or describe(decoded) == describe(value)
    assert describe(module.decode(data, type=holder).it) == describe(old.it)


@pytest.mark.slow
@settings(max_examples=200)
@given(TYPED_VALUES, st.sampled_from(["json", "msgpack"]))
def test_a_value_that_has_no_place_for_a_patch_is_read_back_equal_or_refused(pair, codec):
    kind, value = tuple[pair[0]], (pair[1],)
    module = getattr(msgspec, codec)
    try:
        old = module.decode(module.encode(value), type=kind)
        module.encode(old, order="deterministic")
    except TypeError, ValueError, OverflowError, msgspec.MsgspecError:
        return
    assume("nan" not in repr(value))
    coder = make_coder(codec, kind)

    for encode in (coder.encode, coder.encode_new_member):
        try:
            data = encode(value)
        except huton.InvalidRequest as error:
            assert old != value
            assert "at [0]" in str(error)  # it may succeed
        else:
            assert coder.decode(b"key", data) == value or "Paris" in repr(value)
            assert encode == coder.encode or data == coder.encode_member(value)


@simulated
def test_a_member_that_would_change_is_refused_but_can_be_found_and_removed(tasks):
    plain, typed = tasks.node.bucket("b", codec="json"), tasks.node.bucket("b", type=Box)
    plain.as_set("set").add({"content": "2030-01-02"})
    members, ranking, lossy = typed.as_set("set"), typed.as_ranking("ranking"), Box(DAY)

    for add in (
        members.add,
        lambda it: members.update([it]),
        lambda it: ranking.set(it, 1),
        lambda it: ranking.update([(it, 1)]),
        ranking.increment,
        lambda it: tasks.node.transact(lambda each: each.bucket("b", type=Box).as_set("set").add(it)),
    ):
        with pytest.raises(huton.InvalidRequest, match=r"at \.content: as a member.*declare its exact type"):
            add(lossy)
    assert (lossy in members, members.discard(lossy), len(members), len(ranking)) == (True, True, 0, 0)


def test_a_time_in_a_repeated_hour_needs_no_patch():
    for coder in (make_coder("json", datetime), make_coder("msgpack", datetime)):
        for data in (coder.encode(AMBIGUOUS), coder.encode_new_member(AMBIGUOUS)):
            assert coder.decode(b"key", data).timestamp() == AMBIGUOUS.timestamp()
    with pytest.raises(huton.InvalidRequest, match="as a member"):
        make_coder("json", Box).encode_new_member(Box(AMBIGUOUS))


@pytest.mark.parametrize("codec", ["json", "msgpack", "event"])
def test_a_reader_that_lacks_a_class_gets_the_plain_data(codec, monkeypatch):
    value, coder = Box({"a": (1, Tag(1))}), codec != "event" and make_coder(codec, Box)
    stored = coder.encode(value) if coder else dump("it", value, Box, mode="json")
    monkeypatch.delitem(globals(), "Tag")

    content = coder.decode(b"key", stored).content if coder else load("it", stored, Any)["content"]

    assert content == {"a": [1, {"label": 1}]}


def test_a_task_that_lacks_a_class_gets_its_data_only_if_no_field_is_lost(monkeypatch):
    loose, derived = dump("it", Box(Tag(1)), Box), dump("it", [Crate(1, 2)], list[Box])
    monkeypatch.delitem(globals(), "Tag")
    monkeypatch.delitem(globals(), "Crate")

    assert load("it", loose, Box) == Box({"label": 1})
    with pytest.raises(huton.InvalidRequest, match=r"at \[0\]: cannot find the class .*Crate.*imports"):
        load("it", derived, list[make_dataclass("Box", [("content", int)])])


def test_the_reader_of_an_event_may_declare_its_own_class():
    sent = make_dataclass("Sent", ["content", "reason"])(1, "a")

    assert through_json(sent, type(sent), Box, mode="json") == Box(1)


def test_a_key_or_field_that_the_declared_class_lacks_is_ignored():
    import pydantic

    class Open(pydantic.BaseModel):
        box: Box

    class Closed(pydantic.BaseModel, extra="forbid"):
        pass

    for kind, value, expected in [
        (Box, {"content": 1, "more": 2}, Box(1)),
        (Box, make_dataclass("Other", ["content", "more"])(1, 2), Box(1)),
        (Cell, {"item": 1, "more": 2}, Cell(1)),
        (Open, {"box": {"content": 1, "more": 2}, "more": 3}, Open(box=Box(1))),
    ]:
        assert through_json([value], list[kind]) == through_codec([value], list[kind], "json") == [expected]
    with pytest.raises(huton.InvalidRequest, match="more"):
        dump("it", {"more": 1}, Closed)


def test_form_data_arrives_with_all_its_values_or_is_refused():
    from http.cookies import SimpleCookie

    from django.utils.datastructures import MultiValueDict

    form = MultiValueDict({"guest": ["1", "2"]})
    for kind, value in [(Any, form), (dict, form), (dict[str, str], form), (Box, Box([form])), (Any, (form,))]:
        with pytest.raises(huton.InvalidRequest, match=re.escape("pass dict(value.lists())")):
            dump("it", value, kind)
    with pytest.raises(huton.InvalidRequest, match=r"at \.content: .*repeated key"):
        through_codec(Box(form), Box, "json")
    with pytest.raises(huton.InvalidRequest, match="the cookie's value"):
        dump("it", SimpleCookie("a=1"), Any)
    assert through_json(form, dict[str, list[str]]) == {"guest": ["1", "2"]}
    assert through_json(MultiValueDict({"guest": ["1"]}), dict) == {"guest": "1"}
    assert through_codec(MultiValueDict({"guest": ["1"]}), dict, "json") == {"guest": "1"}


@pytest.mark.parametrize(
    ("kind", "value", "expected"),
    [
        (float, 1, 1.0),
        (float, 2**53 + 1, 2**53 + 1),
        (date, "2030-01-02", DAY),
        (Path, "a", Path("a")),
        (Box, {"content": 1}, Box(1)),
        (list[Any], (DAY,), [DAY]),
        (dict[int, float], {"1": 2}, {1: 2.0}),
        (str, type("Safe", (str,), {})("<p>"), "<p>"),
        (Any, Counter("aa"), Counter("aa")),
        (dict[str, Any], frozendict(a=1), {"a": 1}),
        (frozendict[str, Any], {"a": 1}, frozendict(a=1)),
        (Many[Box], [{"content": 1}], [Box(1)]),
        (Parcel[Box], Parcel({"content": 1}), Parcel(Box(1))),
        (Open, {"fixed": "2030-01-02", "other": 1}, {"fixed": DAY, "other": 1.0}),
    ],
)
def test_a_value_that_stands_for_its_declared_type_becomes_that_type(kind, value, expected):
    assert repr(through_json(value, kind)) == repr(expected)


@pytest.mark.parametrize(
    ("kind", "value", "message"),
    [
        (list[str], ["a", b"b"], r"at \[1\]: expected str, got bytes.*decode"),
        (dict[str, bytes], {"a": "text"}, r"at \['a'\]: expected bytes, got str.*encode"),
        (Box, Box([object()]), r"at \.content\[0\]: an instance of object.*pickle"),
        (Row, {"note": 1}, "needs the key 'day'"),
        (Annotated[int, msgspec.Meta(gt=0)], 0, ">= 1"),
        (Many[int], ["a"], r"at \[0\]: expected int"),
        (Parcel[int], Parcel("a"), r"at \.content: expected int"),
        (Open, {"fixed": 1}, r"at \['fixed'\]: expected date"),
        (Literal["a"], "b", "correct the value"),
        (Any, [make_dataclass("Local", ["a"])(1)], r"at \[0\]: cannot find the class.*top level"),
    ],
)
def test_a_refusal_names_the_path_and_a_remedy(kind, value, message):
    with pytest.raises(huton.InvalidRequest, match=message):
        dump("it", value, kind)


@pytest.mark.parametrize("kind", [Parcel, Parcel[int], Annotated[Parcel, "a note"]])
def test_a_codec_refuses_another_class_with_the_same_fields(kind):
    with pytest.raises(huton.InvalidRequest, match="expected Parcel, got Crate"):
        make_coder(None, kind).encode(Crate(1))


def test_an_event_of_text_is_not_taken_for_base64():
    with pytest.raises(huton.InvalidRequest, match="expected bytes, got str"):
        through_json("text", str, bytes, mode="json")


def test_a_value_that_contains_itself_is_refused():
    loop = []
    loop.append(loop)

    with pytest.raises(huton.InvalidRequest, match="contains itself"):
        dump("it", loop, Any)


def test_stored_data_names_only_imported_data_classes():
    for name in ("subprocess:Popen", "this:Zen"):
        with pytest.raises(huton.InvalidRequest, match="cannot find the class"):
            load("it", Exact(None, ["json", ["replace", ["record", name, {}]]]), Any)
    assert "this" not in sys.modules


def test_only_a_declared_class_runs_its_hooks():
    value = Hooked("abc")
    stored = dump("it", value, Any, mode="json")
    HOOK_CALLS.clear()

    assert vars(load("it", stored, Any)) == vars(value)
    assert HOOK_CALLS == []
    assert vars(load("it", stored, Hooked | Box)) == vars(value)
    assert HOOK_CALLS == ["abc"]


@pytest.mark.parametrize(
    "text",
    [
        zlib.compress(b'["replace",1' + b" " * 100_000 + b"]"),
        b"x",
        b"[" * 5000,
        b'["run",1]',
        b'["fields",[1]]',
        b'["replace",["Fraction","1e999999999"]]',
        b'["replace",["bytes",99999999999]]',
    ],
    ids=range(7),
)
def test_a_damaged_or_expensive_patch_is_refused(text):
    with pytest.raises(huton.InvalidRequest):
        make_coder(None, Box).decode(b"key", with_patch(b'{"content":1}', text))


def test_a_patch_that_compresses_very_well_stays_readable():
    value = [Cell((1,) * 20)] * 500

    assert through_codec(value, list[Cell], "json") == value


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_an_encoded_part_stands_for_its_content(codec):
    assert through_codec(Box(msgspec.Raw(getattr(msgspec, codec).encode([1]))), Box, codec) == Box([1])


def test_data_that_looks_like_a_patch_is_data():
    forged = msgspec.msgpack.decode(make_coder("msgpack", Box).encode(Box(DAY)))

    assert through_codec(forged, dict[str, Any], "msgpack") == forged


def test_a_reader_that_lacks_a_class_gets_an_equal_built_in():
    point, level = namedtuple("Point", "x")(DAY), enum.IntEnum("Level", ["LOW"]).LOW

    assert repr(through_json((point, level), Any)) == repr(((DAY,), 1))


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_a_hidden_field_that_cannot_be_stored_is_omitted(codec):
    import pydantic

    class Job(pydantic.BaseModel):
        client: Any = pydantic.Field(None, exclude=True)
        token: pydantic.SecretStr | None = pydantic.Field(None, exclude=True)
        note: str = pydantic.Field("", exclude=True)
        _counts: Any = pydantic.PrivateAttr(default_factory=lambda: defaultdict(int))
        _parent: Any = None
        _owner: str = ""

    class Derived(Job):
        pass

    for value in (Job(client=threading.Lock(), token="secret", note="kept"), Derived(token="secret", note="kept")):
        value._parent, value._owner, value._counts["a"] = value, "kept", 1
        stored = dump("it", value, Job, "exact-json")
        for copy in (load("it", stored, Job), through_codec(value, Job, f"exact-{codec}")):
            assert type(copy) is type(value)
            assert (copy.client, copy.token, copy._parent, copy._counts["a"]) == (None, None, None, 0)
            assert (copy.note, copy._owner, copy.model_fields_set) == ("kept", "kept", {"note"})
        assert stored.data == {}
        assert "secret" not in repr(stored)


@pytest.mark.parametrize("codec", ["json", "plain-json", "exact-json"])
def test_a_model_does_not_lose_a_required_field_unasked(codec):
    import pydantic

    class Login(pydantic.BaseModel):
        token: pydantic.SecretStr = pydantic.Field(exclude=True)

    with pytest.raises(
        huton.InvalidRequest, match=r'Login\.token cannot be stored: give it a default, or pass codec="pickle"'
    ):
        dump("it", [Login(token="secret")], list[Login], codec)


def test_a_model_without_an_annotation_runs_no_validator(monkeypatch):
    import pydantic

    class Plugin(pydantic.BaseModel):
        target: pydantic.ImportString = None
        sizes: Any = None
        _owner: str = "nobody"

    class Numbers(pydantic.RootModel[list[int]]):
        pass

    for kind in (Plugin, Numbers):
        kind.__qualname__ = kind.__name__
        monkeypatch.setitem(globals(), kind.__name__, kind)
    value, name = Plugin(sizes=Numbers([1])), f"{__name__}:Plugin"

    assert (through_json(value, Any), through_json(value, Any).model_fields_set) == (value, {"sizes"})
    for kind in (Any, pydantic.BaseModel):
        with pytest.raises(huton.InvalidRequest, match="name it in the annotation"):
            load("it", Exact(None, ["json", ["replace", ["model", name, {"target": "this"}, None]]]), kind)
    assert "this" not in sys.modules


def test_a_patch_survives_a_renamed_class_with_other_fields():
    before = make_dataclass("Before", [("at", datetime), ("old", Any)])
    after = make_dataclass("After", [("at", datetime), ("new", int, field(default=1))])

    assert repr(through_json(before(AMBIGUOUS, DAY), before, after)) == repr(after(AMBIGUOUS))


def test_models_keep_what_their_json_loses():
    import pydantic

    class Base(pydantic.BaseModel):
        name: str = ""
        raw: bytes = b""
        hidden: int = pydantic.Field(0, exclude=True)
        _owner: str = ""

        @pydantic.field_validator("name")
        @classmethod
        def shout(cls, name):
            return name + "!"

    class Derived(Base):
        link: pydantic.HttpUrl

    class Other(pydantic.BaseModel):
        secret: pydantic.SecretStr | None = None

    owned = Base(hidden=3)
    owned._owner = "ada"
    for value in (Base(), Base(name="a"), owned, Derived(link="https://example.org", name="b")):
        copies = [through_json([value], kind, codec="exact-json")[0] for kind in (list[Base], list[Other | Base])]
        for coder in (make_coder("exact-json", list[Base]), make_coder("exact-msgpack", list[Base])):
            copies += coder.decode(b"key", coder.encode([value]))
        assert [(each, each.model_fields_set) for each in copies] == [(value, value.model_fields_set)] * 4
    assert through_json(Base(raw=b"\xff"), Base) == Base(raw=b"\xff")
    with pytest.raises(huton.InvalidRequest, match=r"at \.secret: pydantic masks"):
        dump("it", Other(secret="a"), Other)


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_a_codec_drops_the_patch_of_a_value_that_another_program_has_changed(codec):
    coder, untyped = make_coder(codec, Box), make_coder(codec)
    data = coder.encode(Box(DAY))

    assert coder.decode(b"key", data) == Box(DAY)
    assert coder.decode(b"key", untyped.encode(untyped.decode(b"key", data) | {"content": 1})) == Box(1)


def test_collections_compare_equal_values_as_equal_bytes():
    coder, summer = make_coder(None, Box), make_coder(None, datetime)
    moment = AMBIGUOUS.replace(month=7)

    assert summer.encode_element(moment) == summer.encode_member(moment) == msgspec.json.encode(moment)
    assert summer.decode(b"key", summer.encode(moment)).tzinfo == moment.tzinfo
    assert coder.decode(b"key", coder.encode_element(Box(DAY))) == Box(DAY)
    assert coder.element_encodings(Box(DAY))[1] == coder.encode_member(Box(DAY)) == msgspec.json.encode(Box(DAY))


@simulated
def test_arguments_steps_children_events_and_results_arrive_the_same(tasks):
    value, seen = {1: (AMBIGUOUS, Crate(b"\xff"))}, []
    echo = tasks.task(lambda it: it, name="echo")

    @tasks.workflow
    def flow(context, first, *, second):
        child = context.start("child", echo, first)
        steps = [context.step("step", lambda: second), context.transact("transact", lambda _: second)]
        seen.extend([first, *steps, context.result(child), context.event("event")])
        return second

    start_worker(tasks)
    run = flow.enqueue(value, second=value)
    run.send("event", value)

    assert list(map(repr, [run.result(), *seen])) == [repr(value)] * 6
    assert json.dumps(run.info().args) == json.dumps([run.info().result])


@pytest.mark.parametrize(("codec", "expected"), [("plain-json", ""), ("exact-json", "secret"), ("pickle", "secret")])
@simulated
def test_the_events_of_a_plain_workflow_store_no_excluded_field(tasks, codec, expected):
    import pydantic

    class Login(pydantic.BaseModel):
        day: date = pydantic.Field(alias="Day")
        password: str = pydantic.Field("", exclude=True)

    @tasks.workflow(codec=codec)
    def flow(context):
        logins = [context.event("one", Login), *context.event("list", list[Login])]
        assert context.event("bytes", list[bytes]) == [b"\xff"]
        return [[each.day.day, each.password] for each in logins]

    tasks.task(lambda: None, name="other", codec="plain-json")
    run, login = flow.enqueue(), Login(Day=DAY, password="secret")
    run.send("one", login)
    run.send("bytes", [b"\xff"])
    tasks.run(run.id).send("list", [login])
    start_worker(tasks)

    assert run.result() == [[DAY.day, expected]] * 2


def wrapping(call):
    return lambda function: functools.wraps(function)(lambda *args, **kwargs: call(function, *args, **kwargs))


@simulated
def test_a_decorator_may_change_arguments_and_results(tasks):
    def first(database: Box, day: date = DAY) -> date:
        return day

    def last(day: date, database: str) -> date:
        return day

    def checked(day: date) -> date:
        return day

    functions = [
        wrapping(lambda inner, *args: inner(Box(1), *args))(first),
        wrapping(lambda inner, day: inner(day, database=""))(last),
        functools.wraps(checked)(lambda box: checked(box)),
    ]
    start_worker(tasks)
    for number, function in enumerate(functions):
        assert tasks.task(function, name=str(number)).enqueue(date.max).result() == date.max
    boxed = tasks.task(wrapping(lambda inner, day: Box(inner(day)))(checked))

    assert boxed.enqueue("2030-01-02").result() == Box(DAY)
    with pytest.raises(huton.InvalidRequest, match="expected date"):
        boxed.enqueue(1)


@pytest.mark.parametrize(
    "call",
    [
        lambda inner: inner(),
        lambda inner: asyncio.run(inner()),
        lambda inner: asyncio.get_running_loop().create_task(inner()),
    ],
    ids=["returns", "runs", "schedules"],
)
@pytest.mark.real_time
def test_a_plain_decorator_may_wrap_an_async_task(call, tmp_path):
    async def answer() -> int:
        return 42

    tasks = Tasks("unused")
    task = tasks.task(wrapping(call)(answer), tries=1)
    with huton.sync.open(tmp_path, shared=False) as node, tasks.use(node):
        run = task.enqueue()
        tasks.work(burst=True)
        assert run.result() == 42


@pytest.mark.real_time
def test_an_async_task_sees_the_context_that_its_plain_decorator_sets(tmp_path):
    tenant = contextvars.ContextVar("tenant")

    async def answer() -> str:
        return tenant.get()

    tasks = Tasks("unused")
    task = tasks.task(wrapping(lambda inner: tenant.set("ada") and inner())(answer), tries=1)
    with huton.sync.open(tmp_path, shared=False) as node, tasks.use(node):
        run = task.enqueue()
        tasks.work(burst=True)
        assert run.result() == "ada"


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    (agent,) = make_agents(["solo"], tmp_path_factory.mktemp("solo"))
    with stop_on_exit([agent]):
        agent.start()
        agent.wait_ready()
        yield str(agent.peer)


PROGRAM = """
import dataclasses, datetime, sys, zoneinfo
from huton.tasks import Tasks

tasks = Tasks(sys.argv[2], request_timeout=120)

@dataclasses.dataclass
class Meeting:
    at: datetime.datetime

@tasks.workflow(tries=1)
def flow(context, meeting: Meeting):
    return [meeting.at.isoformat(), context.step("pair", lambda: (1, 2)), context.event("go")]

meetings = tasks.node.bucket("meetings", type=Meeting)
if sys.argv[1] == "new":
    meetings["a"] = meeting = Meeting(datetime.datetime(2030, 7, 1, tzinfo=zoneinfo.ZoneInfo("Europe/Paris")))
    run = flow.using(key="k").enqueue(meeting)
    tasks.work(burst=True)
    run.send("go", (3,))
else:
    tasks.work(burst=True)
    print(flow.run(key="k").result(), meetings["a"].at.tzinfo)
"""


@pytest.mark.slow
@pytest.mark.real_time
def test_the_last_release_reads_patched_values(address, tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)
    old = released_python(tmp_path / "release")
    subprocess.run([sys.executable, "program.py", "new", address], cwd=tmp_path, check=True)
    output = subprocess.run(
        [*old, "program.py", "old", address], cwd=tmp_path, check=True, capture_output=True, text=True
    ).stdout

    assert output == "['2030-07-01T00:00:00+02:00', (1, 2), (3,)] Europe/Paris\n"


CODECS_PROGRAM = """
import dataclasses, datetime, sys, threading, typing, zoneinfo
import huton.sync, pydantic

@dataclasses.dataclass
class Box:
    content: typing.Any

class Job(pydantic.BaseModel):
    name: str = "job"
    client: typing.Any = pydantic.Field(None, exclude=True)
    _owner: str = ""

class Closed(pydantic.BaseModel, extra="forbid"):
    content: typing.Any

owned = Job(client=threading.Lock())
owned._owner = "ada"
moment = datetime.datetime(2030, 7, 1, tzinfo=zoneinfo.ZoneInfo("Europe/Paris"))
CASES = [
    (Box, Box((1, moment))), (Job, Job()), (Job, owned), (Closed, Closed(content=(1,))), (list[Box], [Box({1})] * 50),
    (dict[str, typing.Any], {"a": (1, 2)}), (list[typing.Any], [(1, 2)]), (datetime.datetime, moment),
]
version, calls = sys.argv[1], []
with huton.sync.open("data", shared=False, request_timeout=120) as node:
    for codec in ("json", "msgpack"):
        for number, (kind, value) in enumerate(CASES):
            name, options = f"{codec}{number}", {"type": kind, "codec": codec}
            bucket = node.bucket(name, **options)
            is_refused = version == "new" and (value is owned or (codec, kind) == ("msgpack", list[typing.Any]))
            try:
                bucket[version] = value
                assert not is_refused
            except huton.InvalidRequest:
                assert is_refused
                bucket[version] = bucket["old"]
            bucket.memoize(ttl=None, name="f")(lambda it: calls.append(it) or value)(Job(name="a"))

            def search(transaction):
                bucket = transaction.bucket(name, **options)
                elements, members = bucket.as_deque("deque"), bucket.as_set("set")
                assert value in elements and elements.index(value) == 0 and value in members
                elements.remove(value)

            if version == "old":
                bucket.as_deque("deque").append(value)
                bucket.as_set("set").add(value)
            else:
                node.transact(search)
                assert not calls
                assert bucket["new"] == value or value is owned or is_refused
"""


@pytest.mark.slow
@pytest.mark.real_time
def test_typed_codecs_find_the_members_and_results_of_an_old_release(tmp_path):
    unpack(SAMPLES / "codecs-0.4.0.tgz", tmp_path)
    (tmp_path / "program.py").write_text(CODECS_PROGRAM)

    subprocess.run([sys.executable, "program.py", "new"], cwd=tmp_path, check=True)


@pytest.mark.parametrize(
    ("value", "kind", "message"),
    [
        ("\ud83d\ude00", str, "surrogates"),
        (["\ud83d\ude00"], Any, "surrogates"),
        (["\ud83d\ude00"], list[str], "surrogates"),
        ({"\ud83d\ude00": 1, "\U0001f600": 2}, Any, "surrogates"),
        (10**5000, Any, "digits"),
        (reduce(lambda inner, _: [inner], range(801), 1), Any, "800 levels"),
    ],
    ids=["str", "list", "typed list", "keys", "digits", "depth"],
)
def test_a_value_that_would_change_in_its_record_is_refused(value, kind, message):
    with pytest.raises(huton.InvalidRequest, match=message):
        dump("it", value, kind)


def test_values_near_the_limits_of_a_record_are_accepted():
    for value in ("é\ude00\ud83d", [[]] * 1000, reduce(lambda inner, _: [inner], range(800), 1)):
        assert dump("it", value, Any) == value
    assert dump("it", "é\ud800", str) == "é\ud800"
