"""A codec stores an excluded, private or redacted field only on request, and refuses no value that has none."""

import dataclasses
import json
import threading
from contextlib import suppress
from decimal import Decimal
from typing import Annotated, Any, Generic, NewType, NotRequired, ReadOnly, TypeAliasType, TypeVar

import attrs
import msgspec
import pydantic
import pydantic.dataclasses
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import BaseModel, Field, PlainSerializer, PrivateAttr
from typing_extensions import TypedDict

import huton.sync
from huton import InvalidRequest
from huton._api.codecs import make_coder
from huton._api.values.redaction import find_declared
from huton.tasks._calls.values import dump, load
from tests.api.values.routes import NOW, ROUTES, SECRET, through

Ending = Annotated[str, PlainSerializer(lambda text: text[-2:])]


def declare(name, style="model", secret=(str, ""), **body):
    """Return a class with the fields ``name`` and ``secret``, which readers can import."""
    body |= {"__annotations__": {"name": str, "secret": secret[0]}, "secret": secret[1], "__module__": __name__}
    kind = type(name, (BaseModel,) if style == "model" else (), body)
    decorate = {"pydantic": pydantic.dataclasses.dataclass, "dataclass": dataclasses.dataclass}.get(style)
    globals()[name] = kind = decorate(kind) if decorate else kind
    return kind


class Private(BaseModel):
    """Has a private attribute."""

    name: str
    _secret: str = ""

    def __init__(self, secret="", **fields):
        super().__init__(**fields)
        self._secret = secret


@attrs.define
class PrivateAttrs:
    """msgspec omits an attribute with an underscore."""

    name: str
    _secret: str = ""


class Options(TypedDict):
    """Has an excluded key."""

    token: NotRequired[Annotated[str, Field(exclude=True)]]


Standard = declare("Standard", "dataclass", (Annotated[str, Field(exclude=True)], ""))
EXCLUDED = (str, Field("", exclude=True))
SUMMARY = pydantic.model_serializer(lambda self: {"name": self.name})
HIDING = [
    declare("Excluded", secret=EXCLUDED),
    declare("ExcludedIf", secret=(str, Field("", exclude_if=bool))),
    declare("Redacted", secret=(Ending, "")),
    declare("Summarized", summary=SUMMARY),
    declare("ExcludedData", "pydantic", EXCLUDED),
    declare("MaskedData", "pydantic", (Annotated[str, PlainSerializer(lambda it: "*" * len(it))], "")),
    declare("RedactedData", "pydantic", (Ending, "")),
    Private,
    PrivateAttrs,
]
Undecorated = type("Undecorated", (HIDING[4],), {"__module__": __name__})
VALUES = [
    Undecorated(name="ada", secret=SECRET),
    *(kind(name="ada", secret=SECRET) for kind in HIDING),
    declare("WithKey", secret=(Options, {}))(name="ada", secret={"token": SECRET}),
    declare("WithStandard", secret=(Standard | None, None))(name="ada", secret=Standard("ada", SECRET)),
    declare("WithList", secret=(list[Ending], []))(name="ada", secret=[SECRET]),
]
PLACES = [
    lambda kind, it: (kind, it),
    lambda kind, it: (list[kind], [it, it]),
    lambda kind, it: (dict[str, tuple[kind | None, int]], {"a": (it, 1)}),
    lambda _, it: (dict[str, Any], {"a": it}),
    lambda _, it: (dict[str, Any], {"a": (it,)}),
    lambda kind, it: (frozendict[str, kind], frozendict(a=it)),
    lambda _, it: (dict[str, Any], {"a": frozendict(a=it)}),
]


@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("hiding", VALUES, ids=lambda it: type(it).__name__)
def test_only_an_exact_codec_stores_a_secret(hiding, route):
    for kind, value in (place(type(hiding), hiding) for place in PLACES):
        can_omit = type(hiding).__name__ != "RedactedData"
        advice = r'codec="plain-\w+" to omit it, or codec="exact-' if can_omit else 'so pass codec="exact-'
        with pytest.raises(InvalidRequest, match=advice) as raised:
            through(route, "", kind, value)
        assert SECRET not in str(raised.value)
        assert through(route, "exact-", kind, value)[1] == value
        if type(hiding).__name__ == "RedactedData":
            with pytest.raises(InvalidRequest, match=r"cannot omit or redact the field RedactedData\.secret"):
                through(route, "plain-", kind, value)
        else:
            assert SECRET not in through(route, "plain-", kind, value)[0]


@pytest.mark.parametrize("route", ROUTES[:3])
@pytest.mark.parametrize("kind", [*HIDING[:3], *HIDING[4:7]], ids=lambda it: it.__name__)
def test_a_dict_that_stands_for_a_model_keeps_its_secret(kind, route):
    data, outer = {"name": "ada", "secret": SECRET}, holder(kind)
    for declared, value in (kind | None, data), (outer, outer(data)), (list[outer], [{"item": data}]):
        for prefix in "", "plain-":
            with pytest.raises(InvalidRequest, match="pass an instance of that class"):
                through(route, prefix, declared, value)
    assert through(route, "exact-", list[kind], [data])[1] == [kind(**data)]
    if issubclass(kind, BaseModel):
        assert through(route, "plain-", list[kind], [{"name": "ada"}])[1] == [kind(name="ada")]


Reversed = Annotated[
    str,
    PlainSerializer(lambda it: f"enc:{it[::-1]}"),
    pydantic.BeforeValidator(lambda it: it[4:][::-1] if it.startswith("enc:") else it),
]
Open = declare("Open")


class Guarded(Open):
    """Hides a field of its base class."""

    secret: str = Field("", exclude=True)


class Team(BaseModel):
    """Has a model with a hidden field."""

    owner: Guarded


@dataclasses.dataclass
class Shop:
    """Fetches a secret into an attribute that is no field."""

    name: str

    def __post_init__(self):
        self._key = SECRET


def masked_dump(self, **options):
    return BaseModel.model_dump(self, **options) | {"secret": "***"}


def masked_json(self, **options):
    return json.dumps(self.model_dump(mode="json"))


@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize(
    "value",
    [
        declare("Encrypted", secret=(Reversed, ""))(name="ada", secret=SECRET),
        declare("EncryptedData", "pydantic", (Reversed, ""))(name="ada", secret=SECRET),
        declare("Overriding", model_dump=masked_dump, model_dump_json=masked_json)(name="ada", secret=SECRET),
        declare("OverridingOnce", model_dump=masked_dump)(name="ada", secret=SECRET),
        Team.model_construct(owner={"name": "ada", "secret": SECRET}),
        Team.model_construct(owner={"name": "ada", "apiKey": SECRET}),
        Guarded(name="ada", secret=SECRET),
        Shop("ada"),
    ],
    ids=lambda it: type(it).__name__,
)
def test_a_secret_that_its_class_would_not_write_is_refused_or_omitted(value, route):
    kind = Open if isinstance(value, Open) else type(value)
    for prefix in "", "plain-":
        for declared, each in (kind, value), (list[kind], [value]):
            with suppress(InvalidRequest):
                assert SECRET not in through(route, prefix, declared, each)[0]
    if type(value).__name__ not in ("OverridingOnce", "Team"):
        assert through(route, "exact-", type(value), value)[1] == value


@pytest.mark.parametrize("route", ROUTES[:3])
def test_a_field_without_data_may_be_omitted(route):
    kind = declare("Sparse", secret=(list[str] | None, Field(None, exclude_if=lambda it: not it)))
    assert through(route, "", kind, kind(name="ada", secret=[]))[1].secret == []


@pytest.mark.parametrize("route", ROUTES)
def test_a_number_that_a_validator_derives_is_no_reason_to_refuse(route):
    assert through(route, "", Line, Line(count=2))[1]._total == 6


class Line(BaseModel):
    """Derives a private attribute in a validator."""

    count: int
    _total: int = 0

    @pydantic.model_validator(mode="after")
    def add_up(self):
        self._total = 3 * self.count
        return self


@pytest.mark.parametrize("exclude", [True, False])
def test_a_memoized_function_returns_its_secret_string(exclude, tmp_path):
    kind = declare("Wrapped", secret=(pydantic.SecretStr | None, Field(None, exclude=exclude)))
    with huton.sync.open(tmp_path, shared=False) as node:
        load = node.bucket("b", type=kind).memoize(name="load", ttl=60)(lambda: kind(name="ada", secret=SECRET))
        assert load().secret.get_secret_value() == load().secret.get_secret_value() == SECRET
        assert not any(b"ada" in it for it in node.bucket("b").values())


def test_a_dataclass_keeps_its_secret_from_collections_and_from_msgpack_without_a_type():
    value = HIDING[4](name="ada", secret=SECRET)
    for coder in (make_coder(None, type(value)), make_coder("msgpack")):
        for encode in (coder.encode_element, coder.element_encodings, coder.encode_member, coder.encode_new_member):
            with pytest.raises(InvalidRequest, match="may hold a secret"):
                encode(value)


def test_the_default_codec_finds_an_element_that_it_used_to_store():
    value = VALUES[1]
    assert make_coder("exact-json", type(value)).encode_element(value) in make_coder(
        None, type(value)
    ).element_encodings(value)


class Client(BaseModel):
    """Has hidden fields that no patch holds."""

    token: pydantic.SecretStr | None = Field(None, exclude=True)
    _lock: Any = PrivateAttr(default_factory=threading.Lock)


class Slugged(BaseModel):
    """Derives its private attribute."""

    name: str
    _slug: str = ""

    def model_post_init(self, _context):
        self._slug = self.name.lower()


class Struct(msgspec.Struct):
    """msgspec writes a field with an underscore."""

    _id: int
    extra: Any = None


ORDINARY = [
    *(kind(name="ada") for kind in HIDING),
    Struct(1, (2,)),
    declare("Plain", "dataclass", (Any, None))("ada", {NOW}),
    declare("Loose", secret=(Any, None), tag=pydantic.model_serializer(mode="wrap")(lambda self, h: h(self)))(
        name="ada", secret=(1, NOW)
    ),
    *(
        declare(f"Formatted{style}{number}", style, (Annotated[type(it), PlainSerializer(write)], it))(
            name="ada", secret=it
        )
        for style in ("model", "pydantic")
        for number, (it, write) in enumerate(
            [
                (NOW, lambda it: it.timestamp()),
                (NOW, lambda it: it.strftime("%Y-%m-%d %H:%M:%S")),
                (Decimal("1.10"), lambda it: float(it)),
                (0.1 + 0.2, lambda it: round(it, 2)),
                (frozenset("ab"), lambda it: sorted(it)),
            ]
        )
    ),
]


@pytest.mark.parametrize("value", ORDINARY, ids=lambda it: type(it).__name__)
def test_a_value_without_hidden_data_arrives_equal(value):
    for route in ROUTES:
        for kind, each in (place(type(value), value) for place in PLACES):
            assert through(route, "", kind, each)[1] == each
            through(route, "plain-", kind, each)


@pytest.mark.parametrize("route", ["json", "msgpack", "task"])
def test_a_hidden_field_that_need_not_be_stored_is_no_reason_to_refuse(route):
    child = type("Child", (Slugged,), {"__module__": __name__})(name="Ada")

    assert through(route, "", Client, Client(token=SECRET))[1].token is None
    assert through(route, "", list[Slugged], [Slugged(name="Ada"), child])[1] == [Slugged(name="Ada"), child]


class Parcel(BaseModel):
    """Derives a number, and fetches a secret on request."""

    kg: int
    _grams: int
    _token: str = ""

    def model_post_init(self, _context):
        self._grams, self._token = self.kg * 1000, "" if self.kg else SECRET


@pytest.mark.parametrize("route", ["untyped task", "event"])
def test_a_reader_without_the_type_gets_a_derived_attribute_unless_it_adds_text(route):
    for value in (Parcel(kg=2), Slugged(name="Ada Lovelace"), [Parcel(kg=2)]):
        assert through(route, "", Any, value)[1] == through(route, "", type(value), value)[1] == value
    (changed := Parcel(kg=2))._grams = 1234
    for value in (Parcel(kg=0), changed):
        with pytest.raises(InvalidRequest, match="may hold a secret"):
            through(route, "", Parcel, value)


def test_a_type_is_refused_only_for_a_field_that_can_hold_data():
    base = declare("Base")
    type("Derived", (base,), {"__annotations__": {"_secret": str}})

    for kind in (HIDING[0], HIDING[4], Private, PrivateAttrs):
        assert find_declared(dict[str, list[kind | None]], is_plain=False)[0] is kind
        assert find_declared(kind, is_plain=True) is None
    assert find_declared(tuple[Client, Slugged, Struct, base, HIDING[2]], is_plain=False) is None
    assert find_declared(declare("Required", "pydantic", (str, Field(exclude=True))), is_plain=True)[1] == "secret"


# ---------------------------------------------------------------------- declarations


def holder(kind, bases=(), **options):
    return dataclasses.make_dataclass("Holder", [("item", kind, dataclasses.field(**options))], bases=bases)


def bounded(kind, it):
    variable = TypeVar("variable", bound=kind)
    return (outer := holder(variable, (Generic[variable],))), outer(it)


DECLARATIONS = [
    lambda kind, it: (list[kind], [it]),
    lambda kind, it: (TypedDict("Keys", {"item": kind}), {"item": it}),
    lambda kind, it: (list[NewType("New", kind)], [it]),
    lambda kind, it: (list[TypeAliasType("Alias", kind)], [it]),
    lambda kind, it: (frozendict[str, kind], frozendict(a=it)),
    bounded,
]
VAGUE_DECLARATIONS = [
    lambda _, it: (list, [it]),
    lambda _, it: (dict[str, Any], {"a": it}),
    lambda _, it: (outer := holder(Any), outer(it)),
]


@pytest.mark.slow
@settings(max_examples=150)
@given(st.sampled_from(VALUES), st.lists(st.sampled_from(DECLARATIONS + VAGUE_DECLARATIONS), min_size=1, max_size=3))
def test_no_declaration_lets_a_secret_through(value, places):
    kind = type(value)
    for place in places:
        kind, value = place(kind, value)
    for route in ROUTES[:3]:
        with pytest.raises(InvalidRequest):
            through(route, "", kind, value)
        with suppress(InvalidRequest):
            assert SECRET not in through(route, "plain-", kind, value)[0]


@pytest.mark.parametrize("route", ROUTES[:3])
def test_a_class_that_stands_for_the_declared_one_keeps_its_secret(route):
    named, value = dataclasses.make_dataclass("Named", [("name", str)]), HIDING[4](name="ada", secret=SECRET)
    uncompared = holder(named, compare=False)
    for kind, each in (list[named], [value]), (uncompared, uncompared(value)):
        with pytest.raises(InvalidRequest, match="may hold a secret"):
            through(route, "", kind, each)


def test_a_type_is_refused_behind_any_declaration():
    link = declare("Link", secret=(pydantic.HttpUrl | None, Field(None, exclude=True)))
    bare = type("Bare", (BaseModel,), {"_token": PrivateAttr(""), "__module__": __name__})
    for kind in (HIDING[0], link, bare):
        for place in DECLARATIONS:
            assert find_declared(place(kind, None)[0], is_plain=False)[0] is kind


@pytest.mark.parametrize(
    "source",
    ['Amounts = list["int | Missing"]', "type Amounts = list[int | Missing]"],
)
def test_an_alias_with_an_unresolved_name_stands_for_any(source):
    exec(source, names := {})
    kind = names["Amounts"]
    assert find_declared(kind, is_plain=False) is None
    assert through("task", "", kind, [1])[1] == [1]
    with pytest.raises(InvalidRequest, match="may hold a secret"):
        through("task", "", kind, [VALUES[0]])


@pytest.mark.parametrize("route", ROUTES[:3])
@pytest.mark.parametrize(
    "value",
    [
        declare("Needed", secret=(str, Field(exclude=True)))(name="ada", secret=SECRET),
        declare("Checked", secret=(Ending, Field(min_length=5)))(name="ada", secret=SECRET),
        declare("Configured", "pydantic", (str, Field(SECRET, exclude=True)))(name="ada"),
    ],
    ids=lambda it: type(it).__name__,
)
def test_only_an_exact_codec_accepts_a_field_that_cannot_be_omitted(value, route):
    outer = declare("Outer", secret=(list[type(value)], []))
    nested = [(outer, outer(name="team", secret=[value]))] * isinstance(value, BaseModel)
    for kind, each in [place(type(value), value) for place in PLACES[:3]] + nested:
        for prefix in ("", "plain-"):
            with pytest.raises(InvalidRequest, match=r'\.secret.*codec="exact-') as raised:
                through(route, prefix, kind, each)
            assert SECRET not in str(raised.value)
            assert route == "task" or "to omit it" not in str(raised.value)
        assert through(route, "exact-", kind, each)[1] == each


@pytest.mark.real_time
@pytest.mark.parametrize("secret", [str, pydantic.SecretStr])
def test_a_memoized_function_returns_a_model_that_needs_its_excluded_field(secret, tmp_path):
    value, calls = declare("Account", secret=(secret, Field(exclude=True)))(name="ada", secret=SECRET), []
    with huton.sync.open(tmp_path, shared=False) as node:
        for codec, count in ("json", 2), ("exact-json", 3):
            memoize = node.bucket(codec, type=type(value), codec=codec).memoize(ttl=600, name="account")
            account = memoize(lambda: calls.append(1) or value)
            assert (account(), account(), len(calls)) == (value, value, count)


# ---------------------------------------------------------------------- the items of lists


@pytest.mark.slow
@settings(max_examples=150)
@given(
    st.sampled_from(HIDING[:4] + HIDING[7:]),
    st.sampled_from([(list, True), (tuple, True), (list, False), (tuple, False)]),
    st.booleans(),
    st.integers(1, 3),
    st.lists(st.integers(0, 4), max_size=4),
)
def test_no_edit_gives_an_item_the_secret_of_another(kind, shape, is_task, count, order):
    """The items of *order* are old ones or new ones. Appending keeps the list readable."""
    (container, is_declared), names = shape, "abcde"
    items = {name: kind(name=name, secret=f"{name}-secret") for name in names[:count]}
    inner = (list[kind] if container is list else tuple[kind, ...]) if is_declared else Any
    value, coder = {"team": container(items.values())}, make_coder("exact-json", declared := dict[str, inner])
    stored = dump("it", value, declared, "exact-json") if is_task else coder.encode(value)
    text = stored.data if is_task else json.loads(stored)
    text["team"] = [text["team"][at] if at < count else {"name": names[at]} for at in order]

    try:
        edited = stored if is_task else msgspec.json.encode(text) + stored[len(stored.rstrip()) :]
        team = (load("it", edited, declared) if is_task else coder.decode(b"key", edited))["team"]
    except InvalidRequest:
        assert order[:count] != list(range(count))
    else:
        for item in team:
            secret = getattr(item, "secret", None) or getattr(item, "_secret", "")
            assert not secret.endswith("-secret") or secret == f"{item.name}-secret"


@pytest.mark.parametrize("route", ["json", "msgpack"])
@pytest.mark.parametrize("change", [lambda it: it[1:], lambda it: it[::-1]], ids=["filter", "sort"])
def test_a_new_validator_gives_no_item_the_secret_of_another(route, change):
    kind = HIDING[0]
    old = declare("Team", secret=(list[kind], []))
    new = declare("Team", secret=(Annotated[list[kind], pydantic.AfterValidator(change)], []))
    value = old(name="team", secret=[kind(name=name, secret=name) for name in "ab"])
    data = make_coder(f"exact-{route}", old).encode(value)

    with pytest.raises(InvalidRequest, match="a validator has removed or moved"):
        make_coder(route, new).decode(b"key", data)


def test_items_keep_their_secrets_if_their_class_gains_a_field():
    old = declare("Member", secret=EXCLUDED)
    data = make_coder("exact-json", list[old]).encode([old(name=name, secret=name) for name in "ab"])
    new = pydantic.create_model("Member", __base__=old, age=(int, 0))

    assert [it.name + it.secret for it in make_coder(None, list[new]).decode(b"key", data)] == ["aa", "bb"]


@pytest.mark.parametrize("prefix", ["", "plain-"])
@pytest.mark.parametrize("route", ["json", "msgpack", "task"])
def test_a_dict_for_a_model_keeps_its_secret_in_each_item_of_a_typed_dict(route, prefix):
    class Login(pydantic.BaseModel):
        secret: str = pydantic.Field("", exclude=True)

    for kind in (TypedDict("Extra", {}, extra_items=Login), TypedDict("Fixed", {"a": ReadOnly[Login]})):
        with pytest.raises(huton.InvalidRequest):
            through(route, prefix, kind, {"a": {"secret": SECRET}})
